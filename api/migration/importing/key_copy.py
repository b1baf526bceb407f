"""Updates the versions of one key to match the source. A key that fails is added to the report with the reason.

A version counts as deleted at the source only if a HEAD request confirms it. An error aborts the bucket's import only
if it affects more than this key.
"""

import threading
import time
from collections.abc import Callable, Mapping
from dataclasses import KW_ONLY, dataclass, replace

from api.client.s3 import path_of
from api.client.s3_writes import put_document, raise_lock, tagging_document
from api.migration.importing.alignment import (
    Difference,
    compare,
    has_id_and_date,
    mark_of_copy,
    mark_of_losses,
    mark_of_source,
    version_id_in,
)
from api.migration.importing.attempts import final_error
from api.migration.importing.batches import read_put, send_batch
from api.migration.importing.direct import DirectClient
from api.migration.importing.inventory import UNLISTED, Inventory
from api.migration.importing.listing import NULL, Version, Versions, list_copies, versions_of
from api.migration.importing.metadata import differing_tags, lock_of
from api.migration.importing.record import Record
from api.migration.importing.report import Report, with_advice
from api.migration.importing.transfer import Copied, Stores, Transfer, changes
from api.protocols.s3.formats.originals import QUIET, original_header
from cluster.errors import Corrupt, Refused, suppress_refused
from metaraft.protocol.locks import Lock
from metaraft.protocol.originals import Original, is_version_id

_READING_BATCH = threading.Lock()
"""Lets only one thread at a time read a batch of small files. Concurrent readers would contend for the GIL at every
system call."""


