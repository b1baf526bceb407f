"""Writes the files of one audit log. A server keeps an identical copy of the files in each of its folders. All
functions block.

Rules:

* Lines count as written as soon as one copy has them. Each drive is accessed in its own thread. So a drive that hangs
  delays the lines only once, and is then skipped until it responds.
* A copy that has missed lines, for example on a new drive, first catches up from the copy with the latest line.
* No line is overwritten. A file with lines that the latest copy lacks is kept as `NAME.other-TIME`.
"""

import errno
import fcntl
import os
import shutil
import threading
import time
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial
from itertools import chain
from pathlib import Path
from typing import NamedTuple

from cluster.config import FILE_NAME
from cluster.disk import sync_directory
from cluster.limits import KIB, MIB
from cluster.local.setup import is_inside_cluster_folder
from cluster.work_folder import RUN_NAME, is_work_folder, server_folders

FILE_BYTES_MAX = 64 * MIB
"""The size at which the audit file is rotated. The file is renamed to `.1`, after `.1` has been renamed to `.2`, and so
on."""

FILES_KEPT = 5
"""The number of audit files that are kept, including the current file."""

WAIT_S = 2.0
"""How long a write to the audit log waits for a slow drive. The copy of the log on that drive catches up later."""

RETRY_S = 10.0
"""The delay before the next attempt to bring an outdated copy of the audit log up to date, unless new lines arrive
earlier."""

_COMPARED_BYTES = 4 * KIB
_LINE_START = b'{"time":"'


class _LogCopyState(NamedTuple):
    """The state of one copy of the audit log: the time in its last line, and the sizes of its files, with the current
    file first."""

    last_time: bytes
    sizes: tuple[int, ...]


class AuditFiles:
    """The files of an audit log, where `file` is the current file.

    If `base` is the work folder of a server, the log is instead stored in `directory` inside each of the server's
    usable folders.
    """

    def __init__(self, file: Path, base: str, directory: str) -> None:
        self.has_copies = is_work_folder(base) and is_inside_cluster_folder(directory)
        self._file, self._base, self._directory = file, base, directory
        self._threads: dict[Path, threading.Thread] = {}
        self._starting = threading.Lock()
        self._current: set[Path] = set()  # the copies of the log that had all lines after the last call of `append`
        self._retry_at = 0.0

    @property
    def has_outdated_log_copy(self) -> bool:
        """Whether a copy of the audit log may be missing lines, so that `append` should be called to update it. Does
        not access the drives."""
        self._current &= (copies := {*self._log_copy_paths()})
        return copies != self._current and time.monotonic() >= self._retry_at

    def append(self, lines: bytes) -> None:
        """Append lines to every copy of the log, after bringing outdated copies up to date.

        Raises OSError if the lines cannot be written to any copy.
        """
        if not self.has_copies:
            _append_lines_to_file(self._file, lines)
            return
        with open(Path(self._base, RUN_NAME, f"{self._file.name}.lock"), "a") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)  # the extra API processes of a node write to the same audit files
            previous, self._current, self._retry_at = self._current, set(), time.monotonic() + RETRY_S
            states = self._access_log_copies_in_parallel(
                copies := self._log_copy_paths() or [self._file], _read_log_copy_state
            )
            latest = max(states, key=lambda file: (file in previous, states[file].last_time, sum(states[file].sizes)))
            up_to_date = [file for file in states if states[file] == states[latest]]
            with suppress(OSError):
                caught_up = self._access_log_copies_in_parallel(
                    states.keys() - up_to_date, partial(_sync_log_copy, latest=latest), waits_for_first=False
                )
                up_to_date += [file for file in caught_up if caught_up[file] == states[latest]]
            self._current = {
                *(
                    self._access_log_copies_in_parallel(up_to_date, partial(_append_lines_to_file, lines=lines))
                    if lines
                    else up_to_date
                )
            }
            if len(self._current) == len(copies):
                self._retry_at = 0.0

    def change_marks(self, add: Collection[str], remove: Collection[str]) -> set[str]:
        """Create and remove empty files beside each copy of the log, and return which of them existed before.

        Raises OSError if no drive responds.
        """

        def change(file: Path) -> set[str]:
            if self.has_copies:
                _read_log_copy_state(file)
            marks = {name: file.with_name(f".{file.stem}.{name}") for name in (*add, *remove)}
            found = {name for name, mark in marks.items() if mark.exists()}
            for name in {*add} - found:
                file.parent.mkdir(mode=0o700, exist_ok=True)
                marks[name].touch(0o600)
                sync_directory(file.parent)
            for name in remove:
                marks[name].unlink(missing_ok=True)
            return found

        copies = self._log_copy_paths() or [self._file]
        return {*chain(*self._access_log_copies_in_parallel(copies, change).values())}

    def _log_copy_paths(self) -> list[Path]:
        folders = server_folders(self._base) if self.has_copies else ()
        return [Path(one.path, self._directory, self._file.name) for one in folders if one.works]

    def _access_log_copies_in_parallel[T](
        self, files: Collection[Path], access: Callable[[Path], T], *, waits_for_first: bool = True
    ) -> dict[Path, T]:
        """Call `access` for each file in its own thread, and return the results of the calls that succeed in time.

        If `waits_for_first` is true, waits without a timeout for the first success, because all drives may have to spin
        up. Raises OSError if no call succeeds.
        """
        results: dict[Path, T] = {}
        errors: list[OSError] = []

        def run(file: Path) -> None:
            try:
                results[file] = access(file)
            except OSError as error:
                errors.append(error)

        with self._starting:  # a cancelled call may still be running in another thread
            free = [file for file in files if file not in self._threads or not self._threads[file].is_alive()]
            started = {file: threading.Thread(target=run, args=(file,), daemon=True) for file in free}
            for thread in started.values():
                thread.start()
            self._threads |= started
        while True:
            deadline = time.monotonic() + WAIT_S
            for thread in started.values():
                thread.join(max(0.0, deadline - time.monotonic()))
            if results:
                return results.copy()
            if not waits_for_first or len(errors) == len(free):
                raise errors[0] if errors else OSError(errno.ETIMEDOUT, "no drive of the audit log responds")


