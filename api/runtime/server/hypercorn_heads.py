"""A receive buffer for h11 that applies the rules of `http1` to heads, trailers and chunk lines first.

h11 alone accepts bare line feeds and folded lines, has no limit for complete heads, and knows one form of target.
"""

import h11
from h11._receivebuffer import ReceiveBuffer

from api.runtime.server.http1 import (
    CHUNK_LINE_BYTES_MAX,
    Head,
    drop_empty_lines,
    find_head,
    find_trailers_end,
    parse_chunk_line,
    parse_head,
)
from cluster.errors import Refused
from cluster.limits import Limits

_HIDDEN = frozenset({b"expect", b"upgrade"})
"""Headers that h11 would act on by its own rules."""


class StrictBuffer(ReceiveBuffer):
    """The buffer of one connection. `head` has the last request head, as far as it was received."""

    def __init__(self, limits: Limits, connection: h11.Connection) -> None:
        super().__init__()
        self._limits = limits
        self._connection = connection
        self._searched = 0
        self.head = b""

    def drop(self) -> None:
        """Discard the content."""
        self._extract(len(self._data))

    def maybe_extract_lines(self) -> list[bytearray] | None:
        """The lines of a head, or [] after trailers; None if incomplete. Raises Refused."""
        in_body = self._connection.their_state is h11.SEND_BODY
        lines = self._take_trailers() if in_body else self._take_head()
        self._searched = len(self._data) if lines is None else 0
        return lines

    def _take_trailers(self) -> list[bytearray] | None:
        end = find_trailers_end(self._data, self._searched, self._limits)
        if end < 0:
            return None
        self._extract(end)
        return []

    def _take_head(self) -> list[bytearray] | None:
        drop_empty_lines(self._data)
        self.head = b""
        try:
            end = find_head(self._data, self._searched, self._limits)
        except Refused:
            self.head = bytes(self._data)
            raise
        if end < 0:
            return None
        self.head = bytes(self._extract(end + 4)[:-4])
        return _lines(parse_head(self.head, self._limits))

    def maybe_extract_next_line(self) -> bytearray | None:
        """The size line of a chunk; None if incomplete. Raises Refused."""
        line = super().maybe_extract_next_line()
        if len(self._data if line is None else line) > CHUNK_LINE_BYTES_MAX:
            raise Refused("BadRequest", f"a chunk's size line is over {CHUNK_LINE_BYTES_MAX} bytes")
        return None if line is None else bytearray(b"%x\r\n" % parse_chunk_line(line))

    def is_next_line_obviously_invalid_request_line(self) -> bool:
        """False: `find_head` has checked the beginning already."""
        return False


def _lines(head: Head) -> list[bytearray]:
    """The head in the form that h11 parses."""
    lines = [b"%b %b HTTP/1.%d" % (head.method.encode(), head.target, head.minor)]
    lines += [b"%b: %b" % header for header in head.headers if header[0] not in _HIDDEN]
    if head.expects_continue:
        lines.append(b"expect: 100-continue")
    return [bytearray(line) for line in lines]
