"""Identifies a file by its inode, which a crash or a rename preserves and a copy does not, and by its volume."""

import ctypes
import os
from contextlib import suppress
from pathlib import Path

from metaraft.storage.filesystem import file_system_type

_AT_FDCWD, _STATX_BTIME, _STATX_BYTES, _BTIME = -100, 0x800, 256, slice(80, 92)  # statx(2)


def read_inode_id(file: Path) -> str:
    """Return an id for a file, made of its inode number and, if available, its birth time. Empty if there is no file.

    Inode numbers alone are reused, and the device number may change with each boot. Blocks.
    """
    statx_buffer = ctypes.create_string_buffer(_STATX_BYTES)
    with suppress(AttributeError):  # an old C library has no statx
        ctypes.CDLL(None).statx(_AT_FDCWD, os.fsencode(file), 0, _STATX_BTIME, statx_buffer)
    with suppress(OSError):
        return f"{file.stat().st_ino}.{statx_buffer.raw[_BTIME].hex()}"
    return ""


def read_volume_id(folder: Path) -> int:
    """Return the id of a folder's btrfs subvolume or ZFS dataset, or 0. Other ids may change at each mount."""
    with suppress(OSError):
        return os.statvfs(folder).f_fsid if file_system_type(folder) in ("btrfs", "zfs") else 0
    return 0
