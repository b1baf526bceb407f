"""A receive buffer for h11 that validates request heads, trailers and chunk size lines with the parser in `http1`
before h11 reads them.

h11 alone accepts bare line feeds and folded lines, has no size limit for complete heads, and supports only one form of
request target.
"""

import h11
from h11._receivebuffer import ReceiveBuffer

from api.runtime.server.http1 import (
    CHUNK_LINE_BYTES_MAX,
    RequestHead,
    drop_empty_lines,
    find_request_head_end,
    find_trailers_end,
    parse_chunk_size_line,
    parse_request_head,
)
from cluster.errors import Refused
from cluster.limits import Limits

_HIDDEN_FROM_H11 = frozenset({b"expect", b"upgrade"})
"""The headers that are hidden from h11, because h11 would handle them by its own rules."""


class StrictReceiveBuffer(ReceiveBuffer):
    """The receive buffer of one connection. `head` contains the most recent request head, as far as it was received."""

    def __init__(self, limits: Limits, connection: h11.Connection) -> None:
        super().__init__()
        self._limits = limits
        self._connection = connection
        self._searched = 0
        self.head = b""

    def discard_buffered_bytes(self) -> None:
        """Discard all buffered bytes."""
        self._extract(len(self._data))

    def maybe_extract_lines(self) -> list[bytearray] | None:
        """Return the lines of a request head, [] after trailers, or None if the input is incomplete. Raises Refused if
        it is malformed."""
        in_body = self._connection.their_state is h11.SEND_BODY
        lines = self._extract_trailers() if in_body else self._extract_request_head()
        self._searched = len(self._data) if lines is None else 0
        return lines

    def _extract_trailers(self) -> list[bytearray] | None:
        end = find_trailers_end(self._data, self._searched, self._limits)
        if end < 0:
            return None
        self._extract(end)
        return []

    def _extract_request_head(self) -> list[bytearray] | None:
        drop_empty_lines(self._data)
        self.head = b""
        try:
            end = find_request_head_end(self._data, self._searched, self._limits)
        except Refused:
            self.head = bytes(self._data)
            raise
        if end < 0:
            return None
        self.head = bytes(self._extract(end + 4)[:-4])
        return _head_to_h11_lines(parse_request_head(self.head, self._limits))

    def maybe_extract_next_line(self) -> bytearray | None:
        """Return the size line of a chunk, or None if the line is incomplete. Raises Refused if the line is malformed
        or too long."""
        line = super().maybe_extract_next_line()
        if len(self._data if line is None else line) > CHUNK_LINE_BYTES_MAX:
            raise Refused(
                "BadRequest",
                f"invalid chunked encoding: a chunk's size line is longer than {CHUNK_LINE_BYTES_MAX} bytes",
            )
        return None if line is None else bytearray(b"%x\r\n" % parse_chunk_size_line(line))

    def is_next_line_obviously_invalid_request_line(self) -> bool:
        """Return False, because `find_request_head_end` has already checked the start of the request line."""
        return False


def _head_to_h11_lines(head: RequestHead) -> list[bytearray]:
    """Convert a parsed request head back into lines that h11 can parse."""
    lines = [b"%b %b HTTP/1.%d" % (head.method.encode(), head.target, head.minor)]
    lines += [b"%b: %b" % header for header in head.headers if header[0] not in _HIDDEN_FROM_H11]
    if head.expects_continue:
        lines.append(b"expect: 100-continue")
    return [bytearray(line) for line in lines]
