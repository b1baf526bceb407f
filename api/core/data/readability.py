"""Finds the objects whose data the disks cannot serve, without reading the data.

A replica or fragment counts as available if a disk that the chunk's metadata row lists responds and has the file
outside its quarantine. Corruption that no read or scrub has encountered yet is not detected. Each lookup may cost a
seek, so only as many files are looked up as a read would need. The others follow if one is missing or its disk is slow.
"""

from collections.abc import Sequence
from itertools import batched
from math import inf

import trio

from api.core.data.chunk_rows import IDS_PER_QUERY_MAX, ChunkKey, batches_by_scheme, find_chunks_by_id, read_chunk_rows
from api.core.data.nodes import Nodes
from chunkd.protocol.client import ChunkClient
from cluster.errors import Refused, TrilithError, Unavailable, suppress_refused
from cluster.limits import LARGE_DATABASE_INLINE_BYTES
from cluster.tasks import open_unwrapping_nursery
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import Metadata
from metaraft.protocol.envelope import ObjectName
from metaraft.protocol.model import AssembledBody, ErasureCoded, Parts, Version
from metaraft.protocol.queries.chunks import ListedChunk
from metaraft.protocol.queries.objects import GetObject, GetParts
from metaraft.protocol.redundancy import chunk_redundancy

_CONCURRENT_OBJECTS = 32
"""The number of objects that are checked concurrently."""

_LOOKUP_SHARE = 0.75
"""The fraction of the readability check's time limit after which a responding chunk daemon is assumed to have its
replicas and fragments, without a lookup.

Otherwise every check would fail for an object with very many chunks.
"""

_BEGIN_SHARE = 0.2
"""The fraction of the readability check's time limit after which no additional objects are checked."""

_HEDGE_S, _HEDGE_S_PER_FILE = 0.5, 0.02
"""How long the first lookups may take before the other disks are asked too. Each file may cost a hard drive a seek."""

CONTENT_LOST_MESSAGE = (
    "the object's data is not on any responding disk, so nothing was changed; `trilith check` lists the lost data"
)

type _FileOnDisk = tuple[bytes, bytes]
"""A replica or fragment on a disk: the disk's id and the file's id."""


