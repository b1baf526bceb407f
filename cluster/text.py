"""Decodes text files as editors save them: UTF-8, with or without a byte-order mark, and UTF-16 (Notepad, PowerShell).

Errors in JSON name the line; msgspec gives the offset in bytes. JSON that people read has unprintable characters
escaped. Counts in messages have the right plural. Sizes and durations are read and written with units.
"""

import codecs
import json
import re
from collections import Counter

import msgspec

from cluster.errors import UNDECODABLE

_UTF_16 = (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)
_AT_BYTE = re.compile(r" \(byte (\d+)\)")
_BEYOND_ASCII = re.compile(r"[^\x00-~]")

_SIZE = re.compile(r"([0-9]{1,15}(?:\.[0-9]{1,9})?)\s*(?:([kmgt])(?:i?b)?|b)?", re.ASCII | re.IGNORECASE)
_DURATION = re.compile(
    r"([0-9]{1,9}(?:\.[0-9]{1,9})?)\s*(ms|s|seconds?|m|min|minutes?|h|hours?|d|days?|w|weeks?)",
    re.ASCII | re.IGNORECASE,
)
_SECONDS = {"s": 1, "m": 60, "h": 3600, "d": 86_400, "w": 604_800}


class NotJson(ValueError):
    """The text is not JSON. The message quotes nothing of it."""


def decode_text(raw: bytes) -> str:
    """The text without its byte-order mark. Raises UnicodeDecodeError."""
    return raw.decode("utf-16" if raw.startswith(_UTF_16) else "utf-8-sig")


def in_utf_8(document: bytes) -> bytes:
    """JSON or XML in UTF-8, without a byte-order mark. A document in an unknown encoding is returned unchanged."""
    try:
        text = decode_text(document)
    except UnicodeDecodeError:
        return document
    if text.lstrip().startswith("<?xml"):  # a shell that saves it as UTF-16 leaves the declaration as it was
        text = text.partition("?>")[2]
    return document if "\0" in text else text.encode()


def encode_like(original: bytes, text: str) -> bytes:
    """The text with the encoding and the byte-order mark of `original`, and with CRLF if all its lines have that."""
    encoding = {codecs.BOM_UTF16_LE: "utf-16-le", codecs.BOM_UTF16_BE: "utf-16-be"}.get(original[:2], "utf-8")
    before = original.decode(encoding)
    if before.count("\r\n") == before.count("\n"):
        text = text.replace("\r\n", "\n").replace("\n", "\r\n")
    return (f"\ufeff{text}" if before.startswith("\ufeff") else text).encode(encoding)


def decode_json[T](raw: bytes, shape: type[T]) -> T:
    """Decode JSON. Raises NotJson, which names the line; ValueError if the value does not match `shape`, or
    if an object repeats a field."""
    try:
        text = raw if raw[:1] in (b"{", b"[") else decode_text(raw).encode()
    except UnicodeDecodeError as error:
        raise NotJson(f"it is neither UTF-8 nor UTF-16: {error.reason} at byte {error.start}") from None
    try:
        value = msgspec.json.decode(text, type=shape)
        json.loads(text, object_pairs_hook=unique_fields, parse_int=str)  # msgspec keeps the last of repeated fields
    except msgspec.ValidationError as error:
        raise ValueError(str(error)) from None
    except UNDECODABLE as error:
        raise NotJson(_AT_BYTE.sub(lambda match: f" (line {_line(text, int(match[1]))})", str(error))) from None
    return value


def unique_fields[T](pairs: list[tuple[str, T]]) -> dict[str, T]:
    """The `object_pairs_hook` for `json.loads` that raises ValueError for a repeated field."""
    found = dict(pairs)
    if len(found) < len(pairs):
        [(name, count)] = Counter(name for name, _ in pairs).most_common(1)
        raise ValueError(f"an object has the field {name[:80]!r} {count} times")
    return found


def printable_json(document: bytes) -> bytes:
    """The same JSON value, without the characters that control a terminal, end a line or reverse its direction.

    JSON itself requires an escape only below U+0020.
    """
    if document.isascii() and b"\x7f" not in document:
        return document
    return _BEYOND_ASCII.sub(_escaped, document.decode("utf-8-sig")).encode()


def plural(count: int, one: str, many: str = "") -> str:
    """A count with the words that follow it, such as `1 chunk` or `2 chunks have`. By default `many` adds an s."""
    return f"{count} {one if count == 1 else many or one + 's'}"


def counted(count: int, one: str, many: str = "") -> str:
    """As `plural`, for counts that may be large: `12,500 objects`."""
    return f"{count:,} {one if count == 1 else many or one + 's'}"


def human_bytes(count: int) -> str:
    """A size such as 1.5 MiB."""
    size = float(count)
    for unit in ("B", "KiB", "MiB", "GiB"):
        if size < 1024:
            return f"{size:.0f} {unit}" if unit == "B" else f"{size:.1f} {unit}"
        size /= 1024
    return f"{size:.1f} TiB"


def human_seconds(seconds: float) -> str:
    """A duration such as 3 minutes."""
    for unit, size in (("days", 86400), ("hours", 3600), ("minutes", 60)):
        if seconds >= 2 * size:
            return f"{seconds / size:.0f} {unit}"
    return plural(round(seconds), "second")


def parse_size(text: str) -> int | None:
    """The bytes of a size such as 16777216, 16M or 1.5 GiB, or None. All units are powers of 1024."""
    match = _SIZE.fullmatch(text)
    if match is None:
        return None
    from fractions import Fraction  # each process would keep it in memory

    size = Fraction(match[1]) * 1024 ** " kmgt".index((match[2] or " ").lower())
    return int(size) if match[2] or size.is_integer() else None


def parse_seconds(text: str) -> float | None:
    """The seconds of a duration such as 500ms, 90s, 1.5h or 2 weeks, or None. So is `6M`, which may mean months."""
    match = _DURATION.fullmatch(text)
    if match is None or match[2] == "M":
        return None
    from fractions import Fraction

    unit = match[2].lower()
    return float(Fraction(match[1]) * (Fraction(1, 1000) if unit == "ms" else _SECONDS[unit[0]]))


def _escaped(match: re.Match[str]) -> str:
    return match[0] if match[0].isprintable() else json.dumps(match[0])[1:-1]


def _line(text: bytes, position: int) -> int:
    return text.count(b"\n", 0, position) + 1
