"""clients/sdk_test.go provides the authority, the service, the grants and the approver."""

import contextlib
import io
import os
import pathlib
import re
import shutil
import time
import unittest
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

from langchain_core.language_models.fake_chat_models import GenericFakeChatModel
from langchain_core.messages import AIMessage
from writ_agent import Authority, Key, Run, Token, WritError

DIR, SERVICE = pathlib.Path(os.environ["DIR"]), os.environ["SERVICE"]
README = (pathlib.Path(__file__).parents[1] / "README.md").read_text("utf-8")
EXAMPLES = re.findall("(?s)```python\n(.*?)```", README.replace("https://files.corp.example", SERVICE))


def call(run, name="q3", body=None):
    answer = run.request("corp", "PUT" if body else "GET", f"{SERVICE}/files/{name}", body)
    return answer.code or answer.text


def later(seconds):
    return mock.patch("writ_agent._run.monotonic", lambda: time.monotonic() + seconds)


def approver(choices):
    return lambda a: urllib.request.urlopen(f"{SERVICE}/decide/{choices.pop(0)}?url={a['url']}").close()


class FakeModel(GenericFakeChatModel):
    def bind_tools(self, *_, **__):
        return self


class Runs(unittest.TestCase):
    def open(self, name="plain", **options):
        grant = Token((DIR / f"{name}.grant").read_text().strip())
        return self.enterContext(Run.open(grant, Key.load(DIR / f"{name}.key"), **options))

    def fails(self, code, *args, **options):
        self.assertRaisesRegex(WritError, f"^{code}:", *args, **options)

    def test_readme(self):
        with contextlib.redirect_stdout(io.StringIO()) as out:
            exec(EXAMPLES[0], {})
        self.assertEqual(out.getvalue(), "q3\nresource_denied\n")

    def test_langgraph(self):
        exec(EXAMPLES[1], example := {})
        calls = [{"name": "read_file", "args": {"name": n}, "id": n} for n in ("q3", "salaries")]
        model = FakeModel(messages=iter([AIMessage("", tool_calls=calls), "done"]))
        state = example["research"](self.open(), model, "How was Q3?")
        self.assertEqual([m.content for m in state["messages"][2:]], ["q3", "resource_denied", "done"])

    def test_subagents(self):
        run, key = self.open(), Key.generate()
        self.assertEqual(run.token("mail").audience, "mail")
        branch = run.narrow("reader", {"corp": ["action read", "max-calls 2"]})
        self.fails("resource_denied", branch.token, "mail")
        self.fails("config", run.narrow, "all", {"*": []})
        self.assertRaises(WritError, run.narrow("typo", {"corp": ["acton read"]}).token, "corp")
        grant, below = branch.delegate(key.holder), branch.narrow("below", {"corp": []})
        self.fails("holder_proof", Run.open, grant, Key.generate())
        remote = Run.open(grant, key)
        got = [call(remote, body=b"x"), call(remote), call(below), call(branch)]
        self.assertEqual(got, ["action_denied", "q3", "q3", "budget_exhausted"])
        branch.close()
        self.fails("closed", call, below)
        with later(500):
            self.fails("revoked", remote.token, "corp")
        self.assertEqual(call(run, "a%20b"), "a b")

    def test_close_at_the_branch_limit(self):
        authority, key = Authority(), Key.generate()
        branch = self.open(authority=authority).narrow("a", {"corp": []})
        grant = branch.narrow("b", {"corp": []}).delegate(key.holder)
        answers = [WritError("branch_limit", ""), mock.DEFAULT]
        with mock.patch.object(authority, "revoke", wraps=authority.revoke, side_effect=answers):
            branch.close()
        self.fails("revoked", Run.open, grant, key)

    def test_renewal(self):
        run = self.open(authority=(authority := Authority()))
        with ThreadPoolExecutor() as pool:
            (first,) = set(pool.map(run.token, ["corp"] * 8))
        self.assertEqual([call(run, "revoke-me"), call(run)], ["revoke-me", "q3"])
        self.assertNotEqual((second := run.token("corp")).id, first.id)
        with mock.patch.object(authority, "_call", side_effect=WritError("unreachable", "")):
            with later(500):
                self.assertIs(run.token("corp"), second)
            with later(900):
                self.fails("unreachable", run.token, "corp")
        third = run.token("corp")
        with later(500):
            self.assertNotEqual(run.token("corp").id, third.id)
        with later(1000), mock.patch.object(authority, "_call", side_effect=WritError("paused", "")):
            self.fails("paused", run.token, "corp")
        self.assertEqual(call(run), "q3")

    def test_attested(self):
        self.assertEqual(call(self.open("attested").narrow("a", {"corp": ["action read"]})), "q3")
        with mock.patch.dict(os.environ, PATH=str(DIR)):
            self.fails("command", self.open, "attested")

    def test_approvals(self):
        run = self.open("approved", waiting=approver(choices := ["call", "deny", "task"]))
        self.assertEqual([call(run), call(run, body=b"good")], ["q3", "q3good"])
        self.fails("approval_denied", call, run, body=b"evil")
        self.assertEqual([call(run, body=b"1"), call(run, body=b"2"), choices], ["q31", "q32", []])

    def test_single_token(self):
        run = self.open("approved")
        token = Authority().approve(run.token("corp"), waiting=approver(["task"])).narrow("resource files/q3")
        with mock.patch.object(run, "token", return_value=token):
            self.assertEqual([call(run, body=b"x"), call(run, "q4")], ["q3x", "resource_denied"])

    def test_secrets_stay(self):
        run = self.open(authority=Authority(fingerprint=os.environ["NEW_FINGERPRINT"]))
        self.fails("fingerprint", self.open, authority=Authority(os.environ["IMPOSTOR"]))
        self.fails("fingerprint", self.open, authority=Authority(os.environ["NODE"], "0" * 64))
        self.assertEqual(run.request("corp", "GET", SERVICE + "/redirect").status, 307)
        with mock.patch.object(run, "token", side_effect=AssertionError):
            for url in "http://127.0.0.1.example/", "http://a.example@localhost/", "file:///a":
                self.fails("plaintext", run.request, "corp", "GET", url)
        os.chmod(shutil.copy(DIR / "plain.key", DIR / "open.key"), 0o644)
        self.fails("config", Key.load, DIR / "open.key")
        self.fails("config", Run.open, run.token("corp"), run.key)
