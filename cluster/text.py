"""Text helpers: decoding of files and tokens, JSON errors and escaping, plurals, sizes and durations.

JSON errors state the line, instead of msgspec's byte offset. JSON for display has unprintable characters escaped. Sizes
and durations are parsed and formatted with units.
"""

import base64
import json
import re
from collections import Counter
lazy from fractions import Fraction

import msgspec
lazy import humanize

from cluster.errors import UNDECODABLE

_AT_BYTE = re.compile(r" \(byte (\d+)\)")
_BEYOND_ASCII = re.compile(r"[^\x00-~]")

_SIZE = re.compile(r"([0-9]{1,15}(?:\.[0-9]{1,9})?)\s*(?:([kmgt])(?:i?b)?|b)?", re.ASCII | re.IGNORECASE)
_DURATION = re.compile(
    r"([0-9]{1,9}(?:\.[0-9]{1,9})?)\s*(ms|s|seconds?|m|min|minutes?|h|hours?|d|days?|w|weeks?)",
    re.ASCII | re.IGNORECASE,
)
_SECONDS = {"s": 1, "m": 60, "h": 3600, "d": 86_400, "w": 604_800}


class NotJson(ValueError):
    """The text is not valid JSON. The error message never quotes the text."""


def decode_text(raw: bytes) -> str:
    """Decode Unicode text as editors and PowerShell save it, without its byte-order mark. Raises UnicodeDecodeError for
    other encodings."""
    return raw.decode(json.detect_encoding(raw))


def decode_base64url(text: str) -> bytes:
    """Decode URL-safe Base64, with or without padding. Raises ValueError for a character that is not Base64."""
    return base64.b64decode(text.rstrip("="), b"-_", padded=False, ignorechars=b"")


def decode_json[T](raw: bytes, shape: type[T]) -> T:
    """Decode JSON into the type `shape`.

    Raises NotJson, with the line number, for a syntax error. Raises ValueError if the value does not match `shape`, or
    if an object repeats a field.
    """
    try:
        text = decode_text(raw).encode()
    except UnicodeDecodeError as error:
        raise NotJson(f"it is neither UTF-8 nor UTF-16: {error.reason} at byte {error.start}") from None
    try:
        value = msgspec.json.decode(text, type=shape)
        # Msgspec would silently accept repeated fields.
        json.loads(text, object_pairs_hook=reject_repeated_fields, parse_int=str)
    except msgspec.ValidationError as error:
        raise ValueError(str(error)) from None
    except UNDECODABLE as error:
        raise NotJson(
            _AT_BYTE.sub(lambda match: f" (line {_line_number_at(text, int(match[1]))})", str(error))
        ) from None
    return value


def reject_repeated_fields[T](pairs: list[tuple[str, T]]) -> dict[str, T]:
    """Build a dict from JSON fields, raising ValueError for a repeated one. An `object_pairs_hook` for `json.loads`."""
    found = dict(pairs)
    if len(found) < len(pairs):
        [(name, count)] = Counter(name for name, _ in pairs).most_common(1)
        raise ValueError(f"a JSON object has the field {name[:80]!r} {count} times")
    return found


def printable_json(document: bytes) -> bytes:
    """Return equivalent JSON in which terminal controls, line breaks and text direction overrides are escaped.

    JSON itself requires an escape only below U+0020.
    """
    if document.isascii() and b"\x7f" not in document:
        return document
    return _BEYOND_ASCII.sub(_escape_if_unprintable, document.decode("utf-8-sig")).encode()


def plural(count: int, one: str, many: str = "") -> str:
    """Format a count with singular or plural words, such as `1 chunk` or `2 chunks have`. `many` defaults to `one` +
    s."""
    return f"{count} {one if count == 1 else many or one + 's'}"


def plural_with_commas(count: int, one: str, many: str = "") -> str:
    """Format a count with thousands separators and a singular or plural noun, such as `12,500 objects`."""
    return f"{count:,} {one if count == 1 else many or one + 's'}"


def human_bytes(count: int) -> str:
    """Format a number of bytes for people, such as `1.5 MiB`."""
    return re.sub("Bytes?", "B", humanize.naturalsize(count, binary=True))


def human_seconds(seconds: float, *, is_exact: bool = False) -> str:
    """Format a duration for people, such as `3 minutes` or `1 hour and 30 minutes`.

    Unless `is_exact`, the duration is rounded to the largest unit that it contains twice.
    """
    unit = next((unit for unit in ("days", "hours", "minutes") if seconds >= 2 * _SECONDS[unit[0]]), "seconds")
    return humanize.precisedelta(round(seconds), "seconds" if is_exact else unit, ("months", "years"), "%.0f")


def parse_size(text: str) -> int | None:
    """Parse a size such as 16777216, 16M or 1.5 GiB into bytes, or return None. All units are powers of 1024."""
    match = _SIZE.fullmatch(text)
    if match is None:
        return None
    size = Fraction(match[1]) * 1024 ** " kmgt".index((match[2] or " ").lower())
    return int(size) if match[2] or size.is_integer() else None


def parse_seconds(text: str) -> float | None:
    """Parse a duration such as 500ms, 90s, 1.5h or 2 weeks into seconds, or return None if it is invalid.

    `6M` is invalid, because it could mean months.
    """
    match = _DURATION.fullmatch(text)
    if match is None or why_duration_ambiguous(text):
        return None
    unit = match[2].lower()
    return float(Fraction(match[1]) * (Fraction(1, 1000) if unit == "ms" else _SECONDS[unit[0]]))


def why_duration_ambiguous(text: str) -> str:
    """Return why a duration with the unit `M` cannot be used, or the empty string for any other text."""
    if match := re.search(r"([0-9][0-9.]*)\s*M(?![A-Za-z])", text):
        return f"{text!r} may mean minutes or months; write {match[1]}m for minutes, or a number of days such as 30d"
    return ""


def _escape_if_unprintable(match: re.Match[str]) -> str:
    return match[0] if match[0].isprintable() else json.dumps(match[0])[1:-1]


def _line_number_at(text: bytes, position: int) -> int:
    return text.count(b"\n", 0, position) + 1
