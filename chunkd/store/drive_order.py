"""Orders chunk files as they lie on a hard drive, on which the order of their ids would cost two seeks for each file.

All chunk files are created in one folder, so ext4 and XFS allocate their inodes and their blocks in roughly the same
order. Listing a folder reveals the inode numbers without reading the inodes. So the files are sorted by inode first,
and each **group** of adjacent inodes is then sorted by the offsets on the drive. All functions block.
"""

import os
import struct
from collections.abc import Iterator
from contextlib import suppress
from itertools import groupby
from pathlib import Path
from typing import NamedTuple

from chunkd.store.layout import Layout, chunk_folders, parse_chunk_file_name
from cluster.disk import Disk
from cluster.linux import fcntl
lazy from cluster.sorted_records import SortedRecords

GROUP_INODES = 1024

_FS_IOC_FIEMAP = 0xC020660B
_FIEMAP = struct.Struct("=8xQ8xI12xQ40x")  # linux/fiemap.h: fm_length, fm_extent_count, and fe_physical of one extent
_LISTED_FILE = struct.Struct(">QH32s")  # the group, the space and the chunk id


class FilePosition(NamedTuple):
    """A chunk file with its position on the drive. Positions sort in the order in which the files should be read."""

    group: int
    offset: int
    space: int
    chunk_id: bytes


def locate_file(path: Path) -> tuple[int, int]:
    """Return the group of a file's inode, and the file's offset on its drive. Either is 0 if it is unknown."""
    group = offset = 0
    with suppress(OSError):
        descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
        try:
            group = os.fstat(descriptor).st_ino // GROUP_INODES
            offset = _FIEMAP.unpack(fcntl.ioctl(descriptor, _FS_IOC_FIEMAP, _FIEMAP.pack(1, 1, 0)))[2]
        finally:
            os.close(descriptor)
    return group, offset


def files_in_drive_order(layout: Layout, after: FilePosition | None) -> Iterator[FilePosition | None]:
    """Yield the chunk files of a disk that follow `after`, and None after each piece of other work.

    Raises OSError if a folder cannot be listed, or if the listing cannot be written to a temporary file.
    """
    listed = SortedRecords(layout.temp)
    for space, first_byte in chunk_folders(Disk(), layout):
        with os.scandir(layout.chunk_folder(space, first_byte)) as entries:
            for entry in entries:
                group, chunk_id = entry.inode() // GROUP_INODES, parse_chunk_file_name(entry.name)
                if chunk_id is not None and (after is None or group >= after.group):
                    listed.add(_LISTED_FILE.pack(group, space, chunk_id))
                yield None
        yield None
    for group, files in groupby(map(_LISTED_FILE.unpack, listed), lambda file: file[0]):
        positions = []
        for _, space, chunk_id in files:
            positions.append(FilePosition(group, locate_file(layout.chunk_path((space, chunk_id)))[1], space, chunk_id))
            yield None
        yield from sorted(one for one in positions if after is None or one > after)
