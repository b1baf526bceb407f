"""The backup file: a cluster's metadata at one index of its log. The file contains everything needed to verify it.

    the database, a file of LMDB | setup, if any | footer of 4,096 bytes

    setup  = zeros up to a multiple of 4,096 | keys, if any | `cluster.local.setup` | its length u32 | "TRILSETU"
    keys   = the cluster keys, wrapped by the backup password | their length u32 | "TRILKEYS"
    footer = "TRILSNAP" | format u32 | length u32 | that many bytes of JSON (`Manifest`) | zeros | BLAKE3 of all this

All numbers are big-endian. The manifest is at the end, so that LMDB can open the database in place, without space for a
second copy. LMDB ignores what follows its pages, so the setup (the host's settings) counts as part of the database, and
earlier releases can read the file too. In a mirror, log entries follow the footer (`metaraft.mirror.reader`).

A file is used only after every byte has been verified: the footer against its own BLAKE3, the database against the
BLAKE3 in the manifest, each row against its checksum, and all rows against the set hash.
A file with an unknown format, an unknown row schema or a higher feature level is refused.
"""

import heapq
import os
import struct
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path

import msgspec
from blake3 import blake3

from cluster.disk import sync_file
from cluster.errors import UNDECODABLE, Corrupt, Refused
from cluster.feature_level import LEVEL
from cluster.limits import MIB
from metaraft.journal.records import HEADER_BYTES, decode_header
from metaraft.protocol.clock import TOLERANCE_MS
from metaraft.protocol.iam.model import AccessKey
from metaraft.protocol.model import DEFAULT_SPACE, Disk
from metaraft.protocol.named_keys import NamedKey
from metaraft.rows.lmdb import LmdbReader
from metaraft.rows.lookups import all_disks
from metaraft.rows.named_keys import iter_named_keys_with_uses
from metaraft.rows.schema import SCHEMA, STATE_KEY, Kind, Reader, Space, State, prefix_range_end, space_key
from metaraft.snapshot.row_sums import ProgressCallback, verify_and_sum_rows
from metaraft.snapshot.snapshot_file import SnapshotInfo, open_snapshot
from metaraft.storage.inspect import read_database_identity, set_hash_mismatch_error, set_hash_to_bytes

FORMAT = 1
"""The version of the backup file format. Files of other versions are refused."""

FOOTER_BYTES = 4096

_MAGIC = b"TRILSNAP"
_HEAD = struct.Struct(">8sII")
_SETUP_MAGIC = b"TRILSETU"
_KEYS_MAGIC = b"TRILKEYS"
_SETUP_END = struct.Struct(">I8s")
_LMDB_META = struct.Struct("=48xI92xQ")  # extracts the page size and the last page number (mdb.c of LMDB 1.0: MDB_meta)
_HASH_BYTES = 32
_TEXT_BYTES_MAX = FOOTER_BYTES - _HEAD.size - _HASH_BYTES
_PIECE_BYTES = MIB

_decode_state = msgspec.msgpack.Decoder(State).decode
_decode_space = msgspec.msgpack.Decoder(Space).decode
_decode_key = msgspec.msgpack.Decoder(AccessKey).decode


class Manifest(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True, kw_only=True):
    """Describes a backup: the rows of cluster `cluster_id` after the log entry `index` of `term` was applied.

    `revision` is the newest revision of the default space (deduplication namespace). `size` and `blake3` (hex) describe
    the database file. `rows` is the number of replicated rows, and `set_hash` (hex) is their checksum. `version` is the
    version of Trilith that wrote the file. From level 7 on, `date_offset_ms` is how far the cluster's date was from
    its state time, which stays ahead after a wrong clock.
    """

    cluster_id: str
    index: int
    term: int
    revision: int
    state_time_ms: int
    level: int
    schema: int
    set_hash: str
    rows: int
    size: int
    blake3: str
    version: str
    date_offset_ms: int = 0

    @property
    def date_ms(self) -> int:
        """The date of the saved state."""
        return self.state_time_ms + self.date_offset_ms


