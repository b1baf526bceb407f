"""Writes a zip file as a stream, without seeking. Source: PKWARE's APPNOTE.TXT.

Entries are deflated at level 0. That costs no more than storing them uncompressed, and lets tools that read a zip file
sequentially find the end of each entry. `zipfile` uses Zip64 where sizes or counts require it.
"""

import stat
import struct
import time
from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
lazy import zipfile

from api.runtime.http.messages import Buffer
from cluster.errors import TrilithError

_END_RECORD_SEARCH_BYTES = 2**16 + 22
"""How far back from the end of a file zip readers search for the end-of-central-directory record."""

_UNIX_TIME = struct.Struct("<HHBI")
"""The layout of the extended timestamp field (0x5455). It is needed because the standard timestamp of a zip entry has
no time zone."""


@dataclass(frozen=True, slots=True)
class Entry:
    """An entry of a zip file: a file, or a folder if `name` ends with a slash."""

    name: str
    size: int
    changed_s: int
    content: AbstractAsyncContextManager[AsyncIterator[Buffer]]


class _OutputBuffer:
    """A non-seekable file object that buffers written bytes until `take_buffered_bytes` removes them."""

    def __init__(self) -> None:
        self._pieces: list[bytes] = []

    def write(self, data: bytes, /) -> int:
        self._pieces.append(data)
        return len(data)

    def flush(self) -> None:
        pass

    def close(self) -> None:
        pass

    def take_buffered_bytes(self) -> bytes:
        pieces, self._pieces = self._pieces, []
        return b"".join(pieces)


async def stream_zip(entries: AsyncIterable[Entry]) -> AsyncGenerator[bytes]:
    """Yield the bytes of a zip file that contains `entries`. After an error the central directory is omitted, so the
    incomplete file cannot be opened."""
    pending = _OutputBuffer()
    try:
        with zipfile.ZipFile(pending, "w") as archive:
            async for entry in entries:
                with archive.open(_zip_info(entry), "w") as file:
                    async with entry.content as pieces:
                        async for piece in pieces:
                            file.write(piece)
                            if written := pending.take_buffered_bytes():
                                yield written
    except TrilithError:
        # Padding, so that readers do not mistake the central directory of a nested zip file for that of the outer file.
        yield bytes(_END_RECORD_SEARCH_BYTES)
        raise
    yield pending.take_buffered_bytes()


def _zip_info(entry: Entry) -> zipfile.ZipInfo:
    info = zipfile.ZipInfo(entry.name, time.gmtime(entry.changed_s)[:6])
    info.compress_type, info.compress_level, info.file_size = zipfile.ZIP_DEFLATED, 0, entry.size
    info.external_attr = (stat.S_IFDIR | 0o755 if info.is_dir() else stat.S_IFREG | 0o644) << 16
    info.extra = _UNIX_TIME.pack(0x5455, 5, 1, entry.changed_s)
    return info
