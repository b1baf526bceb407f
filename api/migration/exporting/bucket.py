"""Plans and runs the export of one bucket, or its removal from the target.

An export first closes the target's bucket if this cluster is less open. It then removes versions, sends versions,
compares both stores again, applies the settings, and checks with anonymous requests that nothing private is public.
"""

import contextlib
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from functools import cache, cached_property, partial

from api.client.s3 import s3_path
from api.client.s3_writes import why_original_headers_unsupported
from api.migration.exporting import exposure
from api.migration.exporting.comparison import BucketComparison, ComparedKey
from api.migration.exporting.difference import Placement, has_same_id_and_date
from api.migration.exporting.encryption import TargetEncryption
from api.migration.exporting.features import TargetFeatures, get_target_versioning, lists_versions
from api.migration.exporting.keys import ObjectKeyExporter, why_lock_stays, why_not_overwrite
from api.migration.exporting.options import Consent
from api.migration.exporting.provenance import Provenance
from api.migration.exporting.results import BucketPlan, ExportReport, Plan
from api.migration.exporting.settings import BucketSettingsExporter, fetch_target_setting, read_public_acl_grants
from api.migration.exporting.stores import ClusterClient, TargetClient, TargetKind
from api.migration.exporting.wanted_settings import WantedSettings, only_denials
from api.migration.importing.alignment import copy_record_id, lost_features_record_id, source_record_id
from api.migration.importing.buckets import LOST_IDS_FEATURE
from api.migration.importing.inventory import Inventory
from api.migration.importing.listing import NULL, Version, Versions
from api.migration.importing.metadata import fetch_active_lock
from api.migration.importing.report import ObjectCounts, ReportedItems
from api.migration.importing.source_settings import LOCK, has_object_acls
from api.migration.importing.transfer import WorkerClients
from api.migration.importing.workers import Workers
from api.protocols.s3.auth.signer import DEFAULT_REGION
from api.protocols.s3.protocol import xml
from cluster.errors import Refused, TrilithError, suppress_refused
from cluster.text import plural

_SSE_C_MESSAGE = "a version of this object is encrypted with a client's key (SSE-C), so only that client can copy it"
_INEFFECTIVE_DENY_MESSAGE = (
    "the Deny statements in the bucket policy do not apply to MinIO's users unless you export the users too"
)
_NEW_IDS_MESSAGE = "the target assigns new ids and dates to the exported versions"
_OLDER_VERSIONS_MESSAGE = (
    "its older versions would be public while they are copied; make the target's bucket private, and export again"
)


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


class _TargetBucket:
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

    def _split_surplus(self, found: ComparedKey) -> tuple[Versions, dict[Version, str]]:
        """Split the versions that exist only at the target into those to remove, and those that stay, with reasons."""
        removed, kept = [], dict[Version, str]()
        for copy in found.difference.surplus:
            is_own = self._consent.covers_foreign or self._provenance.had_version(self._name, copy, found.copied)
            if why := self._consent.why_not_remove(is_own=is_own):
                kept[copy] = why
            elif copy.marker and any(not one.marker for one in kept):
                kept[copy] = "this delete marker hides a version that stays"
            else:
                removed.append(copy)
        return tuple(removed), kept

    def _add_surplus_to_plan(self, found: ComparedKey, plan: Plan, *, has_lock: bool) -> int:
        """Add the versions that exist only at the target to a plan. Return how many of them `--delete` keeps."""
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
        return len(kept)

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
                if comparison.kind == "minio" and not self._consent.registered_as:
                    copies += _null_markers(found.difference.replaced.values())
                    if _null_markers(copies):
                        before_null_marker()
                if copies:
                    self._workers.submit(partial(keys.remove, copies))

    @contextlib.contextmanager
    def _wait_for_jobs_on_exit(self) -> Iterator[None]:
        """On exit, wait for the worker jobs that were submitted inside the `with` block."""
        try:
            yield
            self._workers.wait()
        except TrilithError:
            self._workers.reset()
            raise


