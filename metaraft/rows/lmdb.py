"""Stores rows in LMDB. Provides read transactions, and write transactions that keep the hash over all rows (the set
hash) up to date.

Rules:
* Every stored value is verified by its CRC32C before it is used, overwritten or deleted.
* A value of over 2 KB is deleted before a shorter value replaces it, because LMDB would otherwise leak pages.
* LMDB errors are translated to `Corrupt` for a damaged file, and to `OSError` for a failure of the drive.
"""

import contextlib
import errno
import os
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import lmdb

from cluster.errors import Corrupt, Refused
from cluster.limits import GIB, MAP_BYTES_MIN
from cluster.machine import memory_bytes
from metaraft.rows.checksums import (
    SET_HASH_MODULUS,
    append_checksum,
    append_checksum_and_hash,
    row_hash,
    verify_and_strip_checksum,
)

type _Transaction = lmdb.Transaction[bytes]
type _Cursor = lmdb.Cursor[bytes]

LMDB_MAJOR = 1

DATA_FILE = "data.mdb"

_ADDRESS_SPACE_BYTES_MIN = GIB
"""The smallest memory map with which it is worth opening a database that will grow."""

_MAP_BYTES_MAX = 16 * 1024 * GIB
"""The largest map size that is selected automatically. `metaraft.rows.tree` reads page numbers of only 32 bits."""

_READERS_MAX = 8192
"""The maximum number of concurrent read transactions in all processes of a host. Each one in use takes 64 bytes of the
lock table."""

_PRIVATE_READERS_MAX = 126
"""The maximum number of read transactions if the lock table is a file on the drive, which no other process uses. This
is LMDB's default."""

_SHORT_WRITE = -30772
"""The error code MDB_SHORT_WRITE of LMDB 1.0 (lmdb.h): the drive became full after it had accepted part of a write."""

SHRINK_BYTES_MIN = 1800
"""Values up to this size are overwritten in place. A larger value is deleted before a shorter value replaces it,
because LMDB would otherwise leak pages."""

_CORRUPTION_ERRORS = (
    lmdb.CorruptedError,
    lmdb.PageNotFoundError,
    lmdb.InvalidError,
    lmdb.VersionMismatchError,
    lmdb.BadChecksumError,
    lmdb.CursorFullError,
    lmdb.PanicError,
    lmdb.IncompatibleError,
    lmdb.BadDbiError,
    lmdb.BadValsizeError,
)


class MapFull(OSError):
    """A transaction does not fit into LMDB's memory map. As on a full drive, nothing has changed, and a smaller
    transaction may fit."""


@contextlib.contextmanager
def translate_lmdb_errors(path: object) -> Iterator[None]:
    """Convert LMDB errors inside the `with` block to `Corrupt` or OSError."""
    try:
        yield
    except lmdb.Error as error:
        raise convert_lmdb_error(error, path) from error


def convert_lmdb_error(error: lmdb.Error, path: object) -> Corrupt | OSError:
    """Convert an LMDB error to `Corrupt` if the file is damaged, and otherwise to OSError."""
    if isinstance(error, _CORRUPTION_ERRORS):
        return Corrupt("StoreRot", f"the database {path} is damaged: {error}")
    if isinstance(error, lmdb.MapFullError):
        return MapFull(errno.ENOSPC, f"the database {path} is full: limits.map_bytes is reached")
    code = errno.ENOSPC if error.code == _SHORT_WRITE else error.code
    code = code if 0 < code < 4096 else errno.EIO
    return OSError(code, f"{os.strerror(code)}: the database {path}: {error}")


