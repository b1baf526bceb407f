"""Counts the objects in a metadata backup file that a set of disks can and cannot serve, while no daemon is running.

All functions block. Rows and disks are compared one prefix of the chunk ids at a time. Only directories and the indexes
of packs are read, and a pack itself if it has no index. The ids from packs and the missing chunks go into temporary
files, so memory does not grow with their number.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing, suppress
from enum import IntEnum
from itertools import batched, chain, groupby
from pathlib import Path

import lmdb
import msgspec

from api.operator.admin.check.consistency import LISTED_MAX
from api.operator.admin.check.trace import listed_version_id, object_identity
from chunkd.store import layout
from chunkd.store.contents import State, replicas_in_pack
from chunkd.store.pack_reader import pack_ids
from chunkd.store.seen_revisions import ChunkName
from cluster.disk import Disk
from cluster.limits import Limits
from metaraft.protocol.model import DEFAULT_SPACE, DeleteMarker, ErasureCoded, Scheme
from metaraft.protocol.queries.chunks import ChunkReferences
from metaraft.query.chunks import all_chunk_references
from metaraft.rows.lmdb import LmdbReader, open_environment, translate_lmdb_errors
from metaraft.rows.lookups import (
    all_disks,
    decode_chunk,
    decode_stripe,
    decode_version,
    rows_with_prefix,
    schemes_with_chunk_rows,
)
from metaraft.rows.schema import CHUNK_ID_BYTES, Kind, Reader, chunk_key, scheme_bytes, space_key, stripe_key
from metaraft.snapshot.snapshot_file import open_snapshot

_IDS_PER_BATCH = 100_000


class _ChunkSource(IntEnum):
    """Where a chunk can be read from, the best source first."""

    HERE = 0
    BACKUP = 1
    OTHER_DISKS = 2
    NOWHERE = 3


class UnreadableObject(msgspec.Struct, frozen=True):
    """An object version or upload that the given disks cannot serve.

    `content` says where its data is: "backup", "other_disks" or "nowhere".
    """

    bucket: str
    key: str
    version_id: str
    upload_id: str
    content: str


class ObjectCounts(msgspec.Struct):
    """How many objects the given disks can and cannot serve.

    `objects` counts all versions and uploads. `unreadable` counts the unreadable ones by the location of their content
    and by bucket, and `named` lists the first of them. `unknown_files` counts the chunks on the disks that the metadata
    does not list.
    """

    objects: int
    unreadable: dict[str, Counter[str]] = {}
    named: list[UnreadableObject] = []
    unknown_files: int = 0

    @property
    def readable(self) -> int:
        return self.objects - sum(counts.total() for counts in self.unreadable.values())


def count_readable_objects(
    file: Path, disks: Mapping[str, Path], in_backup: Iterable[bytes], work: Path
) -> ObjectCounts:
    """Count the objects in the metadata `file` that the disks can and cannot serve.

    `disks` maps disk ids to folders, `in_backup` yields the chunk ids of a full backup, and `work` is a temporary
    folder to create.
    """
    work.mkdir()
    with (
        open_snapshot(file) as txn,
        translate_lmdb_errors(work),
        closing(open_environment(work, Limits().map_bytes, create=True)) as env,
    ):
        census = ObjectCounts(_count_objects(rows := LmdbReader(txn)))
        census.unknown_files = _record_missing_chunks(rows, disks, env, work)
        if not env.stat()["entries"]:
            return census
        for chunk_ids in batched(in_backup, _IDS_PER_BATCH, strict=False):
            with env.begin(write=True) as missing:
                for chunk_id in chunk_ids:
                    missing.put(b"b" + chunk_id, b"")
        with env.begin() as missing:
            for _, group in groupby(all_chunk_references(rows, DEFAULT_SPACE), object_identity):
                first, *_ = parts = [*group]
                where = max(
                    _best_source_of_chunk(rows, missing, one.scheme, chunk_id)
                    for one in parts
                    for chunk_id in one.chunk_ids
                )
                if where != _ChunkSource.HERE:
                    _record_unreadable_object(census, first, where.name.lower())
    return census


def _record_unreadable_object(census: ObjectCounts, one: ChunkReferences, content: str) -> None:
    counts = census.unreadable.setdefault(content, Counter())
    counts[one.bucket] += 1
    if len(census.named) < LISTED_MAX or counts[one.bucket] == 1:
        census.named.append(UnreadableObject(one.bucket, one.key, listed_version_id(one), one.upload_id.hex(), content))


def _count_objects(rows: Reader) -> int:
    versions = (
        row for kind in (Kind.VERSION, Kind.PAST) for _, row in rows_with_prefix(rows, space_key(DEFAULT_SPACE, kind))
    )
    uploads = sum(1 for _ in rows_with_prefix(rows, space_key(DEFAULT_SPACE, Kind.UPLOAD)))
    return uploads + sum(not isinstance(decode_version(row).body, DeleteMarker) for row in versions)


def _record_missing_chunks(rows: Reader, disks: Mapping[str, Path], env: lmdb.Environment, work: Path) -> int:
    """Record in `env`, for each chunk that the given disks lack, whether another disk may have it.

    Returns the number of chunks on the disks that have no metadata row.
    """
    others = {one.disk_id for one in all_disks(rows) if one.state != "removed" and one.disk_id.hex() not in disks}
    layouts, schemes = [*map(layout.Layout, disks.values())], schemes_with_chunk_rows(rows, DEFAULT_SPACE)
    by_prefix, unknown = _ChunkIdsByPrefix(work, chain.from_iterable(map(_packed_or_trashed_replicas, layouts))), 0
    for first_byte in range(256):
        rowless = by_prefix.read("live", first_byte)
        for one in layouts:
            with suppress(OSError):  # chunks that cannot be listed count as missing
                rowless.update(layout.chunk_ids(Disk(), one, DEFAULT_SPACE, first_byte))
        here = rowless | by_prefix.read("trashed", first_byte)  # adopting a disk also restores the chunks in its trash
        with env.begin(write=True) as missing:
            for scheme in schemes:
                for key, row in rows_with_prefix(rows, chunk_key(DEFAULT_SPACE, scheme, bytes([first_byte]))):
                    rowless.discard(chunk_id := key[-CHUNK_ID_BYTES:])
                    if chunk_id not in here:
                        is_lost = others.isdisjoint(decode_chunk(row).holders)
                        missing.put(key, bytes([_ChunkSource.NOWHERE if is_lost else _ChunkSource.OTHER_DISKS]))
        unknown += len(rowless)
    return unknown


def _packed_or_trashed_replicas(folder: layout.Layout) -> Iterator[tuple[State, ChunkName]]:
    """Yield the replicas that a disk stores in packs or in its trash. Replicas that cannot be read count as missing."""
    for name in filter(
        None, (layout.parse_trash_or_quarantine_file_name(file.name) for file in folder.trash.glob("*/*"))
    ):
        yield "trashed", name
    with suppress(OSError):
        for pack in pack_ids(Disk(), folder):
            with suppress(OSError):
                yield from ((one.state, one.name) for one in replicas_in_pack(Disk(), folder, pack))


class _ChunkIdsByPrefix:
    """Sorts chunk ids into temporary files, one for each combination of a chunk's state and the first byte of its
    id."""

    def __init__(self, work: Path, replicas: Iterable[tuple[State, ChunkName]]) -> None:
        self._work = work
        for some in batched(replicas, _IDS_PER_BATCH, strict=False):
            groups = defaultdict[tuple[State, int], bytearray](bytearray)
            for state, (_, chunk_id) in some:
                groups[state, chunk_id[0]] += chunk_id
            for group, ids in groups.items():
                with self._file(*group).open("ab") as file:
                    file.write(ids)

    def read(self, state: State, first_byte: int) -> set[bytes]:
        ids = file.read_bytes() if (file := self._file(state, first_byte)).exists() else b""
        return {ids[at : at + CHUNK_ID_BYTES] for at in range(0, len(ids), CHUNK_ID_BYTES)}

    def _file(self, state: State, first_byte: int) -> Path:
        return self._work / f"{state}-{first_byte}"


def _best_source_of_chunk(
    rows: Reader, missing: lmdb.Transaction[bytes], scheme: Scheme, chunk_id: bytes
) -> _ChunkSource:
    in_key, files, needed = scheme_bytes(scheme), [chunk_id], 1
    if isinstance(scheme, ErasureCoded):
        stripe = rows.get(stripe_key(DEFAULT_SPACE, in_key, chunk_id))
        assert stripe is not None, "a referenced stripe must have a metadata row"
        files, needed = [*decode_stripe(stripe).fragments], scheme.k
    sources = sorted(int.from_bytes(missing.get(chunk_key(DEFAULT_SPACE, in_key, one)) or b"") for one in files)
    return (
        _ChunkSource.BACKUP
        if sources[needed - 1] and missing.get(b"b" + chunk_id) is not None
        else _ChunkSource(sources[needed - 1])
    )
