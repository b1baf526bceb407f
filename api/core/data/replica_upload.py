"""Replicates one chunk: sends it to N disks, of which W must store it. `api.core.data.write_targets` chooses the
disks."""

import math
from collections.abc import Collection, Iterable
from operator import attrgetter
from typing import override

import trio

from api.core.data.chunk_upload import ChunkUpload, DiskPut, HashedChunk
from api.core.data.write_targets import next_replica_disk
from chunkd.protocol.client import ChunkClient, ChunkToPut
from cluster.placement import ONE_CACHE_BYTES_MIN
from metaraft.protocol.commands.chunks import StoredChunk
from metaraft.protocol.zones import Zones

_disk_id = attrgetter("disk_id")


class ReplicaUpload(ChunkUpload):
    """The upload of a chunk that is stored as replicas."""

    _cached_at: bytes | None = None
    _fastest_s = math.inf

    @override
    def is_durable(self, zones: Zones, puts: Collection[DiskPut]) -> bool:
        return zones.is_durable(self._scheme, map(_disk_id, puts))

    @override
    def describe_durability_shortfall(self, zones: Zones, puts: Collection[DiskPut]) -> str:
        quorum = self._scheme.write_quorum
        return f"{len(puts)} of {quorum} required replicas" if len(puts) < quorum else "replicas in only one zone"

    @override
    def _is_fully_stored(self, puts: Collection[DiskPut]) -> bool:
        return len(puts) >= self._disks and not (
            self._disks > 1 and self._zones.has_avoidable_zone_sharing(self._scheme, map(_disk_id, puts))
        )

    @override
    def _additional_puts_to_start(self, chosen: list[DiskPut]) -> Iterable[DiskPut]:
        disks = [put.disk_id for put in chosen]
        while len(disks) < self._disks and (free := [one for one in self._usable if one not in disks]):
            disks.append(next_replica_disk(self._zones, self._scheme, disks, free, self._failing))
        if not chosen and self._size >= ONE_CACHE_BYTES_MIN:
            self._cached_at = self._shared.nodes.disk_caching_chunk(self.chunk_id, self._size, disks)
        return [DiskPut(0, disk_id) for disk_id in disks[len(chosen) :]]

    @override
    def _explain_too_few_disks(self, chosen: list[DiskPut]) -> tuple[str, list[bytes]]:
        disks, quorum = [put.disk_id for put in chosen], self._scheme.write_quorum
        if len(disks) < quorum:
            return f"a chunk could be stored on only {len(self.acks)} of the {quorum} disks it needs", disks
        return (
            f"a chunk needs disks in more than one zone, but only disks in zone {self._zones.by_disk[disks[0]]} "
            "accept it",
            disks,
        )

    @override
    def _file_for_put(self, chunk: HashedChunk, put: DiskPut) -> ChunkToPut:
        cached = self._cached_at is None or (chunk.cached and self._cached_at == put.disk_id)
        data = chunk.buffer.view[: chunk.size]
        return ChunkToPut(chunk.chunk_id, chunk.hashes, data, b"", chunk.buffer.file, 0, cached, chunk.fingerprints)

    @override
    def _record_put_duration(self, node: ChunkClient, began: float, *, acked: bool) -> None:
        """Record the duration of a put for the detection of slow disks, if the chunk has other puts to compare it
        with."""
        if self._disks > 1:
            took_s = trio.current_time() - began
            if acked:
                self._fastest_s = min(self._fastest_s, took_s)
            self._shared.nodes.record_put_duration(node, took_s, self._fastest_s, complete=acked)

    @override
    def _to_stored_chunk(self) -> StoredChunk:
        return StoredChunk(self.chunk_id, self._size, self._acks_for_file(0))