def sort_backups[T](backups: Iterable[T], manifest_of: Callable[[T], Manifest], now_ms: int) -> list[T]:
    """Return backups in the order in which they were made, even if a clock was wrong.

    State time orders the backups of one cluster. It stays ahead after a wrong clock, so only dates can order those of
    different clusters. A backup with a date in the future directly follows its predecessor.
    """

    def date_ms(backup: T) -> int:
        return found if (found := manifest_of(backup).date_ms) <= now_ms + TOLERANCE_MS else 0

    by_cluster: dict[str, list[T]] = {}
    for backup in sorted(backups, key=lambda one: (manifest_of(one).state_time_ms, manifest_of(one).index)):
        by_cluster.setdefault(manifest_of(backup).cluster_id, []).append(backup)
    return [*heapq.merge(*by_cluster.values(), key=date_ms)]


class BackupContents(msgspec.Struct, frozen=True):
    """A summary of what a backup contains: the number of rows of each kind, the disks, the access keys and the named
    keys."""

    kinds: dict[str, int]
    disks: tuple[Disk, ...]
    access_keys: tuple[AccessKey, ...]
    named_keys: tuple[NamedKey, ...]


def encode_footer(manifest: Manifest) -> bytes:
    text = msgspec.json.encode(manifest)
    assert len(text) <= _TEXT_BYTES_MAX, "the manifest must fit in the footer"
    body = (_HEAD.pack(_MAGIC, FORMAT, len(text)) + text).ljust(FOOTER_BYTES - _HASH_BYTES, b"\0")
    return body + blake3(body).digest()


def decode_footer(footer: bytes, name: object) -> Manifest:
    """Decode the manifest in a backup file's footer. `name` identifies the file in error messages.

    Raises Refused if the file is not a backup (NotASnapshot) or has another format (SnapshotFormat), and Corrupt
    (SnapshotDamaged) if the footer is damaged.
    """
    if len(footer) != FOOTER_BYTES or not footer.startswith(_MAGIC):
        raise Refused("NotASnapshot", f"{name} is not a snapshot of a cluster's metadata, or it is truncated")
    _, version, length = _HEAD.unpack_from(footer)
    if version != FORMAT:
        raise Refused(
            "SnapshotFormat",
            f"{name} has backup format {version}, but this version of Trilith reads only format {FORMAT}",
        )
    body, found = footer[:-_HASH_BYTES], footer[-_HASH_BYTES:]
    if blake3(body).digest() != found or length > _TEXT_BYTES_MAX:
        raise _backup_damaged_error(name, "the checksum of its footer is wrong")
    try:
        return msgspec.json.decode(body[_HEAD.size : _HEAD.size + length], type=Manifest)
    except UNDECODABLE as error:
        raise _backup_damaged_error(name, f"its manifest cannot be decoded: {error}") from error


def read_manifest(file: Path) -> Manifest:
    """Read a backup file's manifest, without verifying the rest of the file.

    Raises Refused if the file is not a backup (NotASnapshot) or this version cannot read it (SnapshotFormat), Corrupt
    (SnapshotDamaged) if its footer or size is wrong, and OSError if the drive fails.
    """
    with file.open("rb") as source:
        size = find_mirror_log_offset(source.fileno()) or os.fstat(source.fileno()).st_size
        source.seek(max(0, size - FOOTER_BYTES))
        manifest = decode_footer(source.read(FOOTER_BYTES), file)
    if size != manifest.size + FOOTER_BYTES:
        raise _backup_damaged_error(file, f"it has {size} bytes, not {manifest.size + FOOTER_BYTES}")
    if manifest.schema != SCHEMA:
        raise Refused(
            "SnapshotFormat",
            f"{file} has database schema {manifest.schema}, but this version of Trilith reads only schema {SCHEMA}",
        )
    if manifest.level > LEVEL:
        raise Refused(
            "SnapshotFormat",
            f"{file} has feature level {manifest.level}, but this version of Trilith supports only levels up to "
            f"{LEVEL}",
        )
    return manifest


