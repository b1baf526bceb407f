"""Fetches byte ranges, decoding windows and the chunk's block hashes from whichever fragments of a stripe are readable.

`api.core.data.stripe_reader` describes the rules.
"""

from collections.abc import Awaitable, Callable
from math import inf

import trio

from api.core.data.buffers import Buffer
from api.core.data.coding.fragments import StripeLayout, matches_data_fragment_id
from api.core.data.replica_reader import (
    GET_DEADLINE_S,
    Fault,
    ReadContext,
    SlowDiskWait,
    SlowRead,
    classify_read_error,
    unreadable_chunk_error,
)
from chunkd.protocol.chunk_format import chunk_mismatch_reason
from chunkd.protocol.client import ChunkClient
from cluster.errors import Corrupt, OutcomeUnknown, TrilithError, Unavailable
from cluster.limits import BLOCK_BYTES
from metaraft.protocol.queries.stripes import ListedStripe

_CONGESTED_SHARE = 1 / 8
"""The fraction of `timings.slow_replica_s` that reading one piece of a fragment may take before the fragment's disk
counts as congested."""


class DecodingWindow:
    """The verified bytes [start, stop) of k fragments, from which any other fragment can be decoded.

    `sources` maps each fragment index to its bytes, which are fewer if the fragment's payload ends earlier.
    """

    def __init__(self, buffer: Buffer, start: int, stop: int) -> None:
        self.buffer = buffer
        self.start = start
        self.stop = stop
        self.sources: dict[int, memoryview] = {}


