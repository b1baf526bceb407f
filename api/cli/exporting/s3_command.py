"""`trilith export s3`: copies this cluster's buckets to another S3 store, and skips what is already there."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict
from functools import partial

import click

from api.cli.declarations.commands import read_with_local_cluster_access
from api.cli.importing.printing import print_names_with_reasons, print_titled_list, with_progress_output
from api.cli.importing.s3_command import jobs_option, other_store_connection_settings
from api.cli.options import BUCKET, SelectedCluster, plan_option, uses_object_port, yes_option
from api.cli.output import confirm, print_json, print_message
from api.client.endpoint import find_connection_settings
from api.client.http import http_status_of
from api.client.progress import escape_for_terminal
from api.migration.exporting.identities import read_identities
from api.migration.exporting.run import Export, Options, Plan
from api.migration.importing import run as importing
from api.protocols.s3.auth.signer import DEFAULT_REGION
from cluster.errors import TrilithError
from cluster.exit_codes import CommandExit
from cluster.text import human_bytes, plural, plural_with_commas


@click.command("s3")
@click.argument("url")
@click.argument("buckets", nargs=-1, type=BUCKET)
@plan_option
@click.option(
    "--delete", is_flag=True, help="Also delete from the target what this cluster does not have. Asks for confirmation."
)
@yes_option
@click.option("--unencrypted", is_flag=True, help="Send encrypted objects in plain text if the target cannot encrypt.")
@jobs_option
@uses_object_port
def s3(
    url: str,
    buckets: tuple[str, ...],
    plan: bool,
    delete: bool,
    yes: bool,
    unencrypted: bool,
    jobs: int,
    cluster: SelectedCluster,
    as_json: bool,
) -> None:
    """Copy BUCKETS (default: all) to the S3 store at URL, with all versions and settings.

    Set TARGET_ACCESS_KEY_ID and TARGET_SECRET_ACCESS_KEY to the credentials for that store. If the target is MinIO and
    you give no BUCKETS, the users, groups, policies and keys are copied too. To resume, run the same command again.
    Objects that are already identical are skipped.
    """
    if delete and as_json and not (yes or plan):
        raise click.UsageError("--delete with --json needs --yes or --plan")
    target, access = other_store_connection_settings(url, None, "TARGET"), find_connection_settings(*cluster)
    options = Options(
        buckets=buckets,
        deletes=delete,
        allows_plain=unencrypted,
        jobs=jobs,
        region=os.environ.get("TARGET_REGION") or DEFAULT_REGION,
        identities=partial(read_with_local_cluster_access, cluster.directory, read_identities)
        if access.directory
        else None,
    )
    with _add_target_url_to_errors(target.endpoint), Export(access, target, options) as export:
        if plan or (delete and not yes):
            _print_export_plan(planned := export.plan(), deletes=delete, as_json=as_json)
            if plan:
                raise SystemExit(CommandExit.INCOMPLETE if planned.failed.count or planned.left_out else CommandExit.OK)
            confirm()
        try:
            with with_progress_output(importing.Options()) as printing:
                export.run(printing.progress, printing.progress_s)
        except TrilithError:
            print_message(
                f"the export has stopped after {plural(export.report.copied, 'object')}; run it again to continue"
            )
            raise
    _print_export_result(export, as_json=as_json)
    if not export.target_matches_cluster:
        raise SystemExit(CommandExit.INCOMPLETE)


@contextmanager
def _add_target_url_to_errors(url: str) -> Iterator[None]:
    try:
        yield
    except TrilithError as error:
        if (error.detail or {}).get("store") == "target":
            keys = (
                "; TARGET_ACCESS_KEY_ID and TARGET_SECRET_ACCESS_KEY must be a key with all permissions on the target"
            )
            error.message = (
                f"the target {url}: {error.message.removesuffix('.')}{keys * (http_status_of(error) == '403')}"
            )
        raise


def _print_export_plan(plan: Plan, *, deletes: bool, as_json: bool) -> None:
    if as_json:
        print_json(asdict(plan))
        return
    for one in plan.buckets:
        equal = f"; {one.equal:,} are already identical" if one.equal else ""
        equal += f", and {one.retagged:,} of them need their tags updated" if one.retagged else ""
        surplus = f"; {one.surplus:,} {'to remove' if deletes else 'are only at the target'}" if one.surplus else ""
        sent = f"{plural(one.objects, 'object')} to send, {human_bytes(one.bytes)}"
        click.echo(f"{escape_for_terminal(one.name)}: {sent}{equal}{surplus}")
    title = "to remove from the target:" if deletes else "only at the target:"
    print_names_with_reasons(f"versions {title}", plan.surplus_versions)
    print_titled_list("to create or replace:", plan.changed)
    print_names_with_reasons(title, plan.surplus)
    print_titled_list("left out:", plan.left_out)
    print_names_with_reasons("cannot be sent:", plan.failed)


def _print_export_result(export: Export, *, as_json: bool) -> None:
    report, count = export.report, export.report.count
    added, removed = (export.users.added, export.users.removed) if export.users else (0, 0)
    if as_json:
        document = {
            "sent": report.copied,
            "bytes": report.copied_bytes,
            "equal": report.equal,
            "retagged": report.retagged,
            "deleted": report.deleted,
            "in_cluster": count.source,
            "present": count.present,
            "only_at_target": count.surplus,
            "identities_set": added,
            "identities_removed": removed,
            "failed": report.failed.count + report.conflicts.count,
            "errors": report.failed.first | report.conflicts.first,
            "left_out": report.not_copied,
            "notes": report.differences,
        }
        print_json(document)
        return
    retagged = f", {report.retagged:,} of them had their tags or locks updated" if report.retagged else ""
    sent = f"{plural(report.copied, 'object')} sent ({human_bytes(report.copied_bytes)})"
    click.echo(f"{sent}, {report.equal:,} already identical{retagged}, {report.deleted:,} removed")
    if export.users:
        click.echo(f"users, groups, policies and keys: {added:,} set, {removed:,} removed")
    others = (
        f", and {plural_with_commas(count.surplus, 'other')}; --plan lists them, and --delete removes them"
        if count.surplus
        else ""
    )
    click.echo(
        f"the target has {count.present:,} of the {plural_with_commas(count.source, 'object')} of this cluster{others}"
    )
    print_titled_list("note:", report.differences)
    print_titled_list("left out, or different:", report.not_copied)
    print_names_with_reasons("failed:", report.failed)
    print_names_with_reasons("not replaced:", report.conflicts)
    if export.target_matches_cluster:
        click.echo("the export is complete")
    elif report.is_complete and not count.surplus:
        click.echo(
            "all objects were copied; you can switch to the target if you do not need the items that were left out"
        )
