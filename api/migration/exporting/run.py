"""Plans and runs an export. This module prints nothing.

The target belongs to somebody, and has data, protections and semantics of its own. So an export keeps four rules:

1. It deletes or replaces only what it can show that this cluster once had (`provenance`), or what lies in a bucket that
   the owner names for that. It spares the registered targets of this cluster, lifts a lock only with an option of its
   own, and never relies on the target to refuse a deletion.
2. It never weakens a protection at the target, unless the plan names that change and the owner has agreed
   (`options.Consent`).
3. It makes nothing public that needs a key in this cluster. In a store whose policy semantics it does not know, it
   opens a bucket only if all of that bucket is public here. It verifies the result with anonymous requests
   (`exposure`).
4. It adapts to the target (`features`), and goes on after a key or a bucket that fails. Its count covers every bucket,
   and a second run sends nothing.

An export first revokes outdated access at the target, and removes the buckets that this cluster has removed. It then
exports each bucket (`bucket`), and creates the users last. Each step finds its work by comparing the stores, so running
an export again resumes an interrupted export.
"""

import contextlib
from collections.abc import Callable, Collection, Iterator, Mapping
from functools import partial

from api.client.s3 import S3Client, s3_path
from api.migration.exporting.bucket import BucketExport
from api.migration.exporting.features import get_target_versioning
from api.migration.exporting.identities import ClusterIdentities, plan_identities
from api.migration.exporting.options import Consent, Options
from api.migration.exporting.provenance import Provenance, open_import_records
from api.migration.exporting.removal import BucketRemoval
from api.migration.exporting.results import ExportReport, Plan
from api.migration.exporting.stores import ClusterClient, TargetClient, TargetKind, identify_store, may_be_same_server
from api.migration.exporting.target_bucket import ExportContext
from api.migration.exporting.users import MinioUserSync
from api.migration.importing.buckets import is_fatal_for_import
from api.migration.importing.listing import is_minio, list_buckets
from api.migration.importing.record import ImportRecord
from api.migration.importing.report import ReportedItems, SourceTotals, show_progress
from api.migration.importing.settings import get_versioning
from api.migration.importing.source import BucketEndpoint
from api.migration.importing.workers import Workers
from cluster.errors import Refused, TrilithError
from trilith._client.http import http_status_of
from trilith._client.settings import ConnectionSettings

_USERS_NEED_HOST_MESSAGE = (
    "users, groups, policies and keys were not exported, and the target keeps its own. To export them, "
    "run the export on a host of the cluster, because secret keys cannot be read over the network"
)
_USERS_NEED_ALL_BUCKETS_MESSAGE = (
    "users, groups, policies and keys are exported only if you do not specify any buckets; the target keeps its own"
)
_USERS_NEED_SAME_NAMES_MESSAGE = (
    "users, groups, policies and keys were not exported, because their policies refer to the buckets' old names"
)
_USERS_NEED_MINIO_MESSAGE = (
    "users and access keys are exported only to MinIO; to copy them to another Trilith cluster, "
    "see `trilith export --help`"
)
_TARGETS_UNKNOWN_MESSAGE = (
    "the bucket may be a replication target of this cluster; to rule that out, the export needs the operator port "
    "and the permission trilith:ReadTargets"
)
_DENIED_ADVICE = "; the key needs all permissions on the bucket. If another owner has taken its name, pass --rename"
_WEAKER_DENY_MESSAGE = (
    "it is exported unchanged, but MinIO does not apply its Deny statements to object attributes or to version listings"
)