class BucketRemoval(_TargetBucket):
    """Removes a bucket that exists only at the target, or the versions in it that this cluster once had."""

    def add_to_plan(self, plan: Plan) -> None:
        """Add the bucket and its versions to a plan."""
        label, deletes = f"bucket {self._name}", self._consent.options.deletes
        if not self._may_have_removable_versions():
            (plan.kept if deletes else plan.surplus).add(
                label, self._why_bucket_stays() if deletes else "not in this cluster"
            )
            return
        count, kept, has_lock = 0, 0, self._has_lock()
        for found in self._compare(None, self._detect_kind(), "versions"):
            count += len(found.target)
            kept += self._add_surplus_to_plan(found, plan, has_lock=has_lock)
        self._add_bypass_to_plan(plan, has_lock=has_lock)
        if why := self._why_bucket_stays() or (kept and f"it keeps {plural(kept, 'version')}"):
            plan.kept.add(label, why)
        else:
            plan.surplus.add(label, f"with {plural(count, 'version')}")

    def run(self) -> None:
        """Remove what the owner has agreed to, and report the bucket if it stays."""
        why = self._why_bucket_stays()
        if self._may_have_removable_versions():
            if not why:  # the bucket must not stay public if some versions prevent its removal
                self._revoke_policy_grants()
            comparison = self._compare(None, self._detect_kind(), "versions")
            self._remove_surplus(comparison, self._make_key_exporter(comparison), lambda: None)
            # Some stores delete a bucket together with its objects, so the bucket must be known to be empty.
            if count := sum(len(found.target) for found in comparison):
                why = f"it keeps {plural(count, 'version')}"
            why = why or "; ".join(comparison.notes)
        if why:
            self._report.settings.append(f"{self._name}: this bucket exists only at the target: {why}")
            return
        self._target.call("DELETE", s3_path(self._name)).body()
        self._provenance.record.forget_bucket(self._name)

    def _why_bucket_stays(self) -> str:
        return self._consent.why_not_remove(is_own=self._provenance.had_bucket(self._name))

    def _may_have_removable_versions(self) -> bool:
        is_known = self._provenance.had_bucket(self._name) or bool(self._provenance.exported_from(self._name))
        return not self._consent.why_not_remove(is_own=is_known)

    def _revoke_policy_grants(self) -> None:
        path, policy = s3_path(self._name), fetch_target_setting(self._target, self._name, "policy")
        if exposure.may_grant_anonymous_access(policy):
            if denials := only_denials(policy):
                self._target.send_bytes("PUT", path, denials, {"policy": ""}).body()
            else:
                self._target.call("DELETE", path, query={"policy": ""}).body()


