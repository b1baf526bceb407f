"""`lost-changes.json`, which has the changes to users, keys and policies that a forced promotion has lost.

The status reports them until the owner has confirmed them. All functions block.
"""

from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import msgspec
from blake3 import blake3
from msgspec.structs import replace

from cluster.config import Config
from cluster.disk import write_file
from cluster.errors import UNDECODABLE, Refused
from cluster.host_files import LOST_CHANGES_FILE
from cluster.identity import read_cluster_keys, read_credentials
from cluster.local.sections import lock_file_for_change

CHANGES_MAX = 1000
"""The number of changes that the file has at most. The old primary lists all of them."""

TEXT_CHARACTERS_MAX = 200


class LostChange(NamedTuple):
    """A change, with the index of its entry in the old primary's log. The index is 0 if it has no entry."""

    entry: int
    text: str


UNKNOWN_CHANGES = LostChange(0, "any changes that are no longer in the old primary's log")
MORE_CHANGES = LostChange(0, "additional changes, which the old primary lists when it becomes a standby")
REPLACED_KEYS = LostChange(0, "a replacement of the root key or of the cluster key")


class LostChanges(msgspec.Struct, frozen=True):
    """`keys_hash` is the result of `hash_host_keys` at the promotion."""

    pending: tuple[LostChange, ...] = ()
    confirmed: tuple[LostChange, ...] = ()
    keys_hash: bytes = b""


def read_lost_changes(folder: str | Path) -> LostChanges:
    """Return the record of a cluster folder. A damaged file counts as unknown changes."""
    try:
        return msgspec.json.decode(Path(folder, LOST_CHANGES_FILE).read_bytes(), type=LostChanges)
    except FileNotFoundError:
        return LostChanges()
    except UNDECODABLE:
        return LostChanges((MORE_CHANGES,))


def begin_lost_changes(config: Config, changes: Iterable[LostChange]) -> None:
    """Create the record at a promotion, after the server has adopted the primary's keys."""
    _write(config.base, LostChanges(limit_changes(changes), keys_hash=hash_host_keys(config)))


def add_lost_changes(folder: str | Path, changes: Iterable[LostChange], keys_hash: bytes) -> None:
    """Add the changes that the record does not have yet. `keys_hash` is that of the old primary, or empty.

    Raises Unavailable (ConfigInUse, NotStored), and OSError.
    """

    def add(old: LostChanges) -> LostChanges:
        has_other_keys = keys_hash and old.keys_hash not in (b"", keys_hash)
        new = {*old.pending, *changes, *[REPLACED_KEYS] * bool(has_other_keys)} - {*old.confirmed}
        return replace(old, pending=limit_changes(new))

    _change(folder, add)


def confirm_lost_changes(folder: str | Path, changes: tuple[LostChange, ...]) -> None:
    """Record that the owner has dealt with some changes. Raises like `add_lost_changes`."""

    def confirm(old: LostChanges) -> LostChanges:
        pending = tuple(one for one in old.pending if one not in changes)
        kept = (one for one in changes if one != MORE_CHANGES)
        return replace(old, pending=pending, confirmed=(*old.confirmed, *kept)[-CHANGES_MAX:])

    _change(folder, confirm)


def limit_changes(changes: Iterable[LostChange]) -> tuple[LostChange, ...]:
    """Return the first `CHANGES_MAX` changes in the order of the log, and `MORE_CHANGES` if there are more."""
    found = sorted({LostChange(one.entry, one.text[:TEXT_CHARACTERS_MAX]) for one in changes})
    return tuple(found if len(found) <= CHANGES_MAX else sorted({MORE_CHANGES, *found[: CHANGES_MAX - 1]}))


def hash_host_keys(config: Config) -> bytes:
    """Return a hash of the root key and the cluster key, or empty bytes if they cannot be read."""
    with suppress(Refused):
        root = read_credentials(config.path(config.identity.credentials))
        key = read_cluster_keys(config.path(config.identity.cluster_key)).current
        material = msgspec.msgpack.encode([key, root.access_key, root.secret_key])
        return blake3(material, derive_key_context="trilith 2027 host keys v1").digest(16)
    return b""


def _change(folder: str | Path, change: Callable[[LostChanges], LostChanges]) -> None:
    with lock_file_for_change(Path(folder, f"{LOST_CHANGES_FILE}.lock")):
        if (new := change(old := read_lost_changes(folder))) != old:
            _write(folder, new)


def _write(folder: str | Path, record: LostChanges) -> None:
    write_file(Path(folder, LOST_CHANGES_FILE), msgspec.json.encode(record), 0o600)
