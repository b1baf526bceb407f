"""Reads one range of one chunk from whichever replicas are intact. It delivers verified bytes in order, each exactly
once.

Rules:

* The disks are tried in the order of their expected speed. A disk is skipped if its replica is missing or corrupt, if
  it is unreachable, or if it is slow (`api.core.data.read_timeouts`). The next disk continues at the exact offset.
* A replica that failed at one offset may serve another offset. So two replicas that are corrupt in different blocks
  still yield the entire chunk.
* When all disks have failed at an offset, the chunk's list of disks is read again once, and the unlisted disks are
  queried. Next, the read waits for the slow disks, and continues from the first that responds (`SlowDiskWait`).
* After that, the read fails. The error is Corrupt (NoGoodCopy) if every replica was corrupt or missing, Unavailable
  (NoCopyReached) if a replica may be intact, or Unavailable (ObjectGone) if the object was deleted and its chunks are
  being removed.
"""

from collections.abc import Awaitable, Callable, Collection, Mapping
from dataclasses import dataclass, field
from math import inf
from typing import Literal, NamedTuple, Protocol

import trio

from api.core.data.nodes import STALL_RETRY_S, TIMEOUT_CODES, Nodes
from api.core.data.read_timeouts import SharedReadTimeouts
from api.core.data.segments import Segment
from chunkd.protocol.client import ChunkClient
from cluster.errors import Corrupt, OutcomeUnknown, Refused, TrilithError, Unavailable
from cluster.limits import Timings
from cluster.log import get_logger

_log = get_logger("reader")

GET_DEADLINE_S = 300.0
"""The deadline for one read of up to 8 MiB from a daemon. A read that receives no bytes times out much earlier."""

LINGER_S = 1.0
"""How long a connection to a daemon is kept open while the client accepts no data (not measured)."""

_BUSY_LINGER_S = 0.1
"""How long a connection to a chunk daemon is kept open while the client accepts no data, if other requests may be
waiting for a connection to that daemon."""

type Fault = Literal["bad", "missing", "unreachable", "slow"]
type ReadHolders = Callable[[], Awaitable[tuple[bytes, ...]]]


class Sink(Protocol):
    """A consumer of the bytes that a reader produces. A piece must stay valid until the sink is ready for the next
    piece."""

    async def ready(self, linger_s: float = inf) -> bool:
        """Wait until the last piece is no longer needed. Returns False if it is still needed after `linger_s`."""

    async def take(self, piece: memoryview, linger_s: float = inf) -> bool:
        """Pass a piece to the sink. Return False if the sink did not accept it within `linger_s`."""


@dataclass(frozen=True, slots=True)
class ReadContext:
    """The state that the readers of all chunks of one request share. `on_fault` is called for each replica or fragment
    that is skipped.

    `known_faults` contains the disks that had already failed before the read of a chunk began. They are tried last, and
    the same fault is not passed to `on_fault` again.
    """

    nodes: Nodes
    timings: Timings
    space: int
    trace_id: str
    on_fault: Callable[[bytes, ChunkClient, Fault, str], None]
    known_faults: Mapping[bytes, Fault] = field(default_factory=dict)
    is_encrypted: bool = True  # the safe default, for readers that do not know whether the data is encrypted
    read_timeouts: SharedReadTimeouts = field(default_factory=SharedReadTimeouts)

    def record_fault(self, chunk_id: bytes, node: ChunkClient, fault: Fault, reason: str) -> str:
        """Record that a read from a disk has failed, and return a description of the failure for error messages."""
        if fault in ("slow", "unreachable"):
            self.nodes.back_off_from_daemon(node)
        if self.known_faults.get(node.disk_id) != fault:
            self.on_fault(chunk_id, node, fault, reason)
        return f"{node.name}: {fault}: {reason}"


class SlowRead(NamedTuple):
    """The read of a replica or fragment that has timed out. `end` is the end of the requested range."""

    node: ChunkClient
    file_id: bytes
    end: int


class SlowDiskWait:
    """The wait of one read for disks that may be spinning up, after all other disks have failed."""

    def __init__(self, context: ReadContext) -> None:
        self._context = context
        self._began = inf

    async def reads_to_retry(self, reads: list[SlowRead], needed: int = 1) -> list[SlowRead]:
        """Return the reads to repeat without the short timeout, or an empty list if it is time to give up.

        If there are more than `needed`, this waits for all their disks concurrently, and returns those that respond
        first. So a disk that hangs does not delay a read that another disk can serve.
        """
        while reads:
            if self._began == inf:
                self._began = trio.current_time()
            elif reads := [one for one in reads if self._context.nodes.may_wait_for_drive(one.node, self._began)]:
                await trio.sleep(STALL_RETRY_S)
            if len(reads) <= needed:
                break
            if responded := await self._first_to_respond(reads, needed):
                return responded
        return reads

    async def _first_to_respond(self, reads: list[SlowRead], needed: int) -> list[SlowRead]:
        context, responded = self._context, list[SlowRead]()
        deadline = trio.current_time() + context.timings.transfer_idle_s

        async def probe(read: SlowRead) -> None:
            try:  # read the last byte, which is the least likely to be cached
                async with read.node.get(
                    read.file_id, read.end - 1, 1, deadline=deadline, trace_id=context.trace_id, space=context.space
                ) as pieces:
                    await anext(pieces, None)
            except TrilithError as error:
                if error.code in TIMEOUT_CODES:
                    return
            responded.append(read)
            if len(responded) >= needed:
                nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            for read in reads:
                nursery.start_soon(probe, read)
        return responded


