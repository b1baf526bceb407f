"""`trilith watch`: prints the changes of a bucket as they happen."""

import time
from collections.abc import Iterable, Iterator

import click
import msgspec

from api.cli.options import SelectedCluster, partial_name_option, uses_object_port
from api.cli.output import print_message
from api.cli.shell.names import complete_object_name
from api.cli.times import parse_time_and_print_interpretation
from api.client import names
from api.client.progress import escape_for_terminal
from api.runtime.http.timestamps import iso_time
from cluster.errors import Refused, Unavailable, translate_refusal
from cluster.text import printable_json
from trilith._client import listings
from trilith._client.http import HttpClient, decode
from trilith._client.paths import bucket_path
from trilith._protocol.schema import BucketFeed, ChangeEntry, ChangePage

_RETRY_S = 1.0


@click.command()
@click.argument("name", metavar="BUCKET[/PREFIX]", shell_complete=complete_object_name)
@click.option(
    "--since",
    metavar="WHEN",
    help=(
        "Start in the past: at a time (10m, 2026-01-31T12:00:00Z), at the cursor of a change, "
        "or with `start` at the oldest change in the feed."
    ),
)
@click.option("--no-wait", is_flag=True, help="Exit after printing the changes that have happened so far.")
@partial_name_option
@uses_object_port
def watch(
    name: str, since: str | None, no_wait: bool, is_partial: bool, cluster: SelectedCluster, as_json: bool
) -> None:
    """Print the changes of a bucket's objects as they happen.

    The command turns on the bucket's change feed if necessary. No change is missed while the cluster is unreachable.
    With --json, each change is one line, which includes the cursor for --since.

    Turning the feed on needs s3:PutBucketNotification. It stays on until `trilith bucket set BUCKET --no-feed`, which
    deletes the recorded changes. Reads are not recorded, and neither is a delete that finds nothing.
    """
    where = names.parse_name(name, is_partial=is_partial)
    with cluster.client() as client:
        changes = _follow_changes(client, where, _fetch_first_change_page(client, where, since), waits=not no_wait)
        for change in _without_siblings(client, where, changes):
            click.echo(printable_json(msgspec.json.encode(change)) if as_json else _format_change(change))


def set_change_feed(client: HttpClient, bucket: str, *, on: bool) -> BucketFeed:
    """Turn the change feed of a bucket on or off, and return its new state."""
    return decode(client.send_json("PUT", f"{bucket_path(bucket)}/feed", {"feed": on}), BucketFeed)


def describe_feed(found: BucketFeed) -> str:
    """Format the state of a bucket's change feed as one line."""
    if not found.feed:
        return "change feed off"
    reason = "" if found.switched else f" for {', '.join(found.targets) or 'edges'}"
    full = "; the feed is full, so writes to the bucket are refused" if found.full else ""
    since = "" if found.since is None else f", with all changes since {found.since}"
    return escape_for_terminal(f"change feed on{reason}{since}{full}")


def _fetch_first_change_page(client: HttpClient, where: names.Name, since: str | None) -> ChangePage:
    try:
        return _fetch_change_page(client, where, None if since is None else _normalize_since_option(since), waits=False)
    except Refused as error:
        if error.code != "FeedOff" or since is not None:
            raise
    message = (
        f"the change feed of the bucket {where.bucket!r} is off, and switching it on needs the permission "
        f"s3:PutBucketNotification; its owner can run `trilith bucket set {where.bucket} --feed`"
    )
    with translate_refusal("AccessDenied", "AccessDenied", message):
        set_change_feed(client, where.bucket, on=True)
    print_message(
        f"switched the change feed on; `trilith bucket set {escape_for_terminal(where.bucket)} --no-feed` switches it "
        "off"
    )
    return _fetch_change_page(client, where, "start", waits=False)


def _normalize_since_option(since: str) -> str:
    """Convert a time in --since to UTC. Other text is returned unchanged, because the server parses cursors and
    `start`."""
    time_ms = parse_time_and_print_interpretation(since, allows_date_only=True)
    return since if time_ms is None else iso_time(time_ms)


def _follow_changes(client: HttpClient, where: names.Name, page: ChangePage, *, waits: bool) -> Iterator[ChangeEntry]:
    yield from page.changes
    logged = False
    while waits or page.more:
        try:
            page, logged = _fetch_change_page(client, where, page.cursor, waits=waits), False
        except Unavailable as error:
            if not waits:
                raise
            if not logged:
                print_message(f"{escape_for_terminal(error.message)}; trying again")
            logged = True
            time.sleep(_RETRY_S)
        else:
            yield from page.changes


def _without_siblings(client: HttpClient, where: names.Name, changes: Iterable[ChangeEntry]) -> Iterator[ChangeEntry]:
    """Yield the changes of the keys that the name selects. Raises Refused (PartialName) if a sibling changes before the
    object or the folder is known to exist."""
    exists = False
    for change in changes:
        if where.selection.selects(change.key):
            yield change
        elif not (exists or listings.is_object_or_folder(client, where)):
            raise where.selection.only_siblings_error(change.key)
        exists = True


def _fetch_change_page(client: HttpClient, where: names.Name, since: str | None, *, waits: bool) -> ChangePage:
    query = {"prefix": where.key} | ({} if since is None else {"since": since}) | ({} if waits else {"wait": "0"})
    return decode(client.call("GET", f"{bucket_path(where.bucket)}/changes", query=query), ChangePage)


def _format_change(change: ChangeEntry) -> str:
    size = "" if change.delete_marker else change.size
    version = "" if change.version_id is None else f"  version {change.version_id}"
    user = f"  by {change.user}" if change.user else ""
    return escape_for_terminal(f"{change.time}  {change.kind:<13}  {size:>12}  {change.key}{version}{user}")
