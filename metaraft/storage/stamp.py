"""The file `stamp` in a member's folder: what one process of the member leaves for the next. All functions block.

It names the database's inode, which a crash keeps and a copy does not. Losing the stamp loses no data.
"""

import ctypes
import os
from contextlib import suppress
from pathlib import Path

import msgspec
from blake3 import blake3

from cluster.disk import sync_file, write_file
from cluster.errors import UNDECODABLE, Corrupt
from cluster.limits import MIB
from metaraft.protocol.messages import Mended
from metaraft.rows.checksums import seal, unseal
from metaraft.rows.lmdb import DATA_FILE

FILE = "stamp"

SMALL_BYTES = 32 * MIB
"""Each start verifies all of a database or mirror up to this size (less than a second)."""

_KEY = b"stamp"
_AT_FDCWD, _STATX_BTIME, _STATX_BYTES, _BTIME = -100, 0x800, 256, slice(80, 92)  # statx(2)


class Stop(msgspec.Struct, frozen=True):
    """A clean stop: the journal's last entry, and the database's last entry, size and time. A small one has a hash."""

    last_index: int
    applied: int
    used_bytes: int
    modified_s: int
    digest: bytes


class Stamp(msgspec.Struct, frozen=True):
    """`stop` is None while the member runs, and after a crash. `damage` is what the last process has found, and
    `restarts_s` has the Unix times of such findings since the last clean stop."""

    inode: str = ""
    stop: Stop | None = None
    damage: str = ""
    restarts_s: tuple[float, ...] = ()
    mended: Mended | None = None

    def has_moved(self, folder: Path) -> bool:
        """Whether another file has taken the place of the database that the member has used."""
        return bool(self.inode) and inode_of(database_of(folder)) not in ("", self.inode)


def database_of(folder: Path) -> Path:
    return folder / "store" / DATA_FILE


def read_stamp(folder: Path) -> Stamp:
    """An empty stamp if the file is missing or damaged."""
    with suppress(OSError, Corrupt, *UNDECODABLE):
        return msgspec.msgpack.decode(unseal(_KEY, (folder / FILE).read_bytes()), type=Stamp)
    return Stamp()


def write_stamp(folder: Path, stamp: Stamp) -> None:
    """Write durably. Raises OSError."""
    content = seal(_KEY, msgspec.msgpack.encode(stamp))
    try:
        write_file(folder / FILE, content, 0o600)
    except OSError:  # a full drive still has the block of the old file
        with (folder / FILE).open("r+b", buffering=0) as file:
            file.truncate(file.write(content))
            sync_file(file)


def inode_of(file: Path) -> str:
    """The number of a file's inode, with its time of birth if the system knows that; empty if there is no file. Numbers
    alone repeat, and the device's number may change with each boot."""
    facts = ctypes.create_string_buffer(_STATX_BYTES)
    with suppress(AttributeError):  # an old C library
        ctypes.CDLL(None).statx(_AT_FDCWD, os.fsencode(file), 0, _STATX_BTIME, facts)
    with suppress(OSError):
        return f"{file.stat().st_ino}.{facts.raw[_BTIME].hex()}"
    return ""


def digest_of(file: Path, used_bytes: int) -> bytes:
    """The hash of a small database, which covers the pages that have no checksum; else empty. Raises OSError."""
    if used_bytes > SMALL_BYTES:
        return b""
    with file.open("rb") as opened:
        return blake3(opened.read(used_bytes).ljust(used_bytes, b"\0")).digest()
