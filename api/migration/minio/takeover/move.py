"""A move: a takeover that frees MinIO's space as it proceeds, by removing MinIO's files of each key once the key is
safely stored in Trilith.

A move that has passed its plan finishes, whatever is damaged in MinIO's files and wherever the move is killed. These
rules ensure that:

1. Nothing is removed before it is safe. The import copies a batch of keys that fits into the free space. A version's
   files are removed only if the version is copied and listed, read back from each of its replicas or fragments, and
   unchanged on MinIO's drives.
2. Before the first removal, MinIO is locked out of the drives, and its data must be unchanged.
3. What a move cannot free is found before MinIO is locked out: snapshots, reflinks, hard links, and files that cannot
   be deleted (`api.migration.minio.drives.kept_files`). The plan requires free space for a copy of those files. If a
   file system does not reveal its snapshots, the move tests that file system first.
4. A failed or interrupted copy keeps no space. Its chunks and uploads are deleted at each start, after a batch with
   failures, and before a copy that would otherwise not fit (`api.migration.minio.takeover.failed_copies`). After a
   restart, the originals of finished copies are removed before anything else is copied, and an interrupted object is
   copied from its beginning.
5. Damage needs no space beyond the plan. If one version of a key cannot be copied, MinIO keeps that version and the
   key's metadata file, and the data folders of the copied versions are removed. Only the small versions that MinIO
   stores inside the metadata file remain in both stores. If the dry run lists a version, or a lock or a header cannot
   be migrated, MinIO keeps all versions of the key.
6. A file that cannot be removed stays on its drive, and the move continues.

The plan cannot foresee that a drive fails, that another program fills a drive, or that a snapshot is taken during the
move. The move then stops with an error, and the next start resumes it.

Serving MinIO's files in place would avoid the move, but repair, snapshots and backups would then need a second storage
engine.
"""

import contextlib
import threading
from collections import Counter
from collections.abc import Callable, Sequence
from typing import NamedTuple

from api.migration.importing.alignment import has_original_id_and_date
from api.migration.importing.buckets import KeyComparison, SourceRemover
from api.migration.importing.listing import Version
from api.migration.minio.drives.kept_files import can_delete, does_replacing_files_free_space
from api.migration.minio.drives.listed import make_listing_entry
from api.migration.minio.drives.removal import (
    MoveJournal,
    lock_minio_out_of_drives,
    remove_moved_batch_files,
    restore_minio_access_to_drives,
)
from api.migration.minio.drives.volume import Volume
from api.migration.minio.takeover.failed_copies import free_failed_copies
from api.migration.minio.takeover.plan import FileSystemSpace, TakeoverPlan
from cluster.config import Config
from cluster.disk import free_bytes
from cluster.errors import Corrupt, Refused, TrilithError
from cluster.limits import CHUNK_BYTES, GIB, KIB, MIB
from cluster.local.takeover import RECORD_NAME, enclosing_minio_folder

_BATCH_BYTES = 16 * GIB
"""The size limit of a batch of objects that are moved from MinIO."""

_VERSION_BYTES, _BATCH_VERSIONS = 16 * KIB, 5000
"""The metadata overhead that is added to each version's size, and the maximum number of versions in a batch, which
keeps the journal small."""

_DISPENSABLE_FEATURE_PREFIXES = ("checksums ", "the sizes of parts", "ETags ", "storage classes ", "the lack of ")
"""The prefixes of the report entries for features that a copy may lack without preventing the removal of its original.
None of these features is content, protects the object, or identifies a version."""

_PROBE_FOLDER = "snapshot-test"


class _Removal(NamedTuple):
    """The files and folders to remove for one key, and the sizes of the versions that they contain."""

    files: list[str]
    trees: list[str]
    version_sizes: list[int]


