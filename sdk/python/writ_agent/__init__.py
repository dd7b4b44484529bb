"""Writ for an agent's own code. Begin with Run.from_env. This package verifies no tokens."""

from ._authority import Approval, Authority
from ._error import WritError
from ._http import Response
from ._key import Key
from ._run import Run
from ._token import ThirdParty, Token

__all__ = ["Approval", "Authority", "Key", "Response", "Run", "ThirdParty", "Token", "WritError"]
