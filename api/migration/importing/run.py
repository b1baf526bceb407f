"""Plans and runs an import from any source. This module prints nothing.

A plan also states whether the copies fit into this cluster, and into the quotas of its buckets.
"""

import contextlib
import threading
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

import msgspec

from api.client.s3 import S3Client
from api.client.s3_writes import why_original_headers_unsupported
from api.migration.importing.buckets import (
    NEW_IDS_NOTICE,
    Import,
    SourceRemover,
    compare_listings,
    is_deleted_bucket,
    is_fatal_for_import,
)
from api.migration.importing.confirmations import DELETED_REASON
from api.migration.importing.inventory import Inventory
from api.migration.importing.listing import list_buckets, list_keys_with_versions
from api.migration.importing.record import ImportRecord
from api.migration.importing.report import Report, ReportedItems, SourceTotals, show_progress
from api.migration.importing.settings import SettingsCopier, describe_unsupported_settings, get_versioning
from api.migration.importing.source import SourceStore
from api.migration.importing.source_settings import read_settings
from api.migration.importing.tally import PerKeyCountStore
from api.migration.importing.workers import Workers
from api.operator.schema import RoomFacts
from cluster.errors import Corrupt, Refused, TrilithError, suppress_refused
from cluster.text import human_bytes
from metaraft.protocol.model import CODED_BYTES_MIN
from trilith._client.http import decode
from trilith._client.paths import bucket_path
from trilith._client.ports import fetch_ports_document
from trilith._client.settings import ConnectionSettings
from trilith._protocol.schema import BucketEntry, QuotaList

JOBS_DEFAULT = 8
JOBS_MAX = 64

_UNKNOWN_CAPACITY_NOTICE = (
    "this access key cannot read the cluster's free space, "
    "so the plan cannot tell whether the copies will fit; check `trilith status`"
)

