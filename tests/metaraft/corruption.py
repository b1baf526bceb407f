"""Corrupts databases for tests: alters rows without the program, and flips their bits."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import lmdb
import msgspec

from cluster.limits import MIB
from metaraft.rows.checksums import append_checksum, verify_and_strip_checksum
from metaraft.rows.lmdb import DATA_FILE, LMDB_MAJOR, LmdbRows
from metaraft.rows.schema import APPLIED_KEY, STATE_KEY, State
from metaraft.storage.page_tracker import save_checksums_of_copy


def alter_row(store: Path, key: bytes, change: Callable[[bytes], bytes]) -> None:
    """Give a row of a closed database other content with a valid checksum, which no read of it can detect."""
    with writing(store) as txn:
        txn.put(key, append_checksum(key, change(verify_and_strip_checksum(key, _get(txn, key)))))


def flip_row(store: Path, key: bytes) -> None:
    """Give a row of a closed database other content under its old checksum."""
    with writing(store) as txn:
        stored = _get(txn, key)
        txn.put(key, stored[:-1] + bytes([stored[-1] ^ 1]))


def miscount_users(store: Path) -> None:
    """The effect of a command that was applied differently here: a row of other content, and a set hash that includes
    it."""
    with writing(store) as txn:
        state = msgspec.msgpack.decode(verify_and_strip_checksum(STATE_KEY, _get(txn, STATE_KEY)), type=State)
        state.users += 1
        index, set_hash, *others = msgspec.msgpack.decode(
            verify_and_strip_checksum(APPLIED_KEY, _get(txn, APPLIED_KEY))
        )
        rows = LmdbRows(txn, int.from_bytes(set_hash, "big"))
        rows.put(STATE_KEY, msgspec.msgpack.encode(state))
        rows.put_local(APPLIED_KEY, msgspec.msgpack.encode([index, rows.set_hash.to_bytes(16, "big"), *others]))


@contextmanager
def writing(store: Path) -> Iterator[lmdb.Transaction[bytes]]:
    """A write transaction of LMDB itself on a closed database. The pages get matching checksums, as after a fault
    in the member's memory."""
    opened = lmdb.open(str(store), map_size=64 * MIB, lib_version=LMDB_MAJOR, create=False)
    with opened as env, env.begin(write=True) as txn:
        yield txn
    save_checksums_of_copy(store / DATA_FILE)


def _get(txn: lmdb.Transaction[bytes], key: bytes) -> bytes:
    stored = txn.get(key)
    assert stored is not None
    return stored
