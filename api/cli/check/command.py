"""`trilith check`: compares the chunk references and replica records in the metadata with the contents of the disks.

When the command is run from another machine, a host of the cluster performs the check. The check continues on that host
if the connection is lost. Ctrl-C stops it.
"""

import secrets
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager

import click
from msgspec import UNSET

from api.cli.options import (
    TEXT,
    directory_argument,
    endpoint_option,
    json_option,
    load_cluster_config,
    partial_name_option,
    yes_option,
)
from api.cli.output import confirm, print_json, print_message
from api.cli.printer import Printer
from api.cli.slow_requests import post_long_running_request
from api.client.names import parse_name
from api.client.ports import find_operator_port_settings, find_remote_operator_settings
from api.client.progress import escape_for_terminal
from api.host.admin import check as checks
from api.operator.admin.check.lost import plan_lost_object_deletion
from api.operator.admin.check.text import describe_affected_objects
from api.operator.admin.schema import CHECK_EXITS, CheckOutcome, CheckRequest, LatestCheck
from api.runtime.http.timestamps import iso_time_in_seconds
from cluster.errors import Refused, Unavailable
from trilith._client.http import HttpClient, decode
from trilith._client.settings import ConnectionSettings

POLL_S = 5.0


@click.command()
@directory_argument()
@click.option(
    "--read",
    is_flag=False,
    flag_value="",
    type=TEXT,
    metavar="[BUCKET[/PREFIX]]",
    help="Also verify the stored data and the encryption keys, of all objects or of those in BUCKET[/PREFIX].",
)
@partial_name_option
@click.option(
    "--repair",
    is_flag=True,
    help="Recreate missing replicas, and add unrecorded replicas to the metadata, before the check.",
)
@click.option(
    "--delete-lost",
    is_flag=True,
    help="Delete object versions and uploads whose chunks are lost, unless they are locked.",
)
@click.option("--restart", is_flag=True, help="Start from the beginning instead of resuming an interrupted check.")
@click.option(
    "--latest",
    is_flag=True,
    help="Print the result of the last check that was started from the console or another machine.",
)
@yes_option
@endpoint_option()
@json_option
def check(
    directory: str | None,
    read: str | None,
    is_partial: bool,
    repair: bool,
    delete_lost: bool,
    restart: bool,
    latest: bool,
    yes: bool,
    endpoint: str | None,
    as_json: bool,
) -> None:
    """Compare the metadata with the disks of the running cluster in DIRECTORY (default ./data), and print the
    differences.

    --delete-lost also deletes from snapshots and histories. It first searches all disks once more, and refuses while a
    disk is down.

    \b
    Exit codes: 0 no differences; 3 no such bucket;
    5 no differences, but a daemon did not respond, or something else could not be compared;
    8 differences, or corrupt replicas without --repair.

    The check finds missing replicas, replicas that share a host or a drive, failed disks, old files that the metadata
    does not list, and wrong counters and records. It lists the affected objects, where `version null` means an object
    that was stored without versioning. Writes during the check cause no false reports.

    It needs space for a copy of the metadata in the cluster folder, or else in TMPDIR. While clients are waiting,
    --read uses only a quarter of each disk's time. An interrupted check resumes if you repeat the command on the same
    host within a day. --repair also uses the intact blocks of corrupt replicas, but leaves the replicas of a disk that
    is down.

    If a chunk has inconsistent fragments, a host probably had faulty memory. Download the object while all disks are
    up, and upload it to a bucket with another scheme.
    """
    if latest:
        if read is not None or repair or delete_lost or restart or as_json:
            raise click.UsageError(
                "--latest prints the result of an earlier check, so it excludes --read, --repair, --delete-lost, "
                "--restart and --json"
            )
        sys.exit(_print_remote_check_outcome(*wait_for_latest_check(find_operator_port_settings(directory, endpoint))))
    _require_valid_check_options(read, endpoint, delete_lost=delete_lost)
    request = CheckRequest(read, repair, "json" if as_json else "text", restart, is_partial or UNSET)
    printer = _CheckPrinter(as_json=as_json)
    if read:
        parse_name(read)  # refuses an invalid BUCKET[/PREFIX] in --read before any request is sent
    if not delete_lost and (remote := find_remote_operator_settings(directory, endpoint)):
        sys.exit(_print_remote_check_outcome(request, run_check_on_remote_host(remote, request)))
    config = load_cluster_config(directory)
    comparison = checks.run_check(config, request, printer)
    report = comparison.report
    if delete_lost and report.objects_lost:
        plan = plan_lost_object_deletion(comparison)
        if not yes:
            for line in describe_affected_objects(report, plan.objects):
                print_message(line)
            checks.report_backups_with_lost_chunks(config, report, printer)
            print_message(f"Versions and uploads with lost chunks, to be deleted permanently: {len(plan.objects)}")
            confirm("nothing was deleted")
        report = checks.delete_lost_objects(config, report, plan, printer)
    code = checks.report_check_result(config, request, report, printer)
    if as_json:
        print_json(report)
    sys.exit(code)


