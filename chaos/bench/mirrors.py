"""Measures how much metadata mirrors slow down small PUTs.

Two clusters differ only in `mirror.enabled`. They receive load alternately, so that the ratio of their timings stays
valid when the machine's speed changes. All three members of a cluster write their mirrors to the same drive.
"""

import os
import statistics
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path

import msgspec
import trio

from chaos.bench.throughput import (
    TargetBucket,
    for_each_concurrently,
    measure_duration_s,
    send_expecting_success,
    unique_content,
)
from chaos.harness.http_client import Connection
from chaos.harness.local_cluster import NO_USER_STATE_ENV, LocalCluster
from cluster.errors import Refused
from cluster.limits import KIB
from cluster.local.settings import change_settings
from metaraft.mirror.active import INTERVAL_S
from metaraft.mirror.drive import device_id_of


class Report(msgspec.Struct, kw_only=True):
    """The PUT rates with and without mirrors.

    `time_ratio` is the time of a round with mirrors divided by the time without them, as the median over all rounds.
    """

    puts_per_s_with: int
    puts_per_s_without: int
    time_ratio: float


async def run(folder: Path, disks: Path, *, puts: int, rounds: int, say: Callable[[str], None]) -> Report:
    """Compare two new clusters in `folder`, whose disks are in the folder `disks`.

    Raises Refused (SameDrive) if both folders are on the same drive.
    """
    if device_id_of(folder.parent) == device_id_of(disks.parent):
        raise Refused(
            "SameDrive", "--disks must be on a different drive from --folder, because otherwise no mirror is written"
        )
    mirrored = await trio.to_thread.run_sync(partial(_create_cluster, folder / "a", disks / "a", is_mirrored=True))
    plain = await trio.to_thread.run_sync(partial(_create_cluster, folder / "b", disks / "b", is_mirrored=False))
    times: dict[LocalCluster, list[float]] = {mirrored: [], plain: []}

    def are_mirrors_current() -> bool:
        return all(one["mirror"] and one["mirror"]["state"] == "current" for one in mirrored.status()["members"])

    async with mirrored.running(), plain.running():
        await trio.to_thread.run_sync(mirrored.wait_until, are_mirrors_current)
        for number in range(rounds):
            for cluster in (mirrored, plain) if number % 2 else (plain, mirrored):
                times[cluster].append(
                    await measure_duration_s(_put_objects(cluster, range(number * puts, (number + 1) * puts)))
                )
                await trio.sleep(INTERVAL_S)  # waits for the last mirror write, which would slow the other cluster
            say(f"{puts:,} PUTs: {times[mirrored][-1]:.2f} s with mirrors, {times[plain][-1]:.2f} s without")
    return Report(
        puts_per_s_with=int(puts / statistics.mean(times[mirrored])),
        puts_per_s_without=int(puts / statistics.mean(times[plain])),
        time_ratio=round(statistics.median(one / other for one, other in zip(*times.values(), strict=True)), 3),
    )


def _create_cluster(folder: Path, disks: Path, *, is_mirrored: bool) -> LocalCluster:
    cluster, options = LocalCluster(folder), ["--apis", "1", "--port", "0", "--admin-port", "0"]
    for name in "123":
        (disks / name).mkdir(parents=True)
        options += ("--disk", str(disks / name))
    cluster.run_command("init", str(folder), *options, env=os.environ | NO_USER_STATE_ENV)
    change_settings(cluster.config, {"mirror.enabled": is_mirrored}, write=True)
    return cluster


async def _put_objects(cluster: LocalCluster, keys: range) -> None:
    async def put(connection: Connection, key: int) -> None:
        await send_expecting_success(connection, "PUT", target.path(f"{key:08d}"), unique_content(KIB))

    with closing(TargetBucket(cluster.access(), s3=True)) as target:
        await for_each_concurrently(target, keys, put)
