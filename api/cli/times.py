"""Parses times as people type them, for all commands: `2h ago`, `14:30`, `yesterday 6pm`,
`2026-12-26 14:30 Europe/Berlin`.

A time without a time zone is in this machine's zone. An ambiguous time is refused, never guessed.
"""

import re
from datetime import UTC, date, datetime, time, timedelta, timezone, tzinfo
from zoneinfo import ZoneInfo

import click

from api.cli.output import print_message
from api.client.progress import escape_for_terminal
from api.runtime.http.timestamps import iso_time, parse_iso_ms
from cluster.errors import Refused
from cluster.text import parse_seconds, why_duration_ambiguous

TIME_EXAMPLES = '"2h ago", 14:30, "yesterday 18:00" or 2026-12-26T14:30:00Z'

_SPAN = re.compile(r"[0-9.]+\s*[a-z]+", re.ASCII)
_AGO = re.compile(rf"(?P<spans>{_SPAN.pattern}(?:\s*{_SPAN.pattern})*)(?:\s+ago)?", re.ASCII)
_UNIX = re.compile(r"@?[0-9]{10}(?:\.[0-9]{1,9})?", re.ASCII)
_DAY = r"[0-9]{4}-[0-9]{2}-[0-9]{2}|today|yesterday"
_CLOCK = re.compile(
    rf"(?:(?P<day>{_DAY})(?:t|\s+(?:at\s+)?))?"
    r"(?P<hour>[0-9]{1,2})"
    r"(?::(?P<minute>[0-9]{2})(?::(?P<second>[0-9]{2})(?:[.,](?P<fraction>[0-9]{1,9}))?)?|(?=\s*[ap]m\b))"
    r"\s*(?P<half>[ap]m\b)?\s*(?P<zone>[a-z+-]\S*)?",
    re.ASCII | re.IGNORECASE,
)
_OFFSET = re.compile(r"(?:utc|gmt)?(?P<sign>[+-])(?P<hours>[0-9]{1,2}):?(?P<minutes>[0-9]{2})?", re.IGNORECASE)
_LOCAL_DATE = re.compile(r"[0-9]{1,2}[./][0-9]{1,2}[./][0-9]{2,4}\b.*")
_CHARS_MAX = 100


def parse_time_and_print_interpretation(typed: str, *, allows_date_only: bool = False) -> int | None:
    """Parse a time relative to this machine's clock; see `parse_time`. Unless the time was written in UTC, print how it
    was interpreted to standard error."""
    time_ms = parse_time(typed, datetime.now(UTC).timestamp(), allows_date_only=allows_date_only)
    if time_ms is not None and (not typed.endswith("Z") or parse_iso_ms(typed) != time_ms):
        print_message(f"{escape_for_terminal(typed)} is {iso_time(time_ms)}")
    return time_ms


def parse_future_time_option(option: str, typed: str) -> int:
    """Parse the value of an option that specifies a future time. The value must begin with a date, because `2h` would
    mean two hours ago."""
    time_ms = (
        parse_time_and_print_interpretation(typed, allows_date_only=True)
        if re.match(r"\s*[0-9]{4}-?[0-9]{2}-?[0-9]{2}(?![0-9])", typed)
        else None
    )
    if time_ms is None:
        raise click.UsageError(f"{option} {typed!r} is not a time such as 2040-01-31 or 2040-01-31T12:00:00Z")
    return time_ms


