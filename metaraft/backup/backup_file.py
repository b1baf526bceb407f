"""The backup file: the metadata of a cluster at one index of its log. The file has all that is needed to verify it.

    the database, a file of LMDB | setup, if any | footer of 4,096 bytes

    setup  = zeros up to a multiple of 4,096 | `cluster.local.setup` | its length u32 | "TRILSETU"
    footer = "TRILSNAP" | format u32 | length u32 | that many bytes of JSON (`Manifest`) | zeros | BLAKE3 of all this

All numbers are big-endian. The manifest is at the end, so that LMDB can open the database in place, without space for a
second copy. LMDB ignores what follows its pages, so the setup counts as part of the database, and earlier releases read
the file too. In a mirror, log entries follow the footer (`metaraft.mirror.reader`).

A file is used only after every byte was verified: the footer against its own BLAKE3, the database against the BLAKE3 in
the manifest, each row against its checksum, and all rows against the set hash.
"""

import os
import struct
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import msgspec
from blake3 import blake3

from cluster.disk import sync_file
from cluster.errors import UNDECODABLE, Corrupt, Refused
from cluster.limits import MIB
from metaraft.journal.records import HEADER_BYTES, decode_header
from metaraft.protocol.iam.model import AccessKey
from metaraft.protocol.model import DEFAULT_SPACE, Disk
from metaraft.protocol.named_keys import NamedKey
from metaraft.rows.lmdb import LmdbReader
from metaraft.rows.lookups import disks_of
from metaraft.rows.named_keys import listed_keys
from metaraft.rows.schema import LEVEL, SCHEMA, STATE_KEY, Kind, Reader, Space, State, space_key, successor
from metaraft.snapshot.row_sums import OnBytes, sum_rows
from metaraft.snapshot.snapshot_file import SnapshotInfo, open_snapshot
from metaraft.storage.inspect import hash_bytes, read_stored, wrong_set_hash

FORMAT = 1
"""Version of this format; other versions are refused."""

FOOTER_BYTES = 4096

_MAGIC = b"TRILSNAP"
_HEAD = struct.Struct(">8sII")
_SETUP_MAGIC = b"TRILSETU"
_SETUP_END = struct.Struct(">I8s")
_LMDB_META = struct.Struct("=48xI92xQ")  # the page size and the last page (mdb.c of LMDB 1.0: MDB_meta)
_HASH_BYTES = 32
_TEXT_BYTES_MAX = FOOTER_BYTES - _HEAD.size - _HASH_BYTES
_PIECE_BYTES = 4 * MIB

_decode_state = msgspec.msgpack.Decoder(State).decode
_decode_space = msgspec.msgpack.Decoder(Space).decode
_decode_key = msgspec.msgpack.Decoder(AccessKey).decode


class Manifest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Describes a backup: the rows of cluster `cluster_id` after the log entry `index` of `term` was applied.

    `revision` is the newest revision of the default space. `size` and `blake3` (hex) describe the database. `rows` and
    `set_hash` (hex) describe all replicated rows. `version` is the version of the program that wrote the file.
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


class Contents(msgspec.Struct, frozen=True):
    """The number of rows of each kind, the disks, and the users' access keys."""

    kinds: dict[str, int]
    disks: tuple[Disk, ...]
    access_keys: tuple[AccessKey, ...]
    named_keys: tuple[NamedKey, ...]


def encode_footer(manifest: Manifest) -> bytes:
    text = msgspec.json.encode(manifest)
    assert len(text) <= _TEXT_BYTES_MAX, "a manifest has a dozen short values"
    body = (_HEAD.pack(_MAGIC, FORMAT, len(text)) + text).ljust(FOOTER_BYTES - _HASH_BYTES, b"\0")
    return body + blake3(body).digest()


def decode_footer(footer: bytes, name: object) -> Manifest:
    """The manifest in a footer. Raises Refused (NotASnapshot, SnapshotFormat), Corrupt (SnapshotDamaged)."""
    if len(footer) != FOOTER_BYTES or not footer.startswith(_MAGIC):
        raise Refused("NotASnapshot", f"{name} is not a snapshot of a cluster's metadata, or its end is missing")
    _, version, length = _HEAD.unpack_from(footer)
    if version != FORMAT:
        raise Refused("SnapshotFormat", f"{name} has format {version}; this program reads {FORMAT}")
    body, found = footer[:-_HASH_BYTES], footer[-_HASH_BYTES:]
    if blake3(body).digest() != found or length > _TEXT_BYTES_MAX:
        raise _damaged(name, "the checksum of its footer is wrong")
    try:
        return msgspec.json.decode(body[_HEAD.size : _HEAD.size + length], type=Manifest)
    except UNDECODABLE as error:
        raise _damaged(name, f"its manifest cannot be decoded: {error}") from error


def read_manifest(file: Path) -> Manifest:
    """Read the manifest only. Raises as `decode_footer`; OSError."""
    with file.open("rb") as source:
        size = log_offset(source.fileno()) or os.fstat(source.fileno()).st_size
        source.seek(max(0, size - FOOTER_BYTES))
        manifest = decode_footer(source.read(FOOTER_BYTES), file)
    if size != manifest.size + FOOTER_BYTES:
        raise _damaged(file, f"it has {size} bytes, not {manifest.size + FOOTER_BYTES}")
    if manifest.schema != SCHEMA:
        raise Refused("SnapshotFormat", f"{file} has rows of schema {manifest.schema}; this program reads {SCHEMA}")
    if manifest.level > LEVEL:
        raise Refused("SnapshotFormat", f"{file} is of level {manifest.level}; this program knows up to {LEVEL}")
    return manifest


