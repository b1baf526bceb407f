"""The wire as values: heads and chunked bodies, however their bytes are cut."""

import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from api.runtime.server.http1 import (
    ChunkedDecoder,
    RequestHead,
    approximate_asgi_scope,
    drop_empty_lines,
    find_request_head_end,
    parse_request_head,
    response_head,
)
from cluster.errors import Refused
from cluster.limits import Limits

LIMITS = Limits()


def head(*lines: bytes) -> RequestHead:
    return parse_request_head(b"\r\n".join(lines), LIMITS)


def test_a_head_is_read_into_a_value() -> None:
    found = head(b"PUT /a%20b?c HTTP/1.1", b"Host: x", b"X-A:  b c \t", b"Content-Length: 12", b"Expect: 100-Continue")
    assert found == RequestHead(
        "PUT",
        b"/a%20b?c",
        1,
        [(b"host", b"x"), (b"x-a", b"b c"), (b"content-length", b"12"), (b"expect", b"100-Continue")],
        12,
        True,
        True,
    )
    assert not head(b"GET / HTTP/1.0").keep_alive
    assert not head(b"GET / HTTP/1.1", b"Host: x", b"Connection: x, Close").keep_alive
    assert head(b"PUT / HTTP/1.1", b"Host: x", b"Transfer-Encoding: Chunked").length is None
    assert not head(b"PUT / HTTP/1.0", b"Expect: 100-continue").expects_continue
    assert not head(b"PUT / HTTP/1.0", b"Expect: x").expects_continue


@pytest.mark.parametrize(
    ("line", "method", "target", "minor", "host"),
    [
        (b"GET /a?b HTTP/1.9", "GET", b"/a?b", 1, b"x"),
        (b"GET / HTTP/1.0", "GET", b"/", 0, b"x"),
        (b"GET //a HTTP/1.1", "GET", b"//a", 1, b"x"),
        (b"GET http://y/a?b HTTP/1.1", "GET", b"/a?b", 1, b"y"),
        (b"GET Https://y:80//a HTTP/1.1", "GET", b"//a", 1, b"y:80"),
        (b"GET http://y HTTP/1.1", "GET", b"/", 1, b"y"),
        (b"GET http://y?b HTTP/1.1", "GET", b"/?b", 1, b"y"),
        (b"OPTIONS * HTTP/1.1", "OPTIONS", b"*", 1, b"x"),
        (b"OPTIONS http://y HTTP/1.1", "OPTIONS", b"*", 1, b"y"),
        (b"OPTIONS http://y/ HTTP/1.1", "OPTIONS", b"/", 1, b"y"),
        (b"get /a HTTP/1.1", "get", b"/a", 1, b"x"),
    ],
)
def test_a_request_line_says_what_is_asked_of_which_host(
    line: bytes, method: str, target: bytes, minor: int, host: bytes
) -> None:
    found = head(line, b"Host: x")
    assert (found.method, found.target, found.minor, dict(found.headers)) == (method, target, minor, {b"host": host})


@pytest.mark.parametrize("host", [b"", b"x:", b"x:80", b"a_b.c", b"127.0.0.1:9000", b"[::1]", b"[fe80::1%25lo]:80"])
def test_a_host_may_be_any_that_a_url_can_have(host: bytes) -> None:
    assert head(b"GET / HTTP/1.1", b"Host: " + host).headers == [(b"host", host)]


@pytest.mark.parametrize(
    "host", [b"a b", b"a/b", b"u@x", b"x:y", b"x:80:80", b"::1", b"[::1", "é".encode(), b"x?", b'"x"']
)
def test_a_host_that_no_url_can_have_is_refused(host: bytes) -> None:
    with pytest.raises(Refused, match="Host"):
        head(b"GET / HTTP/1.1", b"Host: " + host)


FORBIDDEN = re.compile(rb"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f]|(?<!\r)\n|\r(?!\n)|\n[ \t]")


@given(st.text(st.sampled_from("a: \t\r\n\0\x7f\xff"), max_size=8))
def test_a_head_has_lines_that_every_parser_reads_alike(text: str) -> None:
    raw = text.encode("latin-1")
    if FORBIDDEN.search(b"a:" + raw) is None:
        return
    with pytest.raises(Refused):
        head(b"GET / HTTP/1.1", b"Host: x", b"a:" + raw)


CODES = {"BadRequest", "ExpectationFailed", "NotImplemented", "RequestHeadTooLarge", "TooManyHeaders"}


@given(st.binary(max_size=200))
def test_no_bytes_break_the_parser(raw: bytes) -> None:
    for block in (raw, b"GET / HTTP/1.1\r\nHost: x\r\n" + raw):
        try:
            found = parse_request_head(block, LIMITS)
        except Refused as error:
            assert error.code in CODES  # noqa: PT017 - either outcome is right
        else:
            assert found.target.startswith(b"/") or found.target == b"*"
            assert found.target.isascii()
            assert all(b"\n" not in value and b"\r" not in value for _, value in found.headers)


