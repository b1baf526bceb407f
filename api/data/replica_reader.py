"""Reads one range of one chunk from whichever replicas are valid: verified bytes in order, each once.

Rules:
* Holders are tried in the order of expected speed. A holder is skipped if its replica is missing or corrupt, if it is
  unreachable, or if it sends nothing for `timings.slow_replica_s`. The next holder continues at the exact offset.
* A replica that failed at one offset may serve another offset. So two replicas that are corrupt in different blocks
  still yield the whole chunk.
* When all holders have failed at an offset, the list of holders is read again, once. Next the slow holders get
  unlimited time. After that the read fails: with Corrupt (NoGoodCopy) if every replica was corrupt or missing, with
  Unavailable (NoCopyReached) if one may be valid, or with Unavailable (ObjectGone) if the object was deleted and its
  chunks are being deleted.
"""

from collections.abc import Awaitable, Callable
from math import inf
from typing import Literal, Protocol

import trio

from api.data.nodes import Nodes
from api.data.segments import Segment
from chunkd.protocol.client import ChunkClient
from cluster.errors import Corrupt, OutcomeUnknown, Refused, TrilithError, Unavailable
from cluster.limits import Timings
from cluster.log import get_logger
from cluster.placement import cached_at

_log = get_logger("reader")

_GET_S = 300.0
"""Deadline of one get of at most 8 MiB. A get that receives no bytes is given up much earlier."""

_LINGER_S = 1.0
"""How long a connection is kept for a client that takes nothing (chosen, not measured)."""

_CROWDED_LINGER_S = 0.1
"""Replaces `_LINGER_S` when other requests may be waiting for a connection."""

type Fault = Literal["bad", "missing", "unreachable", "slow"]
type ReadHolders = Callable[[bytes], Awaitable[tuple[bytes, ...]]]


class Sink(Protocol):
    """Where bytes go. A piece is valid until the sink is ready for the next one."""

    async def ready(self, linger_s: float = inf) -> bool:
        """Wait until the last piece is no longer needed. Returns False if it is still needed after `linger_s`."""

    async def take(self, piece: memoryview, linger_s: float = inf) -> bool:
        """Pass a piece on; False if it was not taken in that time."""


class ReplicaReader:
    """Reads one segment, and passes all its pieces through one buffer. `read` is called once."""

    def __init__(
        self,
        segment: Segment,
        holders: tuple[bytes, ...],
        buffer: memoryview,
        *,
        nodes: Nodes,
        timings: Timings,
        space: int,
        trace_id: str,
        read_holders: ReadHolders,
        on_fault: Callable[[bytes, ChunkClient, Fault, str], None],
    ) -> None:
        self._chunk_id = segment.chunk_id
        self._chunk_bytes = segment.chunk_bytes
        self._offset = segment.offset
        self._end = segment.offset + segment.length
        self._holders = holders
        self._buffer = buffer
        self._nodes = nodes
        self._timings = timings
        self._space = space
        self._trace_id = trace_id
        self._read_holders = read_holders
        self._on_fault = on_fault
        self._failed: dict[bytes, Fault] = {}  # at the present offset
        self._failures: dict[bytes, int] = {}  # failures of each disk, at any offset
        self._reasons: list[str] = []
        self._pending: memoryview | None = None
        self._holders_requested = False
        self._holders_confirmed = False

    async def read(self, sink: Sink) -> None:
        """Pass all bytes to the sink."""
        while self._offset < self._end:
            node, patient = await self._choose()
            await self._read_from(node, sink, patient=patient)
            if self._pending is not None:
                piece, self._pending = self._pending, None
                await sink.take(piece)
            if self._offset < self._end:
                await sink.ready()

    async def _choose(self) -> tuple[ChunkClient, bool]:
        """The next holder, and whether it gets unlimited time."""
        order = self._nodes.for_get(self._holders, cached_at(self._chunk_id, self._chunk_bytes, self._holders))
        fresh = [node for node in order if node.disk_id not in self._failed]
        if fresh:
            return min(fresh, key=lambda node: self._failures.get(node.disk_id, 0)), False
        if not self._holders_requested:
            self._holders_requested = True
            try:
                self._holders = await self._read_holders(self._chunk_id)
                self._holders_confirmed = True
            except (Unavailable, OutcomeUnknown) as error:  # only the known holders are tried then
                if error.code == "ObjectGone":
                    raise
                self._reasons.append(f"holders: {error.message}")
            return await self._choose()
        slow = [node for node in order if self._failed[node.disk_id] == "slow"]
        if slow:
            return slow[0], True
        raise self._no_replica(len(order))

    def _no_replica(self, known: int) -> TrilithError:
        chunk = self._chunk_id.hex()
        reasons = "; ".join(self._reasons) or "none of its holders is a node of this cluster"
        _log.error("no_valid_replica", chunk=chunk, offset=self._offset, reason=reasons, trace_id=self._trace_id)
        text = f"no replica of chunk {chunk} could be read at {self._offset}: {reasons}"
        faults = self._failed.values()
        all_tried = self._holders_confirmed and known == len(self._holders)
        if all_tried and all(fault in ("bad", "missing") for fault in faults):
            return Corrupt("NoGoodCopy", text)
        return Unavailable("NoCopyReached", text, retry_after_s=1.0)

    async def _read_from(self, node: ChunkClient, sink: Sink, *, patient: bool) -> None:
        """Read from one holder until the range ends, the holder fails, or the client is too slow to wait for."""
        try:
            with self._nodes.reading(node) as latency, trio.CancelScope() as patience:
                silence_s = inf if patient else self._timings.slow_replica_s
                began = trio.current_time()
                patience.deadline = began + silence_s
                async with node.get(
                    self._chunk_id,
                    self._offset,
                    self._end - self._offset,
                    deadline=began + _GET_S,
                    trace_id=self._trace_id,
                    space=self._space,
                    buffer=self._buffer,
                ) as pieces:
                    first = True
                    while self._offset < self._end:
                        piece = await anext(pieces, None)
                        if piece is None:
                            raise Corrupt("ChunkShort", "it ended early")
                        patience.deadline = inf
                        if first:
                            first = False
                            latency.add(trio.current_time() - began)
                        linger_s = _CROWDED_LINGER_S if latency.is_crowded else _LINGER_S
                        self._received(piece)
                        # Keep the piece until the sink has it: if `patience` has just run out, the next wait is
                        # cancelled.
                        self._pending = piece
                        if self._offset == self._end or not await sink.take(piece, linger_s):
                            break
                        self._pending = None
                        if not await sink.ready(linger_s):
                            break
                        patience.deadline = trio.current_time() + silence_s
            if patience.cancelled_caught:
                self._skip(node, "slow", f"no byte for {self._timings.slow_replica_s:g} s")
        except Corrupt as error:
            self._skip(node, "bad", error.message)
        except Refused as error:
            self._skip(node, "missing", error.message)
        except TrilithError as error:
            self._skip(node, "unreachable", error.message)

    def _received(self, piece: memoryview) -> None:
        self._offset += len(piece)
        assert self._offset <= self._end, "a node sent more than was requested"
        self._failed.clear()
        self._reasons.clear()

    def _skip(self, node: ChunkClient, fault: Fault, reason: str) -> None:
        self._failed[node.disk_id] = fault
        self._failures[node.disk_id] = self._failures.get(node.disk_id, 0) + 1
        self._reasons.append(f"{node.name}: {fault}: {reason}")
        if fault in ("slow", "unreachable"):
            self._nodes.back_off(node)
        self._on_fault(self._chunk_id, node, fault, reason)
