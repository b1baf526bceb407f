"""`trilith import minio`: copies the buckets and users in the folders of a stopped MinIO into this cluster."""

import math
import os
from contextlib import suppress
from dataclasses import replace
from itertools import chain, islice
from pathlib import Path

import click

from api.cli.importing.printing import end_with, print_plan, printed_progress
from api.cli.importing.s3_command import jobs_option
from api.cli.options import plan_option, reaches_cluster
from api.cli.output import say
from api.client.endpoint import Access, existing_directory, find
from api.client.ports import find_operator
from api.client.progress import shown
from api.migration.importing.report import Report
from api.migration.importing.run import Options, Plan, plan_import
from api.migration.minio.drives.client import source_of
from api.migration.minio.drives.listed import Listings
from api.migration.minio.drives.survey import Survey, survey
from api.migration.minio.drives.users import plan_users
from api.migration.minio.drives.volume import DEFAULT_ROOT, Volume
from api.migration.minio.drives.volume_import import import_surveyed
from api.migration.minio.server.ranges import expand_ranges
from api.migration.minio.takeover.findings import examine
from api.migration.minio.takeover.plan import TakeoverPlan, refuse_partial_volume, section, wants_move
from cluster.errors import Corrupt, Refused, Unavailable
from cluster.exit_codes import CommandExit
from cluster.local.takeover import JOURNAL_FILE, has_cluster
from cluster.text import human_seconds
from cluster.work_folder import INNER_NAME

_FOLDERS_MAX = 4096


@click.command("minio")
@click.argument("folders", nargs=-1, required=True)
@click.option("--bucket", "buckets", multiple=True, help="Copy only this bucket. Repeatable.")
@click.option("--no-users", is_flag=True, help="Do not import users, groups, policies and keys.")
@plan_option
@click.option("--tags", is_flag=True, help="Also update the tags and locks of objects that were already copied.")
@jobs_option
@click.option("--operator-endpoint", help="URL of the operator port, if a proxy serves it at a different URL.")
@reaches_cluster
def minio(
    folders: tuple[str, ...],
    buckets: tuple[str, ...],
    no_users: bool,
    plan: bool,
    tags: bool,
    jobs: int,
    operator_endpoint: str | None,
    directory: str | None,
    endpoint: str | None,
    as_json: bool,
) -> None:
    """Copy the buckets and users in the FOLDERS of a stopped MinIO, with all versions.

    Give the same FOLDERS as for `minio server`, and set MINIO_ROOT_USER, MINIO_ROOT_PASSWORD and MINIO_KMS_SECRET_KEY
    to the values that MinIO used. The command only reads the folders. Run it again to resume.

    Without a running cluster, --plan shows how `trilith server` would take over the folders: by copying the data, or by
    moving it with TRILITH_TAKEOVER=move.
    """
    if endpoint is None and operator_endpoint is not None:
        raise click.UsageError("--operator-endpoint needs --endpoint")
    volume, buckets = Volume(given := _expanded(folders), os.environ), tuple(dict.fromkeys(buckets))
    if unknown := {*buckets}.difference(volume.buckets()):
        raise click.UsageError(f"MinIO's folders have no bucket {min(unknown)!r}")
    options = Options(jobs=jobs, tags=tags)
    if plan:
        cluster, reason = _maybe_find(directory, endpoint)
        planned = plan_import(source_of(volume), cluster, buckets, options)
        if cluster is None and not buckets and not no_users:
            say(f"{reason}, so this is the plan for `trilith server` on these folders")
            _end_with_takeover(volume, given, planned, as_json=as_json)
            return
        if cluster is None:
            say(f"{reason}, so this plan assumes an empty cluster, and does not check the free space")
        _end_with_plan(volume, survey(volume, buckets, users=False), planned, users=not no_users, as_json=as_json)
        return
    access, operator = find(directory, endpoint), find_operator(directory, operator_endpoint or endpoint)
    with Listings() as listings, printed_progress(options) as printing:
        found, report = survey(volume, buckets, users=False, listings=listings), Report()
        outcome = import_surveyed(volume, found, access, operator, printing, report, root=None if no_users else "")
    report.settings += found.notes + _name_config(volume)
    if any((one / JOURNAL_FILE).exists() for one in given):
        report.settings.append(f"the objects that a takeover has already moved from these folders into {INNER_NAME}")
    # MinIO takes no lock, so only a change in its folders shows that it is running.
    if survey(volume, buckets, users=False).fingerprint != found.fingerprint:
        report.add_failed("MinIO's folders", "they have changed during the import; stop MinIO, and import again")
    if outcome.created and not as_json:
        click.echo("created: " + ", ".join(f"{count} {kind}" for kind, count in outcome.created.items()))
    end_with(report, as_json=as_json, more={"created": outcome.created})


