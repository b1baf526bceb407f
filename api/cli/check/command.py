"""`trilith check`: compares references, replicas and disks of a running cluster.

From another machine, a host runs the check. It goes on there when the connection is lost, and Ctrl-C stops it.
"""

import secrets
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager

import click
import msgspec

from api.cli.options import TEXT, config_of, directory_argument, endpoint_option, json_option, yes_option
from api.cli.output import confirm, print_json, say
from api.cli.printer import Printer
from api.cli.slow_requests import post_slow
from api.client.endpoint import Access
from api.client.http import Client, decode
from api.client.names import parse
from api.client.ports import find_operator, find_remote_operator
from api.client.progress import shown
from api.host.admin import check as checks
from api.operator.admin.check.lost import plan_deletion
from api.operator.admin.check.text import describe_objects
from api.operator.admin.schema import CHECK_EXITS, CheckOutcome, CheckRequest, LatestCheck
from api.runtime.http.timestamps import iso_second
from cluster.errors import Refused, Unavailable, suppress_refused

POLL_S = 5.0


@click.command()
@directory_argument()
@click.option(
    "--read",
    is_flag=False,
    flag_value="",
    type=TEXT,
    metavar="[BUCKET[/PREFIX]]",
    help="First verify the stored bytes, and decrypt the keys: of all objects, or of those named.",
)
@click.option("--repair", is_flag=True, help="First make missing replicas, and add unknown ones to the metadata.")
@click.option(
    "--delete-lost", is_flag=True, help="Delete the versions and uploads that have lost chunks, unless locked."
)
@click.option("--restart", is_flag=True, help="Begin anew, although an interrupted check could be continued.")
@click.option("--latest", is_flag=True, help="Print the result of the last check from the console or a laptop.")
@yes_option
@endpoint_option()
@json_option
def check(
    directory: str | None,
    read: str | None,
    repair: bool,
    delete_lost: bool,
    restart: bool,
    latest: bool,
    yes: bool,
    endpoint: str | None,
    as_json: bool,
) -> None:
    """Compare objects, replicas and disks of the running cluster of DIRECTORY (default ./data), and print what differs.

    \b
    Exit codes: 0 no differences; 3 no such bucket;
    5 no differences, but a daemon did not respond, or something else could not be compared;
    8 differences, or corrupt replicas without --repair.
    """
    if latest:
        if read is not None or repair or delete_lost or restart or as_json:
            raise click.UsageError("--latest prints a check with the options that it was started with")
        sys.exit(_print_outcome(*wait_for_latest(find_operator(directory, endpoint))))
    _require_valid_options(read, endpoint, delete_lost=delete_lost)
    request = CheckRequest(read, repair, "json" if as_json else "text", restart or msgspec.UNSET)
    printer = _Printer(as_json=as_json)
    if read:
        parse(read)  # refuses an invalid name before anything is sent
    if not delete_lost and (remote := find_remote_operator(directory, endpoint)):
        sys.exit(_print_outcome(request, check_remotely(remote, request)))
    config = config_of(directory)
    comparison = checks.compare(config, request, printer)
    report = comparison.report
    if delete_lost and report.objects_lost:
        plan = plan_deletion(comparison)
        if not yes:
            for line in describe_objects(report, plan.objects):
                say(line)
            checks.note_backups(config, report, printer)
            say(f"Versions and uploads with lost chunks, to be deleted for good: {len(plan.objects)}")
            confirm("nothing was deleted")
        report = checks.delete_lost(config, report, plan, printer)
    code = checks.finish(config, request, report, printer)
    if as_json:
        print_json(report)
    sys.exit(code)


class _Printer(Printer):
    def line(self, text: str) -> None:
        (say if self.as_json else click.echo)(text)


def _require_valid_options(read: str | None, endpoint: str | None, *, delete_lost: bool) -> None:
    if read and read.startswith(("/", ".")):
        raise click.UsageError(f"{read!r} names no bucket; a DIRECTORY goes before --read")
    if read and delete_lost:
        raise click.UsageError("--delete-lost deletes in all buckets, so --read cannot name one")
    if delete_lost and endpoint is not None:
        raise click.UsageError("--delete-lost needs a shell on any host of the cluster, and excludes --endpoint")


def _print_outcome(request: CheckRequest, done: CheckOutcome) -> int:
    """Print the output of a check that a host has run, and return its exit code."""
    for note in done.notes:
        say(shown(note))
    if request.format == "json":
        click.echo(done.report.encode(), nl=False)
    else:
        click.echo("\n".join(map(shown, done.report.splitlines())))
    return CHECK_EXITS[done.state]


def check_remotely(access: Access, request: CheckRequest) -> CheckOutcome:
    """Start a check, and wait for its end. Raises as `Client.call`."""
    say("a host runs the check; Ctrl-C stops it, and after a lost connection `trilith check --latest` has the result")
    headers = {"Idempotency-Key": secrets.token_hex(16)}
    with _stopped_by_interrupt(access):
        while True:
            try:
                return post_slow(access, "/checks", request, CheckOutcome, changes=False, headers=headers)
            except Unavailable as error:
                if error.code != "ConnectionLost" or _read_latest(access).request != request:
                    raise
            time.sleep(POLL_S)


def wait_for_latest(access: Access) -> tuple[CheckRequest, CheckOutcome]:
    """Wait for the end of a host's latest check. Raises Refused (CheckFailed), and as `Client.call`."""
    first = found = _read_latest(access)
    if (request := first.request) is None:
        raise Refused("CheckFailed", "this host keeps no check; only the host that got the request has it")
    options = ("" if request.read is None else f" --read {request.read}".rstrip()) + " --repair" * request.repair
    say(shown(f"the check{options} began at {iso_second(first.began_ms)}" + "; Ctrl-C stops it" * first.running))
    with _stopped_by_interrupt(access):
        while found.running:
            time.sleep(POLL_S)
            if (found := _read_latest(access)).began_ms != first.began_ms:
                raise Refused("CheckFailed", "another host responds, or a later check has begun; run this again")
    if found.outcome is None:
        raise Refused("CheckFailed", found.error)
    return request, found.outcome


def _read_latest(access: Access) -> LatestCheck:
    with Client(access) as client, suppress_refused("MethodNotAllowed"):  # an earlier release keeps no check
        return decode(client.call("GET", "/checks"), LatestCheck)
    return LatestCheck()


@contextmanager
def _stopped_by_interrupt(access: Access) -> Iterator[None]:
    try:
        yield
    except KeyboardInterrupt:
        with Client(access, timeout_s=POLL_S, attempts=1) as client, suppress_refused("MethodNotAllowed"):
            client.call("DELETE", "/checks")
        raise
