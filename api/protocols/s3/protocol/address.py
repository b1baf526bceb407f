"""Parses the bucket and key of a request: path style or virtual-host style. Pure.

By default SDKs put the bucket in front of the endpoint's host. So the host name gives the bucket wherever that is
unambiguous: below the configured domains, in front of `localhost` or an IPv4 address, and in Amazon's own names, which
reach this server if DNS points them here. Any other host is path style, such as the name of a proxy. Source: S3,
'Virtual hosting of general purpose buckets'. The key is the rest of the raw path, percent-decoded once and never
normalised.
"""

import re
from functools import lru_cache
from urllib.parse import quote, unquote_to_bytes

import msgspec

from api.runtime.http.messages import Request

LOCAL_DOMAINS = ("s3.localhost", "localhost")
"""Domains of every server: all names below `localhost` resolve to this machine (RFC 6761 6.3)."""

_AMAZON = (".amazonaws.com", ".amazonaws.com.cn")
_ADDRESS = re.compile(r"\d{1,3}(?:\.\d{1,3}){3}")


class Address(msgspec.Struct, frozen=True):
    """Bucket and key as bytes; None where the request has none. `virtual`: the host names the bucket."""

    bucket: bytes | None
    key: bytes | None
    virtual: bool = False


class PathStyleHost(str):
    """The value of a Host header that names no bucket, whatever its form. The signature still covers its text."""

    __slots__ = ()


def resolve(host: str, path: bytes, domains: tuple[str, ...]) -> Address:
    """The address from the value of a Host header and a raw path."""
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
    """The bucket in a Host header, None for path style. `domains` are the configured ones."""
    name = host_name(host)
    known = (*domains, *LOCAL_DOMAINS)
    if name in known or isinstance(host, PathStyleHost):
        return None
    for domain in known:
        if name.endswith("." + domain):
            return name[: -len(domain) - 1]
    labels = name.split(".")
    if len(labels) > 4 and _ADDRESS.fullmatch(".".join(labels[-4:])):
        return ".".join(labels[:-4])
    return _before_amazon(labels) if name.endswith(_AMAZON) else None


def _before_amazon(labels: list[str]) -> str | None:
    """The bucket in one of Amazon's names: the labels before the last `s3` or `s3-...`, None if there are none."""
    last = next((at for at in range(len(labels) - 1, -1, -1) if (labels[at] + "-").startswith("s3-")), 0)
    return ".".join(labels[:last]) or None


def host_name(host: str) -> str:
    """The host of a Host header in lower case, without port (even an empty one) and trailing dot."""
    name, colon, port = host.rpartition(":")
    return (name if colon and (port.isdigit() or not port) else host).lower().removesuffix(".")


def object_url(request: Request, domains: tuple[str, ...], bucket: str, key: str) -> str:
    """The URL of an object, in the style of the request. Slashes of the key are encoded too, as in S3's responses to
    uploads."""
    host = request.headers.get("host", "")
    folder = "" if bucket_of_host(host, domains) is not None else f"/{quote(bucket)}"
    return f"{scheme_of(request)}://{host}{folder}/{quote(key, safe='')}"


def scheme_of(request: Request) -> str:
    """The scheme for URLs in a response. It comes from X-Forwarded-Proto, which a TLS proxy sets. Any client can set
    that header, and only gets a wrong URL."""
    forwarded = request.headers.get("x-forwarded-proto", "").partition(",")[0].strip().lower()
    return forwarded if forwarded in ("http", "https") else request.scheme
