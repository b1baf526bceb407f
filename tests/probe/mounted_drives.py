"""Real file systems for tests, in a mount namespace of their own."""

import errno
import fcntl
import os
import shutil
import signal
import subprocess
import sys
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest

from cluster.limits import MIB
from tests.polling import block_until

_EXT4_SHUTDOWN, _WITHOUT_FLUSH = 0x8004587D, 2


class Drives(ExitStack):
    """Commands see the drives if they begin with `enter`. All mounts end with the context."""

    def __init__(self, folder):
        super().__init__()
        if os.getuid() != 0 or subprocess.run(["unshare", "--mount", "true"], check=False).returncode:
            pytest.skip("mounts need root")
        self._folder, self._servers, self._mounted = folder, {}, set()
        line = ["unshare", "--mount", "sh", "-c", "echo; cat"]
        holder = self.enter_context(subprocess.Popen(line, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        holder.stdout.readline()
        self._root = f"/proc/{holder.pid}/root"
        self.enter = ["nsenter", f"--target={holder.pid}", "--mount", f"--wd={Path.cwd()}"]

    def run(self, *line):
        subprocess.run([*self.enter, *line], check=True)

    def seen(self, path):
        """A path of the namespace, for this process."""
        return Path(f"{self._root}{path}")

    def mount(self, name, kind, size=4096 * MIB, source=None):
        """Mount a new file system. For bindfs, `source` is an existing folder to show in place of an empty one."""
        drive, image = self._folder / name, source or self._folder / f"{name}.image"
        drive.mkdir(parents=True)
        if kind == "tmpfs":
            self.run("mount", "-t", "tmpfs", "-o", f"size={size}", "tmpfs", drive)
        elif kind == "bindfs" and shutil.which("bindfs"):
            self.seen(image).mkdir(exist_ok=True)
            self._servers[drive] = self.enter_context(subprocess.Popen([*self.enter, "bindfs", "-f", image, drive]))
            self.callback(self._servers[drive].kill)
            block_until(lambda: self.seen(drive).stat().st_dev != self._folder.stat().st_dev)
        elif shutil.which(f"mkfs.{kind}") and Path("/dev/loop-control").exists():
            image.touch()
            os.truncate(image, size)
            subprocess.run([f"mkfs.{kind}", "-q", image], check=True, capture_output=True)
            self.run("mount", "-o", "loop", image, drive)
        else:
            pytest.skip(f"{kind} cannot be mounted here")
        self._mounted.add(drive)
        return drive

    def remount(self, option, *drives):
        for drive in drives:
            self.run("mount", "-o", f"remount,{option}", drive)

    def cut_power(self, *drives):
        """Each ext4 drive takes no additional write, and loses all that is not synced. `mount_again` must follow."""
        for drive in drives:
            descriptor = os.open(self.seen(drive), os.O_RDONLY)
            fcntl.ioctl(descriptor, _EXT4_SHUTDOWN, _WITHOUT_FLUSH.to_bytes(4, sys.byteorder))
            os.close(descriptor)

    def mount_again(self, *drives):
        for drive in drives:
            self.run("umount", drive)
            self.run("mount", "-o", "loop", f"{drive}.image", drive)

    def swap(self, drive, *, is_empty):
        """Put an empty ext4 drive in the place of one that is still in use, or the same drive after a power cycle."""
        image, new = Path(f"{drive}.image"), Path(f"{drive}.new")
        if is_empty:
            new.touch()
            os.truncate(new, image.stat().st_size)
        line = ["mkfs.ext4", "-q", new] if is_empty else ["cp", "--sparse=always", image, new]
        subprocess.run(line, check=True, capture_output=True)
        new.replace(image)
        self.run("umount", "--lazy", drive)
        self.run("mount", "-o", "loop", image, drive)

    def fill(self, drive):
        """Take all free space, to the last byte. Returns the file that has it."""
        assert drive in self._mounted
        filler = self.seen(drive) / "filler"
        with filler.open("ab", buffering=0) as file:
            for size in (16 * MIB, MIB, 4096):
                with suppress(OSError):
                    while True:
                        os.posix_fallocate(file.fileno(), filler.stat().st_size, size)
            with pytest.raises(OSError, match=os.strerror(errno.ENOSPC)):  # noqa: PT012
                while True:
                    file.write(bytes(512))
        return filler

    @contextmanager
    def frozen(self, drive):
        """Writes hang; on bindfs, reads too."""
        assert drive in self._mounted
        with ExitStack() as thaw:
            if server := self._servers.get(drive):
                server.send_signal(signal.SIGSTOP)
                thaw.callback(server.send_signal, signal.SIGCONT)
            else:
                self.run("fsfreeze", "--freeze", drive)
                thaw.callback(self.run, "fsfreeze", "--unfreeze", drive)
            yield