@dataclass(frozen=True, slots=True)
class KeyCopier:
    """Copies the keys of one bucket. Thread-safe.

    * With `deletes`, a copy is deleted when the source has deleted its original.
    * With `updates`, later changes to the tags and locks of an original are applied to its copy.
    * `keeps_originals` means that this cluster accepts the source's version ids and dates.
    * `versioned_here` means that the bucket in this cluster has or had versioning.
    * `unsettle` is called with each key that is reported as failed or conflicting.

    The other flags are passed to `Transfer`.
    """

    inventory: Inventory
    record: Record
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
    unsettle: Callable[[str], None]

    def copy(self, key: str, source: Versions, target: Versions, stores: Stores) -> None:
        """Copy a key, given its listed versions in both stores. Raises only errors that would affect other keys too."""
        bucket = self.inventory.bucket
        is_unlisted = any(version.version_id == UNLISTED for version in source)

        def attempt(is_repeated: bool) -> None:
            here = versions_of(stores.target, bucket, key, list_copies) if is_repeated else target
            copies = self.record.copies(bucket, key) if here else {}
            difference = compare(source, here, copies, versioned=self.inventory.versioned)
            there = source
            if is_repeated or is_unlisted or difference.stale or difference.conflict:
                there = self.inventory.look_up(stores.source, key, source, set(copies.values()))
                difference = compare(there, here, copies, versioned=self.inventory.versioned)
                self.record.add(bucket, key, difference.found)
                copies.update(difference.found)
            if difference.conflict:
                reason = "this cluster already has a different object with this key, which was not imported"
                self._add_conflict(key, reason)
                return
            stale = self._store(difference, here, copies, stores)
            self._drop_stale(key, replace(difference, stale=stale), {each.version_id for each in there}, copies, stores)
            if is_unlisted and there and not versions_of(stores.source, bucket, key):
                raise Corrupt(
                    "BadListing",
                    "the source does not list the versions of this key, so only the current version was copied",
                )

        self._retry(key, stores, attempt)

    def copy_batch(self, versions: Versions, stores: Stores) -> None:
        """Copy new keys that each have one small (`plain`) version, in a single request. Keys that the batch does not
        store are copied individually with `copy`."""
        bucket, puts, marks = self.inventory.bucket, {}, {}
        condition = {} if self.inventory.versioned else {"if-none-match": "*"}
        with _READING_BATCH:
            for version in versions:
                original = self._original(version, set())
                if (
                    original
                    and original.version_id
                    and (put := read_put(stores.source, version, condition | original_header(original)))
                ):
                    puts[put.key] = put
                    marks[put.key] = mark_of_copy(original.version_id, version.etag), mark_of_source(version)
        # Record before writing, in case of a crash.
        self.record.add_all(bucket, [(key, *pair) for key, pair in marks.items()])
        stored = send_batch(stores.target, bucket, [*puts.values()])
        for version in versions:
            if (headers := stored.get(key := version.key)) is None:
                self.copy(key, (version,), (), stores)
                continue
            if lost := "\n".join(changes(version, puts[key].headers, headers, headers["etag"].strip('"'))):
                self.record.add(bucket, key, [(mark_of_losses(marks[key][0]), lost)])
            self.report.transferred(version.size)
            self.report.add_copied(version.size, read_twice=False)

    def compare_details(self, source: Version, copy: Version, stores: Stores, *, tags: bool, lock: bool) -> None:
        """Compare the `tags` or the `lock` of a copy with its original, and update or report any difference.

        A retention is never shortened, and a legal hold is never lifted. Raises only errors that would affect other
        keys too.
        """
        bucket, versioned, target = self.inventory.bucket, self.inventory.versioned, stores.target
        path, which = path_of(bucket, copy.key), {"versionId": copy.version_id}

        def difference() -> str:
            other = differing_tags(stores.source, target, bucket, source, copy, versioned=versioned) if tags else None
            wanted = present = Lock(None, None)
            if lock:
                wanted, present = lock_of(stores.source, bucket, source), lock_of(target, bucket, copy)
            if other is None and wanted == present:
                return ""
            if not self.updates:
                return "different tags or a different object lock at the source; pass --tags to copy them"
            if other is not None:
                put_document(target, path, which | {"tagging": ""}, tagging_document(other), self._quiet)
            if raise_lock(target, path, which, present, wanted, self._quiet) or other is not None:
                self.report.add_retagged()
            if wanted == present or wanted == lock_of(target, bucket, copy):
                return ""
            return "a weaker lock at the source; an import never lifts a legal hold or shortens a retention"

        def attempt(_: bool) -> None:
            with suppress_refused("NoSuchKey", "NoSuchVersion", "Http404"):  # the version was deleted after the listing
                if what := difference():
                    self.report.add_unequal()
                    self._add_conflict(copy.key, f"version {copy.version_id} has {what}")

        self._retry(
            source.key,
            stores,
            attempt,
            "cannot compare or update its tags or object lock: " if lock else "cannot compare or update its tags: ",
        )

    def _add_conflict(self, key: str, reason: str) -> None:
        self.unsettle(key)
        self.report.add_conflict(f"{self.inventory.bucket}/{key}", reason)

    def _retry(self, key: str, stores: Stores, attempt: Callable[[bool], None], about: str = "") -> None:
        bucket = self.inventory.bucket
        if (error := final_error(bucket, stores, attempt)) is not None:
            self.unsettle(key)
            self.report.add_failed(f"{bucket}/{key}", f"{error.code}: {about}{with_advice(error.message)}")

    def _store(self, difference: Difference, here: Versions, copies: Mapping[str, str], stores: Stores) -> Versions:
        """Store the missing versions, and return the stale copies that were not overwritten in the process."""
        bucket, versioned = self.inventory.bucket, self.inventory.versioned
        condition = self._quiet | ({} if versioned else _unchanged(here))
        originals = self._originals(difference)
        stale = {each.version_id: each for each in difference.stale}
        # Version ids are unique within a key, and the last write becomes the newest version. So a copy at the wrong
        # position must be deleted before it can be written again.
        ids = {one.version_id for one in originals.values() if one and versioned}
        misplaced = {name: stale.pop(name) for name in ids & stale.keys()}
        for copy in misplaced.values():
            if self.has_lock and not copy.marker and lock_of(stores.target, bucket, copy) != Lock(None, None):
                raise Refused(
                    "ObjectLocked",
                    f"version {copy.version_id} must be copied again, but it is protected by object lock in this "
                    "cluster",
                )
        for version, original in originals.items():
            source, recorded = mark_of_source(version), ""
            before = misplaced.get(version.version_id)
            # Otherwise it is overwritten.
            if before and (before.version_id != NULL or has_id_and_date(version, before)):
                with suppress_refused("VersionIdTaken"):  # a trial copy proves that the source still serves the version
                    self._transfer(version, original, condition, stores)
                self._delete(replace(before, etag=""), stores)
            elif (
                original
                and original.version_id
                and not difference.foreign
                and (mark := mark_of_copy(original.version_id, version.etag)) not in copies
            ):
                # Record the copy before writing it. After a crash, an unrecorded copy would be mistaken for a client's
                # object once its original changes.
                self.record.add(bucket, version.key, [(recorded := mark, source)])
            try:
                copied = self._transfer(version, original, condition, stores)
            except (Refused, Corrupt):
                self.record.remove(bucket, version.key, recorded, source)
                raise
            if copied.lost or mark_of_losses(copied.mark) in self.record.copies(bucket, version.key):
                self.record.add(bucket, version.key, [(mark_of_losses(copied.mark), "\n".join(copied.lost))])
            if copied.mark != recorded:
                self.record.add(bucket, version.key, [(copied.mark, source)])
            self.report.add_copied(version.size, read_twice=copied.read_twice)
        return tuple(stale.values())

    def keeps_ids(self, difference: Difference) -> bool:
        """Return whether the copies of all missing versions will keep the ids of their originals."""
        return all(one and one.version_id for one in self._originals(difference).values())

    def _originals(self, difference: Difference) -> dict[Version, Original | None]:
        foreign = {each.version_id for each in difference.foreign}
        return {version: self._original(version, foreign) for version in difference.missing}

    def _original(self, version: Version, foreign: set[str]) -> Original | None:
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
        return Original(name if keeps_id else "", created_ms, "" if Original("", 0, etag).invalid() else etag)

    def _transfer(
        self, version: Version, original: Original | None, condition: Mapping[str, str], stores: Stores
    ) -> Copied:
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
                    on_bytes=self.report.transferred,
                    original=original,
                    opaque_etags=self.opaque_etags,
                    has_acls=self.has_acls,
                    has_lock=self.has_lock,
                    retains_by_default=self.retains_by_default,
                ).run()
            except Corrupt:
                if not (isinstance(source, DirectClient) and source.read_differently(bucket, version)):
                    raise

    def _drop_stale(
        self, key: str, difference: Difference, listed: set[str], copies: Mapping[str, str], stores: Stores
    ) -> None:
        """Delete or count the copies whose originals were deleted or copied again. `listed` contains the version ids at
        the source.

        Raises Corrupt (BadListing) if an original exists but is not listed.
        """
        bucket = self.inventory.bucket
        for version in difference.stale:
            mark = mark_of_copy(version.version_id, version.etag)
            original = version_id_in(copies[mark])
            if original not in listed and self.inventory.head(stores.source, key, original) is not None:
                raise Corrupt("BadListing", f"the source has version {original}, but omits it from its listing")
            is_replaced = bool(difference.missing) and not self.inventory.versioned
            if is_replaced and version.unreadable:
                continue  # keep the record entry, which the new copy may share
            if not self.deletes:
                if not is_replaced:
                    self.report.add_outdated()
                continue
            if not is_replaced:
                try:
                    self._delete(version, stores)
                except Refused as error:
                    if (lock := (error.detail or {}).get("lock")) is None:
                        raise
                    reason = (
                        "ObjectLocked: the version was deleted at the source, but cannot be deleted in this "
                        f"cluster{lock}"
                    )
                    self.unsettle(key)
                    self.report.add_failed(f"{bucket}/{key} version {version.version_id}", reason)
                    continue
                self.report.add_deleted()
            self.record.remove(bucket, key, mark, copies[mark])

    def _delete(self, copy: Version, stores: Stores) -> None:
        path, query = path_of(self.inventory.bucket, copy.key), {"versionId": copy.version_id}
        condition = _unchanged((copy,)) if copy.version_id == NULL and copy.etag else {}
        stores.target.call("DELETE", path, query=query, headers=condition | self._quiet).body()

    @property
    def _quiet(self) -> dict[str, str]:
        """The header that suppresses this cluster's event notification for a change. The source has already sent that
        event."""
        return {QUIET: "true"} if self.keeps_originals else {}


def _unchanged(versions: Versions) -> dict[str, str]:
    """Return the conditional header that makes a write fail if a client has stored another object since the listing."""
    return {"If-Match": f'"{versions[-1].etag}"'} if versions else {"If-None-Match": "*"}
