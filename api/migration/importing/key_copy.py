"""Updates the versions of one key to match the source. A key that fails is added to the report with the reason.

A version counts as deleted at the source only if a HEAD request confirms it. An error aborts the bucket's import only
if it affects more than this key.
"""

import threading
import time
from collections.abc import Callable, Mapping
from dataclasses import KW_ONLY, dataclass, replace
from functools import partial

from api.client.s3 import s3_path
from api.client.s3_writes import put_object_subresource, strengthen_object_lock, tagging_document
from api.migration.importing.alignment import (
    VersionDifference,
    copy_record_id,
    has_original_id_and_date,
    lost_features_record_id,
    source_record_id,
    version_id_from_record_id,
)
from api.migration.importing.attempts import retry_key_operation
from api.migration.importing.batches import read_version_as_batched_put, send_batch
from api.migration.importing.confirmations import compare_without_deleted, has_own_tags, tags_digest
from api.migration.importing.direct import DirectClient
from api.migration.importing.inventory import UNLISTED_VERSION_ID, Inventory
from api.migration.importing.listing import (
    NULL,
    Version,
    Versions,
    encode_tags,
    list_cluster_versions,
    list_key_versions,
)
from api.migration.importing.metadata import fetch_active_lock, fetch_tags_if_different
from api.migration.importing.record import ImportRecord
from api.migration.importing.report import Report, add_kms_advice
from api.migration.importing.transfer import CopyResult, Transfer, WorkerClients, describe_copy_differences
from api.protocols.s3.formats.originals import QUIET, original_attributes_header
from cluster.errors import Corrupt, Refused, suppress_refused
from metaraft.protocol.locks import Lock
from metaraft.protocol.originals import OriginalAttributes, is_version_id

_BATCH_READ_LOCK = threading.Lock()
"""Lets only one thread at a time read a batch of small files. Concurrent readers would contend for the GIL at every
system call."""