class BucketExport(_TargetBucket):
    """Exports the bucket that is called `name_here` in this cluster."""

    def __init__(self, context: ExportContext, consent: Consent, name_here: str) -> None:
        super().__init__(context, consent)
        self._name_here, self._is_counted = name_here, False

    @cached_property
    def _wanted(self) -> WantedSettings:
        return WantedSettings(self._source, self._name, self._name_here, self._context.store)

    @cached_property
    def _settings(self) -> BucketSettingsExporter:
        return BucketSettingsExporter(self._target, self._wanted, self._provenance, self._consent, self._report)

    def add_to_plan(self, plan: Plan) -> None:
        """Add the bucket's objects and settings to a plan, without changing anything."""
        name, sizes = self._name, BucketPlan(self._name)
        exists = (state := get_target_versioning(self._target, name)) is not None
        has_lock = exists and self._has_lock()
        with Inventory(self._source, name) as here:
            self._withhold_grants_unless_public(here)
            stays_enabled = state == "Enabled" and bool(self._settings.why_not_suspend_versioning())
            has_versions = not exists or lists_versions(self._target, name)
            comparison = self._choose_comparison(
                here, has_versions=has_versions, is_enabled=stays_enabled, exists=exists
            )
            omitted = 0
            for found in comparison:
                omitted += len(found.difference.omitted)
                self._add_key_to_plan(found, sizes, plan, has_lock=has_lock)
                if comparison.kind == "minio" and not stays_enabled and self._removes_null_marker(found):
                    self._settings.add_suspension_to_plan(plan, "is suspended while delete markers are removed")
        if exists:
            self._settings.add_to_plan(plan, sends_objects=bool(sizes.objects))
            self._add_bypass_to_plan(plan, has_lock=has_lock)
            if titles := self._settings.find_unchangeable_grants():
                plan.failed.add(name, self._describe_open_bucket(titles))
        plan.left_out += self._describe_left_out(omitted)
        plan.buckets.append(sizes)

    def _add_key_to_plan(self, found: ComparedKey, sizes: BucketPlan, plan: Plan, *, has_lock: bool) -> None:
        difference, name = found.difference, f"{self._name}/{found.key}"
        sizes.equal += len(difference.pairs)
        tags = ((version.tags, copy.tags) for version, copy in difference.pairs)
        sizes.retagged += sum(None not in pair and pair[0] != pair[1] for pair in tags)
        sizes.surplus += len(difference.surplus)
        sizes.kept += self._add_surplus_to_plan(found, plan, has_lock=has_lock)
        if difference.withheld:
            plan.failed.add(name, _SSE_C_MESSAGE)
        if why := why_not_overwrite(difference, found.copied, self._consent, self._provenance):
            plan.failed.add(name, why)
            return
        for version in difference.missing:
            sizes.add(version.size)
        if not all(self._provenance.had_version(self._name, one, found.copied) for one in difference.overwritten):
            sizes.surplus += 1
            plan.surplus_versions.add(name, "it is replaced by a different object of this cluster")

    def _removes_null_marker(self, found: ComparedKey) -> bool:
        return bool(_null_markers((*self._split_surplus(found)[0], *found.difference.replaced.values())))

    def revoke_outdated_grants(self) -> None:
        """Revoke the grants that the target's bucket has from this cluster, and that this cluster has revoked."""
        target, name = self._target, self._name
        has_grants = any(fetch_target_setting(target, name, one) for one in ("policy", "website"))
        if has_grants or read_public_acl_grants(target, name):
            self._settings.revoke_grants()

    def run(self) -> None:
        """Export the bucket, and add the results to the report.

        Raises Refused (PublicAtTarget) if the target would serve private objects to anonymous requests, and the errors
        of both stores.
        """
        name, settings, report = self._name, self._settings, self._report
        if is_new := get_target_versioning(self._target, name) is None:
            self._create_bucket()
        self._provenance.record_bucket(name, self._name_here, is_new=is_new)
        if is_new:
            settings.record_defaults_of_new_bucket()
        with Inventory(self._source, name) as here:
            self._withhold_grants_unless_public(here)
            self._require_no_unwanted_access(here)
            settings.remove_obstacles()
            comparison = self._prepare_versioning(here)
            settings.enable_object_lock()
            self._copy_objects(here, comparison)
        with Inventory(self._source, name) as here:
            comparison = self._compare(here, comparison.kind, comparison.placement)
            counts, omitted, foreign_key = self._count_objects(comparison)
            report.count.add(counts)
            self._is_counted = True
            report.settings += [*comparison.notes, *settings.apply(foreign_key), *self._describe_left_out(omitted)]
            self._verify_public_access(here, comparison)

    def copy_inventory_configurations(self) -> None:
        """Copy the bucket's inventory configurations, after all buckets have been exported."""
        self._report.settings += self._settings.copy_inventory_configurations()

    def count_after_failure(self) -> None:
        """Add the objects of a bucket that has failed to the report's counts. None of them counts as copied."""
        if not self._is_counted:
            with Inventory(self._source, self._name) as here:
                self._report.count.add(ObjectCounts(sum(len(versions) for _, versions in here)))

    def _describe_left_out(self, omitted: int) -> list[str]:
        lines = [*self._wanted.left_out]
        if self._context.store == "minio" and not self._context.exports_users and self._wanted.denies_users:
            lines.append(_INEFFECTIVE_DENY_MESSAGE)
        if omitted:
            what = plural(omitted, "older version or delete marker is", "older versions and delete markers are")
            lines.append(f"{what} left out, because the target keeps no versions of these keys")
        return [f"{self._name}: {line}" for line in lines]

    def _create_bucket(self) -> None:
        """Create the bucket at the target, with object lock if needed, because MinIO cannot enable that later."""
        region = self._consent.options.region
        location = [xml.element("LocationConstraint", region)]
        body = b"" if region == DEFAULT_REGION else xml.document("CreateBucketConfiguration", location)
        create = partial(self._target.send_bytes, "PUT", s3_path(self._name), body, {})
        try:
            if self._wanted.has_lock:
                with suppress_refused("NotImplemented", "InvalidArgument"):  # the settings later report the lack
                    create({"x-amz-bucket-object-lock-enabled": "true"}).body()
                    return
            create().body()
        except Refused as error:
            if error.code in ("BucketAlreadyExists", "InvalidBucketName"):
                error.message += f"; to use another name, pass --rename {self._name_here}=NAME"
            raise

    # ---- versioning

    def _prepare_versioning(self, here: Inventory) -> BucketComparison:
        """Bring the target's versioning as close to this cluster's as allowed, and return the matching comparison."""
        name, settings = self._name, self._settings
        has_versions, before = lists_versions(self._target, name), get_target_versioning(self._target, name)
        is_enabled = before == "Enabled"
        if here.state == "Enabled" or (here.versioned and not before):
            has_versions = has_versions and settings.set_versioning(here.state)
        elif is_enabled and (why := settings.why_not_suspend_versioning()):
            self._report.settings.append(f"{name}: versioning stays enabled at the target: {why}")
        elif is_enabled and not settings.set_versioning("Suspended"):
            self._report.add_note(f"{name}: the target does not suspend versioning, so it keeps replaced objects")
        elif before:
            is_enabled = False
            if not here.state:
                self._report.settings.append(
                    f"{name}: versioning: the target's bucket has versioning, which can be suspended but not turned off"
                )
        if here.versioned and not has_versions:
            self._report.settings.append(f"{name}: versioning: the target does not support it as S3 does")
        comparison = self._choose_comparison(here, has_versions=has_versions, is_enabled=is_enabled)
        if comparison.kind == "plain":
            self._report.add_note(_NEW_IDS_MESSAGE)
        return comparison

    def _choose_comparison(
        self, here: Inventory, *, has_versions: bool, is_enabled: bool, exists: bool = True
    ) -> BucketComparison:
        """Return the comparison for a target that `has_versions`. `is_enabled` means that it keeps replaced objects."""
        placement: Placement = "replace"
        if has_versions and (here.versioned or is_enabled):
            placement = "versions" if here.versioned else "append"
        keeps_ids = exists and placement == ("versions" if here.versioned else "replace")
        return self._compare(here, self._detect_kind() if keeps_ids else "plain", placement, exists=exists)

    # ---- objects

    def _copy_objects(self, here: Inventory, comparison: BucketComparison) -> None:
        settings = self._settings
        is_open = settings.is_open() and not self._close_for_older_versions(comparison)
        keys = self._make_key_exporter(
            comparison,
            versioned=here.versioned,
            has_lock=self._wanted.has_lock and settings.has_lock,
            has_acls=has_object_acls(self._source, self._name),
            checks_exposure=not is_open,
        )
        has_versions = comparison.placement == "versions"
        state = get_target_versioning(self._target, self._name) or ""
        may_suspend = has_versions and (state != "Enabled" or not settings.why_not_suspend_versioning())

        @cache
        def suspend_versioning() -> None:
            if may_suspend:
                settings.set_versioning("Suspended", is_temporary=True)

        @cache
        def prepare_to_send() -> None:
            if has_versions:
                settings.set_versioning("Enabled", is_temporary=True)
            settings.pause_default_retention()

        deleted_before, has_sent = self._report.deleted, False
        try:
            if self._consent.options.deletes or (comparison.kind == "minio" and has_versions):
                self._remove_surplus(comparison, keys, suspend_versioning)
            self._send_missing_versions(comparison, keys, prepare_to_send, is_open=is_open)
            has_sent = bool(prepare_to_send.cache_info().currsize)
            if has_sent and self._report.deleted > deleted_before and comparison.kind == "plain":
                # After a deletion, SeaweedFS may make the wrong version current. Its successors were then sent again.
                self._remove_surplus(comparison, keys, suspend_versioning)
        finally:
            self._source.close()  # after an error, the connections may have unread responses
            self._target.close()
            if has_versions:
                settings.set_versioning(state)
            was_paused = settings.resume_default_retention()
        if keys.has_lock and has_sent and not was_paused and settings.has_default_retention:
            with self._wait_for_jobs_on_exit():  # report the copies to which the default retention has applied
                for version, copy in (pair for found in comparison for pair in found.difference.pairs):
                    if not version.marker:
                        self._workers.submit(partial(keys.update_tags_and_lock, version, copy, tags=False))

    def _send_missing_versions(
        self, comparison: BucketComparison, keys: ObjectKeyExporter, prepare: Callable[[], None], *, is_open: bool
    ) -> None:
        report = self._report
        with self._wait_for_jobs_on_exit():
            for found in comparison:
                name, difference = f"{self._name}/{found.key}", found.difference
                report.equal += len(difference.pairs)
                report.equal_bytes += sum(version.size for version, _ in difference.pairs)
                self._record_pairs(found)
                for version, copy in difference.pairs:
                    tags = version.tags is None or version.tags != copy.tags
                    if not version.marker and (tags or keys.has_lock):
                        self._workers.submit(partial(keys.update_tags_and_lock, version, copy, tags=tags))
                if difference.withheld:
                    report.add_failed_item(name, _SSE_C_MESSAGE)
                if why := why_not_overwrite(difference, found.copied, self._consent, self._provenance):
                    report.add_conflict(name, why)
                elif found.obstacle:
                    report.add_failed_item(name, found.obstacle)
                elif is_open and _sends_older_version(found):
                    report.add_failed_item(name, _OLDER_VERSIONS_MESSAGE)
                elif difference.missing:
                    prepare()
                    sender = replace(keys, placement=found.placement)
                    self._workers.submit(partial(sender.send_missing_versions, found.key, difference))

    def _record_pairs(self, found: ComparedKey) -> None:
        """Record the copies that no export has sent, as evidence that this cluster had them."""
        pairs = ((copy_record_id(copy.version_id, copy.etag), one) for one, copy in found.difference.pairs)
        if new := [(copy, source_record_id(one)) for copy, one in pairs if copy not in found.copied]:
            self._provenance.record.add(self._name, found.key, new)

    def _count_objects(self, comparison: BucketComparison) -> tuple[ObjectCounts, int, str | None]:
        """Compare both stores again. Return the counts, the number of versions that the target cannot have, and a key
        under which the target has content that this cluster does not serve, if there is one."""
        counts, omitted, foreign_key = ObjectCounts(), 0, None
        for found in comparison:
            difference, name = found.difference, f"{self._name}/{found.key}"
            counts.add(ObjectCounts(len(found.source), len(difference.pairs), len(difference.surplus)))
            omitted += len(difference.omitted)
            for version, copy in difference.pairs:
                record_id = lost_features_record_id(copy_record_id(copy.version_id, copy.etag))
                lost = found.copied.get(record_id, "").splitlines()
                if comparison.kind != "plain" and not has_same_id_and_date(version, copy):
                    lost.append(LOST_IDS_FEATURE)
                if version.tags and self._features.why_no_tags(self._target):
                    lost.append("the tags of objects, which the target does not support")
                counts.add(ObjectCounts(altered=bool(lost), lost=dict.fromkeys(lost, 1)))
            if difference.missing and name not in self._report.conflicts.first:
                reason = "the object still differs at the target after the export; a client may have changed it"
                self._report.add_failed_item(name, reason)
            is_outdated = bool(difference.pairs) and difference.pairs[-1][0] != found.source[-1]
            if is_outdated or any(not one.marker for one in (*difference.surplus, *difference.replaced.values())):
                foreign_key = foreign_key or found.key
        return counts, omitted, foreign_key or ("an unlisted object" if comparison.notes else None)

    # ---- public access

    def _withhold_grants_unless_public(self, here: Inventory) -> None:
        """Keep the bucket private at the target if its settings would open an object that this cluster does not serve
        to anonymous requests. For example, an encryption key or an account's public access block can prevent that."""
        store, private = self._context.store, ReportedItems()

        def check(version: Version, is_current: bool, stores: WorkerClients) -> None:
            if not exposure.is_readable_without_key(stores.source, self._name, version, by_id=not is_current):
                private.add(version.key, "" if is_current else "an older version of ")

        with self._wait_for_jobs_on_exit():
            for key, versions in here if self._wanted.opens_bucket else ():
                if private.count:
                    break
                # Only MinIO and Trilith are known to keep the older versions of a public object private.
                for one in (versions if store == "plain" else versions[-1:]) if self._wanted.is_key_opened(key) else ():
                    # Another Trilith cluster also refuses anonymous requests for an object with a named key.
                    if not one.marker and not (store == "trilith" and one.encryption == "aws:kms"):
                        self._workers.submit(partial(check, one, one is versions[-1]))
        if private.count:
            key, which = min(private.first.items())
            self._wanted.withhold_grants(f"{which}{key!r} needs a key in this cluster")

    def _require_no_unwanted_access(self, here: Inventory) -> None:
        """Revoke outdated grants, and check that nothing else opens the target's bucket. Raises Refused
        (PublicAtTarget) otherwise."""
        self._settings.revoke_grants()
        if titles := self._settings.find_unchangeable_grants():
            raise Refused("PublicAtTarget", self._describe_open_bucket(titles))
        if not self._settings.is_open() and (
            exposure.serves_anonymous_reads(self._target, self._name)
            or exposure.describe_exposed_listing(self._source, self._target, self._name, is_versioned=here.versioned)
        ):
            raise Refused(
                "PublicAtTarget",
                "the target answers requests for this bucket without a key, although no setting of the bucket allows "
                "that, so nothing was sent; revoke anonymous access at the target",
            )

    def _describe_open_bucket(self, titles: list[str]) -> str:
        return (
            f"{' and '.join(titles)} at the target would make the objects public, so none are sent: "
            + self._consent.why_not_replace(is_own=False)
        )

    def _close_for_older_versions(self, comparison: BucketComparison) -> bool:
        """Close the target's bucket if it gets an older version, which is briefly the current object there. Return
        whether the bucket was closed. A bucket that could not be opened again stays open."""
        is_needed = False
        for found in comparison if comparison.placement == "versions" else ():
            if any(not one.marker for one in self._split_surplus(found)[1]):
                return False
            is_needed |= _sends_older_version(found)
        if is_needed:
            self._settings.revoke_grants(also_wanted=True)
        return is_needed and not self._settings.is_open()

    def _verify_public_access(self, here: Inventory, comparison: BucketComparison) -> None:
        """Request every copy in an open bucket without a key. If the target serves something that this cluster does
        not, close the bucket and raise Refused (PublicAtTarget)."""
        if not self._settings.is_open():
            return
        name = self._name
        listing = exposure.describe_exposed_listing(self._source, self._target, name, is_versioned=here.versioned)
        exposed = [listing] if listing else []

        def check(version: Version, copy: Version, found: ComparedKey, stores: WorkerClients) -> None:
            is_readable = partial(exposure.is_readable_without_key, bucket=name)
            if is_readable(stores.target, version=copy, by_id=copy != found.target[-1]) and not is_readable(
                stores.source, version=version, by_id=version != found.source[-1]
            ):
                exposed.append(repr(version.key))

        with self._wait_for_jobs_on_exit():
            for found in comparison:
                if exposed:
                    break
                for version, copy in found.difference.pairs:
                    if not version.marker:
                        self._workers.submit(partial(check, version, copy, found))
        if exposed:
            self._settings.revoke_grants(also_wanted=True)
            outcome = "revoke anonymous access there" if self._settings.is_open() else "its grants were revoked there"
            raise Refused(
                "PublicAtTarget", f"the target served {exposed[0]} without a key, unlike this cluster; {outcome}"
            )


def _null_markers(versions: Iterable[Version]) -> Versions:
    return tuple(one for one in versions if one.marker and one.version_id == NULL)


def _sends_older_version(found: ComparedKey) -> bool:
    return any(not one.marker and one != found.source[-1] for one in found.difference.missing)
