"""Extracts the bucket and key from a path-style or virtual-hosted-style request. Does no I/O.

By default, SDKs prefix the endpoint's host name with the bucket. So the bucket is taken from the host name wherever
that is unambiguous: below the configured domains, before `localhost` or an IPv4 address, and in Amazon's own host
names, which reach this server if DNS points them here. Any other host, such as the name of a proxy, is path style.
Source: S3, 'Virtual hosting of general purpose buckets'. The key is the rest of the raw path. It is percent-decoded
once and never normalised.
"""

import re
from functools import lru_cache
from urllib.parse import quote, unquote_to_bytes

import msgspec

from api.runtime.http.messages import Request

LOCAL_DOMAINS = ("s3.localhost", "localhost")
"""The domains for virtual-hosted-style requests that need no configuration. All names below `localhost` resolve to the
local machine (RFC 6761 6.3)."""

_AMAZON = (".amazonaws.com", ".amazonaws.com.cn")
_IPV4_ADDRESS = re.compile(r"\d{1,3}(?:\.\d{1,3}){3}")


class Address(msgspec.Struct, frozen=True):
    """The bucket and key of a request as bytes, each None if absent. `virtual` is True if the bucket came from the Host
    header."""

    bucket: bytes | None
    key: bytes | None
    virtual: bool = False


class PathStyleHost(str):
    """A Host header value that is always treated as path style, even if it looks like `BUCKET.DOMAIN`. The signature
    still covers its text."""

    __slots__ = ()


def resolve_bucket_and_key(host: str, path: bytes, domains: tuple[str, ...]) -> Address:
    """Return the bucket and key that a Host header and a raw path refer to."""
    bucket = bucket_of_host(host, domains)
    if bucket is not None:
        key = unquote_to_bytes(path[1:])
        return Address(bucket.encode(), key or None, virtual=True)
    first, _, rest = path[1:].partition(b"/")
    if first and b"%" not in path:
        return Address(first, rest or None)
    if not first:
        return Address(b"" if rest else None, unquote_to_bytes(rest) or None)
    return Address(unquote_to_bytes(first), unquote_to_bytes(rest) or None)


@lru_cache(maxsize=16, typed=True)
def bucket_of_host(host: str, domains: tuple[str, ...]) -> str | None:
    """Return the bucket in a Host header, or None for a path-style request. `domains` are the configured base
    domains."""
    name = host_name(host)
    known = (*domains, *LOCAL_DOMAINS)
    if name in known or isinstance(host, PathStyleHost):
        return None
    for domain in known:
        if name.endswith("." + domain):
            return name[: -len(domain) - 1]
    labels = name.split(".")
    if len(labels) > 4 and _IPV4_ADDRESS.fullmatch(".".join(labels[-4:])):
        return ".".join(labels[:-4])
    return _bucket_in_amazon_host(labels) if name.endswith(_AMAZON) else None


def _bucket_in_amazon_host(labels: list[str]) -> str | None:
    """Return the bucket in an amazonaws.com host name: the labels before the last `s3` or `s3-...` label, or None if
    there are none."""
    last = next((at for at in range(len(labels) - 1, -1, -1) if (labels[at] + "-").startswith("s3-")), 0)
    return ".".join(labels[:last]) or None


def host_name(host: str) -> str:
    """Return the host name of a Host header in lower case, without its port (even an empty one) and trailing dot."""
    name, colon, port = host.rpartition(":")
    return (name if colon and (port.isdigit() or not port) else host).lower().removesuffix(".")


def object_url(request: Request, domains: tuple[str, ...], bucket: str, key: str, *, like_minio: bool) -> str:
    """Return the URL of an object in the same addressing style as the request.

    S3's upload responses encode the slashes of the key, and MinIO's do not. They are always encoded in a key such as
    `a/../b`, which clients would resolve to another key.
    """
    host = request.headers.get("host", "")
    folder = "" if bucket_of_host(host, domains) is not None else f"/{quote(bucket)}"
    keeps_slashes = like_minio and {".", ".."}.isdisjoint(key.split("/"))
    return f"{client_url_scheme(request)}://{host}{folder}/{quote(key, safe='/' if keeps_slashes else '')}"


def client_url_scheme(request: Request) -> str:
    """Return the scheme for URLs in a response, preferring the X-Forwarded-Proto header that a TLS proxy sets.

    Trusting the header is harmless: a client that forges it only gets a wrong URL.
    """
    forwarded = request.headers.get("x-forwarded-proto", "").partition(",")[0].strip().lower()
    return forwarded if forwarded in ("http", "https") else request.scheme
