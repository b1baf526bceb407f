"""Copies entire buckets: compares the source's inventory with this cluster's listing, copies what differs, and counts
the result.

Memory use does not grow with the number of keys. The versions of one key are copied in order, and different keys are
copied in parallel. A bucket that fails is added to the report, and the import continues with the next bucket.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass
from functools import cache, partial
from itertools import takewhile
from typing import NamedTuple

from api.client.s3 import S3Client, s3_path
from api.client.s3_writes import why_original_headers_unsupported
from api.migration.importing.alignment import (
    VersionDifference,
    copy_record_id,
    has_original_id_and_date,
    lost_features_record_id,
    pair_versions_with_copies,
    source_record_id,
)
from api.migration.importing.attempts import FATAL_CODES
from api.migration.importing.batches import SmallObjectBatcher
from api.migration.importing.behaviour import drops_leading_slashes
from api.migration.importing.changes import ChangedKeys
from api.migration.importing.confirmations import DELETED_REASON, compare_without_deleted, confirmation_id, tags_digest
from api.migration.importing.exposure import ExposureCheck
from api.migration.importing.inventory import AddedVersion, Inventory
from api.migration.importing.key_copy import KeyCopier
from api.migration.importing.listing import (
    Versions,
    list_buckets_with_dates,
    list_cluster_versions,
    list_key_versions,
    list_keys_with_versions,
)
from api.migration.importing.metadata import describe_unreadable_metadata
from api.migration.importing.record import CopiedSetting, ImportRecord
from api.migration.importing.report import NAMES_MAX, ObjectCounts, Remark, Report
from api.migration.importing.settings import SettingsCopier, get_versioning
from api.migration.importing.source import is_from_source
from api.migration.importing.source_settings import has_object_acls
from api.migration.importing.tally import PerKeyCountStore
from api.migration.importing.workers import Workers
from cluster.errors import Corrupt, Refused, TrilithError

NEW_IDS_NOTICE = "the copies get new version ids and dates, and trigger event notifications"
LOST_IDS_FEATURE = "the ids or dates of versions, which their copies do not have"

_EXPOSURE_REASON = (
    "the bucket's policy in this cluster would make this object public, but the source does not; "
    "make the bucket private, or pass --allow-public"
)
_CREATION_DATE = "creation date"
"""The name under which the import record stores the date on which a bucket was created at the source."""

BUCKET_ITEM = "bucket"
"""The name under which the import record confirms that this cluster has a bucket."""

_SMALL_BYTES_MAX = 128 * 1024
_INDIVIDUAL_KEYS_LIMIT_MIN = 1000
"""The number of changed keys up to which an import pass compares them individually. In a large bucket, the limit is a
tenth of the bucket. Above the limit, a full listing is faster."""


class KeyComparison(NamedTuple):
    """One key with its versions in both stores, and the result of comparing them.

    `listed` has all versions at the source, and `source` lacks those whose copies somebody has deleted. `recorded` has
    the key's entries in the import record.
    """

    key: str
    source: Versions
    target: Versions
    difference: VersionDifference
    counted: ObjectCounts
    listed: Versions
    recorded: Mapping[str, str]


class SourceRemover(ABC):
    """Removes copied keys from the source during an import, to free space for the remaining copies.

    The target must contain only imported objects. These include the keys that earlier runs have already removed from
    the source.
    """

    @abstractmethod
    def batch_fits(self, versions: int, size: int) -> bool:
        """Return whether the target has enough free space for a batch of `versions` object versions with a total of
        `size` bytes. The import calls `remove_copied_keys` before it starts the next batch."""

    @abstractmethod
    def remove_copied_keys(self, bucket: str, keys: Sequence[KeyComparison]) -> None:
        """Remove the copied versions of these keys from the source. The keys were compared with a fresh listing of the
        target, and have `difference.missing` if their copy has failed. An error aborts the import."""


def compare_listings(
    inventory: Inventory,
    target: Iterator[tuple[str, Versions]],
    record: ImportRecord,
    source_keys: Iterable[tuple[str, Versions]] | None = None,
    *,
    copies_deleted: bool = False,
) -> Iterator[KeyComparison]:
    """Yield a comparison for each key in the source's inventory or in this cluster's listing `target`, in key order. If
    `source_keys` is given, it is used instead of the inventory's keys."""
    copies = record.scan(inventory.bucket) if inventory.only is None else partial(record.get_copies, inventory.bucket)
    for key, listed, here in merge_listings(iter(inventory if source_keys is None else source_keys), target):
        known = copies(key)
        there, difference = compare_without_deleted(
            listed, here, known, versioned=inventory.versioned, copies_deleted=copies_deleted
        )
        yield KeyComparison(
            key,
            there,
            here,
            difference,
            _count_key_versions(there, here, difference, known, versioned=inventory.versioned),
            listed,
            known,
        )