@given(st.lists(st.binary(max_size=40), max_size=5), st.integers(1, 7), st.booleans())
def test_a_chunked_body_is_the_same_however_it_is_cut(pieces: list[bytes], step: int, trailers: bool) -> None:
    raw = b"".join(b"%x;ext=1\r\n%b\r\n" % (len(piece), piece) for piece in pieces if piece)
    raw += b"0\r\n" + (b"X-A: b\r\nX-B: c\r\n" if trailers else b"") + b"\r\nNEXT"
    chunked, buffer, got = ChunkedDecoder(LIMITS), bytearray(), b""
    for start in range(0, len(raw), step):
        buffer += raw[start : start + step]
        while not chunked.done:
            data = chunked.decode_next_body_bytes(buffer)
            if not data:
                break
            got += data
    assert chunked.done
    assert got == b"".join(pieces)
    assert bytes(buffer) == b"NEXT"


@given(st.binary(max_size=60))
def test_no_bytes_break_the_chunked_reader(raw: bytes) -> None:
    chunked, buffer = ChunkedDecoder(LIMITS), bytearray(raw)
    try:
        while chunked.decode_next_body_bytes(buffer):
            pass
    except Refused as error:
        assert error.code in CODES  # noqa: PT017 - either outcome is right
    assert len(buffer) <= len(raw)


@pytest.mark.parametrize(
    "raw",
    [b"5\rX", b"g\r\n", b"\r\n", b" 5\r\n", b"0x5\r\n", b"-1\r\n", b"5\n", b"5\0\r\n", b"1" * 300, b"1" * 16 + b"\r\n"],
)
def test_a_chunk_line_that_is_none_is_refused(raw: bytes) -> None:
    with pytest.raises(Refused):
        ChunkedDecoder(LIMITS).decode_next_body_bytes(bytearray(raw + b"hello\r\n0\r\n\r\n"))


def test_a_head_is_found_once_and_its_limit_counts_its_blank_line() -> None:
    most = LIMITS.request_head_bytes_max
    exact = b"GET / HTTP/1.1\r\nX: " + b"a" * (most - 23) + b"\r\n\r\n"
    assert len(exact) == most
    assert find_request_head_end(bytearray(exact), 0, LIMITS) == most - 4
    assert find_request_head_end(bytearray(exact[:-1]), 0, LIMITS) == -1
    assert find_request_head_end(bytearray(exact), most - 1, LIMITS) == most - 4
    with pytest.raises(Refused):
        find_request_head_end(bytearray(b"GET / HTTP/1.1\r\nX: a" + exact[19:]), 0, LIMITS)


def test_what_was_searched_is_not_searched_again() -> None:
    """Else a head that comes byte by byte costs the square of its length."""
    raw = bytearray(b"GET / HTTP/1.1\nX: a")
    assert find_request_head_end(raw, len(raw), LIMITS) == -1
    with pytest.raises(Refused):
        find_request_head_end(raw, raw.index(b"\n"), LIMITS)
    # The line feed's CR came before it.
    assert find_request_head_end(bytearray(b"GET / HTTP/1.1\r\n"), 15, LIMITS) == -1


def test_empty_lines_before_a_request_are_dropped_however_they_are_cut() -> None:
    buffer = bytearray()
    for byte in b"\r\n\r\nGET":
        buffer.append(byte)
        drop_empty_lines(buffer)
        assert find_request_head_end(buffer, 0, LIMITS) == -1
    assert buffer == b"GET"


@given(st.binary(max_size=60))
def test_something_is_made_of_each_head_that_was_refused(raw: bytes) -> None:
    found = approximate_asgi_scope(raw)
    assert found["raw_path"].isascii()
    assert len(list(found["headers"])) == raw.count(b"\n")


def test_of_a_head_that_was_refused_all_is_known_that_tells_its_dialect() -> None:
    found = approximate_asgi_scope(b"PUT /b/k?c=d HTTP/1.1\r\nHOST: x\r\nAuthorization : Basic x\r\nX-A: b\0")
    assert (found["method"], found["raw_path"], found["query_string"]) == ("PUT", b"/b/k", b"c=d")
    assert dict(found["headers"]) == {b"host": b"x", b"authorization": b"Basic x", b"x-a": b"b\0"}
    assert approximate_asgi_scope(b"")["raw_path"] == b""


def test_an_answers_head_has_what_it_must_and_no_line_end_of_a_value_comes_through() -> None:
    raw = response_head(404, (("a", "b"),), "now", close=True)
    assert raw == b"HTTP/1.1 404 Not Found\r\na: b\r\ndate: now\r\nconnection: close\r\n\r\n"
    for value in ("b\r\nSet-Cookie: x", "b\nc", "b\rc", "\0"):
        with pytest.raises(AssertionError):
            response_head(200, (("a", value),), "now", close=False)
