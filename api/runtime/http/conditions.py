"""Conditional requests (RFC 9110 13). Pure.

Conditions are read from headers into the metadata's `Condition`: entity tags without quotes, dates in
milliseconds. On a write they travel with the command and are decided at its place in the log; here a write is only
refused early when it can no longer succeed. Tags without quotes are accepted, because S3 clients send them. A malformed
tag matches nothing, as in S3. An invalid date is ignored, as the RFC demands.
"""

import calendar
import re
import time
from collections.abc import Mapping
from email.utils import formatdate
from functools import lru_cache
from typing import Literal

from api.runtime.http.timestamps import parse_iso_ms
from cluster.errors import Refused
from metaraft.protocol.commands.objects import Condition

NO_CONDITION = Condition()

type Verdict = Literal["go", "not_modified", "failed"]

CONDITION_HEADERS = ("if-match", "if-none-match", "if-modified-since", "if-unmodified-since")

_MEMBER = re.compile(r'(?:"[^"]*"|[^,])+')
_TAG = re.compile(r'(W/)?"([^\x00-\x20"\x7f]*)"|([^\s",]+)')
_DATE_FORMATS = ("%a, %d %b %Y %H:%M:%S GMT", "%A, %d-%b-%y %H:%M:%S GMT", "%a %b %d %H:%M:%S %Y")


def parse_conditions(headers: Mapping[str, str], prefix: str = "") -> Condition:
    """The conditions of a request; `prefix` is put before each header's name (for a copy's source)."""
    if headers.keys().isdisjoint([prefix + name for name in CONDITION_HEADERS] if prefix else CONDITION_HEADERS):
        return NO_CONDITION
    return Condition(
        if_match=parse_tags(headers.get(prefix + "if-match"), weak=False),
        if_none_match=parse_tags(headers.get(prefix + "if-none-match"), weak=True),
        if_modified_since_ms=parse_date_ms(headers.get(prefix + "if-modified-since")),
        if_unmodified_since_ms=parse_date_ms(headers.get(prefix + "if-unmodified-since")),
    )


def parse_tags(value: str | None, *, weak: bool) -> tuple[str, ...] | None:
    """The well-formed entity tags of a list; `("*",)` for any.

    Not `weak`: weak tags are left out, as the strong comparison demands.
    """
    if value is None:
        return None
    members = [member.strip() for member in _MEMBER.findall(value)]
    if set(members) == {"*"}:
        return ("*",)
    found = [tag for member in members if member != "*" and (tag := _TAG.fullmatch(member))]
    return tuple(tag[3] or tag[2] for tag in found if weak or not tag[1])


def parse_date_ms(value: str | None) -> int | None:
    """An HTTP date (RFC 9110 5.6.7, all three forms) in milliseconds, None if it is invalid."""
    if value is None:
        return None
    for form in _DATE_FORMATS:
        try:
            parsed = time.strptime(value.strip(), form)
        except ValueError:
            continue
        return calendar.timegm(parsed) * 1000
    return None


def parse_shown_ms(text: str) -> int | None:
    """A time as responses show it, in a header or in a body, in milliseconds; None if it is invalid."""
    found = parse_date_ms(text)
    return parse_iso_ms(text) if found is None else found


def http_date(time_ms: int) -> str:
    """A time as IMF-fixdate, whatever the locale."""
    return _imf_fixdate(time_ms // 1000)


@lru_cache(maxsize=1024)
def _imf_fixdate(seconds: int) -> str:
    return formatdate(seconds, usegmt=True)


def decide_read(condition: Condition, etag: str, created_ms: int) -> Verdict:
    """How a GET or HEAD of this version ends, by the precedence of RFC 9110 13.2.2."""
    seconds = created_ms // 1000
    if condition.if_match is not None:
        if not _matches(condition.if_match, etag):
            return "failed"
    elif condition.if_unmodified_since_ms is not None and seconds > condition.if_unmodified_since_ms // 1000:
        return "failed"
    if condition.if_none_match is not None:
        if _matches(condition.if_none_match, etag):
            return "not_modified"
    elif condition.if_modified_since_ms is not None and seconds <= condition.if_modified_since_ms // 1000:
        return "not_modified"
    return "go"


def write_must_fail(condition: Condition, version: tuple[str, int] | None) -> str | None:
    """The header because of which the commit of a write to this version (ETag and time; None: no version) would be
    refused, None if it would not."""
    if version is None:
        return None if condition.if_match is None else "If-Match"
    verdict = decide_read(condition, *version)
    if verdict == "failed" or (verdict == "not_modified" and condition.if_none_match is not None):
        return decided_by(condition, verdict)
    return None


def decided_by(condition: Condition, verdict: Verdict) -> str:
    """The header that led to a verdict of `decide_read` other than `go`."""
    if verdict == "failed":
        return "If-Unmodified-Since" if condition.if_match is None else "If-Match"
    return "If-Modified-Since" if condition.if_none_match is None else "If-None-Match"


def precondition_failed(key: str, header: str, *, missing: bool = False, of_source: bool = False) -> Refused:
    """The refusal of a condition that does not hold. `missing`: there is no object."""
    message = f"{header} does not hold for {key[:200]!r} as it is now"
    return Refused("PreconditionFailed", message, detail=_detail(header, missing=missing, of_source=of_source))


def with_header(error: Refused) -> Refused:
    """A command's refusal with the header of the condition that failed, which the log names only in its message.

    The new message has neither the ETag nor the size of the object, because the caller may lack the right to read it.
    """
    for beginning, header, missing in _REASONS:
        if error.message.startswith(beginning):
            key = error.message.partition(": ")[2]
            message = error.message if missing else f"{header} does not hold for {key} as it is now"
            return Refused(error.code, message, detail={**(error.detail or {}), **_detail(header, missing=missing)})
    return error


_REASONS = (
    ("If-Match was given and there is no", "If-Match", True),
    ("If-Match", "If-Match", False),
    ("it was modified after", "If-Unmodified-Since", False),
    ("If-None-Match", "If-None-Match", False),
    ("it was not modified after", "If-Modified-Since", False),
    ("a time or size was given", "If-Match-Last-Mod-Time", True),
    ("it was not last modified", "If-Match-Last-Mod-Time", False),
    ("it has ", "If-Match-Size", False),
)
"""How `metaraft.protocol.conditions` begins the message of a refusal, the header it is for (S3's names), and whether
there was no object. These messages are replicated results, and so the same at all members and in all versions."""


def _detail(header: str, *, missing: bool, of_source: bool = False) -> dict[str, str]:
    return {"source_condition" if of_source else "condition": header} | ({"missing": "true"} if missing else {})


def range_applies(if_range: str | None, etag: str, created_ms: int) -> bool:
    """Whether If-Range lets a Range stand (RFC 9110 13.1.5: strong comparison, or the exact date)."""
    if if_range is None:
        return True
    text = if_range.strip()
    date_ms = parse_date_ms(text)
    if date_ms is not None:
        return created_ms // 1000 == date_ms // 1000
    return text.strip('"') == etag and not text.startswith("W/")


def _matches(tags: tuple[str, ...], etag: str) -> bool:
    return tags == ("*",) or etag in tags
