"""Builds a cluster with millions of single-chunk objects within minutes.

One object is stored through the S3 API. The other objects get copies of its rows with their own digests, and their
chunks are written directly into pack files. Each object can therefore be read, checked and deleted as if a client had
stored it. Rows are inserted in random order, because the fill level and the order of the pages determine the cost of
copying the database.
"""

import hashlib
import os
import time
from array import array
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from random import Random

import msgspec
import trio
from awscrt.checksums import crc64nvme
from blake3 import blake3
from msgspec.structs import replace

from chaos.bench.bulk_load import OBJECT_BYTES, BulkLoad, read_first_version
from chaos.harness.processes import ClusterProcesses
from chunkd.protocol.chunk_format import ID_BYTES, chunk_id, hash_block
from chunkd.store.layout import Layout, make_pack_folder
from chunkd.store.pack_format import (
    PAGE_BYTES,
    SALT_BYTES,
    PackId,
    Record,
    encode_entry,
    encode_index,
    encode_record_header,
    record_bytes,
)
from chunkd.store.pack_table import TABLE_ENTRY, Pack, PackTable, table_group_of_chunk
from chunkd.store.pack_writer import PACK_RECORDS_MAX
from chunkd.store.saved_table import save_pack_table
from cluster.config import Config, MirrorConfig
from cluster.disk import Disk
from metaraft.protocol.model import DEFAULT_SPACE, Chunk, Parts, Version
from metaraft.rows.encoding import encode_row
from metaraft.rows.schema import chunk_key, scheme_bytes, version_key, versions_prefix
from metaraft.state.counters import Counters

OLD_DAYS = 100
"""The age that every tenth object is given, so that a lifecycle rule can expire these objects."""

_GROUPS = 16
"""The number of transactions that insert the keys and chunk ids: one for each first hex digit. A transaction over the
entire key range would copy every page of the B-tree."""

_FIRST_PACK = 1000  # higher than the numbers of the packs that the chunk daemons wrote


def object_content(number: int) -> bytes:
    """Return the content of the generated object with this number. Numbers start at 1, because object 0 is stored
    through the S3 API."""
    return b"%0*d" % (OBJECT_BYTES, number)


def object_key(number: int) -> str:
    """Return the 62-byte key of the object with this number. The key order is unrelated to the order of the numbers and
    of the chunk ids."""
    return f"{_md5(object_content(number)).hex()}/{number:025}.jpg"


def has_old_timestamp(number: int) -> bool:
    return number % 10 == 9


async def build_cluster(folder: Path, objects: int, say: Callable[[str], None]) -> None:
    """Create a stopped cluster with three members and three disks, whose default bucket contains `objects` objects."""
    roles = ClusterProcesses(folder)
    limits = replace(roles.config.limits, inline_bytes=0, free_percent_min=0.0)
    roles.configure(config := replace(roles.config, limits=limits, mirror=MirrorConfig(enabled=False)))
    load = await BulkLoad.begin(roles)
    say("writing the chunks into pack files")
    ids = await trio.to_thread.run_sync(_write_packs, config, objects)
    by_key, by_id = [array("I") for _ in range(_GROUPS)], [array("I") for _ in range(_GROUPS)]
    for number in range(1, objects):
        by_key[_md5(object_content(number))[0] >> 4].append(number)
        by_id[ids[number * ID_BYTES] >> 4].append(number)
    for group in range(_GROUPS):
        await trio.to_thread.run_sync(_write_rows, load, by_key[group], by_id[group], ids)
        say(f"wrote {group + 1} of {_GROUPS} parts of the database")
    say("copying the database to the members")
    await trio.to_thread.run_sync(load.install_on_members)
    load.remove()


def _write_packs(config: Config, objects: int) -> bytes:
    """Write all chunks into pack files on every disk, and return the concatenated chunk ids in object order.

    The disks share the files through hard links.
    """
    layouts = [Layout(config.path(node.directory)) for node in config.chunkd]
    for layout in layouts:
        make_pack_folder(Disk(), layout)
    ids = bytearray(ID_BYTES)
    for pack, numbers in _plan_packs(objects):
        data, entries = bytearray(), bytearray()
        for number in numbers:
            hashes = hash_block(content := object_content(number))
            ids += (name := chunk_id(OBJECT_BYTES, hashes))
            record = Record(pack.number, len(data), OBJECT_BYTES, (DEFAULT_SPACE, name))
            data += encode_record_header(pack, record, 0) + hashes + content
            entries += encode_entry(record)
        data += bytes(-len(data) % PAGE_BYTES)
        for suffix, body in (".pack", bytes(data)), (".index", encode_index(pack, len(data), bytes(entries))):
            layouts[0].pack_path(pack, suffix).write_bytes(body)
            for layout in layouts[1:]:
                os.link(layouts[0].pack_path(pack, suffix), layout.pack_path(pack, suffix))
    _save_pack_table(layouts, objects, bytes(ids))
    return bytes(ids)


