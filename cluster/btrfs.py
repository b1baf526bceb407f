"""Reads the facts about a btrfs that statvfs(3) and the mount table omit: its quotas and its devices.

None of this needs a privilege or a file in /dev, so it also works in a container. All functions block.

Sources: btrfs-qgroup(8), "Sysfs interface" in btrfs(5), linux/btrfs.h.
"""

import os
import struct
from contextlib import suppress
from pathlib import Path
lazy from uuid import UUID

from cluster.linux import fcntl

SYSFS = Path("/sys/fs/btrfs")

_FS_INFO, _INO_LOOKUP = 0x8400_941F, 0xD000_9412  # BTRFS_IOC_FS_INFO, BTRFS_IOC_INO_LOOKUP
_SUBVOLUME_ROOT_INODE = 256
_LIMIT_FLAGS = {"referenced": 1, "exclusive": 2}
_RESERVATIONS = ("rsv_data", "rsv_meta_pertrans", "rsv_meta_prealloc")

_qgroup_folders: dict[int, str] = {}  # by the file system id of statvfs, which differs between subvolumes


def read_quota(path: Path, file_system_id: int) -> tuple[int, int] | None:
    """Return the total and the free bytes of the quota of the subvolume that contains a path on btrfs.

    Returns None if the subvolume has no quota of its own, and on Linux before 5.9, which does not show quotas.
    """
    with suppress(OSError, ValueError):
        if (folder := _qgroup_folders.get(file_system_id)) is None:
            name, subvolume = _identify(path)
            folder = _qgroup_folders[file_system_id] = f"{SYSFS}/{name}/qgroups/0_{subvolume}"
        if flags := _read_number(folder, "limit_flags"):
            # Written data counts as reserved until its transaction commits. Reading the reservations first counts such
            # data twice rather than not at all.
            reserved = sum(_read_number(folder, name) for name in _RESERVATIONS)
            limits = {kind: _read_number(folder, f"max_{kind}") for kind, flag in _LIMIT_FLAGS.items() if flags & flag}
            if free := [limit - reserved - _read_number(folder, kind) for kind, limit in limits.items()]:
                return min(limits.values()), max(0, min(free))
    return None


def list_devices(path: Path) -> list[Path]:
    """Return the folders in sysfs of the block devices of the btrfs that contains a path, or none after an error."""
    with suppress(OSError):
        return [*(SYSFS / _identify(path)[0] / "devices").iterdir()]
    return []


def _identify(path: Path) -> tuple[str, int]:
    """Return the UUID of a path's file system, and the id of its subvolume."""
    info, lookup = bytearray(1024), bytearray(struct.pack("QQ4080x", 0, _SUBVOLUME_ROOT_INODE))
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        fcntl.ioctl(descriptor, _FS_INFO, info)
        fcntl.ioctl(descriptor, _INO_LOOKUP, lookup)
    finally:
        os.close(descriptor)
    return str(UUID(bytes=bytes(info[16:32]))), struct.unpack_from("Q", lookup)[0]


def _read_number(folder: str, name: str) -> int:
    descriptor = os.open(f"{folder}/{name}", os.O_RDONLY | os.O_CLOEXEC)
    try:
        return int(os.read(descriptor, 32))
    finally:
        os.close(descriptor)
