"""Preallocation, atomic file replacement and locks, on file systems with and without these functions."""

import ctypes
import errno
import fcntl
import os
from pathlib import Path

import pytest

from cluster import disk
from cluster.disk import Disk, allocate, lock_folder, write_file
from cluster.errors import Refused
from cluster.limits import MIB, Limits
from metaraft.rows.lmdb import DATA_FILE
from metaraft.storage.database import Store
from tests.descriptors import watch_descriptors
from tests.metaraft.databases import CLUSTER, new_store
from tests.metaraft.full_disk import files_of_at_most


class FailingFallocate:
    """A C library whose fallocate(2) fails with these error codes, repeating the last one; 0 is success."""

    def __init__(self, *codes: int) -> None:
        self.calls = 0
        self._codes = list(codes)

    def fallocate(self, *_: object) -> int:
        self.calls += 1
        code = self._codes.pop(0) if len(self._codes) > 1 else self._codes[0]
        ctypes.set_errno(code)
        return -1 if code else 0


def preallocating_store(tmp_path: Path) -> Store:
    new_store(tmp_path / "s").close()
    return Store.open(tmp_path / "s", cluster_id=CLUSTER, limits=Limits(map_bytes=64 * MIB, preallocate_bytes=MIB))


def test_preallocation_keeps_existing_content(tmp_path: Path) -> None:
    with (tmp_path / "file").open("w+b") as file:
        file.write(b"what is there")
        file.flush()
        assert allocate(file.fileno(), 0, MIB)
        assert os.fstat(file.fileno()).st_size == MIB
        assert os.pread(file.fileno(), 15, 0) == b"what is there\0\0"


def test_a_failed_preallocation_raises_its_error(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"")
    with (tmp_path / "file").open("rb") as file, pytest.raises(OSError, match="descriptor") as failed:
        allocate(file.fileno(), 0, MIB)
    assert failed.value.errno == errno.EBADF


def test_a_preallocation_interrupted_by_a_signal_is_repeated(monkeypatch: pytest.MonkeyPatch) -> None:
    interrupted = FailingFallocate(errno.EINTR, errno.EINTR, 0)
    monkeypatch.setattr(disk, "libc", interrupted)
    assert allocate(0, 0, MIB)
    assert interrupted.calls == 3


def test_a_disk_without_fallocate_is_filled_with_zeros(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(disk, "libc", FailingFallocate(errno.EOPNOTSUPP))
    real = Disk()
    descriptor = real.create(tmp_path / "file")
    real.write(descriptor, [b"kept"], 0)
    real.allocate(descriptor, 4, 3_000_000)
    real.close(descriptor)
    assert (tmp_path / "file").read_bytes() == b"kept" + bytes(3_000_000)


@pytest.mark.parametrize("code", [errno.ENOSPC, errno.EDQUOT])
def test_a_store_retries_preallocation_after_a_full_disk_or_quota(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, code: int
) -> None:
    store = preallocating_store(tmp_path)
    full = FailingFallocate(code)
    monkeypatch.setattr(disk, "libc", full)
    store.preallocate()
    store.preallocate()
    assert full.calls == 2
    store.close()


def test_a_store_without_fallocate_tries_it_once_and_writes_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = preallocating_store(tmp_path)
    before = (tmp_path / "s" / DATA_FILE).stat()
    unsupported = FailingFallocate(errno.EOPNOTSUPP)
    monkeypatch.setattr(disk, "libc", unsupported)
    store.preallocate()
    store.preallocate()
    after = (tmp_path / "s" / DATA_FILE).stat()
    assert (after.st_size, after.st_mtime_ns, unsupported.calls) == (before.st_size, before.st_mtime_ns, 1)
    store.close()


def test_a_file_is_replaced_completely_or_not_at_all(tmp_path: Path) -> None:
    file = tmp_path / "note"
    write_file(file, b"first", 0o600)
    write_file(file, b"second", 0o600)
    assert (file.read_bytes(), file.stat().st_mode & 0o777) == (b"second", 0o600)
    with files_of_at_most(3), pytest.raises(OSError, match="File too large"):
        write_file(file, b"third")
    assert file.read_bytes() == b"second"


def test_a_folder_is_locked_until_its_descriptor_is_closed(tmp_path: Path) -> None:
    descriptor = lock_folder(tmp_path)
    with pytest.raises(BlockingIOError):
        lock_folder(tmp_path)
    os.close(descriptor)
    os.close(lock_folder(tmp_path))


@pytest.mark.parametrize("code", [errno.EBADF, errno.ENOLCK])
def test_a_file_system_without_folder_locks_is_named_as_the_reason(
    code: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def flock(descriptor: int, how: int) -> None:
        raise OSError(code, os.strerror(code))

    monkeypatch.setattr(fcntl, "flock", flock)
    opened = watch_descriptors()
    with pytest.raises(Refused, match="cannot lock a directory") as refused:
        lock_folder(tmp_path)
    assert refused.value.code == "CannotLock"
    assert opened() == []


@pytest.mark.parametrize("is_fuse", [False, True])
def test_only_fuse_needs_a_sync_of_all_drives_and_never_for_a_new_name(tmp_path, monkeypatch, is_fuse):
    synced, file = [], tmp_path / "file"
    file.touch()
    monkeypatch.setattr(disk, "is_on_fuse", lambda _path: is_fuse)
    monkeypatch.setattr(os, "sync", lambda: synced.append("all"))
    monkeypatch.setattr(os, "fsync", lambda fd: synced.append(Path(f"/proc/self/fd/{fd}").readlink()))
    Disk().sync_new_name(file)
    Disk().sync_directory(tmp_path)
    assert synced == ([file, tmp_path, "all"] if is_fuse else [tmp_path, tmp_path])


@pytest.mark.parametrize("opener", [Disk.create, Disk.open, Disk.open_readonly])
def test_no_read_updates_an_access_time(tmp_path: Path, opener) -> None:
    (file := tmp_path / "file").touch()
    flags = fcntl.fcntl(fd := opener(Disk(), file), fcntl.F_GETFL)
    os.close(fd)
    assert flags & os.O_NOATIME
