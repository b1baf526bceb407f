"""Describes which disks were found to have the replicas or fragments of a chunk. Does no I/O."""

from collections.abc import Iterable, Mapping, Set
from dataclasses import dataclass, field
from typing import Self

from msgspec.structs import replace

from api.steward.repair.replica_plan import DiskSet
from metaraft.protocol.queries.chunks import ListedChunk
from metaraft.protocol.redundancy import Redundancy, chunk_redundancy
from metaraft.protocol.zones import Zones

type FileIdsByDisk = Mapping[bytes, Set[bytes]]
"""Maps each disk whose daemon responded to the ids of the files that it has."""


@dataclass(frozen=True, slots=True)
class LocatedFile:
    """A replicated chunk or a fragment, and the disks that have it.

    `there` has the disks that are assumed to store the file, including listed disks whose daemons do not respond.
    `confirmed` has only the disks whose daemons reported the file. `made` has the disks that received the file after it
    was located.
    """

    file: ListedChunk
    there: set[bytes]
    confirmed: set[bytes]
    made: set[bytes] = field(default_factory=set)

    @property
    def is_under_replicated(self) -> bool:
        """Whether too few disks have confirmed that they store the file."""
        return len(self.confirmed) < self.file.copies

    def disks_missing_from_metadata(self, found: FileIdsByDisk) -> set[bytes]:
        """Return the disks that have the file although its metadata row does not list them."""
        return {disk_id for disk_id, ids in found.items() if self.file.chunk_id in ids} - self.there

    def add_disks(self, disk_ids: Iterable[bytes], *, made: bool) -> None:
        """Record that additional disks have the file. `made` means that repair has just created it there."""
        for disk_id in disk_ids:
            self.there.add(disk_id)
            self.confirmed.add(disk_id)
            if made:
                self.made.add(disk_id)


@dataclass(frozen=True, slots=True)
class LocatedChunk:
    """A chunk, and the disks that have each of its files (replicas or fragments), in the order of
    `ListedChunk.files`."""

    chunk: ListedChunk
    files: tuple[LocatedFile, ...]

    @classmethod
    def of(cls, chunk: ListedChunk, found: FileIdsByDisk) -> Self:
        """Locate a chunk on the disks that its metadata rows list, given what their daemons reported."""
        files = []
        for file in chunk.files:
            confirmed = {disk_id for disk_id in file.holders if file.chunk_id in found.get(disk_id, ())}
            files.append(LocatedFile(file, confirmed | ({*file.holders} - found.keys()), confirmed))
        return cls(chunk, tuple(files))

    def with_current_holders(self) -> ListedChunk:
        """Return the chunk with its holders (the disks that store its files) updated to include the disks added since
        its metadata rows were read."""
        files = tuple(replace(one.file, holders=tuple(sorted({*one.file.holders, *one.there}))) for one in self.files)
        return replace(self.chunk, fragments=files) if self.chunk.fragments else files[0]

    def expected_redundancy(self, absent: Set[bytes] = frozenset()) -> Redundancy:
        """Return the chunk's redundancy, assuming that all unresponsive daemons come back, except those of the `absent`
        disks."""
        return chunk_redundancy(self.chunk.scheme, [one.there - absent for one in self.files])

    @property
    def has_lost_file(self) -> bool:
        """Whether a disk that the chunk's rows list lacks its file, or has it in quarantine."""
        return any(not one.there.issuperset(one.file.holders) for one in self.files)

    def is_healthy(self, disks: DiskSet) -> bool:
        """Return whether the chunk needs no work, apart from a possible move to its preferred disks.

        That is the case if it has exactly the required number of files, each on a separate disk that accepts chunks, in
        enough zones.
        """
        chunk, copies = self.chunk, self.chunk.copies
        if any(not len(one.there) == len(one.file.holders) == copies for one in self.files):
            return False
        if len(disks.eligible_disks(chunk.scheme.pool) & {*chunk.holders}) != chunk.scheme.disks:
            return False
        if chunk.fragments:
            return disks.zones.is_stored_durably(chunk.scheme, chunk.file_holders)
        return not disks.zones.has_avoidable_zone_sharing(chunk.scheme, chunk.holders)

    def is_vulnerable_to_zone_loss(self, zones: Zones, absent: Set[bytes]) -> bool:
        """Return whether the chunk is readable and should survive the loss of a zone, but would not survive that loss
        without the `absent` disks."""
        if self.chunk.scheme.disks == 1 or self.expected_redundancy().state == "lost":
            return False
        return not zones.survives_domain_loss(self.chunk.scheme, [one.there - absent for one in self.files])

    def confirmed_redundancy(self) -> Redundancy:
        """Return the chunk's redundancy, counting only the files that responding daemons have confirmed."""
        return chunk_redundancy(self.chunk.scheme, [one.confirmed for one in self.files])
