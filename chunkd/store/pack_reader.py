"""Reads packs, their indexes and their logs, without changing anything.

The pack file is authoritative. Without a valid index, its records are found by a scan, which continues past damage.
Unreadable sectors are treated as zeros, so only the records in those sectors are lost.
"""

import errno
import mmap
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from chunkd.store import pack_format
from chunkd.store.health import OUT_OF_RESOURCES
from chunkd.store.layout import Layout
from chunkd.store.pack_format import HDD_PACKED_BYTES_MAX, MARKER, PAGE_BYTES, PAGE_SIZES, PackId, PackLogEntry, Record
from cluster.disk import Disk
from cluster.limits import MIB

SCAN_BYTES = 2 * MIB
"""How many bytes a scan of a pack reads in one step."""


@dataclass
class PackContents:
    """The records of a pack, in order. `corrupt` lists the records that are truncated or that a scan found damaged."""

    records: list[Record]
    was_scanned: bool = False
    corrupt: list[Record] = field(default_factory=list)
    has_unreadable: bool = False

    @property
    def record_bytes(self) -> int:
        return sum(record.size for record in self.records)


class PackFile:
    """A pack, index or log that is open for reading. With `direct`, reads bypass the page cache where possible."""

    def __init__(self, disk: Disk, path: Path, *, direct: bool = False) -> None:
        self._disk = disk
        self._direct = direct
        self.fd = disk.open_readonly(path)
        self.has_unreadable = False

    def __enter__(self) -> PackFile:
        return self

    def __exit__(self, *_: object) -> None:
        self._disk.close(self.fd)

    def read(self, offset: int, length: int) -> memoryview:
        """Read a range of the file. The result is shorter if the file ends first, and unreadable pages are returned as
        zeros.

        Raises OSError only if memory runs out.
        """
        if self._direct:
            with suppress(OSError):
                return self._read_direct(offset, length)
            self._disk.drop_cache(self.fd)
        view = memoryview(bytearray(length))
        with suppress(OSError):
            return view[: self._disk.read_into(self.fd, view, offset)]
        for start in range(-(offset % PAGE_BYTES), length, PAGE_BYTES):
            try:
                self._disk.read_into(self.fd, view[max(0, start) : start + PAGE_BYTES], offset + max(0, start))
            except OSError as error:
                if error.errno == errno.ENOMEM:
                    raise
                self.has_unreadable = True
        return view

    def _read_direct(self, offset: int, length: int) -> memoryview:
        before = offset % PAGE_BYTES
        pages = -(-(before + length) // PAGE_BYTES)
        aligned = memoryview(mmap.mmap(-1, pages * PAGE_BYTES, mmap.MAP_PRIVATE))
        try:
            self._disk.set_direct_io(self.fd, True)
            return aligned[: self._disk.read_into(self.fd, aligned, offset - before)][before : before + length]
        finally:
            self._disk.set_direct_io(self.fd, False)


def pack_ids(disk: Disk, layout: Layout, suffix: str = ".pack") -> list[PackId]:
    """Return the ids of the packs that have a file with this suffix, oldest first."""
    try:
        stems = [text.removesuffix(suffix) for text in disk.list_directory(layout.packs) if text.endswith(suffix)]
    except FileNotFoundError:
        return []
    return sorted(filter(None, map(pack_format.parse_pack_id, stems)))


def read_pack_contents(disk: Disk, layout: Layout, pack: PackId, size: int) -> PackContents:
    """Return the records that start within the first `size` bytes of a pack, from its index or else by a scan.

    Raises OSError if a scan cannot open the pack.
    """
    index = pack_format.decode_index(pack, _read_from_offset(disk, layout.pack_path(pack, ".index"), 0) or b"")
    if index is not None and index[0] >= size:
        records = [record for record in index[1] if record.offset < size]
        return PackContents(records, corrupt=[record for record in records[-1:] if record.end > size])
    # Bypass the page cache: after a failed sync, it may have bytes that the disk lacks.
    with PackFile(disk, layout.pack_path(pack), direct=True) as file:
        found = list(_scan_pack(file, pack, size))
    # A crash can tear only the last batch, and a torn batch was never acknowledged.
    torn = found[-1][1] if found and not file.has_unreadable else None
    return PackContents(
        [record for record, batch, is_intact in found if is_intact or batch != torn],
        was_scanned=True,
        corrupt=[record for record, batch, is_intact in found if not is_intact and batch != torn],
        has_unreadable=file.has_unreadable,
    )


def read_pack_log_entries(disk: Disk, layout: Layout, pack: PackId) -> list[PackLogEntry]:
    """Return the valid entries of a pack's deletion log."""
    return read_log(disk, layout, pack, 0)[0]


def read_log(disk: Disk, layout: Layout, pack: PackId, start: int) -> tuple[list[PackLogEntry], bool]:
    """Return the valid entries of a pack's deletion log from offset `start`, and whether the log is intact: at least
    `start` bytes long, and without damaged entries after that offset."""
    data = _read_from_offset(disk, layout.pack_path(pack, ".log"), start)
    marks = list(pack_format.decode_pack_log_entries(pack, data or b""))
    return marks, data is not None and len(marks) == len(data) // pack_format.MARK_BYTES


def _read_from_offset(disk: Disk, path: Path, start: int) -> bytes | None:
    """Read an index or a log from offset `start` to its end. A missing file counts as empty. Return None if the file is
    shorter than `start` or cannot be opened."""
    try:
        with PackFile(disk, path) as file:
            size = disk.size(file.fd)
            return bytes(file.read(start, size - start)) if size >= start else None
    except OSError as error:
        if error.errno in OUT_OF_RESOURCES:
            raise
        return b"" if error.errno == errno.ENOENT and not start else None


def _scan_pack(file: PackFile, pack: PackId, size: int) -> Iterator[tuple[Record, int, bool]]:
    """Scan a pack, and yield (record, batch offset, whether the content is valid) for each record whose header is valid
    or correctable."""
    start, window = 0, b""
    while start < size:
        length = SCAN_BYTES + max(PAGE_SIZES) + pack_format.record_bytes(HDD_PACKED_BYTES_MAX)
        if (unread := min(size - start, length) - len(window)) > 0:
            window += file.read(start + len(window), unread)
        done = 0
        while done < SCAN_BYTES and (head := _next_record_header(pack, window, start, done)):
            record = head[0]
            yield (
                *head,
                pack_format.verified_record_content(record, memoryview(window)[record.offset - start :]) is not None,
            )
            done = record.end - start
        step = max(done, SCAN_BYTES)
        start, window = start + step, window[step:]


def _next_record_header(pack: PackId, window: bytes, start: int, done: int) -> tuple[Record, int] | None:
    """Find the first record header after the first `done` bytes of `window`, which was read from offset `start` of the
    pack."""
    view, paddings = memoryview(window), (-(start + done) % size for size in PAGE_SIZES)
    done += next((padding for padding in paddings if window.startswith(bytes(padding), done)), 0)
    for decode in (pack_format.decode_record_header, pack_format.correct_record_header):
        if head := decode(pack, start + done, view[done:]):
            return head
    while 0 <= (at := window.find(MARKER, done)) < SCAN_BYTES:
        if head := pack_format.decode_record_header(pack, start + at, view[at:]):
            return head
        done = at + 1
    return None