class ReadabilityChecker:
    """Checks whether the data of objects is available on the disks.

    Objects of up to `inline_bytes` are stored in the metadata, unless the metadata database is large.
    """

    def __init__(self, nodes: Nodes, meta: Metadata, inline_bytes: int) -> None:
        self.nodes = nodes
        self._meta = meta
        self._inline_bytes = inline_bytes

    def may_have_chunks(self, size: int, etag: str) -> bool:
        """Return whether an object with this size and ETag may be stored in chunks rather than inline in the metadata.
        A multipart object has chunks at any size."""
        return size > min(self._inline_bytes, LARGE_DATABASE_INLINE_BYTES) or "-" in etag

    async def check_which_objects_unreadable(self, names: Sequence[ObjectName | None], deadline: float) -> list[bool]:
        """Return, for each object in order, whether its data is currently unreadable.

        The result covers as many of the objects as the deadline allows, and at least one. An entry is False for None
        and for an object that has been deleted. Raises the errors of the metadata client.
        """
        began, meta = trio.current_time(), MetaCalls(self._meta, until=deadline)
        verdicts: list[bool] = []
        for group in batched(names, _CONCURRENT_OBJECTS, strict=False):
            chunk_keys = [set[ChunkKey]() for _ in group]
            async with open_unwrapping_nursery() as nursery:
                for name, found in zip(group, chunk_keys, strict=True):
                    if name is not None:
                        nursery.start_soon(_collect_chunk_keys, meta, name, found)
            lost = await self._find_unreadable_chunks(
                meta, set().union(*chunk_keys), began + _LOOKUP_SHARE * (deadline - began)
            )
            verdicts += [not lost.keys().isdisjoint(found) for found in chunk_keys]
            if trio.current_time() > began + _BEGIN_SHARE * (deadline - began):
                break
        return verdicts

    async def require_readable(self, version: Version, deadline: float) -> None:
        """Check the source of a copy or a rename, which reads no data and could replace a good object by a lost one.

        Raises Refused (ContentLost) if the disks lack the data, and Unavailable (NoCopyReached) if a disk that may have
        the data does not respond.
        """
        if not isinstance(version.body, Parts | AssembledBody):
            return
        began, meta, chunk_keys = trio.current_time(), MetaCalls(self._meta, until=deadline), set[ChunkKey]()
        await _collect_chunk_keys_of_version(meta, version, chunk_keys)
        lost = await self._find_unreadable_chunks(meta, chunk_keys, began + _LOOKUP_SHARE * (deadline - began))
        if any(lost.values()):
            raise Refused("ContentLost", CONTENT_LOST_MESSAGE)
        if lost:
            raise Unavailable("NoCopyReached", "the disks that store the source do not respond", retry_after_s=1.0)

    async def _find_unreadable_chunks(
        self, meta: MetaCalls, chunk_keys: set[ChunkKey], until: float
    ) -> dict[ChunkKey, bool]:
        """Return the unreadable chunks, each with whether it stays unreadable even if all silent disks return."""
        lost: dict[ChunkKey, bool] = {}
        for scheme, chunk_ids in batches_by_scheme(chunk_keys):
            chunks = await read_chunk_rows(meta, scheme, chunk_ids)
            # Chunks that are not found under their recorded storage scheme belong to a bucket that is being converted
            # to another scheme.
            if moved := {*chunk_ids} - {chunk.chunk_id for chunk in chunks}:
                chunks += await find_chunks_by_id(meta, [*moved])
            there: dict[_FileOnDisk, bool] = {}
            for choose in (_files_needed_for_read, _all_replicas_or_fragments):
                files = {file for chunk in chunks for file in choose(chunk)}
                wait_s = _HEDGE_S + _HEDGE_S_PER_FILE * len(files) if choose is _files_needed_for_read else inf
                with trio.move_on_after(wait_s):
                    await self._look_up_files(files, chunks, there, until)
                chunks = [chunk for chunk in chunks if _is_chunk_lost(chunk, there, if_silent=False)]
            lost |= {(scheme, chunk.chunk_id): _is_chunk_lost(chunk, there, if_silent=True) for chunk in chunks}
        return lost

    async def _look_up_files(
        self, files: set[_FileOnDisk], chunks: list[ListedChunk], there: dict[_FileOnDisk, bool], until: float
    ) -> None:
        """Record in `there` whether each file exists, until all `chunks` have proved readable. The files of a disk that
        does not respond are omitted."""
        by_disk: dict[bytes, list[bytes]] = {}
        for disk_id, file_id in files:
            by_disk.setdefault(disk_id, []).append(file_id)
        if not by_disk:
            return

        async def look_up(node: ChunkClient, ids: list[bytes]) -> None:
            found: Sequence[bool] = [True] * len(ids)
            with trio.move_on_at(until):
                try:
                    found = await node.has_chunks(ids, deadline=until + 1)
                except TrilithError:
                    return
            there.update(((node.disk_id, file_id), has) for file_id, has in zip(ids, found, strict=True))
            if not any(_is_chunk_lost(chunk, there, if_silent=False) for chunk in chunks):
                nursery.cancel_scope.cancel()

        async with open_unwrapping_nursery() as nursery:
            for node in self.nodes.responding_daemons():
                if node.disk_id in by_disk:
                    nursery.start_soon(look_up, node, by_disk[node.disk_id])


async def _collect_chunk_keys(meta: MetaCalls, name: ObjectName, chunk_keys: set[ChunkKey]) -> None:
    with suppress_refused("NoSuchKey", "NoSuchVersion"):
        found = await meta.read(GetObject(name.bucket, name.key, with_holders=False, which=name.which))
        await _collect_chunk_keys_of_version(meta, found.version, chunk_keys)


async def _collect_chunk_keys_of_version(meta: MetaCalls, version: Version, chunk_keys: set[ChunkKey]) -> None:
    with suppress_refused("NoSuchUpload"):
        if isinstance(body := version.body, Parts):
            chunk_keys.update((part.scheme, ref.chunk_id) for part in body.parts for ref in part.chunks)
        elif isinstance(body, AssembledBody):
            numbers = tuple(number for number, _ in body.parts)
            while numbers:
                parts = (
                    await meta.read(GetParts(body.upload_id, numbers[:IDS_PER_QUERY_MAX], with_holders=False))
                ).parts
                chunk_keys.update((part.head.scheme, ref.chunk_id) for part in parts for ref in part.chunks)
                numbers = numbers[len(parts) :]


def _all_replicas_or_fragments(chunk: ListedChunk) -> list[_FileOnDisk]:
    return [(disk_id, file.chunk_id) for file in chunk.files for disk_id in file.holders]


def _files_needed_for_read(chunk: ListedChunk) -> list[_FileOnDisk]:
    return _all_replicas_or_fragments(chunk)[: chunk.scheme.k if isinstance(chunk.scheme, ErasureCoded) else 1]


def _is_chunk_lost(chunk: ListedChunk, there: dict[_FileOnDisk, bool], *, if_silent: bool) -> bool:
    """Return whether too few files of a chunk exist. `if_silent` is assumed for each file that is not in `there`."""
    holders = [[disk for disk in file.holders if there.get((disk, file.chunk_id), if_silent)] for file in chunk.files]
    return chunk_redundancy(chunk.scheme, holders).state == "lost"