class StripeFragmentReader:
    """Reads the fragments of one stripe for one read, and tracks which fragments have failed.

    `suspects` maps the index of each failed fragment to whether it failed by timing out. `look_up` reads the stripe's
    metadata row again. If `distrust_row` is true, the ids of data fragments are checked against the chunk's id, which
    costs an extra call. Encrypted parts need this check, because their authentication data covers only the ids of their
    chunks, and not the ids of fragments.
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
        self.shape = StripeLayout(stripe.scheme, stripe.size)
        self.suspects: dict[int, bool] = {}
        self.distrust_row = distrust_row
        self._checked: set[int] = set()
        self._context = context
        self._look_up = look_up
        self._hashes: bytes | None = None
        self._faults: list[tuple[Fault, str]] = []
        self._slow: dict[SlowRead, int] = {}  # the reads of the last attempt that timed out, with their fragment index

    def is_fragment_likely_readable(self, index: int) -> bool:
        """Return whether a fragment is likely to be readable: it has not failed, and one of its disks responds."""
        return index not in self.suspects and any(map(self._context.nodes.is_responsive, self.stripe.holders[index]))

    def fragment_disk_seems_congested(self, index: int) -> bool:
        """Return whether the last read from one of a fragment's disks took so long that more concurrent reads would be
        slow."""
        took_s, most_s = self._context.nodes.first_piece_s, self._context.timings.slow_replica_s * _CONGESTED_SHARE
        return any(took_s.get(disk_id, 0.0) > most_s for disk_id in self.stripe.holders[index])

    def fragment_seems_in_page_cache(self, index: int, at: int) -> bool:
        """Return whether this host's page cache contains the byte at offset `at` of a fragment."""
        context, fragment = self._context, self.stripe.fragments[index]
        files = (node.cached_files for node in context.nodes.candidate_daemons_for_read(fragment.holders))
        return any(one is not None and one.is_cached(context.space, fragment.fragment_id, at) for one in files)

    async def fill_decoding_window(self, window: DecodingWindow) -> None:
        """Read the same byte range (a decoding window) of k fragments, from which any other fragment's bytes can be
        decoded. If fewer than k fragments are intact to the window's end, shorten the window."""
        k, width = self.stripe.scheme.k, window.stop - window.start
        slots = {number: window.buffer.view[number * width :][:width] for number in range(k)}
        reached: dict[int, int] = {}

        async def fill_slot(number: int, untried: list[int], without_timeout: bool) -> None:
            slot, stop = slots[number], window.stop
            while untried:
                index = untried.pop(0)
                length = max(0, min(stop, self.shape.payload_bytes(index)) - window.start)
                got = await self.read(index, window.start, length, slot, without_timeout=without_timeout)
                reached[index] = stop if got == length else window.start + got
                if got == length:
                    window.sources[index] = slot[:length]
                    del slots[number]
                    return

        async def attempt(*, without_timeout: bool) -> bool:
            while True:
                untried = [
                    index for index in self._fragment_indexes_by_preference(window.start) if index not in window.sources
                ]
                async with trio.open_nursery() as nursery:
                    for number in slots:
                        nursery.start_soon(fill_slot, number, untried, without_timeout)
                common = sorted(reached.values(), reverse=True)[k - 1]
                if not slots or not window.start < common < window.stop:
                    return not slots
                window.stop = common

        await self._attempt_read_with_retry(attempt, lambda: len(slots))

    async def read_block_hashes(self) -> bytes:
        """Return the chunk's verified block hashes, read from the trailer of any fragment."""

        async def attempt(*, without_timeout: bool) -> bool:
            for index in self._fragment_indexes_by_preference():
                if await self._read_trailer(index, without_timeout=without_timeout) is not None:
                    return True
            return False

        if self._hashes is None:
            await self._attempt_read_with_retry(attempt, lambda: 1)
        assert self._hashes is not None
        return self._hashes

    async def check_fragment_id(self, index: int) -> bool:
        """Check that a data fragment's id belongs to the chunk, unless the metadata row is trusted.

        Returns False if the bytes needed for the check cannot be read. Raises Corrupt (NoGoodCopy) if the id does not
        belong to the chunk.
        """
        if not self.distrust_row or index in self._checked:
            return True
        rest: bytes | None = b""
        if self._hashes is None or self.shape.payload_bytes(index) % BLOCK_BYTES:
            rest = await self._read_trailer(index, without_timeout=False)
        if rest is None or self._hashes is None:
            return False
        if not matches_data_fragment_id(
            self.shape, self._hashes, index, rest, self.stripe.fragments[index].fragment_id
        ):
            raise self.fragment_mismatch_error(f"fragment {index} does not match the chunk's data")
        self._checked.add(index)
        return True

    def fragment_mismatch_error(self, text: str) -> Corrupt:
        """Return the error for fragments whose content matches their own ids (hashes), but does not match the id of
        their chunk."""
        return Corrupt(
            "NoGoodCopy",
            f"the fragments recorded for chunk {self.stripe.chunk_id.hex()} do not belong to that chunk: {text}",
        )

    def _fragment_indexes_by_preference(self, start: int | None = None) -> list[int]:
        """Return all fragment indexes in the order in which to try them.

        Fragments whose payload ends before `start` come first, because they need no read. Data fragments precede
        parity, because they are likely to be in the page cache.
        """

        def sort_key(index: int) -> tuple[bool, bool, bool]:
            is_needed = start is None or self.shape.payload_bytes(index) > start
            return is_needed, not self.is_fragment_likely_readable(index), self.suspects.get(index, False)

        return sorted(range(self.stripe.scheme.disks), key=sort_key)

    async def _attempt_read_with_retry(
        self, attempt: Callable[..., Awaitable[bool]], missing: Callable[[], int]
    ) -> None:
        """Run an attempt. If it fails, look up the fragments' disks again, and then wait for the slow disks.

        `missing` returns how many more fragments are needed. Raises Corrupt (NoGoodCopy) or Unavailable (NoCopyReached)
        if the retries fail too.
        """
        self._slow = {}
        if await attempt(without_timeout=False):
            return
        before, wait, doubts = self.stripe, SlowDiskWait(self._context), list[tuple[Fault, str]]()
        try:
            self.stripe = await self._look_up(self.stripe)
            self.suspects = {
                i: slow for i, slow in self.suspects.items() if before.holders[i] == self.stripe.holders[i]
            }
        except (Unavailable, OutcomeUnknown) as error:  # continue with the disks that are already known
            if error.code == "ObjectGone":
                raise
            doubts.append(("unreachable", f"could not look up the chunk's disks: {error.message}"))
        if not self._slow or before.holders != self.stripe.holders:
            self._faults, self._slow = [], {}
            if await attempt(without_timeout=False):
                return
        while await self._wait_for_slow_disks(wait, missing()):
            self._faults, self._slow = [], {}
            if await attempt(without_timeout=True):
                return
        text = f"fewer than {self.stripe.scheme.k} fragments of chunk {self.stripe.chunk_id.hex()} could be read"
        raise unreadable_chunk_error(self.stripe.chunk_id, text, doubts + self._faults, self._context)

    async def _wait_for_slow_disks(self, wait: SlowDiskWait, needed: int) -> bool:
        """Wait for the disks that have timed out, and prefer those that respond. Return whether to try again."""
        slow = self._slow
        responded = await wait.reads_to_retry([*slow], needed)
        for read in responded:
            self.suspects.pop(slow[read], None)
        return bool(responded)

    async def _read_trailer(self, index: int, *, without_timeout: bool) -> bytes | None:
        """Read the chunk's block hashes from a fragment's trailer, and cache them.

        Returns the part of the fragment's payload after its last full block, or None if the fragment cannot be read.
        """
        blocks, rest = divmod(self.shape.payload_bytes(index), BLOCK_BYTES)
        length, tail = rest + self.shape.hashes_bytes, memoryview(bytearray(2 * BLOCK_BYTES))
        if await self.read(index, blocks * BLOCK_BYTES, length, tail, without_timeout=without_timeout) < length:
            return None
        hashes = bytes(tail[rest:length])
        if reason := chunk_mismatch_reason(self.stripe.chunk_id, self.shape.length, hashes):
            raise self.fragment_mismatch_error(reason)
        self._hashes = hashes
        return bytes(tail[:rest])

    async def read(self, index: int, start: int, length: int, into: memoryview, *, without_timeout: bool) -> int:
        """Read bytes of a fragment from whichever of its disks works, and return how many were read. `start` must be at
        a block boundary."""
        context, fragment = self._context, self.stripe.fragments[index]
        nodes = context.nodes.candidate_daemons_for_read(fragment.holders)
        if len(nodes) < len(fragment.holders):
            self._faults.append(("unreachable", f"fragment {index} is on a disk that this process does not know"))
        got, is_slow = 0, False
        for node in nodes:
            if got == length:
                break
            more, fault = await self._read_from_daemon(
                node, fragment.fragment_id, start + got, into[got:], length - got, without_timeout
            )
            got += more
            if fault is not None:
                if fault[0] == "slow":
                    is_slow = True
                    self._slow[SlowRead(node, fragment.fragment_id, start + length)] = index
                self._faults.append((fault[0], context.record_fault(fragment.fragment_id, node, *fault)))
        if got < length:
            self.suspects[index] = is_slow
        return got

    async def _read_from_daemon(
        self, node: ChunkClient, fragment_id: bytes, start: int, into: memoryview, length: int, without_timeout: bool
    ) -> tuple[int, tuple[Fault, str] | None]:
        """Read bytes of a fragment from one daemon. Return the number of verified bytes, and the fault if the read is
        incomplete."""
        context, got, began = self._context, 0, trio.current_time()
        silence_s = inf if without_timeout else context.timings.slow_replica_s
        try:
            with context.nodes.track_read(node), context.read_timeouts.move_on_after(silence_s) as timeout:
                async with node.get(
                    fragment_id,
                    start,
                    length,
                    deadline=began + GET_DEADLINE_S,
                    trace_id=context.trace_id,
                    space=context.space,
                    buffer=into,
                    on_bytes=context.read_timeouts.record_received_bytes,
                ) as pieces:
                    async for piece in pieces:
                        if not got:
                            context.nodes.first_piece_s[node.disk_id] = trio.current_time() - began
                        got += len(piece)
                        timeout.deadline = trio.current_time() + silence_s
        except TrilithError as error:
            return got, (classify_read_error(error), error.message)
        return got, None if got == length else ("slow", f"the disk sent too little data within {silence_s:g} s")
