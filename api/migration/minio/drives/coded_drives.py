"""Reads keys in MinIO's layouts `xl` and `xl-single`, in which the drives of an erasure set vote on each version.

* A version is valid if at least as many drives agree on it as it has data shards. A delete marker needs half of the
  set. The vote includes the tags and the object lock.
* MinIO acknowledges a write once more than half of a set has stored it. So a version on fewer drives is a leftover of
  an unacknowledged write if half of the set definitely lacks it. In every other case, and after a tie, the version is
  damaged.
* A drive does not count as lacking a version while it is missing, unreadable or being healed, or lacks the entire
  bucket.
* Several pools may have versions of the same key. If two versions have the same id, the newer one wins.
"""

import contextlib
from collections.abc import Generator, Iterable, Iterator, Sequence
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from api.migration.minio.drives import xl_meta
from api.migration.minio.drives.files import (
    FILE_ABSENT_ERRORS,
    MINIO_SYSTEM_FOLDER,
    Drive,
    describe_file_error,
    escape_file_name,
    invalid_key_reason,
    sort_unique_names,
    walk,
)
from api.migration.minio.drives.layout import Layout
from api.migration.minio.drives.stored import Shard, StoredKey, StoredVersion, make_damaged_key
from cluster.errors import Corrupt

_META, _OLD_META, _FOLDER_KEY_SUFFIX = "xl.meta", "xl.json", "__XLDIR__"

_LEFTOVERS = "leftover versions that most drives lack"
_STRAYS = "stray files that belong to no object"


class ErasureCodedDrives:
    """Reads keys from all erasure sets of all pools of a MinIO deployment. Thread-safe."""

    def __init__(self, layout: Layout) -> None:
        self._sets = [_ErasureSet(folders, layout) for folders in layout.sets]

    def list_top_folders(self) -> dict[str, bool]:
        """Return the top-level folders, each mapped to False if it is only a leftover of a deleted bucket. Raises
        Corrupt (Unreadable) if too many drives cannot be listed."""
        # A folder counts as a bucket if it is a bucket in any erasure set, because True sorts last.
        return dict(sorted(folder for one in self._sets for folder in one.list_top_folders()))

    def read_key(self, bucket: str, name: str) -> StoredKey:
        """Read one key. The result has no versions if the key does not exist."""
        return _merge_keys_from_sets(name, [one.read_key(_key_folder_path(bucket, name)) for one in self._sets])

    def paths_of_key(self, bucket: str, key: StoredKey) -> tuple[list[str], list[str]]:
        """Return the paths of a key's metadata files and data folders, relative to each drive. The key's own folder is
        not included, because it may contain other keys."""
        path, versions = _key_folder_path(bucket, key.name), key.versions
        in_folders = {one.data_folder for one in versions if any(shard.offset is None for shard in one.shards)} - {""}
        return [f"{path}/{_META}"], [f"{path}/{name}" for name in sorted(in_folders)]

    def walk_keys(self, bucket: str) -> Iterator[StoredKey]:
        """Yield all keys below a folder. Raises Refused (CannotRecord) if a temporary file cannot be written."""
        return walk(bucket, partial(self._visit_folder, len(bucket) + 1), self._load_into_cache)

    def _load_into_cache(self, path: str) -> None:
        for drive in (drive for one in self._sets for drive in one.available_drives):
            with contextlib.suppress(OSError):
                drive.load_into_cache(path, _META)

    def _visit_folder(self, start: int, path: str) -> Generator[StoredKey, None, Iterable[str]]:
        name = path[start : -len(_FOLDER_KEY_SUFFIX)] + "/" if path.endswith(_FOLDER_KEY_SUFFIX) else path[start:]
        if reason := invalid_key_reason(name):
            yield make_damaged_key(escape_file_name(name), reason)
            return ()
        listings = [_FolderListing(one, path) for one in self._sets]
        below = sort_unique_names(folder for listing in listings for folder in listing.list_subfolders())
        for listing in listings:
            if listing.drives.may_miss_acknowledged_writes(len(listing.faults)):
                yield make_damaged_key(f"{name}/", listing.faults[0])
        key = _merge_keys_from_sets(
            name, [listing.drives.read_key(path) for listing in listings if listing.has_key and name]
        )
        if key.versions or key.ignored:
            yield key
        elif stray := max(listing.stray for listing in listings):
            yield StoredKey(escape_file_name(f"{path}/{stray}"[start:]), ignored=_STRAYS)
        own = {version.data_folder for version in key.versions}
        return (folder for folder in below if folder not in own)


