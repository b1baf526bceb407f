"""A takeover that frees MinIO's space as it goes. It removes MinIO's files of a key once the key is safe in Trilith.

* The import copies a batch of keys that fits into the free space, and compares the result with MinIO's listing.
* The files of a key stay unless all its versions are copied, read back, and still the same on MinIO's drives.
* Before the first removal, the drives are closed to MinIO, and MinIO's data must be unchanged.
"""

import contextlib
import os
import time
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path

from api.importing.buckets import Compared, Mover
from api.minio.drives.removal import Journal, close_drives, open_drives, remove_batch
from api.minio.drives.volume import Volume
from api.minio.server.ranges import expand_ranges
from api.minio.takeover.plan import Space
from cluster.disk import free_bytes
from cluster.errors import Corrupt, Refused
from cluster.limits import CHUNK_BYTES, GIB, KIB, MIB
from cluster.text import human_bytes

_FIRST_BATCH_BYTES, _BATCH_BYTES = 256 * MIB, 16 * GIB
"""The first batch is small, so that a file system that frees nothing is noticed early (chosen)."""

_VERSION_BYTES, _BATCH_VERSIONS = 16 * KIB, 5000
"""What a version counts in a batch besides its content, and the limit that keeps the journal small (chosen)."""

_CLOSING_S = 2.0
"""A running MinIO reads its `format.json` again after one second."""

_FREEING_S = 60.0
"""ZFS and Btrfs free the space of removed files some seconds later."""


class Move(Mover):
    """`journal` is None until the first files are removed. `expected_bytes` is the size of all versions on the drives.

    `read_back` proves that keys of a bucket are safe. `require_unchanged` raises Refused if MinIO has run.
    """

    def __init__(
        self,
        volume: Volume,
        journal: Journal | None,
        spaces: Sequence[Space],
        expected_bytes: int,
        read_back: Callable[[str, Sequence[str]], None],
        require_unchanged: Callable[[], None],
    ) -> None:
        self._volume, self._spaces, self._drives = volume, spaces, volume.layout.folders
        self._read_back, self._require_unchanged = read_back, require_unchanged
        self.journal, self._left_bytes = journal, expected_bytes
        self._has_freed = False
        self._room = self._measure_room()

    def fits(self, versions: int, size: int) -> bool:
        return versions <= _BATCH_VERSIONS and size + versions * _VERSION_BYTES <= self._room

    def release(self, bucket: str, keys: Sequence[Compared]) -> None:
        """Raises Refused (MinioChanged, NothingFreed), OSError, and the errors of `read_back`."""
        files, trees, moved = list[str](), list[str](), list[Compared]()
        for one in keys:
            if (paths := self._paths(bucket, one)) is not None:
                files += paths[0]
                trees += paths[1]
                moved.append(one)
        if moved:
            self._read_back(bucket, [one.key for one in moved if any(version.size for version in one.source)])
            before, size = self.begin(), sum(version.size for one in moved for version in one.source)
            lost = sum((Counter(one.counted.lost) for one in moved if one.counted.lost), Counter(before.lost))
            versions, free = before.versions + sum(len(one.source) for one in moved), self._free()
            self.journal = Journal(files, trees, versions, before.bytes + size, dict(lost))
            remove_batch(self._drives, self.journal)
            self._left_bytes -= size
            self._require_freed(free, size)
        self._room = self._measure_room()

    def begin(self) -> Journal:
        """Close the drives to MinIO, unless the move has begun. Raises Refused (MinioChanged), and leaves the drives
        open then."""
        if self.journal is not None:
            return self.journal
        try:
            close_drives(self._drives)
            time.sleep(_CLOSING_S)
            self._require_unchanged()
        except BaseException:
            open_drives(self._drives)
            raise
        self.journal = Journal()
        remove_batch(self._drives, self.journal)
        return self.journal

    def _paths(self, bucket: str, copied: Compared) -> tuple[list[str], list[str]] | None:
        """The files and the data folders of a key. None if the drives have anything of it that is not copied."""
        stored = self._volume.drives.key(bucket, copied.key)
        if [one.id for one in reversed(stored.versions)] != [one.version_id for one in copied.source]:
            return None
        try:
            contents = [self._volume.object(bucket, copied.key, one) for one in stored.versions]
        except Corrupt:
            return None
        if any(one and one.headers_left_out for one in contents):
            return None
        return self._volume.drives.paths(bucket, stored)

    def _free(self) -> int:
        return sum(free_bytes(one.folders[0]) for one in self._spaces)

    def _content_that_fits(self) -> int:
        return int(min((free_bytes(one.folders[0]) - one.reserve) / one.bytes_per_byte for one in self._spaces))

    def _measure_room(self) -> int:
        """The size of the next batch. Half of the room is left for the metadata, and for errors of the estimate."""
        most = _BATCH_BYTES if self._has_freed else _FIRST_BATCH_BYTES
        return max(CHUNK_BYTES, min(self._content_that_fits() // 2, most))

    def _require_freed(self, free_before: int, size: int) -> None:
        """Raises Refused (NothingFreed) if a removal frees no space, and the rest does not fit as a copy."""
        if self._has_freed or size < 8 * MIB or self._left_bytes <= self._content_that_fits():
            return
        until = time.monotonic() + _FREEING_S
        while self._free() - free_before < size // 20:  # MinIO or the file system may have compressed the content
            if time.monotonic() > until:
                raise Refused(
                    "NothingFreed",
                    f"removing {human_bytes(size)} of MinIO's objects has freed no space, so the rest would not fit. "
                    "Snapshots of the file system or hard links keep the removed files. Delete those, or enlarge the "
                    "volume; the next start continues the move",
                )
            time.sleep(1)
        self._has_freed = True


def running_minio(drives: Sequence[Path]) -> int | None:
    """The id of a MinIO process whose command line names one of the drives. Processes in other containers are not
    visible; closing the drives stops those from serving."""
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            program, *words = os.fsdecode((process / "cmdline").read_bytes()).split("\0")
            if not Path(program).name.startswith(("minio", "silo")) or "server" not in words:
                continue
            for name in (name for word in filter(None, words) for name in expand_ranges(word)):
                seen = process / (f"root{name}" if name.startswith("/") else f"cwd/{name}")
                if seen.exists() and any(map(seen.samefile, drives)):
                    return int(process.name)
    return None
