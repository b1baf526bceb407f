"""Text files as editors save them, and errors that name the line."""

import time
from concurrent.futures import ThreadPoolExecutor

import msgspec
import pytest

from cluster.text import decode_base64url, decode_json, decode_text, printable_json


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


@pytest.mark.parametrize("text", ["-_8", "-_8=", "+/8="])
def test_base64url_needs_no_padding_and_prints_no_warning(text):
    assert decode_base64url(text) == b"\xfb\xff"


@pytest.mark.parametrize("text", ["a", "ab!d", "ab=d", "äbcd"])
def test_other_text_is_not_base64url(text):
    with pytest.raises(ValueError, match=r"(?i)base64|padding|ASCII"):
        decode_base64url(text)
