"""Whether the file system of a member can write preallocated space later, on a full disk.

Copy-on-write file systems (btrfs, ZFS) need new space for each write, also into a file that was allocated: on a full
disk the journal fails, and LMDB's map gets SIGBUS. On btrfs a folder can be marked so that its files are written in
place (`chattr +C`), but only before they are created. Source: btrfs(5), ioctl_iflags(2), mountinfo in proc(5).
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

_SERVED = ("nfs", "cifs", "smb", "9p", "fuse")

_UNKNOWN = (*_SERVED, "overlay")
"""Prefixes of file systems that do not reveal how the disk below them writes."""


def type_of(folder: Path) -> str:
    """The type of the file system of a folder, as mount(8) names it; empty if unknown."""
    best, found = -1, ""
    real = os.path.realpath(folder)
    try:
        lines = _MOUNTS.read_text(errors="surrogateescape").splitlines()
    except OSError:
        return ""
    for line in lines:
        before, _, after = line.partition(" - ")
        point = _unescaped(before.split(" ")[4])
        # Of two mounts at one point the later one is visible.
        if len(point) >= best and os.path.commonpath([real, point]) == point:
            best, found = len(point), after.split(" ")[0]
    return found


def has_server(folder: Path) -> bool:
    """Whether a process or another host serves the folder's file system, which hangs whenever that server does."""
    return type_of(folder).startswith(_SERVED)


def write_in_place(folder: Path) -> None:
    """Turn off copy-on-write for new files in a folder. Does nothing unless it is on btrfs."""
    if type_of(folder) == "btrfs":
        _change(folder, _NO_COPY_ON_WRITE)


def unsafe_when_full(folder: Path) -> str:
    """Why a member with its files in this folder may crash when the disk is full; empty if it does not."""
    kind = type_of(folder)
    if kind == "btrfs" and _change(folder, 0) & _NO_COPY_ON_WRITE:
        return ""
    if kind in _COPY_ON_WRITE:
        return f"{kind} is copy-on-write, and needs free space for each write"
    if kind.startswith(_UNKNOWN):
        return f"on {kind} it is unknown whether preallocated space can be written"
    return ""


def _change(folder: Path, flags: int) -> int:
    """Add flags to those of a folder; returns the previous ones. Raises OSError."""
    handle = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        (before,) = _FLAGS.unpack(fcntl.ioctl(handle, _GET_FLAGS, bytes(_FLAGS.size)))
        if before | flags != before:
            fcntl.ioctl(handle, _SET_FLAGS, _FLAGS.pack(before | flags))
        return int(before)
    finally:
        os.close(handle)


def _unescaped(text: str) -> str:
    """Decode a path of mountinfo, where white space and backslashes are octal."""
    return _OCTAL.sub(lambda match: chr(int(match[1], 8)), text)
