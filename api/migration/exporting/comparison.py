"""Lists one bucket in both stores, and compares it key by key. Changes nothing."""

import contextlib
import hashlib
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from typing import NamedTuple

from api.client.s3 import S3Client, s3_path
from api.core.encryption.headers import SSE
from api.migration.exporting.difference import KeyDifference, Placement, compare_key_versions, to_minio_version_id
from api.migration.exporting.features import CurrentObjectsInventory, TargetFeatures, lists_versions
from api.migration.exporting.stores import TargetKind
from api.migration.importing.alignment import copy_record_id
from api.migration.importing.buckets import merge_listings
from api.migration.importing.inventory import UNLISTED_VERSION_ID, Inventory
from api.migration.importing.listing import NULL, Version, Versions, head_version
from api.migration.importing.record import ImportRecord
from api.protocols.s3.formats.headers import CONTENT_HEADERS, METADATA, REDIRECT
from api.steward.replication.comparison import normalize_header_value
from cluster.errors import Refused

_EMPTY_ETAG = hashlib.md5(usedforsecurity=False).hexdigest()


class ComparedKey(NamedTuple):
    """The versions of one key in both stores. `copied` contains the key's entries in the export's record.

    `placement` can differ from the bucket's. `obstacle` is the reason why the missing versions must not be sent.
    """

    key: str
    source: Versions
    target: Versions
    difference: KeyDifference
    copied: Mapping[str, str]
    placement: Placement
    obstacle: str


