"""The planner's input, a `Server`, and its output, a `Plan`."""

from dataclasses import dataclass, field
from typing import NamedTuple, Self

import msgspec

from cluster.limits import Limits
from cluster.text import plural

MEMBERS = 3
"""The number of metadata members of a server that keeps serving after the loss of a drive."""

AUTOMATIC_CODINGS = ((8, 3), (8, 4), (6, 3), (4, 2), (3, 2), (2, 2), (2, 1))
"""The erasure codings that `auto` tries for a new bucket, in order. All but the last survive the loss of two disks, and
a repair reads at most 8 fragments."""


class Redundancy(NamedTuple):
    """A storage scheme that survives the loss of `parity` drives. If `data` is 1, it consists of full copies."""

    data: int
    parity: int

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse a number of copies such as `3`, or an erasure coding such as `2+2`."""
        first, _, parity = text.partition("+")
        return cls(int(first), int(parity)) if parity else cls(1, int(first) - 1)

    @property
    def width(self) -> int:
        """The number of drives on which each chunk is stored."""
        return self.data + self.parity

    @property
    def overhead_factor(self) -> float:
        """The bytes on all drives together for each byte of a large object."""
        return self.width / self.data

    @property
    def is_coded(self) -> bool:
        return self.data > 1

    def describe(self) -> str:
        return f"erasure coding {self}" if self.is_coded else plural(self.width, "copy", "copies")

    def __str__(self) -> str:
        return f"{self.data}+{self.parity}" if self.is_coded else str(self.width)


@dataclass(frozen=True)
class Drive:
    """One folder of a server, with the properties of its drive and its current role."""

    folder: str
    total_bytes: int
    free_bytes: int
    other_bytes: int = 0
    """The space that other programs' files took when the server began to use the drive."""
    spins: bool | None = None
    """Whether the drive is an HDD, or None if that is unknown."""
    works: bool = True
    file_system: str = ""
    """A name that is equal for folders that share their free space, or empty. `device` is the same for the drive."""
    device: str = ""
    has_objects: bool = False
    members: int = 0
    is_reserved: bool = False
    """Whether the owner is draining the drive's disk, or has given it to a storage class."""

    @property
    def size_bytes(self) -> int:
        """The space that the server can have on this drive."""
        return max(self.free_bytes, self.total_bytes - self.other_bytes)


class Choices(msgspec.Struct, frozen=True, omit_defaults=True):
    """What the owner of a server has asked for. The planner decides everything else."""

    scheme: str = ""
    """The redundancy of new buckets, such as `3` or `4+2`. `auto` prefers erasure coding to copies."""
    parity: int = 0
    """The parity of MinIO's storage class. As in MinIO, it is limited to half of the drives with objects."""
    metadata_drive: str = ""
    """The folder that counts as the only SSD, whatever the kernel reports."""

    @property
    def fixed_scheme(self) -> Redundancy | None:
        return None if self.scheme in ("", "auto") else Redundancy.parse(self.scheme)


class BucketUsage(NamedTuple):
    """A bucket's scheme and content. `is_chosen` means that its owner has set the scheme."""

    name: str
    scheme: Redundancy
    bytes: int = 0
    objects: int = 0
    is_chosen: bool = False
    has_lock: bool = False


@dataclass(frozen=True)
class Server:
    """Everything that a plan depends on. `default` is the current scheme of new buckets."""

    drives: tuple[Drive, ...]
    choices: Choices = field(default_factory=Choices)
    default: Redundancy = field(default=Redundancy(1, 0))
    buckets: tuple[BucketUsage, ...] = ()
    limits: Limits = field(default_factory=Limits)

    @property
    def is_pair(self) -> bool:
        """Whether two drives both have all objects, and a single member with its mirror (`metaraft.mirror.pair`)."""
        has_objects = len(self.drives) == 2 and all(one.has_objects for one in self.drives)
        return has_objects and self.default.parity > 0 and sum(one.members for one in self.drives) == 1

    def is_ssd(self, drive: Drive) -> bool:
        """Return whether a drive is an SSD beside HDDs, or is the metadata drive that the owner has named."""
        if any(one.folder == self.choices.metadata_drive for one in self.drives):
            return drive.folder == self.choices.metadata_drive and len(self.drives) > 1
        return drive.spins is False and any(one.spins for one in self.drives)


@dataclass(frozen=True)
class Plan:
    """A change of a server's layout, from the state `before` to the state `after`.

    Buckets with one of the `replaced` schemes get the new default, unless their owner has chosen the scheme.
    """

    before: Server
    after: Server
    replaced: frozenset[Redundancy] = frozenset()

    @property
    def converted_buckets(self) -> list[BucketUsage]:
        return [one for one in self.before.buckets if one.scheme in self.replaced and not one.is_chosen]
