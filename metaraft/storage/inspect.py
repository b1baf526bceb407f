"""Reads a database as a whole, without the state machine: its format, how far it is applied, and all its rows."""

import lmdb
import msgspec

from cluster.errors import Corrupt, Refused
from metaraft.raft.history import Landmark
from metaraft.rows.checksums import SET_HASH_MODULUS, row_hash
from metaraft.rows.lmdb import LmdbReader, checked_rows
from metaraft.rows.schema import APPLIED_KEY, SCHEMA, Kind, Reader

FORMAT_KEY = bytes([Kind.LOCAL]) + b"format"
LANDMARKS_KEY = bytes([Kind.LOCAL]) + b"landmarks"


class Format(msgspec.Struct, frozen=True, array_like=True):
    schema: int
    cluster_id: str


class Bookmark(msgspec.Struct, frozen=True, array_like=True):
    """How far a scrub has come in the file with this `inode`. When the database has `index` and `set_hash`, the `rows`
    below `place` have the sum `total`. The scrub began at `began_ms` (wall clock), and has run for `took_ms`."""

    inode: int
    index: int
    set_hash: bytes
    place: bytes
    rows: int
    total: bytes
    began_ms: int
    took_ms: int


class Applied(msgspec.Struct, frozen=True, array_like=True):
    """The last entry applied. All voters once had the entry `acknowledged`. A scrub last ended at `verified_ms`,
    and a long scrub continues at its `bookmark`."""

    index: int
    set_hash: bytes
    term: int = 0
    acknowledged: int = 0
    verified_ms: int = 0
    bookmark: Bookmark | None = None


class Stored(msgspec.Struct, frozen=True):
    """The cluster of a database, the last entry applied to it (`index`, `term`), and its set hash."""

    cluster_id: str
    index: int
    term: int
    set_hash: bytes


class ScrubResult(msgspec.Struct, frozen=True):
    """The number of replicated rows, and their set hash at `applied`."""

    applied: int
    rows: int
    set_hash: str


_decode_format = msgspec.msgpack.Decoder(Format).decode
_decode_applied = msgspec.msgpack.Decoder(Applied).decode
_decode_landmarks = msgspec.msgpack.Decoder(tuple[str, tuple[Landmark, ...]]).decode


def read_stored(rows: Reader, name: object) -> Stored:
    """Read what a database holds. Raises Refused (WrongStore), Corrupt (RowRot)."""
    row = rows.get(FORMAT_KEY)
    if row is None:
        raise Refused("WrongStore", f"{name} is not a metadata database")
    known = _decode_format(row)
    if known.schema != SCHEMA:
        raise Refused("WrongStore", f"the database in {name} has schema {known.schema}; this program reads {SCHEMA}")
    applied = read_applied(rows)
    return Stored(known.cluster_id, applied.index, applied.term, applied.set_hash)


def check_cluster(rows: Reader, name: object, cluster_id: str) -> Stored:
    """`read_stored` of a database that must belong to this cluster. Raises Refused (WrongStore), Corrupt (RowRot)."""
    stored = read_stored(rows, name)
    if stored.cluster_id != cluster_id:
        raise Refused("WrongStore", f"the database in {name} is of cluster {stored.cluster_id}, not {cluster_id}")
    return stored


def read_applied(rows: Reader) -> Applied:
    """The last entry applied. Raises Corrupt (RowRot)."""
    row = rows.get(APPLIED_KEY)
    if row is None:
        raise Corrupt("RowRot", "the row of the applied index is missing")
    return _decode_applied(row)


def read_landmarks(rows: Reader, cluster_id: str) -> tuple[Landmark, ...]:
    """The stored landmarks. A restored cluster begins a new history, so landmarks that were stored under another
    cluster id are ignored. Raises Corrupt (RowRot)."""
    owner, landmarks = _decode_landmarks(row) if (row := rows.get(LANDMARKS_KEY)) else ("", ())
    return landmarks if owner == cluster_id else ()


def applied_landmarks(rows: Reader, stored: Stored) -> tuple[Landmark, ...]:
    """The stored landmarks, and the last entry applied. Raises Corrupt (RowRot)."""
    return (*read_landmarks(rows, stored.cluster_id), Landmark(stored.index, stored.term))


def walk_rows(txn: "lmdb.Transaction[bytes]") -> ScrubResult:
    """Read all rows, and compare their set hash with the stored one, which alone reveals missing rows. Raises Corrupt
    (RowRot, StoreRot, SetHashWrong)."""
    total = count = 0
    applied = read_applied(LmdbReader(txn))
    for key, stored, _ in checked_rows(txn):
        if key[0] != Kind.LOCAL:
            count += 1
            total += row_hash(key, stored)
    found = hash_bytes(total % SET_HASH_MODULUS)
    if found != applied.set_hash:
        raise wrong_set_hash(applied.index, found, applied.set_hash)
    return ScrubResult(applied.index, count, found.hex())


def wrong_set_hash(index: int, found: bytes, stored: bytes) -> Corrupt:
    return Corrupt("SetHashWrong", f"the rows at index {index} have the set hash {found.hex()}, not {stored.hex()}")


def hash_bytes(set_hash: int) -> bytes:
    return set_hash.to_bytes(16, "big")
