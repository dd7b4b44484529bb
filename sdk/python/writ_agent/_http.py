import http.client
import ipaddress
import json
import ssl
import urllib.parse
import urllib.request
from dataclasses import dataclass, field
from email.message import Message
from typing import Any

from ._error import WritError


@dataclass(frozen=True)
class Response:
    """An answer with any status."""

    status: int
    headers: Message = field(repr=False)
    body: bytes = field(repr=False)

    @property
    def text(self) -> str:
        return self.body.decode(errors="replace")

    def json(self) -> Any:
        return json.loads(self.body)

    @property
    def code(self) -> str | None:
        """The code of a refusal, such as resource_denied."""
        try:
            return str(self.json()["code"]) if self.headers.get_content_type() == "application/problem+json" else None
        except (ValueError, KeyError, TypeError):
            return None


def read(answer: http.client.HTTPResponse, most: int) -> Response:
    with answer:
        body = answer.read(most + 1)
    if len(body) > most:
        raise WritError("too_large", f"the answer has more than {most} bytes")
    if answer.length:
        raise http.client.IncompleteRead(b"", answer.length)
    return Response(answer.status, answer.headers, body)


def safe_origin(url: str) -> str:
    """Returns the origin of a URL to which a token may travel."""
    u = urllib.parse.urlsplit(url)
    try:
        local = u.hostname == "localhost" or ipaddress.ip_address(u.hostname or "").is_loopback
    except ValueError:
        local = False
    if "@" in u.netloc or not (u.scheme == "https" or u.scheme == "http" and local):
        raise WritError("plaintext", "a token goes only to https or to a loopback address, without a user name")
    return f"{u.scheme}://{u.netloc}"


def opener(tls: ssl.SSLContext | None) -> urllib.request.OpenerDirector:
    """Follows no redirects. It uses a proxy only for https, where the proxy cannot read the token."""
    o = urllib.request.OpenerDirector()
    o.add_handler(urllib.request.ProxyHandler({k: v for k, v in urllib.request.getproxies().items() if k == "https"}))
    o.add_handler(urllib.request.HTTPHandler())
    o.add_handler(urllib.request.HTTPSHandler(context=tls))
    return o
