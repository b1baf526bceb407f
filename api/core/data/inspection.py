"""Lists the chunks of an object for an administrator, and has the disks verify each replica and fragment.

A replica is reported as intact only if its daemon has read it from the drive during the request. The daemons quarantine
the corrupt replicas that they find, so the steward repairs these. No object key is needed, because a chunk's id is the
hash of its stored bytes.
"""

import re
from collections import defaultdict
from collections.abc import AsyncGenerator, Iterable, Iterator
from contextlib import aclosing

import trio
from msgspec.structs import replace

from api.core.data.chunk_rows import ChunkKey, batches_by_scheme, find_chunks_by_id, read_chunk_rows
from api.core.data.inspection_schema import ChunkEntry, ChunkPage, ReplicaEntry, ReplicaState
from api.core.data.layout import natural_sort_key
from api.core.data.locations import find_replicas
from api.core.data.nodes import Nodes
from api.core.data.segments import Segment, object_gone_error, part_ranges, part_segments, segments_of_range
from api.core.data.space import host_of_disk
from api.runtime.http.version_ids import version_id_of
from chunkd.protocol.messages import InspectedReplica, Verdict
from cluster.errors import Refused, TrilithError, suppress_refused
from cluster.limits import MIB, Timings
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import Metadata
from metaraft.protocol.model import AssembledBody, Disk, ErasureCoded, Parts, UploadedPart, Version
from metaraft.protocol.queries.chunks import ListedChunk
from metaraft.protocol.queries.objects import GetParts

PAGE_BYTES_MAX = 128 * MIB
"""A page ends once its chunks have this many stored bytes, so that a busy hard drive verifies them in a few seconds."""

_PARTS_PER_QUERY = 64

_VERIFICATION_SHARE = 0.5
"""The fraction of the request's remaining time after which the replicas without a result count as unverified."""

_STATES: dict[Verdict, ReplicaState] = {"good": "intact", "bad": "corrupt", "missing": "missing"}

type _Results = dict[tuple[bytes, bytes], InspectedReplica | str]
"""Maps the ids of a disk and of a chunk or fragment to the daemon's result, or to the reason why there is none."""


class ChunkInspector:
    """Lists and verifies the chunks of object versions, one page at a time."""

    def __init__(self, nodes: Nodes, meta: Metadata, timings: Timings) -> None:
        self._nodes = nodes
        self._meta = meta
        self._timings = timings

    async def inspect(self, version: Version, space: int, cursor: str, limit: int, deadline: float) -> ChunkPage:
        """Return up to `limit` chunks of a version, beginning at `cursor`, which is empty for the first page.

        Raises Refused (InvalidCursor) if the cursor is not from this version, Unavailable (ObjectGone) if the version
        was deleted or rewritten meanwhile, and the errors of the metadata client.
        """
        meta, offset = MetaCalls(self._meta, until=deadline), _offset_of_cursor(version, cursor)
        segments: dict[int, Segment] = {}  # by their offsets in the object
        stored_bytes = 0
        async with aclosing(_segments_from_offset(meta, version, offset)) as remaining:
            async for segment in remaining:
                segments[offset] = segment
                offset += segment.length
                stored_bytes += segment.chunk_bytes
                if len(segments) >= limit or stored_bytes >= PAGE_BYTES_MAX:
                    break
        rows = await _read_rows(meta, {(segment.scheme, segment.chunk_id) for segment in segments.values()})
        disks = {disk.disk_id: disk for disk in (await self._nodes.space.read(deadline=deadline)).disks}
        holders = await self._find_holders(rows.values(), space)
        now = trio.current_time()
        results = await self._verify(holders, space, now + _VERIFICATION_SHARE * (deadline - now))
        chunks = [
            _describe_chunk(at, segment, rows[segment.scheme, segment.chunk_id], holders, results, disks)
            for at, segment in segments.items()
        ]
        is_inline = not isinstance(version.body, Parts | AssembledBody)
        following = f"{version.revision}-{offset}" if chunks and offset < version.size else None
        return ChunkPage(
            version_id_of(version), version.size, is_inline, version.encryption is not None, chunks, following
        )

    async def _find_holders(self, rows: Iterable[ListedChunk], space: int) -> dict[bytes, set[bytes]]:
        """Return the disks that store each chunk or fragment, by its id.

        If the metadata lists too few disks, the other disks are queried too, because an upload records its last replica
        only after the response.
        """
        holders = defaultdict[bytes, set[bytes]](set)
        under_replicated: list[bytes] = []
        for row in rows:
            for file in row.files:
                holders[file.chunk_id].update(file.holders)
                if len(file.holders) < _disks_per_file(row):
                    under_replicated.append(file.chunk_id)
        wanted = dict.fromkeys(self._nodes.responding_daemons(), under_replicated)
        found = await find_replicas(wanted, trio.current_time() + self._timings.slow_replica_s, space)
        for disk_id, file_ids in found.items():
            for file_id in file_ids:
                holders[file_id].add(disk_id)
        return holders

    async def _verify(self, holders: dict[bytes, set[bytes]], space: int, deadline: float) -> _Results:
        """Have all disks verify their replicas concurrently."""
        results: _Results = {}
        responding = {node.disk_id: node for node in self._nodes.responding_daemons()}

        async def verify_on_disk(disk_id: bytes, ids: list[bytes]) -> None:
            reason = "the disk is down"
            try:
                while ids and disk_id in responding:
                    found = await responding[disk_id].inspect(ids, deadline=deadline, space=space)
                    results.update({(disk_id, file_id): one for file_id, one in zip(ids, found, strict=False)})
                    del ids[: len(found)]
            except TrilithError as error:
                reason = error.message
            results.update({(disk_id, file_id): reason for file_id in ids})

        async with trio.open_nursery() as nursery:
            for disk_id in set[bytes]().union(*holders.values()):
                nursery.start_soon(verify_on_disk, disk_id, [one for one, on in holders.items() if disk_id in on])
        return results