def _expanded(words: tuple[str, ...]) -> list[Path]:
    names = [*islice(chain.from_iterable(map(expand_ranges, words)), _FOLDERS_MAX + 1)]
    if len(names) > _FOLDERS_MAX:
        raise Refused("BadFolder", f"the ranges expand to more than {_FOLDERS_MAX} folders")
    if any("://" in word for word in words):
        raise Refused(
            "BadFolder",
            "this command imports from folders; to import from the URL of a running store, use `trilith import s3`",
        )
    return [Path(name).absolute() for name in names]


def _maybe_find(directory: str | None, endpoint: str | None) -> tuple[Access | None, str]:
    """Find the cluster to plan the import against. If no option selects a cluster and none is running, return None and
    the reason."""
    try:
        return find(directory, endpoint), ""
    except (Refused, Unavailable):
        if directory or endpoint:
            raise
    with suppress(Refused):
        if has_cluster(folder := existing_directory(None)):
            return None, f"the cluster in {shown(str(folder))} is not running"
    return None, "no running cluster was found"


def _name_config(volume: Volume) -> list[str]:
    """Return a report line with the names of the settings made with `mc admin config`. The values are omitted, because
    they may be secrets."""
    try:
        names = sorted(volume.config())
    except Corrupt as error:
        return [f"MinIO's configuration: {error.message}"]
    return [f"MinIO's configuration: {', '.join(names)}"] if names else []


def _end_with_takeover(volume: Volume, given: list[Path], plan: Plan, *, as_json: bool) -> None:
    """Print the plan of a takeover. Exit with INCOMPLETE if there is not enough space, or if anything would be lost."""
    folders = [one / INNER_NAME for one in given]
    if any(map(has_cluster, folders)) and any((one / JOURNAL_FILE).exists() for one in given):
        advice = "Start `trilith server` on the folders to resume an unfinished move"
        raise Refused("TakingOver", f"a move has begun, and the moved objects are in {INNER_NAME}. {advice}")
    refuse_partial_volume(given)
    takeover = TakeoverPlan.of(examine(volume), folders, None, moves=bool(wants_move()))
    if not as_json:
        click.echo(section(takeover.title, takeover.describe()))
    plan = replace(plan, lack_of_space=takeover.lack_of_space())
    _end_with_plan(volume, takeover.findings.survey, plan, users=True, as_json=as_json, root=DEFAULT_ROOT)


def _end_with_plan(volume: Volume, found: Survey, plan: Plan, *, users: bool, as_json: bool, root: str = "") -> None:
    """Print the import plan for the buckets, and the problems found on MinIO's drives. Exit with INCOMPLETE if anything
    would be lost.

    `root` is passed to `plan_users` as `default_root`. It is set only for a takeover.
    """
    named = {name for bucket in plan.buckets for name in bucket.damaged.first}
    losses = {what: reason for what, reason in found.losses.first.items() if what not in named}
    notes, counts = found.notes + ([] if root else _name_config(volume)), {}
    if users:
        planned = plan_users(volume, root)
        losses |= planned.losses
        notes = [*dict.fromkeys(notes + [f"{what}: {reason}" for what, reason in planned.notes.items()])]
        counts = {"users": len(planned.users), "keys": len(planned.keys)}
    seconds = math.ceil(found.seconds * plan.objects / max(1, found.objects))
    printed = plan if as_json else replace(plan, lack_of_space="")  # the lack of space is printed last, below
    print_plan(printed, as_json=as_json, more={**counts, "seconds": seconds, "left_out": losses, "notes": notes})
    if not as_json:
        lines = [", ".join(f"{count} {kind}" for kind, count in counts.items())] if counts else []
        lines += [] if root else [f"expected time: {human_seconds(seconds)}"]
        lines += [f"note: {note}" for note in notes]
        lines += [f"would fail: {what}: {reason}" for what, reason in losses.items()]
        for line in filter(None, [*lines, plan.lack_of_space]):
            click.echo(shown(line))
    if losses or not plan.is_possible:
        raise SystemExit(CommandExit.INCOMPLETE)
