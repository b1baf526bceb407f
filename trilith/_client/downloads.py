"""Reads an object as a stream, and continues at the same byte if the connection breaks.

Rules:
* All bytes come from one object: each later request names the ETag of the first response.
* A download of the entire object is verified against its checksum before the last piece is handed out.
"""

import errno
import io
from collections.abc import Buffer, Generator
from email.message import Message

from trilith._client.http import PIECE_BYTES
from trilith._client.names import Name
from trilith._client.objects import DownloadChecksum
from trilith._client.paths import object_path, version_query
from trilith._client.pool import Pool
from trilith._errors import Corrupt, Unavailable


class Download:
    """The download of one object. `headers` and `size` are known once the first piece has been requested."""

    headers: Message
    size: int

    def __init__(self, pool: Pool, name: Name) -> None:
        self._pool, self._name = pool, name
        self.etag = ""

    def pieces(self, start: int = 0, stop: int | None = None, piece_bytes: int = PIECE_BYTES) -> Generator[bytes]:
        """Yield the bytes from `start` up to `stop`, or up to the end of the object."""
        check, failures, is_entire = None, 0, (start, stop) == (0, None)
        with self._pool.connection() as client:
            while True:
                sent = {"If-Match": f'"{self.etag}"'} if self.etag else {}
                if start or stop is not None:
                    sent["Range"] = f"bytes={start}-{'' if stop is None else stop - 1}"
                response = client.call("GET", object_path(self._name), query=version_query(self._name), headers=sent)
                if "Range" in sent and response.status != 206:
                    raise Corrupt("BadAnswer", f"{self._name}: the server, or a proxy, has ignored the byte range")
                self._read_headers(response.headers)
                if is_entire and check is None:
                    check = DownloadChecksum(response.headers)
                try:
                    for piece in response.iter_pieces(piece_bytes):
                        start, failures = start + len(piece), 0
                        if check is not None:
                            check.update(piece)
                            if start == self.size:
                                check.verify(self._name)
                        yield piece
                except Unavailable as error:
                    client.pause_after_broken_body(error, failures := failures + 1)
                else:
                    if check is not None:  # a proxy may have replaced the length by chunked encoding
                        check.verify(self._name)
                    return

    def _read_headers(self, headers: Message) -> None:
        self.headers, self.etag = headers, headers.get("ETag", "").removeprefix("W/").strip('"')
        self.size = int(headers.get("Content-Range", "").rpartition("/")[2] or headers.get("Content-Length", "-1"))


class ObjectReader(io.BufferedReader):
    """A seekable binary file that reads one object. It is not safe to share between threads.

    If the object is replaced while it is read, the reader never mixes the two contents: it either continues with the
    old content, or raises `PreconditionFailed`.
    """

    etag: str
    size: int

    def __init__(self, download: Download) -> None:
        super().__init__(_RawReader(download))
        self.etag, self.size = download.etag, download.size


class _RawReader(io.RawIOBase):
    def __init__(self, download: Download) -> None:
        self._download, self._position = download, 0
        self._pieces: Generator[bytes] | None = download.pieces()
        self._piece = memoryview(next(self._pieces, b""))
        self._failure: Corrupt | None = None

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def readinto(self, buffer: Buffer, /) -> int:
        if self._failure is not None:
            raise self._failure
        if not self._piece and not 0 <= self._download.size <= self._position:
            self._pieces = self._pieces or self._download.pieces(self._position)
            try:
                self._piece = memoryview(next(self._pieces, b""))
            except BaseException as error:
                # The generator has ended, and the next read must not take that for the end of the object.
                self._pieces, self._failure = None, error if isinstance(error, Corrupt) else None
                raise
        target = memoryview(buffer).cast("B")
        count = min(len(target), len(self._piece))
        target[:count], self._piece = self._piece[:count], self._piece[count:]
        self._position += count
        return count

    def seek(self, offset: int, whence: int = io.SEEK_SET, /) -> int:
        position = offset + (0, self._position, self._download.size)[whence]
        if position < 0:
            raise OSError(errno.EINVAL, f"the position {position} is before the start of the object")
        if 0 <= position - self._position <= len(self._piece):
            self._piece = self._piece[position - self._position :]
        else:
            self._end_request()
        self._position = position
        return position

    def close(self) -> None:
        self._end_request()
        super().close()

    def _end_request(self) -> None:
        if self._pieces is not None:
            self._pieces.close()
        self._pieces, self._piece = None, memoryview(b"")