_ROW_BYTES = 500
"""The approximate size of one version in the metadata, excluding its content."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """The options of an import.

    * `jobs` is the number of objects that are copied concurrently.
    * `small_jobs` is the corresponding number for small objects, whose concurrent writes share metadata syncs.
    * `follows` deletes what the source deletes, and allows passes that compare only the changed keys.
    * `tags`, `opaque_etags`, `allow_public`, `skips_damaged` and `copies_deleted` are described in `Import`.
    * `record` is a folder for the import record, instead of the user's state folder.
    * `progress` is called with a progress line every `progress_s` seconds.
    """

    jobs: int = JOBS_DEFAULT
    small_jobs: int = 0
    follows: bool = False
    tags: bool = False
    opaque_etags: bool = False
    allow_public: bool = False
    record: Path | None = None
    progress: Callable[[str], None] | None = None
    progress_s: float = 60.0
    skips_damaged: bool = False
    copies_deleted: bool = False
    mover: SourceRemover | None = None


_DEFAULTS = Options()


@dataclass(slots=True)
class BucketSizes:
    """The number and size of the versions that must be copied for one bucket.

    `small_bytes` is the total size of the versions that are too small for erasure coding, and are therefore always
    stored as replicas.
    """

    name: str
    objects: int = 0
    bytes: int = 0
    small_bytes: int = 0

    def add(self, size: int) -> None:
        self.objects += 1
        self.bytes += size
        self.small_bytes += size if size < CODED_BYTES_MIN else 0


@dataclass(slots=True)
class BucketPlan(BucketSizes):
    """What an import of one bucket would do. `objects` and `bytes` count what is still to be copied. `altered` counts
    the existing copies that lack a feature of their originals, and `deleted` those that were deleted in this
    cluster."""

    equal: int = 0
    altered: int = 0
    equal_bytes: int = 0
    conflicts: int = 0
    deleted: int = 0
    not_supported: list[str] = field(default_factory=list)
    differences: list[str] = field(default_factory=list)
    damaged: ReportedItems = field(default_factory=ReportedItems)
    error: str = ""


@dataclass(frozen=True, slots=True)
class Plan:
    """What an import would do. `lack_of_space` is an explanation if the copies do not fit, and otherwise empty."""

    buckets: list[BucketPlan]
    lack_of_space: str = ""

    @property
    def objects(self) -> int:
        """The number of versions and delete markers to copy."""
        return sum(each.objects for each in self.buckets)

    @property
    def bytes(self) -> int:
        """The total size of the versions to copy."""
        return sum(each.bytes for each in self.buckets)

    @property
    def is_possible(self) -> bool:
        """Whether the import can succeed, as far as the plan can tell."""
        return not self.lack_of_space and not any(each.error or each.damaged.count for each in self.buckets)


def plan_import(
    source: SourceStore, access: ConnectionSettings | None, buckets: Sequence[str] = (), options: Options = _DEFAULTS
) -> Plan:
    """Plan the import of `buckets`, by default of all. Without `access`, plan for a cluster that does not exist yet.

    Raises the errors for which `is_fatal_for_import` is true.
    """
    with source.connect() as reader:
        names = _resolve_bucket_names(reader, buckets)
        if access is None:
            return Plan([_plan_bucket(reader, name, None) for name in names])
        with S3Client(access) as writer, ImportRecord(source.name, access.endpoint, options.record) as record:
            if record.keeps_confirmations and (ports := fetch_ports_document(access)) is not None:
                record.forget_confirmations_of_other_clusters(ports.cluster_id)
            planned = [
                _plan_bucket(reader, name, (writer, record), copies_deleted=options.copies_deleted) for name in names
            ]
            capacity = read_capacity(access)
            for plan in (each for each in planned if each.objects and not each.error):
                if capacity is None or capacity.free_bytes is None:
                    plan.differences.append(_UNKNOWN_CAPACITY_NOTICE)
                if obstacle := _reason_ids_are_not_kept(writer, plan.name):
                    plan.not_supported.append(f"{plan.name}: {NEW_IDS_NOTICE}: {obstacle}")
            return Plan(planned, describe_space_shortage(writer, capacity, [*planned]))


def run_import(
    source: SourceStore,
    access: ConnectionSettings,
    buckets: Sequence[str] = (),
    options: Options = _DEFAULTS,
    report: Report | None = None,
    plan: Plan | None = None,
) -> Report:
    """Copy `buckets` (by default all) in one pass, and return the report. Calling it again resumes an interrupted
    import.

    Another thread may read `report` during the import. If a `plan` is given, the source is not listed again to compute
    the totals for the progress line. Raises the errors for which `is_fatal_for_import` is true.
    """
    with open_import(source, access, buckets, options, report or Report(), plan) as passes:
        passes.run(buckets or tuple(list_buckets(passes.source)))
    return passes.report


@contextlib.contextmanager
def open_import(
    source: SourceStore,
    access: ConnectionSettings,
    buckets: Sequence[str],
    options: Options,
    report: Report,
    plan: Plan | None = None,
) -> Iterator[Import]:
    """Yield an `Import` that is ready to run passes, with its record open and its worker and progress threads
    started."""
    with contextlib.ExitStack() as stack:
        reader, writer = stack.enter_context(source.connect()), stack.enter_context(S3Client(access))
        record = stack.enter_context(ImportRecord(source.name, access.endpoint, options.record))
        if options.record is None and (ports := fetch_ports_document(access)) is not None:
            record.record_cluster_id(ports.cluster_id)  # lets a rollback delete what this cluster has imported
            record.forget_confirmations_of_other_clusters(ports.cluster_id)
        names = _resolve_bucket_names(reader, buckets)
        workers = Workers(max(options.jobs, options.small_jobs), source.connect, lambda: S3Client(access), options.jobs)
        stack.callback(workers.close)
        if options.progress is not None:
            stack.enter_context(
                show_progress(report, _get_source_totals(source, names, plan), options.progress, options.progress_s)
            )
        yield Import(
            reader,
            writer,
            workers,
            record,
            report,
            tally=stack.enter_context(PerKeyCountStore()) if options.follows else None,
            deletes=options.follows,
            tags=options.tags,
            opaque_etags=options.opaque_etags,
            allow_public=options.allow_public,
            skips_damaged=options.skips_damaged,
            copies_deleted=options.copies_deleted,
            mover=options.mover,
        )


def _get_source_totals(source: SourceStore, names: Sequence[str], plan: Plan | None) -> SourceTotals:
    if plan is not None:
        objects = plan.objects + sum(each.equal + each.altered for each in plan.buckets)
        return SourceTotals(objects, plan.bytes + sum(each.equal_bytes for each in plan.buckets), is_known=True)
    total = SourceTotals()
    threading.Thread(target=total.count_source_objects, args=(source.connect(), names), daemon=True).start()
    return total


def _resolve_bucket_names(client: S3Client, buckets: Sequence[str]) -> Sequence[str]:
    if len(buckets) == 1:
        _require_bucket(client, buckets[0])
    return buckets or tuple(list_buckets(client))


def _require_bucket(client: S3Client, name: str) -> None:
    """Check that a bucket exists at the source, and raise Refused (NoSuchBucket) if it does not. Other errors are
    ignored, because the import itself reports them."""
    try:
        state = get_versioning(client, name)
    except TrilithError:
        return
    if state is None:
        raise Refused("NoSuchBucket", f"the source has no bucket {name!r}")


def _reason_ids_are_not_kept(target: S3Client, name: str) -> str:
    return "" if get_versioning(target, name) is None else why_original_headers_unsupported(target, name)


def _plan_bucket(
    source: S3Client, name: str, cluster: tuple[S3Client, ImportRecord] | None, *, copies_deleted: bool = False
) -> BucketPlan:
    plan = BucketPlan(name)
    try:
        if cluster is not None and not copies_deleted and is_deleted_bucket(*cluster, name):
            return BucketPlan(name, error=DELETED_REASON)
        with Inventory(source, name) as inventory:
            plan.damaged, plan.not_supported = inventory.damaged, [*inventory.notes]
            if cluster is None or get_versioning(cluster[0], name) is None:
                for _, there in inventory:
                    for version in there:
                        plan.add(version.size)
            else:
                for _, there, _, difference, count, _, _ in compare_listings(
                    inventory, list_keys_with_versions(cluster[0], name), cluster[1], copies_deleted=copies_deleted
                ):
                    equal = there[: len(there) - len(difference.missing)]
                    plan.conflicts += difference.conflict
                    plan.deleted += difference.deleted
                    for version in difference.missing:
                        plan.add(version.size)
                    plan.equal += count.present - count.altered
                    plan.altered += count.altered
                    plan.equal_bytes += sum(version.size for version in equal)
        if cluster is None:
            plan.not_supported += describe_unsupported_settings(name, found := read_settings(source, name))
            plan.differences = found.differences
        else:
            settings = SettingsCopier(source, *cluster)
            plan.not_supported += settings.describe_uncopyable_settings(name)
            plan.differences = [*settings.differences]
    except TrilithError as error:
        if is_fatal_for_import(error):
            raise
        plan.error = f"{error.code}: {error.message}"
    return plan


class _ServerInfo(msgspec.Struct):
    trilith: RoomFacts | None = None


def read_capacity(access: ConnectionSettings) -> RoomFacts | None:
    """Return this cluster's free space and default redundancy, or None if the access key may not read the status."""
    try:
        # An empty region makes the server treat the requests as calls to the MinIO-compatible admin API.
        with S3Client(access, region="") as target:
            return decode(target.call("GET", "/minio/admin/v3/info"), _ServerInfo).trilith
    except Refused, Corrupt:
        return None


