"""Fetches from whichever fragments of a stripe work: ranges, windows for decoding, and the hash list of the chunk.

`api.core.data.stripe_reader` has the rules.
"""

from collections.abc import Awaitable, Callable
from math import inf

import trio

from api.core.data.buffers import Buffer
from api.core.data.coding.fragments import Shape, is_data_fragment
from api.core.data.replica_reader import GET_S, Fault, ReadContext, fault_of, unreadable
from chunkd.protocol.chunk_format import invalid
from chunkd.protocol.client import ChunkClient
from cluster.errors import Corrupt, OutcomeUnknown, TrilithError, Unavailable
from cluster.limits import BLOCK_BYTES
from metaraft.protocol.queries.stripes import ListedStripe

_CONGESTED_SHARE = 1 / 8
"""The share of `timings.slow_replica_s` that a piece may take before its holder counts as congested."""


class Window:
    """The verified bytes [start, stop) of k fragments, by index. A source is shorter if its payload ends earlier."""

    def __init__(self, buffer: Buffer, start: int, stop: int) -> None:
        self.buffer = buffer
        self.start = start
        self.stop = stop
        self.sources: dict[int, memoryview] = {}


class Sources:
    """The fragments of a stripe as one read finds them. `suspects` have failed; the value says whether by silence.

    `look_up` reads a stripe's row again. With `distrust_row` the ids of data fragments are checked against the chunk's
    id, which costs a call: the seal of an encrypted part covers only the ids of its chunks.
    """

    def __init__(
        self,
        stripe: ListedStripe,
        context: ReadContext,
        look_up: Callable[[ListedStripe], Awaitable[ListedStripe]],
        *,
        distrust_row: bool = False,
    ) -> None:
        self.stripe = stripe
        self.shape = Shape(stripe.scheme, stripe.size)
        self.suspects: dict[int, bool] = {}
        self.distrust_row = distrust_row
        self._checked: set[int] = set()
        self._context = context
        self._look_up = look_up
        self._hashes: bytes | None = None
        self._faults: list[tuple[Fault, str]] = []

    def is_promising(self, index: int) -> bool:
        """Whether a fragment has not failed, and has a holder that responds."""
        return index not in self.suspects and any(map(self._context.nodes.responds, self.stripe.holders[index]))

    def seems_congested(self, index: int) -> bool:
        """Whether the last get from a holder of a fragment took so long that more gets at a time would be slow."""
        took_s, most_s = self._context.nodes.first_piece_s, self._context.timings.slow_replica_s * _CONGESTED_SHARE
        return any(took_s.get(disk_id, 0.0) > most_s for disk_id in self.stripe.holders[index])

    def seems_cached(self, index: int, at: int) -> bool:
        """Whether the page cache of this host has a fragment's byte at this offset."""
        context, fragment = self._context, self.stripe.fragments[index]
        files = (node.cached_files for node in context.nodes.for_get(fragment.holders))
        return any(one is not None and one.has(context.space, fragment.fragment_id, at) for one in files)

    async def fill(self, window: Window) -> None:
        """Read k fragments into a window, or into as many of its first blocks as k fragments have in good order."""
        k, width = self.stripe.scheme.k, window.stop - window.start
        slots = {number: window.buffer.view[number * width :][:width] for number in range(k)}
        reached: dict[int, int] = {}

        async def fill_slot(number: int, untried: list[int], patient: bool) -> None:
            slot, stop = slots[number], window.stop
            while untried:
                index = untried.pop(0)
                length = max(0, min(stop, self.shape.payload_bytes(index)) - window.start)
                got = await self.read(index, window.start, length, slot, patient=patient)
                reached[index] = stop if got == length else window.start + got
                if got == length:
                    window.sources[index] = slot[:length]
                    del slots[number]
                    return

        async def attempt(*, patient: bool) -> bool:
            while True:
                untried = [index for index in self._by_promise(window.start) if index not in window.sources]
                async with trio.open_nursery() as nursery:
                    for number in slots:
                        nursery.start_soon(fill_slot, number, untried, patient)
                common = sorted(reached.values(), reverse=True)[k - 1]
                if not slots or not window.start < common < window.stop:
                    return not slots
                window.stop = common

        await self._persist(attempt)

    async def hashes(self) -> bytes:
        """The verified hash list of the chunk, from any trailer."""

        async def attempt(*, patient: bool) -> bool:
            for index in self._by_promise():
                if await self._read_tail(index, patient=patient) is not None:
                    return True
            return False

        if self._hashes is None:
            await self._persist(attempt)
        assert self._hashes is not None
        return self._hashes

    async def check_id(self, index: int) -> bool:
        """Whether a data fragment's id is trusted, or could be checked. Raises Corrupt (NoGoodCopy)."""
        if not self.distrust_row or index in self._checked:
            return True
        rest: bytes | None = b""
        if self._hashes is None or self.shape.payload_bytes(index) % BLOCK_BYTES:
            rest = await self._read_tail(index, patient=False)
        if rest is None or self._hashes is None:
            return False
        if not is_data_fragment(self.shape, self._hashes, index, rest, self.stripe.fragments[index].fragment_id):
            raise self.mismatch(f"fragment {index} has other bytes")
        self._checked.add(index)
        return True

    def mismatch(self, text: str) -> Corrupt:
        """The error for fragments that match their own ids, but not the chunk's."""
        return Corrupt("NoGoodCopy", f"the stripe of chunk {self.stripe.chunk_id.hex()} does not belong to it: {text}")

    def _by_promise(self, start: int | None = None) -> list[int]:
        """All indexes, best first. Payloads that end before `start` need not be read, and data is in the page cache."""

        def doubt(index: int) -> tuple[bool, bool, bool]:
            is_needed = start is None or self.shape.payload_bytes(index) > start
            return is_needed, not self.is_promising(index), self.suspects.get(index, False)

        return sorted(range(self.stripe.scheme.disks), key=doubt)

    async def _persist(self, attempt: Callable[..., Awaitable[bool]]) -> None:
        """Make an attempt, and a patient one with the present holders if it fails. Raises if that fails too."""
        if await attempt(patient=False):
            return
        self._faults.clear()
        try:
            before, self.stripe = self.stripe, await self._look_up(self.stripe)
            self.suspects = {
                i: slow for i, slow in self.suspects.items() if before.holders[i] == self.stripe.holders[i]
            }
        except (Unavailable, OutcomeUnknown) as error:  # only the known holders are tried then
            if error.code == "ObjectGone":
                raise
            self._faults.append(("unreachable", f"holders: {error.message}"))
        if not await attempt(patient=True):
            text = f"fewer than {self.stripe.scheme.k} fragments of chunk {self.stripe.chunk_id.hex()} could be read"
            raise unreadable(self.stripe.chunk_id, text, self._faults, self._context)

    async def _read_tail(self, index: int, *, patient: bool) -> bytes | None:
        """Learn the hash list from a fragment. Returns what its payload has after the last whole block."""
        blocks, rest = divmod(self.shape.payload_bytes(index), BLOCK_BYTES)
        length, tail = rest + self.shape.hashes_bytes, memoryview(bytearray(2 * BLOCK_BYTES))
        if await self.read(index, blocks * BLOCK_BYTES, length, tail, patient=patient) < length:
            return None
        hashes = bytes(tail[rest:length])
        if reason := invalid(self.stripe.chunk_id, self.shape.length, hashes):
            raise self.mismatch(reason)
        self._hashes = hashes
        return bytes(tail[:rest])

    async def read(self, index: int, start: int, length: int, into: memoryview, *, patient: bool) -> int:
        """Read bytes of a fragment from the start of a block, from whichever holders work. Returns how many."""
        context, fragment = self._context, self.stripe.fragments[index]
        nodes = context.nodes.for_get(fragment.holders)
        if len(nodes) < len(fragment.holders):
            self._faults.append(("unreachable", f"fragment {index} is on a disk that this process does not know"))
        got, is_slow = 0, False
        for node in nodes:
            if got == length:
                break
            more, fault = await self._get(node, fragment.fragment_id, start + got, into[got:], length - got, patient)
            got += more
            if fault is not None:
                is_slow |= fault[0] == "slow"
                self._faults.append((fault[0], context.skip(fragment.fragment_id, node, *fault)))
        if got < length:
            self.suspects[index] = is_slow
        return got

    async def _get(
        self, node: ChunkClient, fragment_id: bytes, start: int, into: memoryview, length: int, patient: bool
    ) -> tuple[int, tuple[Fault, str] | None]:
        """Read into one buffer. Returns the number of verified bytes, and the fault if they are fewer."""
        context, got, began = self._context, 0, trio.current_time()
        silence_s = inf if patient else context.timings.slow_replica_s
        try:
            with context.nodes.reading(node), context.patience.move_on_after(silence_s) as patience:
                async with node.get(
                    fragment_id,
                    start,
                    length,
                    deadline=began + GET_S,
                    trace_id=context.trace_id,
                    space=context.space,
                    buffer=into,
                    on_bytes=context.patience.note_bytes,
                ) as pieces:
                    async for piece in pieces:
                        if not got:
                            context.nodes.first_piece_s[node.disk_id] = trio.current_time() - began
                        got += len(piece)
                        patience.deadline = trio.current_time() + silence_s
        except TrilithError as error:
            return got, (fault_of(error), error.message)
        return got, None if got == length else ("slow", f"no whole piece for {silence_s:g} s")
