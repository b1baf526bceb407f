"""Stores the files of a backup destination in a folder or in an S3 bucket. The stores are thread-safe."""

import hashlib
import os
import secrets
import threading
import time
from collections import deque
from collections.abc import Buffer, Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple, Protocol

from api.client.s3 import S3Client, s3_path
from api.client.s3_writes import lock_from_headers, md5_header, strengthen_object_lock, unexpired_object_lock
from api.protocols.s3.formats.locks import parse_configuration
from api.runtime.http.timestamps import parse_iso_ms
from cluster.disk import is_on_fuse, sync_directory, sync_file, sync_new_name_on_fuse
from cluster.errors import Refused, TrilithError, Unavailable
from cluster.limits import KIB, MIB
from cluster.linux import fcntl
from cluster.volumes import is_on_local_file_system
from metaraft.protocol.locks import Lock, Retention
from trilith._client.http import http_status_of

FILE_BYTES_MAX = 32 * MIB
"""The maximum size of any file in a backup destination."""

UNFINISHED_FOLDER = "unfinished"
"""The subfolder in which files are written before they are renamed to their final names."""

SPARSE_CONTENT = b"\0"
"""File content that is stored as a sparse file if the backup destination is a folder. It needs no disk block, so even a
full drive accepts it."""

_READ_ATTEMPTS = 4
_VERSIONS_MAX = 100_000
"""The maximum number of versions of one file that a delete removes.

A lock file of an earlier release gains one version each minute.
"""


class ListedFile(NamedTuple):
    """A file in a listing of a backup store. `written_s` is its modification time, by the store's clock."""

    name: str
    size: int
    written_s: float


class BackupStore(Protocol):
    """The storage of a backup destination's files. All methods may raise OSError or the errors of `S3Client`."""

    def write(self, name: str, pieces: Sequence[Buffer]) -> None:
        """Write a file, atomically and durably."""

    def read(self, name: str, start: int = 0, stop: int = FILE_BYTES_MAX) -> bytearray:
        """Return the bytes of a file from `start` to `stop`, or empty bytes if the file is missing."""

    def files(self, folder: str) -> Iterator[ListedFile]:
        """Yield all files below a folder, in any order."""

    def delete(self, name: str, *, or_hide: bool = False) -> bool:
        """Delete a file permanently, and return whether the store allowed it.

        With `or_hide`, hiding the file with a delete marker also counts as success.
        """

    def try_flock(self, held: ExitStack, *, exclusive: bool) -> bool:
        """Try to lock the store with flock(2) until `held` closes.

        Returns False if the lock is busy, or if the store is not on a local drive.
        """
        return False


