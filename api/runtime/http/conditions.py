"""Parses and evaluates conditional requests (RFC 9110 13). Does no I/O.

The headers are parsed into the metadata's `Condition`, which has entity tags without quotes and dates in milliseconds.
The conditions of a write are sent with the command, and evaluated when the command is applied from the Raft log. This
module only refuses a write early if the write cannot succeed. Entity tags without quotes are accepted, because S3
clients send them. A malformed tag matches nothing, as in S3. An invalid date is ignored, as the RFC requires.
"""

import calendar
import re
import time
from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, datetime
from functools import lru_cache
from typing import Literal
from wsgiref.handlers import format_date_time

from api.runtime.http.timestamps import parse_iso_ms
from cluster.errors import Refused
from metaraft.protocol.commands.objects import Condition

NO_CONDITION = Condition()

type Verdict = Literal["go", "not_modified", "failed"]

CONDITION_HEADERS = ("if-match", "if-none-match", "if-modified-since", "if-unmodified-since")

_LIST_ITEM = re.compile(r'(?:"[^"]*"|[^,])+')
_TAG = re.compile(r'(W/)?"([^\x00-\x20"\x7f]*)"|([^\s",]+)')
_DATE_FORMATS = ("%a, %d %b %Y %H:%M:%S GMT", "%A, %d-%b-%y %H:%M:%S GMT", "%a %b %d %H:%M:%S %Y")
_MONTHS = ("Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec")
_FIXED_DATE = re.compile(r"(?:Mon|Tue|Wed|Thu|Fri|Sat|Sun), (\d\d) (\w{3}) (\d{4}) (\d\d):(\d\d):(\d\d) GMT", re.ASCII)
"""The first of the `_DATE_FORMATS`, which clients send. `strptime` would take a tenth of a conditional request."""


def parse_conditions(headers: Mapping[str, str], prefix: str = "") -> Condition:
    """Return the conditions in a request's headers. `prefix` is prepended to each header name, to read the conditions
    on the source of a copy."""
    if headers.keys().isdisjoint([prefix + name for name in CONDITION_HEADERS] if prefix else CONDITION_HEADERS):
        return NO_CONDITION
    return Condition(
        if_match=parse_entity_tags(headers.get(prefix + "if-match"), weak=False),
        if_none_match=parse_entity_tags(headers.get(prefix + "if-none-match"), weak=True),
        if_modified_since_ms=parse_date_ms(headers.get(prefix + "if-modified-since")),
        if_unmodified_since_ms=parse_date_ms(headers.get(prefix + "if-unmodified-since")),
    )


def parse_entity_tags(value: str | None, *, weak: bool) -> tuple[str, ...] | None:
    """Return the well-formed entity tags in a header value, or `("*",)` for the wildcard.

    If `weak` is false, weak tags are omitted, as strong comparison requires.
    """
    if value is None:
        return None
    members = [member.strip() for member in _LIST_ITEM.findall(value)]
    if set(members) == {"*"}:
        return ("*",)
    found = [tag for member in members if member != "*" and (tag := _TAG.fullmatch(member))]
    return tuple(tag[3] or tag[2] for tag in found if weak or not tag[1])


def parse_date_ms(value: str | None) -> int | None:
    """Parse an HTTP date in any of its three forms (RFC 9110 5.6.7). Return Unix milliseconds, or None if the date is
    invalid."""
    if value is None:
        return None
    if fixed := _FIXED_DATE.fullmatch(value):
        day, year, hour, minute, second = map(int, fixed.group(1, 3, 4, 5, 6))
        with suppress(ValueError):
            return (
                int(datetime(year, _MONTHS.index(fixed[2]) + 1, day, hour, minute, second, 0, UTC).timestamp()) * 1000
            )
    for form in _DATE_FORMATS:
        try:
            parsed = time.strptime(value.strip(), form)
        except ValueError:
            continue
        return calendar.timegm(parsed) * 1000
    return None


def parse_http_or_iso_date_ms(text: str) -> int | None:
    """Parse a time that is either an HTTP date or in ISO 8601. Return Unix milliseconds, or None if the time is
    invalid."""
    found = parse_date_ms(text)
    return parse_iso_ms(text) if found is None else found


