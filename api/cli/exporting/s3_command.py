"""`trilith export s3`: copies this cluster's buckets to another S3 store, and skips what is already there."""

import os
import re
from collections.abc import Iterable, Iterator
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
from api.client.ports import find_operator_port_settings
from api.client.progress import escape_for_terminal
from api.core.events.notifications.schema import TargetList
from api.migration.exporting.identities import read_identities
from api.migration.exporting.options import FOREIGN_REASON, Options
from api.migration.exporting.results import Plan
from api.migration.exporting.run import Export
from api.migration.importing import run as importing
from cluster.errors import TrilithError
from cluster.exit_codes import CommandExit
from cluster.text import human_bytes, plural, plural_with_commas
from trilith._client.http import HttpClient, decode, http_status_of
from trilith._protocol.presigning import DEFAULT_REGION


@click.command("s3")
@click.argument("url")
@click.argument("buckets", nargs=-1, type=BUCKET)
@plan_option
@click.option(
    "--rename",
    "renames",
    multiple=True,
    metavar="BUCKET=NAME",
    help="Give a bucket another name at the target. Can be repeated.",
)
@click.option(
    "--delete",
    is_flag=True,
    help="Also remove from the target what this cluster once had and has removed. Asks for confirmation.",
)
@click.option(
    "--make-equal",
    multiple=True,
    type=BUCKET,
    help=(
        "With --delete, also delete or replace the objects and settings that this cluster never had, in this bucket of "
        "the target. Can be repeated."
    ),
)
@click.option(
    "--make-users-equal",
    is_flag=True,
    help="With --delete, also delete or replace MinIO's users, groups, policies and keys that this cluster never had.",
)
@click.option("--bypass", is_flag=True, help="With --delete, override governance retention and legal holds.")
@yes_option
@click.option("--unencrypted", is_flag=True, help="Send encrypted objects in plain text if the target cannot encrypt.")
@jobs_option
@uses_object_port
def s3(
    url: str,
    buckets: tuple[str, ...],
    plan: bool,
    renames: tuple[str, ...],
    delete: bool,
    make_equal: tuple[str, ...],
    make_users_equal: bool,
    bypass: bool,
    yes: bool,
    unencrypted: bool,
    jobs: int,
    cluster: SelectedCluster,
    as_json: bool,
) -> None:
    """Copy BUCKETS (default: all) to the S3 store at URL, with all versions and settings.

    Set TARGET_ACCESS_KEY_ID and TARGET_SECRET_ACCESS_KEY to the credentials for that store, and if necessary
    TARGET_SESSION_TOKEN, TARGET_REGION and TARGET_CA_BUNDLE. The key needs all permissions on the buckets. In Garage,
    these are `key allow --create-bucket` and `bucket allow --read --write --owner`.

    To resume, run the same command again. Objects that are already identical are skipped. Notification rules need their
    targets in the other store.

    The target keeps whatever this cluster never had, and all its protections, unless an option says otherwise. These
    are a bucket's versioning, default retention, default encryption, public access block, object ownership, Requester
    Pays, and the Deny statements of its policy. A version under a compliance retention always stays, and so does a
    bucket that this cluster uses for backups or replication.

    If the target is MinIO and you give no BUCKETS, the users, groups, policies and keys are copied too. Roles and the
    users of LDAP and OpenID Connect are left out. MinIO keeps the policies and keys that it already has for such users,
    so review them. A public bucket with versioning loses anonymous listing, because MinIO would also list its old
    versions. If you accept that, run `mc anonymous set download` there after the last export.

    Exit codes: 0 the target has everything that this cluster has, and nothing else; 5 a store is unreachable; 8 the
    stores differ. With --plan, 8 means that something would be left out or kept. A plan writes nothing, so it cannot
    show what the target will refuse.
    """
    if (make_equal or make_users_equal or bypass) and not delete:
        raise click.UsageError("--make-equal, --make-users-equal and --bypass need --delete")
    if delete and as_json and not (yes or plan):
        raise click.UsageError("--delete with --json needs --yes or --plan")
    new_names = _parse_renames(renames, buckets)
    for name in (name for name in make_equal if name in new_names and name not in new_names.values()):
        raise click.UsageError(f"--make-equal needs the name that {name} has at the target, which is {new_names[name]}")
    target, access = other_store_connection_settings(url, None, "TARGET"), find_connection_settings(*cluster)
    options = Options(
        buckets=buckets,
        new_names=new_names,
        deletes=delete,
        equal_buckets=make_equal,
        equal_users=make_users_equal,
        bypasses_locks=bypass,
        registered_targets=partial(_read_registered_targets, cluster),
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
            if export.is_target_unknown:
                print_message("only the export itself shows whether the target supports versioning, tags and settings")
            if plan:
                is_incomplete = planned.failed.count or planned.left_out or planned.kept.count
                raise SystemExit(CommandExit.INCOMPLETE if is_incomplete else CommandExit.OK)
            confirm()
        try:
            with with_progress_output(importing.Options()) as printing:
                export.run(printing.progress, printing.progress_s)
        except TrilithError:
            print_message(
                f"the export has stopped after {plural(export.report.copied, 'object')}; run it again to continue"
            )
            raise
    _print_export_result(export, deletes=delete, as_json=as_json)
    if not export.target_matches_cluster:
        raise SystemExit(CommandExit.INCOMPLETE)


def _parse_renames(renames: tuple[str, ...], buckets: tuple[str, ...]) -> dict[str, str]:
    new_names: dict[str, str] = {}
    for text in renames:
        old, _, new = text.partition("=")
        if not old or not re.fullmatch(r"[\w.-]+", new, re.ASCII):
            raise click.UsageError(f"--rename needs BUCKET=NAME, such as backups=acme-backups, and not {text!r}")
        if new_names.setdefault(old, new) != new:
            raise click.UsageError(f"--rename gives the bucket {old} two names")
        if buckets and old not in buckets:
            raise click.UsageError(f"--rename refers to the bucket {old}, which is not among the buckets to export")
    return new_names


def _read_registered_targets(cluster: SelectedCluster) -> dict[str, str]:
    with HttpClient(find_operator_port_settings(*cluster)) as client:
        return {one.name: one.url for one in decode(client.call("GET", "/targets"), TargetList).targets}


@contextmanager
def _add_target_url_to_errors(url: str) -> Iterator[None]:
    try:
        yield
    except TrilithError as error:
        if (error.detail or {}).get("store") == "target":
            keys = (
                "; TARGET_ACCESS_KEY_ID and TARGET_SECRET_ACCESS_KEY must be a key with all permissions on the target"
            )
            message = error.message if error.message.startswith(url) else f"{url}: {error.message}"
            error.message = f"the target {message.removesuffix('.')}{keys * (http_status_of(error) == '403')}"
        raise


def _print_export_plan(plan: Plan, *, deletes: bool, as_json: bool) -> None:
    if as_json:
        print_json(asdict(plan))
        return
    for one in plan.buckets:
        equal = f"; {plural_with_commas(one.equal, 'is', 'are')} already identical" if one.equal else ""
        equal += f", {one.retagged:,} of them with tags to update" if one.retagged else ""
        count = one.surplus - one.kept
        what = f"{count:,} to remove" if deletes else f"{plural_with_commas(count, 'is', 'are')} only at the target"
        surplus = f"; {what}" if count else ""
        surplus += f"; {plural_with_commas(one.kept, 'stays', 'stay')} at the target" if one.kept else ""
        sent = f"{plural(one.objects, 'object')} to send, {human_bytes(one.bytes)}"
        click.echo(f"{escape_for_terminal(one.name)}: {sent}{equal}{surplus}")
    title = "to remove from the target:" if deletes else "only at the target:"
    print_names_with_reasons(f"versions {title}", plan.surplus_versions)
    print_titled_list("to create or replace:", plan.changed)
    print_names_with_reasons(title, plan.surplus)
    print_titled_list("protections to weaken at the target:", [f"{one} {how}" for one, how in plan.weakened.items()])
    print_names_with_reasons("to keep at the target:", plan.kept)
    print_titled_list("left out:", plan.left_out)
    print_names_with_reasons("cannot be sent:", plan.failed)
    lists = (plan.surplus, plan.kept, plan.failed)
    _explain_foreign_items([*plan.left_out, *(why for one in lists for why in one.first.values())], deletes=deletes)


def _explain_foreign_items(reasons: Iterable[str], *, deletes: bool) -> None:
    if any(FOREIGN_REASON in one for one in reasons):
        click.echo(
            "foreign means that nothing shows that an item came from this cluster; to delete or replace all foreign "
            f"items of a bucket, add {'' if deletes else '--delete '}--make-equal BUCKET (for users, groups, policies "
            "and keys, --make-users-equal)"
        )


def _print_export_result(export: Export, *, deletes: bool, as_json: bool) -> None:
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
            "kept": report.kept.first,
            "weakened": report.weakened,
        }
        print_json(document)
        return
    retagged = f", {report.retagged:,} of them had their tags or locks updated" if report.retagged else ""
    sent = f"{plural(report.copied, 'object')} sent ({human_bytes(report.copied_bytes)})"
    click.echo(f"{sent}, {report.equal:,} already identical{retagged}, {report.deleted:,} removed")
    if export.users:
        click.echo(f"users, groups, policies and keys: {added:,} set, {removed:,} removed")
    others = f", and {plural_with_commas(count.surplus, 'other')}" if count.surplus else ""
    if count.surplus and not deletes:
        others += "; --plan lists them, and --delete removes those that this cluster once had"
    click.echo(
        f"the target has {count.present:,} of the {plural_with_commas(count.source, 'object')} of this cluster{others}"
    )
    print_titled_list("note:", report.differences)
    print_titled_list("weakened at the target:", [f"{one} {how}" for one, how in report.weakened.items()])
    print_names_with_reasons("kept at the target:", report.kept)
    print_titled_list("left out, or different:", report.not_copied)
    print_names_with_reasons("failed:", report.failed)
    print_names_with_reasons("not replaced:", report.conflicts)
    lists = (report.kept, report.failed, report.conflicts)
    _explain_foreign_items([*report.not_copied, *(why for one in lists for why in one.first.values())], deletes=deletes)
    if export.target_matches_cluster:
        click.echo("the export is complete")
    elif report.expiring:
        names = escape_for_terminal(", ".join(report.expiring))
        click.echo(f"do not switch to the target yet: its lifecycle rules can delete the exported objects in {names}")
    elif report.has_current_objects and not count.surplus:
        copied = f"all {'current ' * bool(report.omitted)}objects were copied"
        click.echo(f"{copied}; you can switch to the target if you do not need the items that were left out")
