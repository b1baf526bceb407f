"""Low-level read access to MinIO's files. It never follows symbolic links inside a drive, and opens only regular
files."""

import contextlib
import errno
import os
import sqlite3
import stat
import time
from collections.abc import Callable, Generator, Iterable, Iterator
from functools import lru_cache
from itertools import batched, chain, islice
from pathlib import Path
from typing import BinaryIO

from api.migration.minio.drives.prefetch import WINDOW_ITEMS, prefetch
from cluster.disk import open_without_access_time
from cluster.errors import Refused
from cluster.work_folder import INNER_NAME

MINIO_SYSTEM_FOLDER = ".minio.sys"

_IGNORED_TOP_FOLDERS = (INNER_NAME, "lost+found")

FILE_ABSENT_ERRORS = (FileNotFoundError, NotADirectoryError, IsADirectoryError)
"""The errors that prove that a drive does not have a file. After any other OSError, the file may still exist."""

NAMES_IN_MEMORY = 1000
"""The maximum number of directory entries that are sorted in memory. A larger folder is sorted in a temporary file."""

_PRELOADED_FOLDERS_MAX = 4

_HASH_WAIT_S_MAX, _HASH_ENTRY_S_MAX = 1.0, 0.0002
"""Hashing the files' metadata is abandoned after this time plus this time for each entry."""

KEY_BYTES_MAX = 1024
"""The maximum length of an object key, as in S3. This also limits how deeply folders can be nested."""


