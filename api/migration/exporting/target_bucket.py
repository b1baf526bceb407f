"""What the export of a bucket and the removal of a bucket share: the comparison, and the removal of versions."""

import contextlib
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import partial

from api.client.s3_writes import why_original_headers_unsupported
from api.migration.exporting.comparison import BucketComparison, ComparedKey
from api.migration.exporting.conflicts import ConflictFinder, VersionReader
from api.migration.exporting.difference import Placement
from api.migration.exporting.encryption import TargetEncryption
from api.migration.exporting.features import TargetFeatures, get_target_versioning, lists_versions
from api.migration.exporting.keys import ObjectKeyExporter, why_lock_stays
from api.migration.exporting.options import Consent
from api.migration.exporting.provenance import Provenance, date_record_id, tags_record_id
from api.migration.exporting.results import ExportReport, Plan
from api.migration.exporting.settings import fetch_target_setting
from api.migration.exporting.stores import ClusterClient, TargetClient, TargetKind
from api.migration.importing.alignment import copy_record_id, source_record_id
from api.migration.importing.inventory import Inventory
from api.migration.importing.listing import NULL, Version, Versions
from api.migration.importing.metadata import fetch_active_lock
from api.migration.importing.source_settings import LOCK
from api.migration.importing.workers import Workers
from cluster.errors import Refused, TrilithError


@dataclass(frozen=True, slots=True)
class ExportContext:
    """What the exports of all buckets share. `store` is the kind of the target, and `restricted_keys` lists the KMS
    keys whose restrictions the target cannot enforce. `exports_users` means that the users are exported too."""

    source: ClusterClient
    target: TargetClient
    store: TargetKind
    provenance: Provenance
    report: ExportReport
    workers: Workers
    restricted_keys: frozenset[str]
    exports_users: bool
    is_dry_run: bool


