"""Notifies all disks that store a chunk when the chunk is read, so that they verify their replicas (`chunkd.verifier`).

A read verifies only the blocks that it gets from one replica, perhaps from the page cache. It proves nothing about the
other replicas. Each read adds one entry to a table in this module, and each daemon gets at most one call per
`INTERVAL_S`. Notices that do not fit in the table or cannot be sent are dropped, because a later read or the scrub
finds the same faults.

Every read requests a spot check, unless this process is under sustained load. Only a read of a version older than
`timings.verify_after_read_age_s` also requests the daily routine verification. Many objects are read only once, right
after their upload, and verifying all of them would make each disk read everything that it has just written.
"""

import math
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

SPOT_CHECKS_MAX = 256
"""The maximum number of spot checks that are requested per `INTERVAL_S`. The daemons' budget would skip any more."""

BUSY_READS = 32
"""An interval is busy if more chunks and fragments than this were read in it. A busy interval that follows another one
requests no spot checks, so that these cost nothing under sustained load."""

type _Notices = dict[tuple[int, bytes], tuple[bytes, ...]]
"""Maps the space and the id of each chunk that was read to the disks that store the chunk."""


class VerifyAfterReadNotifier:
    """Collects the chunks that one API process has read, up to `IDS_MAX`, and periodically reports them to the
    daemons."""

    def __init__(self, nodes: Nodes, timings: Timings) -> None:
        self._nodes = nodes
        self._timings = timings
        self._routine: _Notices = {}
        self._spot_checks: _Notices = {}
        self._reads = 0
        self._has_notices = trio.Event()

    def add(self, version: Version, space: int, chunk_id: bytes, holders: tuple[bytes, ...]) -> None:
        """Record that a chunk or fragment of an object version is being read.

        A version whose timestamp is far ahead of this host's clock counts as old.
        """
        self._reads += 1
        if len(self._spot_checks) < SPOT_CHECKS_MAX:
            self._spot_checks[space, chunk_id] = holders
            self._has_notices.set()
        is_old = abs(time.time() - version.written_ms / 1000) >= self._timings.verify_after_read_age_s
        if is_old and len(self._routine) < IDS_MAX:
            self._routine[space, chunk_id] = holders

    async def run(self) -> None:
        """Send the ids of the chunks that were read to their daemons for verification, until cancelled."""
        busy_at = -math.inf
        while True:
            await self._has_notices.wait()
            await trio.sleep(INTERVAL_S)
            if self._reads > BUSY_READS:
                if trio.current_time() < busy_at + 2 * INTERVAL_S:
                    self._spot_checks.clear()
                busy_at = trio.current_time()
            routine, spot = _ids_by_disk_and_space(self._routine), _ids_by_disk_and_space(self._spot_checks)
            self._routine, self._spot_checks, self._reads, self._has_notices = {}, {}, 0, trio.Event()
            responding = {node.disk_id: node for node in self._nodes.responding_daemons()}
            async with trio.open_nursery() as nursery:
                for disk_id, space in routine | spot:
                    if node := responding.get(disk_id):
                        nursery.start_soon(self._send, node, space, routine[disk_id, space], spot[disk_id, space])

    async def _send(self, node: ChunkClient, space: int, routine: list[bytes], spot: list[bytes]) -> None:
        deadline = trio.current_time() + self._timings.connect_s
        with suppress(TrilithError):
            await node.report_chunk_reads(routine, spot_checks=spot, deadline=deadline, space=space)


def _ids_by_disk_and_space(notices: _Notices) -> defaultdict[tuple[bytes, int], list[bytes]]:
    ids = defaultdict[tuple[bytes, int], list[bytes]](list)
    for (space, chunk_id), holders in notices.items():
        for disk_id in holders:
            ids[disk_id, space].append(chunk_id)
    return ids
