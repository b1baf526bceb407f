"""Imports the data on MinIO's drives. The name of MinIO's master encryption key and the users are imported first,
because objects and bucket policies refer to them."""

from collections.abc import Callable
from contextlib import nullcontext
from typing import NamedTuple
from urllib.parse import quote

from api.migration.importing.report import Remark, Report, ReportedItems
from api.migration.importing.run import BucketPlan, Options, Plan, run_import
from api.migration.minio.drives.client import make_volume_source
from api.migration.minio.drives.survey import DriveScanResult
from api.migration.minio.drives.users import plan_users
from api.migration.minio.drives.volume import Volume
from api.migration.minio.users.creation import UserImporter
from api.migration.minio.users.removals import Removals, track_removals
from cluster.errors import Refused, suppress_refused
from cluster.text import plural_with_commas
from trilith._client.http import HttpClient
from trilith._client.settings import ConnectionSettings


class VolumeImportResult(NamedTuple):
    """The result of importing MinIO's drives.

    `losses` lists the objects, buckets, users and keys that were not imported, and `notes` all other differences.
    `unverified` counts the copies that could not be verified. `created` counts the created users, keys, groups and
    policies.
    """

    losses: ReportedItems
    notes: list[str]
    unverified: int
    created: dict[str, int]


def import_scanned_drives(
    volume: Volume,
    found: DriveScanResult,
    access: ConnectionSettings,
    operator: ConnectionSettings,
    options: Options,
    report: Report,
    *,
    root: str | None,
    before_objects: Callable[[ReportedItems], None] = lambda _: None,
    before_read: Callable[[int], None] | None = None,
) -> VolumeImportResult:
    """Import the buckets that the scan of MinIO's drives (`found`) lists. Calling it again resumes an interrupted
    import. The outcome is also added to `report`.

    `root` is passed to `plan_users` as `default_root`, or is None to skip the users. `before_objects` is called with
    the items that are known not to be importable before the first object is copied. `before_read` is passed to
    `make_volume_source`.

    Raises errors that are not specific to one object or user: the cluster is unavailable or full, or MinIO's files may
    not be read.
    """
    is_takeover = options.record is not None  # nobody can remove a user before the takeover ends
    tracked = nullcontext(Removals()) if is_takeover else track_removals(access, copies_deleted=options.copies_deleted)
    with tracked as removals:
        notes, losses, created = _create_kms_key_like_minio(volume, operator, removals), dict(found.losses.first), {}
        if root is not None:
            users = plan_users(volume, root)
            creation = UserImporter(users, access, operator, removals)
            creation.run()
            notes += [Remark(f"{what}: {reason}") for what, reason in users.notes.items()]
            losses, created = users.losses | losses, creation.created
    before_objects(ReportedItems(len(losses) + found.losses.count - len(found.losses.first), losses))
    plan = Plan([BucketPlan(each.name, each.objects, each.bytes) for each in found.buckets])
    source = make_volume_source(volume, found.listings, before_read)
    run_import(source, access, [each.name for each in found.buckets], options, report, plan)
    if not report.is_complete and not report.failed.count + report.conflicts.count:
        losses["the final object count"] = (
            f"this cluster has only {report.count.present:,} of {plural_with_commas(report.count.source, 'object')}"
        )
    for what, reason in losses.items():
        report.add_failed_item(what, reason)
    report.settings += notes
    report.read_twice = max(report.read_twice, found.unverified)
    lost = ReportedItems()
    lost.extend(report.failed)
    lost.extend(report.conflicts)
    return VolumeImportResult(lost, [*report.not_copied, *report.differences], report.read_twice, created)


def _create_kms_key_like_minio(volume: Volume, operator: ConnectionSettings, removals: Removals) -> list[str]:
    """Create an encryption key with the name of MinIO's master key. Every user may use it, as in MinIO. Return a report
    line if the cluster refuses."""
    if not (name := volume.master_key.name):
        return []
    item = f"encryption key {name}"
    try:
        with HttpClient(operator) as client, suppress_refused("NamedKeyExists"):
            with suppress_refused("NoSuchNamedKey"):
                client.call("GET", f"/kms/{quote(name, safe='')}").body()
                removals.confirm(item)
                return []
            removals.create(item, lambda: client.send_json("POST", "/kms", {"name": name, "users": ["*"]}).body())
    except Refused as error:
        return [f"the SSE-KMS key {name} was not created: {error.message}"]
    return []