class TargetBucket:
    """The operations on one bucket of the target that both an export and a removal need."""

    def __init__(self, context: ExportContext, consent: Consent) -> None:
        self._context, self._consent, self._name = context, consent, consent.bucket
        self._source, self._target, self._report = context.source, context.target, context.report
        self._provenance, self._workers = context.provenance, context.workers
        self._features = TargetFeatures(self._name, context.store)

    def _detect_kind(self) -> TargetKind:
        """Return whether the export may set the ids and dates of versions in the existing bucket, and how."""
        if self._context.store == "minio":
            return "minio"
        return "plain" if why_original_headers_unsupported(self._target, self._name) else "trilith"

    def _compare(
        self, here: Inventory | None, kind: TargetKind, placement: Placement, *, exists: bool = True
    ) -> BucketComparison:
        stores = self._source, self._target, self._provenance.record, self._features
        return BucketComparison(*stores, self._name, here, kind, placement, exists, self._context.is_dry_run)

    def _has_lock(self) -> bool:
        return b"Enabled" in fetch_target_setting(self._target, self._name, LOCK)

    def _make_key_exporter(self, comparison: BucketComparison, **flags: bool) -> ObjectKeyExporter:
        context, name = self._context, self._name
        is_versioned = bool(get_target_versioning(self._target, name)) and lists_versions(self._target, name)
        return ObjectKeyExporter(
            self._consent,
            comparison.kind,
            comparison.placement,
            self._provenance,
            self._report,
            self._features,
            TargetEncryption(self._features, context.restricted_keys, allows_plain=self._consent.options.allows_plain),
            target_is_versioned=is_versioned,
            target_has_lock=self._has_lock(),
            **flags,
        )

    def _make_conflict_finder(self, found: ComparedKey) -> ConflictFinder:
        reader = VersionReader(self._source, self._target, self._name, found.placement)
        return ConflictFinder(reader, self._consent, self._provenance, found.copied)

    def _why_key_stays(self, found: ComparedKey) -> str:
        return self._make_conflict_finder(found).why_key_stays(found.difference, found.target)

    def _select_replaced_null_markers(self, found: ComparedKey) -> Versions:
        markers = select_null_markers(found.difference.replaced.values())
        return () if not markers or self._why_key_stays(found) else markers

    def _split_surplus(self, found: ComparedKey) -> tuple[Versions, dict[Version, str]]:
        """Split the versions that exist only at the target into those to remove, and those that stay, with reasons."""
        removed, kept = [], dict[Version, str]()
        conflict = self._why_key_stays(found) if found.difference.surplus else ""
        for copy in found.difference.surplus:
            is_own = self._consent.covers_foreign or self._provenance.had_version(self._name, copy, found.copied)
            if why := self._consent.why_not_remove(is_own=is_own) or conflict:
                kept[copy] = why
            elif copy.marker and any(not one.marker for one in kept):
                kept[copy] = "this delete marker hides a version that stays"
            else:
                removed.append(copy)
        return tuple(removed), kept

    def _add_surplus_to_plan(self, found: ComparedKey, plan: Plan, *, has_lock: bool) -> Versions:
        """Add the versions that exist only at the target to a plan. Return those that `--delete` keeps."""
        kept = self._split_surplus(found)[1] if self._consent.options.deletes else {}
        for copy in found.difference.surplus:
            if has_lock and self._consent.options.deletes and not copy.marker and copy not in kept:
                with contextlib.suppress(Refused):  # the removal reports a version whose lock cannot be read
                    why = why_lock_stays(fetch_active_lock(self._target, self._name, copy), self._consent)
                    kept |= {copy: why} if why else {}
            if copy in kept:
                plan.kept.add(self._describe(copy), kept[copy])
            else:
                plan.surplus_versions.add(self._describe(copy), f"last modified {copy.modified}")
        return tuple(kept)

    def _add_bypass_to_plan(self, plan: Plan, *, has_lock: bool) -> None:
        if has_lock and self._consent.bypasses_locks:
            label = f"legal holds and governance retentions in {self._name}"
            plan.weakened[label] = "are lifted or shortened where this cluster does not have them"

    def _describe(self, copy: Version) -> str:
        return f"{self._name}/{copy.key} version {copy.version_id}"

    def _remove_surplus(
        self, comparison: BucketComparison, keys: ObjectKeyExporter, before_null_marker: Callable[[], object]
    ) -> None:
        """Remove the versions that exist only at the target, as far as the owner has agreed.

        Newer MinIO releases delete a delete marker with the id `null` only while versioning is suspended. So this step
        calls `before_null_marker` first, and also removes such a marker if a version is going to replace it.
        """
        with self._wait_for_jobs_on_exit():
            for found in comparison:
                copies, kept = self._split_surplus(found) if self._consent.options.deletes else ((), {})
                for copy, why in kept.items():
                    self._report.kept.add(self._describe(copy), why)
                replaced: Versions = ()
                if comparison.kind == "minio" and not self._consent.registered_as:
                    copies += (replaced := self._select_replaced_null_markers(found))
                    if select_null_markers(copies):
                        before_null_marker()
                if copies:
                    self._record_pairs(found)
                    self._workers.submit(partial(keys.remove, copies, replaced))

    def _record_pairs(self, found: ComparedKey) -> None:
        """Record the pairs with their dates and tags, as evidence that this cluster had these versions."""
        entries = {}
        for version, copy in found.difference.pairs:
            entries[copy_record_id(copy.version_id, copy.etag)] = source_record_id(version)
            if copy.version_id == NULL and copy.modified_ms is not None:
                entries[date_record_id(copy)] = str(copy.modified_ms)
            if version.tags is not None and version.tags == copy.tags:
                entries[tags_record_id(copy)] = version.tags
        if new := [(name, value) for name, value in entries.items() if found.copied.get(name) != value]:
            self._provenance.record.add(self._name, found.key, new)

    @contextlib.contextmanager
    def _wait_for_jobs_on_exit(self) -> Iterator[None]:
        """On exit, wait for the worker jobs that were submitted inside the `with` block."""
        try:
            yield
            self._workers.wait()
        except TrilithError:
            self._workers.reset()
            raise


def select_null_markers(versions: Iterable[Version]) -> Versions:
    """Return the delete markers that have the id `null`."""
    return tuple(one for one in versions if one.marker and one.version_id == NULL)
