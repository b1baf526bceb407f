"""Plans and runs an export. This module prints nothing.

An export first revokes access at the target (users, keys and public access), and then removes the buckets that this
cluster does not have. In each bucket it then removes versions, sends versions, compares both stores again, and applies
the settings. It creates the users last. Each step finds its work by comparing the stores, so running an export again
resumes an interrupted export.
"""

import contextlib
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import cache, partial

from api.client.endpoint import ConnectionSettings
from api.client.s3 import s3_path
from api.client.s3_writes import why_original_headers_unsupported
from api.migration.exporting.difference import (
    KeyDifference,
    compare_key_versions,
    has_same_id_and_date,
    to_minio_version_id,
)
from api.migration.exporting.encryption import TargetEncryption
from api.migration.exporting.identities import ClusterIdentities, plan_identities
from api.migration.exporting.keys import ObjectKeyExporter
from api.migration.exporting.settings import BucketSettingsExporter
from api.migration.exporting.stores import ClusterClient, TargetClient, TargetKind, reword_message_for_export
from api.migration.exporting.takeover_losses import ItemsNotTakenOver
from api.migration.exporting.users import MinioUserSync
from api.migration.importing.alignment import copy_record_id, lost_features_record_id
from api.migration.importing.behaviour import drops_leading_slashes
from api.migration.importing.buckets import LOST_IDS_FEATURE, is_fatal_for_import, merge_listings
from api.migration.importing.inventory import UNLISTED_VERSION_ID, Inventory
from api.migration.importing.listing import NULL, Versions, head_version, is_minio, list_buckets
from api.migration.importing.record import ImportRecord
from api.migration.importing.report import ObjectCounts, Report, ReportedItems, SourceTotals, show_progress
from api.migration.importing.run import JOBS_DEFAULT, BucketSizes
from api.migration.importing.settings import Versioning, get_versioning, set_versioning
from api.migration.importing.source import BucketEndpoint
from api.migration.importing.source_settings import SETTINGS, has_object_acls
from api.migration.importing.workers import Workers
from api.protocols.s3.auth.signer import DEFAULT_REGION
from api.protocols.s3.protocol import xml
from cluster.errors import Refused, TrilithError
from cluster.text import plural

_USERS_NEED_HOST_MESSAGE = (
    "users, groups, policies and keys were not exported, and the target keeps its own. To export them, "
    "run the export on a host of the cluster, because secret keys cannot be read over the network"
)
_USERS_NEED_ALL_BUCKETS_MESSAGE = (
    "users, groups, policies and keys are exported only if you do not specify any buckets; the target keeps its own"
)
_USERS_NEED_MINIO_MESSAGE = (
    "users and access keys are exported only to MinIO; to copy them to another Trilith cluster, "
    "see `trilith export --help`"
)
_SSE_C_MESSAGE = "a version of this object is encrypted with a client's key (SSE-C), so only that client can copy it"
_WEAKER_DENY_MESSAGE = (
    "it is exported unchanged, but MinIO does not apply its Deny statements to object attributes or to version listings"
)
_INEFFECTIVE_DENY_MESSAGE = (
    "the Deny statements in the bucket policy do not apply to MinIO's users unless you export the users too"
)
_NEW_IDS_MESSAGE = "the target assigns new ids and dates to the exported versions"


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """The options of an export.

    * `buckets` limits the export to these buckets. The users are then not exported.
    * `deletes` removes from the target whatever this cluster does not have.
    * `allows_plain` sends encrypted objects unencrypted if the target cannot encrypt.
    * `identities` reads the users. It is None unless the export runs on a host of the cluster.
    """

    buckets: Sequence[str] = ()
    deletes: bool = False
    allows_plain: bool = False
    jobs: int = JOBS_DEFAULT
    region: str = DEFAULT_REGION
    identities: Callable[[], ClusterIdentities] | None = None


@dataclass(slots=True)
class BucketPlan(BucketSizes):
    """What an export of one bucket would do.

    `objects` and `bytes` count what is still to be sent. `surplus` counts the versions that exist only at the target.
    `retagged` counts the otherwise equal versions whose tags differ in the listings.
    """

    equal: int = 0
    retagged: int = 0
    surplus: int = 0


