"""`trilith find` and `trilith du`: which objects there are, and how much space they use."""

import time
from collections import Counter
from datetime import datetime
from fnmatch import fnmatchcase
from typing import Any

import click

from api.cli.grammar import Renamed
from api.cli.options import Duration, Size, client_of, reaches_cluster
from api.cli.output import print_json
from api.cli.shell.names import complete_name
from api.client import listings, names, objects
from api.client.http import Client
from api.client.progress import shown
from api.native.schema import ObjectEntry
from cluster.text import human_bytes


@click.command()
@click.argument("where", metavar="BUCKET[/PREFIX]", shell_complete=complete_name)
@click.option(
    "--match",
    "pattern",
    cls=Renamed,
    formerly="--name",
    metavar="PATTERN",
    help="Keys whose last part matches, such as '*.jpg'.",
)
@click.option("--path", metavar="PATTERN", help="Whole keys that match, such as '2026/*/cat.*'.")
@click.option("--larger", type=Size(), metavar="SIZE", help="Larger than 16M, 1G, ...")
@click.option("--smaller", type=Size(), metavar="SIZE", help="Smaller than this.")
@click.option("--older", type=Duration(), metavar="TIME", help="Stored longer ago than 12h, 30d, ...")
@click.option("--newer", type=Duration(), metavar="TIME", help="Stored less long ago than this.")
@reaches_cluster
def find(where: str, directory: str | None, endpoint: str | None, as_json: bool, **conditions: Any) -> None:
    """List objects by name, size and age.

    Prints those below BUCKET[/PREFIX] that meet all conditions, one BUCKET/KEY a line.
    """
    name, now_s = names.parse(where), time.time()
    found: list[ObjectEntry] = []
    with client_of(directory, endpoint) as client:
        for entry in listings.keys(client, name):
            if not _meets(entry, now_s, **conditions):
                continue
            if as_json:
                found.append(entry)
            else:
                click.echo(shown(f"{name.bucket}/{entry.key}"))
    if as_json:
        print_json({"objects": found})


def _meets(
    entry: ObjectEntry,
    now_s: float,
    *,
    pattern: str | None,
    path: str | None,
    larger: int | None,
    smaller: int | None,
    older: int | None,
    newer: int | None,
) -> bool:
    age_s = now_s - datetime.fromisoformat(entry.created).timestamp()
    return (
        (pattern is None or fnmatchcase(entry.key.rpartition("/")[2], pattern))
        and (path is None or fnmatchcase(entry.key, path))
        and (larger is None or entry.size > larger)
        and (smaller is None or entry.size < smaller)
        and (older is None or age_s > older)
        and (newer is None or age_s < newer)
    )


@click.command()
@click.argument("where", metavar="[BUCKET[/PREFIX]]", default="", shell_complete=complete_name)
@reaches_cluster
def du(where: str, directory: str | None, endpoint: str | None, as_json: bool) -> None:
    """Show the number and the total size of objects.

    Of each bucket, with former versions; or of each folder and object directly below BUCKET[/PREFIX], without them.
    Replicas are not counted.
    """
    with client_of(directory, endpoint) as client:
        counts, sizes = _levels(client, names.parse(where)) if where else _buckets(client)
    rows: list[dict[str, Any]] = [
        {"name": name, "objects": counts[name], "bytes": sizes[name]} for name in sorted(counts)
    ]
    total = {"objects": counts.total(), "bytes": sizes.total()}
    if as_json:
        print_json({"usage": rows, "total": total})
        return
    for row in [*rows, {"name": "total", **total}]:
        click.echo(f"{human_bytes(row['bytes']):>12}  {row['objects']:>10}  {shown(row['name'])}")


def _buckets(client: Client) -> tuple[Counter[str], Counter[str]]:
    """The number and total size of the objects in each bucket, from the usage counters in the metadata."""
    counts, sizes = Counter[str](), Counter[str]()
    for bucket in listings.buckets(client):
        facts = objects.stat(client, names.Name(bucket.name, ""))
        counts[bucket.name], sizes[bucket.name] = facts["objects"], facts["bytes"]
    return counts, sizes


def _levels(client: Client, where: names.Name) -> tuple[Counter[str], Counter[str]]:
    """The usage of each folder and object directly below a prefix."""
    counts, sizes = Counter[str](), Counter[str]()
    start = where.key.rfind("/") + 1
    for entry in listings.keys(client, where):
        head, slash, _ = entry.key[start:].partition("/")
        level = f"{where.bucket}/{entry.key[:start]}{head}{slash}"
        counts[level] += 1
        sizes[level] += entry.size
    return counts, sizes
