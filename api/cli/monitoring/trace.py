"""`trilith trace`: prints the requests of all hosts as they complete."""

import math
import re
import sys
import time
from collections.abc import Iterator

import click
import msgspec

from api.cli.options import BUCKET, TEXT, SelectedCluster, uses_operator_port
from api.cli.output import print_message
from api.client.progress import escape_for_terminal
from api.operator.trace.schema import TracedRequest, TracePage
from cluster.errors import Unavailable
from cluster.exit_codes import CommandExit
from cluster.text import human_bytes, plural, printable_json, why_duration_ambiguous
from trilith._client.http import HttpClient, decode

_RETRY_S = 1.0
_UNITS_MS = {"ms": 1, "s": 1000, "m": 60_000}


def _parse_milliseconds(_context: click.Context, _option: click.Parameter, value: str | None) -> str | None:
    if value is None:
        return None
    if (given := re.fullmatch(r"(\d{1,6}(?:\.\d+)?) ?(ms|s|m)", value)) is None:
        raise click.BadParameter(
            why_duration_ambiguous(value) or f"{value!r} is not a duration such as 200ms, 1.5s or 2m"
        )
    return str(round(float(given[1]) * _UNITS_MS[given[2]]))


@click.command()
@click.option("--bucket", type=BUCKET, help="Only requests to this bucket.")
@click.option("--user", type=TEXT, help="Only requests of this user.")
@click.option("--status", type=TEXT, metavar="LIST", help="Only responses with these statuses, such as 403,5xx.")
@click.option(
    "--slower-than",
    "ms_min",
    metavar="TIME",
    callback=_parse_milliseconds,
    help="Only requests that took longer than this, such as 200ms or 2s.",
)
@click.option(
    "--seconds", type=click.FloatRange(min=0), help="Stop after this many seconds (default: run until Ctrl-C)."
)
@uses_operator_port
def trace(seconds: float | None, cluster: SelectedCluster, as_json: bool, **filters: str | None) -> None:
    """Print the requests of all hosts as they complete.

    Each line shows the time, the API process, the client, the user, the status, the duration, the total size of the
    request and response bodies, and the request. A warning is printed if requests are missing. With --json, each
    request is one line.

    Requests never wait for a trace, so an API process omits those beyond 1,000 in a quarter of a second. Up to 16
    traces can run at the same time.
    """
    query = {name: value for name, value in filters.items() if value is not None}
    is_complete, unreachable = True, set[str]()
    for page in _poll_trace_pages(cluster.operator(), query, math.inf if seconds is None else seconds):
        for request in page.requests:
            click.echo(printable_json(msgspec.json.encode(request)) if as_json else _format_traced_request(request))
        for name in sorted(unreachable.intersection(page.processes)):
            print_message(f"{escape_for_terminal(name)} is reachable again, and its requests are traced")
        for warning in _missing_request_warnings(page, unreachable):
            is_complete = False
            print_message(f"warning: {escape_for_terminal(warning)}")
        unreachable = unreachable.union(page.unreachable).difference(page.processes)
    sys.exit(CommandExit.OK if is_complete else CommandExit.INCOMPLETE)


def _poll_trace_pages(client: HttpClient, query: dict[str, str], seconds: float) -> Iterator[TracePage]:
    page = decode(client.call("GET", "/trace", query=query), TracePage)
    print_message(f"tracing {escape_for_terminal(', '.join(page.processes)) or 'no process yet'}")
    until, is_failing = time.monotonic() + seconds, False
    yield page
    while True:
        # After the deadline, fetch one more page of the trace, for the requests that completed just before the
        # deadline.
        is_last = time.monotonic() >= until
        try:
            page = decode(client.call("GET", "/trace", query=query | {"cursor": page.cursor}), TracePage)
        except Unavailable as error:
            if is_last:
                raise
            if not is_failing:
                print_message(f"{escape_for_terminal(error.message)}; trying again")
            is_failing = True
            time.sleep(_RETRY_S)
        else:
            is_failing = False
            yield page
            if is_last:
                return


def _missing_request_warnings(page: TracePage, known: set[str]) -> Iterator[str]:
    for name in page.unreachable:
        if name not in known:
            yield f"the requests of {name} are missing: it is down, or cannot be reached"
    for name, count in page.dropped.items():
        yield f"{name} has dropped {plural(count, 'request')} from the trace; use a filter to reduce the volume"
    if page.gap:
        yield "requests may be missing here, because the trace was interrupted or was read too slowly"


def _format_traced_request(one: TracedRequest) -> str:
    size = human_bytes(one.received_bytes + one.sent_bytes)
    who = f"{one.time}  {one.process}  {one.client}  {one.user or '-'}"
    # For non-S3 requests, the operation name only repeats the method and path, so it is not printed.
    operation = "" if ":" in one.operation else one.operation
    what = "  ".join(filter(None, (f"{one.method} {one.path}", operation, one.code)))
    return escape_for_terminal(f"{who}  {one.status}  {one.ms:8.1f} ms  {size:>10}  {what}")
