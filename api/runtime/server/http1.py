"""Parses HTTP/1.1 requests and writes responses (RFC 9110, RFC 9112). Does no I/O.

The parser ignores upgrade offers, empty lines before a request, trailers and chunk extensions. It rejects input that
two parsers might interpret differently, because the other parser may be a proxy in front of the server (request
smuggling). Every rejection closes the connection. This module is used instead of `httptools` because it is stricter
than the RFCs. It rejects the following input, which the RFCs allow a server to accept:

* a bare line feed as the end of a line, or several spaces in the request line (RFC 9112 2.2, 3)
* control characters in a header's value (RFC 9110 5.5)
* Content-Length as a list of equal numbers, or together with Transfer-Encoding (RFC 9112 6.1, 6.3)
* transfer codings other than `chunked`, and empty members in their list (RFC 9112 6.1, RFC 9110 5.6.1)

HTTP/1.0 connections close after each response, because old proxies forward `keep-alive` without interpreting it (RFC
9112 C.2.2). One rule is more lenient than the RFCs: bytes above 0x7f in the target are treated as if they were
percent-encoded, because some clients send names unencoded.
"""

import http
import re
from functools import lru_cache
from itertools import compress
from operator import itemgetter
from typing import cast

import msgspec
from hypercorn.typing import HTTPScope

from api.runtime.http.messages import Headers, Response
from cluster.errors import Refused
from cluster.limits import Limits

CHUNK_LINE_BYTES_MAX = 256
"""The maximum length of a chunk's size line, including its extensions."""

_TEXT = bytes({0x09, *range(0x20, 0x7F), *range(0x80, 0x100)})
"""The bytes that are allowed within a request line or a header line."""

_FOLDS = (b" ", b"\t")
_BARE_LF = re.compile(rb"(?<!\r)\n")
_TOKEN = re.compile(rb"[!#$%&'*+.^_`|~0-9A-Za-z-]+")
_REQUEST_LINE = re.compile(rb"(%b) ([^ \t]*) (?:HTTP/1\.([0-9])|[^ \t]*)" % _TOKEN.pattern)
_HOST = re.compile(rb"(?:\[[0-9A-Za-z:.%_~-]+\]|[0-9A-Za-z._~%!$&'()*+,;=-]*)(?::[0-9]*)?")
_ABSOLUTE = re.compile(rb"https?://([^/?#]+)([^#]*)", re.IGNORECASE)
_INVISIBLE = re.compile(rb"[^\x21-\x7e]")
_HIGH = re.compile(rb"[\x80-\xff]")
_DIGITS = re.compile(rb"[0-9]{1,18}")
_CHUNK_LINE = re.compile(rb"([0-9A-Fa-f]{1,15})[ \t]*(?:;[\t\x20-\x7e\x80-\xff]*)?\r\n")
_FRAMING = frozenset({b"host", b"content-length", b"transfer-encoding", b"connection", b"expect"})
_NAME, _VALUE = itemgetter(0), itemgetter(1)

LOGGED_PATH_BYTES_MAX = 4096
"""The maximum length of a path in a log line or an error. It is enough for a bucket name and a percent-encoded key of
1,024 bytes."""

_CACHED_HEAD_BYTES_MAX = 2048
"""The maximum size of a request head whose parsed header lines are cached. A client repeats most of its headers in
every request."""


class RequestHead(msgspec.Struct, frozen=True):
    """The parsed request line and headers of a request. Header names are lowercase. `length` is None if the body is
    chunked.

    `target` begins with a slash, or is the `*` of an OPTIONS request.
    """

    method: str
    target: bytes
    minor: int
    headers: list[tuple[bytes, bytes]]
    length: int | None
    keep_alive: bool
    expects_continue: bool


def drop_empty_lines(buffer: bytearray) -> None:
    """Discard empty lines before a request: some clients send one after a body (RFC 9112 2.2)."""
    while buffer.startswith(b"\r\n"):
        del buffer[:2]


def find_request_head_end(buffer: bytearray, searched: int, limits: Limits) -> int:
    """Return the position of the blank line that ends a request head, or -1 if the head is incomplete.

    `searched` is the number of bytes that an earlier call has already searched. Raises Refused if the head is too large
    or malformed.
    """
    most = limits.request_head_bytes_max
    if not searched and (end := buffer.find(b"\r\n\r\n", 0, most)) >= 0:  # the entire head usually arrives in one read
        return end
    if len(buffer) > most and buffer.find(b"\r\n", 0, most) < 0:
        raise Refused(
            "RequestTargetTooLong",
            f"the request line is longer than {most} bytes",
            limit={"request_head_bytes_max": most},
        )
    end = _find_blank_line(buffer, searched, limits)
    if end < 0 and buffer and buffer[0] < 0x21 and buffer != b"\r":
        raise _bad_request_error("not valid HTTP/1.1: illegal request line")
    return end


