"""Keeps the chunks that downloads through edges still need, while full disks free the space of deleted objects early.

An edge reports them every `DOWNLOADS_REPORT_S`. The API process that gets a report counts it as one of its transfers
(`api.core.data.chunks_in_use`).
"""

from collections.abc import Iterator
from typing import NamedTuple

import trio

from api.runtime.http.messages import Request, Response
from metaraft.protocol.commands.chunks import split_prefixes

DOWNLOADS = "downloads"
"""The name of the call whose body has the concatenated id prefixes of the chunks that an edge's downloads need."""

DOWNLOADS_REPORT_S = 1.0
"""How often an edge with downloads reports them. The steward waits longer than that for unknown transfers."""

_REPORT_VALID_S = 10.0
"""How long a report counts. It covers a call that has to time out at a failed host."""


class _Report(NamedTuple):
    prefixes: bytes
    valid_until: float

    def chunk_ids(self) -> list[bytes]:
        return [*split_prefixes(self.prefixes)]


class EdgeDownloads:
    """The last report of each edge. Iterating gives those that still count."""

    def __init__(self) -> None:
        self._reports: dict[str, _Report] = {}

    async def receive_report(self, request: Request, message: bytes) -> Response:
        """Handle an edge's call `downloads`."""
        request.notes.operation = "EdgePoll"
        self._reports[request.edge] = _Report(message, trio.current_time() + _REPORT_VALID_S)
        return Response(200, body=b"")

    def __iter__(self) -> Iterator[_Report]:
        now = trio.current_time()
        self._reports = {edge: one for edge, one in self._reports.items() if one.prefixes and one.valid_until > now}
        return iter(self._reports.values())
