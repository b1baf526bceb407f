"""Finds the file system and the drive that hold a folder, so that folders which share them can be recognized.

Two processes get equal names only if they run under one kernel, as containers of one machine do. The names change when
the machine restarts, so they are never stored.

Partitions and logical volumes count as the drive below them. A device that spans several drives, such as a RAID or a
ZFS pool, counts as one drive. What the kernel cannot see is not found: virtual disks or network shares on common
hardware count as different drives.

Sources: proc_pid_mountinfo(5), proc_pid_fdinfo(5), sysfs(5).
"""

import os
from contextlib import suppress
from pathlib import Path

import msgspec


class Volume(msgspec.Struct, frozen=True, array_like=True):
    """The names of a file system and of its drive. Both are empty if the system does not reveal them."""

    file_system: str = ""
    drive: str = ""

    @property
    def drive_name(self) -> str:
        """The drive as its machine calls it, such as `sda`. Empty if the file system has no block device."""
        name = self.drive.partition("/")[2]
        return "" if name[:1].isdigit() else name


class Capacity(msgspec.Struct, frozen=True):
    """The space of some disks, with each of their `file_systems` counted once."""

    bytes_total: int
    bytes_free: int
    file_systems: int


def volume_of(folder: Path) -> Volume:
    """The volume that holds a folder. Blocking."""
    with suppress(OSError, KeyError):
        boot = Path("/proc/sys/kernel/random/boot_id").read_text("ascii").strip()
        found = volume_of_mount(_mounts()[_mount_id(folder)], Path("/sys"))
        return Volume(f"{boot}/{found.file_system}", f"{boot}/{found.drive}")
    return Volume()


def rotates(folder: Path) -> bool | None:
    """Whether the drive of a folder spins. None if the kernel does not say, as for a pool or a share. The virtual
    drives of virtio and Xen call themselves rotational, but never stop. Blocking."""
    if name := volume_of(folder).drive_name:
        with suppress(OSError):
            is_rotational = Path("/sys/block", name, "queue/rotational").read_bytes().strip() == b"1"
            return is_rotational and not name.startswith(("vd", "xvd"))
    return None


def depth_of(folder: Path) -> int:
    """How many folders lie between the root of a file system and this one: 0 for a whole drive, also in a container.
    Blocking. Raises OSError."""
    with suppress(KeyError):  # a chroot does not list its own mount
        root, point = _mounts()[_mount_id(folder)].split(" ")[3:5]
        return len(Path(root).parts) - 1 + len(folder.resolve().parts) - len(Path(point).parts)
    return len(folder.parts) - 1


def mount_of(folder: Path) -> str:
    """Which folder of a file system is mounted where, to hold this folder. Another drive in that place gives the same
    text. Blocking. Raises OSError."""
    return " ".join(_mounts().get(_mount_id(folder), "").split(" ")[3:5])


def has_aborted(folder: Path) -> bool:
    """Whether the file system has stopped after an error. It may still be mounted `rw`. Blocking."""
    with suppress(OSError):
        device = folder.stat().st_dev
        for fields in map(bytes.split, Path("/proc/self/mountinfo").read_bytes().splitlines()):
            if fields[2] == b"%d:%d" % (os.major(device), os.minor(device)):
                return not {b"abort", b"emergency_ro"}.isdisjoint(fields[-1].split(b","))
    return False


def is_in_memory(folder: Path) -> bool:
    """Whether the files of a folder count against the memory limit. Blocking. Raises OSError."""
    return " - tmpfs " in _mounts().get(_mount_id(folder), "")


def has_local_cache(folder: Path) -> bool:
    """Whether the file system is known to open and read cached files without a drive or a server. Blocking."""
    with suppress(OSError, KeyError):
        return _mounts()[_mount_id(folder)].partition(" - ")[2].startswith(("ext4 ", "xfs ", "btrfs ", "f2fs "))
    return False


def is_on_own_drive(folder: Path) -> bool:
    """Whether the file system is of a kind that only one kernel can have mounted. Blocking. Raises OSError."""
    kind = _mounts().get(_mount_id(folder), "").partition(" - ")[2].partition(" ")[0]
    return kind in (
        "ext2",
        "ext3",
        "ext4",
        "xfs",
        "btrfs",
        "bcachefs",
        "f2fs",
        "zfs",
        "exfat",
        "vfat",
        "ntfs3",
        "tmpfs",
    )


def is_mount_point(folder: Path) -> bool:
    """Unlike `os.path.ismount`, this knows bind mounts. Blocking. Raises OSError."""
    return _mount_id(folder) != _mount_id(folder / "..")


def volume_of_mount(line: str, sysfs: Path) -> Volume:
    """The volume in a line of mountinfo, named within this machine.

    The line's device number is used and not `st_dev`, which differs between the subvolumes of one btrfs.
    """
    number = line.split(" ")[2]
    kind, source, *_ = line.partition(" - ")[2].split(" ")
    if kind == "zfs":  # the datasets of a pool share its free space
        pool = f"zfs:{source.partition('/')[0]}"
        return Volume(pool, pool)
    devices = [sysfs / "dev/block" / number]
    if source.startswith("/dev/"):  # the number of a btrfs is not that of a device
        devices.append(sysfs / "class/block" / Path(source).resolve().name)
    return Volume(number, next((_drive(device) for device in devices if device.exists()), number))


def _drive(device: Path) -> str:
    """The name of the one drive below a block device. If there are several drives, the name of the device itself."""
    device = device.resolve()
    if (device / "partition").exists():
        return _drive(device.parent)
    below = {_drive(lower) for lower in device.glob("slaves/*")}
    return below.pop() if len(below) == 1 else device.name


def _mounts() -> dict[str, str]:
    lines = Path("/proc/self/mountinfo").read_text(errors="replace").split("\n")
    return {line.partition(" ")[0]: line for line in lines}


def _mount_id(folder: Path) -> str:
    fd = os.open(folder, os.O_PATH | os.O_CLOEXEC)
    try:
        lines = Path(f"/proc/self/fdinfo/{fd}").read_text("ascii").splitlines()
    finally:
        os.close(fd)
    return next((line.split()[1] for line in lines if line.startswith("mnt_id:")), "") or _mount_id_by_path(folder)


def _mount_id_by_path(folder: Path) -> str:
    """For Linux before 3.15, whose fdinfo names no mount. Empty if no mount is listed above the folder."""
    path, found = folder.resolve(), ""
    mounts = [line.split(" ") for line in _mounts().values() if line]
    for place in (*reversed(path.parents), path):
        point = "".join(f"\\{ord(one):03o}" if one in " \t\n\\" else one for one in str(place))
        for number, parent, _, _, its_point, *_ in mounts:
            if its_point == point and found in ("", parent):  # with another parent, a later mount hides it
                found = number
    return found
