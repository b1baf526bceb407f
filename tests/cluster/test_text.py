"""Text files as editors save them, and errors that name the line."""

import time
from concurrent.futures import ThreadPoolExecutor

import msgspec
import pytest

from cluster.text import decode_base64url, decode_json, decode_text, human_seconds, printable_json


class Pair(msgspec.Struct):
    """Any shape."""

    name: str
    size: int = 0


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-be", "utf-16-le"])
def test_text_is_read_in_the_encodings_of_editors(encoding: str) -> None:
    mark = "\ufeff" if encoding in ("utf-16-be", "utf-16-le") else ""
    text = '{\r\n  "name": "größe 🔑"\r\n}\r\n'
    raw = (mark + text).encode(encoding)
    assert decode_text(raw) == text
    assert decode_json(raw, Pair) == Pair("größe 🔑")


@pytest.mark.parametrize(
    ("raw", "says"),
    [
        (b'{\n  "name": "a",\n}', r"trailing comma in object \(line 3\)"),
        (b'\xef\xbb\xbf{"name": "a"} b', r"trailing characters \(line 1\)"),
        (b'{"name": 1}', r"Expected `str`, got `int` - at `\$.name`"),
        (b'{"name": "a', "truncated"),
        (b"\xff\xfe{", "neither UTF-8 nor UTF-16"),
        (b"[" * 100_000, "recursion|Expected"),
    ],
)
def test_errors_name_the_line(raw: bytes, says: str) -> None:
    with pytest.raises(ValueError, match=says):
        decode_json(raw, Pair)


@pytest.mark.parametrize(
    ("seconds", "rounded", "exact"),
    [
        (0.2, "0 seconds", "0 seconds"),
        (1, "1 second", "1 second"),
        (170, "3 minutes", "2 minutes and 50 seconds"),
        (5400, "1 hour and 30 minutes", "1 hour and 30 minutes"),
        (7199, "2 hours", "1 hour, 59 minutes and 59 seconds"),
        (400 * 86_400 + 60, "400 days", "400 days and 1 minute"),
    ],
)
def test_durations_are_printed_with_units(seconds: float, rounded: str, exact: str) -> None:
    assert (human_seconds(seconds), human_seconds(seconds, is_exact=True)) == (rounded, exact)


def test_json_has_no_character_that_controls_a_terminal() -> None:
    value = {"key": "a\x7f\x9b\x85\u2028\u202e\U000e0001 é😀\\"}
    shown = printable_json(msgspec.json.encode(value))
    assert shown.decode() == r'{"key":"a\u007f\u009b\u0085\u2028\u202e\udb40\udc01 é😀\\"}'
    assert msgspec.json.decode(shown) == value


def test_two_threads_may_be_the_first_to_decode_a_struct():
    slow = msgspec.defstruct("Slow", [("size", "after_a_pause(int)")], module=__name__)
    outer = msgspec.defstruct("Outer", [("inner", slow)])
    with ThreadPoolExecutor(2) as threads:
        assert [*threads.map(decode_json, 2 * [b'{"inner": {"size": 1}}'], 2 * [outer])] == 2 * [outer(slow(1))]


def after_a_pause(kind):
    time.sleep(0.05)
    return kind


@pytest.mark.parametrize("text", ["-_8", "-_8="])
def test_base64url_needs_no_padding_and_prints_no_warning(text):
    assert decode_base64url(text) == b"\xfb\xff"


@pytest.mark.parametrize("text", ["a", "ab!d", "ab=d", "+/8=", "äbcd"])
def test_other_text_is_not_base64url(text):
    with pytest.raises(ValueError, match=r"(?i)base64|padding|ASCII"):
        decode_base64url(text)
