"""The files of a destination, in a folder or in a bucket. Several threads may use one store."""

import hashlib
import os
import secrets
import threading
import time
from collections.abc import Buffer, Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple, Protocol

from api.client.http import status_of
from api.client.s3 import S3Client, path_of
from api.client.s3_writes import lasting_lock, lock_in, md5_header, raise_lock
from api.protocols.s3.formats.locks import parse_configuration
from api.runtime.http.timestamps import parse_iso_ms
from cluster.disk import sync_directory, sync_file
from cluster.errors import Refused, TrilithError, Unavailable
from cluster.limits import KIB, MIB
from cluster.linux import fcntl
from cluster.volumes import is_on_own_drive
from metaraft.protocol.locks import Lock, Retention

FILE_BYTES_MAX = 32 * MIB
"""No file of a destination is longer."""

UNFINISHED = "unfinished"
"""The folder in which files are written before they get their names."""

HOLE = b"\0"
"""A file with this content takes no block in a folder, so a full drive accepts it."""

_READ_ATTEMPTS = 4
_VERSIONS_MAX = 100_000
"""Versions of one file. A lock of an earlier release gains one each minute."""


class Listed(NamedTuple):
    """A file. `written_s` is a time of the store's clock."""

    name: str
    size: int
    written_s: float


class Store(Protocol):
    """All methods raise OSError or the errors of `S3Client`."""

    def write(self, name: str, pieces: Sequence[Buffer]) -> None:
        """Write a file, atomically and durably."""

    def read(self, name: str, start: int = 0, stop: int = FILE_BYTES_MAX) -> bytes:
        """What a file has of this range; nothing if it is missing."""

    def files(self, folder: str) -> Iterator[Listed]:
        """All files below a folder, in any order."""

    def delete(self, name: str, *, or_hide: bool = False) -> bool:
        """Delete a file for good, and return whether the store allows that. `or_hide` accepts a delete marker."""

    def try_flock(self, held: ExitStack, *, exclusive: bool) -> bool:
        """Lock the store in the kernel until `held` closes. False if it is busy, or not on a drive of this machine."""
        return False