def find_trailers_end(buffer: bytearray, searched: int, limits: Limits) -> int:
    """Return the length of a chunked body's trailers including their blank line, or -1 if they are incomplete.

    Raises Refused if the trailers are too large or malformed.
    """
    if buffer.startswith(b"\r\n"):
        return 2
    end = _find_blank_line(buffer, searched, limits)
    if end < 0:
        return -1
    if any(line.startswith(_FOLDS) for line in _split_lines(bytes(buffer[:end]))[1:]):
        raise _malformed_lines_error()
    return end + 4


def _find_blank_line(buffer: bytearray, searched: int, limits: Limits) -> int:
    most = limits.request_head_bytes_max
    end = buffer.find(b"\r\n\r\n", max(0, searched - 3))
    if (end + 4 if end >= 0 else len(buffer)) > most:
        raise Refused(
            "RequestHeadTooLarge",
            f"the request line and headers are longer than {most} bytes in total",
            limit={"request_head_bytes_max": most},
        )
    if end < 0 and _BARE_LF.search(buffer, searched):
        raise _malformed_lines_error()
    return end


def _split_lines(block: bytes) -> list[bytes]:
    """Split a request head or trailers into lines. Raises Refused if there is a forbidden control character, such as a
    bare CR or LF."""
    lines = block.split(b"\r\n")
    if len(block.translate(None, _TEXT)) != 2 * (len(lines) - 1):
        raise _malformed_lines_error()
    return lines


def parse_request_head(block: bytes, limits: Limits) -> RequestHead:
    """Parse a request head, given without its final blank line. Raises Refused if the head is malformed or has too many
    headers."""
    lines = _split_lines(block)
    if len(lines) - 1 > limits.request_headers_max:
        raise Refused(
            "TooManyHeaders",
            f"there are {len(lines) - 1} headers; at most {limits.request_headers_max} are allowed",
            limit={"request_headers_max": limits.request_headers_max},
        )
    method, target, url_host, minor = _parse_request_line(lines[0])
    headers = list(map(_cached_header if len(block) <= _CACHED_HEAD_BYTES_MAX else _parse_header_line, lines[1:]))
    length, keep_alive, expects_continue = _parse_framing_headers(
        minor, *compress(headers, map(_FRAMING.__contains__, map(_NAME, headers)))
    )
    if url_host is not None:  # the host in an absolute URL overrides the Host header (RFC 9112 3.2.2)
        headers = [header for header in headers if header[0] != b"host"]
        headers.append((b"host", url_host))
    return RequestHead(method, target, minor, headers, length, keep_alive, expects_continue)


@lru_cache(maxsize=16)
def _parse_framing_headers(minor: int, *headers: tuple[bytes, bytes]) -> tuple[int | None, bool, bool]:
    """Validate the headers that control framing. Return the body's length, whether the connection stays open, and
    whether the client expects `100 Continue`."""
    framing: dict[bytes, list[bytes]] = {}
    for name, value in headers:
        framing.setdefault(name, []).append(value)
    host = _single_header_value(framing, b"host")
    if host is None and minor:
        raise _bad_request_error("the Host header is missing")
    if host is not None and _HOST.fullmatch(host) is None:
        raise _bad_request_error("the Host header is not HOST or HOST:PORT")
    expectations = _header_list_items(framing, b"expect") if minor else []
    if any(expectation != b"100-continue" for expectation in expectations):
        raise Refused("ExpectationFailed", "the only supported value of the Expect header is 100-continue")
    return (
        _body_length(framing, minor),
        minor == 1 and b"close" not in _header_list_items(framing, b"connection"),
        bool(expectations),
    )