def parse_time(typed: str, now_s: float, *, allows_date_only: bool = False) -> int | None:
    """Parse a time, and return it in milliseconds since the epoch, or None if the text does not look like a time. With
    `allows_date_only`, a date without a time means the start of that day.

    Raises Refused (InvalidTime) if the text looks like a time, but is invalid or ambiguous.
    """
    text = " ".join(typed.split())
    if allows_date_only and re.fullmatch(_DAY, text.lower()):
        text += " 00:00"
    lower = text.lower()
    if len(text) > _CHARS_MAX:
        return None
    if _UNIX.fullmatch(text):
        return round(1000 * float(text.removeprefix("@")))
    if re.fullmatch(r"[0-9]{8}T[0-9]{4,6}Z", text):
        return parse_iso_ms(text)
    if clock := _CLOCK.fullmatch(text):
        return round(1000 * _clock_time_to_unix(clock, now_s))
    if ago := _AGO.fullmatch(re.sub(r"^an? ", "1 ", lower)):
        if reason := why_duration_ambiguous(text):
            raise Refused("InvalidTime", reason)
        spans = [parse_seconds(span) for span in _SPAN.findall(ago["spans"])]
        if None in spans:
            return None
        if (time_s := now_s - sum(span or 0 for span in spans)) < 0:
            raise _invalid_time_error(text, "is before 1970")
        return round(1000 * time_s)
    if re.fullmatch(_DAY, lower):
        raise _invalid_time_error(text, f'is a whole day; add the time, as in "{text} 00:00" or "{text} 23:59:59"')
    if _LOCAL_DATE.fullmatch(text):
        raise _invalid_time_error(
            text, 'may begin with the day or with the month; write the year first, as in "2026-12-26 14:30"'
        )
    return None


def _clock_time_to_unix(given: re.Match[str], now_s: float) -> float:
    """Return the Unix time for a matched time of day, with an optional date and time zone."""
    text, name = given[0], given["zone"]
    zone = None if name is None else _parse_time_zone(name)
    today = datetime.fromtimestamp(now_s, UTC).astimezone(zone).date()
    try:
        at = datetime.combine(_parse_day(given["day"], today), _parse_time_of_day(given), zone)
        moments = [at.replace(fold=fold).timestamp() for fold in (0, 1)]
        shown = [datetime.fromtimestamp(moment, UTC).astimezone(zone) for moment in moments]
    except (ValueError, OverflowError, OSError) as error:  # Windows has no local time before 1970
        raise _invalid_time_error(text, f"is not a valid time: {error}") from None
    if moments[0] > moments[1]:
        raise _invalid_time_error(text, "did not exist, because the clocks were put forward then")
    if name is not None and zone is None:
        # An abbreviation such as CST has several meanings, so it is accepted only if this machine's zone uses it.
        moments = [each.timestamp() for each in shown if each.tzname() == name.upper()]
        if not moments:
            raise _invalid_time_error(
                text, f"has the unknown or ambiguous zone {name}; write UTC, +01:00 or Europe/Berlin"
            )
    if moments[0] != moments[-1]:
        first, second = (each.isoformat() for each in shown)
        raise _invalid_time_error(text, f"happened twice, because the clocks were put back; write {first} or {second}")
    if given["day"] is None and moments[0] > now_s:
        raise _invalid_time_error(text, f'is later today; for the previous day, write "yesterday {text}"')
    return moments[0]


def _parse_day(text: str | None, today: date) -> date:
    days_ago = {"today": 0, "yesterday": 1}.get((text or "today").lower())
    return date.fromisoformat(text or "") if days_ago is None else today - timedelta(days=days_ago)


def _parse_time_of_day(given: re.Match[str]) -> time:
    hour = int(given["hour"])
    if given["half"]:
        if not 1 <= hour <= 12:
            raise ValueError("with am and pm, the hour must be in 1..12")
        hour = hour % 12 + 12 * (given["half"].lower() == "pm")
    milliseconds = int((given["fraction"] or "").ljust(3, "0")[:3])
    return time(hour, int(given["minute"] or 0), int(given["second"] or 0), 1000 * milliseconds)


def _parse_time_zone(name: str) -> tzinfo | None:
    """Return the time zone for a UTC offset or a tz database name, or None for any other name."""
    if name.upper() in ("Z", "UTC", "GMT"):
        return UTC
    try:
        if offset := _OFFSET.fullmatch(name):
            span = timedelta(hours=int(offset["hours"]), minutes=int(offset["minutes"] or 0))
            return timezone(-span if offset["sign"] == "-" else span)
        return ZoneInfo(name) if "/" in name else None
    except ValueError, KeyError, OSError:
        return None


def _invalid_time_error(text: str, reason: str) -> Refused:
    return Refused("InvalidTime", f"{text!r} {reason}")
