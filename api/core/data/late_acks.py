"""Sends the reports that follow a commit: late acknowledgements, and under-replicated chunks.

A commit waits only until its chunks are durable. `LateAckReporter` adds the replicas that are acknowledged later to the
metadata. `UnderReplicationReporter` reports the chunks that still lack replicas or have several replicas in one zone,
so that the steward repairs them.
"""

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from itertools import islice

import trio

from api.core.data.nodes import Nodes
from api.core.data.space import SpaceView
from chunkd.protocol.client import ChunkClient
from cluster.config import Config
from cluster.errors import TrilithError
from cluster.log import get_logger
from cluster.lost_reports import flag_disks_under_replicated
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.chunks import AddHolders, StoredChunk
from metaraft.protocol.model import Scheme

_log = get_logger("writer")

_BATCH_MAX = 1000
_QUEUE_MAX = 10_000
_TRIES = 3
_REPORT_ZONES = 2


class UnderReplicationReporter:
    """Reports under-replicated chunks to the chunk daemons, where the steward collects the reports.

    Daemons keep reports only in memory, so each report goes to two zones.

    The queue is bounded. After an overflow, the next report has a flag that makes the steward scan all chunks.
    """

    def __init__(self, nodes: Nodes, config: Config) -> None:
        self._nodes = nodes
        self._config = config
        self._timings = config.timings
        self._in_flight: dict[object, bytes] = {}
        self._all_sent = trio.lowlevel.ParkingLot()
        self._queue = nodes.queued_reports
        self._queued = trio.Event()

    def add(self, chunk_id: bytes) -> None:
        """Queue a report that a chunk is under-replicated."""
        if len(self._queue) < _QUEUE_MAX:
            self._queue[chunk_id] = None
            self._queued.set()
        else:
            self.record_dropped_report()

    def record_transfers_in_flight(self, upload: object, chunk_id: bytes) -> None:
        """Record that a committed upload still has replicas or fragments in flight."""
        self._in_flight[upload] = chunk_id

    def record_transfers_finished(self, upload: object) -> None:
        """Record that the last transfer of a committed upload has finished."""
        if self._in_flight.pop(upload, None) and not self._in_flight:
            self._all_sent.unpark_all()

    def record_dropped_report(self) -> None:
        """Record that a report of an under-replicated chunk was lost, so that the next report asks the steward to scan
        all chunks."""
        self._nodes.dropped_reports += 1
        self._queued.set()

    async def run(self) -> None:
        """Send queued reports until cancelled: the first immediately, and then at most one batch per
        `timings.late_acks_s`."""
        while True:
            await self._queued.wait()
            ids, dropped = tuple(islice(self._queue, _BATCH_MAX)), self._nodes.dropped_reports
            if not await self._send_report(ids, dropped=dropped > 0):
                await trio.sleep(self._timings.reconnect_s)
                continue
            self._nodes.dropped_reports -= dropped
            for chunk_id in ids:
                del self._queue[chunk_id]
            if not self._queue and not self._nodes.dropped_reports:
                self._queued = trio.Event()
            await trio.sleep(self._timings.late_acks_s)

    async def wait_for_transfers(self) -> None:
        """Wait until no committed upload is still transferring replicas or fragments to disks."""
        if self._in_flight:
            await self._all_sent.park()

    async def finish(self, wait_s: float) -> None:
        """At shutdown, report all chunks that are queued or still in flight as under-replicated. If no daemon accepts
        the report, write a flag to this host's disks, so that the steward scans all chunks.

        The report goes to all daemons concurrently, because there is no time to wait for a daemon that hangs.
        """
        ids = (*self._queue, *self._in_flight.values())
        dropped = self._nodes.dropped_reports > 0 or len(ids) > _BATCH_MAX
        is_known = not (ids or dropped)

        async def report(node: ChunkClient) -> None:
            nonlocal is_known
            with suppress(TrilithError):
                await node.report_under_replicated(
                    ids[:_BATCH_MAX], dropped=dropped, deadline=trio.current_time() + wait_s
                )
                is_known = True

        async with trio.open_nursery() as nursery:
            for node in () if is_known else self._nodes.responding_daemons():
                nursery.start_soon(report, node)
        if not is_known:
            await flag_disks_under_replicated(self._config, wait_s)

    async def _send_report(self, ids: tuple[bytes, ...], *, dropped: bool) -> bool:
        """Send a report of under-replicated chunks to daemons in two zones, and return whether any daemon accepted it.
        Daemons that are reliably up are tried first."""
        states = {state.name: state for state in self._nodes.status()}
        zones = set[str]()
        for node in sorted(self._nodes.responding_daemons(), key=lambda node: states[node.name].liveness != "up"):
            if len(zones) < _REPORT_ZONES and (zone := states[node.name].zone) not in zones:
                with suppress(TrilithError):
                    await node.report_under_replicated(
                        ids, dropped=dropped, deadline=trio.current_time() + self._timings.connect_s
                    )
                    zones.add(zone)
                    # Refresh the daemon's status now. Otherwise this process would not see the daemon's flag for lost
                    # under-replication reports until its next poll.
                    if dropped:
                        await self._nodes.read_status(node)
        return bool(zones)


