"""Finds the file system and the drive of a folder, to detect folders that share them.

Two processes get equal identifiers only if they run under the same kernel, as the containers of one machine do. The
identifiers change when the machine restarts, so they are never stored.

Partitions and logical volumes count as the drive below them. A device that spans several drives, such as a RAID,
counts as one drive. The name of such a device, and that of an unknown drive, has a form that `cluster.drive_losses`
understands. Virtual disks on common hardware count as different drives, because the kernel cannot see that sharing.

Sources: proc_pid_mountinfo(5), proc_pid_fdinfo(5), sysfs(5).
"""

import errno
import os
import re
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import msgspec

from cluster import btrfs
from cluster.disk import is_on_fuse
from cluster.drive_losses import SPAN_SEPARATOR, UNKNOWN_SUFFIX


class Volume(msgspec.Struct, frozen=True, array_like=True):
    """The names of a file system and of its drive. Both are empty if the system does not reveal them."""

    file_system: str = ""
    drive: str = ""

    @property
    def drive_name(self) -> str:
        """The kernel's name of the drive, such as `sda`. Empty if the file system has no block device."""
        name = self.drive.partition("/")[2].partition(SPAN_SEPARATOR)[0].removesuffix(UNKNOWN_SUFFIX)
        return "" if name[:1].isdigit() else name


class Capacity(msgspec.Struct, frozen=True):
    """The total and free space of a set of disks, counting each of their `file_systems` once."""

    bytes_total: int
    bytes_free: int
    file_systems: int


def volume_of_folder(folder: Path) -> Volume:
    """Return the file system and drive that contain a folder. Blocks; call it in a thread."""
    with suppress(OSError):
        boot, mount_id = Path("/proc/sys/kernel/random/boot_id").read_text("ascii").strip(), _mount_id(folder)
        if (line := _read_mounts().get(mount_id)) is None:  # a chroot does not list its own mount
            device = folder.stat().st_dev
            line = f"0 0 {os.major(device)}:{os.minor(device)} / / rw - unknown none"
        found = volume_of_mount(line, Path("/sys"), btrfs.list_devices(folder) if " - btrfs " in line else ())
        return Volume(f"{boot}/{found.file_system}", f"{boot}/{found.drive}")
    return Volume()


def is_on_spinning_drive(folder: Path) -> bool | None:
    """Return whether a folder is on a spinning drive, or None if that is unknown, as for a pool or a network share.

    The virtual drives of virtio and Xen report themselves as rotational, but never spin down. Blocks; call it in a
    thread.
    """
    if name := volume_of_folder(folder).drive_name:
        with suppress(OSError):
            is_rotational = Path("/sys/block", name, "queue/rotational").read_bytes().strip() == b"1"
            return is_rotational and not name.startswith(("vd", "xvd"))
    return None


def depth_in_file_system(folder: Path) -> int:
    """Return a folder's depth below the root of its file system: 0 for an entire drive, even in a container.

    Raises OSError if the folder cannot be opened. Blocks; call it in a thread.
    """
    return len(path_in_file_system(folder).parts) - 1


def path_in_file_system(folder: Path) -> Path:
    """Return a folder's path from the root of its file system, which a bind mount does not change.

    Raises OSError if the folder cannot be opened. Blocks; call it in a thread.
    """
    fields = describe_mount(folder) or "/ /"  # a chroot does not list its own mount
    root, point = map(unescape_mount_path, fields.split(" "))
    return Path(root, *folder.resolve().parts[len(point.parts) :])


def unescape_mount_path(field: str) -> Path:
    """Return the path in a field of mountinfo or fstab, which have octal escapes for spaces."""
    return Path(re.sub(r"\\([0-7]{3})", lambda code: chr(int(code[1], 8)), field))


def describe_mount(folder: Path) -> str:
    """Describe the mount that contains a folder, as its root within the file system and its mount point.

    Another drive mounted in the same way yields the same text. Raises OSError if the folder cannot be opened. Blocks.
    """
    return " ".join(_read_mounts().get(_mount_id(folder), "").split(" ")[3:5])


def has_file_system_aborted(folder: Path) -> bool:
    """Return whether a folder's file system has shut down after an error, even if it is still mounted `rw`. Blocks."""
    with suppress(OSError):
        device = folder.stat().st_dev
        for fields in map(bytes.split, Path("/proc/self/mountinfo").read_bytes().splitlines()):
            if fields[2] == b"%d:%d" % (os.major(device), os.minor(device)):
                return not {b"abort", b"emergency_ro"}.isdisjoint(fields[-1].split(b","))
    return False


def is_on_tmpfs(folder: Path) -> bool:
    """Return whether a folder is on tmpfs, whose files count against the memory limit. Blocks, and may raise
    OSError."""
    return " - tmpfs " in _read_mounts().get(_mount_id(folder), "")