class MinioKeyRemover(SourceRemover):
    """Removes MinIO's files of copied keys during a takeover, batch by batch.

    `journal` is None until `begin` has locked MinIO out of the drives. `read_back` verifies that keys of a bucket are
    safely stored. `require_unchanged` raises Refused if MinIO has run in the meantime.
    """

    def __init__(
        self,
        config: Config,
        volume: Volume,
        journal: MoveJournal | None,
        spaces: Sequence[FileSystemSpace],
        read_back: Callable[[str, Sequence[str]], None],
        require_unchanged: Callable[[], None],
    ) -> None:
        self._config, self._volume, self._spaces, self._drives = config, volume, spaces, volume.layout.folders
        self._read_back, self._require_unchanged = read_back, require_unchanged
        self.journal = journal
        self._failed_bytes = self._batch_bytes_max = 0
        self._freeing = threading.Lock()

    def free_failed_copies(self) -> None:
        """Delete what failed and interrupted copies have stored. No copy may be in progress. Raises the errors of the
        metadata client."""
        free_failed_copies(self._config, aborts_uploads=True)
        self._failed_bytes = 0
        self._update_batch_size_limit()

    def make_space_for_copy(self, size: int) -> None:
        """Delete the chunks of failed copies if `size` more bytes of content would not fit. That happens when the copy
        of a large version is repeated. Thread-safe."""
        with self._freeing, contextlib.suppress(TrilithError, OSError):  # the copy itself reports a lasting fault
            needs = ((one, (size + CHUNK_BYTES) * one.bytes_per_large_byte) for one in self._spaces)
            if size >= MIB and any(needed > _usable_bytes(one) for one, needed in needs):
                free_failed_copies(self._config, aborts_uploads=False)

    def batch_fits(self, versions: int, size: int) -> bool:
        """Return whether a batch may have `versions` versions with a total of `size` bytes. Their copies must fit into
        the free space, because MinIO's files are removed only after the entire batch is copied."""
        return versions <= _BATCH_VERSIONS and size + versions * _VERSION_BYTES <= self._batch_bytes_max

    def remove_copied_keys(self, bucket: str, keys: Sequence[KeyComparison]) -> None:
        """Verify the copies of these keys, and then remove the copied versions from MinIO's drives.

        Raises Refused (MinioChanged) if MinIO has run, OSError if a drive fails, and the errors of `read_back` and of
        the metadata client.
        """
        removals = [(one, found) for one in keys if (found := self._plan_removal(bucket, one))]
        if removals:
            self._read_back(bucket, [one.key for one, _ in removals if any(version.size for version in one.source)])
            before, sizes = self.begin(), [size for _, found in removals for size in found.version_sizes]
            lost = sum((Counter(one.counted.lost) for one, found in removals if found.files), Counter(before.lost))
            files = [path for _, found in removals for path in found.files]
            trees = [path for _, found in removals for path in found.trees]
            self.journal = MoveJournal(files, trees, before.versions + len(sizes), before.bytes + sum(sizes), {**lost})
            remove_moved_batch_files(self._drives, self.journal)
        self._failed_bytes += sum(version.size for one in keys for version in one.difference.missing)
        if self._failed_bytes >= CHUNK_BYTES:
            self.free_failed_copies()
        self._update_batch_size_limit()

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

    def _plan_removal(self, bucket: str, copied: KeyComparison) -> _Removal | None:
        """Return what to remove for a key. Return None if there is nothing to remove, or if MinIO must keep the entire
        key because it has a version or a feature that the import has left out."""
        drives = self._volume.drives
        stored = drives.read_key(bucket, copied.key)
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
        files, trees = drives.paths_of_key(bucket, stored)
        # Removing the metadata file from only some of the drives would make the key look damaged.
        if not copied.difference.missing and all(can_delete(one / path) for one in self._drives for path in files):
            return _Removal(files, trees, [one.size for one in current])
        copies = {one.version_id: one for one in copied.target if not one.unreadable}
        needed, sizes = set[str](), dict[str, int]()
        for version, listed in zip(stored.versions, current, strict=True):
            folders = drives.paths_of_key(bucket, stored._replace(versions=[version]))[1]
            if (copy := copies.get(version.id)) and copy.size == listed.size and has_original_id_and_date(listed, copy):
                sizes |= dict.fromkeys(folders, listed.size)
            else:
                needed.update(folders)  # several versions may share a data folder
        trees = [path for path in trees if path not in needed and any((one / path).exists() for one in self._drives)]
        return _Removal([], trees, [sizes[path] for path in trees]) if trees else None

    def _update_batch_size_limit(self) -> None:
        """Set the size limit of the next batch. Half of the free space is left for metadata and for estimation
        errors."""
        capacity = int(min(_usable_bytes(one) / one.bytes_per_byte for one in self._spaces))
        self._batch_bytes_max = max(CHUNK_BYTES, min(capacity // 2, _BATCH_BYTES))


def require_no_hidden_snapshots(plan: TakeoverPlan) -> None:
    """Test each drive whose file system does not reveal snapshots, if the move depends on the space that it frees.
    Raises Refused (NothingFreed) if a snapshot keeps the drive's files."""
    for folder in plan.folders if plan.depends_on_freed_space else ():
        kept = plan.kept.get(drive := enclosing_minio_folder(folder))
        if kept and not does_replacing_files_free_space(kept, folder / RECORD_NAME / _PROBE_FOLDER):
            raise Refused(
                "NothingFreed",
                f"a test shows that deleting MinIO's files in {drive} frees no space, so the data would not fit. A "
                "snapshot of the file system probably contains these files. Delete the snapshots or enlarge the "
                "volume, and start again. MinIO can still serve all its data",
            )


def _usable_bytes(space: FileSystemSpace) -> int:
    return free_bytes(space.folders[0]) - space.reserve


def _version_identity(version: Version) -> object:
    """Return the fields that change when a client overwrites a version. The ETag is not used, because it may be missing
    in the `fs` layout."""
    return version.version_id, version.modified, version.size
