"""The table of the packed chunks in one file, which spares a start from reading every index.

The file has the table's groups, then a summary in MessagePack, and then the summary's length and CRC32C. Each group has
its own checksum, so a starting daemon can find a chunk before it has loaded the others. The file may be old, damaged or
lost: `chunkd.store.pack_loader` compares it with the packs.
"""

import struct
from collections.abc import Iterator
from contextlib import suppress

import msgspec
from awscrt.checksums import crc32c
from msgspec.structs import replace

from chunkd.store.layout import Layout, replace_file
from chunkd.store.pack_format import Record
from chunkd.store.pack_reader import PackFile
from chunkd.store.pack_table import Pack, PackTable, find_in, group_of
from chunkd.store.seen_revisions import Name
from cluster.disk import Disk
from cluster.errors import UNDECODABLE

_END = struct.Struct("=II")  # in the machine's byte order, like the entries


class Summary(msgspec.Struct, array_like=True):
    """The packs, the quarantine, and the offset, length and checksum of each group."""

    packs: list[Pack] = []
    corrupt: list[Record] = []
    groups: dict[int, tuple[int, int, int]] = {}


class SavedTable:
    """The file as it was at the start. If it cannot be read, its `summary` is empty."""

    def __init__(self, disk: Disk, layout: Layout) -> None:
        self._disk = disk
        self._path = layout.table
        self.summary = Summary()
        with suppress(OSError, struct.error, *UNDECODABLE), PackFile(disk, self._path) as file:
            end = max(0, disk.size(file.fd) - _END.size)
            length, checksum = _END.unpack(file.read(end, _END.size))
            if length <= end and crc32c(data := bytes(file.read(end - length, length))) == checksum:
                self.summary = msgspec.msgpack.decode(data, type=Summary)

    def read_group(self, group: int) -> bytearray | None:
        """The entries of a group; None if they are missing or damaged."""
        with suppress(KeyError, OSError):
            offset, length, checksum = self.summary.groups[group]
            with PackFile(self._disk, self._path) as file:
                entries = bytearray(file.read(offset, length))
            return entries if crc32c(entries) == checksum else None
        return None

    def find(self, name: Name) -> Record | None:
        """Where a chunk was when the table was saved."""
        return find_in(self.read_group(group_of(name)) or b"", name)


def save_table(disk: Disk, layout: Layout, table: PackTable) -> None:
    """Replace the file. Puts may continue meanwhile, but nothing else may change the table. Raises OSError."""
    replace_file(disk, layout, layout.table, _encode(table))


def _summarize(table: PackTable) -> Summary:
    with table.guard:
        packs = [replace(pack, trash=pack.trash.copy(), unlogged=pack.unlogged.copy()) for pack in table.packs.values()]
        return Summary(packs, list(table.corrupt.values()))


def _encode(table: PackTable) -> Iterator[bytes]:
    summary, offset = _summarize(table), 0
    for group in sorted(table.groups):
        entries = bytes(table.groups[group])
        summary.groups[group] = offset, len(entries), crc32c(entries)
        offset += len(entries)
        yield entries
    sizes, summary.packs = {pack.id: pack.size for pack in summary.packs}, _summarize(table).packs
    for pack in summary.packs:
        pack.is_unread |= pack.size != sizes.get(pack.id)  # the first groups lack the latest puts
    data = msgspec.msgpack.encode(summary)
    yield data + _END.pack(len(data), crc32c(data))