@dataclass(slots=True)
class Plan:
    """What an export would do.

    * `surplus_versions` lists the versions that exist only at the target, and `surplus` everything else that exists
      only there.
    * `changed` lists the users, groups, policies and keys to create or replace.
    * `left_out` lists what the target does not support.
    * `failed` lists what cannot be compared or sent.
    """

    buckets: list[BucketPlan] = field(default_factory=list)
    surplus_versions: ReportedItems = field(default_factory=ReportedItems)
    surplus: ReportedItems = field(default_factory=ReportedItems)
    changed: list[str] = field(default_factory=list)
    left_out: list[str] = field(default_factory=list)
    failed: ReportedItems = field(default_factory=ReportedItems)


class Export(contextlib.ExitStack):
    """An export, with its clients and its record of copied versions.

    The methods raise Refused (NoSuchBucket) if a requested bucket does not exist, Refused (NotRoot) if the target's key
    is not its root key, and the errors for which `is_fatal_for_import` is true.
    """

    def __init__(self, cluster: ConnectionSettings, target: ConnectionSettings, options: Options) -> None:
        """Connect to both stores, and open the file that records the copied versions.

        Raises Refused (SameStore) if the target is this cluster, Refused (ImportRunning) if another process has locked
        that file, and the errors of both stores.
        """
        super().__init__()
        if cluster.endpoint == target.endpoint:
            raise Refused(
                "SameStore", f"the target {target.endpoint} is this cluster itself; specify the URL of another store"
            )
        bucket_endpoints: dict[str, BucketEndpoint] = {}
        self._options, self._seed, self.report = options, cluster.secret_key, Report()
        self._connect_source = partial(ClusterClient, cluster)
        self._connect_target = partial(TargetClient, target, options.region, bucket_endpoints)
        self.users: MinioUserSync | None = None
        with contextlib.ExitStack() as stack:
            self._source = stack.enter_context(self._connect_source())
            self._target = stack.enter_context(self._connect_target())
            self._target_buckets = () if options.buckets else tuple(list_buckets(self._target))
            self._is_minio = any(is_minio(self._target, name) for name in ("", *options.buckets[:1]))
            self._record = stack.enter_context(ImportRecord(f"{cluster.endpoint} for an export", target.endpoint))
            self.push(stack.pop_all())

    @property
    def target_matches_cluster(self) -> bool:
        """Whether `run` left the target with everything that this cluster has, and nothing else."""
        return self.report.is_complete and not self.report.not_copied and not self.report.count.surplus

    def plan(self) -> Plan:
        """Compare both stores and return what an export would do, without changing anything."""
        plan = Plan()
        self._read_cluster_users_and_buckets()
        if (users := self._plan_user_sync(plan.left_out, [])) is not None:
            plan.changed = [f"{kind} {name}" for kind, name in users.changed_items()]
            plan.left_out += users.lost
            for kind, name in users.target_only_items():
                plan.surplus.add(f"{kind} {name}", "not in this cluster")
        for name in self._target_only_buckets():
            with self._record_bucket_error(name, plan.failed), Inventory(self._target, name) as there:
                plan.surplus.add(f"bucket {name}", f"with {plural(sum(len(one) for _, one in there), 'version')}")
        for name in self._bucket_names:
            with self._record_bucket_error(name, plan.failed):
                self._plan_bucket(name, plan)
        self._source.close()  # a confirmation prompt may follow, during which the connections would sit idle
        self._target.close()
        return plan

    def run(self, show: Callable[[str], None] | None = None, every_s: float = 60.0) -> None:
        """Run the export, and fill `report`. `show` is called with a progress line every `every_s` seconds."""
        report = self.report
        self._read_cluster_users_and_buckets()
        self._workers = Workers(self._options.jobs, self._connect_source, self._connect_target)
        with contextlib.ExitStack() as stack:
            stack.callback(self._workers.close)
            if show is not None:
                stack.enter_context(show_progress(report, SourceTotals(), show, every_s))
            self.users = self._plan_user_sync(report.settings, report.differences)
            if self.users is not None:
                self.users.remove_outdated_iam_items()
            for name in self._bucket_names:
                with self._record_bucket_error(name, report.failed):
                    if get_versioning(self._target, name) is not None:
                        self._bucket_settings(name).revoke_public_access()
            for name in self._target_only_buckets():
                with self._record_bucket_error(name, report.failed):
                    self._remove_bucket(name)
            for name in (name for name in self._bucket_names if name not in report.failed.first):
                with self._record_bucket_error(name, report.failed):
                    self._export_bucket(name)
            if self.users is not None:
                self.users.create_missing_iam_items()
                report.settings += self.users.lost

    def _read_cluster_users_and_buckets(self) -> None:
        """Read this cluster's users and the names of the buckets to export.

        Reading the users can switch this process to the system account that owns the cluster, so the file that records
        the copied versions must be opened before this call.
        """
        self._identities = self._options.identities() if self._options.identities else None
        for name in self._options.buckets:
            if get_versioning(self._source, name) is None:
                raise Refused("NoSuchBucket", f"this cluster has no bucket {name!r}")
        of_all_accounts = self._identities.declaration.bucket if self._identities else ()
        self._bucket_names = self._options.buckets or sorted({*list_buckets(self._source), *of_all_accounts})

    def _target_only_buckets(self) -> list[str]:
        """Return the buckets that exist only at the target. Each candidate is checked individually, because this
        cluster may have buckets that the access key cannot list."""
        found = []
        for name in (name for name in self._target_buckets if name not in self._bucket_names):
            try:
                found += [name] if get_versioning(self._source, name) is None else []
            except Refused as error:
                found += [name] if error.code == "InvalidBucketName" else []
        return found

    def _plan_user_sync(self, left_out: list[str], notes: list[str]) -> MinioUserSync | None:
        if not self._is_minio or self._options.buckets:
            notes.append(_USERS_NEED_ALL_BUCKETS_MESSAGE if self._is_minio else _USERS_NEED_MINIO_MESSAGE)
        elif self._identities is None:
            left_out.append(_USERS_NEED_HOST_MESSAGE)
        else:
            plan = plan_identities(self._identities.declaration, self._target.access_key, self._seed)
            notes += (f"policy {name}: {_WEAKER_DENY_MESSAGE}" for name in plan.denying)
            return MinioUserSync(self._target, plan, deletes=self._options.deletes)
        return None

    @contextlib.contextmanager
    def _record_bucket_error(self, name: str, failed: ReportedItems) -> Iterator[None]:
        """Catch an error that affects only the bucket `name`, and add it to `failed`."""
        try:
            yield
        except TrilithError as error:
            if is_fatal_for_import(error):
                raise
            self._source.close()  # the connection may have an unread response
            self._target.close()
            failed.add(name, f"{error.code}: {error.message}")

    def _bucket_settings(self, name: str) -> BucketSettingsExporter:
        return BucketSettingsExporter(
            self._source, self._target, self._record, name, is_minio=self._is_minio, deletes=self._options.deletes
        )

    def _detect_target_kind(self, name: str) -> TargetKind:
        return (
            "minio"
            if self._is_minio
            else "plain"
            if why_original_headers_unsupported(self._target, name)
            else "trilith"
        )

    def _compare_keys(
        self, here: Inventory, kind: TargetKind | None
    ) -> Iterator[tuple[str, KeyDifference, dict[str, str]]]:
        """Yield each key of either store, with its differences and its entries in the record of earlier exports. `kind`
        is None if the bucket does not exist at the target yet."""
        name = here.bucket
        if here.is_partial or here.hides_versions:
            raise Refused(
                "AccessDenied", "the access key for this cluster is not allowed to list the bucket's versions"
            )
        with contextlib.ExitStack() as stack:
            there = stack.enter_context(Inventory(self._target, name)) if kind else None
            if there is not None and there.is_partial:
                notes = (note.replace("the source", "the target") for note in there.notes)
                self.report.settings += [note for note in notes if note not in self.report.settings]
            copies = self._record.scan(name)
            for key, source, target in merge_listings(iter(here), iter(there or ())):
                found = target
                if (
                    kind == "minio"
                    and there is not None
                    and there.versioned
                    and _is_missing_from_version_listing(key, target, there)
                ):
                    found = self._head_unlisted_versions(name, key, source)
                known = copies(key) if found else {}
                yield key, compare_key_versions(source, found, known, kind or "plain", versioned=here.versioned), known

    def _head_unlisted_versions(self, name: str, key: str, source: Versions) -> Versions:
        """Use HEAD requests to find the copies of the `source` versions, and the current version, of a key that MinIO
        does not list."""
        found = [
            head_version(self._target, name, key, id_)
            for id_ in (*(to_minio_version_id(one.version_id) for one in source), None)
        ]
        return tuple({one.version_id: one for one in found if one is not None}.values())

    def _plan_bucket(self, name: str, plan: Plan) -> None:
        sizes, settings = BucketPlan(name), self._bucket_settings(name)
        exists = get_versioning(self._target, name) is not None
        plan.left_out += (f"{name}: {reword_message_for_export(line)}" for line in settings.left_out)
        for setting in settings.target_only_settings() if exists else ():
            plan.surplus.add(f"{SETTINGS[setting].title} of {name}", "not in this cluster")
        if exists and settings.has_lock and self._options.deletes:
            plan.surplus.add(
                f"legal holds and governance retentions in {name}", "only where they are stronger than in this cluster"
            )
        with Inventory(self._source, name) as here:
            for key, found, _ in self._compare_keys(here, self._detect_target_kind(name) if exists else None):
                sizes.equal += len(found.pairs)
                tags = ((version.tags, copy.tags) for version, copy in found.pairs)
                sizes.retagged += sum(None not in pair and pair[0] != pair[1] for pair in tags)
                sizes.surplus += len(found.surplus) + found.is_conflict
                for version in found.missing:
                    sizes.add(version.size)
                for copy in found.surplus:
                    plan.surplus_versions.add(
                        f"{name}/{key} version {copy.version_id}", f"last modified {copy.modified}"
                    )
                if found.is_conflict:
                    plan.surplus_versions.add(
                        f"{name}/{key}", "the target's object is newer than the object in this cluster"
                    )
                if found.withheld:
                    plan.failed.add(f"{name}/{key}", _SSE_C_MESSAGE)
        plan.buckets.append(sizes)

    def _make_key_sender(
        self, name: str, kind: TargetKind, *, versioned: bool, has_lock: bool, has_acls: bool
    ) -> ObjectKeyExporter:
        known = self._identities if kind == "minio" else None
        return ObjectKeyExporter(
            name,
            kind,
            self._record,
            self.report,
            TargetEncryption(name, known.restricted_keys if known else (), allows_plain=self._options.allows_plain),
            versioned=versioned,
            has_lock=has_lock,
            has_acls=has_acls,
            deletes=self._options.deletes,
            losses=known.losses if known else ItemsNotTakenOver(),
        )

    @contextlib.contextmanager
    def _wait_for_jobs_on_exit(self) -> Iterator[None]:
        """On exit, wait for the worker jobs that were submitted inside the `with` block."""
        try:
            yield
            self._workers.wait()
        except TrilithError:
            self._workers.reset()
            raise

    def _remove_bucket(self, name: str) -> None:
        if not self._options.deletes:
            self.report.settings.append(f"{name}: this bucket exists only at the target; pass --delete to remove it")
            return
        with contextlib.suppress(Refused):  # the bucket must not stay public if locked versions prevent its removal
            self._target.call("DELETE", s3_path(name), query={"policy": ""}).body()
        with Inventory(self._target, name) as there, self._wait_for_jobs_on_exit():
            sender = self._make_key_sender(
                name, self._detect_target_kind(name), versioned=there.versioned, has_lock=False, has_acls=False
            )
            for _, versions in there:
                self._workers.submit(partial(sender.remove, versions))
        self._target.call("DELETE", s3_path(name)).body()
        self._record.forget_bucket(name)

    def _create_bucket(self, name: str, *, has_lock: bool) -> None:
        """Create a bucket at the target. Object lock is requested at creation, because MinIO cannot enable it later."""
        self._record.forget_bucket(name)
        region = [xml.element("LocationConstraint", self._options.region)]
        body = b"" if self._options.region == DEFAULT_REGION else xml.document("CreateBucketConfiguration", region)
        headers = {"x-amz-bucket-object-lock-enabled": "true"} if has_lock else {}
        self._target.send_bytes("PUT", s3_path(name), body, {}, headers).body()

    def _export_bucket(self, name: str) -> None:
        settings, report = self._bucket_settings(name), self.report
        if get_versioning(self._target, name) is None:
            self._create_bucket(name, has_lock=settings.has_lock)
        kind = self._detect_target_kind(name)
        if kind == "minio" and self.users is None and settings.denies_users:
            report.settings.append(f"{name}: {_INEFFECTIVE_DENY_MESSAGE}")
        if kind == "plain" and _NEW_IDS_MESSAGE not in report.differences:
            report.differences.append(_NEW_IDS_MESSAGE)
        with Inventory(self._source, name) as here:
            state = here.state
            if not state and get_versioning(self._target, name):
                report.settings.append(
                    f"{name}: versioning: the target's bucket has versioning, which can be suspended but not turned off"
                )
                state = "Suspended"
            self._set_target_versioning(name, state)
            has_lock, has_acls = settings.enable_object_lock_at_target(), has_object_acls(self._source, name)
            sender = self._make_key_sender(name, kind, versioned=here.versioned, has_lock=has_lock, has_acls=has_acls)
            if self._options.deletes or (kind == "minio" and here.versioned):
                self._remove_target_only_versions(here, sender)
            self._send_missing_versions(here, sender, settings)
            self._set_target_versioning(name, state)
        foreign_key = self._count_objects_after_export(name, kind)
        lines = [*settings.copy(name, lambda: foreign_key), *settings.copy_inventory_configurations()]
        report.settings += map(reword_message_for_export, lines)

    def _set_target_versioning(self, name: str, state: Versioning) -> None:
        if state and get_versioning(self._target, name) != state:
            set_versioning(self._target, name, state)

    def _remove_target_only_versions(self, here: Inventory, sender: ObjectKeyExporter) -> None:
        """Remove the versions that exist only at the target, if the export deletes.

        Newer MinIO releases delete a delete marker with the id `null` only while versioning is suspended. So this step
        also removes such a marker if a version is going to replace it.
        """
        suspend = cache(partial(self._set_target_versioning, here.bucket, "Suspended"))
        with self._wait_for_jobs_on_exit():
            for _, found, _ in self._compare_keys(here, sender.kind):
                copies = found.surplus if self._options.deletes else ()
                if sender.kind == "minio":
                    copies += tuple(one for one in found.replaced.values() if one.marker and one.version_id == NULL)
                    if any(one.marker and one.version_id == NULL for one in copies):
                        suspend()
                if copies:
                    self._workers.submit(partial(sender.remove, copies))

    def _send_missing_versions(
        self, here: Inventory, sender: ObjectKeyExporter, settings: BucketSettingsExporter
    ) -> None:
        name, report = here.bucket, self.report
        drops_slashes = cache(partial(drops_leading_slashes, self._target, name))

        @cache
        def prepare() -> None:
            if here.versioned:  # enabling versioning also clears MinIO's list of unversioned prefixes
                set_versioning(self._target, name, "Enabled")
            settings.pause_default_retention()

        with self._wait_for_jobs_on_exit():
            for key, found, _ in self._compare_keys(here, sender.kind):
                report.equal += len(found.pairs)
                report.equal_bytes += sum(version.size for version, _ in found.pairs)
                for version, copy in found.pairs:
                    tags = version.tags is None or version.tags != copy.tags
                    if not version.marker and (tags or sender.has_lock):
                        self._workers.submit(partial(sender.update_tags_and_lock, version, copy, tags=tags))
                if found.withheld:
                    report.add_failed_item(f"{name}/{key}", _SSE_C_MESSAGE)
                if found.is_conflict and not self._options.deletes:
                    report.add_conflict(
                        f"{name}/{key}", "the target has a newer object with this key; pass --delete to replace it"
                    )
                elif found.missing and key.startswith("/") and drops_slashes():
                    report.add_failed_item(f"{name}/{key}", "the target does not support keys with a leading slash")
                elif found.missing:
                    prepare()
                    self._workers.submit(partial(sender.send_missing_versions, key, found))

    def _count_objects_after_export(self, name: str, kind: TargetKind) -> str | None:
        """List both stores again, and add the final counts to the report. Return a key whose content exists only at the
        target, if there is one."""
        report, foreign_key = self.report, None
        with Inventory(self._source, name) as here:
            for key, found, known in self._compare_keys(here, kind):
                copied_count = len(found.pairs)
                report.count.add(
                    ObjectCounts(
                        copied_count + len(found.missing) + len(found.withheld), copied_count, len(found.surplus)
                    )
                )
                for version, copy in found.pairs:
                    lost = known.get(
                        lost_features_record_id(copy_record_id(copy.version_id, copy.etag)), ""
                    ).splitlines()
                    lost += [LOST_IDS_FEATURE] if kind != "plain" and not has_same_id_and_date(version, copy) else []
                    report.count.add(ObjectCounts(altered=bool(lost), lost=dict.fromkeys(lost, 1)))
                if found.missing and f"{name}/{key}" not in report.conflicts.first:
                    report.add_failed_item(
                        f"{name}/{key}",
                        "the object still differs at the target after the export; a client may have changed it",
                    )
                if any(not one.marker for one in (*found.surplus, *found.replaced.values())):
                    foreign_key = foreign_key or key
        return foreign_key


def _is_missing_from_version_listing(key: str, listed: Versions, inventory: Inventory) -> bool:
    return listed[0].version_id == UNLISTED_VERSION_ID if listed else inventory.is_key_hidden_by_minio(key)