def find_mirror_log_offset(descriptor: int) -> int:
    """Return the offset at which a mirror's log begins in an open backup file, or 0 if the file has no log.

    Raises OSError if the file cannot be read.
    """
    with suppress(struct.error):
        page_bytes, _ = _LMDB_META.unpack(os.pread(descriptor, _LMDB_META.size, 0))
        _, last_page = _LMDB_META.unpack(os.pread(descriptor, _LMDB_META.size, page_bytes))
        offset: int = (last_page + 1) * page_bytes + FOOTER_BYTES
        if offset + HEADER_BYTES <= os.fstat(descriptor).st_size:
            has_footer = os.pread(descriptor, len(_MAGIC), offset - FOOTER_BYTES) == _MAGIC
            if has_footer or decode_header(os.pread(descriptor, HEADER_BYTES, offset)) is not None:
                return offset
    return 0


def encode_host_settings_section(packed: bytes, wrapped_keys: bytes = b"") -> bytes:
    """Encode the section of a backup file that follows the database and holds the host's settings."""
    keys = wrapped_keys and wrapped_keys + _SETUP_END.pack(len(wrapped_keys), _KEYS_MAGIC)
    data = keys + packed + _SETUP_END.pack(len(packed), _SETUP_MAGIC)
    return bytes(-len(data) % FOOTER_BYTES) + data


def read_packed_host_settings(file: Path) -> bytes:
    """Return the encoded settings of the host from a backup file, or empty bytes if it has none.

    Raises the same errors as `read_manifest`.
    """
    return _read_section(file, read_manifest(file).size, _SETUP_MAGIC)


def read_wrapped_cluster_keys(file: Path) -> bytes:
    """Return the wrapped cluster keys in a backup file, or empty bytes if it has none.

    Raises the same errors as `read_manifest`.
    """
    packed = read_packed_host_settings(file)
    return packed and _read_section(file, read_manifest(file).size - _SETUP_END.size - len(packed), _KEYS_MAGIC)


def _read_section(file: Path, stop: int, wanted: bytes) -> bytes:
    end = stop - _SETUP_END.size
    with file.open("rb") as source:
        length, magic = _SETUP_END.unpack(os.pread(source.fileno(), _SETUP_END.size, end))
        return os.pread(source.fileno(), length, end - length) if magic == wanted and length < end else b""


def verify_database_hash(
    file: Path, manifest: Manifest, on_bytes: ProgressCallback, sink: Callable[[memoryview], object]
) -> None:
    """Read the database in a backup file, pass each piece to `sink`, and check the BLAKE3 against the manifest. Blocks.

    Raises Corrupt after the last piece if the hash is wrong, and OSError if the drive fails.
    """
    hasher, left = blake3(), manifest.size
    buffer = memoryview(bytearray(_PIECE_BYTES))
    with file.open("rb", buffering=0) as source:
        while left:
            size = source.readinto(buffer[: min(left, _PIECE_BYTES)])
            if not size:
                raise _backup_damaged_error(file, f"it is truncated by {left} bytes")
            piece = buffer[:size]
            hasher.update(piece)
            sink(piece)
            on_bytes(size)
            left -= size
    if hasher.hexdigest() != manifest.blake3:
        raise _backup_damaged_error(file, f"its BLAKE3 hash is {hasher.hexdigest()}, not {manifest.blake3}")


