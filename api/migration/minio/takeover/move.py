"""A move: a takeover that frees MinIO's space as it proceeds, by removing MinIO's files of each key once the key is
safely stored in Trilith.

* The import copies a batch of keys that fits into the free space, and compares the result with MinIO's listing.
* A key's files are removed only if all its versions are copied, read back, and unchanged on MinIO's drives.
* Before the first removal, MinIO is locked out of the drives, and its data must be unchanged.
"""

import contextlib
import fcntl
import os
import time
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path

from api.migration.importing.buckets import KeyComparison, SourceRemover
from api.migration.importing.listing import Version
from api.migration.minio.drives.layout import FORMAT_FILE
from api.migration.minio.drives.listed import make_listing_entry
from api.migration.minio.drives.removal import (
    MoveJournal,
    lock_minio_out_of_drives,
    remove_moved_batch_files,
    restore_minio_access_to_drives,
)
from api.migration.minio.drives.volume import Volume
from api.migration.minio.server.ranges import expand_ranges
from api.migration.minio.takeover.plan import FileSystemSpace
from cluster.disk import free_bytes
from cluster.errors import Corrupt, Refused
from cluster.limits import CHUNK_BYTES, GIB, KIB, MIB
from cluster.text import human_bytes

STOP_MINIO_ADVICE = "Stop MinIO, and start Trilith again"

_FIRST_BATCH_BYTES, _BATCH_BYTES = 256 * MIB, 16 * GIB
"""The size limits of the first batch and of later batches of objects that are moved from MinIO. The first batch is
small, so that a file system that frees no space is detected early."""

_VERSION_BYTES, _BATCH_VERSIONS = 16 * KIB, 5000
"""The metadata overhead that is added to each version's size, and the maximum number of versions in a batch, which
keeps the journal small."""

_DISPENSABLE_FEATURE_PREFIXES = ("checksums ", "the sizes of parts", "ETags ", "storage classes ", "the lack of ")
"""The prefixes of the report entries for features that a copy may lack without preventing the removal of its original.
None of these features is content, protects the object, or identifies a version."""

_SPACE_RELEASE_TIMEOUT_S = 60.0
"""How long to wait for removed files to free their space. ZFS and Btrfs free it only after some seconds."""


