"""The file `stamp` in a member's folder, in which one run of the member leaves information for the next run.

The stamp records the database's inode, which a crash preserves and a copy does not. Losing the stamp loses no data. All
functions block.

`tar` and `rsync` read the pages of a running database at different times, which row checksums cannot detect. So a copy
is rebuilt once from its mirror and its journal, whereas the start after a crash need not read a large database. The
copied mirror lacks at most the last second, which the journal supplies (`metaraft.mirror.keeper`).
"""

from contextlib import suppress
from pathlib import Path

import msgspec
from blake3 import blake3

from cluster.disk import sync_file, write_file
from cluster.errors import UNDECODABLE, Corrupt
from cluster.limits import MIB
from metaraft.protocol.messages import Mended
from metaraft.rows.checksums import append_checksum, verify_and_strip_checksum
from metaraft.rows.lmdb import DATA_FILE
from metaraft.storage.inodes import read_inode_id, read_volume_id

FILE = "stamp"

SMALL_DATABASE_BYTES_MAX = 32 * MIB
"""The size up to which a metadata database or its mirror copy is verified completely at each start. That takes less
than a second."""

_KEY = b"stamp"


class CleanStop(msgspec.Struct, frozen=True):
    """The record of a clean stop: the journal's last index, and the database's applied index, size and modification
    time.

    `digest` is the hash of the database file if the file is small, otherwise empty.
    """

    last_index: int
    applied: int
    used_bytes: int
    modified_s: int
    digest: bytes


class Stamp(msgspec.Struct, frozen=True):
    """The information that one run of a member leaves for the next run.

    `stop` is None while the member runs, and after a crash. `damage` describes the damage that the last process has
    found. `restarts_s` has the Unix times at which damage was found since the last clean stop.
    """

    inode: str = ""
    stop: CleanStop | None = None
    damage: str = ""
    restarts_s: tuple[float, ...] = ()
    mended: Mended | None = None
    volume: int = 0

    def was_database_replaced(self, folder: Path) -> bool:
        """Return whether the database file was replaced, for example by a copy, since the member last used it."""
        return bool(self.inode) and read_inode_id(database_file_path(folder)) not in ("", self.inode)

    def is_in_other_volume(self, folder: Path) -> bool:
        """Return whether the folder is in a snapshot or clone of its btrfs or ZFS volume, which keeps the inodes."""
        return bool(self.volume) and read_volume_id(folder) not in (0, self.volume)


def database_file_path(folder: Path) -> Path:
    return folder / "store" / DATA_FILE


def read_stamp(folder: Path) -> Stamp:
    """Read the file `stamp`, which the member's previous run left in its folder. Return an empty `Stamp` if the file is
    missing or damaged."""
    with suppress(OSError, Corrupt, *UNDECODABLE):
        return msgspec.msgpack.decode(verify_and_strip_checksum(_KEY, (folder / FILE).read_bytes()), type=Stamp)
    return Stamp()


def write_stamp(folder: Path, stamp: Stamp) -> None:
    """Durably write the file `stamp`, which holds information for the member's next run. Raises OSError if the drive
    fails."""
    content = append_checksum(_KEY, msgspec.msgpack.encode(stamp))
    try:
        write_file(folder / FILE, content, 0o600)
    except OSError:  # overwrite in place, because on a full drive the old file's block is still available
        with (folder / FILE).open("r+b", buffering=0) as file:
            file.truncate(file.write(content))
            sync_file(file)


def hash_small_database(file: Path, used_bytes: int) -> bytes:
    """Return the hash of a small database file, or empty bytes for a large one. Raises OSError if the read fails.

    The hash covers the entire file, so it also reveals damage to the pages that have no checksum of their own.
    """
    if used_bytes > SMALL_DATABASE_BYTES_MAX:
        return b""
    with file.open("rb") as opened:
        return blake3(opened.read(used_bytes).ljust(used_bytes, b"\0")).digest()
