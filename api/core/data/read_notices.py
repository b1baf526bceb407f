"""Notifies all disks that store a chunk when the chunk is read, so that they verify their replicas (`chunkd.verifier`).

A read verifies only the blocks that it gets from one replica, perhaps from the page cache. It proves nothing about the
other replicas. Each read adds one entry to a table in this module, and each daemon gets at most one call per
`INTERVAL_S`. Notices that do not fit in the table or cannot be sent are dropped, because a later read or the scrub
finds the same faults.

The chunks of a version younger than `timings.verify_after_read_age_s` are marked as young, and the daemons verify them
within a small budget. Many objects are read only once, right after their upload. Verifying all of them would make each
disk read everything that it has just written.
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

YOUNG_MAX = 256
"""The maximum number of young chunks that are reported per `INTERVAL_S`. The daemons' budget would skip any more."""

type _Notices = dict[tuple[int, bytes], tuple[bytes, ...]]
"""Maps the space and the id of each chunk that was read to the disks that store the chunk."""


class VerifyAfterReadNotifier:
    """Collects the chunks that one API process has read, up to `IDS_MAX`, and periodically reports them to the
    daemons."""

    def __init__(self, nodes: Nodes, timings: Timings) -> None:
        self._nodes = nodes
        self._timings = timings
        self._old: _Notices = {}
        self._young: _Notices = {}
        self._has_notices = trio.Event()

    def add(self, version: Version, space: int, chunk_id: bytes, holders: tuple[bytes, ...]) -> None:
        """Record that a chunk or fragment of an object version is being read.

        A version whose timestamp is far ahead of this host's clock does not count as young.
        """
        is_young = abs(time.time() - version.written_ms / 1000) < self._timings.verify_after_read_age_s
        notices, notices_max = (self._young, YOUNG_MAX) if is_young else (self._old, IDS_MAX)
        if len(notices) < notices_max:
            notices[space, chunk_id] = holders
            self._has_notices.set()

    async def run(self) -> None:
        """Send the ids of the chunks that were read to their daemons for verification, until cancelled."""
        while True:
            await self._has_notices.wait()
            await trio.sleep(INTERVAL_S)
            old, young = _ids_by_disk_and_space(self._old), _ids_by_disk_and_space(self._young)
            self._old, self._young, self._has_notices = {}, {}, trio.Event()
            responding = {node.disk_id: node for node in self._nodes.responding_daemons()}
            async with trio.open_nursery() as nursery:
                for disk_id, space in old | young:
                    if node := responding.get(disk_id):
                        nursery.start_soon(self._send, node, space, old[disk_id, space], young[disk_id, space])

    async def _send(self, node: ChunkClient, space: int, old: list[bytes], young: list[bytes]) -> None:
        deadline = trio.current_time() + self._timings.connect_s
        with suppress(TrilithError):  # includes NoSuchMethod from a daemon of an earlier release
            await node.report_chunk_reads(old, young=young, deadline=deadline, space=space)


def _ids_by_disk_and_space(notices: _Notices) -> defaultdict[tuple[bytes, int], list[bytes]]:
    ids = defaultdict[tuple[bytes, int], list[bytes]](list)
    for (space, chunk_id), holders in notices.items():
        for disk_id in holders:
            ids[disk_id, space].append(chunk_id)
    return ids
