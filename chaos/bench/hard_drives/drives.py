"""Emulated hard drives with a real file system. Each drive is a loop device on a file that `emulator.c` serves."""

import os
import subprocess
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import astuple, dataclass
from functools import partial
from pathlib import Path
from typing import Self

import msgspec

from chaos.harness.programs import run_program
from cluster.errors import Refused
from cluster.limits import MIB
from cluster.linux import fcntl

FILE_SYSTEMS = {"ext4": ("-E", "nodiscard,assume_storage_prezeroed=1"), "xfs": ("-K",)}
"""The options of each `mkfs`. They keep ext4 from initializing its inode tables during a measurement."""

_DRIVE_GIB = 32
_DEVICE_SETTINGS = {
    "queue/rotational": 1,
    "queue/scheduler": "mq-deadline",
    "queue/max_sectors_kb": 1024,
    "queue/wbt_lat_usec": 75_000,
    "queue/read_ahead_kb": 128,
    "bdi/max_bytes": 512 * MIB,
    "bdi/strict_limit": 1,
}
"""Linux's settings for a SATA hard drive, and about as many dirty pages as it allows on a machine with 4 GB."""

_FUSE, _LOOP_CONTROL = Path("/dev/fuse"), Path("/dev/loop-control")
_LOOP_CTL_ADD, _LOOP_CTL_REMOVE = 0x4C80, 0x4C81  # loop(4)
_LOOP_NUMBERS = range(1000, 2000)
_RELEASE_S = 60

# A step that Ctrl-C interrupted could leave a device or a mount that nothing removes.
_run = partial(run_program, is_interruptible=False)


@dataclass(frozen=True)
class DriveWork:
    """The work of one or more drives. `busy_s` is the modelled time of seeks, rotation and transfers."""

    busy_s: float
    flushes: int
    seeks: int
    read_bytes: int
    written_bytes: int

    @classmethod
    def total(cls, parts: Iterable[Self]) -> Self:
        """Add up the work of several drives."""
        return cls(*map(sum, zip(*map(astuple, parts), strict=True)))

    def __sub__(self, earlier: Self) -> Self:
        return type(self)(*(now - then for now, then in zip(astuple(self), astuple(earlier), strict=True)))


@dataclass(frozen=True)
class Drive:
    """An emulated drive, whose file system is mounted at `folder`."""

    folder: Path
    device: Path
    control: Path

    def work(self) -> DriveWork:
        """Return all work of the drive so far."""
        return msgspec.json.decode(self.control.read_bytes(), type=DriveWork)

    def set_delays(self, enabled: bool) -> None:
        """Turn the timing model on or off. Turning it off also ends a stall."""
        self.control.write_text(f"delays {enabled:d}")

    def stall(self, seconds: float) -> None:
        """Put the drive to sleep, so that it needs `seconds` to wake up for its next command."""
        self.control.write_text(f"stall {seconds}")

    def sync(self) -> None:
        """Write the file system's dirty pages to the drive."""
        _run("sync", "--file-system", self.folder)

    def evict_buffers(self) -> None:
        """Evict the file system's own blocks, such as inode tables, from the page cache."""
        _run("blockdev", "--flushbufs", self.device)

    def mount(self) -> None:
        """Mount the file system."""
        _run("mount", self.device, self.folder)

    def unmount(self) -> None:
        """Unmount the file system, if it is mounted."""
        if self.folder.is_mount():
            _retry_while_busy(lambda: _run("umount", self.folder))


def prepare_emulator(folder: Path) -> Path:
    """Compile the emulator into `folder`, and return its path. Raises Refused if this machine cannot run it.

    Also moves the calling thread into a new mount namespace, so that no other program can keep a drive in use.
    """
    if os.geteuid() != 0:
        raise Refused("NoEmulatedDrives", "emulated hard drives need mounts and loop devices; run this command as root")
    for device, module in ((_FUSE, "fuse"), (_LOOP_CONTROL, "loop")):
        if not device.exists():
            raise Refused(
                "NoEmulatedDrives",
                f"emulated hard drives need {device}; run `modprobe {module}`, or use a privileged container",
            )
    try:
        flags = _run("pkg-config", "--cflags", "--libs", "fuse3").split()
    except Refused as error:
        raise Refused(
            "NoEmulatedDrives", "emulated hard drives need FUSE 3; install the packages libfuse3-dev and pkgconf"
        ) from error
    _run("cc", "-std=c23", "-O2", "-o", folder / "emulator", Path(__file__).with_name("emulator.c"), *flags, "-lm")
    try:
        os.unshare(os.CLONE_NEWNS)
    except PermissionError as error:
        raise Refused("NoEmulatedDrives", "emulated hard drives need mounts; use a privileged container") from error
    _run("mount", "--make-rslave", "/")
    return folder / "emulator"


@contextmanager
def emulated_drive(emulator: Path, folder: Path, file_system: str) -> Iterator[Drive]:
    """Create `folder`, and mount a new drive on it. Raises Refused if a step fails."""
    files = folder.with_suffix(".fuse")
    folder.mkdir()
    files.mkdir()
    with _running_emulator(emulator, files), _loop_device(files / "disk") as device:
        drive = Drive(folder, device, files / "control")
        _run(f"mkfs.{file_system}", "-q", *FILE_SYSTEMS[file_system], device)
        drive.mount()
        try:
            drive.set_delays(True)
            yield drive
        finally:
            drive.set_delays(False)
            drive.unmount()


@contextmanager
def _running_emulator(emulator: Path, folder: Path) -> Iterator[None]:
    line = ["nice", "-n", "-10", str(emulator), str(folder), str(_DRIVE_GIB)]
    with subprocess.Popen(line, stdout=subprocess.PIPE, start_new_session=True) as process:  # noqa: S603
        assert process.stdout is not None
        if not process.stdout.readline():
            raise Refused("NoEmulatedDrives", f"the drive emulator could not mount {folder} with FUSE")
        try:
            yield
        finally:
            process.kill()
            _run("umount", "--lazy", folder)


@contextmanager
def _loop_device(file: Path) -> Iterator[Path]:
    """Attach `file` to a new loop device. An existing device would keep the settings after the benchmark."""
    with _LOOP_CONTROL.open("rb") as control, ExitStack() as undo:
        number = _add_loop_device(control.fileno())
        undo.callback(_retry_while_busy, lambda: fcntl.ioctl(control, _LOOP_CTL_REMOVE, number))
        device = Path(f"/dev/loop{number}")
        _run("losetup", "--direct-io=on", device, file)
        undo.callback(_run, "losetup", "--detach", device)
        try:
            for name, value in _DEVICE_SETTINGS.items():
                Path("/sys/block", device.name, name).write_text(str(value))
        except OSError as error:
            raise Refused(
                "NoEmulatedDrives", f"emulated hard drives need Linux 6.2 or later and a writable /sys: {error}"
            ) from error
        yield device


def _add_loop_device(control: int) -> int:
    for number in _LOOP_NUMBERS:
        with suppress(FileExistsError):  # another drive has this number, possibly in a parallel run
            return fcntl.ioctl(control, _LOOP_CTL_ADD, number)
    raise Refused("NoEmulatedDrives", "no loop device is free; `losetup --list` shows their users")


def _retry_while_busy(release: Callable[[], object]) -> None:
    """Call `release` until it succeeds. The kernel closes the files of an exited process with a delay."""
    deadline = time.monotonic() + _RELEASE_S
    while time.monotonic() < deadline:
        with suppress(Refused, OSError):
            release()
            return
        time.sleep(0.1)
    release()