def _key_folder_path(bucket: str, name: str) -> str:
    return f"{bucket}/{name[:-1] + _FOLDER_KEY_SUFFIX if name.endswith('/') else name}"


def _merge_keys_from_sets(name: str, of_sets: list[StoredKey]) -> StoredKey:
    versions: dict[tuple[str, str], StoredVersion] = {}
    for version in sorted((each for key in of_sets for each in key.versions), key=lambda each: -each.modified_ns):
        versions.setdefault((version.id, version.damage), version)
    damaged_ids = {version_id for version_id, damage in versions if damage}
    kept = [
        each for each in versions.values() if each.damage or not (each.id in damaged_ids or _is_version_deleted(each))
    ]
    return StoredKey(name, kept, max((key.ignored for key in of_sets), default=""))


def _is_version_deleted(version: StoredVersion) -> bool:
    """Return whether a version is deleted, and MinIO keeps it only until the deletion reaches a remote tier or a
    replication target."""
    return "free-version" in version.internal or bool(version.internal.get("purgestatus"))


type _Votes = list[tuple[StoredVersion, list[Shard]]]
"""The distinct states that the drives have for one version id, each with the shards of the drives that have this
state."""


class _ErasureSet:
    """One erasure set of MinIO: the group of drives that store the shards of the same keys."""

    def __init__(self, folders: Sequence[Path | None], layout: Layout) -> None:
        self.available_drives = {
            Drive(folder): drive_index for drive_index, folder in enumerate(folders) if folder is not None
        }
        self._healed_drives = [drive for drive in self.available_drives if drive.folder not in layout.healing]
        self._size = len(folders)

    def may_miss_acknowledged_writes(self, faults: int) -> bool:
        """Return whether an acknowledged write could be missed if `faults` additional drives are unreadable."""
        return 2 * (len(self._healed_drives) - faults) < self._size

    def list_top_folders(self) -> Iterator[tuple[str, bool]]:
        listed: dict[Drive, set[str]] = {}
        for drive in self.available_drives:
            with contextlib.suppress(OSError):
                listed[drive] = {entry.name for entry in drive.list_entries("") if not entry.is_file()}
        if self.may_miss_acknowledged_writes(
            len(unlisted := [str(drive.folder) for drive in self.available_drives if drive not in listed])
        ):
            raise Corrupt("Unreadable", f"cannot list MinIO's drives {', '.join(unlisted)}")
        for name in set[str]().union(*listed.values()):
            lacking = sum(name not in listed[drive] for drive in self._healed_drives if drive in listed)
            is_leftover = self._is_unacknowledged_write_leftover(
                sum(name in names for names in listed.values()), lacking
            )
            yield (
                name,
                not is_leftover or bool(self.read_key(f"{MINIO_SYSTEM_FOLDER}/buckets/{name}/.metadata.bin").versions),
            )

    def read_key(self, path: str) -> StoredKey:
        """Read the versions of the key in the folder `path` from all drives of the erasure set. The key's name is left
        empty in the result."""
        votes: dict[str, _Votes] = {}
        faults: dict[Drive, str] = {}
        for drive, drive_index in self.available_drives.items():
            try:
                for version, shard in _read_drive_versions(drive, drive_index, path):
                    states = votes.setdefault(version.id, [])
                    if not (shards := next((shards for state, shards in states if state == version), [])):
                        states.append((version, shards))
                    shards.append(shard)
            except OSError as error:
                faults[drive] = describe_file_error(error)
        if faults and (
            self.may_miss_acknowledged_writes(len(faults))
            or not (
                votes
                or self._is_unacknowledged_write_leftover(len(faults), self._count_drives_lacking_key(path, faults))
            )
        ):
            return make_damaged_key("", next(iter(faults.values())))
        versions = [found for states in votes.values() if (found := self._vote_on_version(path, states, faults))]
        return StoredKey("", versions, _LEFTOVERS if len(versions) < len(votes) or (faults and not votes) else "")

    def _vote_on_version(self, path: str, states: _Votes, faults: dict[Drive, str]) -> StoredVersion | None:
        """Return the version that enough drives agree on, or else a version flagged as damaged. Return None for a
        leftover of an unacknowledged write."""
        (version, agreeing), *others = sorted(states, key=lambda state: -len(state[1]))
        needed = version.coding.data if version.coding else -(-self._size // 2)
        is_tie = bool(others) and len(others[0][1]) == len(agreeing)
        if len(agreeing) >= needed and not is_tie:
            spare = [
                shard
                for other, shards in others
                if _content_identity(other) == _content_identity(version)
                for shard in shards
            ]
            return replace(version, shards=(*agreeing, *spare))
        holders = [shard.drive for _, shards in states for shard in shards]
        if self._is_unacknowledged_write_leftover(
            len(holders), self._count_drives_lacking_key(path, [*holders, *faults])
        ):
            return None
        reason = f"only {len(agreeing)} of {self._size} drives agree on this version, and "
        reason += "equally many drives have different metadata" if is_tie else f"at least {needed} must agree"
        return replace(version, damage=reason + "".join(f" ({fault})" for fault in [*faults.values()][:1]))

    def _count_drives_lacking_key(self, path: str, others: Iterable[Drive]) -> int:
        return sum(drive.exists(path.partition("/")[0]) for drive in {*self._healed_drives}.difference(others))

    def _is_unacknowledged_write_leftover(self, having: int, lacking: int) -> bool:
        return 2 * lacking >= self._size and lacking > having


def _content_identity(version: StoredVersion) -> object:
    """Return the fields that identify a version's content. They are still equal on a drive that has missed only a
    change of tags or locks."""
    return version.modified_ns, version.data_folder, version.parts, version.coding


def _read_drive_versions(drive: Drive, drive_index: int, path: str) -> Iterator[tuple[StoredVersion, Shard]]:
    """Yield the versions of a key on one drive, each version id once. Raises OSError if the metadata file is unreadable
    or damaged."""
    try:
        with drive.open(meta := f"{path}/{_META}") as file:
            entries = xl_meta.parse(file, drive_index)
    except Corrupt as error:
        raise OSError(0, error.message, drive.folder / path / _META) from error
    except FILE_ABSENT_ERRORS:
        with contextlib.suppress(*FILE_ABSENT_ERRORS), drive.open(f"{path}/{_OLD_META}") as file:
            raise OSError(
                0, "the file has the unsupported format of MinIO releases before July 2020", file.name
            ) from None
        return
    seen = set()
    for version, number, offset in entries:
        if version.id not in seen:
            seen.add(version.id)
            yield version, Shard(number, drive, f"{path}/{version.data_folder}" if offset is None else meta, offset)


class _FolderListing:
    """The listing of one folder across the drives of an erasure set. The attributes are complete only after
    `list_subfolders` has been fully iterated."""

    def __init__(self, drives: _ErasureSet, path: str) -> None:
        self.drives, self._path = drives, path
        self.has_key = False
        self.stray = ""
        self.faults: list[str] = []

    def list_subfolders(self) -> Iterator[str]:
        """Yield the subfolders on each drive. Symbolic links are included, so that the later attempt to list a link
        reports it."""
        for drive in self.drives.available_drives:
            try:
                for entry in drive.list_entries(self._path):
                    if entry.is_dir(follow_symlinks=False):
                        yield entry.name
                    elif entry.name in (_META, _OLD_META):
                        self.has_key = True
                    elif entry.is_symlink():
                        yield entry.name
                    else:
                        self.stray = entry.name
            except FILE_ABSENT_ERRORS:
                continue
            except OSError as error:
                self.faults.append(describe_file_error(error))
