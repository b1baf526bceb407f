"""Finds, reads, damages and loses the replicas on disks, whether they are files or records in packs.

Records are found by their heads and the pack's log, without the daemon's table or an index. So a record with damaged
bytes counts as live until its daemon has noticed the damage, as a file does.
"""

import os
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from chunkd.protocol.chunk_format import DATA_OFFSET, encode_header, hash_blocks
from chunkd.store.layout import DEFAULT_SPACE, Layout
from chunkd.store.pack_format import MARKER, RECORD_HEADER_BYTES, PackLogEntryKind, decode_record_header
from chunkd.store.pack_reader import pack_ids, read_pack_log_entries
from chunkd.store.store import Store
from cluster.disk import Disk

OPEN_STORES: dict[Path, Store] = {}
"""The stores of the daemons in this process, by their folders."""

_FILES = {"live": "space-1/??/*", "trashed": "trash/*/*"}
_FATES = {"live": None, "trashed": PackLogEntryKind.TRASHED}


class Place(NamedTuple):
    """A replica's header begins at `start` of the file `path`, and its `length` bytes begin at `offset`."""

    path: Path
    start: int
    offset: int
    length: int

    @property
    def is_packed(self) -> bool:
        return self.path.suffix == ".pack"


class Replica(NamedTuple):
    """The chunk with the id `name`, in hex, in the folder `disk`. Like a path, it may not exist, and its methods then
    raise FileNotFoundError. Offsets count the chunk's own bytes."""

    disk: Path
    name: str

    def locate(self) -> Place:
        with suppress(FileNotFoundError):
            return _place_of_file(self._file)
        if place := _records(self.disk, "live").get(self.name):
            return place
        raise FileNotFoundError(f"{self.disk} has no chunk {self.name}")

    def exists(self) -> bool:
        return self._file.exists() or self.name in _records(self.disk, "live")

    def read_bytes(self) -> bytes:
        place = self.locate()
        with place.path.open("rb") as file:
            return os.pread(file.fileno(), place.length, place.offset)

    def write_bytes(self, data: bytes) -> None:
        """Add a missing replica as a file, as an operator would copy it in."""
        assert not self.exists()
        self._file.parent.mkdir(exist_ok=True)  # see `SparseDisk`
        self._file.write_bytes(encode_header(len(data), hash_blocks(data)) + data)

    def flip(self, offset: int) -> None:
        """Flip a bit. A negative offset counts from the end."""
        place = self.locate()
        overwrite(place.path, place.offset + offset % place.length, bytes([self.read_bytes()[offset] ^ 1]))

    def zero(self, start: int = 0) -> None:
        """Overwrite the bytes from `start` on with zeros."""
        place = self.locate()
        overwrite(place.path, place.offset + start, bytes(place.length - start))

    def truncate(self, length: int) -> None:
        """Cut the file, which must end with this replica, after `length` of its bytes."""
        place = self.locate()
        os.truncate(place.path, place.offset + length)

    def cut_off(self) -> None:
        """Lose the replica under a daemon of any process. A pack also loses all later records."""
        place = self.locate()
        os.truncate(place.path, place.start) if place.is_packed else place.path.unlink()

    def unlink(self, *, missing_ok: bool = False) -> None:
        """Lose the replica, unknown to the metadata. Only a daemon in this process can lose a single record."""
        if missing_ok and not self.exists():
            return
        if (place := self.locate()).is_packed:
            OPEN_STORES[self.disk].packs.delete([(DEFAULT_SPACE, bytes.fromhex(self.name))], erase=True)
            overwrite(place.path, place.offset, b"\xaa" * place.length)  # or the steward would bring it back
        else:
            self._file.unlink()

    @property
    def _file(self) -> Path:
        return Layout(self.disk).chunk_path((DEFAULT_SPACE, bytes.fromhex(self.name)))


def replicas_on(disk: Path, state: str = "live") -> list[Replica]:
    """The `live` or `trashed` replicas in the folder of a disk, in the order of their ids."""
    return sorted(_places(disk, state))


def replicas_below(folder: Path, state: str = "live") -> list[Replica]:
    """The replicas on all disks in the folder of a cluster, disk by disk."""
    return [replica for disk in _disks(folder) for replica in replicas_on(disk, state)]


def stored_sizes(folder: Path) -> dict[Replica, int]:
    """The size of each live replica in the folder of a cluster, with its header."""
    places = (item for disk in _disks(folder) for item in _places(disk, "live").items())
    return {replica: place.offset + place.length - place.start for replica, place in places}


def overwrite(path: Path, offset: int, data: bytes) -> None:
    """Change a part of a file in place, while a daemon may append to it."""
    with path.open("r+b") as file:
        os.pwrite(file.fileno(), data, offset)


def _disks(folder: Path) -> list[Path]:
    return sorted(file.parent for file in folder.glob("*/format"))


def _places(disk: Path, state: str) -> dict[Replica, Place]:
    found = _records(disk, state)
    for path in disk.glob(_FILES[state]):
        with suppress(FileNotFoundError):  # the daemon has just moved it
            found[path.name[-64:]] = _place_of_file(path)
    return {Replica(disk, name): place for name, place in found.items()}


def _place_of_file(path: Path) -> Place:
    return Place(path, 0, DATA_OFFSET, path.stat().st_size - DATA_OFFSET)


def _records(disk: Path, state: str) -> dict[str, Place]:
    layout = Layout(disk)
    while True:  # until no compaction has moved records during the search
        packs = pack_ids(Disk(), layout)
        with suppress(FileNotFoundError):
            found = dict(item for pack in packs for item in _records_of_pack(layout, pack, state))
            if packs == pack_ids(Disk(), layout):
                return found


def _records_of_pack(layout: Layout, pack, state: str) -> Iterator[tuple[str, Place]]:
    fates = {mark.record: mark.fate for mark in read_pack_log_entries(Disk(), layout, pack)}
    data = (path := layout.pack_path(pack)).read_bytes()
    for at in (marker.start() for marker in re.finditer(MARKER, data)):
        if (head := decode_record_header(pack, at, data[at : at + RECORD_HEADER_BYTES])) and fates.get(
            head[0]
        ) == _FATES[state]:
            record = head[0]
            yield record.name[1].hex(), Place(path, at, record.end - record.length, record.length)
