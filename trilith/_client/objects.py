"""Object operations on top of `http.Client`: put, get, copy, remove and stat.

A download is checked against the object's checksum before the file gets its final name, and an upload against the
checksum of the bytes sent. That is the CRC-64/NVME, which is up to 50 times faster than SHA-256. Small objects use
SHA-256, which saves a command the import of the CRC's library.
"""

import contextlib
import hashlib
import os
import sys
import threading
from base64 import b64encode
from collections.abc import Buffer, Callable, Iterable
from email.message import Message
from functools import partial
from io import BufferedReader
from pathlib import Path
from typing import Any, BinaryIO, cast

lazy from awscrt.checksums import crc64nvme

from trilith._client.http import PIECE_BYTES, HttpClient, decode
from trilith._client.name_collisions import name_collision_error
from trilith._client.names import Name
from trilith._client.paths import bucket_path, copy_headers, object_path, version_query
from trilith._client.progress import Meter
from trilith._errors import Corrupt, Refused, Unavailable
from trilith._protocol.content_check import CHECK_CONTENT
from trilith._protocol.content_types import guess_content_type
from trilith._protocol.limits import MIB

type _Headers = Message | dict[str, str]

_SMALL_BYTES = MIB
_WRITEBACK_BYTES = 16 * MIB

_renaming = threading.Lock()


def put_file(client: HttpClient, file: Path, target: Name, meter: Meter, headers: dict[str, str]) -> dict[str, Any]:
    """Upload a regular file in one request, using the size that it has when it is opened. Raises Refused (NotAFile)
    for a file that reports no size."""
    require_regular_file(file)
    with file.open("rb") as opened:
        size = os.fstat(opened.fileno()).st_size
        if not size and opened.read(1) and not (size := os.fstat(opened.fileno()).st_size):
            raise Refused("NotAFile", f"{file} has content but no size, as in /proc; upload it as a stream instead")
        opened.seek(0)
        sources: list[_HashingProgressReader] = []

        def source() -> _HashingProgressReader:
            opened.seek(0)
            meter.start(target.key, size)
            sources[:] = [_HashingProgressReader(opened.read, meter, hashes=size <= _SMALL_BYTES)]
            return sources[0]

        sent = {"Content-Type": guess_content_type(file.name), **headers}
        if size > _SMALL_BYTES:
            sent |= checksum_header(opened.read(min(PIECE_BYTES, size - at)) for at in range(0, size, PIECE_BYTES))
        response = client.call("PUT", object_path(target), headers=sent, body=source, size=size, buffered=True)
        return _verify_upload(decode(response, dict[str, Any]), sources[0], target)


def checksum_header(pieces: Iterable[Buffer]) -> dict[str, str]:
    """Return the header with which the server verifies an upload of these pieces before it stores anything."""
    value = 0
    for piece in pieces:
        value = crc64nvme(cast(bytes, piece), value)
    return {"X-Crc64nvme": f"{value:016x}"}


def require_regular_file(file: Path) -> None:
    """Check that a path is a regular file or a link to one. Raises Refused (NotAFile, NoSuchFile) otherwise."""
    if file.is_dir():
        raise Refused("NotAFile", f"{file} is a folder; add -r to store all files in it")
    if not file.is_file():
        raise Refused("NoSuchFile" if not file.exists() else "NotAFile", f"{file} is not a file that can be read")


def upload_standard_input(client: HttpClient, target: Name, meter: Meter, headers: dict[str, str]) -> dict[str, Any]:
    """Upload standard input, whose length is unknown. The request is not retried."""
    client.calibrate_signer()
    meter.start(target.key, None)
    # Use read1, which does not wait until a slow pipe has filled the buffer.
    source = _HashingProgressReader(cast(BufferedReader, sys.stdin.buffer).read1, meter)
    sent = {"Content-Type": "application/octet-stream", **headers}
    response = client.call("PUT", object_path(target), headers=sent, body=lambda: source, repeatable=False)
    return _verify_upload(decode(response, dict[str, Any]), source, target)


