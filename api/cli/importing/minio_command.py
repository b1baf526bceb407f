"""`trilith import minio`: copies the buckets and users in the folders of a stopped MinIO into this cluster."""

import math
import os
from contextlib import suppress
from dataclasses import replace
from itertools import chain, islice
from pathlib import Path

import click

from api.cli.importing.printing import (
    format_identity_counts,
    print_import_plan,
    print_report_and_set_exit_code,
    with_progress_output,
)
from api.cli.importing.s3_command import copy_deleted_option, jobs_option
from api.cli.options import allow_public_option, cluster_connection_options, plan_option
from api.cli.output import print_message
from api.client.endpoint import existing_cluster_directory, find_connection_settings
from api.client.ports import find_operator_port_settings
from api.client.progress import escape_for_terminal
from api.migration.importing.report import Remark, Report
from api.migration.importing.run import Options, Plan, plan_import
from api.migration.minio.drives.client import make_volume_source
from api.migration.minio.drives.listed import ListingCache
from api.migration.minio.drives.survey import DriveScanResult, scan_minio_drives
from api.migration.minio.drives.users import plan_users
from api.migration.minio.drives.volume import DEFAULT_ROOT, Volume
from api.migration.minio.drives.volume_import import import_scanned_drives
from api.migration.minio.server.ranges import expand_ranges
from api.migration.minio.takeover.findings import read_minio_data_and_settings
from api.migration.minio.takeover.plan import (
    TAKEOVER_MODE_VARIABLE,
    TakeoverPlan,
    format_section,
    is_move_takeover_requested,
    require_no_objects_in_other_cluster,
)
from cluster.errors import Corrupt, Refused, Unavailable
from cluster.exit_codes import CommandExit
from cluster.local.takeover import JOURNAL_FILE, has_cluster
from cluster.planner.model import Choices
from cluster.text import human_seconds
from cluster.work_folder import INNER_NAME
from trilith._client.settings import ConnectionSettings

_FOLDERS_MAX = 4096


@click.command("minio")
@click.argument("folders", nargs=-1, required=True)
@click.option("--bucket", "buckets", multiple=True, help="Copy only this bucket. Repeatable.")
@click.option("--no-users", is_flag=True, help="Do not import users, groups, policies and keys.")
@plan_option
@click.option("--tags", is_flag=True, help="Also update the tags and locks of objects that were already copied.")
@allow_public_option
@copy_deleted_option
@jobs_option
@click.option("--operator-endpoint", help="URL of the operator port, if a proxy serves it at a different URL.")
@cluster_connection_options
def minio(
    folders: tuple[str, ...],
    buckets: tuple[str, ...],
    no_users: bool,
    plan: bool,
    tags: bool,
    allow_public: bool,
    copies_deleted: bool,
    jobs: int,
    operator_endpoint: str | None,
    directory: str | None,
    endpoint: str | None,
    as_json: bool,
) -> None:
    """Copy the buckets and users in the FOLDERS of a stopped MinIO, with all versions.

    Give the same FOLDERS as for `minio server`, and set MINIO_ROOT_USER, MINIO_ROOT_PASSWORD and MINIO_KMS_SECRET_KEY
    to the values that MinIO used. The command only reads the folders. Run it again to resume.

    If TRILITH_TAKEOVER is set or no cluster is running, --plan shows how `trilith server` would take over the folders:
    by copying the data, or by moving it with TRILITH_TAKEOVER=move.

    The import needs this cluster's root key and its operator port, which s3.public_operator opens to other machines. It
    lists the settings from `mc admin config`, but does not apply them. Objects that need KES or a remote tier, that are
    symbolic links, or whose format is older than July 2020 need `trilith import s3`. That is also much faster for
    objects that MinIO has compressed or has written with --no-compat. --plan reads no content, so the import may find
    more damage.

    Exit code 8: an object, a setting, a user or a key was not copied, or MinIO has changed its data meanwhile.
    """
    if endpoint is None and operator_endpoint is not None:
        raise click.UsageError("--operator-endpoint needs --endpoint")
    volume, buckets = Volume(given := _expand_folder_ranges(folders), os.environ), tuple(dict.fromkeys(buckets))
    if unknown := {*buckets}.difference(volume.buckets()):
        raise click.UsageError(f"MinIO's folders have no bucket {min(unknown)!r}")
    options = Options(jobs=jobs, tags=tags, allow_public=allow_public, copies_deleted=copies_deleted)
    if plan:
        if is_move_takeover_requested() is None or directory or endpoint or buckets or no_users:
            cluster, reason = _find_cluster_for_plan(directory, endpoint)
        else:
            cluster, reason = None, f"{TAKEOVER_MODE_VARIABLE} is set"
        planned = plan_import(make_volume_source(volume), cluster, buckets, options)
        if cluster is None and not buckets and not no_users:
            print_message(f"{reason}, so this is the plan for `trilith server` on these folders")
            _print_takeover_plan_and_set_exit_code(volume, given, planned, as_json=as_json)
            return
        if cluster is None:
            print_message(f"{reason}, so this plan assumes an empty cluster, and does not check the free space")
        _print_import_plan_and_set_exit_code(
            volume, scan_minio_drives(volume, buckets, users=False), planned, users=not no_users, as_json=as_json
        )
        return
    access, operator = (
        find_connection_settings(directory, endpoint),
        find_operator_port_settings(directory, operator_endpoint or endpoint),
    )
    with ListingCache() as listings, with_progress_output(options) as printing:
        found, report = scan_minio_drives(volume, buckets, users=False, listings=listings), Report()
        outcome = import_scanned_drives(
            volume, found, access, operator, printing, report, root=None if no_users else ""
        )
    report.settings += map(Remark, found.notes + _describe_minio_config(volume))
    if any((one / JOURNAL_FILE).exists() for one in given):
        report.settings.append(f"the objects that a takeover has already moved from these folders into {INNER_NAME}")
    # MinIO does not lock its folders, so the only sign that it is still running is that the folders changed during the
    # import.
    if scan_minio_drives(volume, buckets, users=False).fingerprint != found.fingerprint:
        report.add_failed_item("MinIO's folders", "they have changed during the import; stop MinIO, and import again")
    if outcome.created and not as_json:
        click.echo(f"created: {format_identity_counts(outcome.created)}")
    print_report_and_set_exit_code(report, as_json=as_json, more={"created": outcome.created})


