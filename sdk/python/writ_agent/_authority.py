import hashlib
import http.client
import json
import os
import random
import re
import ssl
import sys
import tempfile
import time
import uuid
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any, NotRequired, TypedDict

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm

from ._command import writ
from ._error import WritError
from ._http import Response, read
from ._key import Key
from ._token import Token

ROUNDS = 6  # over all nodes, for one call
TIMEOUT, POLL_WAIT, POLL_PAUSE, MAX_OUTAGE = 5, 30, 2, 300  # seconds


class Approval(TypedDict):
    """A request to people. They decide at url."""

    id: str
    status: str
    group: str
    url: NotRequired[str]
    task: NotRequired[bool]


Waiting = Callable[[Approval], object]


def setting(name: str) -> str:
    if not os.environ.get(name):
        raise WritError("config", f"{name} is not set")
    return os.environ[name]


def peer_chain(sock: Any) -> list[bytes]:
    if sys.version_info >= (3, 13):
        return list(sock.get_unverified_chain())
    return [ssl.PEM_cert_to_DER_cert(c.public_bytes()) for c in sock._sslobj.get_unverified_chain()]


def issued(child: bytes, parent: bytes) -> bool:
    try:
        both = c, p = x509.load_der_x509_certificate(child), x509.load_der_x509_certificate(parent)
        c.verify_directly_issued_by(p)
        current = all(x.not_valid_before_utc <= datetime.now(UTC) <= x.not_valid_after_utc for x in both)
        return current and p.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
    except (ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm, x509.ExtensionNotFound, x509.InvalidVersion):
        return False


def pinned(chain: list[bytes], pin: str) -> bool:
    """Reports whether the first certificate comes from the pinned CA, or from that CA's successor."""
    rest = chain[1:4]
    ca = next((c for c in rest if hashlib.sha256(c).hexdigest() == pin), None)
    return ca is not None and any((c == ca or issued(c, ca)) and issued(chain[0], c) for c in rest)


def refusal(answer: Response) -> WritError:
    if not answer.code:
        return WritError("unavailable", f"the authority answered with status {answer.status}", answer.status)
    problem = answer.json()
    detail = "; ".join(str(problem[k]) for k in ("detail", "hint", "reference") if problem.get(k))
    return WritError(answer.code, detail, answer.status)