class FolderStore(BackupStore):
    """A backup store in a local folder that only its owner can access. The first write creates the folder."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._creating = threading.Lock()
        self._has_written = False

    def write(self, name: str, pieces: Sequence[Buffer]) -> None:
        file, draft = self._root / name, self._root / UNFINISHED_FOLDER / secrets.token_hex(8)
        with self._creating:
            if self._has_written:
                draft.parent.stat()  # fails if the drive was unmounted, so nothing is written into its mount point
            _create_folder(draft.parent)
            self._has_written = True
            _create_folder(file.parent)
        try:
            with open(draft, "xb", opener=lambda path, flags: os.open(path, flags, 0o600)) as opened:
                if pieces == [SPARSE_CONTENT]:
                    opened.truncate(len(SPARSE_CONTENT))
                else:
                    opened.writelines(pieces)
                sync_file(opened)
                # Keep backup files out of the page cache, which the cluster's own data needs.
                os.posix_fadvise(opened.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            is_new_on_fuse = is_on_fuse(draft) and not file.exists()
            draft.replace(file)
        except OSError as error:  # add the path, which the error of a failed write lacks
            raise OSError(error.errno, error.strerror, str(self._root)) from error
        finally:
            with suppress(OSError):
                draft.unlink()
        if is_new_on_fuse:
            sync_new_name_on_fuse(file)
        else:
            sync_directory(file.parent)

    def read(self, name: str, start: int = 0, stop: int = FILE_BYTES_MAX) -> bytearray:
        try:
            with (self._root / name).open("rb") as opened:
                opened.seek(start)
                data = bytearray(max(0, min(stop, os.fstat(opened.fileno()).st_size) - start))
                del data[opened.readinto(data) :]
                # Data in the operating system's page cache would hide damage on the drive from later reads.
                os.posix_fadvise(opened.fileno(), start, len(data), os.POSIX_FADV_DONTNEED)
                return data
        except FileNotFoundError:
            return bytearray()

    def files(self, folder: str) -> Iterator[ListedFile]:
        with suppress(FileNotFoundError), os.scandir(self._root / folder) as entries:
            for entry in entries:
                with suppress(FileNotFoundError):  # the file was deleted during the listing
                    if entry.is_dir():
                        yield from self.files(f"{folder}/{entry.name}")
                    else:
                        yield ListedFile(f"{folder}/{entry.name}", entry.stat().st_size, entry.stat().st_mtime)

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
            if is_on_local_file_system(self._root):
                held.callback(os.close, folder := os.open(self._root, os.O_DIRECTORY))
                fcntl.flock(folder, (fcntl.LOCK_EX if exclusive else fcntl.LOCK_SH) | fcntl.LOCK_NB)
                return True
        return False


def _create_folder(folder: Path) -> None:
    if not folder.is_dir():
        _create_folder(folder.parent)
        folder.mkdir(mode=0o700, exist_ok=True)
        sync_directory(folder.parent)


class BucketStore(BackupStore):
    """A backup store in an S3 bucket, below `prefix`. All uploads share a limit of `bytes_per_s`, unless that is 0."""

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
        md5 = hashlib.md5(usedforsecurity=False)
        for piece in pieces:
            md5.update(piece)
        with self._borrow_client() as client:
            client.call_for_headers(
                "PUT",
                self._path(name),
                headers=md5_header(md5.digest()),  # Object Lock requires Content-MD5
                body=lambda: _ThrottledBody(pieces, self._wait_for_upload_allowance),
                size=sum(memoryview(piece).nbytes for piece in pieces),
            )

    def read(self, name: str, start: int = 0, stop: int = FILE_BYTES_MAX) -> bytearray:
        attempts = _READ_ATTEMPTS  # the S3 client does not retry a response that breaks off
        while True:
            try:
                with self._borrow_client() as client:
                    response = client.call("GET", self._path(name), headers={"range": f"bytes={start}-{stop - 1}"})
                    data = bytearray()
                    for piece in response.iter_pieces():
                        data += piece
                        if len(data) > FILE_BYTES_MAX:
                            raise Unavailable("BadAnswer", f"{name} has more than {FILE_BYTES_MAX} bytes")
                    return data if response.status == 206 else data[start:stop]
            except Refused as error:
                if error.code == "NoSuchKey" or http_status_of(error) == "416":
                    return bytearray()
                raise
            except Unavailable as error:
                if error.code != "BrokenBody" or not (attempts := attempts - 1):
                    raise

    def files(self, folder: str) -> Iterator[ListedFile]:
        query = {"list-type": "2", "prefix": f"{self._prefix}/{folder}/"}
        while True:
            with self._borrow_client() as client:
                page = client.get_xml(s3_path(self._bucket), query)
            for one in page.all("Contents"):
                size, written_ms = one.value("Size") or "", parse_iso_ms(one.value("LastModified") or "")
                if not size.isdecimal() or written_ms is None:
                    raise Unavailable(
                        "BadAnswer",
                        f"the listing of the bucket {self._bucket} has an entry without a valid size or modification "
                        "time",
                    )
                yield ListedFile(
                    (one.value("Key") or "").removeprefix(f"{self._prefix}/"), int(size), written_ms / 1000
                )
            if page.value("IsTruncated") != "true":
                return
            if (token := page.value("NextContinuationToken") or "") in ("", query.get("continuation-token")):
                raise Unavailable(
                    "BadAnswer",
                    f"the listing of the bucket {self._bucket} does not end: the store returned no new continuation "
                    "token",
                )
            query["continuation-token"] = token

    def delete(self, name: str, *, or_hide: bool = False) -> bool:
        # Delete by version id first. A delete marker would free no space, and would hide a file that Object Lock
        # protects.
        for by_version in (True, False) if or_hide else (True,):
            try:
                self._delete(self._path(name), by_version=by_version)
            except Refused as error:
                if http_status_of(error) in ("400", "403", "405", "409"):
                    continue
                if http_status_of(error) != "404":
                    raise
            return True
        return False

    def retention(self, file: ListedFile) -> Retention | None:
        """Return the Object Lock retention of a file, from its headers or else from the bucket's default.

        The two sources need different permissions. Raises Refused if the bucket is versioned, and so may be locked, but
        the access key has neither permission.
        """
        with self._borrow_client() as client:
            headers = client.call_for_headers("HEAD", path := self._path(file.name))
            if (found := lock_from_headers(headers).retention) is not None:
                return found
            try:
                default = parse_configuration(client.get_xml(s3_path(self._bucket), {"object-lock": ""})).default
            except TrilithError as error:  # stores without Object Lock return many different errors
                if http_status_of(error) == "403" and headers.get("x-amz-version-id", "null") != "null":
                    _require_readable_retention(client, path)
                return None
        return None if default is None else default.retention_starting_at_time(int(1000 * file.written_s))

    def extend_retention(self, retention: Retention, name: str) -> None:
        """Extend the Object Lock retention of a file so that it lasts at least as long as `retention`."""
        with self._borrow_client() as client:
            current = lock_from_headers(client.call_for_headers("HEAD", self._path(name)))
            # Keep the retention mode, because changing it would need the permission to bypass governance retention.
            mode = (unexpired_object_lock(current, 1000 * time.time()).retention or retention).mode
            strengthen_object_lock(client, self._path(name), {}, current, Lock(Retention(mode, retention.until_ms)))

    def _delete(self, path: str, *, by_version: bool) -> None:
        with self._borrow_client() as client:
            for _ in range(_VERSIONS_MAX):
                version = client.call_for_headers("HEAD", path).get("x-amz-version-id") if by_version else None
                client.call_for_headers("DELETE", path, query={"versionId": version} if version else None)
                if not version:
                    return

    def _path(self, name: str) -> str:
        return s3_path(self._bucket, f"{self._prefix}/{name}")

    @contextmanager
    def _borrow_client(self) -> Iterator[S3Client]:
        with self._lock:
            client = self._idle.pop() if self._idle else self._connect()
        try:
            yield client
        except BaseException:
            client.close()
            raise
        self._idle.append(client)

    def _wait_for_upload_allowance(self, size: int) -> int:
        """Wait until the bandwidth limit allows sending, and return how many of the `size` bytes may be sent."""
        if not self._bytes_per_s:
            return size
        size = min(size, max(KIB, self._bytes_per_s // 8))
        with self._lock:
            now = time.monotonic()
            self._send_at = until = max(self._send_at, now) + size / self._bytes_per_s
        time.sleep(until - now)
        return size


class _ThrottledBody:
    def __init__(self, pieces: Sequence[Buffer], allow: Callable[[int], int]) -> None:
        self._left = deque(memoryview(piece) for piece in pieces)
        self._allow = allow

    def read(self, size: int, /) -> bytes:
        taken, size = [], self._allow(size)
        while size and self._left:
            piece = self._left.popleft()
            if len(piece) > size:
                self._left.appendleft(piece[size:])
            taken.append(piece[:size])
            size -= len(taken[-1])
        return b"".join(taken)


def _require_readable_retention(client: S3Client, path: str) -> None:
    try:
        client.get_xml(path, {"retention": ""})
    except TrilithError as error:
        if http_status_of(error) == "403":
            message = (
                "the access key lacks the permission s3:GetObjectRetention, which is needed to check whether the "
                "bucket uses Object Lock"
            )
            raise Refused("AccessDenied", message) from error