class MinioKeyRemover(SourceRemover):
    """Removes MinIO's files of copied keys during a takeover, batch by batch.

    `journal` is None until `begin` has locked MinIO out of the drives. `expected_bytes` is the total size of all
    versions on the drives. `read_back` verifies that keys of a bucket are safely stored. `require_unchanged` raises
    Refused if MinIO has run in the meantime.
    """

    def __init__(
        self,
        volume: Volume,
        journal: MoveJournal | None,
        spaces: Sequence[FileSystemSpace],
        expected_bytes: int,
        read_back: Callable[[str, Sequence[str]], None],
        require_unchanged: Callable[[], None],
    ) -> None:
        self._volume, self._spaces, self._drives = volume, spaces, volume.layout.folders
        self._read_back, self._require_unchanged = read_back, require_unchanged
        self.journal, self._left_bytes = journal, expected_bytes
        self._has_freed = False
        self._batch_bytes_max = self._next_batch_size_limit()

    def batch_fits(self, versions: int, size: int) -> bool:
        """Return whether a batch may have `versions` versions with a total of `size` bytes. Their copies must fit into
        the free space, because MinIO's files are removed only after the entire batch is copied."""
        return versions <= _BATCH_VERSIONS and size + versions * _VERSION_BYTES <= self._batch_bytes_max

    def remove_copied_keys(self, bucket: str, keys: Sequence[KeyComparison]) -> None:
        """Verify the copies of these keys, and then remove the keys from MinIO's drives.

        Raises Refused (MinioChanged) if MinIO has run, Refused (NothingFreed) if the removal frees no space, OSError if
        a drive fails, and the errors of `read_back`.
        """
        files, trees, moved = list[str](), list[str](), list[KeyComparison]()
        for one in keys:
            if (paths := self._removable_paths(bucket, one)) is not None:
                files += paths[0]
                trees += paths[1]
                moved.append(one)
        if moved:
            self._read_back(bucket, [one.key for one in moved if any(version.size for version in one.source)])
            before, size = self.begin(), sum(version.size for one in moved for version in one.source)
            lost = sum((Counter(one.counted.lost) for one in moved if one.counted.lost), Counter(before.lost))
            versions, free = before.versions + sum(len(one.source) for one in moved), self._total_free_bytes()
            self.journal = MoveJournal(files, trees, versions, before.bytes + size, dict(lost))
            remove_moved_batch_files(self._drives, self.journal)
            self._left_bytes -= size
            self._require_space_freed(free, size)
        self._batch_bytes_max = self._next_batch_size_limit()

    def begin(self) -> MoveJournal:
        """Lock MinIO out of the drives, unless moving its data has already begun, and return the journal of removed
        files.

        Raises Refused (MinioChanged) if MinIO has changed its data. The drives then remain usable for MinIO.
        """
        if self.journal is not None:
            return self.journal
        try:
            lock_minio_out_of_drives(self._drives)
            self._require_unchanged()
        except BaseException:
            restore_minio_access_to_drives(self._drives)
            raise
        self.journal = MoveJournal()
        remove_moved_batch_files(self._drives, self.journal)
        return self.journal

    def _removable_paths(self, bucket: str, copied: KeyComparison) -> tuple[list[str], list[str]] | None:
        """Return the files and data folders to remove for a key. Return None if the drives have anything for the key
        that was not copied."""
        stored = self._volume.drives.read_key(bucket, copied.key)
        if not all(what.startswith(_DISPENSABLE_FEATURE_PREFIXES) for what in copied.counted.lost):
            return None
        try:
            contents = [self._volume.open_object(bucket, copied.key, one) for one in stored.versions]
        except Corrupt:
            return None
        current = [make_listing_entry(copied.key, *pair) for pair in zip(stored.versions, contents, strict=True)]
        is_same = [*map(_version_identity, reversed(current))] == [*map(_version_identity, copied.source)]
        if not is_same or any(one and one.headers_left_out for one in contents):
            return None
        return self._volume.drives.paths_of_key(bucket, stored)

    def _total_free_bytes(self) -> int:
        return sum(free_bytes(one.folders[0]) for one in self._spaces)

    def _content_capacity_bytes(self) -> int:
        return int(min((free_bytes(one.folders[0]) - one.reserve) / one.bytes_per_byte for one in self._spaces))

    def _next_batch_size_limit(self) -> int:
        """Return the size limit of the next batch of objects to move from MinIO. Half of the free space is left for
        metadata and for estimation errors."""
        most = _BATCH_BYTES if self._has_freed else _FIRST_BATCH_BYTES
        return max(CHUNK_BYTES, min(self._content_capacity_bytes() // 2, most))

    def _require_space_freed(self, free_before: int, size: int) -> None:
        """Wait until the removal of MinIO's files has freed space. Raises Refused (NothingFreed) if it frees none and
        there is not enough space to copy the remaining data while keeping the originals."""
        if self._has_freed or size < 8 * MIB or self._left_bytes <= self._content_capacity_bytes():
            return
        until = time.monotonic() + _SPACE_RELEASE_TIMEOUT_S
        # Require only a twentieth of the removed size to be freed, because MinIO may have compressed the content.
        while self._total_free_bytes() - free_before < size // 20:
            if time.monotonic() > until:
                raise Refused(
                    "NothingFreed",
                    f"removing {human_bytes(size)} of MinIO's objects has freed no space, so the remaining data would "
                    "not fit. File system snapshots or hard links still refer to the removed files. "
                    "Delete them or enlarge the volume, and then restart the server to continue the move",
                )
            time.sleep(1)
        self._has_freed = True


def _version_identity(version: Version) -> object:
    """Return the fields that change when a client overwrites a version. The ETag is not used, because it may be missing
    in the `fs` layout."""
    return version.version_id, version.modified, version.size


def require_minio_stopped(drives: Sequence[Path]) -> None:
    """Check that no MinIO is running on the drives, and raise Refused (MinioChanged) if one is detected.

    Processes in other containers are not visible. Replacing `format.json` on the drives stops such a MinIO from
    serving, and the releases with the `fs` layout hold a file lock that this check detects.
    """
    with (drives[0] / FORMAT_FILE).open("rb") as file, contextlib.suppress(OSError):  # locks may be unsupported
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise Refused("MinioChanged", f"MinIO is still running on these folders. {STOP_MINIO_ADVICE}") from None
    for process in Path("/proc").glob("[0-9]*"):
        if _is_minio_on_drives(process, drives):
            raise Refused(
                "MinioChanged",
                f"MinIO is still running on these folders, as process {process.name}. {STOP_MINIO_ADVICE}",
            )


def _is_minio_on_drives(process: Path, drives: Sequence[Path]) -> bool:
    """Return whether a process is a MinIO server whose command line includes one of the drives."""
    with contextlib.suppress(OSError, Refused):
        executable, *arguments = os.fsdecode((process / "cmdline").read_bytes()).split("\0")
        if Path(executable).name.startswith(("minio", "silo")) and "server" in arguments:
            names = (name for word in filter(None, arguments) for name in expand_ranges(word))
            seen = (process / (f"root{name}" if name.startswith("/") else f"cwd/{name}") for name in names)
            return any(folder.exists() and any(map(folder.samefile, drives)) for folder in seen)
    return False
