"""Replicates one chunk: sends it to N disks, of which W must store it. `api.core.data.write_targets` chooses the
disks."""

import math
from collections.abc import Collection, Iterable
from typing import override

from api.core.data.chunk_upload import ChunkUpload, NamedChunk, Put
from api.core.data.write_targets import next_target
from chunkd.protocol.client import ChunkClient, NewFile
from metaraft.protocol.commands.chunks import StoredChunk
from metaraft.protocol.zones import Zones


class ReplicaUpload(ChunkUpload):
    """The upload of a chunk that is stored as replicas."""

    _cached_at: bytes | None = None
    _fastest_s = math.inf

    @override
    def is_durable(self, zones: Zones, puts: Collection[Put]) -> bool:
        return zones.is_durable(self._scheme, _disks(puts))

    @override
    def lack(self, zones: Zones, puts: Collection[Put]) -> str:
        quorum = self._scheme.write_quorum
        return f"{len(puts)} of {quorum} required replicas" if len(puts) < quorum else "replicas in only one zone"

    @override
    def _is_whole(self, puts: Collection[Put]) -> bool:
        return len(puts) >= self._scheme.disks and not self._zones.is_crowded(self._scheme, _disks(puts))

    @override
    def _further(self, chosen: list[Put]) -> Iterable[Put]:
        disks = _disks(chosen)
        while len(disks) < self._scheme.disks and (free := [one for one in self._usable if one not in disks]):
            disks.append(next_target(self._zones, self._scheme, disks, free, self._failing))
        if not chosen:
            self._cached_at = self._shared.nodes.cached_at(self.chunk_id, self._size, disks)
        return [Put(0, disk_id) for disk_id in disks[len(chosen) :]]

    @override
    def _too_few(self, chosen: list[Put]) -> tuple[str, list[bytes]]:
        disks, quorum = _disks(chosen), self._scheme.write_quorum
        if len(disks) < quorum:
            return f"a chunk could be stored on only {len(self.acks)} of the {quorum} disks it needs", disks
        return (
            f"a chunk needs disks in more than one zone, but only disks in zone {self._zones.by_disk[disks[0]]} "
            "accept it",
            disks,
        )

    @override
    def _file(self, chunk: NamedChunk, put: Put) -> NewFile:
        cached = self._cached_at is None or (chunk.cached and self._cached_at == put.disk_id)
        return NewFile(chunk.chunk_id, chunk.hashes, chunk.buffer.view[: chunk.size], b"", chunk.buffer.file, 0, cached)

    @override
    def _note_put(self, node: ChunkClient, took_s: float, *, acked: bool) -> None:
        """Record the duration of a put for the detection of slow disks, if the chunk has other puts to compare it
        with."""
        if acked:
            self._fastest_s = min(self._fastest_s, took_s)
        if self._scheme.disks > 1:
            self._shared.nodes.note_put(node, took_s, self._fastest_s, complete=acked)

    @override
    def _stored(self) -> StoredChunk:
        return StoredChunk(self.chunk_id, self._size, self._acks_of(0))


def _disks(puts: Iterable[Put]) -> list[bytes]:
    return [put.disk_id for put in puts]
