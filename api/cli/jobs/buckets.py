"""`trilith bucket restore` and `trilith bucket clone`."""

import shlex

import click

from api.cli.bucket_snapshots.snapshot_or_time import resolve_snapshot_or_time
from api.cli.jobs.following import (
    describe_job_counts,
    describe_job_step,
    fetch_job_plan_pages,
    no_wait_option,
    print_job_plan,
    report_job_outcome,
    start_job,
    warn_about_weak_encryption,
)
from api.cli.jobs.narrowing import without_siblings
from api.cli.options import (
    BUCKET,
    PREFIX,
    TEXT,
    SelectedCluster,
    partial_name_option,
    plan_option,
    uses_object_port,
    yes_option,
)
from api.cli.output import confirm, print_json, print_message
from api.cli.shell.names import complete_bucket
from api.client.progress import escape_for_terminal
from api.protocols.rest.jobs_schema import CloneOrder, PlannedStep, RestoreOrder
from cluster.text import plural
from metaraft.protocol.jobs import Counts
from trilith._client.http import HttpClient
from trilith._protocol.folder_names import PARTIAL_NAME_OPTION

_STEPS_SHOWN_MAX = 10

_prefix_option = click.option("--prefix", type=PREFIX, default="", help="Include only this folder or object.")


@click.command()
@click.argument("name", type=BUCKET, shell_complete=complete_bucket)
@click.option(
    "--to",
    "point",
    type=TEXT,
    required=True,
    metavar="LABEL|TIME",
    help='The state to restore: a snapshot label, or a time such as "2h ago".',
)
@_prefix_option
@partial_name_option
@click.option("--keep-new", is_flag=True, help="Keep objects that were created after the snapshot or time.")
@plan_option
@yes_option
@no_wait_option
@uses_object_port
def restore(
    name: str,
    point: str,
    prefix: str,
    is_partial: bool,
    keep_new: bool,
    plan: bool,
    yes: bool,
    no_wait: bool,
    cluster: SelectedCluster,
    as_json: bool,
) -> None:
    """Restore a bucket's objects to a snapshot or to an earlier time.

    Keys that were created later are deleted, unless you give --keep-new. The command first takes a snapshot, and prints
    how to undo the restore. No object data is copied.

    A restored object is a new version, which gets the bucket's default retention. It has the encryption that it had
    then, and the plan warns if that is weaker than today's. An object that has not changed keeps its date and its
    version id. You need the permissions past and snapshot, in addition to read, write, delete and list.
    """
    with cluster.client() as client:
        typed = RestoreOrder(resolve_snapshot_or_time(client, name, point), prefix, keep_new)
        order = without_siblings(client, name, typed, is_partial=is_partial)
        if plan:
            print_job_plan(client, name, order, as_json=as_json)
            return
        if not yes:
            if not _confirm_restore(client, name, order, as_json=as_json):
                return
            order = without_siblings(client, name, order, is_partial=is_partial)  # a sibling may be new by now
        job = start_job(client, name, order)
        undo = ["trilith", "bucket", "restore", name, "--to", job.undo or ""]
        undo += ["--prefix", order.prefix, *[PARTIAL_NAME_OPTION] * is_partial] if prefix else []
        (print_message if as_json else click.echo)(f"to undo this restore: {escape_for_terminal(shlex.join(undo))}")
        report_job_outcome(client, job, waits=not no_wait, as_json=as_json)


def _confirm_restore(client: HttpClient, bucket: str, order: RestoreOrder, *, as_json: bool) -> bool:
    """Print the restore plan and ask for confirmation. Return False if there is nothing to restore.

    Raises Refused (NotConfirmed) if the user declines.
    """
    counts, first = Counts(), list[PlannedStep]()
    for page in fetch_job_plan_pages(client, bucket, order):
        counts += page.counts
        first += page.steps[: _STEPS_SHOWN_MAX - len(first)]
    client.close()
    if not counts.changed and not counts.skipped:
        if as_json:
            print_json({"state": "done", "undo": None, "counts": counts})
        else:
            click.echo(f"nothing to restore: {describe_job_counts(counts)}")
        return False
    for step in first:
        print_message(describe_job_step(step))
    if more := counts.keys - counts.unchanged - len(first):
        print_message(f"and {more:,} more, which --plan lists")
    print_message(
        f"Restore {escape_for_terminal(f'{bucket}/{order.prefix} to {order.to}')}: {describe_job_counts(counts)}."
    )
    if counts.deleted:
        print_message(
            f"This deletes {plural(counts.deleted, 'key')} that did not exist then; --keep-new prevents that."
        )
    warn_about_weak_encryption(bucket, counts)
    confirm()
    return True


@click.command()
@click.argument("name", type=BUCKET, shell_complete=complete_bucket)
@click.argument("new", type=BUCKET)
@click.option(
    "--at",
    "point",
    type=TEXT,
    metavar="LABEL|TIME",
    help="The state to clone: a snapshot label or a time (default: now).",
)
@_prefix_option
@partial_name_option
@no_wait_option
@uses_object_port
def clone(
    name: str,
    new: str,
    point: str | None,
    prefix: str,
    is_partial: bool,
    no_wait: bool,
    cluster: SelectedCluster,
    as_json: bool,
) -> None:
    """Create the bucket NEW with the objects of bucket NAME, without copying their data.

    You own the new bucket, which is private and writable. Later changes to either bucket do not affect the other.

    The clone inherits the redundancy and the default encryption of NAME, but no old versions, policies, ACLs, locks or
    rules. Quotas count it in full.
    """
    with cluster.client() as client:
        order = CloneOrder(new, None if point is None else resolve_snapshot_or_time(client, name, point), prefix)
        order = without_siblings(client, name, order, is_partial=is_partial)
        report_job_outcome(client, start_job(client, name, order), waits=not no_wait, as_json=as_json)
