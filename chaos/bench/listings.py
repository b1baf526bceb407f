"""Measures the latency of listing pages in a bucket with very many keys, compared with the same pages of a small
bucket.

The keys are written directly to the metadata, with many concurrent commands. The pages are requested over HTTP, as an
S3 client would. The two buckets are measured alternately, so that the ratio stays valid when the machine's speed
changes.
"""

import statistics
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from urllib.parse import quote

import trio

from chaos.bench.throughput import connected_to_members, measure_duration_s, send_expecting_success
from chaos.harness.http_client import Connection
from chaos.harness.local_cluster import LocalCluster
from cluster.config import Config
from metaraft.protocol.client import MetaClient
from metaraft.protocol.commands.buckets import CreateBucket
from metaraft.protocol.commands.objects import PutObject
from metaraft.protocol.model import Bucket, Inline, Replicated
from metaraft.protocol.queries.buckets import GetBucket

_LOADERS = 256
_EMPTY_ETAG = "d41d8cd98f00b204e9800998ecf8427e"
_FOLDERS = 10
"""The number of folders over which the keys (`FOLDER/NUMBER`) are spread. A listing with a delimiter returns this many
common prefixes."""


def make_numbered_key(number: int, keys: int, folders: int = _FOLDERS) -> str:
    """Return the key with this number, out of `keys` keys that are spread evenly over the folders. Keys sort by their
    numbers."""
    return f"{number * folders // keys}/{number:010d}"


async def create_filled_bucket(config: Config, bucket: str, keys: int, folders: int = _FOLDERS) -> None:
    """Create a bucket that contains `keys` empty objects."""
    async with connected_to_members(config) as client:
        await client.commit(
            CreateBucket(name=bucket, owner="root", scheme=Replicated(config.copies)), deadline=trio.current_time() + 30
        )
        found = await client.read(GetBucket(name=bucket), deadline=trio.current_time() + 30)
        await write_objects(client, found.bucket, (make_numbered_key(number, keys, folders) for number in range(keys)))


async def write_objects(client: MetaClient, bucket: Bucket, keys: Iterator[str], tags: Mapping[str, str] = {}) -> None:
    """Write an empty object for each key directly to the metadata, with many concurrent commands."""
    async with trio.open_nursery() as loaders:
        for _ in range(_LOADERS):
            loaders.start_soon(_write_objects_sequentially, client, bucket, keys, dict(tags))


async def _write_objects_sequentially(
    client: MetaClient, bucket: Bucket, keys: Iterator[str], tags: dict[str, str]
) -> None:
    for key in keys:
        content_type, body = "binary/octet-stream", Inline(b"")
        command = PutObject(
            bucket.name, bucket.bucket_id, key, 0, _EMPTY_ETAG, content_type, body, owner="root", tags=tags
        )
        await client.commit(command, deadline=trio.current_time() + 60)


def listing_page_queries(keys: int) -> dict[str, str]:
    """Return the query string for each kind of listing page, for a bucket with `keys` keys."""
    middle = quote(make_numbered_key(keys // 2, keys), safe="")
    return {
        "first page": "list-type=2&max-keys=1000",
        "page in the middle": f"list-type=2&max-keys=1000&start-after={middle}",
        "page with a delimiter": "delimiter=%2F&list-type=2&max-keys=1000",
    }


async def run(folder: Path, *, few: int, many: int, rounds: int, say: Callable[[str], None]) -> list[str]:
    """Create a small and a large bucket in a new cluster in `folder`, and return one line of median latencies for each
    kind of listing page."""
    cluster = LocalCluster(folder / "c")
    async with cluster.running():
        for bucket, keys in (("few", few), ("many", many)):
            began = trio.current_time()
            await create_filled_bucket(cluster.config, bucket, keys)
            say(f"{keys} keys loaded in {trio.current_time() - began:.0f} s")
        connection = Connection(cluster.access(), s3=True)
        return [await _compare_page_latency(connection, kind, few, many, rounds) for kind in listing_page_queries(few)]


async def _compare_page_latency(connection: Connection, kind: str, few: int, many: int, rounds: int) -> str:
    took: dict[str, list[float]] = {"few": [], "many": []}
    for _ in range(rounds):
        for bucket, keys in (("few", few), ("many", many)):
            took[bucket].append(
                await measure_duration_s(
                    send_expecting_success(connection, "GET", f"/{bucket}?{listing_page_queries(keys)[kind]}")
                )
            )
    few_ms, many_ms = (1000 * statistics.median(took[bucket]) for bucket in ("few", "many"))
    return f"{kind:<22} {round(few_ms, 2):>8} ms  {round(many_ms, 2):>8} ms  ratio {round(many_ms / few_ms, 2)}"
