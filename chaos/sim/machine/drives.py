"""A simulated drive: a real directory in a memory file system, plus a record of what a power cut would undo.

The guarantees are the same as in `chaos.crash.file_model`:
* The bytes and the size of a file are durable after the file is synced. Until then, each sector may keep its previous
  bytes.
* A name is durable after its directory is synced. Until then, each change of a name may be lost, unless a change that
  is kept depends on it. A rename is atomic.
* After a failed sync, the bytes stay readable while they are cached, but no later sync makes them durable unless their
  page is written again. Linux behaves this way ('Can Applications Recover from fsync Failures?', ATC 2020).

A power cut changes the files in place, so they keep their inodes. For that reason, a removed file is moved to a
separate directory, the attic.
"""

import errno
import itertools
import posix  # the real calls behind `os`, whose functions `chaos.sim.machine.files` replaces
import stat
import sys
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from chaos.crash.file_model import PAGE_BYTES, SECTOR_BYTES
from chaos.sim.machine.network import os_error
from chaos.sim.machine.scheduler import WORLD, Host, Thread, do_nothing, wall_time

TOTAL_BYTES = 100 << 30

_calls_by_stack = Counter[int]()  # number of drive calls by hash of the call stack


@dataclass(eq=False)
class Inode:
    """A file or a directory on a simulated drive, with the simulator's own descriptor for it.

    `dirty` has the last durable content of each changed page. `failed` has the same for each page whose sync has
    failed. After each commit to a database, `on_commit` gets the file's earlier content.
    """

    drive: Drive
    fd: int
    durable_size: int
    dirty: dict[int, bytes] = field(default_factory=dict)
    failed: dict[int, bytes] = field(default_factory=dict)
    is_unreadable: bool = False
    has_lost_write: bool = False
    on_commit: Callable[[bytes], None] | None = None

    @property
    def size(self) -> int:
        return posix.fstat(self.fd).st_size

    def save_durable_range(self, start: int, end: int) -> None:
        """Save the durable content of a byte range before it is overwritten, so that a power cut can restore it."""
        self.drive.changed[self] = None
        for page in range(start // PAGE_BYTES, -(-end // PAGE_BYTES)):
            if page in self.failed:
                self.dirty[page] = self.failed.pop(page)
            elif page not in self.dirty:
                is_new = page * PAGE_BYTES >= self.durable_size
                self.dirty[page] = b"" if is_new else posix.pread(self.fd, PAGE_BYTES, page * PAGE_BYTES)

    def touch(self) -> None:
        with suppress(OSError):  # setting the file times fails for a symbolic link
            posix.utime(self.fd, (wall_time(), wall_time()))

    def drop_cache(self) -> None:
        """Simulate dropping the page cache: pages whose sync has failed revert to their durable content."""
        modified = posix.fstat(self.fd)
        for page, before in self.failed.items():
            start = page * PAGE_BYTES
            posix.pwrite(self.fd, before.ljust(PAGE_BYTES, b"\0")[: max(0, modified.st_size - start)], start)
        posix.utime(self.fd, (modified.st_mtime, modified.st_mtime))
        self.failed = {}

    def make_durable(self) -> None:
        self.dirty, self.durable_size = {}, self.size

    def lose_unsynced_changes(self, is_kept: Callable[[], bool]) -> None:
        size = self.size
        kept_size = size if is_kept() else self.durable_size
        for page, before in (self.dirty | self.failed).items():
            start, is_torn, is_page_kept = page * PAGE_BYTES, WORLD.random.random() < 0.2, is_kept()
            content = bytearray(before.ljust(PAGE_BYTES, b"\0"))
            for at in range(0, PAGE_BYTES, SECTOR_BYTES) if page in self.dirty else ():
                if is_kept() if is_torn else is_page_kept:
                    sector = posix.pread(self.fd, max(0, min(SECTOR_BYTES, size - start - at)), start + at)
                    content[at : at + len(sector)] = sector
            posix.pwrite(self.fd, content, start)
        posix.ftruncate(self.fd, kept_size)
        self.failed = {}
        self.make_durable()


class DirectoryEntry(NamedTuple):
    """A directory entry: the directory, and the name in it."""

    folder: Inode
    text: str


class _UnsyncedEntryChange(NamedTuple):
    """A change of a directory entry that is not durable yet.

    Creating a file is modelled as a move from the attic (the directory of removed files), and removing it as a move to
    the attic.
    """

    inode: Inode
    source: DirectoryEntry
    target: DirectoryEntry
    replaced: DirectoryEntry | None


class Drive:
    """A simulated drive that tracks unsynced changes, and can fill up, freeze, fail syncs and lose power.

    `sync_s` is the mean time of a sync. The next `failing_syncs` syncs of changed files fail. The threads in `watchers`
    are woken just before some changes and syncs, preferably those that the product rarely makes.
    """

    def __init__(self, folder: Path, attic: Path, host: Host, sync_s: float) -> None:
        self.folder, self.host, self.sync_s = folder, host, sync_s
        self.total_bytes, self.free_bytes = TOTAL_BYTES, TOTAL_BYTES // 2
        self.returns_space = False
        """Whether removing a synced file frees its space. Otherwise a full drive stays full until its fault ends."""
        self.failing_syncs = 0
        self.frozen_until = self.stalled_until = 0.0
        self.watchers: list[Thread] = []
        self.on_removal: Callable[[str], object] = do_nothing
        self.changed: dict[Inode, None] = {}
        self._inodes: dict[int, Inode] = {}
        self._moves: list[_UnsyncedEntryChange] = []
        self._numbers = itertools.count()
        for one in (folder, attic):
            one.mkdir(parents=True, exist_ok=True)
        self.inode(str(folder)).touch()
        self._attic_path, self._attic = attic, self.inode(str(attic))

    def inode(self, path: str) -> Inode:
        """Return the Inode for a path, without following a symbolic link. Raises OSError if the path does not exist."""
        found = posix.lstat(path)
        if found.st_ino not in self._inodes:
            flags = {stat.S_IFREG: posix.O_RDWR, stat.S_IFDIR: posix.O_RDONLY}.get(
                stat.S_IFMT(found.st_mode), posix.O_PATH
            )
            self._inodes[found.st_ino] = Inode(self, posix.open(path, flags | posix.O_NOFOLLOW), found.st_size)
        return self._inodes[found.st_ino]

    def stall(self, seconds: float) -> None:
        """Block writes and the reads of chunks and logs, as a drive does while it spins up."""
        self.frozen_until = self.stalled_until = WORLD.now + seconds

    # ---- calls from simulated processes

    def begin_io_call(self) -> None:
        """Begin a call to the drive: sometimes let other threads or faults run first, and wait while the drive is
        frozen."""
        frame, stack_hash = sys._getframe(), 0
        for _ in range(10):
            frame = frame.f_back or frame
            stack_hash = hash((stack_hash, frame.f_code.co_name))
        _calls_by_stack[stack_hash] += 1
        if is_watched := self.watchers and WORLD.random.random() < 0.2 / _calls_by_stack[stack_hash]:
            WORLD.wake_all(self.watchers)
        if is_watched or WORLD.random.random() < 0.1:
            WORLD.sleep(1e-4)
        while WORLD.now < self.frozen_until:
            WORLD.wait(self.frozen_until)

    def consume_space(self, size: int) -> None:
        """Deduct `size` bytes from the free space. Raises OSError (ENOSPC) if there is not enough."""
        if size > self.free_bytes:
            raise self.injected_error(errno.ENOSPC)
        self.free_bytes -= size

    def injected_error(self, code: int) -> OSError:
        WORLD.process.had_fault = True
        return os_error(code)

    def wait_for_sync(self) -> None:
        self.begin_io_call()
        WORLD.sleep(WORLD.random.expovariate(1 / self.sync_s))

    def maybe_fail_sync(self, inode: Inode) -> None:
        """Fail the sync of a file with OSError (EIO) if a sync failure is scheduled."""
        if self.failing_syncs:
            self.failing_syncs -= 1
            inode.failed, inode.dirty = inode.failed | inode.dirty, {}
            raise self.injected_error(errno.EIO)

    def sync(self, inode: Inode | None) -> None:
        """Sync a file or a directory, or the entire drive if `inode` is None. Raises OSError if a sync failure is
        scheduled."""
        # If true, this sync does not make durable the data that other threads write while it runs.
        is_early = WORLD.random.random() < 0.3
        (self.begin_io_call if is_early else self.wait_for_sync)()
        if inode is not None and inode.dirty:
            self.maybe_fail_sync(inode)
        for one in self.changed if inode is None else [inode]:
            one.make_durable()
        if inode not in self.changed:
            self._make_entry_changes_durable(lambda move: inode in (None, move.source.folder, move.target.folder))
        if is_early:
            self.wait_for_sync()

    def record_created_path(self, path: str) -> None:
        self.inode(path).touch()
        self._record_entry_change(
            _UnsyncedEntryChange(
                self.inode(path), self._new_entry_for_removed_file(), self._directory_entry_for_path(path), None
            )
        )

    def remove(self, path: str) -> None:
        inode, source, target = (
            self.inode(path),
            self._directory_entry_for_path(path),
            self._new_entry_for_removed_file(),
        )
        _rename(source, target)
        self.on_removal(path)
        self.free_bytes += inode.size if self.returns_space or inode in self.changed else 0
        self._record_entry_change(_UnsyncedEntryChange(inode, source, target, None))

    def rename(self, path: str, new: str) -> None:
        inode, source, target, replaced = (
            self.inode(path),
            self._directory_entry_for_path(path),
            self._directory_entry_for_path(new),
            None,
        )
        if source == target:
            return
        if Path(new).exists(follow_symlinks=False) and not (
            Path(new).is_dir(follow_symlinks=False) and posix.listdir(new)
        ):
            _rename(target, replaced := self._new_entry_for_removed_file())
        posix.rename(path, new)
        self._record_entry_change(_UnsyncedEntryChange(inode, source, target, replaced))

    # ---- power

    def cut_power(self) -> None:
        """Simulate a power cut: undo all, some or none of the changes that are not durable. No process may have a file
        open."""
        share = WORLD.random.choice((0, 0, 0.5, 0.9))

        def is_kept(_: object = None) -> bool:
            return WORLD.random.random() < share

        for inode in self.changed:
            if inode.dirty or inode.failed or inode.size != inode.durable_size:
                modified = posix.fstat(inode.fd).st_mtime
                inode.lose_unsynced_changes(is_kept)
                posix.utime(inode.fd, (modified, modified))
        self._make_entry_changes_durable(is_kept)
        while self._moves:
            move = self._moves.pop()
            _rename(move.target, move.source)
            if move.replaced is not None:
                _rename(move.replaced, move.target)
            move.source.folder.touch()
            move.target.folder.touch()

    def erase(self) -> None:
        """Replace the contents of the drive with an empty directory. Open files stay usable."""
        posix.mkdir(empty := self._attic_path / self._new_entry_for_removed_file().text)
        self.swap_contents(empty)

    def copy_contents(self) -> Path:
        """Copy the current contents of the drive, and return the path of the copy, which can be passed to
        `swap_contents`."""
        _copy_tree(self.folder, copy := self._attic_path / self._new_entry_for_removed_file().text)
        return copy

    def swap_contents(self, other: Path) -> Path:
        """Replace the contents of the drive with the directory `other`, and return where the previous contents are
        kept.

        Open files stay usable.
        """
        posix.rename(self.folder, previous := self._attic_path / self._new_entry_for_removed_file().text)
        posix.rename(other, self.folder)
        self.inode(str(self.folder)).touch()
        self._moves = []
        return previous

    def _make_entry_changes_durable(self, is_chosen: Callable[[_UnsyncedEntryChange], bool]) -> None:
        """Make the selected directory changes durable, together with the earlier changes that they depend on."""
        needed: set[Inode | DirectoryEntry] = set()
        removed: set[Inode] = set()
        left = []
        for move in reversed(self._moves):
            if is_chosen(move) or not needed.isdisjoint(move[:3]) or move.source.folder in removed:
                needed.update(move[:3])
                if move.target.folder is self._attic:
                    removed.add(move.inode)
                elif move.source.folder not in (self._attic, move.target.folder):
                    needed.add(move.target.folder)
            else:
                left.append(move)
        self._moves = left[::-1]

    def _record_entry_change(self, move: _UnsyncedEntryChange) -> None:
        self._moves.append(move)
        move.source.folder.touch()
        move.target.folder.touch()

    def _directory_entry_for_path(self, path: str) -> DirectoryEntry:
        folder, _, text = path.rpartition("/")
        return DirectoryEntry(self.inode(folder), text)

    def _new_entry_for_removed_file(self) -> DirectoryEntry:
        return DirectoryEntry(self._attic, str(next(self._numbers)))


def _copy_tree(source: Path, target: Path) -> None:
    """Copy a tree as `cp -a` does, bypassing the simulated file calls. Sockets are skipped."""
    found = posix.lstat(source)
    if stat.S_ISLNK(found.st_mode):
        posix.symlink(posix.readlink(source), target)
    elif stat.S_ISDIR(found.st_mode):
        posix.mkdir(target, stat.S_IMODE(found.st_mode))
        for name in sorted(posix.listdir(source)):
            _copy_tree(source / name, target / name)
    elif stat.S_ISREG(found.st_mode):
        files = posix.open(target, posix.O_WRONLY | posix.O_CREAT, found.st_mode), posix.open(source, posix.O_RDONLY)
        posix.sendfile(*files, 0, found.st_size)
        for file in files:
            posix.close(file)
    if not stat.S_ISLNK(found.st_mode) and not stat.S_ISSOCK(found.st_mode):
        posix.utime(target, ns=(found.st_atime_ns, found.st_mtime_ns))


def _rename(source: DirectoryEntry, target: DirectoryEntry) -> None:
    posix.rename(source.text, target.text, src_dir_fd=source.folder.fd, dst_dir_fd=target.folder.fd)
