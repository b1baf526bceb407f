"""Splits a large file into parts, and uploads them with several threads.

Each thread has its own connection and takes the next part when it has finished one. A part that the server already has
is compared by its digest and not sent again. If a thread fails, or on an interrupt, all threads stop immediately.
"""

import hashlib
import os
import sys
import threading
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import FIRST_EXCEPTION, ThreadPoolExecutor, wait
from dataclasses import dataclass
from typing import NamedTuple

lazy from awscrt.checksums import crc64nvme

from trilith._client.http import PIECE_BYTES, HttpClient, Response, decode
from trilith._client.names import Name
from trilith._client.paths import part_path
from trilith._client.progress import Meter, NoMeter
from trilith._client.settings import ConnectionSettings
from trilith._errors import Corrupt, Refused
from trilith._protocol.limits import GIB, MIB, UPLOAD_PARTS_MAX
from trilith._protocol.schema import PartEntry

PART_BYTES = 16 * MIB
"""The default part size, which is two full chunks. After a crash, at most one part per thread is sent again."""

PART_BYTES_MIN = 5 * MIB
PART_BYTES_MAX = 5 * GIB
"""The largest size of a part (S3: Amazon S3 multipart upload limits)."""

JOBS = 4
"""The default number of threads. While one part is committed, other parts are transferred."""

ATTEMPTS = 8
"""The number of attempts per request of a multipart upload.

The attempts span about 35 s, which is enough for a killed server to restart, because the restart backoff is at most 10
s.
"""


class PartRange(NamedTuple):
    """The byte range of a file that forms one part of an upload."""

    number: int
    offset: int
    size: int


@dataclass(frozen=True, slots=True)
class Upload:
    """A multipart upload in progress. `existing_parts` holds the parts that the server already has, by number."""

    target: Name
    upload_id: str
    part_bytes: int
    existing_parts: Mapping[int, PartEntry]


