"""What a search of the disks has found of a chunk. Pure."""

from collections.abc import Iterable, Mapping, Set
from dataclasses import dataclass, field
from typing import Self

from msgspec.structs import replace

from api.steward.repair.replica_plan import DiskSet
from metaraft.protocol.queries.chunks import ListedChunk
from metaraft.protocol.redundancy import Redundancy, redundancy
from metaraft.protocol.zones import Zones

type Found = Mapping[bytes, Set[bytes]]
"""The ids of the files on each disk whose daemon has responded."""


@dataclass(frozen=True, slots=True)
class LocatedFile:
    """A replicated chunk or a fragment, and the disks that have it.

    `there` includes the holders whose daemons do not respond. `confirmed` has only the disks whose daemons reported the
    file. `made` has the disks that got the file after it was located.
    """

    file: ListedChunk
    there: set[bytes]
    confirmed: set[bytes]
    made: set[bytes] = field(default_factory=set)

    @property
    def is_short(self) -> bool:
        """Whether too few disks have confirmed it."""
        return len(self.confirmed) < self.file.copies

    def unknown(self, found: Found) -> set[bytes]:
        """The disks that have it although its row does not name them."""
        return {disk_id for disk_id, ids in found.items() if self.file.chunk_id in ids} - self.there

    def add(self, disk_ids: Iterable[bytes], *, made: bool) -> None:
        """Note that additional disks have it."""
        for disk_id in disk_ids:
            self.there.add(disk_id)
            self.confirmed.add(disk_id)
            if made:
                self.made.add(disk_id)


@dataclass(frozen=True, slots=True)
class Located:
    """A chunk, and the disks that have its files, in the order of `ListedChunk.files`."""

    chunk: ListedChunk
    files: tuple[LocatedFile, ...]

    @classmethod
    def of(cls, chunk: ListedChunk, found: Found) -> Self:
        """The chunk on the disks that its rows name."""
        files = []
        for file in chunk.files:
            confirmed = {disk_id for disk_id in file.holders if file.chunk_id in found.get(disk_id, ())}
            files.append(LocatedFile(file, confirmed | ({*file.holders} - found.keys()), confirmed))
        return cls(chunk, tuple(files))

    def listed(self) -> ListedChunk:
        """The chunk with the holders that were added since its rows were read."""
        files = tuple(replace(one.file, holders=tuple(sorted({*one.file.holders, *one.there}))) for one in self.files)
        return replace(self.chunk, fragments=files) if self.chunk.fragments else files[0]

    def expected(self, absent: Set[bytes] = frozenset()) -> Redundancy:
        """The redundancy if all daemons return that do not respond, except those of the `absent` disks."""
        return redundancy(self.chunk.scheme, [one.there - absent for one in self.files])

    @property
    def has_lost_file(self) -> bool:
        """Whether a disk that its rows name lacks its file, or has it in quarantine."""
        return any(not one.there.issuperset(one.file.holders) for one in self.files)

    def is_sound(self, disks: DiskSet) -> bool:
        """Whether only its placement could show that it needs work. It has no file too few or too many, and each file
        is on a disk of its own that takes chunks, in enough zones."""
        chunk, copies = self.chunk, self.chunk.copies
        if any(not len(one.there) == len(one.file.holders) == copies for one in self.files):
            return False
        if len(disks.taking(chunk.scheme.pool) & {*chunk.holders}) != chunk.scheme.disks:
            return False
        if chunk.fragments:
            return disks.zones.keeps(chunk.scheme, chunk.file_holders)
        return not disks.zones.is_crowded(chunk.scheme, chunk.holders)

    def is_fragile(self, zones: Zones, absent: Set[bytes]) -> bool:
        """Whether it is a stripe that can be read, but would not survive the loss of a zone."""
        if not self.chunk.fragments or self.expected().state == "lost":
            return False
        return not zones.keeps(self.chunk.scheme, [one.there - absent for one in self.files])

    def confirmed(self) -> Redundancy:
        """The redundancy on the daemons that respond."""
        return redundancy(self.chunk.scheme, [one.confirmed for one in self.files])
