"""Corrupts single replicas, in files and in packs, and finds out whether their daemons have noticed."""

import os
from collections.abc import Callable, Mapping
from pathlib import Path
from random import Random
from typing import NamedTuple

from chunkd.protocol.chunk_format import DATA_OFFSET, encode_header, name_chunk
from chunkd.store.contents import Replica
from chunkd.store.layout import Layout
from chunkd.store.pack_format import PAGE_BYTES, Fate, parse_pack_id
from chunkd.store.pack_reader import pack_ids, read_contents, read_marks
from cluster.disk import Disk

_HEADER_BYTES = 60
"""Both kinds of header use at least this many bytes. Nothing would notice a change in the unused rest."""

_HEADER_SHARE = 0.1


class Damage(NamedTuple):
    """A replica that was corrupted in the folder `disk`, and the inode of its file."""

    disk: Path
    replica: Replica
    inode: int

    def is_unnoticed(self) -> bool:
        """Whether the daemon still takes the replica for a good one."""
        path, start, layout = self.replica.path, self.replica.start, Layout(self.disk)
        try:
            found = path.stat()
            if (pack := parse_pack_id(path.stem)) is None:
                return found.st_ino == self.inode and not self._is_mended()
            if any(
                mark.record.offset == start and mark.fate != Fate.MOVED for mark in read_marks(Disk(), layout, pack)
            ):
                return False
            if pack_ids(Disk(), layout)[-1:] == [pack] and not layout.pack(pack, ".index").exists():
                return True  # the pack may be open
            # A restarted daemon knows only the records that it can find.
            return any(one.offset == start for one in read_contents(Disk(), layout, pack, found.st_size).records)
        except FileNotFoundError:
            return False

    def _is_mended(self) -> bool:
        """A daemon rewrites a damaged header in place, if the data is valid."""
        content = self.replica.path.read_bytes()
        chunk_id, hashes = name_chunk(data := content[DATA_OFFSET:])
        return chunk_id == self.replica.name[1] and content.startswith(encode_header(len(data), hashes))


def corrupt(disk: Path, replica: Replica, how: str, rng: Random) -> Damage:
    """Apply one of the `CORRUPTIONS`. The other records of a pack stay intact. Raises FileNotFoundError."""
    if rng.random() < _HEADER_SHARE:
        at = replica.start + rng.randrange(_HEADER_BYTES)
    else:
        at = replica.offset + rng.randrange(max(1, replica.length - 8))  # the last bytes could be zeros by chance
    with replica.path.open("r+b") as file:
        CORRUPTIONS[how](file.fileno(), replica, at)
        return Damage(disk, replica, os.fstat(file.fileno()).st_ino)


def _flip(fd: int, _replica: Replica, at: int) -> None:
    os.pwrite(fd, bytes([os.pread(fd, 1, at)[0] ^ 1 << at % 8]), at)


def _truncate(fd: int, replica: Replica, at: int) -> None:
    if replica.is_packed:
        os.pwrite(fd, bytes(replica.offset + replica.length - at), at)
    else:
        os.ftruncate(fd, at)


def _zero(fd: int, replica: Replica, at: int) -> None:
    os.pwrite(fd, bytes(min(PAGE_BYTES, replica.offset + replica.length - at)), at)


CORRUPTIONS: Mapping[str, Callable[[int, Replica, int], None]] = {
    "a flipped bit": _flip,
    "truncated": _truncate,
    "zeros": _zero,
}
"""How a replica is corrupted, at an offset of its open file."""
