"""`trilith find` and `trilith du`: search for objects, and show how much space they use."""

import sys
import time
from collections import Counter
from typing import Any

import click

from api.cli.options import TEXT, DurationType, SelectedCluster, SizeType, partial_name_option, uses_object_port
from api.cli.output import print_json, print_message
from api.cli.shell.names import complete_object_name
from api.client import names
from api.client.progress import escape_for_terminal
from api.client.search import search_objects
from cluster.exit_codes import CommandExit
from cluster.text import human_bytes, plural
from metaraft.protocol.search import ANY_VALUE, Filter
from trilith._client import listings, objects
from trilith._client.http import HttpClient
from trilith._protocol.schema import ObjectEntry


@click.command()
@click.argument("where", metavar="BUCKET[/PREFIX]", shell_complete=complete_object_name)
@click.option(
    "--match",
    "pattern",
    type=TEXT,
    metavar="PATTERN",
    help="Only keys whose last path component matches this pattern, such as '*.jpg'.",
)
@click.option(
    "--path", type=TEXT, metavar="PATTERN", help="Only keys that match this pattern in full, such as '2026/*/cat.*'."
)
@click.option("--larger", type=SizeType(), metavar="SIZE", help="Only objects larger than this, such as 16M or 1G.")
@click.option("--smaller", type=SizeType(), metavar="SIZE", help="Only objects smaller than this.")
@click.option("--older", type=DurationType(), metavar="TIME", help="Only objects older than this, such as 12h or 30d.")
@click.option("--newer", type=DurationType(), metavar="TIME", help="Only objects newer than this.")
@click.option("--tag", "tags", type=TEXT, multiple=True, metavar="KEY=VALUE", help="Only objects with this tag.")
@click.option("--meta", type=TEXT, multiple=True, metavar="KEY=VALUE", help="Only objects with this user metadata.")
@click.option(
    "--type",
    "content_type",
    type=TEXT,
    metavar="TYPE",
    help="Only objects with this content type, such as image/png or 'image/*'.",
)
@partial_name_option
@uses_object_port
def find(where: str, is_partial: bool, cluster: SelectedCluster, as_json: bool, **conditions: Any) -> None:
    """List objects by name, size, age, tags, metadata and type.

    Prints the objects below BUCKET[/PREFIX] that meet all conditions, one BUCKET/KEY per line. If you may not read
    the tags or metadata of some objects, the command skips them, and exits with code 8.

    In --tag and --meta, a value must match exactly, including its case, and a KEY without a value matches every value.
    You can give these two options up to 32 times in total.
    """
    name, wanted, denied = names.parse_name(where, is_partial=is_partial), _build_search_filter(**conditions), 0
    found: list[ObjectEntry] = []
    for page in search_objects(cluster.client(), name, wanted):
        denied += page.denied
        if as_json:
            found += page.objects
        elif page.objects:
            click.echo("\n".join(escape_for_terminal(f"{name.bucket}/{entry.key}") for entry in page.objects))
    if as_json:
        print_json({"objects": found, "denied": denied})
    if denied:
        print_message(f"trilith: left out {plural(denied, 'object')} whose tags or metadata you may not read")
        sys.exit(CommandExit.INCOMPLETE)


def _build_search_filter(
    *,
    pattern: str | None,
    older: int | None,
    newer: int | None,
    tags: tuple[str, ...],
    meta: tuple[str, ...],
    **same: Any,
) -> Filter:
    before_ms, after_ms = (
        None if age_s is None else max(0, int(time.time() * 1000) - age_s * 1000) for age_s in (older, newer)
    )
    return Filter(
        pattern,
        before_ms=before_ms,
        after_ms=after_ms,
        tags=_parse_key_value_pairs("--tag", tags),
        metadata=_parse_key_value_pairs("--meta", meta),
        **same,
    )


def _parse_key_value_pairs(option: str, given: tuple[str, ...]) -> dict[str, str]:
    pairs = {key: value if equals else ANY_VALUE for key, equals, value in (one.partition("=") for one in given)}
    if len(pairs) < len(given) or "" in pairs:
        raise click.UsageError(f"{option} takes KEY=VALUE or KEY, and each KEY only once")
    return pairs


@click.command()
@click.argument("where", metavar="[BUCKET[/PREFIX]]", default="", shell_complete=complete_object_name)
@partial_name_option
@uses_object_port
def du(where: str, is_partial: bool, cluster: SelectedCluster, as_json: bool) -> None:
    """Show the number and the total size of objects.

    Without an argument, the command shows each bucket, including previous versions. With BUCKET[/PREFIX], it shows each
    folder and object directly below the prefix, without previous versions. Replicas are not counted.
    """
    with cluster.client() as client:
        counts, sizes = (
            _usage_by_folder(client, names.parse_name(where, is_partial=is_partial))
            if where
            else _usage_by_bucket(client)
        )
    rows: list[dict[str, Any]] = [
        {"name": name, "objects": counts[name], "bytes": sizes[name]} for name in sorted(counts)
    ]
    total = {"objects": counts.total(), "bytes": sizes.total()}
    if as_json:
        print_json({"usage": rows, "total": total})
        return
    for row in [*rows, {"name": "total", **total}]:
        click.echo(f"{human_bytes(row['bytes']):>12}  {row['objects']:>10}  {escape_for_terminal(row['name'])}")


def _usage_by_bucket(client: HttpClient) -> tuple[Counter[str], Counter[str]]:
    """Return the number and total size of the objects in each bucket, from the usage counters in the metadata."""
    counts, sizes = Counter[str](), Counter[str]()
    for bucket in listings.list_buckets(client):
        facts = objects.stat(client, names.Name(bucket.name, ""))
        counts[bucket.name], sizes[bucket.name] = facts["objects"], facts["bytes"]
    return counts, sizes


def _usage_by_folder(client: HttpClient, where: names.Name) -> tuple[Counter[str], Counter[str]]:
    """Return the object count and total size of each folder and object directly below a prefix."""
    counts, sizes = Counter[str](), Counter[str]()
    start = where.key.rfind("/") + 1
    for entry in listings.select_objects(client, where):
        head, slash, _ = entry.key[start:].partition("/")
        level = f"{where.bucket}/{entry.key[:start]}{head}{slash}"
        counts[level] += 1
        sizes[level] += entry.size
    return counts, sizes
