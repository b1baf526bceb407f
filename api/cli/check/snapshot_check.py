"""`trilith backup check`: checks that the disks have all chunks that the metadata references."""

import os
import sys
from functools import partial

import click

from api.cli.options import directory_argument, json_option, load_cluster_config
from api.cli.output import print_json, print_message, progress_meter
from api.client.progress import escape_for_terminal
from api.host.backup.fill import restore_lost_chunks
from api.host.session import run_with_admin
from api.operator.admin.check.consistency import Report, check_consistency
from api.operator.admin.check.text import SHOWN_MAX, object_display_name
from cluster.errors import Refused
from cluster.exit_codes import CommandExit
from cluster.log import log_only_errors
from cluster.text import human_bytes, plural


@click.command("check", short_help="After a restore, check that the disks have all chunks of the objects.")
@directory_argument()
@click.option("--repair", is_flag=True, help="Recreate missing replicas, and add unrecorded replicas to the metadata.")
@click.option("--from", "source", metavar="BACKUP", help="With --repair: restore lost chunks from this full backup.")
@json_option
def check_chunks(directory: str | None, repair: bool, source: str | None, as_json: bool) -> None:
    """Check that all chunks that the metadata references are on the disks of the running cluster in DIRECTORY (default
    ./data).

    To check a backup file, use `trilith backup verify`.

    \b
    Exit codes: 0 all chunks have enough replicas;
    5 some chunks lack replicas, but a daemon did not respond;
    8 some chunks lack replicas.
    """
    if directory is not None and os.path.isfile(directory):
        advice = "`trilith backup verify FILE` checks a backup"
        raise Refused("NotAFolder", f"{escape_for_terminal(directory)} is a file, not a cluster directory; {advice}")
    if source is not None and not repair:
        raise click.UsageError("--from needs --repair")
    config = load_cluster_config(directory)
    if source is not None:
        log_only_errors()
        with progress_meter() as progress:
            filled = restore_lost_chunks(config, source, progress=progress)
        lacks = f"; {filled.missing} more are not in the backup" if filled.missing else ""
        print_message(f"restored {plural(filled.chunks, 'chunk')} ({human_bytes(filled.size)}) from the backup{lacks}")
    report = run_with_admin(config, partial(check_consistency, repair=repair))
    if as_json:
        print_json(report)
    else:
        _print_report(report, is_repaired=repair)
    if not report.is_intact:
        sys.exit(CommandExit.UNAVAILABLE if report.silent else CommandExit.INCOMPLETE)


def _print_report(report: Report, *, is_repaired: bool) -> None:
    for one in report.objects[:SHOWN_MAX]:
        click.echo(
            f"{object_display_name(one)}: {plural(one.missing, 'chunk')} missing, {one.thin} with too few replicas"
        )
    count = report.objects_missing + report.objects_thin
    if count > SHOWN_MAX:
        click.echo(f"... and {count - SHOWN_MAX} more; --json lists up to 100,000")
    for name in report.silent:
        print_message(f"{name} did not respond, so its chunks could not be checked")
    if report.untold:
        print_message(
            f"{plural(report.untold, 'replica is', 'replicas are')} unknown to the metadata; --repair adds them"
        )
    if report.untraced:
        chunks = plural(
            report.untraced, "more chunk with too few replicas was", "more chunks with too few replicas were"
        )
        print_message(f"{chunks} not matched to any object")
    if report.told:
        print_message(f"{plural(report.told, 'replica was', 'replicas were')} added to the metadata")
    if report.made:
        print_message(f"{plural(report.made, 'replica was', 'replicas were')} created")
    if report.under_replicated:
        have = plural(report.under_replicated, "chunk has", "chunks have")
        remedy = (
            "too few disks are available for the missing replicas"
            if is_repaired
            else "--repair creates the missing replicas"
        )
        if report.silent:
            remedy += ", unless they are on a disk that is expected to return"
        print_message(f"{have} fewer replicas than the bucket requires; {remedy}")
    click.echo(
        f"{plural(report.chunks, 'chunk')}: {report.missing} missing, {report.thin} with too few replicas; "
        f"objects and uploads: {report.objects_missing} with missing chunks, "
        f"{report.objects_thin} with too few replicas"
    )