def is_deleted_bucket(target: S3Client, record: ImportRecord, name: str) -> bool:
    """Return whether somebody has deleted a bucket in this cluster after an import had copied it."""
    return record.is_confirmed(BUCKET_ITEM, name) and get_versioning(target, name) is None


def is_fatal_for_import(error: TrilithError) -> bool:
    """Return whether an error must abort the entire import, because other buckets would get it too: the credentials are
    rejected, a store is unavailable, or the `SourceRemover` has failed."""
    if isinstance(error, (Refused, Corrupt)):
        return error.code in FATAL_CODES or (error.detail or {}).get("store") == "mover"
    return error.code == "CannotConnect" or not is_from_source(error)


def merge_listings(
    source: Iterator[tuple[str, Versions]], target: Iterator[tuple[str, Versions]]
) -> Iterator[tuple[str, Versions, Versions]]:
    """Merge two sorted listings, and yield each key with its versions in both."""
    ours, theirs = next(source, None), next(target, None)
    while ours is not None or theirs is not None:
        if theirs is None or (ours is not None and ours[0] < theirs[0]):
            assert ours is not None
            yield ours[0], ours[1], ()
            ours = next(source, None)
        elif ours is None or theirs[0] < ours[0]:
            yield theirs[0], (), theirs[1]
            theirs = next(target, None)
        else:
            yield ours[0], ours[1], theirs[1]
            ours, theirs = next(source, None), next(target, None)


class _BucketResults(NamedTuple):
    """The counts and report lines that the previous passes of an import have collected for one bucket."""

    total: ObjectCounts
    notes: list[str]