def http_date(time_ms: int) -> str:
    """Format Unix milliseconds as an HTTP date (IMF-fixdate), independently of the locale."""
    return http_date_of_second(time_ms // 1000)


@lru_cache(maxsize=1024)
def http_date_of_second(seconds: int) -> str:
    """Format Unix seconds as an HTTP date."""
    return format_date_time(seconds)


def evaluate_read_conditions(condition: Condition, etag: str, created_ms: int) -> Verdict:
    """Evaluate the conditions of a GET or HEAD against an object version, with the precedence of RFC 9110 13.2.2."""
    seconds = created_ms // 1000
    if condition.if_match is not None:
        if not _matches_etag(condition.if_match, etag):
            return "failed"
    elif condition.if_unmodified_since_ms is not None and seconds > condition.if_unmodified_since_ms // 1000:
        return "failed"
    if condition.if_none_match is not None:
        if _matches_etag(condition.if_none_match, etag):
            return "not_modified"
    elif condition.if_modified_since_ms is not None and seconds <= condition.if_modified_since_ms // 1000:
        return "not_modified"
    return "go"


def failing_write_condition(condition: Condition, version: tuple[str, int] | None) -> str | None:
    """Return the name of the conditional header that would make a write fail, or None if the conditions hold.

    `version` is the ETag and creation time of the current version, or None if the key has no object.
    """
    if version is None:
        return None if condition.if_match is None else "If-Match"
    verdict = evaluate_read_conditions(condition, *version)
    if verdict == "failed" or (verdict == "not_modified" and condition.if_none_match is not None):
        return deciding_condition_header(condition, verdict)
    return None


def deciding_condition_header(condition: Condition, verdict: Verdict) -> str:
    """Return the name of the conditional header that caused `evaluate_read_conditions` to return any result other than
    `go` (serve the object)."""
    if verdict == "failed":
        return "If-Unmodified-Since" if condition.if_match is None else "If-Match"
    return "If-Modified-Since" if condition.if_none_match is None else "If-None-Match"


def precondition_failed(key: str, header: str, *, missing: bool = False, of_source: bool = False) -> Refused:
    """Return the PreconditionFailed error for a conditional header. `missing` means that the object does not exist."""
    message = f"the {header} condition is not met by the current state of {key[:200]!r}"
    return Refused(
        "PreconditionFailed", message, detail=_condition_error_detail(header, missing=missing, of_source=of_source)
    )


def add_failed_condition_header(error: Refused) -> Refused:
    """Add the name of the failed conditional header to the details of an error from the state machine.

    The state machine identifies the header only in its message. The new message omits the ETag and the size of the
    object, because the caller may lack permission to read the object.
    """
    for beginning, header, missing in _HEADERS_BY_MESSAGE_PREFIX:
        if error.message.startswith(beginning):
            key = error.message.partition(": ")[2]
            message = error.message if missing else f"the {header} condition is not met by the current state of {key}"
            return Refused(
                error.code, message, detail={**(error.detail or {}), **_condition_error_detail(header, missing=missing)}
            )
    return error


_HEADERS_BY_MESSAGE_PREFIX = (
    ("If-Match was given and there is no", "If-Match", True),
    ("If-Match", "If-Match", False),
    ("it was modified after", "If-Unmodified-Since", False),
    ("If-None-Match", "If-None-Match", False),
    ("it was not modified after", "If-Modified-Since", False),
    ("a time or size was given", "If-Match-Last-Mod-Time", True),
    ("it was not last modified", "If-Match-Last-Mod-Time", False),
    ("it has ", "If-Match-Size", False),
)
"""Maps the errors of `metaraft.protocol.conditions` to headers.

Each row has the beginning of an error message, the S3 name of the header, and whether the object was missing. The
messages are replicated results, so they are the same on all members and in all releases.
"""


def _condition_error_detail(header: str, *, missing: bool, of_source: bool = False) -> dict[str, str]:
    return {"source_condition" if of_source else "condition": header} | ({"missing": "true"} if missing else {})


def if_range_allows_range(if_range: str | None, etag: str, created_ms: int) -> bool:
    """Return whether the Range header should be honored, given If-Range.

    If-Range must match by strong comparison or by the exact date (RFC 9110 13.1.5).
    """
    if if_range is None:
        return True
    text = if_range.strip()
    date_ms = parse_date_ms(text)
    if date_ms is not None:
        return created_ms // 1000 == date_ms // 1000
    return text.strip('"') == etag and not text.startswith("W/")


def _matches_etag(tags: tuple[str, ...], etag: str) -> bool:
    return tags == ("*",) or etag in tags
