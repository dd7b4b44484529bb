import re
import ssl
import threading
import urllib.request
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from time import monotonic, time

from ._authority import ROUNDS, Authority, Waiting, setting
from ._error import WritError
from ._http import Response, opener, read, safe_origin
from ._key import Key
from ._token import MAX_TEXT, Token

MARGIN, FORCE_PAUSE, RETRY_PAUSE = 5, 5, 30  # seconds
MAX_ASKS, MAX_NONCES = 4, 256
ENDED = ("revoked", "expired", "unregistered", "unknown_key", "bad_signature", "paused", "closed")


@dataclass
class Shared:
    """The state that a run shares with its branches."""

    authority: Authority
    key: Key
    discharge: Callable[[Token], Token]
    reason: str
    waiting: Waiting | None
    http: urllib.request.OpenerDirector
    nonces: dict[str, str] = field(default_factory=dict)  # by origin

    def exchange(self, grant: Token, key: Key, audience: str, holder: str, rounds: int = ROUNDS) -> tuple[Token, int]:
        if grant.missing():
            grant = self.discharge(grant)
        got = self.authority._call("/v1/exchange", {"audience": audience, "holder": holder}, (grant, key), rounds)
        return Token(got["token"]), got["expires_in"]


@dataclass
class Source:
    """The token of one audience. due and ends are ages, and may_force is monotonic."""

    lock: threading.Lock = field(default_factory=threading.Lock)
    token: Token | None = None
    due: float = 0
    ends: float = 0
    may_force: float = 0
    asked: tuple[float, float] = (0, 0)  # monotonic, and by the wall clock

    def age(self) -> float:
        """The monotonic clock stops while the machine is suspended, and the wall clock can be set back."""
        return max(monotonic() - self.asked[0], time() - self.asked[1])


