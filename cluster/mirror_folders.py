"""The folders in which members keep mirrors of the metadata on the disk of a chunk daemon. All functions block.

mirrors/CLUSTER.SLOT.RANDOM/            a mirror, which `metaraft.mirror.reader` reads
mirrors/CLUSTER.SLOT.RANDOM.partial/    a mirror that is being written or removed
"""

import os
import re
import secrets
import shutil
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple, Self

import msgspec

from cluster.disk import sync_directory
from cluster.errors import UNDECODABLE, Unavailable
from cluster.twin_files import FORMAT_NAME, read_duplicated_file

MIRRORS = "mirrors"

_NAME = re.compile(r"(.+)\.([0-9]+)\.([0-9a-f]{16})(\.partial)?")


class MemberLineage(NamedTuple):
    """The random ids of the mirror that a member waits for, and of the mirror from which a failover has built it.

    The first mirror has reached at least `mirrored_index`, and the second one has ended at `built_index`.
    """

    waits_for: str = ""
    built_from: str = ""
    mirrored_index: int = 0
    built_index: int = 0

    def is_replaced_by(self, other: MemberLineage) -> bool:
        """Return whether `other` has all that this member has committed, and may have committed more."""
        return self._is_source_of(other) and self.mirrored_index <= other.built_index

    def is_newer_than(self, other: MemberLineage) -> bool:
        """Return whether `other` was built from this member's mirror after that had lost some of its entries."""
        return self._is_source_of(other) and self.mirrored_index > other.built_index

    def _is_source_of(self, other: MemberLineage) -> bool:
        return bool(self.waits_for) and self.waits_for == other.built_from


class MirrorFolder(NamedTuple):
    """The folder of one metadata mirror. `disk` is the chunk daemon's folder that contains it."""

    disk: Path
    cluster_id: str
    slot: int
    random: str
    is_partial: bool

    @classmethod
    def new(cls, disk: Path, cluster_id: str, slot: int) -> Self:
        """Return a new, uniquely named folder for a metadata mirror, with the `.partial` suffix that hides it from
        readers. The folder is not created."""
        return cls(disk, cluster_id, slot, secrets.token_hex(8), is_partial=True)

    @property
    def path(self) -> Path:
        return self.disk / MIRRORS / f"{self.cluster_id}.{self.slot}.{self.random}{'.partial' * self.is_partial}"

    def rename(self, *, is_partial: bool) -> Self:
        """Durably add or remove the `.partial` suffix, which hides the mirror from readers. Raises OSError on
        failure."""
        renamed = self._replace(is_partial=is_partial)
        self.path.rename(renamed.path)
        sync_directory(self.path.parent)
        return renamed

    def remove(self) -> None:
        """Remove the mirror. An interruption leaves a partial folder behind. Raises OSError on failure."""
        with suppress(FileNotFoundError):  # another process may be removing it concurrently
            shutil.rmtree(self.rename(is_partial=True).path)


class _DiskIdentity(msgspec.Struct, frozen=True):
    """The part of a disk's format file that identifies it (`chunkd.store.layout`)."""

    cluster_id: str
    disk_id: str


def verified_disk_id(disk: Path, cluster_id: str) -> str:
    """Return the id of the disk in a folder, verifying that it belongs to this cluster and so may be modified.

    Raises Unavailable (NoDisk) if it does not, and OSError if the disk cannot be read.
    """
    with suppress(FileNotFoundError, NotADirectoryError, *UNDECODABLE):
        found = read_duplicated_file(disk / FORMAT_NAME, lambda text: msgspec.json.decode(text, type=_DiskIdentity))
        if found.cluster_id == cluster_id:
            return found.disk_id
    raise Unavailable("NoDisk", f"{disk} is not a disk of this cluster, or is not mounted")


def mirror_folders(disk: Path) -> list[MirrorFolder]:
    """List the mirror folders of all clusters and members on a disk. Raises OSError if the disk cannot be read."""
    try:
        names = sorted(os.listdir(disk / MIRRORS))
    except FileNotFoundError, NotADirectoryError:
        return []
    found = filter(None, map(_NAME.fullmatch, names))
    return [MirrorFolder(disk, one[1], int(one[2]), one[3], is_partial=bool(one[4])) for one in found]
