import unittest
from unittest import mock

from writ_agent import Run, WritError


class Clocks(unittest.TestCase):
    def test_no_token_outlives_either_clock(self):
        wall, monotonic = (self.enterContext(mock.patch(f"writ_agent._run.{c}", return_value=0)) for c in ("time", "monotonic"))
        shared = mock.Mock(exchange=lambda *_: (object(), 900))
        run = Run(shared, mock.Mock())
        self.assertIs(first := run.token("corp"), run.token("corp"))
        wall.return_value += 1000  # suspended
        self.assertIsNot(second := run.token("corp"), first)
        monotonic.return_value += 1000  # the wall clock was set back
        self.assertIsNot(run.token("corp"), second)

        def suspended_while_renewing(*_):
            wall.return_value += 1000
            raise WritError("unreachable", "")

        shared.exchange = suspended_while_renewing
        monotonic.return_value += 500
        self.assertRaisesRegex(WritError, "^unreachable", run.token, "corp")
