"""Notifies all disks that store a chunk when the chunk is read, so that they verify their replicas (`chunkd.verifier`).

A read verifies only the blocks that it gets from one replica, perhaps from the page cache. It proves nothing about the
other replicas. Each read adds one entry to a table in this module, and each daemon gets at most one call per
`INTERVAL_S`. Notices that do not fit in the table or cannot be sent are dropped, because a later read or the scrub
finds the same faults.

Reads of a version younger than `timings.verify_after_read_age_s` cause no notices. The daemons verified its bytes when
they stored them, and many objects are read only once, right after their upload.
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
"""How long the ids of chunks that were read are collected before they are sent to the daemons, which then verify their
replicas."""


class VerifyAfterReadNotifier:
    """Collects the chunks that one API process has read, up to `IDS_MAX`, and periodically reports them to the
    daemons."""

    def __init__(self, nodes: Nodes, timings: Timings) -> None:
        self._nodes = nodes
        self._timings = timings
        self._holders: dict[tuple[int, bytes], tuple[bytes, ...]] = {}
        self._has_notices = trio.Event()

    def should_verify_replicas(self, version: Version) -> bool:
        """Return whether an object version is old enough that reading it makes the chunk daemons verify its replicas.

        Also returns True if the version's timestamp is far ahead of this host's clock.
        """
        return abs(time.time() - version.written_ms / 1000) >= self._timings.verify_after_read_age_s

    def add(self, space: int, chunk_id: bytes, holders: tuple[bytes, ...]) -> None:
        """Record that a chunk is being read."""
        if len(self._holders) < IDS_MAX:
            self._holders[space, chunk_id] = holders
            self._has_notices.set()

    async def run(self) -> None:
        """Send the ids of the chunks that were read to their daemons for verification, until cancelled."""
        while True:
            await self._has_notices.wait()
            await trio.sleep(INTERVAL_S)
            notices, self._holders, self._has_notices = self._holders, {}, trio.Event()
            ids = defaultdict[tuple[bytes, int], list[bytes]](list)
            for (space, chunk_id), holders in notices.items():
                for disk_id in holders:
                    ids[disk_id, space].append(chunk_id)
            responding = {node.disk_id: node for node in self._nodes.responding_daemons()}
            async with trio.open_nursery() as nursery:
                for (disk_id, space), chunk_ids in ids.items():
                    if disk_id in responding:
                        nursery.start_soon(self._send, responding[disk_id], space, chunk_ids)

    async def _send(self, node: ChunkClient, space: int, chunk_ids: list[bytes]) -> None:
        with suppress(TrilithError):  # includes NoSuchMethod from a daemon of an earlier release
            await node.report_chunk_reads(
                chunk_ids, deadline=trio.current_time() + self._timings.connect_s, space=space
            )
