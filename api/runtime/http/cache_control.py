"""Parses Cache-Control directives (RFC 9111 5.2), and computes how long a shared cache may keep a response. Does no
I/O."""

import re
from collections.abc import Mapping
from typing import NamedTuple

from api.runtime.http.conditions import parse_date_ms
from cluster.errors import Refused

_TOKEN = r"[!#$%&'*+.^_`|~0-9A-Za-z-]+"  # noqa: S105 - a pattern
_DIRECTIVE = re.compile(rf'({_TOKEN})(?:=({_TOKEN}|"[ !#-~]*"))?')
_LIST = re.compile(rf"{_DIRECTIVE.pattern}(?: *, *{_DIRECTIVE.pattern})*")

_SECONDS_MAX = 1 << 31  # RFC 9111 1.2.2
_DIRECTIVES_WITH_SECONDS = ("max-age", "s-maxage", "stale-if-error", "stale-while-revalidate")
_SHARED_CACHE_DIRECTIVES = ("public", "private", "s-maxage", "proxy-revalidate")


class CacheLifetime(NamedTuple):
    """How long a cached response may be used.

    The response is fresh up to the age `fresh_s`. Up to the age `bridging_s`, it may be served stale if the origin
    fails.
    """

    fresh_s: int
    bridging_s: int


def parse_cache_directives(value: str) -> dict[str, str]:
    """Return the arguments of the Cache-Control directives, keyed by directive name.

    A directive without an argument maps to an empty string. If a directive is repeated, the first occurrence wins.
    """
    return {name.lower(): argument.strip('"') for name, argument in reversed(_DIRECTIVE.findall(value))}


def parse_seconds(argument: str) -> int:
    """Parse the seconds of a directive such as max-age. Return 0 for an invalid value (RFC 9111 4.2.1)."""
    return min(int(argument[:11]), _SECONDS_MAX) if argument.isascii() and argument.isdigit() else 0


def shared_cache_lifetime(headers: Mapping[str, str], now_s: float) -> CacheLifetime | None:
    """Return how long a shared cache may serve a new response without contacting the origin, or None if it may not.

    Heuristic freshness is not used. `now_s` is Unix time.
    """
    found = parse_cache_directives(headers.get("cache-control", ""))
    if not found.keys().isdisjoint(("no-store", "no-cache", "private")):
        return None
    if (seconds := found.get("s-maxage", found.get("max-age"))) is not None:
        fresh_s = parse_seconds(seconds)
    else:
        fresh_s = max(0, int((parse_date_ms(headers.get("expires")) or 0) / 1000 - now_s))
    is_strict = "must-revalidate" in found or "proxy-revalidate" in found
    stale_s = 0 if is_strict else parse_seconds(found.get("stale-if-error", ""))
    return CacheLifetime(fresh_s, fresh_s + stale_s if stale_s else 0) if fresh_s or stale_s else None


def make_private(value: str) -> str:
    """Return a Cache-Control value with `private` added and the directives for shared caches removed."""
    kept = (found[0] for found in _DIRECTIVE.finditer(value) if found[1].lower() not in _SHARED_CACHE_DIRECTIVES)
    return ", ".join(("private", *kept))


def check_cache_control(value: str) -> None:
    """Check that a Cache-Control value is empty or a valid list of directives.

    Raises Refused (InvalidArgument) otherwise.
    """
    example = "public, max-age=3600"
    if value and not _LIST.fullmatch(value):
        raise Refused(
            "InvalidArgument", f"{value[:80]!r} is not a valid Cache-Control value; use a value such as {example!r}"
        )
    for name, argument in parse_cache_directives(value).items():
        if name in _DIRECTIVES_WITH_SECONDS and not argument.isdigit():
            raise Refused("InvalidArgument", f"{name} needs a number of seconds, as in {example!r}")


def request_forbids_caching(headers: Mapping[str, str]) -> bool:
    """Return whether a request forbids caches to store any part of its response (RFC 9111 5.2.1.5)."""
    return "cache-control" in headers and "no-store" in parse_cache_directives(headers["cache-control"])
