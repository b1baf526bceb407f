"""Runs the same S3 workloads on a new Trilith cluster and on another S3 store.

The stores alternate, so that both run under the same machine conditions. Each store gets a new bucket, which is emptied
and removed at the end. Every object has different content, so deduplication has no effect.
"""

import random
import re
import secrets
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Self
from urllib.parse import urlsplit

import trio

from chaos.bench.throughput import (
    SMALL_BYTES,
    MakeClient,
    Measurement,
    Operation,
    TargetBucket,
    WorkloadExhausted,
    for_each_concurrently,
    make_get_clients,
    make_put_clients,
    measure_throughput,
    send_expecting_success,
    unique_content,
    upload_in_parts,
)
from chaos.harness.http_client import Connection
from chaos.harness.local_cluster import LocalCluster
from cluster.errors import Refused
from cluster.limits import KIB, MIB
from trilith._client.settings import ConnectionSettings, settings_with_environment_keys

PART_BYTES = 8 * MIB
LISTED_KEYS = 2500
"""The number of keys under the prefix that the listing workload lists."""

READ_SHARE = 0.7
"""The share of reads in the mixed workload."""

REMOVAL_ATTEMPTS_MAX = 5
"""The maximum number of attempts to remove the benchmark's bucket."""

_KEY = re.compile(rb"<Key>([^<]+)</Key>")


@dataclass
class Store(TargetBucket):
    """An S3 store under test. `stored` maps each object size to the keys that were stored with that size."""

    name: str = ""
    stored: defaultdict[int, list[str]] = field(default_factory=lambda: defaultdict(list))

    @classmethod
    def with_random_bucket(cls, name: str, access: ConnectionSettings) -> Self:
        """Return a store with a random bucket name for this run. Does not create the bucket."""
        return cls(access, f"trilith-bench-{secrets.token_hex(4)}", s3=True, name=name)


type Workload = Callable[[Store, int], MakeClient]
"""A function that takes a store and an object size, and returns a factory for the workload's clients."""


def _put_workload(store: Store, size: int) -> MakeClient:
    return make_put_clients(store, "objects", size, store.stored[size])


def _get_workload(store: Store, size: int) -> MakeClient:
    return make_get_clients(store, store.stored[size], size)


def _head_workload(store: Store, _size: int) -> MakeClient:
    return make_get_clients(store, store.stored[SMALL_BYTES], SMALL_BYTES, "HEAD")


def _mixed_workload(store: Store, size: int) -> MakeClient:
    def make_client(client: int) -> Operation:
        write, read, rng = _put_workload(store, size)(client), _get_workload(store, size)(client), random.Random(client)

        async def read_or_write() -> None:
            await (read if store.stored[size] and rng.random() < READ_SHARE else write)()

        return read_or_write

    return make_client


def _repeating_workload(operation: Callable[[Store, Connection, int], Awaitable[None]]) -> Workload:
    """Return a workload in which each client repeatedly calls `operation`."""
    return lambda store, size: lambda _client: partial(operation, store, store.new_connection(), size)


async def _delete_stored_object(store: Store, connection: Connection, _size: int) -> None:
    """Delete a small object that an earlier workload stored. Raises WorkloadExhausted if no such object is left."""
    if not (stored := store.stored[SMALL_BYTES]):
        raise WorkloadExhausted
    await send_expecting_success(connection, "DELETE", store.path(stored.pop()))


async def _put_and_delete(store: Store, connection: Connection, size: int) -> None:
    """Store an object and delete it."""
    key = store.new_key("deleted")
    await send_expecting_success(connection, "PUT", store.path(key), unique_content(size))
    await send_expecting_success(connection, "DELETE", store.path(key))


async def _upload_multipart_object(store: Store, connection: Connection, size: int) -> None:
    key = store.new_key("parts")
    await upload_in_parts(connection, store.path(key), size, PART_BYTES)
    store.stored[size].append(key)


async def _list_and_check_count(store: Store, connection: Connection, _size: int) -> None:
    """List all `LISTED_KEYS` keys page by page, and check their number."""
    if len(keys := await _list_keys(connection, store, "listed%2F")) != LISTED_KEYS:
        raise RuntimeError(f"the listing returned {len(keys)} keys instead of {LISTED_KEYS}")


async def _list_keys(connection: Connection, store: Store, prefix: str) -> list[str]:
    keys: list[str] = []
    while True:
        after = f"&start-after={keys[-1].replace('/', '%2F')}" if keys else ""
        page = (
            await send_expecting_success(connection, "GET", f"/{store.bucket}?list-type=2&prefix={prefix}{after}")
        ).body
        keys += [key.decode() for key in _KEY.findall(page)]
        if b"<IsTruncated>true" not in page:
            return keys