def classify_read_error(error: TrilithError) -> Fault:
    """Classify the error of a read from a disk as a corrupt replica, a missing replica, or a slow or unreachable
    disk."""
    if error.code in TIMEOUT_CODES:
        return "slow"
    return "bad" if isinstance(error, Corrupt) else "missing" if isinstance(error, Refused) else "unreachable"


def unreadable_chunk_error(
    chunk_id: bytes, text: str, faults: Collection[tuple[Fault, str]], context: ReadContext
) -> TrilithError:
    """Log that a chunk cannot be read, and return the error to raise. `faults` has the kind and the reason of each
    failed attempt."""
    reasons = "; ".join(reason for _, reason in faults) or "no disk stores the chunk"
    _log.error("no_valid_replica", chunk=chunk_id.hex(), reason=f"{text}: {reasons}", trace_id=context.trace_id)
    if all(fault in ("bad", "missing") for fault, _ in faults):
        return Corrupt("NoGoodCopy", f"{text}: {reasons}")
    return Unavailable("NoCopyReached", f"{text}: {reasons}", retry_after_s=1.0)


async def read_chunk_block_hashes(chunk_id: bytes, holders: tuple[bytes, ...], context: ReadContext) -> bytes:
    """Return the verified block hashes of a chunk, from the first disk that provides them.

    Raises Corrupt (NoGoodCopy) if every replica is corrupt or missing, and Unavailable (NoCopyReached) if a disk cannot
    be reached.
    """
    failed: dict[ChunkClient, tuple[Fault, str]] = {}
    nodes = context.nodes.candidate_daemons_for_read(holders)
    wait, wait_s = SlowDiskWait(context), context.timings.slow_replica_s
    while nodes:
        for node in nodes:
            deadline = trio.current_time() + wait_s
            try:
                stat = await node.stat(chunk_id, deadline=deadline, trace_id=context.trace_id, space=context.space)
            except TrilithError as error:
                fault = classify_read_error(error)
                failed[node] = fault, context.record_fault(chunk_id, node, fault, error.message)
            else:
                return stat.hashes
        slow = [SlowRead(node, chunk_id, 1) for node, (fault, _) in failed.items() if fault == "slow"]
        nodes, wait_s = [one.node for one in await wait.reads_to_retry(slow)], context.timings.transfer_idle_s
    faults = [*failed.values()]
    if len(failed) < len(holders):
        faults.append(("unreachable", "a replica is on a disk that this process does not know"))
    raise unreadable_chunk_error(
        chunk_id, f"the block checksums of chunk {chunk_id.hex()} could not be read from any replica", faults, context
    )