def _verify_upload(stored: dict[str, Any], sent: _HashingProgressReader, target: Name) -> dict[str, Any]:
    """Check the stored object's SHA-256 against the bytes sent, and return `stored`. Raises Corrupt (BadDigest)."""
    if sent.sha256 is not None and stored.get("sha256") not in (None, sent.sha256.hexdigest()):
        raise Corrupt("BadDigest", f"{target}: the bytes stored are not those that were sent; delete the object")
    return stored


class _HashingProgressReader:
    """An upload source that hashes the bytes read and reports them to a progress meter."""

    def __init__(self, read: Callable[[int], bytes], meter: Meter, *, hashes: bool = True) -> None:
        self._read = read
        self._meter = meter
        self.sha256 = hashlib.sha256() if hashes else None

    def read(self, size: int, /) -> bytes:
        piece = self._read(size)
        if self.sha256 is not None:
            self.sha256.update(piece)
        self._meter.add(len(piece))
        return piece


def get_file(client: HttpClient, source: Name, file: Path, meter: Meter, *, is_new: bool = False) -> int:
    """Download an object to a file with `replace_file`, and return its size."""

    def write(sink: BinaryIO) -> int:
        return (_download if file.exists() and not file.is_file() else _download_with_retries)(
            client, source, sink, meter
        )

    return replace_file(file, write, is_new=is_new)


def replace_file(file: Path, write: Callable[[BinaryIO], int], *, is_new: bool = False) -> int:
    """Let `write` fill a temporary file, sync that file, and rename it to `file`. Returns the result of `write`.

    Symbolic links are followed; a special file (/dev/null, a named pipe) is written to and not replaced. With `is_new`,
    raises Refused (UnsafeKey) if the file exists by now, because a parallel download has another spelling of its name.
    """
    path, existed = os.fspath(file), os.path.lexists(file)
    if existed:
        if file.is_dir():
            raise Refused("NotAFile", f"{file} is a folder; specify the path of a file")
        if file.exists() and not file.is_file():
            with file.open("wb") as special:
                return write(special)
        path, existed = os.path.realpath(path), file.exists()
    if not os.path.isdir(folder := os.path.dirname(path) or "."):
        os.makedirs(os.path.realpath(folder), exist_ok=True)
    # Avoid `mkstemp`, which on Windows retries almost endlessly in a folder that it may not write to.
    temporary = os.path.join(folder, f".trilith-{os.urandom(8).hex()}")
    try:
        with open(temporary, "xb", opener=partial(os.open, mode=0o600 if existed else 0o666)) as opened:
            size = write(opened)
            opened.flush()
            if sys.platform != "win32" and existed and file.exists():
                os.fchmod(opened.fileno(), file.stat().st_mode & 0o777)
            os.fsync(opened.fileno())
        with _renaming:
            if is_new and os.path.lexists(path):
                raise name_collision_error(file)
            os.replace(temporary, path)
    except BaseException:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(temporary)
        raise
    return size


def download_to_standard_output(client: HttpClient, source: Name, meter: Meter) -> int:
    """Download an object to standard output. A wrong checksum raises Corrupt only after the bytes were written."""
    size = _download(client, source, sys.stdout.buffer, meter)
    sys.stdout.buffer.flush()
    return size


def _download_with_retries(client: HttpClient, source: Name, sink: BinaryIO, meter: Meter) -> int:
    """Download an object to `sink`, restarting from the beginning if the connection fails midway."""
    attempt = 0
    while True:
        try:
            return _download(client, source, sink, meter)
        except Unavailable as error:
            if error.code != "BrokenBody":
                raise
            client.pause_after_broken_body(error, attempt := attempt + 1)
            sink.seek(0)
            sink.truncate()


def _download(client: HttpClient, source: Name, sink: BinaryIO, meter: Meter) -> int:
    response = client.call("GET", object_path(source), query=version_query(source))
    return write_verified(source, response.headers, response.iter_pieces(), sink, meter)