def choose_part_size(size: int, requested: int | None) -> int:
    """Return the part size for a file of `size` bytes: `requested` if given, or else a default that suits the size.

    Raises Refused (InvalidArgument) if `requested` is outside the limits.
    """
    least = -(-size // UPLOAD_PARTS_MAX)
    if requested is None:
        return max(PART_BYTES, -(-least // MIB) * MIB)
    least = max(PART_BYTES_MIN, least)
    if not least <= requested <= PART_BYTES_MAX:
        raise Refused(
            "InvalidArgument",
            f"parts of {requested} bytes are not possible for a file of {size} bytes; "
            f"the part size must be {least} to {PART_BYTES_MAX}",
            limit={"part_bytes_min": least, "part_bytes_max": PART_BYTES_MAX},
        )
    return requested


def split_into_parts(size: int, part_bytes: int) -> list[PartRange]:
    """Split a file into the byte ranges of its parts. The last part may be smaller."""
    starts = range(0, size, part_bytes)
    return [PartRange(number, start, min(part_bytes, size - start)) for number, start in enumerate(starts, 1)]


def etag_of_parts(etags: Sequence[str]) -> str:
    """Return the S3 ETag of a multipart object: the MD5 of its parts' ETags, followed by the number of parts."""
    return f"{hashlib.md5(bytes.fromhex(''.join(etags)), usedforsecurity=False).hexdigest()}-{len(etags)}"


class PartUploader:
    """Uploads the parts of one multipart upload from an open file.

    `etags` has the ETag of each stored part. `resumed` counts the parts that the server already had. Both are also
    valid after a failure.
    """

    def __init__(self, access: ConnectionSettings, descriptor: int, upload: Upload, meter: Meter) -> None:
        self._access = access
        self._descriptor = descriptor
        self._upload = upload
        self._meter = meter
        self._stopping = threading.Event()
        self._lock = threading.Lock()
        self._waiting: Iterator[PartRange] = iter(())
        self._clients: list[HttpClient] = []
        self._failure: BaseException | None = None
        self.etags: dict[int, str] = {}
        self.resumed = 0

    def run(self, wanted: Sequence[PartRange], jobs: int) -> None:
        """Upload all parts with `jobs` threads, and raise the first error. All threads have exited when this
        returns."""
        self._waiting = iter(wanted)
        threads = min(jobs, len(wanted))
        with ThreadPoolExecutor(threads, thread_name_prefix="part") as pool:
            try:
                running = {pool.submit(self._run_worker) for _ in range(threads)}
                while running and self._failure is None:  # short waits, because Windows delays Ctrl-C
                    running = wait(running, 0.5, FIRST_EXCEPTION).not_done
            finally:
                self._stop()
        if self._failure is not None:
            raise self._failure

    def _run_worker(self) -> None:
        with HttpClient(self._access, attempts=ATTEMPTS, pause=self._pause) as client:
            with self._lock:
                self._clients.append(client)
            try:
                while (piece := self._next_part()) is not None:
                    etag = self._ensure_part_stored(client, piece)
                    with self._lock:
                        self.etags[piece.number] = etag
            except BaseException as error:
                with self._lock:
                    self._failure = self._failure or error
                raise

    def _next_part(self) -> PartRange | None:
        with self._lock:
            return next(self._waiting, None)

    def _pause(self, seconds: float) -> None:
        if self._stopping.wait(seconds):
            raise _UploadStopped

    def _stop(self) -> None:
        self._stopping.set()
        with self._lock:
            for client in self._clients:
                client.interrupt()

    def _ensure_part_stored(self, client: HttpClient, piece: PartRange) -> str:
        """Upload a part unless the server already has it, and return its ETag."""
        known = self._upload.existing_parts.get(piece.number)
        if known is not None and self._matches_file(known, piece):
            self._meter.add(piece.size)
            with self._lock:
                self.resumed += 1
            return known.etag
        return self._upload_part(client, piece)

    def _upload_part(self, client: HttpClient, piece: PartRange) -> str:
        readings: list[_PartReader] = []

        def source() -> _PartReader:
            for previous in readings:
                previous.undo_progress()
            readings[:] = [self._open_part_reader(piece)]
            return readings[0]

        target = self._upload.target
        path = part_path(target.bucket, self._upload.upload_id, piece.number)
        response = client.call("PUT", path, query={"key": target.key}, body=source, size=piece.size, buffered=True)
        stored = decode(response, PartEntry)
        if stored.crc64nvme is None:
            is_equal = self._matches_file(stored, piece, has_md5=_is_etag_md5(response))
        else:
            is_equal = (stored.size, stored.crc64nvme) == (piece.size, f"{readings[0].crc:016x}")
        if not is_equal:
            raise Corrupt("BadDigest", f"part {piece.number} of {target} was not stored as it was sent")
        return stored.etag

    def _matches_file(self, part: PartEntry, piece: PartRange, *, has_md5: bool = False) -> bool:
        """Read a range of the file, and return whether a part on the server has the same bytes.

        The ETag is compared only if the part has no SHA-256, or if `has_md5` says that the ETag is an MD5.
        """
        if part.size != piece.size:
            return False
        reader = _PartReader(self._descriptor, piece, NoMeter(), self._stopping)
        digests: list[tuple[hashlib._Hash, str]] = [] if part.sha256 is None else [(hashlib.sha256(), part.sha256)]
        if has_md5 or not digests:
            digests.append((hashlib.md5(usedforsecurity=False), part.etag))
        while data := reader.read(PIECE_BYTES):
            for hasher, _ in digests:
                hasher.update(data)
        return all(hasher.hexdigest() == expected for hasher, expected in digests)

    def _open_part_reader(self, piece: PartRange) -> _PartReader:
        return _PartReader(self._descriptor, piece, self._meter, self._stopping)


def _is_etag_md5(response: Response) -> bool:
    """Return whether the ETag in a response is an MD5, which is not the case with SSE-KMS and SSE-C."""
    headers, name = response.headers, "x-amz-server-side-encryption"
    return headers.get(name) != "aws:kms" and f"{name}-customer-algorithm" not in headers


_seeking = threading.Lock()


def _read_at(descriptor: int, size: int, offset: int) -> bytes:
    if sys.platform == "win32":  # Windows has no pread
        with _seeking:
            os.lseek(descriptor, offset, os.SEEK_SET)
            return os.read(descriptor, size)
    return os.pread(descriptor, size, offset)


class _UploadStopped(Exception):
    """Raised in a worker thread to abort it when the upload is being stopped."""


class _PartReader:
    """Reads the bytes of one part from the file, computing their CRC-64/NVME and reporting progress."""

    def __init__(self, descriptor: int, piece: PartRange, meter: Meter, stopping: threading.Event) -> None:
        self._descriptor = descriptor
        self._at, self._stop = piece.offset, piece.offset + piece.size
        self._meter = meter
        self._stopping = stopping
        self._counted = 0
        self.crc = 0

    def read(self, size: int, /) -> bytes:
        """Return the next bytes, or no bytes at the end of the part or of the file."""
        if self._stopping.is_set():
            raise _UploadStopped
        data = _read_at(self._descriptor, min(size, self._stop - self._at), self._at)
        self._at += len(data)
        self.crc = crc64nvme(data, self.crc)
        self._counted += len(data)
        self._meter.add(len(data))
        return data

    def undo_progress(self) -> None:
        """Subtract the bytes read from the progress meter, because they will be read again."""
        self._meter.add(-self._counted)
        self._counted = 0