class LateAckReporter:
    """Adds to the metadata the replicas that were acknowledged after their commit. Each API process sends one command
    per `timings.late_acks_s`.

    Durability does not depend on these acknowledgements, because the commit already had its write quorum. So the queue
    is bounded, and an acknowledgement that cannot be reported is dropped. `on_dropped` is then called with the chunk's
    id.
    """

    def __init__(
        self, meta: Metadata, config: Config, on_dropped: Callable[[bytes], object], space: SpaceView | None = None
    ) -> None:
        self._space = space
        self._meta = meta
        self._on_dropped = on_dropped
        self._timings = config.timings
        self._queue: deque[tuple[Scheme, StoredChunk]] = deque()
        self._is_finished = False
        self._sending: AddHolders | None = None
        self._queued = trio.Event()

    def add(self, scheme: Scheme, chunk: StoredChunk) -> None:
        """Queue the late acknowledgements of a chunk. They are dropped if the queue is full or `finish` has been
        called."""
        if len(self._queue) >= _QUEUE_MAX or self._is_finished:
            _log.warning("late_acks_dropped", chunk=chunk.chunk_id.hex(), queued=len(self._queue))
            self._on_dropped(chunk.chunk_id)
            return
        self._queue.append((scheme, chunk))
        self._queued.set()

    async def run(self) -> None:
        """Commit queued acknowledgements in batches until cancelled."""
        while True:
            await self._queued.wait()
            await trio.sleep(self._timings.late_acks_s)
            if self._queue:
                self._sending = self._take_next_ack_batch()
                await self._commit_ack_batch(self._sending)
                self._sending = None
            else:
                self._queued = trio.Event()

    async def finish(self, wait_s: float) -> None:
        """At shutdown, commit all remaining acknowledgements immediately, and drop those that are not committed within
        `wait_s`."""
        deadline = trio.current_time() + wait_s
        self._is_finished = True
        batches = [self._sending] if self._sending else []
        while self._queue:
            batches.append(self._take_next_ack_batch())
        with trio.move_on_at(deadline), suppress(TrilithError):
            while batches:
                await self._meta.commit(batches[-1], deadline=deadline)
                batches.pop()
        for batch in batches:
            for chunk in batch.chunks:
                self._on_dropped(chunk.chunk_id)

    def _take_next_ack_batch(self) -> AddHolders:
        """Remove the next batch of chunks with the same storage scheme from the queue of late acknowledgements, and
        return the metadata command that records their replicas."""
        scheme = self._queue[0][0]
        chunks: list[StoredChunk] = []
        while self._queue and self._queue[0][0] == scheme and len(chunks) < _BATCH_MAX:
            chunks.append(self._queue.popleft()[1])
        return AddHolders(scheme=scheme, chunks=tuple(chunks))

    async def _commit_ack_batch(self, batch: AddHolders) -> None:
        for _ in range(_TRIES):
            try:
                await self._meta.commit(batch, deadline=trio.current_time() + self._timings.metadata_deadline_s)
                await self._report_ignored_acks(batch)
            except TrilithError as error:
                _log.info("late_acks_failed", chunks=len(batch.chunks), code=error.code, reason=error.message)
                await trio.sleep(self._timings.reconnect_s)
            else:
                return
        _log.warning("late_acks_dropped", chunks=len(batch.chunks))
        for chunk in batch.chunks:
            self._on_dropped(chunk.chunk_id)

    async def _report_ignored_acks(self, batch: AddHolders) -> None:
        """Treat the acknowledgements below the horizon as dropped, which happens after an early garbage collection."""
        horizon = 0 if self._space is None else (await self._space.read(since=trio.current_time())).horizon
        for chunk in batch.chunks:
            if any(ack.seen < horizon for ack in chunk.acks):
                self._on_dropped(chunk.chunk_id)
