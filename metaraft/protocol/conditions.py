"""Evaluates the preconditions of a request against an object version, for the state machine. Does no I/O.

RFC 9110 (section 13) defines two pairs of conditions. `If-Match` takes precedence over `If-Unmodified-Since`, and
`If-None-Match` over `If-Modified-Since`: if both of a pair are given, only the first is evaluated. A date condition is
ignored if there is no version.

S3's DeleteObject adds `x-amz-if-match-last-modified-time` and `x-amz-if-match-size`. These two fail if there is no
version. Dates are compared in whole seconds, the precision of HTTP dates.
"""

import msgspec

from metaraft.protocol.commands.objects import Condition
from metaraft.protocol.results import Failed, refused

NO_CONDITION = Condition()


class ConditionTarget(msgspec.Struct, frozen=True):
    """The properties of an object version against which a conditional request is evaluated."""

    etag: str
    created_ms: int
    size: int = 0


def check_condition(condition: Condition, current: ConditionTarget | None, key: str) -> Failed | None:
    """Return a PreconditionFailed refusal if the version does not meet the condition, or None if it does. `current` is
    None if there is no version, or if the version is a delete marker."""
    reason = _condition_failure_reason(condition, current)
    return None if reason is None else refused("PreconditionFailed", f"{reason}: {key!r}")


def _condition_failure_reason(condition: Condition, current: ConditionTarget | None) -> str | None:
    match = condition.if_match
    if match is not None:
        if current is None:
            return "If-Match was given and there is no such object"
        if "*" not in match and current.etag not in match:
            return f"If-Match names other ETags than {current.etag}"
    elif _is_created_after_time(current, condition.if_unmodified_since_ms) is True:
        return "it was modified after If-Unmodified-Since"
    none_match = condition.if_none_match
    if none_match is not None:
        if current is not None and ("*" in none_match or current.etag in none_match):
            return f"If-None-Match forbids the ETag {current.etag}"
    elif _is_created_after_time(current, condition.if_modified_since_ms) is False:
        return "it was not modified after If-Modified-Since"
    return _time_or_size_mismatch(condition, current)


def _time_or_size_mismatch(condition: Condition, current: ConditionTarget | None) -> str | None:
    made_ms, size = condition.if_made_ms, condition.if_size
    if made_ms is None and size is None:
        return None
    if current is None:
        return "a time or size was given and there is no such object"
    if made_ms is not None and current.created_ms // 1000 != made_ms // 1000:
        return "it was not last modified at the time given"
    if size is not None and current.size != size:
        return f"it has {current.size} bytes, not {size}"
    return None


def _is_created_after_time(current: ConditionTarget | None, since_ms: int | None) -> bool | None:
    """Return whether the version was created after `since_ms`, comparing whole seconds. Returns None if the version or
    the time is missing."""
    if current is None or since_ms is None:
        return None
    return current.created_ms // 1000 > since_ms // 1000
