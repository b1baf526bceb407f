"""Finds what a client has signed, if a proxy has changed its headers. Pure.

Only changes that have no effect on a request are undone, and the signature must match the result. So no signature
becomes valid for another operation, host name or body.
"""

from collections.abc import Iterator, Sequence
from copy import replace
from itertools import islice, product

from api.protocols.s3.protocol.address import host_name
from api.runtime.http.messages import Request
from api.runtime.http.networks import CLIENT_HEADERS

_ATTEMPTS_MAX = 16
"""Each attempt costs a signature, and anybody can send a wrong one."""

_USUAL = {
    "accept-encoding": ("identity", "gzip"),  # the SDK for Go signs it, and Cloudflare replaces it
    "connection": ("keep-alive", "Keep-Alive", "close"),
    "expect": ("100-continue",),
    "transfer-encoding": ("chunked",),
}


def before_proxies(request: Request, signed: Sequence[str]) -> Iterator[Request]:
    """The other requests that a proxy may have turned into this one."""
    choices = {name: values for name in signed if (values := _values(request, name))}
    for chosen in islice(product(*choices.values()), _ATTEMPTS_MAX):
        if (headers := {**request.headers, **dict(zip(choices, chosen, strict=True))}) != request.headers:
            yield replace(request, headers=headers)


def proxy_hint(request: Request, signed: Sequence[str]) -> str:
    """An additional sentence for the message about a wrong signature; empty if nothing points to a proxy."""
    if missing := [name for name in signed if name not in request.headers]:
        return f" These signed headers have not arrived, perhaps because of a proxy: {', '.join(missing)[:200]}."
    if not _is_forwarded(request):
        return ""
    host, names = request.headers.get("host", "")[:200], ", ".join(signed)[:200]
    return f" A proxy has sent this as a {request.method} to {host!r}; it must not change method, path or {names}."


def _values(request: Request, name: str) -> list[str]:
    """The present value of a header, and the values that it may have had."""
    headers, former = request.headers, _USUAL.get(name, ())
    if name == "content-length" and request.length == 0:  # Caddy and Traefik drop it from a GET or a DELETE
        former = ("0",)
    elif name == "host" and _is_forwarded(request):
        host, port = host_name(headers.get(name, "")), headers.get("x-forwarded-port", "")
        former = (host, *(f"{host}:{one}" for one in (port, "443", "80") if one.isdecimal()))
    return [*dict.fromkeys((headers[name], *former) if name in headers else former)]


def _is_forwarded(request: Request) -> bool:
    return not request.headers.keys().isdisjoint((*CLIENT_HEADERS, "x-forwarded-port", "x-forwarded-proto"))