class FolderStore(Store):
    """A folder that only its owner can enter. The first write creates it."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._creating = threading.Lock()
        self._has_written = False

    def write(self, name: str, pieces: Sequence[Buffer]) -> None:
        file, draft = self._root / name, self._root / UNFINISHED / secrets.token_hex(8)
        with self._creating:
            if self._has_written:
                draft.parent.stat()  # if the drive was unmounted, the rest must not go to the folder beneath it
            _create_folder(draft.parent)
            self._has_written = True
            _create_folder(file.parent)
        try:
            with open(draft, "xb", opener=lambda path, flags: os.open(path, flags, 0o600)) as opened:
                if pieces == [HOLE]:
                    opened.truncate(len(HOLE))
                else:
                    opened.writelines(pieces)
                sync_file(opened)
                os.posix_fadvise(opened.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)  # the cache is for the cluster
            draft.replace(file)
        except OSError as error:  # the error of a write names no file
            raise OSError(error.errno, error.strerror, str(self._root)) from error
        finally:
            with suppress(OSError):
                draft.unlink()
        sync_directory(file.parent)

    def read(self, name: str, start: int = 0, stop: int = FILE_BYTES_MAX) -> bytes:
        try:
            with (self._root / name).open("rb") as opened:
                opened.seek(start)
                data = opened.read(max(0, min(stop, os.fstat(opened.fileno()).st_size) - start))
                os.posix_fadvise(opened.fileno(), start, len(data), os.POSIX_FADV_DONTNEED)  # a cache would hide damage
                return data
        except FileNotFoundError:
            return b""

    def files(self, folder: str) -> Iterator[Listed]:
        with suppress(FileNotFoundError), os.scandir(self._root / folder) as entries:
            for entry in entries:
                with suppress(FileNotFoundError):  # deleted meanwhile
                    if entry.is_dir():
                        yield from self.files(f"{folder}/{entry.name}")
                    else:
                        yield Listed(f"{folder}/{entry.name}", entry.stat().st_size, entry.stat().st_mtime)

    def delete(self, name: str, *, or_hide: bool = False) -> bool:
        try:
            (self._root / name).unlink(missing_ok=True)
        except PermissionError:
            return False
        sync_directory((self._root / name).parent)
        return True

    def try_flock(self, held: ExitStack, *, exclusive: bool) -> bool:
        with suppress(OSError):
            if not self._has_written:
                _create_folder(self._root)
            if is_on_own_drive(self._root):
                held.callback(os.close, folder := os.open(self._root, os.O_DIRECTORY))
                fcntl.flock(folder, (fcntl.LOCK_EX if exclusive else fcntl.LOCK_SH) | fcntl.LOCK_NB)
                return True
        return False


def _create_folder(folder: Path) -> None:
    if not folder.is_dir():
        _create_folder(folder.parent)
        folder.mkdir(mode=0o700, exist_ok=True)
        sync_directory(folder.parent)


class BucketStore(Store):
    """The keys below `prefix` in a bucket. All uploads together send `bytes_per_s` at most, unless that is 0."""

    def __init__(self, connect: Callable[[], S3Client], bucket: str, prefix: str, bytes_per_s: int = 0) -> None:
        self._connect = connect
        self._bucket = bucket
        self._prefix = prefix
        self._bytes_per_s = bytes_per_s
        self._idle: list[S3Client] = []
        self._lock = threading.Lock()
        self._send_at = 0.0

    def close(self) -> None:
        while self._idle:
            self._idle.pop().close()

    def write(self, name: str, pieces: Sequence[Buffer]) -> None:
        data = b"".join(pieces)
        headers = md5_header(hashlib.md5(data, usedforsecurity=False).digest())  # object lock requires it
        with self._client() as client:
            client.headers(
                "PUT", self._path(name), headers=headers, body=lambda: _Body(data, self._allow), size=len(data)
            )

    def read(self, name: str, start: int = 0, stop: int = FILE_BYTES_MAX) -> bytes:
        attempts = _READ_ATTEMPTS  # the client does not repeat a request whose response breaks off
        while True:
            try:
                with self._client() as client:
                    response = client.call("GET", self._path(name), headers={"range": f"bytes={start}-{stop - 1}"})
                    response.body_bytes_max = FILE_BYTES_MAX
                    return response.body() if response.status == 206 else response.body()[start:stop]
            except Refused as error:
                if error.code == "NoSuchKey" or status_of(error) == "416":
                    return b""
                raise
            except Unavailable as error:
                if error.code != "BrokenBody" or not (attempts := attempts - 1):
                    raise

    def files(self, folder: str) -> Iterator[Listed]:
        query = {"list-type": "2", "prefix": f"{self._prefix}/{folder}/"}
        while True:
            with self._client() as client:
                page = client.document(path_of(self._bucket), query)
            for one in page.all("Contents"):
                size, written_ms = one.value("Size") or "", parse_iso_ms(one.value("LastModified") or "")
                if not size.isdecimal() or written_ms is None:
                    raise Unavailable("BadAnswer", f"the listing of {self._bucket} lacks a size or a time")
                yield Listed((one.value("Key") or "").removeprefix(f"{self._prefix}/"), int(size), written_ms / 1000)
            if page.value("IsTruncated") != "true":
                return
            if (token := page.value("NextContinuationToken") or "") in ("", query.get("continuation-token")):
                raise Unavailable("BadAnswer", f"the listing of {self._bucket} does not end")
            query["continuation-token"] = token

    def delete(self, name: str, *, or_hide: bool = False) -> bool:
        # A delete marker would free no space, and would hide a file that object lock is meant to keep.
        for by_version in (True, False) if or_hide else (True,):
            try:
                self._delete(self._path(name), by_version=by_version)
            except Refused as error:
                if status_of(error) in ("400", "403", "405", "409"):
                    continue
                if status_of(error) != "404":
                    raise
            return True
        return False

    def retention(self, file: Listed) -> Retention | None:
        """The retention of a file, as the file or else the bucket's default shows it. Each needs another right.
        Raises Refused if the bucket has versions, and so may be locked, but the key has neither right."""
        with self._client() as client:
            headers = client.headers("HEAD", path := self._path(file.name))
            if (found := lock_in(headers).retention) is not None:
                return found
            try:
                default = parse_configuration(client.document(path_of(self._bucket), {"object-lock": ""})).default
            except TrilithError as error:  # stores without object lock answer in many ways
                if status_of(error) == "403" and headers.get("x-amz-version-id", "null") != "null":
                    _require_readable_retention(client, path)
                return None
        return None if default is None else default.starting(int(1000 * file.written_s))

    def retain(self, retention: Retention, name: str) -> None:
        """Lock a file at least this long."""
        with self._client() as client:
            present = lock_in(client.headers("HEAD", self._path(name)))
            mode = (lasting_lock(present, 1000 * time.time()).retention or retention).mode  # a change needs a bypass
            raise_lock(client, self._path(name), {}, present, Lock(Retention(mode, retention.until_ms)))

    def _delete(self, path: str, *, by_version: bool) -> None:
        with self._client() as client:
            for _ in range(_VERSIONS_MAX):
                version = client.headers("HEAD", path).get("x-amz-version-id") if by_version else None
                client.headers("DELETE", path, query={"versionId": version} if version else None)
                if not version:
                    return

    def _path(self, name: str) -> str:
        return path_of(self._bucket, f"{self._prefix}/{name}")

    @contextmanager
    def _client(self) -> Iterator[S3Client]:
        with self._lock:
            client = self._idle.pop() if self._idle else self._connect()
        try:
            yield client
        except BaseException:
            client.close()
            raise
        self._idle.append(client)

    def _allow(self, size: int) -> int:
        """Wait until some of `size` bytes may be sent, and return their number."""
        if not self._bytes_per_s:
            return size
        size = min(size, max(KIB, self._bytes_per_s // 8))
        with self._lock:
            now = time.monotonic()
            self._send_at = until = max(self._send_at, now) + size / self._bytes_per_s
        time.sleep(until - now)
        return size


class _Body:
    def __init__(self, data: bytes, allow: Callable[[int], int]) -> None:
        self._data = data
        self._allow = allow
        self._offset = 0

    def read(self, size: int, /) -> bytes:
        start, self._offset = self._offset, self._offset + self._allow(size)
        return self._data[start : self._offset]


def _require_readable_retention(client: S3Client, path: str) -> None:
    try:
        client.document(path, {"retention": ""})
    except TrilithError as error:
        if status_of(error) == "403":
            message = "without s3:GetObjectRetention, the key cannot see whether the bucket is locked"
            raise Refused("AccessDenied", message) from error