class Run:
    """Keeps an agent supplied with tokens. It is safe for threads. Use from_env or open to make one."""

    def __init__(self, shared: Shared, grant: Token, above: tuple["Run", ...] = ()) -> None:
        self.id, self.key = grant.id, shared.key
        self._shared, self._grant, self._line, self._closed = shared, grant, (*above, self), False
        self._sources: dict[str, Source] = {}
        self._issued: dict[Token, float] = {}  # the live tokens of a branch and below it, with their ends

    @staticmethod
    def from_env(*, reason: str = "", waiting: Waiting | None = None) -> "Run":
        """Calls open with WRIT_GRANT_FILE and WRIT_KEY_FILE."""
        try:
            with open(setting("WRIT_GRANT_FILE"), errors="replace") as f:
                grant = Token(f.read(MAX_TEXT + 256).strip())
        except OSError as e:
            raise WritError("config", f"cannot read WRIT_GRANT_FILE: {e.strerror}") from None
        return Run.open(grant, Key.load(setting("WRIT_KEY_FILE")), reason=reason, waiting=waiting)

    @staticmethod
    def open(
        grant: Token,
        key: Key,
        *,
        authority: Authority | None = None,
        reason: str = "",
        waiting: Waiting | None = None,
        discharge: Callable[[Token], Token] | None = None,
        tls: ssl.SSLContext | None = None,
    ) -> "Run":
        """Exchanges a grant for a run. Codes: config, and those of Authority.

        Approvers see reason. waiting is called when a call begins to wait for them.
        discharge replaces Authority.discharge. tls verifies the services.
        """
        if grant.audience != "writ" or grant.conditions[:1] != ("action exchange",):
            raise WritError("config", "the credential is not a grant: see writ grant new")
        authority, grant = authority or Authority(), grant.root()
        own = key if grant.missing() else Key.generate()  # discharges are bound to the grant's key
        shared = Shared(authority, own, discharge or authority.discharge, reason, waiting, opener(tls))
        return Run(shared, shared.exchange(grant, key, "writ", own.holder)[0])

    def token(self, audience: str, refused: Token | None = None) -> Token:
        """Returns the current token, and renews it after half of its life.

        A token that a service has refused is replaced, at most once in five seconds.
        Codes: closed, and those of Authority.
        """
        self._check_open()
        s = self._sources.setdefault(audience, Source())
        with s.lock:
            now, wall = monotonic(), time()
            valid = s.token if s.age() < s.ends else None
            if valid and valid is refused and now >= s.may_force:
                s.may_force = now + FORCE_PAUSE
            elif valid and s.age() < s.due:
                return valid
            try:
                s.token, life = self._exchange(audience, self.key.holder, 1 if valid else ROUNDS)
            except WritError as e:
                if not valid or e.code in ENDED or s.age() >= s.ends:
                    s.token = None
                    raise
                s.due = s.age() + RETRY_PAUSE
                return valid
            s.asked, s.due, s.ends = (now, wall), life / 2, life - min(MARGIN, life / 10)
            return s.token

    def request(
        self,
        audience: str,
        method: str,
        url: str,
        body: bytes | None = None,
        headers: Mapping[str, str] | None = None,
        timeout: float = 60,
    ) -> Response:
        """Calls a service with a token and a proof, and waits if people must approve the call.

        A service's refusal or redirect is returned. timeout limits the service's silence, in seconds.
        Codes: plaintext, too_large (64 MiB), and those of token and Authority.approve.
        A failed connection to the service raises the errors of urllib.
        """
        origin, shared = safe_origin(url), self._shared

        def send(token: Token, first: bool = True) -> Response:
            proof = self.key.prove(token, method, url, nonce=shared.nonces.get(origin, ""))
            request = urllib.request.Request(url, body, {**(headers or {}), **proof}, method=method)
            answer = read(shared.http.open(request, timeout=timeout), 64 << 20)
            if re.fullmatch("[!-~]{1,512}", nonce := answer.headers.get("DPoP-Nonce", "")):
                if len(shared.nonces) >= MAX_NONCES:
                    shared.nonces.clear()
                shared.nonces[origin] = nonce
            demanded = any("use_dpop_nonce" in c for c in answer.headers.get_all("WWW-Authenticate", []))
            return send(token, False) if first and answer.status == 401 and demanded else answer

        answer = send(token := self.token(audience))
        if answer.status == 401 and (renewed := self.token(audience, token)) is not token:
            answer = send(token := renewed)
        for _ in range(MAX_ASKS):
            if answer.status != 403 or not (binding := answer.headers.get("Writ-Approval")):
                break
            approved, task = shared.authority._ask(token, binding, shared.reason, shared.waiting)
            token = self.token(audience, token if task else None)  # a new token carries the task's approval
            answer = send(approved or token)  # after a wait, the service gives a current binding
        return answer

    def narrow(self, label: str, limits: Mapping[str, list[str]]) -> "Run":
        """Returns a branch for a subagent, offline. limits has its audiences, each with more conditions.

        Codes: closed, config, malformed, too_large.
        """
        self._check_open()
        if not limits or any(re.search(r'^$|[^!-~]|[/*,"\\%;?#]', a) or isinstance(limits[a], str) for a in limits):
            raise WritError("config", 'name each audience with a list of conditions: {"corp": ["action read"]}')
        audiences = "resource " + " ".join(f"audiences/{a}/tokens" for a in limits)
        conditions = [f"for {a} {c}" for a in limits for c in limits[a]]
        return Run(self._shared, self._grant.narrow(audiences, *conditions, label=label), self._line)

    def delegate(self, holder: str) -> Token:
        """Returns a grant for another process's key, "jkt:…". It has this run's limits, and ends with it."""
        self._check_open()
        return self._exchange("writ", holder, ROUNDS)[0]

    def close(self) -> None:
        """Revokes the run or the branch, with all its tokens. After an error, call it again."""
        self._closed = True
        try:
            self._shared.authority.revoke(self._grant)
        except WritError as e:
            if e.code != "branch_limit" or len(self._line) == 1:
                raise
            for token in self._issued.copy():  # the branch itself never left this process
                self._shared.authority.revoke(token)

    def __enter__(self) -> "Run":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _check_open(self) -> None:
        if any(r._closed for r in self._line):
            raise WritError("closed", "the run is closed")

    def _exchange(self, audience: str, holder: str, rounds: int) -> tuple[Token, int]:
        token, life = self._shared.exchange(self._grant, self.key, audience, holder, rounds)
        for branch in self._line[1:]:
            branch._issued[token] = monotonic() + life + MARGIN
            for old, ends in branch._issued.copy().items():
                if ends < monotonic():
                    branch._issued.pop(old, None)
        self._check_open()  # a concurrent close may have missed this token
        return token, life