@dataclass
class Import:
    """Imports buckets, in one or more passes.

    With `deletes`, a copy is deleted when the source has deleted its original.

    Each pass compares the locks of earlier copies, and also their tags if the source's listing includes tags. With
    `tags`, the pass also requests the tags that are not listed. Tags and locks that differ are updated if `tags` or
    `deletes` is set, and are otherwise reported.

    A key is not copied if this cluster would open it to more anonymous requests than the source does, unless
    `allow_public` is set.

    A bucket or a version that somebody has deleted in this cluster is reported, and is copied again only with
    `copies_deleted`.

    `opaque_etags` and `skips_damaged` are passed to `KeyCopier`. A pass that compares only the changed keys
    requires a `tally`.
    """

    source: S3Client
    target: S3Client
    workers: Workers
    record: ImportRecord
    report: Report
    _: KW_ONLY
    tally: PerKeyCountStore | None = None
    deletes: bool = False
    tags: bool = False
    opaque_etags: bool = False
    allow_public: bool = False
    skips_damaged: bool = False
    copies_deleted: bool = False
    mover: SourceRemover | None = None

    def __post_init__(self) -> None:
        self._settings = SettingsCopier(self.source, self.target, self.record)
        self._results_by_bucket: dict[str, _BucketResults] = {}
        # The failed or conflicting keys in the batch that is being copied and then removed from the source.
        self._unresolved_keys: set[str] = set()
        self._creation_dates: dict[str, str] = {}
        self.completed_passes = 0
        """How many times the import has gone through all its buckets."""

    def run(self, names: Iterable[str], changed: ChangedKeys | None = None) -> None:
        """Run one import pass: compare each bucket with its source, and copy what differs.

        `changed` lists all changes at the source since the previous pass began. If it is None, all keys are compared.
        Raises the errors for which `is_fatal_for_import` is true.
        """
        known, self._results_by_bucket = self._results_by_bucket, {}
        self.workers.reset()
        if self.mover is not None:
            self._remove_earlier_copies_from_source(names := [*names])
        self.report.begin_pass()
        for name in names:
            try:
                if not self.copies_deleted and is_deleted_bucket(self.target, self.record, name):
                    self.report.add_conflict(name, DELETED_REASON)
                    continue
                only = self._keys_to_compare(name, known.get(name), None if changed is None else changed.get(name, {}))
                with Inventory(self.source, name, only) as inventory:
                    try:
                        inventory.read_selected_keys(self.source, self.workers)
                        self._import_bucket(
                            inventory, _BucketResults(ObjectCounts(), []) if only is None else known[name]
                        )
                    except TrilithError:
                        self.workers.reset()  # wait for the running copy jobs, which still use the bucket's listing
                        raise
            except TrilithError as error:
                if is_fatal_for_import(error):
                    raise
                self.source.close()  # the connection may have an unread response
                self.report.add_failed_item(name, f"{error.code}: {error.message}")
        self.report.settings += self._settings.copy_inventory_configurations()
        self.report.differences = [*self._settings.differences]
        self.completed_passes += 1

    def _remove_earlier_copies_from_source(self, names: Iterable[str]) -> None:
        """Remove from the source the versions that an interrupted run has already copied. Their space must be free
        before anything else is copied, such as an earlier key that has failed before."""
        for name in names:
            try:
                if get_versioning(self.target, name) is not None:
                    with Inventory(self.source, name) as inventory:
                        try:
                            self._import_bucket(inventory, _BucketResults(ObjectCounts(), []), only_removes=True)
                        finally:
                            self.workers.reset()
            except TrilithError as error:  # the import pass reports an error that affects only this bucket
                if is_fatal_for_import(error):
                    raise

    def _keys_to_compare(
        self, name: str, known: _BucketResults | None, changed: Mapping[str, str] | None
    ) -> dict[str, AddedVersion | None] | None:
        """Return the keys that this import pass must compare, or None if it must compare the entire bucket."""
        if self.tally is None or known is None or changed is None or get_versioning(self.target, name) is None:
            return None
        return self.tally.pop_keys_to_compare(name, changed, max(_INDIVIDUAL_KEYS_LIMIT_MIN, known.total.source // 10))

    def _import_bucket(self, inventory: Inventory, findings: _BucketResults, *, only_removes: bool = False) -> None:
        name, state = inventory.bucket, inventory.state
        current = get_versioning(self.target, name)
        if current is None:
            self.record.forget_bucket(name)
            self.target.call("PUT", s3_path(name)).body()
        if inventory.only is None:
            self._forget_copies_of_replaced_bucket(inventory)
        self.record.confirm_item(BUCKET_ITEM, name)
        self.report.failed.extend(inventory.damaged)
        kept = self._settings.choose_versioning(name, state, current or "")
        switch = partial(self._settings.switch_versioning, name, is_copy=kept == state)
        if kept != (current or ""):
            switch(kept)
        if state and kept != state:
            self.report.settings.append(
                f"{name}: versioning: it is {state} at the source, but remains {kept} in this cluster"
            )
        has_lock = kept == "Enabled" and self._settings.enable_object_lock(name)
        if obstacle := why_original_headers_unsupported(self.target, name):
            self.report.settings.append(f"{name}: {NEW_IDS_NOTICE}: {obstacle}")
        is_enabled = False

        @cache
        def copier() -> KeyCopier:
            return KeyCopier(
                inventory,
                self.record,
                self.report,
                deletes=self.deletes,
                updates=self.tags or self.deletes,
                has_acls=has_object_acls(self.source, name),
                opaque_etags=self.opaque_etags,
                has_lock=has_lock,
                retains_by_default=has_lock and self._settings.has_default_retention(name),
                keeps_originals=not obstacle,
                versioned_here=bool(kept),
                mark_unresolved=partial(self._mark_key_failed_or_conflicting, name),
                removes_originals=self.mover is not None,
                skips_damaged=self.skips_damaged,
                copies_deleted=self.copies_deleted,
            )

        def before_change(difference: VersionDifference) -> None:
            # A copy that gets a new version id needs versioning. Enable versioning as late as possible, so that Ctrl-C
            # during a pass without changes leaves it suspended.
            nonlocal is_enabled
            if state and kept == "Suspended" and not is_enabled and not copier().keeps_ids(difference):
                switch("Enabled")
                is_enabled = True

        if only_removes:
            copied = (each for each in self._compare_source_with_cluster(inventory, tags=True) if each.target)
            for each in self._yield_keys_and_remove_copied_batches(
                inventory, copied, SmallObjectBatcher(lambda _: None)
            ):
                self._submit_tag_and_lock_checks(inventory, each, copier, has_lock=has_lock)
            return
        self._copy_objects(inventory, findings, copier, before_change, has_lock=has_lock)
        if is_enabled:
            switch("Suspended")
        self.report.hides_versions |= inventory.hides_versions
        self.report.is_partial |= inventory.is_partial
        self.report.settings += inventory.notes + findings.notes
        self.report.settings += self._settings.copy(name, partial(self._find_non_imported_key, inventory))
        if not inventory.notes and not inventory.damaged.count:
            self._results_by_bucket[name] = findings

    def _forget_copies_of_replaced_bucket(self, inventory: Inventory) -> None:
        """If the source has a new bucket under the same name, treat the earlier copies and settings as a client's.

        That happens if the source has started without its drives, and an application has created the bucket again. Some
        stores change a bucket's creation date with its settings, so the bucket must also lack all copied versions.
        """
        name, copies = inventory.bucket, self.record.scan(inventory.bucket)
        known = self.record.get_setting(name, _CREATION_DATE)
        is_unrelated = self.record.has_copies(name) and not any(
            source_record_id(version) in copies(key).values() for key, versions in inventory for version in versions
        )
        if known is not None and not is_unrelated:
            return
        if is_unrelated or name not in self._creation_dates:
            self._creation_dates[name] = ""
            with suppress(Refused, Corrupt):  # the access key may not be allowed to list buckets
                self._creation_dates |= list_buckets_with_dates(self.source)
        if not (date := self._creation_dates[name]):
            return
        if known is not None and known.source != date:
            self.record.forget_bucket(name)
            self.report.settings.append(
                Remark(
                    f"{name}: the bucket was created again at the source, so the earlier copies and settings are kept"
                )
            )
        self.record.set_setting(name, _CREATION_DATE, CopiedSetting(date, date))

    def _prepare_exposure_check(self, inventory: Inventory) -> ExposureCheck | None:
        """Return the check for the keys that are copied into a bucket, or None if they need no check."""
        if self.allow_public or self.mover is not None:
            return None
        return self._settings.prepare_exposure_check(inventory.bucket, partial(self._find_non_imported_key, inventory))

    def _copy_objects(
        self,
        inventory: Inventory,
        findings: _BucketResults,
        copier: Callable[[], KeyCopier],
        before_change: Callable[[VersionDifference], None],
        *,
        has_lock: bool,
    ) -> None:
        """Copy the keys that differ, and add the bucket's object counts to its results (`findings`) and to the
        report."""
        name, report, total = inventory.bucket, self.report, findings.total
        equal_before, others_before = report.equal, report.copied + report.unequal
        is_spared = inventory.is_empty and self.deletes
        if self.tally is not None:
            total.add(self.tally.pop_version_counts(name, inventory.only), -1)
        drops_slashes = cache(partial(drops_leading_slashes, self.target, name))
        exposure = cache(partial(self._prepare_exposure_check, inventory))
        count, is_changed, checks_permissions = ObjectCounts(), False, not findings.notes
        batches = SmallObjectBatcher(
            lambda versions: self.workers.submit_large_job(partial(copier().copy_batch, versions))
        )
        for each in self._yield_keys_and_remove_copied_batches(
            inventory, self._compare_source_with_cluster(inventory, tags=True), batches
        ):
            key, there, here, difference = each.key, each.source, each.target, each.difference
            if checks_permissions and (sample := next((one for one in there if not one.marker), None)) is not None:
                findings.notes.extend(describe_unreadable_metadata(self.source, name, sample, has_lock=has_lock))
                checks_permissions = False
            count.add(each.counted)
            if difference.found:
                self.record.add(name, key, difference.found)
            if difference.deleted:
                report.add_conflict(f"{name}/{key}", DELETED_REASON)
                self._mark_key_failed_or_conflicting(name, key)
            report.equal += each.counted.present
            report.equal_bytes += sum(version.size for version in there[: each.counted.present])
            self._submit_tag_and_lock_checks(inventory, each, copier, has_lock=has_lock)
            if difference.missing and key.startswith("/") and drops_slashes():
                report.add_failed_item(
                    f"{name}/{key}",
                    "this cluster does not accept keys with a leading slash while the setting s3.like_minio is on",
                )
                self._mark_key_failed_or_conflicting(name, key)
            elif difference.missing and (check := exposure()) is not None and check.would_expose(key, there):
                report.add_failed_item(f"{name}/{key}", _EXPOSURE_REASON)
                self._mark_key_failed_or_conflicting(name, key)
            elif difference.missing or (difference.stale and not is_spared):
                before_change(difference)
                is_changed = True
                if not here and not copier().retains_by_default and batches.add_key_if_batchable(there):
                    continue
                is_large = any(version.size > _SMALL_BYTES_MAX for version in difference.missing)
                submit = self.workers.submit_large_job if is_large else self.workers.submit
                submit(partial(copier().copy, key, there, here))
            elif difference.stale:
                self._mark_key_failed_or_conflicting(name, key)
        batches.flush()
        self.workers.wait()
        altered = total.altered + count.altered
        total.add(self._count_objects_after_copy(inventory) if is_changed else count)
        report.equal = equal_before + max(0, total.present - altered - (report.copied + report.unequal - others_before))
        if is_spared and count.surplus:
            report.settings.append(
                Remark(
                    f"{name}: the bucket is empty at the source, so as a precaution nothing is deleted in this cluster"
                )
            )
        report.count.add(total)

    def _yield_keys_and_remove_copied_batches(
        self, inventory: Inventory, found: Iterator[KeyComparison], batches: SmallObjectBatcher
    ) -> Iterator[KeyComparison]:
        """Yield the keys to copy. With a `SourceRemover`, pause after each batch until its copies are stored, and then
        remove the batch from the source."""
        if self.mover is None:
            yield from found
            return
        waiting, versions, size, after = list[tuple[str, Versions]](), 0, 0, ""
        for each in (each for each in found if each.source):
            more = len(each.source), sum(version.size for version in each.source)
            if waiting and not self.mover.batch_fits(versions + more[0], size + more[1]):
                self._remove_copied_batch_from_source(self.mover, inventory, waiting, after, batches)
                waiting, versions, size, after = [], 0, 0, waiting[-1][0]
            waiting.append((each.key, each.source))
            versions, size = versions + more[0], size + more[1]
            yield each
        if waiting:
            self._remove_copied_batch_from_source(self.mover, inventory, waiting, after, batches)

    def _remove_copied_batch_from_source(
        self,
        mover: SourceRemover,
        inventory: Inventory,
        batch: list[tuple[str, Versions]],
        after: str,
        batches: SmallObjectBatcher,
    ) -> None:
        """Wait until a batch of keys is copied, and have `mover` remove the copied versions from the source. The
        batch starts after the key `after`."""
        batches.flush()
        self.workers.wait()
        here = takewhile(
            lambda one: one[0] <= batch[-1][0], list_keys_with_versions(self.target, inventory.bucket, after=after)
        )
        found = (each for each in compare_listings(inventory, here, self.record, batch) if each.source)
        keys = [each for each in found if each.difference.missing or each.key not in self._unresolved_keys]
        self._unresolved_keys.clear()
        try:
            mover.remove_copied_keys(inventory.bucket, keys)
        except (Refused, Corrupt) as error:
            error.detail = {**(error.detail or {}), "store": "mover"}
            raise

    def _submit_tag_and_lock_checks(
        self, inventory: Inventory, key: KeyComparison, copier: Callable[[], KeyCopier], *, has_lock: bool
    ) -> None:
        """Submit a comparison job for each existing copy whose tags or object lock may differ from its original."""
        for version, copy in pair_versions_with_copies(key.source, key.target, key.difference) if key.target else ():
            if version.marker:
                continue
            if version.tags is not None and copy.tags is not None:
                tags = version.tags != copy.tags
            elif not (tags := self.tags or inventory.is_minio):
                self.report.uncompared += 1
            if (lock := has_lock and version.locked is not False) or tags:
                self.workers.submit(partial(copier().sync_tags_and_lock, version, copy, tags=tags, lock=lock))

    def _compare_source_with_cluster(self, inventory: Inventory, *, tags: bool = False) -> Iterator[KeyComparison]:
        """Compare the source's listing (`inventory`) with a fresh listing of this cluster. Yield the result for each
        key, and store the key's version counts for later import passes."""
        name = inventory.bucket
        if inventory.only is None:
            here = list_keys_with_versions(self.target, name, tags=tags)
        else:
            listing = partial(list_cluster_versions, tags=tags)
            listed = self.workers.map(
                lambda stores, key: list_key_versions(stores.target, name, key, listing), inventory.only
            )
            here = ((key, versions) for key, versions in listed if versions)
        for each in compare_listings(inventory, here, self.record, copies_deleted=self.copies_deleted):
            if self.tally is not None:
                self.tally.put(name, each.key, each.counted, each.listed)
            self.record.confirm_copies(name, _new_confirmations(each))
            yield each

    def _mark_key_failed_or_conflicting(self, name: str, key: str) -> None:
        if self.mover is not None:
            self._unresolved_keys.add(key)
        if self.tally is not None:
            self.tally.mark_key_for_next_pass(name, key)

    def _count_objects_after_copy(self, inventory: Inventory) -> ObjectCounts:
        """List the bucket in this cluster again, and return the final counts. Each key that still lacks a source
        version is reported as failed."""
        count, report = ObjectCounts(), self.report
        if self.tally is not None:
            self.tally.pop_version_counts(inventory.bucket, inventory.only)
        for each in self._compare_source_with_cluster(inventory, tags=self.record.keeps_confirmations):
            count.add(each.counted)
            if each.difference.missing or each.difference.deleted:
                self._mark_key_failed_or_conflicting(inventory.bucket, each.key)
                name = f"{inventory.bucket}/{each.key}"
                if max(report.failed.count, report.conflicts.count) < NAMES_MAX and name not in report.conflicts.first:
                    if each.difference.missing:
                        report.add_failed_item(name, "the object is still missing in this cluster after the import")
                    else:
                        report.add_conflict(name, DELETED_REASON)
        return count

    def _find_non_imported_key(self, inventory: Inventory) -> str | None:
        """Return the first key in this cluster that has content from outside the import, or None. Such a version is
        neither a recorded copy nor present at the source."""
        if self.mover is not None:
            return None
        copies = self.record.scan(inventory.bucket)
        for key, there, here in merge_listings(iter(inventory), list_keys_with_versions(self.target, inventory.bucket)):
            known = copies(key)
            etags = {each.etag for each in here if copy_record_id(each.version_id, each.etag) not in known} - {""}
            if not etags <= {each.etag for each in there}:
                return key
        return None


def _new_confirmations(key: KeyComparison) -> Iterator[tuple[str, str, str]]:
    """Yield a confirmation for each listed copy that the import record lacks, or whose tags it does not know."""
    for version, copy in pair_versions_with_copies(key.source, key.target, key.difference) if key.target else ():
        original, digest = source_record_id(version), tags_digest(copy.tags)
        confirmed = key.recorded.get(confirmation_id(original))
        if confirmed is None or (digest not in ("", confirmed) and (not confirmed or version.tags == copy.tags)):
            yield key.key, original, digest


def _count_key_versions(
    source: Versions, target: Versions, difference: VersionDifference, copies: Mapping[str, str], *, versioned: bool
) -> ObjectCounts:
    """Return the version counts for one key. If the source is unversioned, only the current version in this cluster is
    counted."""
    missing, others = difference.missing, (*difference.stale, *difference.foreign)
    surplus = len(others) if versioned else int(bool(others) and not missing and target[-1] in others)
    count = ObjectCounts(len(source) + difference.deleted, len(source) - len(missing), surplus)
    for version, copy in pair_versions_with_copies(source, target, difference) if target else ():
        lost = copies.get(lost_features_record_id(copy_record_id(copy.version_id, copy.etag)), "").splitlines()
        if not has_original_id_and_date(version, copy):
            lost.append(LOST_IDS_FEATURE)
        if lost:
            count.add(ObjectCounts(altered=1, lost=dict.fromkeys(lost, 1)))
    return count
