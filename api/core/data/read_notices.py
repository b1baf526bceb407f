"""Names the chunks that were read to all their holders, which verify their replicas (`chunkd.verifier`).

A read verifies only the blocks that it takes from one replica, perhaps from the page cache. It says nothing about the
other replicas. A read costs one entry in a table here, and each daemon gets one call in `INTERVAL_S` at most. Notes
that do not fit or cannot be sent are dropped: a later read or the scrub finds the same faults.

Reads of a version younger than `timings.verify_after_read_age_s` leave no notes. The daemons verified its bytes when
they stored them, and many objects are read once, right after their upload.
"""

import time
from collections import defaultdict
from contextlib import suppress

import trio

from api.core.data.nodes import Nodes
from chunkd.protocol.client import ChunkClient
from chunkd.protocol.messages import IDS_MAX
from cluster.errors import TrilithError
from cluster.limits import Timings
from metaraft.protocol.model import Version

INTERVAL_S = 1.0
"""How long notes are collected."""


class ReadNotes:
    """The chunks that one API process has read since it last told the daemons, at most `IDS_MAX`."""

    def __init__(self, nodes: Nodes, timings: Timings) -> None:
        self._nodes = nodes
        self._timings = timings
        self._holders: dict[tuple[int, bytes], tuple[bytes, ...]] = {}
        self._noted = trio.Event()

    def is_due(self, version: Version) -> bool:
        """Whether reads of a version are noted. They also are if its time is far ahead of this host's clock."""
        return abs(time.time() - version.written_ms / 1000) >= self._timings.verify_after_read_age_s

    def add(self, space: int, chunk_id: bytes, holders: tuple[bytes, ...]) -> None:
        """Note that a chunk is being read."""
        if len(self._holders) < IDS_MAX:
            self._holders[space, chunk_id] = holders
            self._noted.set()

    async def run(self) -> None:
        """Send the notes until cancelled."""
        while True:
            await self._noted.wait()
            await trio.sleep(INTERVAL_S)
            noted, self._holders, self._noted = self._holders, {}, trio.Event()
            ids = defaultdict[tuple[bytes, int], list[bytes]](list)
            for (space, chunk_id), holders in noted.items():
                for disk_id in holders:
                    ids[disk_id, space].append(chunk_id)
            responding = {node.disk_id: node for node in self._nodes.responding()}
            async with trio.open_nursery() as nursery:
                for (disk_id, space), chunk_ids in ids.items():
                    if disk_id in responding:
                        nursery.start_soon(self._send, responding[disk_id], space, chunk_ids)

    async def _send(self, node: ChunkClient, space: int, chunk_ids: list[bytes]) -> None:
        with suppress(TrilithError):  # also NoSuchMethod, from a daemon of an earlier release
            await node.note_read(chunk_ids, deadline=trio.current_time() + self._timings.connect_s, space=space)
