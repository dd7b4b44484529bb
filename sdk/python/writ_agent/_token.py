"""Token sets: macaroons in the canonical binary format of version 2."""

import base64
import hashlib
import hmac
import re
import secrets
import uuid
from typing import NamedTuple

from ._error import WritError

MAX_BYTES, MAX_CAVEATS, MAX_DISCHARGES = 16 << 10, 64, 16
MAX_TEXT = len("writ_") + (MAX_BYTES * 8 + 5) // 6
END, LOCATION, IDENTIFIER, VERIFICATION, SIGNATURE = 0, 1, 2, 4, 6
VERSION = 2


def b64(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def well_formed(ok: object) -> None:
    if not ok:
        raise WritError("malformed", "the text is not a token")


def fits(ok: bool) -> None:
    if not ok:
        raise WritError("too_large", "a token has at most 16 KiB, 64 caveats and 16 discharges")


def decode(text: str) -> bytes:
    fits(len(text) <= MAX_TEXT)
    well_formed(re.fullmatch(r"writ_[A-Za-z0-9_-]+", text) and len(text[5:]) % 4 != 1)
    raw = base64.urlsafe_b64decode(text[5:] + "=" * (-len(text[5:]) % 4))
    well_formed(b64(raw) == text[5:])
    return raw


class ThirdParty(NamedTuple):
    """A caveat that needs a discharge. Any holder can forge its location."""

    location: str
    id: bytes


class Macaroon(NamedTuple):
    id: bytes
    caveats: list[str | ThirdParty]
    end: int  # the offset after its signature


class Reader:
    def __init__(self, raw: bytes) -> None:
        self.raw, self.at, self.caveats = raw, 0, 0

    def more(self) -> bool:
        return self.at < len(self.raw)

    def take(self, n: int) -> bytes:
        self.at += n
        well_formed(self.at <= len(self.raw))
        return self.raw[self.at - n : self.at]

    def skip(self, kind: int) -> bool:
        return self.more() and self.raw[self.at] == kind and bool(self.take(1))

    def value(self) -> bytes:
        n = self.take(1)[0]
        if n >= 0x80:
            high = self.take(1)[0]
            well_formed(0 < high < 0x80)
            n = n & 0x7F | high << 7
        return self.take(n)

    def field(self, kind: int) -> bytes:
        well_formed(self.skip(kind))
        return self.value()

    def optional(self, kind: int) -> bytes:
        if not self.skip(kind):
            return b""
        well_formed(value := self.value())
        return value

    def name(self, most: int) -> str:
        name = self.take(self.take(1)[0])
        well_formed(len(name) <= most and re.fullmatch(rb"[!-~]+", name))
        return name.decode()

    def caveat(self) -> str | ThirdParty:
        well_formed(self.more())
        self.caveats += 1
        fits(self.caveats <= MAX_CAVEATS)
        location, body, sealed = self.optional(LOCATION), self.field(IDENTIFIER), self.optional(VERIFICATION)
        well_formed((sealed or not location) and self.skip(END))
        return ThirdParty(location.decode(errors="replace"), body) if sealed else body.decode(errors="replace")

    def macaroon(self) -> Macaroon:
        well_formed(self.skip(VERSION))
        self.optional(LOCATION)
        identifier, caveats = self.field(IDENTIFIER), []
        well_formed(self.skip(END))
        while not self.skip(END):
            caveats.append(self.caveat())
        well_formed(len(self.field(SIGNATURE)) == 32)
        return Macaroon(identifier, caveats, self.at)


class Token:
    """A token or a grant, with its discharges. It prints redacted. Its fields are not verified."""

    def __init__(self, text: str) -> None:
        """Reads the text form, strictly. Codes: malformed, too_large."""
        self._raw = decode(text)
        r = Reader(self._raw)
        self._set = [r.macaroon()]
        while r.more():
            fits(len(self._set) <= MAX_DISCHARGES)
            self._set.append(r.macaroon())
        root = self._set[0]
        r = Reader(root.id)
        well_formed(r.skip(1))
        r.take(8)  # epoch and generation
        self.id = str(uuid.UUID(bytes=r.take(16)))
        self.not_after_ms = int.from_bytes(r.take(8))  # Unix time; a caveat may end the token sooner
        issued = r.take(1)[0]
        self.audience, self.subject = r.name(100), r.name(200)
        well_formed(0 < self.not_after_ms < 1 << 48 and issued <= len(root.caveats) and not r.more())
        self.conditions = tuple(c for c in root.caveats if isinstance(c, str))
        self._signature = self._raw[root.end - 32 : root.end]
        self.branch = hashlib.sha256(b"writ/v1/branch" + self._signature).hexdigest()[:32]

    def __repr__(self) -> str:
        return f"(token {self.id})"

    def text(self) -> str:
        """Returns the credential."""
        return "writ_" + b64(self._raw)

    def narrow(self, *conditions: str, label: str = "") -> "Token":
        """Returns a new branch with more conditions, offline. Codes: malformed, too_large."""
        if not re.fullmatch(r"[!#-\[\]-~]{0,64}", label):
            raise WritError("malformed", 'a label has at most 64 visible ASCII characters, without " and \\')
        return self._append(f"branch {secrets.token_hex(12)} {label}".strip(), *conditions)

    def _append(self, *conditions: str) -> "Token":
        tail, end = bytes([END, SIGNATURE, 32]), self._set[0].end
        raw, signature = self._raw[: end - 32 - len(tail)], self._signature
        for condition in map(str.encode, conditions):
            if not (n := len(condition)):
                raise WritError("malformed", "a condition is empty")
            fits(len(raw) + n < MAX_BYTES)
            length = [n] if n < 0x80 else [n & 0x7F | 0x80, n >> 7]
            raw += bytes([IDENTIFIER, *length, *condition, END])
            signature = hmac.digest(signature, condition, "sha256")
        return Token("writ_" + b64(raw + tail + signature + self._raw[end:]))

    def root(self) -> "Token":
        """Returns the token without its discharges."""
        return Token("writ_" + b64(self._raw[: self._set[0].end]))

    def missing(self) -> list[ThirdParty]:
        """Returns the third-party caveats that have no discharge."""
        have = {m.id for m in self._set[1:]}
        return [c for m in self._set for c in m.caveats if isinstance(c, ThirdParty) and c.id not in have]

    def with_discharges(self, *texts: str) -> "Token":
        """Returns the token with more discharges. Codes: malformed, too_large."""
        return Token("writ_" + b64(self._raw + b"".join(map(decode, texts))))