def write_verified(source: Name, headers: _Headers, pieces: Iterable[bytes], sink: BinaryIO, meter: Meter) -> int:
    """Write the body of a download, and return its size. Raises Corrupt if it lacks the checksum in `headers`."""
    length = headers.get("content-length", "")
    meter.start(source.key, int(length) if length.isdigit() else None)
    check = DownloadChecksum(headers)
    size = written_back = 0
    for piece in pieces:
        check.update(piece)
        sink.write(piece)
        size += len(piece)
        meter.add(len(piece))
        if size >= written_back + _WRITEBACK_BYTES:
            _start_writeback(sink)
            written_back = size
    check.verify(source)
    return size


def _start_writeback(sink: BinaryIO) -> None:
    """Let Linux write a file to the drive while the download continues, so that the final sync has little to do.

    This also frees the pages that are already on the drive. Reusing them takes a third of the CPU time of fresh pages,
    and a large download does not displace other files from the page cache.
    """
    if sys.platform == "linux":
        with contextlib.suppress(OSError):  # the sink may be a pipe
            os.posix_fadvise(sink.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


class DownloadChecksum:
    """Verifies a download against the checksum that the response declares: SHA-256 or CRC-64/NVME."""

    def __init__(self, headers: _Headers) -> None:
        declared = headers.get("repr-digest", "")
        self._sha256 = declared if declared.startswith("sha-256=") else ""
        self._hasher = hashlib.sha256()
        length = headers.get("content-length", "")
        is_small = length.isdigit() and int(length) <= _SMALL_BYTES
        self._crc = "" if self._sha256 and is_small else headers.get("x-crc64nvme", "")
        self._value = 0
        if self._crc:
            self._add: Callable[[bytes, int], int] = crc64nvme

    def update(self, piece: bytes) -> None:
        """Add the next piece of the body to the checksum."""
        if self._crc:
            self._value = self._add(piece, self._value)
        elif self._sha256:
            self._hasher.update(piece)

    def verify(self, source: Name) -> None:
        """Raise Corrupt (BadDigest) if a checksum was declared, and the bytes do not match it."""
        if not self._matches():
            raise Corrupt("BadDigest", f"{source}: the bytes received do not match the object's checksum")

    def _matches(self) -> bool:
        if self._crc:
            return self._crc == f"{self._value:016x}"
        # The declared SHA-256 has the digest format of RFC 9530.
        return not self._sha256 or self._sha256 == f"sha-256=:{b64encode(self._hasher.digest()).decode()}:"


def copy(client: HttpClient, source: Name, target: Name, headers: dict[str, str] | None = None) -> dict[str, Any]:
    """Copy an object inside the store, without transferring its bytes."""
    sent = copy_headers(source) | (headers or {})
    return decode(client.call("PUT", object_path(target), headers=sent), dict[str, Any])


def remove(client: HttpClient, name: Name, *, bypass: bool = False) -> None:
    """Delete an object, or permanently delete a version. A missing object is not an error.

    `bypass` overrides a retention in GOVERNANCE mode.
    """
    client.call("DELETE", object_path(name), query=version_query(name) | ({"bypass": "true"} if bypass else {})).body()


def is_missing(client: HttpClient, name: Name) -> bool:
    """Return whether the object or version certainly does not exist. False if the user may not read it."""
    try:
        stat(client, name)
    except (Refused, Corrupt) as error:
        return error.code in ("NoSuchKey", "NoSuchVersion")
    return False


def stat(client: HttpClient, name: Name, *, checked: bool = False) -> dict[str, Any]:
    """Return an object's metadata, or the bucket's if the name has no key. With `checked`, the server also reports
    whether the object's data is unreadable."""
    if not name.key:
        return decode(client.call("GET", bucket_path(name.bucket)), dict[str, Any])
    query = {"metadata": "", **version_query(name)}
    headers = CHECK_CONTENT if checked else None
    return decode(client.call("GET", object_path(name), query=query, headers=headers), dict[str, Any])
