"""Locks a backup destination, so that no command of any cluster uses it while backup runs are being removed.

* A process writes its own lock file and then lists the other lock files. So at least one of two processes finds the
  other's file, provided that the store lists a file as soon as it has stored it. A removal backs off from any other
  lock, and the other commands only from the lock of a removal.
* A lock expires `EXPIRY_S` after its last file was written, by the store's clock. Its holder stops relying on it after
  half that time. A lock expires immediately if its process ran on the same machine and has exited.
* No file is overwritten, because some stores forbid that. A renewal adds a file, and keeps the previous file for the
  sake of a listing in progress. If the store refuses to delete the files, an additional, empty file releases the lock.
* Process ids are meaningless after a reboot, or in another container. So on a local drive, a process also holds
  flock(2) for as long as its lock file exists, and marks that in the file's name. If another process acquires a
  conflicting flock, the holder must have exited. Other stores offer no such proof, because a cloned machine looks like
  one that has rebooted.
"""

import os
import re
import secrets
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from itertools import count
from pathlib import Path

from blake3 import blake3

from api.host.backup.stores import SPARSE_CONTENT, BackupStore, ListedFile
from cluster.errors import Refused, TrilithError, Unavailable
from cluster.process import process_start_time
from cluster.tasks import repeat_in_thread
from cluster.text import plural
from trilith._client.http import http_status_of

EXPIRY_S = 1200.0
ACQUIRE_TIMEOUT_S = 60.0
"""How long a command waits for the lock on a backup destination. This is longer than a cancelled backup run may keep
running."""

_RENEWAL_S, _RETRY_S = 180.0, 30.0
"""The interval at which a lock is renewed, and the interval between retries of a failed renewal.

With these values, few lock files accumulate in a store that forbids deletes, and renewals may fail for seven minutes.
"""

# A marker in a lock file's name which shows that the lock's process also holds flock(2). It is hexadecimal so that
# older releases can parse the name, and longer than the name's random part.
_FLOCK_MARKER = "f10c00000"
_LOCK_NAME = re.compile(r"locks/(shared|exclusive)-([0-9a-f]+)-(\d{1,10})-(\d{1,20})-((?:f10c00000)?[0-9a-f]{1,8})")
"""Matches the name of a lock. Each file of the lock has this name plus a sequence number, which earlier releases
omit."""