def _save_pack_table(layouts: Sequence[Layout], objects: int, ids: bytes) -> None:
    """Write each disk's pack table, which maps chunk ids to their positions in the packs.

    Without this file, a chunk daemon would need 20 µs per chunk to rebuild the table from the pack indexes.
    """
    table, size = PackTable(0, time.time), record_bytes(OBJECT_BYTES)
    groups = defaultdict[int, bytearray](bytearray)
    for pack, numbers in _plan_packs(objects):
        table.packs[pack.number] = Pack(pack, layouts[0].pack_path(pack).stat().st_size, size * len(numbers))
        for at, number in enumerate(numbers):
            name = ids[number * ID_BYTES : (number + 1) * ID_BYTES]
            groups[table_group_of_chunk((DEFAULT_SPACE, name))] += TABLE_ENTRY.pack(
                name, pack.number, at * size, OBJECT_BYTES
            )
    while groups:
        group, entries = groups.popitem()
        starts = range(0, len(entries), TABLE_ENTRY.size)
        table.groups[group] = bytearray().join(sorted(entries[at : at + TABLE_ENTRY.size] for at in starts))
    for layout in layouts:
        save_pack_table(Disk(), layout, table)


def _plan_packs(objects: int) -> Iterator[tuple[PackId, range]]:
    """Yield the id of each pack, with the range of object numbers that it stores."""
    for at, first in enumerate(range(1, objects, PACK_RECORDS_MAX)):
        pack = PackId(_FIRST_PACK + at, Random(at).randbytes(SALT_BYTES))
        yield pack, range(first, min(objects, first + PACK_RECORDS_MAX))


def _write_rows(load: BulkLoad, versions: Sequence[int], chunks: Sequence[int], ids: bytes) -> None:
    """Insert the version rows for the object numbers in `versions`, and the chunk rows for the numbers in `chunks`."""
    with load.transaction() as rows:
        counters = Counters(rows)
        bucket, first = read_first_version(counters)
        young, old = (_make_row_template(first, days) for days in (0, OLD_DAYS))
        for number in versions:
            content, revision = object_content(number), counters.next_revision(bucket.space)
            values = {
                b"revision": msgspec.msgpack.encode(revision),
                b"etag": (md5 := _md5(content)).hex().encode(),
                b"md5": md5,
                b"chunk": ids[number * ID_BYTES : (number + 1) * ID_BYTES],
                b"BLAKE3": blake3(content).digest(),
                b"CRC64NVME": crc64nvme(content).to_bytes(8),
            }
            key = versions_prefix(bucket.space, bucket.bucket_id, object_key(number).encode())
            rows.insert(version_key(key, revision), (old if has_old_timestamp(number) else young) % values)
        scheme, chunk = scheme_bytes(bucket.scheme), encode_row(Chunk(OBJECT_BYTES, 1, None, tuple(counters.disks)))
        for number in chunks:
            rows.insert(chunk_key(bucket.space, scheme, ids[number * ID_BYTES : (number + 1) * ID_BYTES]), chunk)
        assert isinstance(first.body, Parts)
        # Also overwrites the chunk row of the object that was stored through the S3 API, because that row may omit a
        # disk that acknowledged the PUT late.
        rows.put(chunk_key(bucket.space, scheme, first.body.parts[0].chunks[0].chunk_id), chunk)
        counters.add_usage(bucket, first.owner, OBJECT_BYTES * len(versions), len(versions))
        counters.flush()


def _make_row_template(version: Version, age_days: int) -> bytes:
    """Return the encoded row of a version as a template for the `%` operator.

    Filling in the template is several times faster than encoding each row.
    """
    assert isinstance(version.body, Parts)
    (part,), revision = version.body.parts, 0x7E57_7E57_7E57_7E57
    row = encode_row(replace(version, revision=revision, created_ms=version.created_ms - age_days * 86_400_000))
    values: dict[str, bytes] = {
        "revision": msgspec.msgpack.encode(revision),
        "etag": version.etag.encode(),
        "md5": part.md5,
        "chunk": part.chunks[0].chunk_id,
    }
    values.update((name, checksum.value) for name, checksum in version.checksums.items())
    row = row.replace(b"%", b"%%")
    for name, value in values.items():
        row = row.replace(value.replace(b"%", b"%%"), b"%%(%b)b" % name.encode())
    return row


def _md5(content: bytes) -> bytes:
    return hashlib.md5(content, usedforsecurity=False).digest()
