"""Plans and runs the export of one bucket.

An export first closes the target's bucket if this cluster is less open. It then removes versions, sends versions,
compares both stores again, applies the settings, and checks with anonymous requests that nothing private is public.
"""

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import cache, cached_property, partial

from api.client.s3 import s3_path
from api.migration.exporting import exposure
from api.migration.exporting.comparison import BucketComparison, ComparedKey
from api.migration.exporting.conflicts import parse_tags
from api.migration.exporting.difference import Placement, has_same_id_and_date
from api.migration.exporting.features import get_target_versioning, lists_versions
from api.migration.exporting.keys import ObjectKeyExporter
from api.migration.exporting.options import Consent
from api.migration.exporting.results import BucketPlan, Plan
from api.migration.exporting.settings import BucketSettingsExporter, fetch_target_setting, read_public_acl_grants
from api.migration.exporting.target_bucket import ExportContext, TargetBucket, select_null_markers
from api.migration.exporting.wanted_settings import WantedSettings
from api.migration.importing.alignment import copy_record_id, lost_features_record_id
from api.migration.importing.buckets import LOST_IDS_FEATURE
from api.migration.importing.inventory import Inventory
from api.migration.importing.listing import Version
from api.migration.importing.report import ObjectCounts, ReportedItems
from api.migration.importing.source_settings import has_object_acls
from api.migration.importing.transfer import WorkerClients
from api.protocols.s3.protocol import xml
from cluster.errors import Refused, suppress_refused
from cluster.text import plural
from trilith._protocol.presigning import DEFAULT_REGION

_SSE_C_MESSAGE = "a version of this object is encrypted with a client's key (SSE-C), so only that client can copy it"
_INEFFECTIVE_DENY_MESSAGE = (
    "the Deny statements in the bucket policy do not apply to MinIO's users unless you export the users too"
)
_NEW_IDS_MESSAGE = "the target assigns new ids and dates to the exported versions"
_OLDER_VERSIONS_MESSAGE = (
    "its older versions would be public while they are copied; make the target's bucket private, and export again"
)


@dataclass(slots=True)
class _Forecast:
    """What a plan expects to stay at the target. `foreign_key` is a key with content that this cluster does not have.
    `obstructed` has the keys that can be sent only if the target's keys below them are removed. `is_open` means
    that the bucket stays public while objects are sent."""

    is_open: bool = False
    foreign_key: str | None = None
    obstructed: dict[str, ComparedKey] = field(default_factory=dict)


