"""Determines whether a member's file system can still write to preallocated space once the disk is full.

Copy-on-write file systems (btrfs, ZFS) need new space for each write, even into a preallocated file. On a full disk,
the journal then fails, and LMDB's map gets SIGBUS. On btrfs, a folder can be marked so that its files are written in
place (`chattr +C`), but only before the files are created. Source: btrfs(5), ioctl_iflags(2), mountinfo in proc(5).
"""

import os
import re
import struct
from pathlib import Path

from cluster.linux import fcntl

_MOUNTS = Path("/proc/self/mountinfo")
_GET_FLAGS, _SET_FLAGS = 0x8008_6601, 0x4008_6602  # FS_IOC_GETFLAGS, FS_IOC_SETFLAGS
_NO_COPY_ON_WRITE = 0x0080_0000  # FS_NOCOW_FL
_FLAGS = struct.Struct("l")
_OCTAL = re.compile(r"\\([0-7]{3})")

_COPY_ON_WRITE = frozenset({"btrfs", "zfs", "bcachefs"})

_NETWORK_OR_FUSE = ("nfs", "cifs", "smb", "9p", "fuse")

_OPAQUE_FILE_SYSTEMS = (*_NETWORK_OR_FUSE, "overlay")
"""The name prefixes of file systems that hide whether the underlying storage is copy-on-write."""


def file_system_type(folder: Path) -> str:
    """Return the type of a folder's file system, as mount(8) shows it, or the empty string if it is unknown."""
    best, found = -1, ""
    real = os.path.realpath(folder)
    try:
        lines = _MOUNTS.read_text(errors="surrogateescape").splitlines()
    except OSError:
        return ""
    for line in lines:
        before, _, after = line.partition(" - ")
        point = _unescape_mount_path(before.split(" ")[4])
        # If two file systems are mounted at the same point, the later one is visible.
        if len(point) >= best and os.path.commonpath([real, point]) == point:
            best, found = len(point), after.split(" ")[0]
    return found


def is_network_or_fuse(folder: Path) -> bool:
    """Return whether the folder is on a network or FUSE file system, which hangs whenever its server does."""
    return file_system_type(folder).startswith(_NETWORK_OR_FUSE)


def disable_copy_on_write(folder: Path) -> None:
    """Turn off copy-on-write for new files in a folder. Does nothing unless the folder is on btrfs."""
    if file_system_type(folder) == "btrfs":
        _add_inode_flags(folder, _NO_COPY_ON_WRITE)


def describe_full_disk_risk(folder: Path) -> str:
    """Return the reason why a member in this folder may crash when the disk is full, or the empty string if it is
    safe."""
    kind = file_system_type(folder)
    if kind == "btrfs" and _add_inode_flags(folder, 0) & _NO_COPY_ON_WRITE:
        return ""
    if kind in _COPY_ON_WRITE:
        return f"{kind} is copy-on-write, and needs free space for each write"
    if kind.startswith(_OPAQUE_FILE_SYSTEMS):
        return f"{kind} does not guarantee that preallocated space can be written on a full disk"
    return ""


def _add_inode_flags(folder: Path, flags: int) -> int:
    """Add inode flags (as with chattr) to a folder, and return its previous flags. Raises OSError if the ioctl
    fails."""
    handle = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        (before,) = _FLAGS.unpack(fcntl.ioctl(handle, _GET_FLAGS, bytes(_FLAGS.size)))
        if before | flags != before:
            fcntl.ioctl(handle, _SET_FLAGS, _FLAGS.pack(before | flags))
        return int(before)
    finally:
        os.close(handle)


def _unescape_mount_path(text: str) -> str:
    """Decode a path from /proc/self/mountinfo, in which white space and backslashes are escaped as octal."""
    return _OCTAL.sub(lambda match: chr(int(match[1], 8)), text)
