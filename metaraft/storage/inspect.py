"""Reads a database directly, without the state machine: its format, its applied index, and all its rows."""

import lmdb
import msgspec

from cluster.errors import Corrupt, Refused
from metaraft.raft.history import Landmark
from metaraft.rows.checksums import SET_HASH_MODULUS, row_hash
from metaraft.rows.lmdb import LmdbReader, iter_verified_rows
from metaraft.rows.schema import APPLIED_KEY, SCHEMA, Kind, Reader

FORMAT_KEY = bytes([Kind.LOCAL]) + b"format"
LANDMARKS_KEY = bytes([Kind.LOCAL]) + b"landmarks"


class DatabaseFormat(msgspec.Struct, frozen=True, array_like=True):
    schema: int
    cluster_id: str


class ScrubBookmark(msgspec.Struct, frozen=True, array_like=True):
    """The saved progress of a scrub of the database file with this `inode`.

    When the database is at `index` with the checksum `set_hash`, there are `rows` rows below the key `place`, and their
    hashes sum to `total`. The scrub began at the wall-clock time `began_ms`, and has run for `took_ms`.
    """

    inode: int
    index: int
    set_hash: bytes
    place: bytes
    rows: int
    total: bytes
    began_ms: int
    took_ms: int


class AppliedRow(msgspec.Struct, frozen=True, array_like=True):
    """The row that records the last applied log entry, along with the member's local bookkeeping.

    `acknowledged` is the index of an entry that all voters have acknowledged. `verified_ms` is when the last scrub
    finished. `bookmark` is where a long scrub continues.
    """

    index: int
    set_hash: bytes
    term: int = 0
    acknowledged: int = 0
    verified_ms: int = 0
    bookmark: ScrubBookmark | None = None


class DatabaseIdentity(msgspec.Struct, frozen=True):
    """The identity of a database's content: its cluster, its last applied entry (`index`, `term`) and its row
    checksum."""

    cluster_id: str
    index: int
    term: int
    set_hash: bytes


class ScrubResult(msgspec.Struct, frozen=True):
    """The result of verifying a database: the number of replicated rows, and their checksum at the index `applied`."""

    applied: int
    rows: int
    set_hash: str


_decode_format = msgspec.msgpack.Decoder(DatabaseFormat).decode
_decode_applied = msgspec.msgpack.Decoder(AppliedRow).decode
_decode_landmarks = msgspec.msgpack.Decoder(tuple[str, tuple[Landmark, ...]]).decode


def read_database_identity(rows: Reader, name: object) -> DatabaseIdentity:
    """Read a database's cluster id, last applied entry and row checksum.

    Raises Refused (WrongStore) if it is not a metadata database of this schema, and Corrupt (RowRot) if a row is
    damaged.
    """
    row = rows.get(FORMAT_KEY)
    if row is None:
        raise Refused("WrongStore", f"{name} is not a metadata database")
    known = _decode_format(row)
    if known.schema != SCHEMA:
        raise Refused(
            "WrongStore",
            f"the database in {name} has schema {known.schema}, but this version of Trilith reads only schema {SCHEMA}",
        )
    applied = read_applied_index_row(rows)
    return DatabaseIdentity(known.cluster_id, applied.index, applied.term, applied.set_hash)


def check_database_cluster_id(rows: Reader, name: object, cluster_id: str) -> DatabaseIdentity:
    """Check that a database belongs to this cluster, and return the result of `read_database_identity`.

    Raises Refused (WrongStore) if it does not, and Corrupt (RowRot) if a row is damaged.
    """
    stored = read_database_identity(rows, name)
    if stored.cluster_id != cluster_id:
        raise Refused(
            "WrongStore", f"the database in {name} belongs to cluster {stored.cluster_id}, not to cluster {cluster_id}"
        )
    return stored


def read_applied_index_row(rows: Reader) -> AppliedRow:
    """Read the row that records the last applied log entry. Raises Corrupt (RowRot) if it is missing or damaged."""
    row = rows.get(APPLIED_KEY)
    if row is None:
        raise Corrupt("RowRot", "the database is missing the row that records its last applied log entry")
    return _decode_applied(row)


def read_entry_fingerprints(rows: Reader, cluster_id: str) -> tuple[Landmark, ...]:
    """Read the stored landmarks (fingerprints of log entries). Raises Corrupt (RowRot) if their row is damaged.

    A restored cluster begins a new Raft log, so landmarks that were stored under another cluster id are ignored.
    """
    owner, landmarks = _decode_landmarks(row) if (row := rows.get(LANDMARKS_KEY)) else ("", ())
    return landmarks if owner == cluster_id else ()


def read_fingerprints_including_last_applied(rows: Reader, stored: DatabaseIdentity) -> tuple[Landmark, ...]:
    """Return the stored landmarks (fingerprints of log entries), followed by one for the last applied entry.

    Raises Corrupt (RowRot) if their row is damaged.
    """
    return (*read_entry_fingerprints(rows, stored.cluster_id), Landmark(stored.index, stored.term))


def verify_all_rows(txn: lmdb.Transaction[bytes]) -> ScrubResult:
    """Read all rows, and compare their combined checksum with the stored one. Only that comparison reveals missing
    rows.

    Raises Corrupt if a row (RowRot), a page (StoreRot) or the combined checksum (SetHashWrong) is wrong.
    """
    total = count = 0
    applied = read_applied_index_row(LmdbReader(txn))
    for key, stored, _ in iter_verified_rows(txn):
        if key[0] != Kind.LOCAL:
            count += 1
            total += row_hash(key, stored)
    found = set_hash_to_bytes(total % SET_HASH_MODULUS)
    if found != applied.set_hash:
        raise set_hash_mismatch_error(applied.index, found, applied.set_hash)
    return ScrubResult(applied.index, count, found.hex())


def set_hash_mismatch_error(index: int, found: bytes, stored: bytes) -> Corrupt:
    return Corrupt(
        "SetHashWrong", f"the checksum of all rows at log index {index} is {found.hex()}, but should be {stored.hex()}"
    )


def set_hash_to_bytes(set_hash: int) -> bytes:
    return set_hash.to_bytes(16, "big")