class ReplicaReader:
    """Reads one segment of a chunk from its replicas, through a single buffer. `offset` is the position of the next
    byte in the chunk."""

    def __init__(
        self,
        segment: Segment,
        holders: tuple[bytes, ...],
        buffer: memoryview,
        context: ReadContext,
        read_holders: ReadHolders | None = None,
    ) -> None:
        self.offset = segment.offset
        self._chunk_id = segment.chunk_id
        self._chunk_bytes = segment.chunk_bytes
        self._end = segment.offset + segment.length
        self._holders = holders
        self._buffer = buffer
        self._context = context
        self._nodes = context.nodes
        self._read_holders = read_holders
        self._failed: dict[bytes, tuple[Fault, str]] = {}  # the disks that have failed at the current offset
        self._failures = dict.fromkeys(context.known_faults, 1)  # the number of failures of each disk, at any offset
        self._pending: memoryview | None = None
        self._wait: SlowDiskWait | None = None  # the wait at the current offset

    @property
    def faults(self) -> set[Fault]:
        """The kinds of failure that the disks have had at the current offset."""
        return {fault for fault, _ in self._failed.values()}

    async def read(self, sink: Sink) -> None:
        """Pass all bytes of the segment to the sink, switching to another replica after each failure."""
        doubts: list[tuple[Fault, str]] = []
        while not await self.read_until_all_disks_fail(sink):
            if (read_holders := self._read_holders) is not None:
                self._read_holders = None
                try:
                    self._holders = await read_holders()
                except (Unavailable, OutcomeUnknown) as error:  # continue with the disks that are already known
                    if error.code == "ObjectGone":
                        raise
                    doubts.append(("unreachable", f"could not look up the chunk's disks: {error.message}"))
            elif slow := await self._wait_for_slow_disks():
                await self._forward_replica_bytes_to_sink(slow[0].node, sink, without_timeout=True)
            else:
                if len(self._daemons_in_read_order()) < len(self._holders):
                    doubts.append(("unreachable", "a replica is on a disk that this process does not know"))
                text = f"no replica of chunk {self._chunk_id.hex()} could be read at offset {self.offset}"
                raise unreadable_chunk_error(self._chunk_id, text, [*self._failed.values(), *doubts], self._context)

    async def read_until_all_disks_fail(self, sink: Sink) -> bool:
        """Pass bytes to the sink until the segment is complete or every known disk has failed at the same offset.

        Returns whether the segment is complete.
        """
        while self.offset < self._end:
            fresh = [node for node in self._daemons_in_read_order() if node.disk_id not in self._failed]
            if not fresh:
                return False
            await self._forward_replica_bytes_to_sink(
                min(fresh, key=lambda node: self._failures.get(node.disk_id, 0)), sink, without_timeout=False
            )
        return True

    async def _wait_for_slow_disks(self) -> list[SlowRead]:
        self._wait = self._wait or SlowDiskWait(self._context)
        slow = [node for node in self._daemons_in_read_order() if self._failed[node.disk_id][0] == "slow"]
        return await self._wait.reads_to_retry([SlowRead(node, self._chunk_id, self._end) for node in slow])

    def _daemons_in_read_order(self) -> list[ChunkClient]:
        if len(self._holders) == 1:  # a single disk is the usual case for an erasure-coded fragment
            return self._nodes.candidate_daemons_for_read(self._holders)
        preferred = self._nodes.disk_caching_chunk(self._chunk_id, self._chunk_bytes, self._holders)
        return self._nodes.candidate_daemons_for_read(self._holders, preferred)

    async def _forward_replica_bytes_to_sink(self, node: ChunkClient, sink: Sink, *, without_timeout: bool) -> None:
        if piece := self._read_from_page_cache(node):
            self._advance_offset(piece)
            self._pending = piece
        else:
            await self._read_from_daemon(node, sink, without_timeout=without_timeout)
        if self._pending is not None:
            piece, self._pending = self._pending, None
            await sink.take(piece)
        if self.offset < self._end:
            await sink.ready()

    def _read_from_page_cache(self, node: ChunkClient) -> memoryview | None:
        if node.cached_files is None:
            return None
        context, length = self._context, self._end - self.offset
        return node.cached_files.read(
            context.space, self._chunk_id, self.offset, length, self._buffer, is_encrypted=context.is_encrypted
        )

    async def _read_from_daemon(self, node: ChunkClient, sink: Sink, *, without_timeout: bool) -> None:
        """Read from one daemon until the range is complete, the daemon fails, or the client is too slow to keep the
        connection open."""
        silence_s = inf if without_timeout else self._context.timings.slow_replica_s
        try:
            with (
                self._nodes.track_read(node) as latency,
                self._context.read_timeouts.move_on_after(silence_s) as timeout,
            ):
                began = trio.current_time()
                async with node.get(
                    self._chunk_id,
                    self.offset,
                    self._end - self.offset,
                    deadline=began + GET_DEADLINE_S,
                    trace_id=self._context.trace_id,
                    space=self._context.space,
                    buffer=self._buffer,
                    on_bytes=self._context.read_timeouts.record_received_bytes,
                    is_encrypted=self._context.is_encrypted,
                ) as pieces:
                    first = True
                    while self.offset < self._end:
                        piece = await anext(pieces, None)
                        if piece is None:
                            raise Corrupt("ChunkShort", "the chunk daemon sent fewer bytes than were requested")
                        timeout.deadline = inf
                        if first:
                            first = False
                            latency.add(took_s := trio.current_time() - began)
                            self._nodes.first_piece_s[node.disk_id] = took_s
                        linger_s = _BUSY_LINGER_S if latency.are_most_connections_in_use else LINGER_S
                        self._advance_offset(piece)
                        # Keep the piece until the sink has accepted it. If the read's timeout has just expired, the
                        # wait for the sink is cancelled, and the piece would otherwise be lost.
                        self._pending = piece
                        if self.offset == self._end or not await sink.take(piece, linger_s):
                            break
                        self._pending = None
                        if not await sink.ready(linger_s):
                            break
                        timeout.deadline = trio.current_time() + silence_s
            if timeout.cancelled_caught:
                self._record_fault(
                    node, "slow", f"the disk sent too little data within {self._context.timings.slow_replica_s:g} s"
                )
        except TrilithError as error:
            self._record_fault(node, classify_read_error(error), error.message)

    def _advance_offset(self, piece: memoryview) -> None:
        self.offset += len(piece)
        assert self.offset <= self._end, "a node sent more than was requested"
        self._failed.clear()
        self._wait = None

    def _record_fault(self, node: ChunkClient, fault: Fault, reason: str) -> None:
        self._failed[node.disk_id] = fault, self._context.record_fault(self._chunk_id, node, fault, reason)
        self._failures[node.disk_id] = self._failures.get(node.disk_id, 0) + 1