def _parse_request_line(line: bytes) -> tuple[str, bytes, bytes | None, int]:
    """Parse a request line into the method, the target, the host and port if the target is a URL, and the minor HTTP
    version for the response."""
    found = _REQUEST_LINE.fullmatch(line)
    if found is None:
        raise _bad_request_error("not valid HTTP/1.1: illegal request line")
    method, target, minor = found.groups()
    if minor is None:
        raise _bad_request_error("only HTTP/1.1 and 1.0 are supported")
    if method == b"CONNECT":
        raise Refused("NotImplemented", "CONNECT is not supported: this is not a proxy")
    url_host = None
    if not target.startswith(b"/"):
        target, url_host = _parse_non_path_target(method, target)
    if not target.isascii():
        target = _HIGH.sub(lambda match: b"%%%02X" % match[0][0], target)
    return method.decode(), target, url_host, 0 if minor == b"0" else 1


def _parse_non_path_target(method: bytes, target: bytes) -> tuple[bytes, bytes | None]:
    """Return the path, and the host and port, of a request target that is `*` or an absolute URL (RFC 9112 3.2.2,
    3.2.4)."""
    if target == b"*" and method == b"OPTIONS":
        return target, None
    url = _ABSOLUTE.fullmatch(target)
    if url is None or url[1].startswith(b":") or _HOST.fullmatch(url[1]) is None:
        raise _bad_request_error("the request target must be a path that begins with /, or an http URL")
    url_host, path = url.groups()
    if not path and method == b"OPTIONS":
        return b"*", url_host
    return path if path.startswith(b"/") else b"/" + path, url_host


def _parse_header_line(line: bytes) -> tuple[bytes, bytes]:
    """Parse a header line into its lowercase name and its value."""
    name, colon, value = line.partition(b":")
    if _TOKEN.fullmatch(name) is None:
        if line.startswith(_FOLDS):
            raise _malformed_lines_error()
        raise _bad_request_error("a header's name is empty or has an invalid character, such as a space")
    if not colon:
        raise _bad_request_error("a header line has no colon")
    return name.lower(), value.strip(b" \t")


_cached_header = lru_cache(maxsize=256)(_parse_header_line)


def _single_header_value(framing: dict[bytes, list[bytes]], name: bytes) -> bytes | None:
    values = framing.get(name)
    if values is None:
        return None
    if len(values) > 1:
        raise _bad_request_error(f"header {name.decode()!r} is given more than once")
    return values[0]


def _header_list_items(framing: dict[bytes, list[bytes]], name: bytes) -> list[bytes]:
    """Return the comma-separated items of a header in lowercase, without empty items (RFC 9110 5.6.1)."""
    values = framing.get(name)
    if values is None:
        return []
    return [member for each in b",".join(values).lower().split(b",") if (member := each.strip(b" \t"))]


def _body_length(framing: dict[bytes, list[bytes]], minor: int) -> int | None:
    codings = framing.get(b"transfer-encoding")
    length = _single_header_value(framing, b"content-length")
    if codings is not None:
        if length is not None or not minor:
            raise _bad_request_error(
                "Transfer-Encoding is not allowed with Content-Length or in HTTP/1.0, "
                "because the end of the body would be ambiguous"
            )
        coding = b",".join(codings).lower()
        if coding == b"chunked":
            return None
        if b"chunked" in coding and not coding.endswith(b"chunked"):
            raise _bad_request_error(
                "chunked must be the last transfer coding, because otherwise the end of the body is ambiguous"
            )
        raise Refused("NotImplemented", "the only supported transfer coding is chunked")
    return _content_length(length)


def _content_length(text: bytes | None) -> int:
    if text is None:
        return 0
    if _DIGITS.fullmatch(text) is None:
        raise _bad_request_error("Content-Length is not a number of at most 18 digits")
    return int(text)


def parse_chunk_size_line(line: bytes | bytearray) -> int:
    """Return the size of a chunk, given its size line including the CRLF. Raises Refused if the line is malformed."""
    match = _CHUNK_LINE.fullmatch(line)
    if match is None:
        raise _bad_request_error("invalid chunked encoding: a chunk's size line must consist of hex digits and CRLF")
    return int(match[1], 16)