def open_environment(
    directory: Path, map_bytes: int | None, *, create: bool, readahead: bool = True, through: Path | None = None
) -> lmdb.Environment:
    """Open a database for writing, with as much address space as is available, up to `map_bytes`.

    If `through` is given, LMDB opens the files through that folder (`metaraft.rows.lock_table`). Otherwise the database
    is private and temporary. It then has no lock file, whose memory map would raise SIGBUS on a full drive, and it may
    have only one transaction at a time.

    A member turns `readahead` off, because each lookup would otherwise read hundreds of unneeded pages.

    Without `map_bytes`, the map has twice the size of the drive, so that it is still large enough after the drive is
    enlarged. On many ARM boards a process has only 512 GiB of address space, and `ulimit -v` may leave less.

    Raises Refused (NoAddressSpace) if too little address space is left, Corrupt if the file is damaged, and OSError if
    it cannot be opened.
    """
    if map_bytes is None:
        drive_bytes = shutil.disk_usage(directory if directory.exists() else directory.parent).total
        map_bytes = min(max(MAP_BYTES_MIN, 2 * drive_bytes // GIB * GIB), _MAP_BYTES_MAX)
    size = map_bytes
    while True:
        try:
            with translate_lmdb_errors(directory):
                return lmdb.open(
                    str(through or directory),
                    map_size=size,
                    metasync=False,
                    mode=0o600,
                    create=create,
                    lock=through is not None,
                    readahead=readahead,
                    max_spare_txns=4,
                    max_readers=_READERS_MAX if through not in (None, directory) else _PRIVATE_READERS_MAX,
                    lib_version=LMDB_MAJOR,
                )
        except OSError as error:
            if error.errno != errno.ENOMEM:
                raise
            if size <= _ADDRESS_SPACE_BYTES_MIN:
                message = (
                    f"{directory}: this process has less than {size} bytes of address space left for its database"
                    f" (`ulimit -v`; limits.map_bytes is {map_bytes})"
                )
                raise Refused("NoAddressSpace", message, limit={"map_bytes": map_bytes}) from error
            size = max(_ADDRESS_SPACE_BYTES_MIN, size // 2)


def cacheable_database_bytes() -> int:
    """Return the size of the largest database that is expected to stay in the page cache.

    That is a quarter of the memory, because processes, chunks and other members need the rest.
    """
    return memory_bytes() // 4


def open_file_read_only(file: Path, *, readahead: bool = True) -> lmdb.Environment:
    """Open a database file read-only. No other process may change the file. Nothing is written, not even a lock
    file."""
    size = file.stat().st_size
    # Read-ahead in a large file only helps if the file is a compacted copy, whose pages are in key order.
    if file.name == DATA_FILE and size > cacheable_database_bytes():
        readahead = False
    return lmdb.open(
        str(file),
        subdir=False,
        readonly=True,
        lock=False,
        create=False,
        map_size=size,
        readahead=readahead,
        lib_version=LMDB_MAJOR,
    )


def used_bytes(env: lmdb.Environment) -> int:
    """Return how many bytes of the database file have ever been written. The number includes free pages, and never
    shrinks."""
    return int((env.info()["last_pgno"] + 1) * env.stat()["psize"])


def used_tree_page_bytes(rows: lmdb.Environment | lmdb.Transaction[Any]) -> int:
    """Return the size of the pages that hold rows, plus the two header pages. This is the size of a compacted copy."""
    found = rows.stat()
    return int((found["branch_pages"] + found["leaf_pages"] + found["overflow_pages"] + 2) * found["psize"])


def iter_verified_rows(txn: _Transaction, start: bytes = b"") -> Iterator[tuple[bytes, bytes, bytes]]:
    """Yield every row from the key `start` on, as (key, stored bytes, value).

    Each row is also looked up by its key. The lookup detects damage that a scan misses: a damaged page higher in the
    tree can hide a row from lookups. Raises Corrupt if a checksum is wrong (RowRot) or a lookup fails (StoreRot).
    """
    cursor = txn.cursor()
    if not cursor.set_range(start):
        return
    for key, stored in cursor:
        value = verify_and_strip_checksum(key, stored)
        if txn.get(key) != stored:
            raise Corrupt("StoreRot", f"the row {key.hex()} exists, but is not found by its key")
        yield key, stored, value


class LmdbReader:
    """Implements `Reader` on one LMDB transaction."""

    def __init__(self, txn: _Transaction) -> None:
        self._txn = txn
        self._cursor: _Cursor | None = None

    def get(self, key: bytes) -> bytes | None:
        stored = self._txn.get(key)
        return None if stored is None else verify_and_strip_checksum(key, stored)

    def first(self, start: bytes, stop: bytes) -> tuple[bytes, bytes] | None:
        cursor = self._cursor
        if cursor is None:
            cursor = self._cursor = self._txn.cursor()
        if not cursor.set_range(start):
            return None
        key = cursor.key()
        return None if key >= stop else (key, verify_and_strip_checksum(key, cursor.value()))

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        cursor = self._txn.cursor()
        if not cursor.set_range(start):
            return
        for key, stored in cursor:
            if key >= stop:
                return
            yield key, verify_and_strip_checksum(key, stored)


class LmdbRows(LmdbReader):
    """Implements `Rows` on one LMDB write transaction. Every change updates `set_hash`, the hash over all rows."""

    def __init__(self, txn: lmdb.Transaction[Any], set_hash: int) -> None:
        super().__init__(txn)
        self._sum = set_hash
        self._summed = 0  # number of entries of `changes` that are already included in `_sum`
        self.changes: list[tuple[bytes, int]] = []
        """The key of each changed row, with the amount by which the change altered `set_hash`."""

    @property
    def set_hash(self) -> int:
        self._sum += sum([by for _, by in self.changes[self._summed :]])
        self._summed = len(self.changes)
        return self._sum % SET_HASH_MODULUS

    def put(self, key: bytes, value: bytes) -> None:
        stored, by = append_checksum_and_hash(key, value)
        old = self._get(key)
        if old is not None:
            verify_and_strip_checksum(key, old)
            by -= row_hash(key, old)
            if len(old) > SHRINK_BYTES_MIN and len(stored) < len(old):
                self._pop(key)
        self._put(key, stored, is_new=old is None)
        self.changes.append((key, by))

    def insert(self, key: bytes, value: bytes) -> None:
        stored, by = append_checksum_and_hash(key, value)
        new = self._put(key, stored, is_new=True)
        assert new, "an inserted row is new"
        self.changes.append((key, by))

    def delete(self, key: bytes) -> None:
        old = self._pop(key)
        assert old is not None, "a removed row is there"
        verify_and_strip_checksum(key, old)
        self.changes.append((key, -row_hash(key, old)))

    def put_local(self, key: bytes, value: bytes) -> None:
        """Write a LOCAL row. Such a row belongs to this member only, and is not included in `set_hash`."""
        self._put(key, append_checksum(key, value), is_new=False)

    def _get(self, key: bytes) -> bytes | None:
        return self._txn.get(key)

    def _put(self, key: bytes, stored: bytes, *, is_new: bool) -> bool:
        return self._txn.put(key, stored, overwrite=not is_new)

    def _pop(self, key: bytes) -> bytes | None:
        stored: bytes | None = self._txn.pop(key)
        return stored
