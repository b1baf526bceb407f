"""`trilith logs`: prints the logs of all hosts, merged by time."""

import sys
import time
from collections.abc import Iterator

import click
import msgspec

from api.cli.options import TEXT, SelectedCluster, uses_operator_port
from api.cli.output import print_message
from api.cli.times import TIME_EXAMPLES, parse_time_and_print_interpretation
from api.client.endpoint import existing_cluster_directory, find_remote_connection_settings
from api.client.ports import find_operator_port_settings
from api.client.progress import escape_for_terminal
from api.runtime.http.timestamps import iso_time
from cluster.config import FILE_NAME, Config, load
from cluster.errors import Unavailable
from cluster.exit_codes import CommandExit
from cluster.local.log_search import LEVELS, LINES_MAX, Level, LogFilter, LogLine, LogPage, search_logs
from cluster.text import printable_json
from trilith._client.http import HttpClient, decode

FOLLOW_INTERVAL_S = 1.0


def _parse_since_option(_context: click.Context, _option: click.Parameter, typed: str | None) -> str:
    if (time_ms := 0 if typed is None else parse_time_and_print_interpretation(typed, allows_date_only=True)) is None:
        raise click.BadParameter(f"{typed!r} is not a time such as {TIME_EXAMPLES}")
    return iso_time(time_ms).removesuffix("Z") if time_ms else ""


@click.command()
@click.argument("process", default="", type=TEXT)
@click.option("--host", type=TEXT, default="", help="Only the logs of this host.")
@click.option(
    "--level", type=click.Choice(LEVELS), default="info", help="Only lines of this level or a more severe one."
)
@click.option("--grep", "text", type=TEXT, default="", help="Only lines with this text, such as the id of a request.")
@click.option(
    "--since", metavar="TIME", callback=_parse_since_option, help='Only lines from this time on, such as "2h ago".'
)
@click.option(
    "--requests", is_flag=True, help="Include the log line of each request. --grep always searches these lines."
)
@click.option(
    "--audit", is_flag=True, help="Show the audit log instead: who changed what, and whose requests were refused."
)
@click.option("--lines", type=click.IntRange(1, LINES_MAX), default=100, help="The number of lines (default: 100).")
@click.option("--follow", is_flag=True, help="Keep printing new lines, until Ctrl-C.")
@uses_operator_port
def logs(
    *,
    host: str,
    level: Level,
    requests: bool,
    audit: bool,
    lines: int,
    follow: bool,
    cluster: SelectedCluster,
    as_json: bool,
    **texts: str,
) -> None:
    """Print the logs of all hosts, or the log of one PROCESS such as chunk-2.

    If the logs of a host are missing, a warning says so, and the exit code is 8. If no API process responds, the
    command prints the logs of this host.

    Each process writes JSON lines to run/NAME.log. At 64 MiB, that file moves to NAME.log.1. Every request has a line,
    except for successful health checks, status calls and metric scrapes. The journal of systemd and a container's log
    get each kind of warning at most three times a minute.
    """
    wanted = LogFilter(lines, level, texts["process"], texts["text"], texts["since"], requests, audit=audit)
    missing: list[str] = []
    pages = _poll_log_pages(cluster, wanted, host) if follow else [read_logs(cluster, wanted, host)]
    for number, page in enumerate(pages):
        if page.more and (number or wanted.since):
            print_message(f"showing only the last {len(page.lines)} of the matching lines")
        for line in page.lines:
            click.echo(printable_json(msgspec.json.encode(line)) if as_json else format_log_line(line))
        for reason in page.missing:
            if reason not in missing:
                print_message(f"warning: logs are missing from {escape_for_terminal(reason)}")
        missing = page.missing
    sys.exit(CommandExit.INCOMPLETE if missing else CommandExit.OK)


def read_logs(cluster: SelectedCluster, wanted: LogFilter, host: str = "") -> LogPage:
    """Fetch the logs of all hosts through the operator API. If no API process responds, read this host's log files
    instead.

    Raises TrilithError if neither is possible.
    """
    try:
        return _fetch_log_page(cluster, wanted, host=host)
    except Unavailable as error:
        if host or (config := load_config_if_local_cluster(cluster)) is None:
            raise
        found = search_logs(config, wanted)
        return LogPage(found.lines, found.more, [f"any other hosts: {error.message}", *found.unreadable])


def load_config_if_local_cluster(cluster: SelectedCluster) -> Config | None:
    """Return the cluster's configuration if the command uses a cluster folder on this host, or None for a remote
    cluster.

    Raises Refused (BadConfig) if the configuration is invalid.
    """
    return (
        None
        if find_remote_connection_settings(*cluster, operator=True)
        else load(existing_cluster_directory(cluster.directory) / FILE_NAME)
    )


def format_log_line(line: LogLine) -> str:
    fields = (f"{name}={msgspec.json.encode(one).decode()}" for name, one in line.fields.items() if name != "part")
    source = f"{line.host} {line.process:<10}".lstrip()
    return escape_for_terminal(" ".join((line.time, source, f"{line.level:<7}", line.event, *fields)))


def _poll_log_pages(cluster: SelectedCluster, wanted: LogFilter, host: str) -> Iterator[LogPage]:
    page, later = _fetch_log_page(cluster, wanted, host=host), msgspec.structs.replace(wanted, limit=LINES_MAX)
    while True:
        yield page
        time.sleep(FOLLOW_INTERVAL_S)
        try:
            page = _fetch_log_page(cluster, later, host=host, cursor=page.cursor)
        except Unavailable as error:
            page = LogPage([], False, [f"all hosts until the next response: {error.message}"], page.cursor)


def _fetch_log_page(cluster: SelectedCluster, wanted: LogFilter, **query: str) -> LogPage:
    query |= {"process": wanted.process, "level": wanted.level, "text": wanted.text, "limit": str(wanted.limit)}
    query |= {"written_after": wanted.since and f"{wanted.since}Z", "requests": "true" * wanted.requests}
    query["audit"] = "true" * wanted.audit
    with HttpClient(find_operator_port_settings(*cluster)) as client:
        return decode(client.call("GET", "/logs", query={name: one for name, one in query.items() if one}), LogPage)