class ChunkedDecoder:
    """Incrementally decodes a body with chunked transfer encoding. `left` is the number of bytes remaining in the
    current chunk."""

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self.left = 0
        self._closing = False  # true while the CRLF after a chunk's data is still unread
        self._trailers = False
        self._searched = 0  # the number of trailer bytes searched so far
        self.done = False

    def decode_next_body_bytes(self, buffer: bytearray) -> bytes:
        """Remove and return the next bytes of the body from the buffer. Return b"" if the buffer has none or the body
        is complete.

        Raises Refused if the chunked encoding is malformed.
        """
        while not self.done:
            if self.left:
                piece = bytes(buffer[: self.left])
                del buffer[: self.left]
                self.left -= len(piece)
                self._closing = not self.left
                return piece
            if self._trailers:
                self._consume_trailers(buffer)
                return b""
            if self._closing:
                if len(buffer) < 2:
                    return b""
                if buffer[:2] != b"\r\n":
                    raise _bad_request_error("invalid chunked encoding: a chunk does not end in CRLF")
                del buffer[:2]
                self._closing = False
            end = buffer.find(b"\n", 0, CHUNK_LINE_BYTES_MAX)
            if end < 0:
                if len(buffer) >= CHUNK_LINE_BYTES_MAX:
                    raise _bad_request_error(
                        f"invalid chunked encoding: a chunk's size line is longer than {CHUNK_LINE_BYTES_MAX} bytes"
                    )
                return b""
            self.left = parse_chunk_size_line(buffer[: end + 1])
            self._trailers = not self.left
            del buffer[: end + 1]
        return b""

    def _consume_trailers(self, buffer: bytearray) -> None:
        end = find_trailers_end(buffer, self._searched, self._limits)
        self._searched = len(buffer)
        if end >= 0:
            del buffer[:end]
            self.done = True


def approximate_asgi_scope(raw: bytes) -> HTTPScope:
    """Return an approximate ASGI scope for a rejected request head. It is only good enough to choose the format of the
    error response."""
    line, *lines = raw.split(b"\n")
    method, _, rest = line.partition(b" ")
    path, _, query = rest.partition(b" ")[0].strip().partition(b"?")
    headers = [(name.strip().lower(), value.strip()) for name, _, value in (each.partition(b":") for each in lines)]
    known = {
        "type": "http",
        "method": method.decode("latin-1"),
        "raw_path": _INVISIBLE.sub(lambda match: b"%%%02X" % match[0][0], path[:LOGGED_PATH_BYTES_MAX]),
        "query_string": query,
        "headers": headers,
    }
    return cast(HTTPScope, known)


_REASONS = {status.value: status.phrase.encode() for status in http.HTTPStatus}


def response_head(status: int, headers: Headers, date: str, *, close: bool) -> bytes:
    """Serialize the status line and the headers of a response. Raises AssertionError if a header contains CR, LF or
    NUL."""
    headers += (("date", date), ("connection", "close")) if close else (("date", date),)
    return b"HTTP/1.1 %d %b\r\n%b\r\n" % (status, _REASONS.get(status, b""), header_lines(headers))


def header_lines(headers: Headers) -> bytes:
    """Serialize headers as lines. Raises AssertionError if a header contains CR, LF or NUL, which would be a bug in
    Trilith."""
    lines = (_header_lines_template(*map(_NAME, headers)) % tuple(map(_VALUE, headers))).encode()
    if not lines.count(b"\n") == lines.count(b"\r") == len(headers) or b"\0" in lines:
        raise AssertionError("a response header contains CR, LF or NUL")
    return lines


@lru_cache(maxsize=64)
def _header_lines_template(*names: str) -> str:
    """Return a format string for header lines with these names, with `%s` for each value.

    In S3 responses, the names are spelled as Amazon S3 spells them: standard names are capitalized, and `x-` names are
    lowercase. Clients such as libs3 and Fluent Bit compare header names case-sensitively.
    """
    if "x-amz-id-2" in names:
        names = tuple("ETag" if one == "etag" else one if one.startswith("x-") else one.title() for one in names)
    return "".join(f"{name.replace('%', '%%')}: %s\r\n" for name in names)


LAST_CHUNK = b"0\r\n\r\n"
"""The end of a chunked response without trailers."""


def encode_chunk_size_line(size: int) -> bytes:
    """Return the size line that precedes a chunk of `size` bytes. `size` must not be 0, and the caller must send CRLF
    after the chunk."""
    return b"%x\r\n" % size


def encode_closing_response(response: Response, request_id: str, date: str, *, head_only: bool) -> bytes:
    """Serialize a complete response, with a header that closes the connection."""
    headers = (*response.headers, ("x-request-id", request_id), ("content-length", str(len(response.body))))
    return response_head(response.status, headers, date, close=True) + (b"" if head_only else response.body)


def _bad_request_error(message: str) -> Refused:
    return Refused("BadRequest", message)


def _malformed_lines_error() -> Refused:
    return _bad_request_error("the request headers contain a control character, a bare CR or LF, or a folded line")