def describe_space_shortage(target: S3Client, capacity: RoomFacts | None, buckets: list[BucketSizes]) -> str:
    """Return an explanation if the object versions to import exceed the cluster's free space or a quota, and otherwise
    an empty string."""
    needed = 0
    with target.rest_client() as client:
        for sizes in (each for each in buckets if each.objects):
            copies, coded = (0, "") if capacity is None else (capacity.copies, capacity.coded)
            with suppress_refused("NoSuchBucket", "InvalidBucketName", "AccessDenied"):
                bucket = decode(client.call("GET", bucket_path(sizes.name)), BucketEntry)
                copies, coded = bucket.copies or copies, bucket.coded or ""
                for quota in decode(client.call("GET", f"{bucket_path(sizes.name)}/quota"), QuotaList).quotas:
                    limits = (
                        (quota.bytes + sizes.bytes, quota.bytes_max),
                        (quota.objects + sizes.objects, quota.objects_max),
                    )
                    if any(limit is not None and used > limit for used, limit in limits):
                        return (
                            f"the objects to import into {sizes.name} would exceed the quota of {quota.kind} "
                            f"{quota.name}"
                        )
            needed += required_disk_bytes(sizes, copies, coded)
    if capacity is None or capacity.free_bytes is None or needed <= capacity.free_bytes:
        return ""
    return (
        f"the objects do not fit into this cluster: without compression they need {human_bytes(needed)} of disk "
        f"space, but only {human_bytes(capacity.free_bytes)} are free"
    )


def required_disk_bytes(sizes: BucketSizes, copies: int, coded: str) -> int:
    """Return the total disk space that the versions need, either with `copies` replicas or with an erasure code such as
    `4+2`."""
    data, parity = map(int, coded.split("+")) if coded else (1, copies - 1)
    replicated = sizes.small_bytes + sizes.objects * _ROW_BYTES
    return replicated * (1 + parity) + (sizes.bytes - sizes.small_bytes) * (data + parity) // data