def _expand_folder_ranges(words: tuple[str, ...]) -> list[Path]:
    names = [*islice(chain.from_iterable(map(expand_ranges, words)), _FOLDERS_MAX + 1)]
    if len(names) > _FOLDERS_MAX:
        raise Refused("BadFolder", f"the ranges expand to more than {_FOLDERS_MAX} folders")
    if any("://" in word for word in words):
        raise Refused(
            "BadFolder",
            "this command imports from folders; to import from the URL of a running store, use `trilith import s3`",
        )
    return [Path(name).absolute() for name in names]


def _find_cluster_for_plan(directory: str | None, endpoint: str | None) -> tuple[ConnectionSettings | None, str]:
    """Find the cluster to plan the import against. If no option selects a cluster and none is running, return None and
    the reason."""
    try:
        return find_connection_settings(directory, endpoint), ""
    except Refused, Unavailable:
        if directory or endpoint:
            raise
    with suppress(Refused):
        if has_cluster(folder := existing_cluster_directory(None)):
            return None, f"the cluster in {escape_for_terminal(str(folder))} is not running"
    return None, "no running cluster was found"


def _describe_minio_config(volume: Volume) -> list[str]:
    """Return a report line with the names of the settings made with `mc admin config`. The values are omitted, because
    they may be secrets."""
    try:
        names = sorted(volume.read_config())
    except Corrupt as error:
        return [f"MinIO's configuration: {error.message}"]
    return [f"MinIO's configuration: {', '.join(names)}"] if names else []


def _print_takeover_plan_and_set_exit_code(volume: Volume, given: list[Path], plan: Plan, *, as_json: bool) -> None:
    """Print how `trilith server` would take over MinIO's folders. Exit with INCOMPLETE if there is not enough space, or
    if anything would be lost."""
    folders = [one / INNER_NAME for one in given]
    if any(map(has_cluster, folders)) and any((one / JOURNAL_FILE).exists() for one in given):
        advice = "Start `trilith server` on the folders to resume an unfinished move"
        raise Refused("TakingOver", f"a move has begun, and the moved objects are in {INNER_NAME}. {advice}")
    require_no_objects_in_other_cluster(given)
    takeover = TakeoverPlan.from_findings(
        read_minio_data_and_settings(volume), folders, Choices(), moves=bool(is_move_takeover_requested())
    )
    if not as_json:
        click.echo(format_section(takeover.title, takeover.describe()))
    if obstacle := takeover.find_obstacle():
        plan = replace(plan, lack_of_space=obstacle.message)
    _print_import_plan_and_set_exit_code(
        volume, takeover.findings.survey, plan, users=True, as_json=as_json, root=DEFAULT_ROOT
    )


def _print_import_plan_and_set_exit_code(
    volume: Volume, found: DriveScanResult, plan: Plan, *, users: bool, as_json: bool, root: str = ""
) -> None:
    """Print the import plan for the buckets, and the problems found on MinIO's drives. Exit with INCOMPLETE if anything
    would be lost.

    `root` is passed to `plan_users` as `default_root`. It is set only when planning how `trilith server` would take
    over MinIO's folders.
    """
    named = {name for bucket in plan.buckets for name in bucket.damaged.first}
    losses = {what: reason for what, reason in found.losses.first.items() if what not in named}
    notes, counts = found.notes + ([] if root else _describe_minio_config(volume)), {}
    if users:
        planned = plan_users(volume, root)
        losses |= planned.losses
        notes = [*dict.fromkeys(notes + [f"{what}: {reason}" for what, reason in planned.notes.items()])]
        counts = {"users": len(planned.users), "keys": len(planned.keys)}
    seconds = math.ceil(found.estimated_import_s * plan.objects / max(1, found.objects))
    # Leave the lack-of-space message out of this copy of the plan, because it is printed at the end of the output.
    printed = plan if as_json else replace(plan, lack_of_space="")
    print_import_plan(printed, as_json=as_json, more={**counts, "seconds": seconds, "left_out": losses, "notes": notes})
    if not as_json:
        lines = [format_identity_counts(counts)]
        lines += [] if root else [f"expected time: {human_seconds(seconds)}"]
        lines += [f"note: {remark}" for remark in notes]
        lines += [f"would fail: {what}: {reason}" for what, reason in losses.items()]
        for line in filter(None, [*lines, plan.lack_of_space]):
            click.echo(escape_for_terminal(line))
    if losses or not plan.is_possible:
        raise SystemExit(CommandExit.INCOMPLETE)