WORKLOADS: tuple[tuple[str, int, int, Workload], ...] = (
    *(("PUT 4 KiB", clients, SMALL_BYTES, _put_workload) for clients in (1, 16, 64)),
    *(("GET 4 KiB", clients, SMALL_BYTES, _get_workload) for clients in (1, 16, 64)),
    ("HEAD", 16, 0, _head_workload),
    ("DELETE", 16, 0, _repeating_workload(_delete_stored_object)),
    ("PUT and DELETE 4 KiB", 16, SMALL_BYTES, _repeating_workload(_put_and_delete)),
    ("mixed 64 KiB", 16, 64 * KIB, _mixed_workload),
    *(("PUT 8 MiB", clients, 8 * MIB, _put_workload) for clients in (1, 8)),
    *(("GET 8 MiB", clients, 8 * MIB, _get_workload) for clients in (1, 8)),
    ("parts, 64 MiB", 4, 64 * MIB, _repeating_workload(_upload_multipart_object)),
    ("GET 64 MiB", 4, 64 * MIB, _get_workload),
    (f"list {LISTED_KEYS:,} keys", 4, 0, _repeating_workload(_list_and_check_count)),
)
"""The S3 workloads, as tuples of name, number of clients, bytes per operation and workload function. A workload may use
objects that an earlier workload stored."""


async def store_keys_to_list(store: Store) -> None:
    """Store the keys for the listing workload. Raises RuntimeError if a request fails."""
    await _send_for_each_key(store, [f"listed/{number:05d}" for number in range(LISTED_KEYS)], "PUT")


@asynccontextmanager
async def temporary_bucket(store: Store) -> AsyncIterator[None]:
    """Create the store's benchmark bucket with the keys to list, and remove the bucket when the context exits.

    Raises RuntimeError if a request fails.
    """
    await send_expecting_success(store.new_connection(), "PUT", f"/{store.bucket}")
    try:
        await store_keys_to_list(store)
        yield
    finally:
        with trio.CancelScope(shield=True):
            await _remove_bucket(store)
        store.close()


async def _remove_bucket(store: Store) -> None:
    """Empty and remove the benchmark bucket.

    Retries, because a store may still complete writes whose clients have disconnected. Raises RuntimeError if the last
    attempt fails.
    """
    connection = store.new_connection()  # a new connection, because stores close idle connections
    for attempt in range(1, REMOVAL_ATTEMPTS_MAX + 1):
        await _send_for_each_key(store, await _list_keys(connection, store, ""), "DELETE")
        try:
            await send_expecting_success(connection, "DELETE", f"/{store.bucket}")
            return
        except RuntimeError:
            if attempt == REMOVAL_ATTEMPTS_MAX:
                raise
        await trio.sleep(attempt)


async def _send_for_each_key(store: Store, keys: list[str], method: str) -> None:
    await for_each_concurrently(
        store, keys, lambda connection, key: send_expecting_success(connection, method, store.path(key))
    )


def store_from_url(url: str) -> Store:
    """Return the store at `url`, with the access key from the environment.

    Raises Refused if the URL is not an http:// URL or the keys are not set.
    """
    parts = urlsplit(url)
    if parts.scheme != "http" or not parts.hostname:
        raise Refused("BadEndpoint", f"{url} is not an http:// URL, such as http://127.0.0.1:9000")
    return Store.with_random_bucket(parts.netloc, settings_with_environment_keys(url, "--against"))


async def run(
    folder: Path, url: str, *, seconds: float, say: Callable[[str], object]
) -> list[tuple[Measurement, Measurement]]:
    """Compare a new cluster in `folder` with the store at `url`.

    Raises Refused if the URL or the keys are invalid, and RuntimeError if a request fails.
    """
    other = store_from_url(url)
    cluster = LocalCluster.with_default_api_count(folder / "cluster")
    async with cluster.running():
        return await compare(Store.with_random_bucket("Trilith", cluster.access()), other, seconds=seconds, say=say)


async def compare(
    ours: Store, other: Store, *, seconds: float, say: Callable[[str], object]
) -> list[tuple[Measurement, Measurement]]:
    """Run each workload on `ours` and then on `other`, and return the pairs of results. Raises RuntimeError if a
    request fails."""
    figures = []
    say(f"{'':<22} {'clients':>7}  {ours.name:>20} {other.name:>20}   ratio   p99 ms")
    async with temporary_bucket(ours), temporary_bucket(other):
        for name, clients, size, workload in WORKLOADS:
            first, second = [
                await measure_throughput(name, clients, size, seconds, workload(store, size)) for store in (ours, other)
            ]
            figures.append((first, second))
            say(_format_comparison_row(first, second, in_bytes=size >= MIB))
    return figures


def _format_comparison_row(ours: Measurement, other: Measurement, *, in_bytes: bool) -> str:
    values = [figure.mb_s if in_bytes else figure.per_s for figure in (ours, other)]
    ratio = f"{values[0] / values[1]:>6.2f}" if values[1] else "     -"
    shown = " ".join(f"{value:>15,.1f} {'MB/s' if in_bytes else '/s':<4}" for value in values)
    return f"{ours.name:<22} {ours.clients:>7}  {shown}  {ratio}   {ours.p99_ms:,.1f} and {other.p99_ms:,.1f}"
