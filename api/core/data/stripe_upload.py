"""Stores one chunk as an erasure-coded stripe. `api.core.data.coding.placement` chooses the disks.

With three zones, a stripe needs every fragment, so a single unresponsive disk would stall the write until its put times
out. Therefore a put counts as *late* once k fragments are stored and no other put has finished for
`timings.slow_replica_s`. The stripe is then completed on other disks as if the late puts had failed. A late put still
counts if it succeeds.

The data fragments of a `cached` chunk stay in the page cache. Parity is only read after a fault, so it bypasses the
cache.
"""

from collections.abc import Collection, Iterable
from typing import override

import trio
from msgspec.structs import replace

from api.core.data.chunk_upload import ChunkUpload, DiskPut, HashedChunk, UploadResources
from api.core.data.coding.fragments import StripeLayout, encode
from api.core.data.coding.placement import plan_fragment_puts, preferred_disks_for_stripe
from chunkd.protocol.client import ChunkClient, ChunkToPut
from chunkd.protocol.fingerprints import FINGERPRINT_BYTES
from cluster.tasks import in_limited_thread
from metaraft.protocol.commands.chunks import StoredChunk, StoredFragment
from metaraft.protocol.model import ErasureCoded, SpaceInfo
from metaraft.protocol.zones import Zones


async def encode_chunk_in_thread(
    chunk: HashedChunk, scheme: ErasureCoded, threads: trio.CapacityLimiter
) -> HashedChunk:
    """Erasure-code a chunk in a thread, and return the chunk with its fragments.

    The parity is written after the data in the chunk's buffer, if it fits there.
    """
    shape, view = StripeLayout(scheme, chunk.size), chunk.buffer.view
    fits = shape.stripe_bytes <= len(view)
    parity = view[scheme.k * shape.slice_bytes :] if fits else memoryview(bytearray(scheme.m * shape.slice_bytes))
    fragments = await in_limited_thread(threads, encode, scheme, view[: chunk.size], chunk.hashes, parity)
    return replace(chunk, fragments=fragments)


class StripeUpload(ChunkUpload):
    """The upload of a chunk that is stored as erasure-coded fragments."""

    _scheme: ErasureCoded

    def __init__(
        self,
        shared: UploadResources,
        chunk: HashedChunk,
        scheme: ErasureCoded,
        info: SpaceInfo,
        *,
        space: int,
        trace_id: str,
    ) -> None:
        super().__init__(shared, chunk, scheme, info, space=space, trace_id=trace_id)
        self._homes = preferred_disks_for_stripe(
            chunk.chunk_id, scheme, shared.nodes.write_targets(info).placement(scheme.pool)
        )
        self._late: set[bytes] = set()
        self._quiet_since = trio.current_time()

    @override
    def start(self) -> None:
        super().start()
        self._shared.nursery.start_soon(self._watch_for_slow_fragment_puts)

    @override
    def is_durable(self, zones: Zones, puts: Collection[DiskPut]) -> bool:
        return len(puts) > self._scheme.k and zones.is_stripe_durable(self._scheme, self._disks_by_fragment(puts))

    @override
    def describe_durability_shortfall(self, zones: Zones, puts: Collection[DiskPut]) -> str:
        return (
            f"{zones.worst_failure_domain_loss(self._disks_by_fragment(puts))[1]} of {self._scheme.k} required "
            "fragments outside one zone"
        )

    @override
    def _is_fully_stored(self, puts: Collection[DiskPut]) -> bool:
        return len(puts) == self._scheme.disks and {*puts} == {*map(DiskPut._make, enumerate(self._homes))}

    @override
    def _additional_puts_to_start(self, chosen: list[DiskPut]) -> Iterable[DiskPut]:
        reliable = [disk_id for disk_id in self._usable if disk_id not in self._failing]
        at_home = [] if chosen else [DiskPut(*one) for one in enumerate(self._homes) if one[1] in reliable]
        in_time = [put for put in chosen if put.disk_id not in self._late or put in self.acks]
        more = plan_fragment_puts(self._zones, self._scheme, self._disks_by_fragment(at_home + in_time), reliable)
        if more is None:
            more = plan_fragment_puts(
                self._zones, self._scheme, self._disks_by_fragment(at_home + chosen), [*self._usable]
            )
        return [] if more is None else [*at_home, *map(DiskPut._make, more)]

    @override
    def _explain_too_few_disks(self, chosen: list[DiskPut]) -> tuple[str, list[bytes]]:
        text = (
            f"an erasure-coded chunk needs {self._scheme.k} fragments that survive the loss of a zone, "
            "but too few disks accept fragments"
        )
        return text, [*self._usable]

    @override
    def _file_for_put(self, chunk: HashedChunk, put: DiskPut) -> ChunkToPut:
        fragment, shape = chunk.fragments[put.number], StripeLayout(self._scheme, chunk.size)
        file = chunk.buffer.file if fragment.blocks and shape.stripe_bytes <= chunk.buffer.size else None
        offset, cached = put.number * shape.slice_bytes, chunk.cached and put.number < self._scheme.k
        known = shape.entries_of_full_blocks(chunk.fingerprints, put.number, FINGERPRINT_BYTES)
        return ChunkToPut(*fragment, file, offset, cached, known)

    @override
    def _record_put_duration(self, node: ChunkClient, began: float, *, acked: bool) -> None:
        self._quiet_since = trio.current_time()

    @override
    def _to_stored_chunk(self) -> StoredChunk:
        fragments = tuple(StoredFragment(*file, self._acks_for_file(number)) for number, file in enumerate(self.files))
        return StoredChunk(self.chunk_id, self._size, (), fragments)

    def _disks_by_fragment(self, puts: Iterable[DiskPut]) -> list[list[bytes]]:
        holders: list[list[bytes]] = [[] for _ in self.files]
        for put in puts:
            holders[put.number].append(put.disk_id)
        return holders

    async def _watch_for_slow_fragment_puts(self) -> None:
        """Replace puts that take too long with puts to other disks, until the chunk is durable or has failed."""
        while True:
            since = self._quiet_since
            with trio.move_on_at(since + self._shared.config.timings.slow_replica_s):
                await self._decided.wait()
            if self._is_decided:
                return
            if self._quiet_since == since:
                self._quiet_since = trio.current_time()
                if len({put.number for put in self.acks}) >= self._scheme.k:
                    self._replace_slow_fragment_puts()

    def _replace_slow_fragment_puts(self) -> None:
        for disk_id in {put.disk_id for put in self._running} & self._usable.keys():
            self._late.add(disk_id)
            self._failing.add(disk_id)
            self._shared.nodes.back_off_from_daemon(self._usable[disk_id])
        self._advance_upload(trio.current_time())
