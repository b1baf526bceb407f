"""`trilith bucket diff`: lists the objects that differ between two snapshots or points in time."""

from collections import Counter
from collections.abc import Iterator

import click

from api.cli.bucket_snapshots.snapshot_or_time import resolve_snapshot_or_time
from api.cli.options import BUCKET, PREFIX, TEXT, SelectedCluster, partial_name_option, uses_object_port
from api.cli.output import print_json
from api.cli.shell.names import complete_bucket
from api.client.progress import escape_for_terminal
from trilith._client.listings import LIST_PAGE, is_object_or_folder, iter_pages
from trilith._client.names import Name
from trilith._client.paths import bucket_path
from trilith._protocol.bucket_snapshots_schema import Difference, DifferencePage


@click.command(short_help="Show what has changed since a snapshot or a time.")
@click.argument("name", type=BUCKET, shell_complete=complete_bucket)
@click.argument("old", metavar="FROM", type=TEXT)
@click.argument("new", metavar="[TO]", type=TEXT, required=False)
@click.option("--prefix", type=PREFIX, default="", help="Compare only this folder or object.")
@partial_name_option
@uses_object_port
def diff(
    name: str, old: str, new: str | None, prefix: str, is_partial: bool, cluster: SelectedCluster, as_json: bool
) -> None:
    """List the keys of bucket NAME that were added, changed or deleted between FROM and TO.

    FROM and TO are each a snapshot label or a time in the bucket's history. TO defaults to the current time.

    \b
    trilith bucket diff photos monday
    trilith bucket diff photos monday tuesday --prefix 2026/
    trilith bucket diff photos "2h ago"
    """
    counts: Counter[str] = Counter()
    with cluster.client() as client:
        start, end = (
            resolve_snapshot_or_time(client, name, old),
            None if new is None else resolve_snapshot_or_time(client, name, new),
        )

        def differences_below(below: str) -> Iterator[Difference]:
            query = {"from": start, "to": end or "", "prefix": below, "limit": str(LIST_PAGE)}
            return (
                *page.differences for page in iter_pages(client, f"{bucket_path(name)}/diff", DifferencePage, query)
            )

        where = Name(name, prefix, is_partial=is_partial)
        differences = where.selection.entries(differences_below, lambda: is_object_or_folder(client, where))
        if as_json:
            print_json({"bucket": name, "from": start, "to": end, "differences": list(differences)})
            return
        for one in differences:
            counts[one.change] += 1
            click.echo(f"{one.change:<7}  {escape_for_terminal(one.key)}")
    summary = ", ".join(f"{counts[change]:,} {change}" for change in ("added", "changed", "deleted") if counts[change])
    click.echo(summary or "no differences")