@dataclass
class BucketComparison:
    """Compares the inventory `here` of a bucket in this cluster with the target's bucket.

    `here` is None if the bucket exists only at the target. After each comparison, `notes` has a report line for each
    reason why the target's listing may be incomplete. `is_dry_run` skips the feature tests, which start uploads.
    """

    source: S3Client
    target: S3Client
    record: ImportRecord
    features: TargetFeatures
    bucket: str
    here: Inventory | None
    kind: TargetKind
    placement: Placement
    exists_at_target: bool = True
    is_dry_run: bool = False

    def __post_init__(self) -> None:
        if self.here is not None and (self.here.is_partial or self.here.hides_versions):
            raise Refused(
                "AccessDenied", "the access key for this cluster is not allowed to list the bucket's versions"
            )
        self.notes: list[str] = []

    def __iter__(self) -> Iterator[ComparedKey]:
        """List the target's bucket again, and yield each key of either store."""
        with contextlib.ExitStack() as stack:
            there = stack.enter_context(self._list_target()) if self.exists_at_target else None
            notes = there.notes if there is not None and there.is_partial else ()
            self.notes = [note.replace("the source", "the target") for note in notes]
            copies = self.record.scan(self.bucket)
            for key, source, listed in merge_listings(iter(self.here or ()), iter(there or ())):
                target = listed if there is None else self._add_unlisted_versions(key, source, listed, there)
                copied = copies(key) if target else {}
                if self.kind == "plain":
                    target = correct_listed_versions(self.target, self.bucket, target)
                    target = tuple(self._correct_etag(one, copied) if copied or source else one for one in target)
                # A store that maps keys to files keeps no versions of a folder.
                placement = "replace" if key.endswith("/") and self._stores_keys_as_files() else self.placement
                difference = self._compare_key(source, target, copied, placement)
                obstacle = self._describe_collision(key, there) if difference.missing and there is not None else ""
                yield ComparedKey(key, source, target, difference, copied, placement, obstacle)

    def _correct_etag(self, listed: Version, copied: Mapping[str, str]) -> Version:
        """Return an unknown version `null` with the ETag from a HEAD request. SeaweedFS lists a different ETag if the
        object was uploaded in parts."""
        is_known = listed.marker or listed.version_id != NULL or copy_record_id(NULL, listed.etag) in copied
        if not is_known and self.target.server.startswith("SeaweedFS"):
            with contextlib.suppress(Refused):
                if (shown := head_version(self.target, self.bucket, listed.key, NULL)) is not None:
                    return replace(listed, etag=shown.etag)
        return listed

    def _stores_keys_as_files(self) -> bool:
        return self.exists_at_target and not self.is_dry_run and self.features.stores_keys_as_files(self.target)

    def _describe_collision(self, key: str, there: Inventory) -> str:
        """Return why the target cannot store a key next to its other keys, or an empty string.

        Some stores cannot have both `a` and `a/b`. MinIO then stops listing `a/b`, and SeaweedFS destroys `a`.
        """
        if there.is_minio:
            hidden = self._find_target_only_key(f"{key}/", there) if _find_first_key(there, key) != key else ""
            return hidden and f"MinIO would stop listing {hidden!r}, which only the target has"
        if self.kind != "plain":
            return ""
        inventories = [there, *([self.here] if self.here is not None and self.placement == "replace" else [])]
        parents = [key[:at] for at, letter in enumerate(key) if letter == "/"]
        found = [name for name in parents for one in inventories if _find_first_key(one, name) == name]
        if (
            self.placement == "replace"
            and not key.endswith("/")
            and _find_first_key(there, f"{key}/").startswith(f"{key}/")
        ):
            found.append(_find_first_key(there, f"{key}/"))
        if found and self._stores_keys_as_files():
            return f"the target stores keys as files, so it cannot have this key together with {found[0]!r}"
        return ""

    def _find_target_only_key(self, prefix: str, there: Inventory) -> str:
        key = _find_first_key(there, prefix)
        while key.startswith(prefix) and self.here is not None and _find_first_key(self.here, key) == key:
            key = _find_first_key(there, f"{key}\1")
        return key if key.startswith(prefix) else ""

    def _list_target(self) -> Inventory:
        has_versions = self.kind != "plain" or lists_versions(self.target, self.bucket)
        return (Inventory if has_versions else CurrentObjectsInventory)(self.target, self.bucket)

    def _add_unlisted_versions(self, key: str, source: Versions, listed: Versions, there: Inventory) -> Versions:
        """Use HEAD requests to find the versions of a key that the target's listing of versions omits."""
        is_hidden = not listed and there.is_minio and (there.versioned or there.is_partial)
        if not (
            listed[0].version_id == UNLISTED_VERSION_ID if listed else is_hidden and there.is_key_hidden_by_minio(key)
        ):
            return listed
        ids = [to_minio_version_id(one.version_id) for one in source] if self.kind == "minio" else []
        found = (head_version(self.target, self.bucket, key, one) for one in (*ids, None))
        return tuple({one.version_id: one for one in found if one is not None}.values())

    def _compare_key(
        self, source: Versions, target: Versions, copied: Mapping[str, str], placement: Placement
    ) -> KeyDifference:
        """Compare one key. A store that assigns its own ids may have an object with the same content from another
        writer. So a copy that the record lacks must also have the same headers."""
        while True:
            found = compare_key_versions(source, target, copied, self.kind, placement)
            unrecorded = (
                (version, copy)
                for version, copy in (found.pairs if self.kind == "plain" else ())
                if not copy.marker and copy_record_id(copy.version_id, copy.etag) not in copied
            )
            other = next((copy for version, copy in unrecorded if not self._has_same_headers(version, copy)), None)
            if other is None:
                return found
            target = tuple(replace(one, unreadable=True) if one == other else one for one in target)

    def _has_same_headers(self, version: Version, copy: Version) -> bool:
        path, shown = s3_path(self.bucket, version.key), []
        for client, one in ((self.source, version), (self.target, copy)):
            is_current = client is self.target and self.placement != "versions" and one.version_id == NULL
            try:
                found = client.call_for_headers("HEAD", path, query={} if is_current else {"versionId": one.version_id})
            except Refused:
                return False
            shown.append({name.lower(): normalize_header_value(value) for name, value in found.items()})
        ours, theirs = shown
        names = {
            "content-type",
            *CONTENT_HEADERS,
            REDIRECT,
            *(one for one in ours | theirs if one.startswith(METADATA)),
        }
        return all(ours.get(name) == theirs.get(name) for name in names) and (SSE in theirs or SSE not in ours)


def correct_listed_versions(target: S3Client, bucket: str, listed: Versions) -> Versions:
    """Correct two faults in SeaweedFS's listing of a key's versions. It lists an empty object without an ETag, and the
    version `null` as the oldest even if it is the current one."""
    found = [one if one.etag or one.size or one.marker else replace(one, etag=_EMPTY_ETAG) for one in listed]
    if any(one.version_id == NULL and not one.marker for one in found[:-1]):
        with contextlib.suppress(Refused):
            if (current := head_version(target, bucket, found[0].key)) is not None and current.version_id == NULL:
                found.sort(key=lambda one: one.version_id == NULL)
    return tuple(found)


def _find_first_key(inventory: Inventory, start: str) -> str:
    """Return the first key of an inventory that does not sort before `start`, or an empty string."""
    rows = inventory.execute("SELECT key FROM keys WHERE key >= ? ORDER BY key LIMIT 1", start)
    return str(rows[0][0]) if rows else ""