class Authority:
    """The nodes of a cluster. Calls fail with the authority's code, unreachable or fingerprint."""

    def __init__(self, addr: str = "", fingerprint: str = "") -> None:
        """The defaults are WRIT_ADDR (HOST:PORT,…) and WRIT_CA_FINGERPRINT. Code: config."""
        nodes = (addr or setting("WRIT_ADDR")).replace(",", " ").split()
        nodes = [n.removeprefix("https://").removesuffix("/") for n in nodes]
        self._nodes = [n if re.search(r":\d+$", n) else n + ":7480" for n in nodes]
        self._pin = re.sub("^sha256|:", "", (fingerprint or setting("WRIT_CA_FINGERPRINT")).strip().lower())
        if not nodes or not all(re.fullmatch(r"[\w.:\[\]-]+:\d+", n) for n in self._nodes):
            raise WritError("config", "the authority's address is not HOST:PORT")
        if not re.fullmatch("[0-9a-f]{64}", self._pin):
            raise WritError("config", "the CA's fingerprint is not 64 hexadecimal digits")
        self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._tls.minimum_version = ssl.TLSVersion.TLSv1_3
        self._tls.check_hostname, self._tls.verify_mode = False, ssl.CERT_NONE  # _send checks the pin

    def discharge(self, token: Token) -> Token:
        """Fetches the missing discharges by attesting this machine's TPM. Code: command."""
        if not token.missing():
            return token
        with tempfile.TemporaryDirectory() as empty:  # a stored discharge would shorten the next token's life
            flags = "--addr=" + ",".join(self._nodes), "--ca-fingerprint=" + self._pin, f"--wallet={empty}/wallet"
            return Token(writ(token.text(), "discharge", *flags)["token"])

    def approve(self, token: Token, binding: str = "", *, reason: str = "", waiting: Waiting | None = None) -> Token:
        """Waits for people, and returns the token with their discharges.

        binding is the field Writ-Approval of a refusal. Without it, the request is for the whole task.
        Codes: approval_denied, approval_expired, approval_cancelled, approval_failed, not_requestable.
        """
        while True:
            if approved := self._ask(token, binding, reason, waiting)[0]:
                return approved

    def revoke(self, token: Token) -> None:
        """Revokes the token's branch, with all that was made from it."""
        try:
            self._call("/v1/revocations/self", {"token": token.text(), "reason": "its holder has finished"})
        except WritError as e:
            if e.code != "expired":
                raise

    def _ask(self, token: Token, binding: str, reason: str, waiting: Waiting | None) -> tuple[Token | None, bool]:
        """Returns the approved token, or None after a wait, and whether the whole task is approved."""
        got = self._call("/v1/approvals", {"token": token.text(), "binding": binding, "reason": reason})
        approvals = sorted(got["approvals"] or [], key=lambda a: a["status"] == "pending")
        for a in approvals:
            if waiting and a["status"] == "pending":
                waiting(a)
        decided = [self._wait(a) for a in approvals]
        return Token(got["token"]) if got.get("token") else None, any(a.get("task") for a in decided)

    def _wait(self, a: Approval) -> Approval:
        heard = due = time.monotonic()
        while a["status"] == "pending":
            time.sleep(max(0, due - time.monotonic()))
            due = time.monotonic() + POLL_PAUSE
            try:
                a, heard = self._call(f"/v1/approvals/{a['id']}/status?wait={POLL_WAIT}", rounds=1), time.monotonic()
            except WritError as e:
                if e.code == "not_found":  # the request went with its task
                    a["status"] = "cancelled"
                elif time.monotonic() - heard > MAX_OUTAGE:
                    raise
        if a["status"] != "approved":
            raise WritError("approval_" + a["status"], f"the request {a['id']} was not approved", 403)
        return a

    def _call(self, path: str, request: object = None, by: tuple[Token, Key] | None = None, rounds: int = ROUNDS) -> Any:
        """Tries the nodes in turn. All attempts have one request id, so a change happens once."""
        body = "" if request is None else json.dumps(request)
        rid = str(uuid.UUID(f"{time.time_ns() // 10**6:012x}7{uuid.uuid4().hex[13:]}"))  # a UUIDv7
        errors = []
        for attempt in range(rounds):
            if attempt:
                time.sleep(0.1 * 2**attempt * random.uniform(0.5, 1))
            for node in self._nodes:
                headers = {"Content-Type": "application/json", "Writ-Request-Id": rid} if body else {}
                if by:
                    headers |= by[1].prove(by[0], "POST", f"https://{node}{path}", request_id=rid, body=body)
                try:
                    answer = self._send(node, path, headers, body)
                except WritError as e:
                    errors.append(e)
                    continue
                if answer.status < 300:
                    self._nodes = sorted(self._nodes, key=lambda n: n != node)
                    return answer.json()
                errors.append(refusal(answer))
                if answer.status < 502 and answer.code not in ("overloaded", "not_leader"):
                    raise errors[-1]
            if all(e.code == "fingerprint" for e in errors):
                break
        raise max(errors, key=lambda e: e.status)  # a node's answer tells more than its absence

    def _send(self, node: str, path: str, headers: dict[str, str], body: str) -> Response:
        conn = http.client.HTTPSConnection(node, timeout=TIMEOUT, context=self._tls)
        try:
            conn.connect()
            if not pinned(peer_chain(conn.sock), self._pin):
                raise WritError("fingerprint", f"{node} has no valid certificate from the pinned CA")
            conn.sock.settimeout(TIMEOUT if body else TIMEOUT + POLL_WAIT)
            conn.request("POST" if body else "GET", path, body or None, headers)
            return read(conn.getresponse(), 1 << 20)
        except (OSError, http.client.HTTPException) as e:
            raise WritError("unreachable", f"{node}: {e}") from None
        finally:
            conn.close()