def log_offset(descriptor: int) -> int:
    """Where the log entries of a mirror begin in a file; 0 if it has none. Raises OSError."""
    with suppress(struct.error):
        page_bytes, _ = _LMDB_META.unpack(os.pread(descriptor, _LMDB_META.size, 0))
        _, last_page = _LMDB_META.unpack(os.pread(descriptor, _LMDB_META.size, page_bytes))
        offset: int = (last_page + 1) * page_bytes + FOOTER_BYTES
        if offset + HEADER_BYTES <= os.fstat(descriptor).st_size:
            has_footer = os.pread(descriptor, len(_MAGIC), offset - FOOTER_BYTES) == _MAGIC
            if has_footer or decode_header(os.pread(descriptor, HEADER_BYTES, offset)) is not None:
                return offset
    return 0


def encode_setup(packed: bytes) -> bytes:
    """What follows the database in a file with this setup."""
    data = packed + _SETUP_END.pack(len(packed), _SETUP_MAGIC)
    return bytes(-len(data) % FOOTER_BYTES) + data


def read_setup(file: Path) -> bytes:
    """The packed setup in a file, or no bytes. Raises as `read_manifest`."""
    end = read_manifest(file).size - _SETUP_END.size
    with file.open("rb") as source:
        length, magic = _SETUP_END.unpack(os.pread(source.fileno(), _SETUP_END.size, end))
        return os.pread(source.fileno(), length, end - length) if magic == _SETUP_MAGIC and length < end else b""


def check_bytes(file: Path, manifest: Manifest, on_bytes: OnBytes, sink: Callable[[memoryview], object]) -> None:
    """Read the database, pass it to `sink`, and compare its BLAKE3. Blocking. Raises Corrupt after the last piece;
    OSError."""
    hasher, left = blake3(), manifest.size
    buffer = memoryview(bytearray(_PIECE_BYTES))
    with file.open("rb", buffering=0) as source:
        while left:
            size = source.readinto(buffer[: min(left, _PIECE_BYTES)])
            if not size:
                raise _damaged(file, f"it ends {left} bytes early")
            piece = buffer[:size]
            hasher.update(piece)
            sink(piece)
            on_bytes(size)
            left -= size
    if hasher.hexdigest() != manifest.blake3:
        raise _damaged(file, f"its BLAKE3 is {hasher.hexdigest()}, not {manifest.blake3}")


def finish(file: Path, snapshot: SnapshotInfo, version: str, on_bytes: OnBytes = int) -> Manifest:
    """Verify the rows of the already hashed snapshot in `file`, append the footer, and sync the file. Blocking. Raises
    the errors of `describe`, and Corrupt (SnapshotDamaged) if the rows end at another entry than the snapshot."""
    found, _ = describe(file, snapshot.size, version, on_bytes)
    if (found.cluster_id, found.index, found.term) != (snapshot.cluster_id, snapshot.index, snapshot.term):
        raise _damaged(file, f"it ends at entry {found.index} of term {found.term}, not at {snapshot.index}")
    manifest = msgspec.structs.replace(found, blake3=snapshot.blake3)
    with file.open("r+b") as target:
        target.seek(snapshot.size)
        target.write(encode_footer(manifest))
        sync_file(target)
        os.posix_fadvise(target.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)  # the next read comes from the disk
    return manifest


def describe(file: Path, size: int, version: str, on_bytes: OnBytes = int) -> tuple[Manifest, Contents]:
    """Verify the rows of the database in the first `size` bytes of a file, and report their share of the file. The
    manifest has no BLAKE3 yet. Blocking. Raises Corrupt (RowRot, StoreRot, SetHashWrong), Refused (WrongStore)."""
    sums, keys = sum_rows(file, on_bytes), bytes([Kind.ACCESS_KEY])
    with open_snapshot(file) as txn:
        rows = LmdbReader(txn)
        stored = read_stored(rows, file)
        if (found := hash_bytes(sums.set_hash)) != stored.set_hash:
            raise wrong_set_hash(stored.index, found, stored.set_hash)
        access_keys = tuple(_decode_key(value) for _, value in rows.scan(keys, successor(keys)))
        disks = tuple(disks_of(rows))
        named_keys = tuple(one.needed for one in listed_keys(rows) if one.needed is not None)
        state = _decode_state(_get(rows, STATE_KEY))
        space = _decode_space(_get(rows, space_key(DEFAULT_SPACE)))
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
    )
    names = {Kind(kind).name.lower(): count for kind, count in sorted(sums.kinds.items())}
    return manifest, Contents(names, disks, access_keys, named_keys)


def verify(file: Path, on_bytes: OnBytes = int, before_rows: Callable[[], object] = int) -> tuple[Manifest, Contents]:
    """Verify every byte of a file and then every row in it; `on_bytes` counts the file's size in both steps. Blocking.
    Raises Refused (NotASnapshot, SnapshotFormat), Corrupt (SnapshotDamaged, RowRot, StoreRot, SetHashWrong), OSError.
    """
    manifest = read_manifest(file)
    check_bytes(file, manifest, on_bytes, lambda _piece: None)
    before_rows()
    found, contents = describe(file, manifest.size, manifest.version, on_bytes)
    if msgspec.structs.replace(found, blake3=manifest.blake3) != manifest:
        raise _damaged(file, "its rows do not match its manifest")
    return manifest, contents


def _get(rows: Reader, key: bytes) -> bytes:
    row = rows.get(key)
    if row is None:
        raise Corrupt("StoreRot", f"the row {key.hex()}, which every cluster has, is missing")
    return row


def _damaged(name: object, what: str) -> Corrupt:
    return Corrupt("SnapshotDamaged", f"{name} is corrupt: {what}")
