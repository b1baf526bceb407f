"""Reconstructs the request that a client signed, in case a proxy has changed its headers. Does no I/O.

Only changes that do not affect the meaning of a request are undone, and the signature must match the result. So a
signature never becomes valid for another operation, host name or body.
"""

from collections.abc import Iterator, Sequence
from copy import replace
from itertools import islice, product

from api.protocols.s3.protocol.address import host_name
from api.runtime.http.messages import Request
from api.runtime.http.networks import CLIENT_HEADERS

_ATTEMPTS_MAX = 16
"""The maximum number of header combinations to try when guessing what a client signed before a proxy changed the
request. Each attempt computes a signature, and anybody can trigger the attempts by sending a wrong signature."""

_COMMON_ORIGINAL_VALUES = {
    "accept-encoding": ("identity", "gzip"),  # the AWS SDK for Go signs this header, and Cloudflare replaces it
    "connection": ("keep-alive", "Keep-Alive", "close"),
    "expect": ("100-continue",),
    "transfer-encoding": ("chunked",),
}


def possible_requests_before_proxy(request: Request, signed: Sequence[str]) -> Iterator[Request]:
    """Yield the requests that the client may have sent before a proxy changed the signed headers."""
    choices = {name: values for name in signed if (values := _possible_header_values(request, name))}
    for chosen in islice(product(*choices.values()), _ATTEMPTS_MAX):
        if (headers := {**request.headers, **dict(zip(choices, chosen, strict=True))}) != request.headers:
            yield replace(request, headers=headers)


def proxy_hint_for_signature_error(request: Request, signed: Sequence[str]) -> str:
    """Return a sentence to append to the SignatureDoesNotMatch message if a proxy may be the cause, otherwise ''."""
    if missing := [name for name in signed if name not in request.headers]:
        return (
            " These signed headers are missing from the request, perhaps because a proxy removed them: "
            f"{', '.join(missing)[:200]}."
        )
    if not _is_forwarded_by_proxy(request):
        return ""
    host, names = request.headers.get("host", "")[:200], ", ".join(signed)[:200]
    return (
        f" A proxy forwarded this request as {request.method} with the host {host!r}. "
        f"The proxy must not change the method, the path or these signed headers: {names}."
    )


def _possible_header_values(request: Request, name: str) -> list[str]:
    """Return the current value of a header, followed by the values that it may have had before a proxy changed it."""
    headers, previous = request.headers, _COMMON_ORIGINAL_VALUES.get(name, ())
    if name == "content-length" and request.length == 0:  # Caddy and Traefik drop this header from a GET or a DELETE
        previous = ("0",)
    elif name == "host" and _is_forwarded_by_proxy(request):
        host, port = host_name(headers.get(name, "")), headers.get("x-forwarded-port", "")
        previous = (host, *(f"{host}:{one}" for one in (port, "443", "80") if one.isdecimal()))
    return [*dict.fromkeys((headers[name], *previous) if name in headers else previous)]


def _is_forwarded_by_proxy(request: Request) -> bool:
    return not request.headers.keys().isdisjoint((*CLIENT_HEADERS, "x-forwarded-port", "x-forwarded-proto"))
