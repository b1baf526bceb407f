"""Measures the cost of bucket snapshots, and how fast a bucket is restored after all its objects were overwritten and
deleted.

rclone reads the snapshot and the restored bucket, and the MD5 of each object must match the original upload. Writes and
listings alternate between a bucket with snapshots and a bucket without, so that the ratio of the two buckets' timings
stays valid when the machine's speed changes.
"""

import base64
import hashlib
import itertools
import os
import statistics
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import trio

from chaos.bench.throughput import TargetBucket, for_each_concurrently, measure_duration_s, unique_content
from chaos.harness.http_client import Connection, Response
from chaos.harness.local_cluster import NO_USER_STATE_ENV, LocalCluster

SNAPSHOTS = 10
_COMPARED_KEYS = 1000
_KEYS_PER_ROUND = 100
_OVERWRITE_BYTES = 16
_DELETE_BATCH_KEYS = 1000
_LISTINGS = 50
_ATTEMPTS = 10
_SETTLED_S = 120
_WAIT_S_MAX = 3600.0


class Report(msgspec.Struct, kw_only=True):
    """The results of the snapshot benchmark.

    `chunks_held` is the number of replicas on all disks while only the snapshot references the objects, and
    `chunks_left` is that number after the snapshot is deleted. The ratios divide the times in a bucket with ten
    snapshots, each of which contains all keys, by the times in a bucket without snapshots. `put_ms_during_restore` is
    the median latency of a client that writes to another bucket during the restore.
    """

    objects: int
    snapshot_ms: float
    alias_is_equal: bool
    restored_per_s: int
    restored_is_equal: bool
    put_ms_before_restore: float
    put_ms_during_restore: float
    chunks_held: int
    chunks_left: int
    space_back_s: float
    check_is_clean: bool
    write_ratio: float
    listing_ratio: float

    @property
    def is_correct(self) -> bool:
        return self.alias_is_equal and self.restored_is_equal and self.check_is_clean and not self.chunks_left


async def run(folder: Path, *, objects: int, size: int, say: Callable[[str], None]) -> Report:
    """Run the snapshot benchmark on a new cluster in `folder`. Needs rclone."""
    cluster = LocalCluster(folder)
    ports = ("--apis", "1", "--port", "0", "--admin-port", "0")
    await trio.to_thread.run_sync(
        partial(cluster.run_command, "init", str(folder), *ports, env=os.environ | NO_USER_STATE_ENV)
    )
    cluster.set_timings(horizon_s=5.0, horizon_full_s=5.0, trash_s=0.0, compacted_pack_s=0.0)
    async with cluster.running():
        bench = _SnapshotBenchmark(cluster, size)
        bucket, keys = (
            await bench.create_bucket("undone"),
            [f"{number % 100}/{number:08d}" for number in range(objects)],
        )
        say(f"writing {objects:,} objects")
        sums = await bench.put_objects(bucket, keys)
        snapshot_s, alias = await bench.create_snapshot(bucket, "good")
        say("overwriting and deleting the objects")
        await bench.put_objects(bucket, keys, size=_OVERWRITE_BYTES)
        await bench.delete_objects(bucket, keys)
        say("reading the snapshot with rclone")
        alias_is_equal, chunks_held = (
            await bench.download_md5_sums(alias) == sums,
            await bench.wait_for_garbage_collection(cluster.config.copies * objects),
        )
        say("restoring")
        restore_s, before_s, during_s = await bench.measure_restore(bucket, "good", objects)
        restored_is_equal = await bench.download_md5_sums(bucket.bucket) == sums
        say("removing the objects and the snapshots")
        await bench.delete_objects(bucket, keys)
        space_back_s = await measure_duration_s(bench.delete_snapshots_and_wait_for_gc(bucket))
        chunks_left = await bench.count_replicas()
        checked = await trio.to_thread.run_sync(partial(cluster.run_command, "check", str(folder), check=False))
        say(f"measuring writes and listings in a bucket with {SNAPSHOTS} snapshots")
        write_ratio, listing_ratio = await bench.measure_snapshot_overhead(min(objects, _COMPARED_KEYS))
    return Report(
        objects=objects,
        snapshot_ms=round(1000 * snapshot_s, 1),
        alias_is_equal=alias_is_equal,
        restored_per_s=int(objects / restore_s),
        restored_is_equal=restored_is_equal,
        put_ms_before_restore=round(1000 * before_s, 1),
        put_ms_during_restore=round(1000 * during_s, 1),
        chunks_held=chunks_held,
        chunks_left=chunks_left,
        space_back_s=round(space_back_s, 1),
        check_is_clean=checked.returncode == 0,
        write_ratio=round(write_ratio, 3),
        listing_ratio=round(listing_ratio, 3),
    )