@dataclass(frozen=True, slots=True)
class KeyCopier:
    """Copies the keys of one bucket. Thread-safe.

    * With `deletes`, a copy is deleted when the source has deleted its original.
    * With `updates`, later changes to the tags and locks of an original are applied to its copy.
    * `keeps_originals` means that this cluster accepts the source's version ids and dates.
    * `versioned_here` means that the bucket in this cluster has or had versioning.
    * `mark_unresolved` is called with each key that is reported as failed or conflicting.
    * `removes_originals` means that the source may lack the content of versions that are already copied.
    * With `skips_damaged`, a damaged version does not prevent the copy of the key's later versions.
    * With `copies_deleted`, a version is copied again after somebody has deleted its copy.

    The other flags are passed to `Transfer`.
    """

    inventory: Inventory
    record: ImportRecord
    report: Report
    _: KW_ONLY
    deletes: bool
    updates: bool
    has_acls: bool
    opaque_etags: bool
    has_lock: bool
    retains_by_default: bool
    keeps_originals: bool
    versioned_here: bool
    mark_unresolved: Callable[[str], None]
    removes_originals: bool = False
    skips_damaged: bool = False
    copies_deleted: bool = False

    def copy(self, key: str, source: Versions, target: Versions, stores: WorkerClients) -> None:
        """Copy a key, given its listed versions in both stores. Raises only errors that would affect other keys too."""
        bucket = self.inventory.bucket
        is_unlisted = any(version.version_id == UNLISTED_VERSION_ID for version in source)

        compare = partial(
            compare_without_deleted, versioned=self.inventory.versioned, copies_deleted=self.copies_deleted
        )

        def attempt(is_repeated: bool) -> None:
            here = list_key_versions(stores.target, bucket, key, list_cluster_versions) if is_repeated else target
            recorded = self.record.get_copies(bucket, key)
            copies = recorded if here else {}
            _, difference = compare(source, here, recorded)
            there = source
            if is_repeated or is_unlisted or difference.stale or difference.conflict:
                there = self.inventory.refresh_key(stores.source, key, source, set(copies.values()))
                _, difference = compare(there, here, recorded)
                self.record.add(bucket, key, difference.found)
                copies.update(difference.found)
            if difference.conflict:
                reason = "this cluster already has a different object with this key, which was not imported"
                self._add_conflict(key, reason)
                return
            for copy in difference.stale:
                self.record.remove_confirmation(bucket, key, copies[copy_record_id(copy.version_id, copy.etag)])
            stale = self._store_missing_versions(difference, here, copies, stores)
            self._delete_or_count_outdated_copies(
                key, replace(difference, stale=stale), {each.version_id for each in there}, copies, stores
            )
            if is_unlisted and there and not list_key_versions(stores.source, bucket, key):
                raise Corrupt(
                    "BadListing",
                    "the source does not list the versions of this key, so only the current version was copied",
                )

        self._run_with_retries(key, stores, attempt)

    def copy_batch(self, versions: Versions, stores: WorkerClients) -> None:
        """Copy new keys that each have one small version in the source's local files, in a single request. Keys that
        the batch does not store are copied individually with `copy`."""
        bucket, puts, record_ids = self.inventory.bucket, {}, {}
        condition = {} if self.inventory.versioned else {"if-none-match": "*"}
        with _BATCH_READ_LOCK:
            if isinstance(stores.source, DirectClient):
                stores.source.prefetch_small_contents([version.plain for version in versions if version.plain])
            for version in versions:
                original = self._original_attributes(version, set())
                if (
                    original
                    and original.version_id
                    and (
                        put := read_version_as_batched_put(
                            stores.source, version, condition | original_attributes_header(original)
                        )
                    )
                ):
                    puts[put.key] = put
                    record_ids[put.key] = copy_record_id(original.version_id, version.etag), source_record_id(version)
        # Add the copies to the import record before writing them, so that they are recognized as copies after a crash.
        self.record.add_copies(bucket, [(key, *pair) for key, pair in record_ids.items()])
        stored = send_batch(stores.target, bucket, [*puts.values()])
        self.record.confirm_copies(bucket, [(key, record_ids[key][1], "") for key in stored])
        for version in versions:
            if (headers := stored.get(key := version.key)) is None:
                self.copy(key, (version,), (), stores)
                continue
            if lost := "\n".join(
                describe_copy_differences(version, puts[key].headers, headers, headers["etag"].strip('"'))
            ):
                self.record.add(bucket, key, [(lost_features_record_id(record_ids[key][0]), lost)])
            self.report.add_transferred_bytes(version.size)
            self.report.count_copied_object(version.size, read_twice=False)

    def sync_tags_and_lock(
        self, source: Version, copy: Version, stores: WorkerClients, *, tags: bool, lock: bool
    ) -> None:
        """Compare the `tags` or the `lock` of a copy with its original, and update or report any difference.

        A retention is never shortened, a legal hold is never lifted, and tags that were changed in this cluster are
        never replaced. Raises only errors that would affect other keys too.
        """
        bucket, versioned, target = self.inventory.bucket, self.inventory.versioned, stores.target
        path, which = s3_path(bucket, copy.key), {"versionId": copy.version_id}

        def confirm_tags(encoded: str | None) -> None:
            self.record.confirm_copies(bucket, [(copy.key, source_record_id(source), tags_digest(encoded))])

        def update_and_describe_difference() -> str:
            other = (
                fetch_tags_if_different(stores.source, target, bucket, source, copy, versioned=versioned)
                if tags
                else None
            )
            keeps_tags = has_own_tags(source, copy, self.record.get_copies(bucket, copy.key)) if tags else False
            if keeps_tags and other is None:
                confirm_tags(copy.tags)
            wanted = current = Lock(None, None)
            if lock:
                wanted, current = (
                    fetch_active_lock(stores.source, bucket, source),
                    fetch_active_lock(target, bucket, copy),
                )
            if other is None and wanted == current:
                return ""
            if not self.updates:
                return "different tags or a different object lock at the source; pass --tags to copy them"
            if keeps_tags and other is not None:
                strengthen_object_lock(target, path, which, current, wanted, self._suppress_event_header)
                return "tags that were changed in this cluster, so they are not overwritten"
            if other is not None:
                confirm_tags(None)  # after an interruption, the copy may have either set of tags
                put_object_subresource(
                    target, path, which | {"tagging": ""}, tagging_document(other), self._suppress_event_header
                )
                confirm_tags(encode_tags(other))
            if (
                strengthen_object_lock(target, path, which, current, wanted, self._suppress_event_header)
                or other is not None
            ):
                self.report.count_updated_tags_or_lock()
            if wanted == current or wanted == fetch_active_lock(target, bucket, copy):
                return ""
            return "a weaker lock at the source; an import never lifts a legal hold or shortens a retention"

        def attempt(_: bool) -> None:
            with suppress_refused("NoSuchKey", "NoSuchVersion", "Http404"):  # the version was deleted after the listing
                if what := update_and_describe_difference():
                    self.report.count_differing_tags_or_lock()
                    self._add_conflict(copy.key, f"version {copy.version_id} has {what}")

        self._run_with_retries(
            source.key,
            stores,
            attempt,
            "cannot compare or update its tags or object lock: " if lock else "cannot compare or update its tags: ",
        )

    def _add_conflict(self, key: str, reason: str) -> None:
        self.mark_unresolved(key)
        self.report.add_conflict(f"{self.inventory.bucket}/{key}", reason)

    def _run_with_retries(
        self, key: str, stores: WorkerClients, attempt: Callable[[bool], None], message_prefix: str = ""
    ) -> None:
        bucket = self.inventory.bucket
        if (error := retry_key_operation(bucket, stores, attempt)) is not None:
            self.mark_unresolved(key)
            self.report.add_failed_item(
                f"{bucket}/{key}", f"{error.code}: {message_prefix}{add_kms_advice(error.message)}"
            )

    def _store_missing_versions(
        self, difference: VersionDifference, here: Versions, copies: Mapping[str, str], stores: WorkerClients
    ) -> Versions:
        """Store the missing versions, and return the outdated copies from earlier imports that were not overwritten in
        the process."""
        bucket, versioned = self.inventory.bucket, self.inventory.versioned
        condition = self._suppress_event_header | ({} if versioned else _if_unchanged_header(here))
        originals = self._original_attributes_by_version(difference)
        stale = {each.version_id: each for each in difference.stale}
        # Version ids are unique within a key, and the last write becomes the newest version. So a copy at the wrong
        # position must be deleted before it can be written again.
        ids = {one.version_id for one in originals.values() if one and versioned}
        misplaced = {name: stale.pop(name) for name in ids & stale.keys()}
        damage = None
        is_final = self.removes_originals or (self.skips_damaged and self.has_lock)
        if is_final and misplaced and (skipped := difference.missing[0].version_id) not in misplaced:
            # The later versions cannot be copied again, so the skipped version cannot be inserted before them.
            damage = Corrupt("Unreadable", f"version {skipped} was skipped, because it was damaged")
            last = max(index for index, one in enumerate(originals) if one.version_id in misplaced)
            originals, misplaced = dict([*originals.items()][last + 1 :]), {}
        for copy in misplaced.values():
            if self.has_lock and not copy.marker and fetch_active_lock(stores.target, bucket, copy) != Lock(None, None):
                raise Refused(
                    "ObjectLocked",
                    f"version {copy.version_id} must be copied again, but it is protected by object lock in this "
                    "cluster",
                )
        for version, original in originals.items():
            source, recorded = source_record_id(version), ""
            before = misplaced.get(version.version_id)
            # Delete a copy that is at the wrong position in the key's version order before writing it again, unless it
            # is a null version that the write overwrites.
            if before and (before.version_id != NULL or has_original_id_and_date(version, before)):
                # Test that the source still serves the version before deleting its copy.
                with suppress_refused("VersionIdTaken"):
                    self._transfer_version(version, original, condition, stores)
                self._delete_copied_version(replace(before, etag=""), stores)
            elif (
                original
                and original.version_id
                and not difference.foreign
                and (record_id := copy_record_id(original.version_id, version.etag)) not in copies
            ):
                # Add the copy to the import record before writing it. After a crash, an unrecorded copy would be
                # mistaken for an object that a client wrote, once its original changes at the source.
                self.record.add(bucket, version.key, [(recorded := record_id, source)])
            try:
                copied = self._transfer_version(version, original, condition, stores)
            except (Refused, Corrupt) as error:
                self.record.remove(bucket, version.key, recorded, source)
                if not (self.skips_damaged and isinstance(error, Corrupt)):
                    raise
                damage = error
                continue
            if copied.lost or lost_features_record_id(copied.record_id) in self.record.get_copies(bucket, version.key):
                self.record.add(
                    bucket, version.key, [(lost_features_record_id(copied.record_id), "\n".join(copied.lost))]
                )
            if copied.record_id != recorded:
                self.record.add(bucket, version.key, [(copied.record_id, source)])
            self.record.confirm_copies(bucket, [(version.key, source, "")])
            self.report.count_copied_object(version.size, read_twice=copied.read_twice)
        if damage:
            raise damage
        return tuple(stale.values())

    def keeps_ids(self, difference: VersionDifference) -> bool:
        """Return whether the copies of all missing versions will keep the ids of their originals."""
        return all(one and one.version_id for one in self._original_attributes_by_version(difference).values())

    def _original_attributes_by_version(
        self, difference: VersionDifference
    ) -> dict[Version, OriginalAttributes | None]:
        foreign = {each.version_id for each in difference.foreign}
        return {version: self._original_attributes(version, foreign) for version in difference.missing}

    def _original_attributes(self, version: Version, foreign: set[str]) -> OriginalAttributes | None:
        """Return the id, date and ETag that the copy of a version should get, or None if this cluster does not accept
        them. `foreign` lists the ids that a copy must not overwrite."""
        if not self.keeps_originals:
            return None
        name, etag = version.version_id, version.etag
        if self.inventory.versioned:
            keeps_id = name not in foreign and is_version_id(name)
        else:
            name, keeps_id = NULL, not self.versioned_here
        created_ms = version.modified_ms
        if created_ms is None or created_ms < 0:
            created_ms = int(time.time() * 1000)
        return OriginalAttributes(
            name if keeps_id else "", created_ms, "" if OriginalAttributes("", 0, etag).invalid() else etag
        )

    def _transfer_version(
        self, version: Version, original: OriginalAttributes | None, condition: Mapping[str, str], stores: WorkerClients
    ) -> CopyResult:
        bucket, source = self.inventory.bucket, stores.source
        while True:
            try:
                return Transfer(
                    stores,
                    self.record,
                    bucket,
                    version,
                    versioned=self.inventory.versioned,
                    condition=condition,
                    on_bytes=self.report.add_transferred_bytes,
                    original=original,
                    opaque_etags=self.opaque_etags,
                    has_acls=self.has_acls,
                    has_lock=self.has_lock,
                    retains_by_default=self.retains_by_default,
                ).run()
            except Corrupt:
                if not (isinstance(source, DirectClient) and source.try_other_shards(bucket, version)):
                    raise

    def _delete_or_count_outdated_copies(
        self,
        key: str,
        difference: VersionDifference,
        listed: set[str],
        copies: Mapping[str, str],
        stores: WorkerClients,
    ) -> None:
        """Delete or count the copies whose originals were deleted at the source, or have been copied again. `listed`
        contains the version ids in the source's listing.

        Raises Corrupt (BadListing) if an original exists but is not listed.
        """
        bucket = self.inventory.bucket
        for version in difference.stale:
            record_id = copy_record_id(version.version_id, version.etag)
            original = version_id_from_record_id(copies[record_id])
            if original not in listed and self.inventory.head(stores.source, key, original) is not None:
                raise Corrupt("BadListing", f"the source has version {original}, but omits it from its listing")
            is_replaced = bool(difference.missing) and not self.inventory.versioned
            if is_replaced and version.unreadable:
                continue  # keep the entry in the import record; the new copy may have the same entry
            if not self.deletes:
                if not is_replaced:
                    self.report.count_kept_copy_of_deleted_object()
                continue
            if not is_replaced:
                try:
                    self._delete_copied_version(version, stores)
                except Refused as error:
                    if (lock := (error.detail or {}).get("lock")) is None:
                        raise
                    reason = (
                        "ObjectLocked: the version was deleted at the source, but cannot be deleted in this "
                        f"cluster{lock}"
                    )
                    self.mark_unresolved(key)
                    self.report.add_failed_item(f"{bucket}/{key} version {version.version_id}", reason)
                    continue
                self.report.count_deleted_copy()
            self.record.remove(bucket, key, record_id, copies[record_id])

    def _delete_copied_version(self, copy: Version, stores: WorkerClients) -> None:
        path, query = s3_path(self.inventory.bucket, copy.key), {"versionId": copy.version_id}
        condition = _if_unchanged_header((copy,)) if copy.version_id == NULL and copy.etag else {}
        stores.target.call("DELETE", path, query=query, headers=condition | self._suppress_event_header).body()

    @property
    def _suppress_event_header(self) -> dict[str, str]:
        """The header that suppresses this cluster's event notification for a change. The source has already sent that
        event."""
        return {QUIET: "true"} if self.keeps_originals else {}


def _if_unchanged_header(versions: Versions) -> dict[str, str]:
    """Return the conditional header that makes a write fail if a client has stored another object since the listing."""
    return {"If-Match": f'"{versions[-1].etag}"'} if versions else {"If-None-Match": "*"}