class BucketExport(TargetBucket):
    """Exports the bucket that is called `name_here` in this cluster."""

    def __init__(self, context: ExportContext, consent: Consent, name_here: str) -> None:
        super().__init__(context, consent)
        self._name_here, self._is_counted = name_here, False

    @cached_property
    def _wanted(self) -> WantedSettings:
        store, is_versioned = self._context.store, bool(get_target_versioning(self._target, self._name))
        return WantedSettings(self._source, self._name, self._name_here, store, target_is_versioned=is_versioned)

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
            omitted, forecast = 0, _Forecast()
            if exists and self._settings.stays_open():
                forecast.is_open = any(map(self._keeps_surplus_object, comparison))
            for found in comparison:
                omitted += len(found.difference.omitted)
                self._add_key_to_plan(found, sizes, plan, forecast, has_lock=has_lock)
                if comparison.kind == "minio" and not stays_enabled and self._removes_null_marker(found):
                    self._settings.add_suspension_to_plan(plan, "is suspended while delete markers are removed")
            if exists and has_versions and here.versioned and state != "Enabled":
                is_temporary = here.state != "Enabled"
                if not is_temporary or not state or sizes.objects:
                    how = "is enabled while objects are copied, and then suspended" if is_temporary else "is enabled"
                    plan.changed.append(f"versioning of {name}, which {how}")
        for found in forecast.obstructed.values():  # the keys in their way are removed first
            for version in found.difference.missing:
                sizes.add(version.size)
        if exists:
            if titles := self._settings.find_unchangeable_grants():
                plan.failed.add(name, self._describe_open_bucket(titles))
                sizes.objects = sizes.bytes = 0
            else:
                foreign_key = forecast.foreign_key or ("an unlisted object" if comparison.notes else None)
                self._settings.add_to_plan(plan, sends_objects=bool(sizes.objects), foreign_key=foreign_key)
                self._add_bypass_to_plan(plan, has_lock=has_lock)
        plan.left_out += self._describe_left_out(omitted)
        plan.buckets.append(sizes)

    def _add_key_to_plan(
        self, found: ComparedKey, sizes: BucketPlan, plan: Plan, forecast: _Forecast, *, has_lock: bool
    ) -> None:
        difference, name, conflicts = found.difference, f"{self._name}/{found.key}", self._make_conflict_finder(found)
        sizes.equal += len(difference.pairs)
        self._add_tags_to_plan(found, sizes, plan)
        sizes.surplus += len(difference.surplus)
        kept = self._add_surplus_to_plan(found, plan, has_lock=has_lock)
        sizes.kept += len(kept)
        staying = kept if self._consent.options.deletes else difference.surplus
        for parent in (found.key[:at] for at, letter in enumerate(found.key) if letter == "/" and staying):
            if not found.source and (blocked := forecast.obstructed.pop(parent, None)):
                plan.failed.add(f"{self._name}/{parent}", blocked.obstacle)
        if difference.withheld:
            plan.failed.add(name, _SSE_C_MESSAGE)
        if why := self._why_key_stays(found):
            plan.failed.add(name, why)
            staying = (*staying, *difference.replaced.values())
        elif found.obstacle:
            forecast.obstructed[found.key] = found
        elif forecast.is_open and _sends_older_version(found):
            plan.failed.add(name, _OLDER_VERSIONS_MESSAGE)
        else:
            for version in difference.missing:
                sizes.add(version.size)
            if self._consent.covers_foreign and conflicts.describe_foreign_replaced(difference):
                sizes.surplus += 1
                plan.surplus_versions.add(name, "it is replaced by a different object of this cluster")
        if any(not one.marker for one in staying):
            forecast.foreign_key = forecast.foreign_key or found.key

    def _add_tags_to_plan(self, found: ComparedKey, sizes: BucketPlan, plan: Plan) -> None:
        conflicts = self._make_conflict_finder(found)
        for version, copy in found.difference.pairs:
            if version.tags is not None and copy.tags is not None and version.tags != copy.tags:
                if why := conflicts.why_tags_stay(copy, parse_tags(copy.tags), parse_tags(version.tags)):
                    plan.failed.add(f"{self._name}/{found.key}", why)
                sizes.retagged += not why

    def _keeps_surplus_object(self, found: ComparedKey) -> bool:
        return any(not one.marker for one in self._split_surplus(found)[1])

    def _removes_null_marker(self, found: ComparedKey) -> bool:
        return bool(select_null_markers((*self._split_surplus(found)[0], *self._select_replaced_null_markers(found))))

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
            report.omitted += omitted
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

        def create(headers: dict[str, str]) -> None:
            """Name the region in which the target expects the bucket. Its first response may correct that region."""
            region = self._target.region_of(self._name)
            location = [xml.element("LocationConstraint", region)]
            body = b"" if region == DEFAULT_REGION else xml.document("CreateBucketConfiguration", location)
            try:
                self._target.send_bytes("PUT", s3_path(self._name), body, {}, headers).body()
            except Refused as error:
                if "LocationConstraint" not in error.code or self._target.region_of(self._name) == region:
                    raise
                create(headers)

        try:
            if self._wanted.has_lock:
                with suppress_refused("NotImplemented", "InvalidArgument"):  # the settings later report the lack
                    create({"x-amz-bucket-object-lock-enabled": "true"})
                    return
            create({})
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
            self._report.add_note(_NEW_IDS_MESSAGE if self._context.store == "plain" else f"{name}: {_NEW_IDS_MESSAGE}")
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
                if why := self._why_key_stays(found):
                    report.add_conflict(name, why)
                elif found.obstacle:
                    report.add_failed_item(name, found.obstacle)
                elif is_open and _sends_older_version(found):
                    report.add_failed_item(name, _OLDER_VERSIONS_MESSAGE)
                elif difference.missing:
                    prepare()
                    sender = replace(keys, placement=found.placement)
                    self._workers.submit(partial(sender.send_missing_versions, found.key, difference))

    def _count_objects(self, comparison: BucketComparison) -> tuple[ObjectCounts, int, str | None]:
        """Compare both stores again. Return the counts, the number of versions that the target cannot have, and a key
        under which the target has content that this cluster does not serve, if there is one."""
        counts, omitted, foreign_key = ObjectCounts(), 0, None
        for found in comparison:
            difference, name = found.difference, f"{self._name}/{found.key}"
            counts.add(ObjectCounts(len(found.source), len(difference.pairs), len(difference.surplus)))
            omitted += len(difference.omitted)
            self._record_pairs(found)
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
            exposure.serves_anonymous_reads(self._target, self._name) or self._describe_exposed_listing(here)
        ):
            raise Refused(
                "PublicAtTarget",
                "the target answers requests for this bucket without a key, although no setting of the bucket allows "
                "that, so nothing was sent; revoke anonymous access at the target",
            )

    def _describe_exposed_listing(self, here: Inventory) -> str:
        is_versioned = here.versioned or self._wanted.may_have_versions
        return exposure.describe_exposed_listing(self._source, self._target, self._name, is_versioned=is_versioned)

    def _describe_open_bucket(self, titles: list[str]) -> str:
        what = "the objects"
        if self._wanted.is_public_here:
            what = "older versions, or the list of them," if self._wanted.may_have_versions else "additional objects"
        verb = "could" if self._wanted.is_public_here else "would"
        why = self._consent.why_not_replace(is_own=False)
        return f"{' and '.join(titles)} at the target {verb} make {what} public, so no objects are sent: {why}"

    def _close_for_older_versions(self, comparison: BucketComparison) -> bool:
        """Close the target's bucket if it gets an older version, which is briefly the current object there. Return
        whether the bucket was closed. A bucket that could not be opened again stays open."""
        is_needed = False
        for found in comparison if comparison.placement == "versions" else ():
            if self._keeps_surplus_object(found):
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
        listing = self._describe_exposed_listing(here)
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


def _sends_older_version(found: ComparedKey) -> bool:
    return any(not one.marker and one != found.source[-1] for one in found.difference.missing)