async def _send_with_retries(
    connection: Connection, method: str, path: str, body: bytes = b"", headers: str = ""
) -> Response:
    """Send a request that must succeed, and return the response.

    A 503 is retried, so that one stall does not abort a long run. Raises RuntimeError if the request fails.
    """
    headers += f"Idempotency-Key: {os.urandom(8).hex()}\r\n" if path.startswith("/buckets/") else ""
    attempt = 1
    while (response := await connection.request(method, path, body=body, headers=headers)).status == 503:
        if (attempt := attempt + 1) > _ATTEMPTS:
            break
        await trio.sleep(1)
    if response.status >= 300:
        raise RuntimeError(f"{method} {path} returned {response.status}: {response.body[:500]!r}")
    return response


class _SnapshotBenchmark:
    """The steps of the snapshot benchmark. Object requests use the S3 API, and all other requests use the REST API."""

    def __init__(self, cluster: LocalCluster, size: int) -> None:
        self._cluster = cluster
        self._size = size
        self._access = cluster.access()

    async def _call_rest_api(self, method: str, path: str, body: object = None) -> Any:
        connection = Connection(self._access)  # a new connection, because the server closes idle ones during long steps
        response = await _send_with_retries(
            connection, method, path, b"" if body is None else msgspec.json.encode(body)
        )
        connection.close_nowait()
        return msgspec.json.decode(response.body or b"null")

    async def create_bucket(self, name: str) -> TargetBucket:
        await self._call_rest_api("PUT", f"/buckets/{name}")
        return TargetBucket(self._cluster.access(), name, s3=True)

    async def put_objects(self, bucket: TargetBucket, keys: Iterable[str], size: int = 0) -> dict[str, str]:
        """Write new content to each key, and return the MD5 of the content by key."""
        sums: dict[str, str] = {}

        async def put(connection: Connection, key: str) -> None:
            body = unique_content(size or self._size)
            assert isinstance(body, bytes), "the benchmark's objects must be small enough to be generated in one piece"
            sums[key] = hashlib.md5(body, usedforsecurity=False).hexdigest()
            await _send_with_retries(connection, "PUT", bucket.path(key), body)

        await for_each_concurrently(bucket, keys, put)
        bucket.close()
        return sums

    async def delete_objects(self, bucket: TargetBucket, keys: Iterable[str]) -> None:
        connection = bucket.new_connection()
        for some in itertools.batched(keys, _DELETE_BATCH_KEYS, strict=False):
            body = f"<Delete>{''.join(f'<Object><Key>{key}</Key></Object>' for key in some)}</Delete>".encode()
            md5 = base64.b64encode(hashlib.md5(body, usedforsecurity=False).digest()).decode()
            await _send_with_retries(connection, "POST", f"/{bucket.bucket}?delete=", body, f"Content-MD5: {md5}\r\n")
        bucket.close()

    async def create_snapshot(self, bucket: TargetBucket, label: str) -> tuple[float, str]:
        """Create a bucket snapshot, and return the request's duration in seconds and the snapshot's bucket alias."""
        began = trio.current_time()
        taken = await self._call_rest_api("POST", f"/buckets/{bucket.bucket}/snapshots", {"label": label})
        return trio.current_time() - began, taken["alias"]

    async def download_md5_sums(self, bucket: str) -> dict[str, str]:
        """Download all objects of a bucket with rclone, and return their MD5 by key."""
        access = self._cluster.access()
        remote = {"TYPE": "s3", "PROVIDER": "Other", "ENDPOINT": access.endpoint}
        remote |= {"ACCESS_KEY_ID": access.access_key, "SECRET_ACCESS_KEY": access.secret_key}
        environment = {"PATH": os.environ["PATH"], "RCLONE_CONFIG": os.devnull}
        environment |= {f"RCLONE_CONFIG_T_{name}": value for name, value in remote.items()}
        line = ["rclone", "md5sum", "--download", "--transfers", "16", "--checkers", "16", f"t:{bucket}"]
        listed = (await trio.run_process(line, capture_stdout=True, env=environment)).stdout.decode()
        return {key: digest for digest, key in map(str.split, listed.splitlines())}

    async def measure_restore(self, bucket: TargetBucket, label: str, objects: int) -> tuple[float, float, float]:
        """Restore the bucket to the snapshot `label`.

        Returns the duration of the restore, and the median latency of a small PUT before and during the restore, in
        seconds.
        """
        writer, jobs = Connection(self._cluster.access(), s3=True), f"/buckets/{bucket.bucket}/jobs"

        async def write() -> float:
            await trio.sleep(0.02)
            return await measure_duration_s(_send_with_retries(writer, "PUT", "/default/other", b"x"))

        before, during = [await write() for _ in range(20)], []
        began = trio.current_time()
        job = await self._call_rest_api("POST", jobs, {"kind": "restore", "to": label})
        with trio.fail_after(_WAIT_S_MAX):
            while job["state"] == "running":
                during.append(await write())
                job = await self._call_rest_api("GET", f"{jobs}/{job['id']}")
        if job["counts"]["created"] != objects:
            raise RuntimeError(f"the restore job did not recreate all objects: {job}")
        return trio.current_time() - began, statistics.median(before), statistics.median(during)

    async def count_replicas(self) -> int:
        status = await trio.to_thread.run_sync(self._cluster.status)
        return sum(disk["chunks"] for disk in status["chunkds"])

    async def wait_for_garbage_collection(self, expected: int) -> int:
        """Wait until the number of replicas falls to `expected` or stays unchanged for `_SETTLED_S` seconds, and return
        that number."""
        counts = [await self.count_replicas()]
        while counts[-1] > expected and counts[-_SETTLED_S:].count(counts[-1]) < _SETTLED_S:
            await trio.sleep(1)
            counts.append(await self.count_replicas())
        return counts[-1]

    async def delete_snapshots_and_wait_for_gc(self, bucket: TargetBucket) -> None:
        """Delete all snapshots of the bucket, and wait until garbage collection has deleted all chunks."""
        path = f"/buckets/{bucket.bucket}/snapshots"
        for snapshot in (await self._call_rest_api("GET", path))["snapshots"]:
            await self._call_rest_api("DELETE", f"{path}/{snapshot['label']}")
        # No chunk is deleted for minutes, until the references to all chunks have been removed.
        with trio.move_on_after(_WAIT_S_MAX):
            while await self.count_replicas():  # noqa: ASYNC110 - polls the state of other processes
                await trio.sleep(1)

    async def measure_snapshot_overhead(self, count: int) -> tuple[float, float]:
        """Return how many times longer writes and listings take in a bucket with snapshots than in a bucket without.

        Each timed write replaces a version that a snapshot must keep.
        """
        plain, kept = await self.create_bucket("plain"), await self.create_bucket("kept")
        keys, writes = [f"{number:08d}" for number in range(count)], []
        for number in range(2 * SNAPSHOTS):
            if number:
                await self.create_snapshot(kept, f"s{number}")
            if number > SNAPSHOTS:
                await self._call_rest_api("DELETE", f"/buckets/kept/snapshots/s{number - SNAPSHOTS}")
            for turn, at in enumerate(range(0, count, _KEYS_PER_ROUND)):
                ratio = await _measure_duration_ratio(
                    partial(self.put_objects, keys=keys[at : at + _KEYS_PER_ROUND]), plain, kept, number + turn
                )
                writes += [ratio] * (number >= SNAPSHOTS)
        connection = plain.new_connection()

        async def list_page(bucket: TargetBucket) -> None:
            await _send_with_retries(connection, "GET", f"/{bucket.bucket}?list-type=2")

        listings = [await _measure_duration_ratio(list_page, plain, kept, turn) for turn in range(_LISTINGS)]
        return statistics.median(writes), statistics.median(listings)


async def _measure_duration_ratio(
    action: Callable[[TargetBucket], Awaitable[object]], plain: TargetBucket, kept: TargetBucket, turn: int
) -> float:
    """Return the duration of `action` on the bucket `kept` divided by its duration on the bucket `plain`.

    The order of the two calls alternates with `turn`.
    """
    took = {one.bucket: await measure_duration_s(action(one)) for one in ((plain, kept) if turn % 2 else (kept, plain))}
    return took[kept.bucket] / took[plain.bucket]
