"""All reading of MinIO's files. It follows no link below a drive, and opens only regular files."""

import contextlib
import errno
import os
import sqlite3
import stat
import time
from collections.abc import Callable, Generator, Iterable, Iterator
from functools import lru_cache
from itertools import chain, islice
from pathlib import Path
from typing import BinaryIO

from cluster.errors import Refused
from cluster.work_folder import INNER_NAME

SYSTEM = ".minio.sys"

_NOT_MINIOS = (INNER_NAME, "lost+found")

ABSENT = (FileNotFoundError, NotADirectoryError, IsADirectoryError)
"""The errors that mean that a drive does not have a file. After any other OSError, that is unknown."""

NAMES_IN_MEMORY = 1000
"""The names of a larger folder wait in a temporary file."""

KEY_BYTES_MAX = 1024
"""As in S3. This also limits the nesting of folders."""


class Drive:
    """One of MinIO's folders. Paths are relative to it. Thread-safe. The methods raise OSError."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self._is_link = lru_cache(maxsize=64)(os.path.islink)

    def open(self, path: str) -> BinaryIO:
        """Open a regular file."""
        mode = os.lstat(whole := self.whole_path(path)).st_mode
        if not stat.S_ISREG(mode):
            raise OSError(errno.EISDIR if stat.S_ISDIR(mode) else errno.EINVAL, "a link or a special file", whole)
        return open(whole, "rb", 4096)  # with a given size, Python does not ask whether the file is a terminal

    def read(self, path: str, bytes_max: int) -> bytes:
        """The content of a small file."""
        with self.open(path) as file:
            if (size := os.fstat(file.fileno()).st_size) > bytes_max:
                raise OSError(errno.EFBIG, f"more than {bytes_max} bytes", file.name)
            return file.read(size)

    def read_at(self, path: str, offset: int, size: int) -> bytes:
        """At most `size` bytes of a file."""
        with self.open(path) as file:
            return os.pread(file.fileno(), size, offset)

    def stat(self, path: str) -> os.stat_result:
        """The status of a file, a folder or a link."""
        return os.lstat(self.whole_path(path))

    def has(self, path: str) -> bool:
        """Whether a path is known to exist. Raises nothing."""
        with contextlib.suppress(OSError):
            return bool(self.stat(path))
        return False

    def entries(self, path: str) -> Iterator[os.DirEntry[str]]:
        """The entries of a folder, in any order."""
        yield from _entries(self.whole_path(f"{path}/" if path else ""))

    def whole_path(self, path: str) -> str:
        """The absolute path. Raises OSError if it would leave the drive, or lead through a link."""
        whole, (*folders, name) = str(self.folder), path.split("/")
        if name == ".." or not {"", ".", ".."}.isdisjoint(folders) or "\0" in path:
            raise OSError(errno.ENOENT, "not a name that MinIO stores", path)
        for folder in folders:
            if self._is_link(whole := f"{whole}/{folder}"):
                raise OSError(errno.ELOOP, "a link, which is not followed", whole)
        return f"{whole}/{name}"


def reason_for(error: OSError) -> str:
    """The file and its damage. Raises Refused (CannotRead) if the fault is no damage, and must not count as a loss."""
    reason = printable(f"{error.filename or 'a file'}: {error.strerror or error}")
    if error.errno in (errno.EACCES, errno.EPERM, errno.EMFILE, errno.ENFILE, errno.ENOMEM):
        raise Refused("CannotRead", f"this process cannot read MinIO's files: {reason}") from error
    return reason


def printable(name: str) -> str:
    """A file's name, with escapes for bytes that are not UTF-8."""
    return name.encode(errors="surrogateescape").decode(errors="backslashreplace")


def invalid_key(key: str) -> str | None:
    """Why a path cannot be a key, or None."""
    if printable(key) != key:
        return "its name is not UTF-8"
    return f"its name has more than {KEY_BYTES_MAX} bytes" if len(key.encode()) > KEY_BYTES_MAX else None


def walk[T](top: str, visit: Callable[[str], Generator[T, None, Iterable[str]]]) -> Iterator[T]:
    """Walk a tree without recursion. `visit` yields what it finds at a path, and returns the names below the path."""
    stack = [("", iter([top]))]
    while stack:
        prefix, names = stack[-1]
        if (name := next(names, None)) is None:
            stack.pop()
        else:
            below = yield from visit(prefix + name)
            stack.append((f"{prefix}{name}/", iter(below)))


def state_of_files(folders: Iterable[Path]) -> int:
    """A number that changes with any file of MinIO. It opens no file, and so takes a fraction of a survey's time. It
    is valid only in this process, and differs each time if a folder cannot be listed."""
    total = 0
    for top in folders:
        of_move = f"{top}/{SYSTEM}/format.json"  # a move replaces that file, and adds one whose name begins so
        stack: list[Iterator[os.DirEntry[str]]] = [(one for one in _entries(top) if one.name not in _NOT_MINIOS)]
        try:
            while stack:
                for entry in stack[-1]:
                    if entry.path.startswith(of_move):
                        continue
                    total += hash(entry.path)
                    if entry.is_dir(follow_symlinks=False):
                        stack.append(_entries(entry.path))
                        break
                    facts = entry.stat(follow_symlinks=False)
                    total += hash((facts.st_ino, facts.st_size, facts.st_mtime_ns, facts.st_ctime_ns))
                else:
                    stack.pop()
        except OSError:
            return time.monotonic_ns()
    return total


def _entries(folder: Path | str) -> Iterator[os.DirEntry[str]]:
    with os.scandir(folder) as entries:
        yield from entries


def distinct(names: Iterator[str]) -> Iterator[str]:
    """Read all names at once, and return them sorted and without repetitions. Raises Refused (CannotRecord)."""
    first = [*islice(names, NAMES_IN_MEMORY)]
    if len(first) < NAMES_IN_MEMORY:
        return iter(sorted({*first}))
    spilled = _distinct_in_file(chain(first, names))
    return chain([next(spilled)], spilled)


def _distinct_in_file(names: Iterator[str]) -> Iterator[str]:
    try:
        with contextlib.closing(sqlite3.connect("", check_same_thread=False)) as database:  # SQLite removes the file
            database.executescript("PRAGMA journal_mode = OFF; PRAGMA cache_size = -512; CREATE TABLE names (name)")
            database.executemany("INSERT INTO names VALUES (?)", ((os.fsencode(name),) for name in names))
            for (name,) in database.execute("SELECT name FROM names GROUP BY name"):
                yield os.fsdecode(name)
    except sqlite3.Error as error:
        raise Refused("CannotRecord", f"a listing cannot be kept in a temporary file (TMPDIR): {error}") from error
