"""The directives of Cache-Control (RFC 9111 5.2), and how long a shared cache may keep a response. Pure."""

import re
from collections.abc import Mapping
from typing import NamedTuple

from api.runtime.http.conditions import parse_date_ms
from cluster.errors import Refused

_TOKEN = r"[!#$%&'*+.^_`|~0-9A-Za-z-]+"  # noqa: S105 - a pattern
_DIRECTIVE = re.compile(rf'({_TOKEN})(?:=({_TOKEN}|"[ !#-~]*"))?')
_LIST = re.compile(rf"{_DIRECTIVE.pattern}(?: *, *{_DIRECTIVE.pattern})*")

_SECONDS_MAX = 1 << 31  # RFC 9111 1.2.2
_WITH_SECONDS = ("max-age", "s-maxage", "stale-if-error", "stale-while-revalidate")
_FOR_SHARED = ("public", "private", "s-maxage", "proxy-revalidate")


class Lifetime(NamedTuple):
    """A response is fresh up to the age `fresh_s`. Up to the age `bridging_s`, it may stand in for an error."""

    fresh_s: int
    bridging_s: int


def parse_directives(value: str) -> dict[str, str]:
    """The arguments of the directives by name; empty for a directive without one. The first of two counts."""
    return {name.lower(): argument.strip('"') for name, argument in reversed(_DIRECTIVE.findall(value))}


def parse_seconds(argument: str) -> int:
    """The argument of a directive such as max-age. An invalid one counts as 0 (RFC 9111 4.2.1)."""
    return min(int(argument[:11]), _SECONDS_MAX) if argument.isascii() and argument.isdigit() else 0


def shared_lifetime(headers: Mapping[str, str], now_s: float) -> Lifetime | None:
    """How long a shared cache may use a new response without the origin; None if not at all. There is no heuristic
    lifetime. `now_s` is Unix time."""
    found = parse_directives(headers.get("cache-control", ""))
    if not found.keys().isdisjoint(("no-store", "no-cache", "private")):
        return None
    if (seconds := found.get("s-maxage", found.get("max-age"))) is not None:
        fresh_s = parse_seconds(seconds)
    else:
        fresh_s = max(0, int((parse_date_ms(headers.get("expires")) or 0) / 1000 - now_s))
    is_strict = "must-revalidate" in found or "proxy-revalidate" in found
    stale_s = 0 if is_strict else parse_seconds(found.get("stale-if-error", ""))
    return Lifetime(fresh_s, fresh_s + stale_s if stale_s else 0) if fresh_s or stale_s else None


def made_private(value: str) -> str:
    """The same directives for the client's own cache alone."""
    kept = (found[0] for found in _DIRECTIVE.finditer(value) if found[1].lower() not in _FOR_SHARED)
    return ", ".join(("private", *kept))


def check_cache_control(value: str) -> None:
    """Raises Refused (InvalidArgument) unless the value is empty or a valid list of directives."""
    example = "public, max-age=3600"
    if value and not _LIST.fullmatch(value):
        raise Refused("InvalidArgument", f"{value[:80]!r} is not a Cache-Control such as {example!r}")
    for name, argument in parse_directives(value).items():
        if name in _WITH_SECONDS and not argument.isdigit():
            raise Refused("InvalidArgument", f"{name} needs a number of seconds, as in {example!r}")


def forbids_storing(headers: Mapping[str, str]) -> bool:
    """Whether a request says that no cache may store any part of its response (RFC 9111 5.2.1.5)."""
    return "cache-control" in headers and "no-store" in parse_directives(headers["cache-control"])
