"""Writes a zip file piece by piece, without going back. Source: PKWARE's APPNOTE.TXT.

Entries are deflated at level 0. That costs no more than storing them, and programs that read a zip file from its
beginning can find the end of each entry. `zipfile` uses Zip64 where sizes or counts need it.
"""

import stat
import struct
import time
from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from typing import TYPE_CHECKING

from api.runtime.http.messages import Buffer
from cluster import import_lazily
from cluster.errors import TrilithError

if TYPE_CHECKING:
    import zipfile
else:  # many clusters send no archive
    zipfile = import_lazily("zipfile")

_SEARCHED_BYTES = 2**16 + 22
"""So far from the end of a file, programs search for the record that ends a zip file."""

_UNIX_TIME = struct.Struct("<HHBI")
"""The extra field 0x5455, because the entry's own time has no time zone."""


@dataclass(frozen=True, slots=True)
class Entry:
    """A file, or a folder if `name` ends with a slash."""

    name: str
    size: int
    changed_s: int
    content: AbstractAsyncContextManager[AsyncIterator[Buffer]]


class _Pending:
    """A file that cannot seek, and whose content is taken out as it is written."""

    def __init__(self) -> None:
        self._pieces: list[bytes] = []

    def write(self, data: bytes, /) -> int:
        self._pieces.append(data)
        return len(data)

    def flush(self) -> None:
        pass

    def close(self) -> None:
        pass

    def take(self) -> bytes:
        pieces, self._pieces = self._pieces, []
        return b"".join(pieces)


async def zipped(entries: AsyncIterable[Entry]) -> AsyncGenerator[bytes]:
    """The pieces of a zip file. After an error the pieces lack the directory, without which the file does not open."""
    pending = _Pending()
    try:
        with zipfile.ZipFile(pending, "w") as archive:
            async for entry in entries:
                with archive.open(_info(entry), "w") as file:
                    async with entry.content as pieces:
                        async for piece in pieces:
                            file.write(piece)
                            if written := pending.take():
                                yield written
    except TrilithError:
        yield bytes(_SEARCHED_BYTES)  # otherwise the end of a zip file among the entries would pass for this file's
        raise
    yield pending.take()


def _info(entry: Entry) -> "zipfile.ZipInfo":
    info = zipfile.ZipInfo(entry.name, time.gmtime(entry.changed_s)[:6])
    info.compress_type, info.compress_level, info.file_size = zipfile.ZIP_DEFLATED, 0, entry.size
    info.external_attr = (stat.S_IFDIR | 0o755 if info.is_dir() else stat.S_IFREG | 0o644) << 16
    info.extra = _UNIX_TIME.pack(0x5455, 5, 1, entry.changed_s)
    return info