class _CheckPrinter(Printer):
    def result_line(self, text: str) -> None:
        (print_message if self.as_json else click.echo)(text)


def _require_valid_check_options(read: str | None, endpoint: str | None, *, delete_lost: bool) -> None:
    if read and read.startswith(("/", ".")):
        raise click.UsageError(f"{read!r} is not a bucket name; put the DIRECTORY argument before --read")
    if read and delete_lost:
        raise click.UsageError("--delete-lost applies to all buckets, so --read cannot be limited to one bucket")
    if delete_lost and endpoint is not None:
        raise click.UsageError("--delete-lost must be run on a host of the cluster, without --endpoint")


def _print_remote_check_outcome(request: CheckRequest, done: CheckOutcome) -> int:
    """Print the output of a check that ran on a remote host, and return the check's exit code."""
    for notice in done.notes:
        print_message(escape_for_terminal(notice))
    if request.format == "json":
        click.echo(done.report.encode(), nl=False)
    else:
        click.echo("\n".join(map(escape_for_terminal, done.report.splitlines())))
    return CHECK_EXITS[done.state]


def run_check_on_remote_host(access: ConnectionSettings, request: CheckRequest) -> CheckOutcome:
    """Start a check on a host of the cluster and wait for the result. Raises the same errors as `HttpClient.call`."""
    print_message(
        "the check runs on a host of the cluster; Ctrl-C stops it. If the connection is lost, "
        "`trilith check --latest` shows the result"
    )
    headers = {"Idempotency-Key": secrets.token_hex(16)}
    with _stop_check_on_interrupt(access):
        while True:
            try:
                return post_long_running_request(
                    access, "/checks", request, CheckOutcome, changes=False, headers=headers
                )
            except Unavailable as error:
                if error.code != "ConnectionLost" or _fetch_latest_check(access).request != request:
                    raise
            time.sleep(POLL_S)


def wait_for_latest_check(access: ConnectionSettings) -> tuple[CheckRequest, CheckOutcome]:
    """Wait until the host's latest check has finished, and return its request and result.

    Raises Refused (CheckFailed) if the host has no check, or if the check failed or was superseded. Also raises the
    errors of `HttpClient.call`.
    """
    first = found = _fetch_latest_check(access)
    if (request := first.request) is None:
        raise Refused(
            "CheckFailed",
            "this host has no check result; only the host that received the check request keeps the result",
        )
    options = ("" if request.read is None else f" --read {request.read}".rstrip()) + " --repair" * request.repair
    options += " --partial-name" * bool(request.partial_name)
    print_message(
        escape_for_terminal(
            f"the check{options} began at {iso_time_in_seconds(first.began_ms)}" + "; Ctrl-C stops it" * first.running
        )
    )
    with _stop_check_on_interrupt(access):
        while found.running:
            time.sleep(POLL_S)
            if (found := _fetch_latest_check(access)).began_ms != first.began_ms:
                raise Refused(
                    "CheckFailed",
                    "the response came from another host, or a newer check has started; run this command again",
                )
    if found.outcome is None:
        raise Refused("CheckFailed", found.error)
    return request, found.outcome


def _fetch_latest_check(access: ConnectionSettings) -> LatestCheck:
    with HttpClient(access) as client:
        return decode(client.call("GET", "/checks"), LatestCheck)


@contextmanager
def _stop_check_on_interrupt(access: ConnectionSettings) -> Iterator[None]:
    try:
        yield
    except KeyboardInterrupt:
        with HttpClient(access, timeout_s=POLL_S, attempts=1) as client:
            client.call("DELETE", "/checks")
        raise