def _rotated_log_path(file: Path, number: int) -> Path:
    return file.with_name(f"{file.name}.{number}") if number else file


def _file_size_or_zero(file: Path) -> int:
    with suppress(FileNotFoundError):
        return file.stat().st_size
    return 0


def _read_log_copy_state(file: Path) -> _LogCopyState:
    """Return the state of one copy of the audit log.

    Raises OSError if the server's folder is missing, so that no line is written to a mount point whose drive is not
    mounted.
    """
    if not any((one / FILE_NAME).exists() for one in file.parents):
        raise FileNotFoundError(
            errno.ENOENT, f"the server's directory that should contain {file} is empty; check that its drive is mounted"
        )
    return _LogCopyState(
        _last_line_time(file),
        tuple(_file_size_or_zero(_rotated_log_path(file, number)) for number in range(FILES_KEPT)),
    )


def _read_file_range(file: Path, start: int, length: int = _COMPARED_BYTES) -> bytes:
    with file.open("rb") as opened:
        opened.seek(max(0, start))
        return opened.read(length)


def _last_line_time(file: Path) -> bytes:
    """Return the timestamp in the last line of one copy of the audit log, or empty bytes if the copy has no lines."""
    for one in (file, _rotated_log_path(file, 1)):
        # Retry with a larger read if needed, because one line may list 1,000 objects.
        for length in (_COMPARED_BYTES, 4 * MIB) if (size := _file_size_or_zero(one)) else ():
            _, found, rest = _read_file_range(one, size - length, length).rpartition(_LINE_START)
            if found:
                return rest.partition(b'"')[0]
    return b""


def _is_file_prefix_of(file: Path, other: Path) -> bool:
    """Return whether the content of `file` is a prefix of the content of `other`.

    Only the last bytes of `file` are compared. That is enough, because the lines contain random request ids.
    """
    start = max(0, (size := _file_size_or_zero(file)) - _COMPARED_BYTES)
    return size <= _file_size_or_zero(other) and _read_file_range(file, start, size - start) == _read_file_range(
        other, start, size - start
    )


def _sync_log_copy(file: Path, latest: Path) -> _LogCopyState:
    """Update one copy of the audit log to match the most recent copy, `latest`, and return its new state."""
    file.parent.mkdir(mode=0o700, exist_ok=True)
    sources = [_rotated_log_path(latest, number) for number in range(FILES_KEPT)]
    # The most recent copy of the log may have been rotated since this copy was last updated.
    for number in reversed(range(FILES_KEPT)):
        if _file_size_or_zero(own := _rotated_log_path(file, number)):
            same = next(
                (at for at, source in enumerate(sources) if at >= number and _is_file_prefix_of(own, source)), None
            )
            if same is not None:
                own.replace(_rotated_log_path(file, same))
            elif _file_size_or_zero(sources[-1]) and _last_line_time(own) < _read_file_range(
                sources[-1], len(_LINE_START)
            ):
                own.unlink()  # the file is older than all files in the most recent copy of the log
            else:
                own.rename(f"{file}.other-{time.time_ns()}")
    for number, source in enumerate(sources):
        if _file_size_or_zero(own := _rotated_log_path(file, number)) < _file_size_or_zero(source):
            with source.open("rb") as old, open(own, "ab", opener=_open_owner_only_file) as new:
                old.seek(new.tell())
                shutil.copyfileobj(old, new)
    return _read_log_copy_state(file)


def _open_owner_only_file(path: str, flags: int) -> int:
    return os.open(path, flags, 0o600)


def _append_lines_to_file(file: Path, lines: bytes) -> None:
    file.parent.mkdir(mode=0o700, exist_ok=True)
    fd = os.open(file, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
    try:
        with suppress(OSError):
            fcntl.flock(fd, fcntl.LOCK_EX)  # the extra API processes of a node write to the same audit file
        written = os.write(fd, lines)
        size = os.fstat(fd).st_size
        if written < len(lines):
            os.ftruncate(fd, size - written)  # a partial line would corrupt the next line
            raise OSError(errno.ENOSPC, f"only {written} of {len(lines)} bytes could be written to {file}")
        if size >= FILE_BYTES_MAX and file.exists() and os.path.samestat(file.stat(), os.fstat(fd)):
            for number in range(FILES_KEPT - 1, 0, -1):
                older = _rotated_log_path(file, number - 1)
                if older.exists():
                    older.replace(_rotated_log_path(file, number))
    finally:
        os.close(fd)