def finalize_backup_file(
    file: Path, snapshot: SnapshotInfo, version: str, on_bytes: ProgressCallback = int
) -> Manifest:
    """Turn an already hashed snapshot into a backup file: verify its rows, append the footer and sync the file. Blocks.

    Raises Corrupt (SnapshotDamaged) if the rows are at another log entry than `snapshot`, and the errors of
    `verify_rows_and_summarize`.
    """
    found, _ = verify_rows_and_summarize(file, snapshot.size, version, on_bytes)
    if (found.cluster_id, found.index, found.term) != (snapshot.cluster_id, snapshot.index, snapshot.term):
        raise _backup_damaged_error(
            file, f"it ends at log entry {found.index} of term {found.term}, not at entry {snapshot.index}"
        )
    manifest = msgspec.structs.replace(found, blake3=snapshot.blake3)
    with file.open("r+b") as target:
        target.seek(snapshot.size)
        target.write(encode_footer(manifest))
        sync_file(target)
        # Drops the file from the page cache, so that the next verification reads the disk.
        os.posix_fadvise(target.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    return manifest


def verify_rows_and_summarize(
    file: Path, size: int, version: str, on_bytes: ProgressCallback = int
) -> tuple[Manifest, BackupContents]:
    """Verify the rows of the database in the first `size` bytes of a file, and return its manifest and contents.
    Blocks.

    The manifest has no BLAKE3 yet. `on_bytes` gets the progress. Raises Corrupt (RowRot, StoreRot, SetHashWrong) if the
    rows are damaged, and Refused (WrongStore) if the file is not a metadata database of this schema.
    """
    sums, keys = verify_and_sum_rows(file, on_bytes), bytes([Kind.ACCESS_KEY])
    with open_snapshot(file) as txn:
        rows = LmdbReader(txn)
        stored = read_database_identity(rows, file)
        if (found := set_hash_to_bytes(sums.set_hash)) != stored.set_hash:
            raise set_hash_mismatch_error(stored.index, found, stored.set_hash)
        access_keys = tuple(_decode_key(value) for _, value in rows.scan(keys, prefix_range_end(keys)))
        disks = tuple(all_disks(rows))
        named_keys = tuple(
            one.key_with_needed_versions
            for one in iter_named_keys_with_uses(rows)
            if one.key_with_needed_versions is not None
        )
        state = _decode_state(_get_required_row(rows, STATE_KEY))
        space = _decode_space(_get_required_row(rows, space_key(DEFAULT_SPACE)))
    manifest = Manifest(
        cluster_id=stored.cluster_id,
        index=stored.index,
        term=stored.term,
        revision=space.revision,
        state_time_ms=state.state_time_ms,
        level=state.level,
        schema=SCHEMA,
        set_hash=found.hex(),
        rows=sum(sums.kinds.values()),
        size=size,
        blake3="",
        version=version,
        date_offset_ms=state.date_ms - state.state_time_ms if state.level >= 7 else 0,
    )
    names = {Kind(kind).name.lower(): count for kind, count in sorted(sums.kinds.items())}
    return manifest, BackupContents(names, disks, access_keys, named_keys)


def verify_backup_file(
    file: Path, on_bytes: ProgressCallback = int, before_rows: Callable[[], object] = int
) -> tuple[Manifest, BackupContents]:
    """Verify every byte of a backup file and then every row in it, and return its manifest and contents. Blocks.

    `on_bytes` gets progress that adds up to the file's size in each of the two steps. Raises Refused (NotASnapshot,
    SnapshotFormat) if this version cannot read the file, Corrupt (SnapshotDamaged, RowRot, StoreRot, SetHashWrong) if
    it is damaged, and OSError if the drive fails.
    """
    manifest = read_manifest(file)
    verify_database_hash(file, manifest, on_bytes, lambda _piece: None)
    before_rows()
    found, contents = verify_rows_and_summarize(file, manifest.size, manifest.version, on_bytes)
    if msgspec.structs.replace(found, blake3=manifest.blake3) != manifest:
        raise _backup_damaged_error(file, "its rows do not match its manifest")
    return manifest, contents


def _get_required_row(rows: Reader, key: bytes) -> bytes:
    row = rows.get(key)
    if row is None:
        raise Corrupt("StoreRot", f"the database is missing the required row {key.hex()}")
    return row


def _backup_damaged_error(name: object, what: str) -> Corrupt:
    return Corrupt("SnapshotDamaged", f"{name} is corrupt: {what}")