def serves_cached_reads_without_io(folder: Path) -> bool:
    """Return whether a folder's file system is known to serve cached files without any I/O. Blocks."""
    with suppress(OSError, KeyError):
        return _read_mounts()[_mount_id(folder)].partition(" - ")[2].startswith(("ext4 ", "xfs ", "btrfs ", "f2fs "))
    return False


def describe_missing_durability(folder: Path) -> str:
    """Return why the file system of a folder, or of its nearest existing parent, cannot make writes durable. Return the
    empty string if no such reason is known. Blocks; call it in a thread."""
    with suppress(OSError):
        kind = _file_system_type(next(one for one in (folder, *folder.parents) if os.path.exists(one)))
        if kind in ("fuse.sshfs", "fuse.rclone", "fuse.s3fs", "fuse.gcsfuse", "fuse.goofys", "fuse.geesefs"):
            return (
                f"{folder} is on {kind}, a FUSE file system without atomic and durable renames, so Trilith stores no "
                "data there. Use a local drive"
            )
    return ""


def missing_durability_error(folder: Path) -> OSError | None:
    """Return the error with which a node treats a folder as read-only because its writes would not be durable, or None.
    Blocks."""
    reason = is_on_fuse(folder) and describe_missing_durability(folder)
    return OSError(errno.EROFS, reason) if reason else None


def _file_system_type(folder: Path) -> str:
    return _read_mounts().get(_mount_id(folder), "").partition(" - ")[2].partition(" ")[0]


def is_on_local_file_system(folder: Path) -> bool:
    """Return whether a folder is on a local file system, which only one kernel can mount at a time.

    Raises OSError if the folder cannot be opened. Blocks; call it in a thread.
    """
    return _file_system_type(folder) in (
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
    """Return whether a folder is a mount point. Unlike `os.path.ismount`, this also detects bind mounts.

    Raises OSError if the folder cannot be opened. Blocks; call it in a thread.
    """
    return _mount_id(folder) != _mount_id(folder / "..")


def volume_of_mount(line: str, sysfs: Path, btrfs_devices: Sequence[Path] = ()) -> Volume:
    """Return the volume for a line of mountinfo, with names that are unique only within this machine.

    It uses the line's device number instead of `st_dev`, which differs between the subvolumes of one btrfs.
    """
    number = line.split(" ")[2]
    kind, source, *_ = line.partition(" - ")[2].split(" ")
    if kind == "zfs":  # the datasets of a pool share its free space
        pool = f"zfs:{source.partition('/')[0]}"
        return Volume(pool, pool + UNKNOWN_SUFFIX)
    if kind == "tmpfs":  # it is on no drive at all
        return Volume(number, number)
    devices = sorted(one.resolve() for one in btrfs_devices or _find_block_device(number, source, sysfs))
    drives = sorted({drive for device in devices for drive in _drives_below(device)})
    if len(drives) > 1:
        top = devices[0].name if len(devices) == 1 and not (devices[0] / "partition").exists() else drives[0]
        return Volume(number, top + SPAN_SEPARATOR + "+".join(drives))
    return Volume(number, drives[0] if drives else number + UNKNOWN_SUFFIX)


def _find_block_device(number: str, source: str, sysfs: Path) -> list[Path]:
    """Return the folder in sysfs of a mount's device, if it can be found."""
    devices = [sysfs / "dev/block" / number]
    if source.startswith("/dev/"):  # btrfs and fuseblk report a virtual device number, so also try the source
        devices.append(sysfs / "class/block" / Path(source).resolve().name)
    if found := [device for device in devices if device.exists()]:
        return found[:1]
    # Podman hides /sys/dev, and a container has no /dev/mapper.
    for name, wanted in (("dev", number), ("dm/name", source.removeprefix("/dev/mapper/"))):
        for file in sysfs.glob(f"class/block/*/{name}") if source.startswith("/dev/") else ():
            with suppress(OSError):
                if file.read_text(errors="replace").strip() == wanted:
                    return [file.parents[name.count("/")]]
    return []


def _drives_below(device: Path) -> set[str]:
    """Return the names of the drives that store a block device."""
    device = device.resolve()
    if (device / "partition").exists():
        return _drives_below(device.parent)
    return {drive for lower in device.glob("slaves/*") for drive in _drives_below(lower)} or {device.name}


def _read_mounts() -> dict[str, str]:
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
    """Find a folder's mount id by matching its path, for Linux before 3.15, whose fdinfo has no mount id.

    Returns the empty string if no mount is listed above the folder.
    """
    path, found = folder.resolve(), ""
    mounts = [line.split(" ") for line in _read_mounts().values() if line]
    for ancestor in (*reversed(path.parents), path):
        point = "".join(f"\\{ord(one):03o}" if one in " \t\n\\" else one for one in str(ancestor))
        for number, parent, _, _, its_point, *_ in mounts:
            if its_point == point and found in ("", parent):  # a mount with another parent is hidden by a later mount
                found = number
    return found
