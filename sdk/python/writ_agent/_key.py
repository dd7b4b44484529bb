"""Proofs of possession: DPoP, RFC 9449."""

import hashlib
import json
import os
import re
import secrets
import time
from abc import ABC, abstractmethod

from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, utils

from ._command import writ
from ._error import WritError
from ._token import Token, b64


def compact(value: object) -> bytes:
    return json.dumps(value, separators=(",", ":"), sort_keys=True).encode()


def digest(data: bytes) -> str:
    return b64(hashlib.sha256(data).digest())


class Key(ABC):
    """A holder's key. holder is its public name, "jkt:…"."""

    holder: str

    @staticmethod
    def generate() -> "Key":
        """Returns a new key that exists only in memory."""
        return MemoryKey(ed25519.Ed25519PrivateKey.generate())

    @staticmethod
    def load(path: str | os.PathLike[str]) -> "Key":
        """Opens a file of `writ key new`. Codes: config, command."""
        try:
            with open(path, "rb") as f:
                if os.name == "posix" and os.fstat(f.fileno()).st_mode & 0o077:
                    raise WritError("config", f"other users can access {path}: chmod 600")
                pem = f.read(16 << 10)
            if b"BEGIN PRIVATE KEY" not in pem:
                return StoredKey(os.path.abspath(path))
            return MemoryKey(serialization.load_pem_private_key(pem, None))
        except OSError as e:  # without the path, which may be a misplaced secret
            raise WritError("config", f"cannot read the key: {e.strerror}") from None
        except ValueError as e:
            raise WritError("config", f"cannot read the key: {e}") from None

    def prove(
        self, token: Token, method: str, url: str, *, nonce: str = "", request_id: str = "", body: str = ""
    ) -> dict[str, str]:
        """Returns the header fields for one call. Only an exchange needs request_id and body."""
        proof = self._proof(token, method, re.split("[?#]", url)[0], nonce, request_id, body)
        return {"Authorization": "DPoP " + token.text(), "DPoP": proof}

    @abstractmethod
    def _proof(self, token: Token, method: str, url: str, nonce: str, request_id: str, body: str) -> str: ...


class MemoryKey(Key):
    _key: ed25519.Ed25519PrivateKey | ec.EllipticCurvePrivateKey

    def __init__(self, key: object) -> None:
        if isinstance(key, ed25519.Ed25519PrivateKey):
            alg, jwk = "EdDSA", {"kty": "OKP", "crv": "Ed25519", "x": b64(key.public_key().public_bytes_raw())}
        elif isinstance(key, ec.EllipticCurvePrivateKey) and key.curve.name == "secp256r1":
            p = key.public_key().public_numbers()
            alg, jwk = "ES256", {"kty": "EC", "crv": "P-256", "x": b64(p.x.to_bytes(32)), "y": b64(p.y.to_bytes(32))}
        else:
            raise ValueError("it is neither Ed25519 nor P-256")
        self._key, self._header = key, b64(compact({"typ": "dpop+jwt", "alg": alg, "jwk": jwk}))
        self.holder = "jkt:" + digest(compact(jwk))

    def _proof(self, token: Token, method: str, url: str, nonce: str, request_id: str, body: str) -> str:
        claims = {"htm": method, "htu": url, "iat": int(time.time()), "jti": secrets.token_hex(16)}
        claims["ath"] = digest(token.text().encode())
        if nonce:
            claims["nonce"] = nonce
        if request_id:
            claims.update(writ_rid=request_id, writ_body=digest(body.encode()))
        signed = f"{self._header}.{b64(compact(claims))}"
        if isinstance(self._key, ed25519.Ed25519PrivateKey):
            return f"{signed}.{b64(self._key.sign(signed.encode()))}"
        r, s = utils.decode_dss_signature(self._key.sign(signed.encode(), ec.ECDSA(hashes.SHA256())))
        return f"{signed}.{b64(r.to_bytes(32) + s.to_bytes(32))}"


class StoredKey(Key):
    """A key in a TPM or in the system's keyring."""

    def __init__(self, path: str) -> None:
        self._path, self.holder = path, writ("", "key", "show", path)["holder"]

    def _proof(self, token: Token, method: str, url: str, nonce: str, request_id: str, body: str) -> str:
        flags = {"key-file": self._path, "method": method, "url": url, "nonce": nonce}
        flags |= {"request-id": request_id, "body": body}
        return str(writ(token.text(), "proof", *(f"--{k}={v}" for k, v in flags.items()))["proof"])
