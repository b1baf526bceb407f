"""Corrupts individual replicas, in their own files or in packs, and determines whether their chunk daemons have
detected the corruption."""

import os
from collections.abc import Callable, Mapping
from pathlib import Path
from random import Random
from typing import NamedTuple

from chunkd.protocol.chunk_format import DATA_OFFSET, compute_id_and_hashes, encode_header
from chunkd.store.contents import Replica
from chunkd.store.layout import Layout
from chunkd.store.pack_format import PAGE_BYTES, PackLogEntryKind, parse_pack_id
from chunkd.store.pack_reader import pack_ids, read_pack_contents, read_pack_log_entries
from cluster.disk import Disk

_HEADER_BYTES = 60
"""The length of the header region that may be corrupted. Both file headers and pack record headers use at least this
many bytes. A change in the unused bytes after that could not be detected."""

_HEADER_SHARE = 0.1


class CorruptedReplica(NamedTuple):
    """A replica that was deliberately corrupted in the folder `disk`, with the inode of its file."""

    disk: Path
    replica: Replica
    inode: int

    def is_corruption_undetected(self) -> bool:
        """Return whether the chunk daemon still considers the corrupt replica intact."""
        path, start, layout = self.replica.path, self.replica.start, Layout(self.disk)
        try:
            found = path.stat()
            if (pack := parse_pack_id(path.stem)) is None:
                return found.st_ino == self.inode and not self._is_repaired()
            if any(
                mark.record.offset == start and mark.fate != PackLogEntryKind.MOVED
                for mark in read_pack_log_entries(Disk(), layout, pack)
            ):
                return False
            if pack_ids(Disk(), layout)[-1:] == [pack] and not layout.pack_path(pack, ".index").exists():
                return True  # the chunk daemon may still be appending to this pack file
            # After a restart, a chunk daemon tracks only the replicas whose records it can still find in the pack file.
            return any(one.offset == start for one in read_pack_contents(Disk(), layout, pack, found.st_size).records)
        except FileNotFoundError:
            return False

    def _is_repaired(self) -> bool:
        """Return whether the replica's file is intact again. A daemon rewrites a corrupt header in place if the data is
        valid."""
        content = self.replica.path.read_bytes()
        chunk_id, hashes = compute_id_and_hashes(data := content[DATA_OFFSET:])
        return chunk_id == self.replica.name[1] and content.startswith(encode_header(len(data), hashes))


def corrupt_replica(disk: Path, replica: Replica, corruption: str, rng: Random) -> CorruptedReplica:
    """Corrupt a replica in the way that `corruption` selects from `CORRUPTIONS`. The other records of a pack stay
    intact.

    Raises FileNotFoundError if the replica's file has been removed.
    """
    if rng.random() < _HEADER_SHARE:
        position = replica.start + rng.randrange(_HEADER_BYTES)
    else:
        # Avoids the last bytes of the replica, which could already be zeros, so that zeroing them would corrupt
        # nothing.
        position = replica.offset + rng.randrange(max(1, replica.length - 8))
    with replica.path.open("r+b") as file:
        CORRUPTIONS[corruption](file.fileno(), replica, position)
        return CorruptedReplica(disk, replica, os.fstat(file.fileno()).st_ino)


def _flip_bit(fd: int, _replica: Replica, position: int) -> None:
    os.pwrite(fd, bytes([os.pread(fd, 1, position)[0] ^ 1 << position % 8]), position)


def _truncate_replica(fd: int, replica: Replica, position: int) -> None:
    if replica.is_packed:
        os.pwrite(fd, bytes(replica.offset + replica.length - position), position)
    else:
        os.ftruncate(fd, position)


def _overwrite_with_zeros(fd: int, replica: Replica, position: int) -> None:
    os.pwrite(fd, bytes(min(PAGE_BYTES, replica.offset + replica.length - position)), position)


CORRUPTIONS: Mapping[str, Callable[[int, Replica, int], None]] = {
    "a flipped bit": _flip_bit,
    "truncated": _truncate_replica,
    "zeros": _overwrite_with_zeros,
}
"""The ways to corrupt a replica, by name. Each function takes the open file descriptor, the replica and the file offset
to corrupt."""
