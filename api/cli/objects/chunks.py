"""The output of `trilith stat --chunks`: the chunks of an object, with the disk, file and state of each replica.

The disks read and verify every replica, so the command takes about as long as a download. `--json` has the complete
chunk ids, and their positions in the object.
"""

import sys
from collections import Counter
from collections.abc import Iterator

import click
import msgspec

from api.cli.output import format_table, print_json, print_message, progress_meter
from api.client.progress import escape_for_terminal
from api.core.data.inspection_schema import ChunkEntry, ChunkPage
from cluster.exit_codes import CommandExit
from cluster.text import human_bytes, plural
from trilith._client.http import HttpClient
from trilith._client.listings import iter_pages
from trilith._client.names import Name
from trilith._client.paths import bucket_path, version_query

_ID_CHARS = 12
"""The number of leading characters of a chunk's id that the table shows."""


def show_chunks(client: HttpClient, name: Name, *, as_json: bool) -> None:
    """Print the chunks of an object. Exits with CORRUPT if a chunk has too few intact replicas to be read, with
    INCOMPLETE if a replica is corrupt or missing, and with UNAVAILABLE if a replica could not be verified."""
    chunks: list[ChunkEntry] = []
    query = {"key": name.key, **version_query(name)}
    with progress_meter(quiet=as_json) as progress:
        for page in iter_pages(client, f"{bucket_path(name.bucket)}/chunks", ChunkPage, query):
            if not chunks:
                progress.start(name.key, page.size)
            progress.add(sum(chunk.length for chunk in page.chunks))
            chunks += page.chunks
    replicas = [replica for chunk in chunks for replica in chunk.replicas]
    states = Counter(replica.state for replica in replicas)
    if as_json:
        listing = msgspec.to_builtins(msgspec.structs.replace(page, chunks=chunks))
        del listing["cursor"]
        print_json(listing)
    elif not chunks:
        where = "stored inline in the metadata" if page.size else "empty"
        click.echo(f"no chunks: the object is {where}")
    else:
        click.echo(format_table([*_table_rows(chunks)]))
        counts = ", ".join(f"{count} {state}" for state, count in states.most_common())
        click.echo(f"{_describe_storage(page, chunks)}: {counts}")
        for disk, reason in dict.fromkeys((one.disk, one.reason) for one in replicas if one.reason):
            print_message(escape_for_terminal(f"not verified on {disk}: {reason}"))
    if lost := sum(map(_is_lost, chunks)):
        print_message(f"no intact copy is left of {plural(lost, 'chunk')}; `trilith status` says what to do")
        sys.exit(CommandExit.CORRUPT)
    if states["corrupt"] or states["missing"]:
        sys.exit(CommandExit.INCOMPLETE)
    if states["unverified"]:
        sys.exit(CommandExit.UNAVAILABLE)


def _is_lost(chunk: ChunkEntry) -> bool:
    """Return whether all replicas of a chunk are corrupt or missing, or more fragments than its coding allows."""
    usable = {one.fragment for one in chunk.replicas if one.state in ("intact", "unverified")}
    return len(usable) < int((chunk.coded or "1").partition("+")[0])


def _table_rows(chunks: list[ChunkEntry]) -> Iterator[list[str]]:
    """Yield the header and a row for each replica. The offset and the file come last, so that scripts can cut them."""
    has_fragments = any(chunk.coded for chunk in chunks)
    yield ["CHUNK", *["FRAGMENT"] * has_fragments, "SIZE", "DISK", "HOST", "STATE", "OFFSET", "FILE"]
    for chunk in chunks:
        for one in chunk.replicas:
            cells = [*[one.fragment] * has_fragments, human_bytes(one.size), one.disk, one.host, one.state]
            yield [
                chunk.id[:_ID_CHARS],
                *("-" if cell is None else str(cell) for cell in (*cells, one.file_offset, one.file)),
            ]


def _describe_storage(page: ChunkPage, chunks: list[ChunkEntry]) -> str:
    """Describe how an object is stored, such as `20.0 MiB in 3 chunks (encrypted), 9 replicas`."""
    traits = ["compressed"] * any(chunk.compressed for chunk in chunks) + ["encrypted"] * page.encrypted
    traits += [f"erasure-coded {coded}" for coded in dict.fromkeys(chunk.coded for chunk in chunks) if coded]
    kinds = Counter("fragment" if one.fragment else "replica" for chunk in chunks for one in chunk.replicas)
    stored = " and ".join(plural(count, kind) for kind, count in kinds.items())
    details = f" ({', '.join(traits)})" if traits else ""
    return f"{human_bytes(page.size)} in {plural(len(chunks), 'chunk')}{details}, {stored}"
