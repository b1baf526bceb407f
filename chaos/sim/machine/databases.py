"""Runs the real LMDB on simulated drives. LMDB writes from C code, which bypasses the simulator, so this module
accounts for its writes.

* A commit syncs its pages, and then writes one of the two header pages. That write is durable only after the next sync,
  so a power cut may undo the last commit.
* A real process may open a database only once, so simulated processes share a handle.
* LMDB aborts the process if a scan meets a page of the wrong kind. The product treats that as damage, so a transaction
  that does not verify its pages raises an error instead.
* Only the thread that began a write transaction may abort it, even after its process was killed.
"""

import errno
import mmap
import os
import posix
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from tempfile import TemporaryFile
from typing import Any, Self

import lmdb

from chaos.crash.file_model import PAGE_BYTES
from chaos.sim.machine.files import resolve_path
from chaos.sim.machine.scheduler import WORLD, replace_attributes
from metaraft.recovery.salvage.pages import PageParser
from metaraft.rows.tree import BRANCH, LEAF

_real_lmdb_open = lmdb.open


@dataclass
class _SharedDatabase:
    real: Any
    users: int = 0


_handles: dict[int, _SharedDatabase] = {}  # open databases by inode number


class Environment:
    """A replacement for `lmdb.Environment` that reports its writes and syncs to the simulated drive."""

    def __init__(self, path: str, **options: Any) -> None:
        file = os.path.realpath(os.path.join(path, "data.mdb") if options.get("subdir", True) else path)
        handle = _handles.get(posix.stat(file).st_ino) if os.path.exists(file) else None
        if handle is None or not handle.users:
            handle = _handles[posix.stat(file).st_ino] = _SharedDatabase(_real_lmdb_open(path, **options))
        # The shared LMDB handle is used only by readers that have outlived the last writer.
        elif not options.get("readonly"):
            handle.real.close()
            handle.real = _real_lmdb_open(path, **options)
        assert options.get("sync", True), "commits without any sync are not simulated"
        drive = resolve_path(file)[0]
        self.inode = drive.inode(file) if drive else None
        self.syncs_header = options.get("metasync", True)
        self._handle, self._process, self._is_open = handle, WORLD.process, True
        handle.users += 1
        self._process.cleanups[self] = self.close

    def __getattr__(self, name: str) -> Any:
        if not self._is_open:
            raise lmdb.Error("the database is closed")
        return getattr(self._handle.real, name)

    def __enter__(self) -> Self:
        return self

    def close(self, *_: object) -> None:
        if self._is_open:
            self._is_open = False
            self._process.cleanups.pop(self, None)
            self._handle.users -= 1
            if not self._handle.users:
                self._handle.real.close()

    __exit__ = close

    def begin(self, *, write: bool = False, **options: Any) -> Any:
        is_verified = options.get("buffers", False)
        if not is_verified and self.inode and self.inode.has_lost_write and not _has_right_kinds(self.inode.fd):
            raise lmdb.CorruptedError("a page of the wrong kind")
        real = self.__getattr__("begin")(write=write, **options)
        return _WriteTransaction(self, real) if write else real

    def sync(self, _force: bool = False) -> None:
        if self.inode is not None:
            with _as_lmdb_errors():
                self.inode.drive.sync(self.inode)

    def copyfd(self, fd: int, **options: Any) -> None:
        with TemporaryFile() as file:
            self._handle.real.copyfd(file.fileno(), **options)
            rest = memoryview(os.pread(file.fileno(), os.fstat(file.fileno()).st_size, 0))
        with _as_lmdb_errors():
            while rest:
                rest = rest[os.write(fd, rest) :]


class _WriteTransaction:
    """An LMDB write transaction whose commit goes through the simulated drive."""

    def __init__(self, database: Environment, real: Any) -> None:
        self._database, self._real = database, real
        self.get, self.put = real.get, real.put
        WORLD.process.cleanups[self] = partial(WORLD.thread.run_on_thread, real.abort)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._real, name)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        """Commit the transaction without injecting faults, or abort it after an exception.

        A transaction in a `with` block is often empty, and then does not reach the drive.
        """
        (self._commit_and_track_headers if kind is None else self.abort)()

    def abort(self) -> None:
        WORLD.process.cleanups.pop(self, None)
        self._real.abort()

    def commit(self) -> None:
        database = self._database
        if (inode := database.inode) is not None:
            inode.drive.wait_for_sync()
            with _as_lmdb_errors(), ExitStack() as failed:
                failed.callback(self.abort)
                if not inode.drive.free_bytes and inode.size <= (database.info()["last_pgno"] + 1) * mmap.PAGESIZE:
                    raise inode.drive.injected_error(errno.ENOSPC)
                inode.drive.maybe_fail_sync(inode)
                failed.pop_all()
        self._commit_and_track_headers()

    def _commit_and_track_headers(self) -> None:
        WORLD.process.cleanups.pop(self, None)
        if (inode := self._database.inode) is None:
            self._real.commit()
            return
        headers = {start: os.pread(inode.fd, PAGE_BYTES, start) for start in (0, mmap.PAGESIZE)}
        content = (
            posix.pread(inode.fd, (self._database.info()["last_pgno"] + 1) * mmap.PAGESIZE, 0)
            if inode.on_commit
            else b""
        )
        self._real.commit()
        for start, before in headers.items():
            if os.pread(inode.fd, PAGE_BYTES, start) != before:
                inode.make_durable()
                inode.drive.changed[inode] = None
                # If an earlier sync of this page failed, use the older bytes that are really on the drive.
                before = inode.failed.pop(start // PAGE_BYTES, before)  # noqa: PLW2901
                if not self._database.syncs_header:
                    inode.dirty[start // PAGE_BYTES] = before
                inode.touch()
                if inode.on_commit:
                    inode.on_commit(content)


def _has_right_kinds(fd: int) -> bool:
    """Return whether the newest tree has branches and leaves at the right levels."""
    pages = PageParser(lambda at, size: posix.pread(fd, size, at).ljust(size, b"\0"))
    header = max(pages.meta_pages(), key=lambda one: one.transaction)
    numbers = [header.root]
    for kind in [BRANCH] * (header.depth - 1) + [LEAF]:
        level = [pages.parse_page(number) for number in numbers]
        if any(page.kind != kind for page in level):
            return False
        numbers = [node.size for page in level for node in page.nodes]
    return True


@contextmanager
def _as_lmdb_errors() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        failure = lmdb.Error(str(error))
        vars(failure)["code"] = error.errno
        raise failure from None


def install() -> None:
    replace_attributes(lmdb, open=Environment)