class Export(contextlib.ExitStack):
    """An export, with its clients and its record of copied versions. Buckets are reported by their names at the target.

    `plan` and `run` raise Refused (NotRoot) if the target's key is not MinIO's root key, and any error of a store that
    would affect all buckets.
    """

    def __init__(self, cluster: ConnectionSettings, target: ConnectionSettings, options: Options) -> None:
        """Connect to both stores, open the file that records the copied versions, and check the options.

        Raises Refused if the target is this cluster (SameStore), if another process has locked that file
        (ImportRunning), if a requested bucket does not exist (NoSuchBucket), if two buckets would get the same name
        (InvalidArgument), or if the named buckets must not be made equal (RegisteredTarget, EmptyCluster). Raises the
        errors of both stores.
        """
        super().__init__()
        self._options, self._seed, self.report = options, cluster.secret_key, ExportReport()
        self._confirmed: Collection[str] | None = None
        self._registered: dict[str, str] = {}
        self._suspicions: dict[str, str] = {}
        self._general_suspicion = ""
        self.users: MinioUserSync | None = None
        bucket_endpoints: dict[str, BucketEndpoint] = {}
        connect_source = partial(ClusterClient, cluster, {new: old for old, new in options.new_names.items()})
        connect_target = partial(TargetClient, target, options.region, bucket_endpoints)
        with contextlib.ExitStack() as stack:
            self._cluster = stack.enter_context(ClusterClient(cluster, {}))
            self._source, self._target = stack.enter_context(connect_source()), stack.enter_context(connect_target())
            ours, theirs = identify_store(self._cluster), identify_store(self._target)
            if cluster.endpoint == target.endpoint or (ours.id and ours.id == theirs.id):
                raise Refused(
                    "SameStore",
                    f"the target {target.endpoint} is this cluster itself; specify the URL of another store",
                )
            if options.deletes and not ours.id:
                raise Refused("NoClusterId", f"{cluster.endpoint} does not report a cluster id, which --delete needs")
            self._target_buckets = () if options.buckets else tuple(list_buckets(self._target))
            first = [options.new_names.get(name, name) for name in options.buckets[:1]]
            self._store: TargetKind = "trilith" if theirs.is_trilith else "plain"
            if not theirs.is_trilith and any(is_minio(self._target, name) for name in ("", *first)):
                self._store = "minio"
            self._target.shows_settings_late = self._store == "plain"
            name = f"{ours.id or cluster.endpoint} for an export"
            record = stack.enter_context(ImportRecord(name, target.endpoint))
            imports = open_import_records(stack, (target.endpoint, f"MinIO {theirs.id}"), cluster.endpoint, ours.id)
            self._find_registered_buckets(target.endpoint)
            # Reading the users can switch this process to the account that owns the cluster, so the records come first.
            self._identities: ClusterIdentities | None = options.identities() if options.identities else None
            takeover = self._identities.takeover if self._identities else None
            is_taken_over = takeover is not None and theirs.id == takeover.volume.layout.deployment_id
            self._provenance = Provenance(self._target, record, imports, takeover if is_taken_over else None)
            self._names_here = self._read_bucket_names()
            self._require_objects_if_foreign_data_is_deleted()
            self._workers = Workers(options.jobs, connect_source, connect_target)
            stack.callback(self._workers.close)
            self.push(stack.pop_all())

    @property
    def target_matches_cluster(self) -> bool:
        """Whether `run` left the target with everything that this cluster has, and nothing else."""
        return self.report.is_complete and not self.report.not_copied and not self.report.count.surplus

    @property
    def is_target_unknown(self) -> bool:
        """Whether the target is neither MinIO nor Trilith, so that only a run finds out which features it has."""
        return self._store == "plain"

    def plan(self) -> Plan:
        """Compare both stores and return what an export would do, without changing anything. A later `run` weakens
        only the protections that this plan lists."""
        plan = Plan()
        if (users := self._plan_user_sync(plan.left_out, [])) is not None:
            plan.changed = [f"{kind} {name}" for kind, name in users.changed_items()]
            plan.left_out += users.lost
            surplus = users.target_only_items()
            for kind, name in (one for one in surplus if one not in users.untouched or not self._options.deletes):
                plan.surplus.add(f"{kind} {name}", "not in this cluster")
            for (kind, name), why in users.untouched.items():
                if (kind, name) not in surplus:
                    plan.left_out.append(f"{kind} {name}: {why}")
                elif self._options.deletes:
                    plan.kept.add(f"{kind} {name}", why)
        context = self._make_context(exports_users=users is not None, is_dry_run=True)
        for name in self._find_target_only_buckets(plan.left_out):
            with self._record_bucket_error(name, plan.failed):
                BucketRemoval(context, self._consent(name)).add_to_plan(plan)
        for name, name_here in self._names_here.items():
            with self._record_bucket_error(name, plan.failed):
                BucketExport(context, self._consent(name), name_here).add_to_plan(plan)
        self._confirmed = plan.weakened.keys()
        self._close_connections()  # a confirmation prompt may follow, during which the connections would sit idle
        return plan

    def run(self, show: Callable[[str], None] | None = None, every_s: float = 60.0) -> None:
        """Run the export, and fill `report`. `show` is called with a progress line every `every_s` seconds."""
        report = self.report
        with show_progress(report, SourceTotals(), show, every_s) if show else contextlib.nullcontext():
            if self._confirmed is not None:  # the cluster may have changed while the owner read the plan
                self._identities = self._options.identities() if self._options.identities else None
                self._names_here = self._read_bucket_names()
            self.users = self._plan_user_sync(report.settings, report.differences)
            if self.users is not None:
                self.users.remove_outdated_iam_items()
            context = self._make_context(exports_users=self.users is not None, is_dry_run=False)
            for name, name_here in self._names_here.items():
                with self._record_bucket_error(name, ReportedItems()):  # the export of the bucket reports the error
                    BucketExport(context, self._consent(name), name_here).revoke_outdated_grants()
            for name in self._find_target_only_buckets(report.settings):
                with self._record_bucket_error(name, report.failed):
                    BucketRemoval(context, self._consent(name)).run()
            self._export_buckets(context)
            if self.users is not None:
                self.users.create_missing_iam_items()
                report.settings += self.users.lost

    def _export_buckets(self, context: ExportContext) -> None:
        exported = {}
        for name, name_here in self._names_here.items():
            bucket = BucketExport(context, self._consent(name), name_here)
            with self._record_bucket_error(name, self.report.failed):
                bucket.run()
                exported[name] = bucket
            with self._record_bucket_error(name, self.report.failed):
                bucket.count_after_failure()
        for name, bucket in exported.items():
            with self._record_bucket_error(name, self.report.failed):
                bucket.copy_inventory_configurations()

    def _read_bucket_names(self) -> dict[str, str]:
        """Return the name in this cluster of each bucket to export, by its name at the target."""
        options = self._options
        for name in (*options.buckets, *options.new_names):
            if get_versioning(self._cluster, name) is None:
                raise Refused("NoSuchBucket", f"this cluster has no bucket {name!r}")
        of_all_accounts = self._identities.declaration.bucket if self._identities else ()
        found: dict[str, str] = {}
        for name in options.buckets or sorted({*list_buckets(self._cluster), *of_all_accounts}):
            if (other := found.setdefault(new := options.new_names.get(name, name), name)) != name:
                raise Refused("InvalidArgument", f"the buckets {other} and {name} would both be exported to {new}")
        return found

    def _find_registered_buckets(self, endpoint: str) -> None:
        """Record which of the target's buckets belong to a registered target, and which may.

        A store can have several URLs, so `--delete` spares each bucket with the name of a registered one.

        A bucket that the owner wants to make equal must not even have such a name, and the registered targets must be
        readable. Raises Refused (RegisteredTarget) otherwise.
        """
        registered: Mapping[str, str] = {}
        try:
            registered = self._options.registered_targets()
        except TrilithError as error:
            if self._options.equal_buckets:
                message = f"--make-equal must spare the targets of this cluster, which cannot be read: {error.message}"
                raise Refused("RegisteredTarget", message) from error
            if self._options.deletes:
                self.report.add_note(f"the targets of this cluster cannot be read: {error.message}")
                if any(
                    _may_replicate(self._cluster, one) for one in self._options.buckets or list_buckets(self._cluster)
                ):
                    self._general_suspicion = _TARGETS_UNKNOWN_MESSAGE
        for name, url in ((name, url) for name, url in registered.items() if url.startswith("s3+")):
            server, _, bucket = url.removeprefix("s3+").rpartition("/")
            if bucket in self._options.equal_buckets:
                raise Refused(
                    "RegisteredTarget",
                    f"the bucket {bucket} may be this cluster's target {name} ({url}), which can hold backups or "
                    f"replicas; leave out --make-equal {bucket}, or first run `trilith target remove {name}`",
                )
            if may_be_same_server(server, endpoint):
                self._registered[bucket] = name
            self._suspicions[bucket] = (
                f"the bucket may be this cluster's target {name} ({url}); to apply --delete to it, "
                f"first run `trilith target remove {name}`"
            )

    def _require_objects_if_foreign_data_is_deleted(self) -> None:
        """Check that a cluster that replaces foreign data is not empty, as it is if its volume was not mounted. Raises
        Refused (EmptyCluster) otherwise."""
        if not (self._options.equal_buckets or self._options.equal_users):
            return
        for name in (*self._names_here.values(), *list_buckets(self._cluster)):
            page = self._cluster.get_xml(s3_path(name), {"versions": "", "max-keys": "1"})
            if page.all("Version") or page.all("DeleteMarker"):
                return
        raise Refused(
            "EmptyCluster",
            "this cluster has no objects, so making the target equal would empty it; check that the cluster runs on "
            "its usual folders",
        )

    def _find_target_only_buckets(self, left_out: list[str]) -> Iterator[str]:
        """Yield the buckets that exist only at the target. Each candidate is checked individually, because this
        cluster may have buckets that the access key cannot list.

        A bucket that holds an earlier export of an existing bucket under another name is only added to `left_out`.
        """
        for name in (name for name in self._target_buckets if name not in self._names_here):
            origin = self._provenance.exported_from(name) or name
            if not _has_bucket(self._cluster, origin):
                yield name
            elif origin != name or name in self._options.new_names:
                left_out.append(f"{name}: this bucket is not updated, because {origin} is exported under another name")

    def _plan_user_sync(self, left_out: list[str], notes: list[str]) -> MinioUserSync | None:
        if self._store != "minio" or self._options.buckets:
            notes.append(_USERS_NEED_ALL_BUCKETS_MESSAGE if self._store == "minio" else _USERS_NEED_MINIO_MESSAGE)
        elif self._identities is None or self._options.new_names:
            left_out.append(_USERS_NEED_SAME_NAMES_MESSAGE if self._identities else _USERS_NEED_HOST_MESSAGE)
        else:
            shared = (name for name in self._target_buckets if name in self._names_here)
            versioned = {name for name in shared if get_target_versioning(self._target, name)}
            plan = plan_identities(self._identities.declaration, self._target.access_key, self._seed, versioned)
            notes += (f"policy {name}: {_WEAKER_DENY_MESSAGE}" for name in plan.denying)
            return MinioUserSync(self._target, plan, self._provenance, self._options)
        return None

    def _make_context(self, *, exports_users: bool, is_dry_run: bool) -> ExportContext:
        restricted = self._identities.restricted_keys if self._identities and self._store == "minio" else frozenset()
        return ExportContext(
            self._source,
            self._target,
            self._store,
            self._provenance,
            self.report,
            self._workers,
            restricted,
            exports_users,
            is_dry_run,
        )

    def _consent(self, bucket: str) -> Consent:
        suspicion = self._suspicions.get(bucket, self._general_suspicion)
        return Consent(bucket, self._options, self._registered.get(bucket, ""), self._confirmed, suspicion)

    @contextlib.contextmanager
    def _record_bucket_error(self, name: str, failed: ReportedItems) -> Iterator[None]:
        """Catch an error that affects only the bucket `name`, and add it to `failed`."""
        try:
            yield
        except TrilithError as error:
            self._close_connections()  # a connection may have an unread response
            if is_fatal_for_import(error) and not self._is_isolated_failure_of_target(error):
                raise
            is_of_target = (error.detail or {}).get("store") == "target"
            advice = _DENIED_ADVICE if is_of_target and error.code == "AccessDenied" else ""
            failed.add(name, f"{error.code}: {error.message.removesuffix('.')}{advice}")

    def _is_isolated_failure_of_target(self, error: TrilithError) -> bool:
        """Return whether the target has failed with a server error, but still answers other requests."""
        if (error.detail or {}).get("store") != "target" or http_status_of(error) not in ("500", "502", "503", "504"):
            return False
        try:
            self._target.call("GET", "/", repeatable=False).body()
        except TrilithError as other:
            return isinstance(other, Refused)
        return True

    def _close_connections(self) -> None:
        for client in (self._cluster, self._source, self._target):
            client.close()


def _has_bucket(cluster: S3Client, name: str) -> bool:
    """Return whether this cluster has a bucket, even one that the access key may not read."""
    try:
        return get_versioning(cluster, name) is not None
    except Refused as error:
        return error.code != "InvalidBucketName"


def _may_replicate(cluster: S3Client, bucket: str) -> bool:
    """Return whether a bucket has replication rules, or the access key may not read them."""
    try:
        return bool(cluster.get_xml(s3_path(bucket), {"replication": ""}).all("Rule"))
    except Refused as error:
        return http_status_of(error) != "404"
