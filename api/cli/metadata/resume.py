"""`trilith resume`: starts the work that is paused in a restored or copied cluster."""

from functools import partial

import click

from api.cli.options import dir_option, json_option, load_cluster_config, plan_option, yes_option
from api.cli.output import confirm, print_json, print_message
from api.client.progress import escape_for_terminal
from api.host.session import run_with_admin
from api.operator.admin.check.resume import ResumePlan, plan_cluster_resume, resume_paused_cluster
from api.operator.status.report import join_names


@click.command()
@plan_option
@click.option("--force", is_flag=True, help="Skip the check for objects with missing data, and accept their loss.")
@yes_option
@json_option
@dir_option()
def resume(plan: bool, force: bool, yes: bool, as_json: bool, directory: str | None) -> None:
    """Resume the background work that is paused after a restore, a recovery or a move.

    Until then, the cluster sends nothing to its targets and deletes nothing from its disks. The command first shows
    what will start. Do not resume a cluster that you restored or copied as a test, because it has the same targets as
    the real cluster.
    """
    config = load_cluster_config(directory)
    found = run_with_admin(config, partial(plan_cluster_resume, checks=not force))
    if found.work:
        (print_message if as_json else click.echo)(_describe_resume_plan(found))
    for warning in found.warnings:
        print_message(f"warning: {warning}")
    found.raise_if_risky()
    if resumes := bool(found.work) and not plan:
        if not yes:
            confirm()
        run_with_admin(config, partial(resume_paused_cluster, plan=found))
    if as_json:
        print_json({"resumed": resumes, "work": found.work, "warnings": found.warnings})
    else:
        click.echo("resumed" if resumes else "nothing was changed" if found.work else "nothing is paused")


def _describe_resume_plan(plan: ResumePlan) -> str:
    lines = ["this will start:"]
    for one in plan.work:
        buckets = f" of {join_names(one.buckets)}" if one.buckets else ""
        lines.append(escape_for_terminal(f"  {one.kind}{buckets}{one.target and ' to '}{one.target}"))
    return "\n".join(
        [
            *lines,
            "garbage collection will also delete all data on the disks that the metadata does not reference",
        ]
    )