def _offset_of_cursor(version: Version, cursor: str) -> int:
    """Return the offset in the object at which a page begins. A cursor is the version's revision and that offset."""
    if not cursor:
        return 0
    if (match := re.fullmatch(rf"{version.revision}-([0-9]{{1,20}})", cursor)) and int(match[1]) < version.size:
        return int(match[1])
    raise Refused("InvalidCursor", "the cursor is not from this version; the object may have been overwritten")


async def _segments_from_offset(meta: MetaCalls, version: Version, offset: int) -> AsyncGenerator[Segment]:
    body = version.body
    if isinstance(body, Parts):
        for segment in segments_of_range(body, offset, version.size):
            yield segment
    elif isinstance(body, AssembledBody):
        ranges = part_ranges(body, offset, version.size)
        while numbers := tuple(one.number for one in ranges[:_PARTS_PER_QUERY]):
            parts: tuple[UploadedPart, ...] = ()
            with suppress_refused("NoSuchUpload"):
                parts = (await meta.read(GetParts(body.upload_id, numbers, with_holders=False))).parts
            if not parts:
                raise object_gone_error()
            for part, wanted in zip(parts, ranges, strict=False):
                for segment in part_segments(part.chunks, part.head.scheme, wanted.start, wanted.stop):
                    yield segment
            del ranges[: len(parts)]


async def _read_rows(meta: MetaCalls, keys: set[ChunkKey]) -> dict[ChunkKey, ListedChunk]:
    """Read the metadata row of each chunk. A chunk that the steward has converted meanwhile has another scheme."""
    rows: dict[ChunkKey, ListedChunk] = {}
    for scheme, chunk_ids in batches_by_scheme(keys):
        found = {row.chunk_id: row for row in await read_chunk_rows(meta, scheme, chunk_ids)}
        found |= {row.chunk_id: row for row in await find_chunks_by_id(meta, [*{*chunk_ids} - found.keys()])}
        if not found.keys() >= {*chunk_ids}:
            raise object_gone_error()
        rows |= {(scheme, chunk_id): found[chunk_id] for chunk_id in chunk_ids}
    return rows


def _disks_per_file(row: ListedChunk) -> int:
    """Return how many disks should store the chunk, or each of its fragments."""
    return 1 if row.fragments else row.scheme.disks


def _describe_chunk(
    offset: int,
    segment: Segment,
    row: ListedChunk,
    holders: dict[bytes, set[bytes]],
    results: _Results,
    disks: dict[bytes, Disk],
) -> ChunkEntry:
    replicas: list[ReplicaEntry] = []
    for file, fragment in zip(row.files, _fragment_names(row), strict=True):
        absent = ReplicaEntry("missing", file.size, fragment)
        on_disks = [disks[disk_id] for disk_id in holders[file.chunk_id] if disk_id in disks]
        on_disks.sort(key=lambda disk: natural_sort_key(disk.node))
        replicas += [_describe_replica(absent, disk, results[disk.disk_id, file.chunk_id]) for disk in on_disks]
        replicas += [absent] * (_disks_per_file(row) - len(on_disks))
    coded = f"{row.scheme.k}+{row.scheme.m}" if isinstance(row.scheme, ErasureCoded) else None
    is_compressed = segment.frames is not None
    return ChunkEntry(row.chunk_id.hex(), offset, segment.length, segment.chunk_bytes, is_compressed, coded, replicas)


def _fragment_names(row: ListedChunk) -> Iterator[str | None]:
    if isinstance(row.scheme, ErasureCoded):
        yield from (f"data-{number}" for number in range(1, row.scheme.k + 1))
        yield from (f"parity-{number}" for number in range(1, row.scheme.m + 1))
    else:
        yield None


def _describe_replica(entry: ReplicaEntry, disk: Disk, result: InspectedReplica | str) -> ReplicaEntry:
    entry = replace(entry, disk=disk.node, host=host_of_disk(disk) or "localhost")
    if isinstance(result, str):
        return replace(entry, state="unverified", reason=result)
    if not result.path:
        return replace(entry, state=_STATES[result.verdict])
    file = result.path.decode(errors="replace")
    return replace(entry, state=_STATES[result.verdict], file=file, file_offset=result.offset, packed=result.is_packed)