class Drive:
    """Read access to one of MinIO's drives. Paths are relative to the drive's folder. Thread-safe. The methods raise
    OSError if a file cannot be read."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self._is_link = lru_cache(maxsize=64)(os.path.islink)

    def open(self, path: str) -> BinaryIO:
        """Open a regular file."""
        mode = os.lstat(absolute := self.absolute_path(path)).st_mode
        if not stat.S_ISREG(mode):
            raise OSError(errno.EISDIR if stat.S_ISDIR(mode) else errno.EINVAL, "not a regular file", absolute)
        # An explicit buffer size avoids Python's isatty() system call.
        return open(absolute, "rb", 4096, opener=open_without_access_time)

    def load_into_cache(self, path: str, name: str) -> None:
        """Search the first few folders at and below `path` for files with this `name`, and read their first page."""
        paths = [path]
        for folder in islice(paths, _PRELOADED_FOLDERS_MAX):
            entries = [*islice(self.list_entries(folder), _PRELOADED_FOLDERS_MAX)]
            if any(entry.name == name for entry in entries):
                self.read_at(f"{folder}/{name}", 0, 1)
            else:
                paths += (f"{folder}/{entry.name}" for entry in entries if entry.is_dir(follow_symlinks=False))

    def read(self, path: str, bytes_max: int) -> bytes:
        """Return the content of a file. Raises OSError if it is larger than `bytes_max`."""
        with self.open(path) as file:
            if (size := os.fstat(file.fileno()).st_size) > bytes_max:
                raise OSError(errno.EFBIG, f"the file is larger than {bytes_max} bytes", file.name)
            return file.read(size)

    def read_at(self, path: str, offset: int, size: int) -> bytes:
        """Read up to `size` bytes of a file, starting at `offset`."""
        with self.open(path) as file:
            return os.pread(file.fileno(), size, offset)

    def stat(self, path: str) -> os.stat_result:
        """Return the status of a file, folder or symbolic link, without following the link."""
        return os.lstat(self.absolute_path(path))

    def exists(self, path: str) -> bool:
        """Return whether a path exists. Any error counts as False."""
        with contextlib.suppress(OSError):
            return bool(self.stat(path))
        return False

    def list_entries(self, path: str) -> Iterator[os.DirEntry[str]]:
        """Yield the entries of a folder, in arbitrary order."""
        yield from _scan_directory(self.absolute_path(f"{path}/" if path else ""))

    def absolute_path(self, path: str) -> str:
        """Return the absolute path for a path on this drive. Raises OSError if the path would leave the drive, or lead
        through a symbolic link."""
        absolute, (*folders, name) = str(self.folder), path.split("/")
        if name == ".." or not {"", ".", ".."}.isdisjoint(folders) or "\0" in path:
            raise OSError(errno.ENOENT, "not a valid path on a MinIO drive", path)
        for folder in folders:
            if self._is_link(absolute := f"{absolute}/{folder}"):
                raise OSError(errno.ELOOP, "symbolic links are not followed", absolute)
        return f"{absolute}/{name}"


def describe_file_error(error: OSError) -> str:
    """Return a description of a file error, with the file's name.

    Raises Refused (CannotRead) if the cause is missing permissions or resources, because such an error must not be
    reported as lost data.
    """
    reason = escape_file_name(f"{error.filename or 'a file'}: {error.strerror or error}")
    if error.errno in (errno.EACCES, errno.EPERM, errno.EMFILE, errno.ENFILE, errno.ENOMEM):
        raise Refused("CannotRead", f"this process cannot read MinIO's files: {reason}") from error
    return reason


def escape_file_name(name: str) -> str:
    """Return a file name with escapes for the bytes that are not valid UTF-8."""
    return name.encode(errors="surrogateescape").decode(errors="backslashreplace")


def invalid_key_reason(key: str) -> str | None:
    """Return the reason why a path is not a valid object key, or None if it is valid."""
    if escape_file_name(key) != key:
        return "the file name is not valid UTF-8"
    return f"the key is longer than {KEY_BYTES_MAX} bytes" if len(key.encode()) > KEY_BYTES_MAX else None


def walk[T](
    top: str, visit: Callable[[str], Generator[T, None, Iterable[str]]], load: Callable[[str], object]
) -> Iterator[T]:
    """Walk a tree without recursion. `visit` yields its results for a path, and returns the names of the path's
    children. On a slow drive, `load` is called concurrently for the next paths, to cache what `visit` will read."""

    def prefetched(prefix: str, names: Iterable[str]) -> Iterator[str]:
        for window in batched(names, WINDOW_ITEMS, strict=False):
            prefetch(load, [prefix + name for name in window])
            yield from window

    stack: list[tuple[str, Iterator[str]]] = [("", iter([top]))]
    while stack:
        prefix, names = stack[-1]
        if (name := next(names, None)) is None:
            stack.pop()
        else:
            below = yield from visit(prefix + name)
            stack.append((f"{prefix}{name}/", prefetched(f"{prefix}{name}/", below)))


def hash_file_metadata(folders: Iterable[Path]) -> int | None:
    """Return a hash of the names, sizes and times of all of MinIO's files, to detect changes.

    No file is opened, so this is much faster than reading the objects' metadata. The hash is valid only in this
    process. Returns None if a folder cannot be listed, or if the drive needs seeks, with which it is no faster.
    """
    total, deadline = 0, time.monotonic() + _HASH_WAIT_S_MAX
    for top in folders:
        # Left out of the hash of MinIO's files, because the takeover itself rewrites `format.json*`.
        of_move = f"{top}/{MINIO_SYSTEM_FOLDER}/format.json"
        stack: list[Iterator[os.DirEntry[str]]] = [
            (one for one in _scan_directory(top) if one.name not in _IGNORED_TOP_FOLDERS)
        ]
        try:
            while stack:
                for entry in stack[-1]:
                    if entry.path.startswith(of_move):
                        continue
                    if time.monotonic() > (deadline := deadline + _HASH_ENTRY_S_MAX):
                        return None
                    total += hash(entry.path)
                    if entry.is_dir(follow_symlinks=False):
                        stack.append(_scan_directory(entry.path))
                        break
                    status = entry.stat(follow_symlinks=False)
                    total += hash((status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns))
                else:
                    stack.pop()
        except OSError:
            return None
    return total


def _scan_directory(folder: Path | str) -> Iterator[os.DirEntry[str]]:
    with os.scandir(folder) as entries:
        yield from entries


def sort_unique_names(names: Iterator[str]) -> Iterator[str]:
    """Consume all names immediately, and return them sorted and without duplicates. Raises Refused (CannotRecord) if a
    temporary file is needed and cannot be written."""
    first = [*islice(names, NAMES_IN_MEMORY)]
    if len(first) < NAMES_IN_MEMORY:
        return iter(sorted({*first}))
    spilled = _sort_unique_in_temp_file(chain(first, names))
    return chain([next(spilled)], spilled)


def _sort_unique_in_temp_file(names: Iterator[str]) -> Iterator[str]:
    try:
        # An empty database name makes SQLite use a temporary file.
        with contextlib.closing(sqlite3.connect("", check_same_thread=False)) as database:
            database.executescript("PRAGMA journal_mode = OFF; PRAGMA cache_size = -512; CREATE TABLE names (name)")
            database.executemany("INSERT INTO names VALUES (?)", ((os.fsencode(name),) for name in names))
            for (name,) in database.execute("SELECT name FROM names GROUP BY name"):
                yield os.fsdecode(name)
    except sqlite3.Error as error:
        raise Refused(
            "CannotRecord", f"cannot store a directory listing in a temporary file (see TMPDIR): {error}"
        ) from error
