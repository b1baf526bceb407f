"""Saves the table of packed chunks in one file, so that startup need not read every pack's index.

The file has the table's groups, then a summary in MessagePack, and then the summary's length and CRC32C. Each group has
its own checksum, so a starting daemon can find a chunk before it has loaded the other groups. The file may be outdated,
damaged or lost: `chunkd.store.pack_loader` compares it with the packs.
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
from chunkd.store.pack_table import Pack, PackTable, find_record, table_group_of_chunk
from chunkd.store.seen_revisions import ChunkName
from cluster.disk import Disk
from cluster.errors import UNDECODABLE

_TRAILER = struct.Struct("=II")  # in the machine's byte order, like the entries


class PackTableSummary(msgspec.Struct, array_like=True):
    """The summary in a saved pack table: the packs, the quarantined records, and the offset, length and checksum of
    each group of entries."""

    packs: list[Pack] = []
    corrupt: list[Record] = []
    groups: dict[int, tuple[int, int, int]] = {}


class SavedPackTable:
    """Reads the saved pack table as it was at startup. If the file cannot be read, `summary` is empty."""

    def __init__(self, disk: Disk, layout: Layout) -> None:
        self._disk = disk
        self._path = layout.table
        self.summary = PackTableSummary()
        with suppress(OSError, struct.error, *UNDECODABLE), PackFile(disk, self._path) as file:
            end = max(0, disk.size(file.fd) - _TRAILER.size)
            length, checksum = _TRAILER.unpack(file.read(end, _TRAILER.size))
            if length <= end and crc32c(data := bytes(file.read(end - length, length))) == checksum:
                self.summary = msgspec.msgpack.decode(data, type=PackTableSummary)

    def read_group(self, group: int) -> bytearray | None:
        """Return the entries of one array (group) of the saved pack table, or None if they are missing or damaged."""
        with suppress(KeyError, OSError):
            offset, length, checksum = self.summary.groups[group]
            with PackFile(self._disk, self._path) as file:
                entries = bytearray(file.read(offset, length))
            return entries if crc32c(entries) == checksum else None
        return None

    def find(self, name: ChunkName) -> Record | None:
        """Return the record that a chunk had when the pack table was saved, or None."""
        return find_record(self.read_group(table_group_of_chunk(name)) or b"", name)


def save_pack_table(disk: Disk, layout: Layout, table: PackTable) -> None:
    """Write the pack table to its file, replacing the previous file. Raises OSError.

    Puts may continue meanwhile, but nothing else may change the table.
    """
    replace_file(disk, layout, layout.table, _encode_table(table))


def _summarize(table: PackTable) -> PackTableSummary:
    with table.guard:
        packs = [replace(pack, trash=pack.trash.copy(), unlogged=pack.unlogged.copy()) for pack in table.packs.values()]
        return PackTableSummary(packs, list(table.corrupt.values()))


def _encode_table(table: PackTable) -> Iterator[bytes]:
    summary, offset = _summarize(table), 0
    for group in sorted(table.groups):
        entries = bytes(table.groups[group])
        summary.groups[group] = offset, len(entries), crc32c(entries)
        offset += len(entries)
        yield entries
    sizes, summary.packs = {pack.id: pack.size for pack in summary.packs}, _summarize(table).packs
    for pack in summary.packs:
        # The parts of the pack table that were written first may lack puts made during the save.
        pack.is_unread |= pack.size != sizes.get(pack.id)
    data = msgspec.msgpack.encode(summary)
    yield data + _TRAILER.pack(len(data), crc32c(data))