class Lock:
    """One process's lock on a store."""

    def __init__(self, store: BackupStore, *, exclusive: bool) -> None:
        self._store = store
        self._exclusive = exclusive
        self._name = ""
        self._files: list[str] = []
        self._numbers = count()
        self._holder = f"{_pid_namespace_id()}-{os.getpid()}-{process_start_time(os.getpid())}"
        self._has_flock = False
        self._written_at = _now()

    @contextmanager
    def held(self, *, if_writable: bool = False) -> Iterator[Lock]:
        """Acquire the lock, and hold it for the duration of the context.

        With `if_writable`, continue without the lock if the store refuses to write the lock file. Raises Unavailable
        (DestinationBusy) if another process keeps holding a conflicting lock.
        """
        with ExitStack() as flock:
            try:
                self._flock_and_write_lock_file(flock)
            except (TrilithError, OSError) as error:
                if not if_writable or not (isinstance(error, Refused | OSError) or http_status_of(error) == "507"):
                    raise
                yield self
                return
            try:
                self._wait_for_conflicting_locks(flock)
                with repeat_in_thread(self._renew, _RETRY_S):
                    yield self
            finally:
                with suppress(TrilithError, OSError):  # if the release fails, the lock expires later
                    self._release()

    def require_still_held(self) -> None:
        """Check that the lock has been held without a gap. Raises Unavailable (LockExpired) otherwise."""
        if _now() - self._written_at > EXPIRY_S / 2:
            raise Unavailable("LockExpired", "the lock on the destination was not renewed in time; repeat the command")

    def _flock_and_write_lock_file(self, flock: ExitStack) -> None:
        """Try to acquire the flock, and write the first lock file under a new name.

        If the flock is busy, only the lock files decide who has the lock, because a frozen process keeps its flock
        after its lock has expired.
        """
        self._has_flock = self._store.try_flock(flock, exclusive=self._exclusive)
        kind, token = "exclusive" if self._exclusive else "shared", secrets.token_hex(4)
        self._name = f"locks/{kind}-{self._holder}-{_FLOCK_MARKER * self._has_flock}{token}"
        self._write_lock_file()

    def _next_lock_file_name(self) -> str:
        return f"{self._name}{next(self._numbers):06x}"

    def _write_lock_file(self) -> None:
        began = _now()
        # Remember the lock file before writing it, because even a failed write may create it.
        self._files.append(self._next_lock_file_name())
        self._store.write(self._files[-1], [SPARSE_CONTENT])
        self.require_still_held()
        self._written_at = began

    def _renew(self) -> None:
        if _now() - self._written_at >= _RENEWAL_S:
            with suppress(TrilithError, OSError):  # `require_still_held` reports a lock that has expired
                self._write_lock_file()
                while len(self._files) > 2 and self._store.delete(self._files[0], or_hide=True):
                    del self._files[0]

    def _release(self) -> None:
        files, self._files = self._files, []
        if not all(self._store.delete(name, or_hide=True) for name in files):
            self._store.write(self._next_lock_file_name(), [])

    def _wait_for_conflicting_locks(self, flock: ExitStack) -> None:
        deadline, pause_s = _now() + ACQUIRE_TIMEOUT_S, 0.2
        while True:
            try:
                return self._check_conflicting_locks()
            except Unavailable as error:
                if error.code != "DestinationBusy" or _now() >= deadline:
                    raise
            self._release()  # release the lock and back off, because the other process may be waiting for this one
            flock.close()
            time.sleep(pause_s := min(ACQUIRE_TIMEOUT_S / 4, pause_s * (1.5 + secrets.randbelow(100) / 100)))
            self._flock_and_write_lock_file(flock)

    def _check_conflicting_locks(self) -> None:
        locks = defaultdict[str, list[ListedFile]](list)
        for file in sorted(self._store.files("locks"), key=lambda file: (file.written_s, file.name)):
            if name := _LOCK_NAME.match(file.name):
                locks[name[0]].append(file)
        if (own := locks.pop(self._name, None)) is None:
            raise Unavailable("BadAnswer", "the backup destination does not list a file that was just written to it")
        ended = []
        for files in locks.values():
            name = _LOCK_NAME.match(files[0].name)
            assert name is not None
            conflicts = self._exclusive or name[1] == "exclusive"
            if _is_stale_lock(files, name, own[-1].written_s, lacks_flock=conflicts and self._has_flock):
                ended += files
            elif conflicts:
                doing = "removing backup runs from" if name[1] == "exclusive" else "using"
                where = (
                    "this machine"
                    if name[2] == _pid_namespace_id()
                    else "another machine or container (or this machine before a reboot)"
                )
                left_s = EXPIRY_S - (own[-1].written_s - files[-1].written_s)
                raise Unavailable(
                    "DestinationBusy",
                    f"process {name[3]} of {where} is {doing} the destination. If it was killed, its lock expires in "
                    f"{plural(1 + int(left_s // 60), 'minute')}, or when you delete its files {name[0]}*",
                )
        for file in ended:
            if not self._store.delete(file.name, or_hide=True):
                break  # the backup store would also refuse to delete the remaining, newer lock files


def _is_stale_lock(files: list[ListedFile], name: re.Match[str], now_s: float, *, lacks_flock: bool) -> bool:
    if name[2] == _pid_namespace_id():
        is_dead = process_start_time(int(name[3])) != int(name[4])
    else:
        is_dead = lacks_flock and name[5].startswith(_FLOCK_MARKER)
    return is_dead or any(not file.size for file in files) or abs(now_s - files[-1].written_s) > EXPIRY_S


def _pid_namespace_id() -> str:
    """Return an identifier that is equal for processes that can see each other's process ids."""
    boot = Path("/proc/sys/kernel/random/boot_id").read_text()
    return blake3(f"{boot} {Path('/proc/self/ns/pid').readlink()} {os.getuid()}".encode()).hexdigest(8)


def _now() -> float:
    return time.clock_gettime(time.CLOCK_BOOTTIME)  # this clock keeps running while the machine is suspended
