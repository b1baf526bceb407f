"""Measures the disk usage of small objects on three disks, and whether repair and garbage collection keep up with the
clients.

The steward is paused while its work is prepared. Each duration starts when the steward resumes, so it includes the
steward's waiting times. Syncs are counted in a second cluster, because strace would slow down the other measurements.
"""

import signal
from collections.abc import Callable, Collection, Sequence
from contextlib import closing, suppress
from pathlib import Path
from random import Random
from typing import Self

import msgspec
import trio

from api.operator.admin.action import connect_to_cluster
from chaos.bench.replicas import replace_disk, store_objects, wait_for_replicas
from chaos.bench.stalls import HORIZON_S, WORK_S_MAX
from chaos.bench.throughput import (
    TargetBucket,
    fetch_and_discard_object,
    for_each_concurrently,
    measure_duration_s,
    send_expecting_success,
)
from chaos.harness.processes import ClusterProcesses
from cluster.limits import KIB
from cluster.local.create import STEWARD_NAME

PHASES = ("repair", "free", "syncs")

_FREED_SPACE_SHARE = 0.8
_TRACED_OBJECTS_MAX = 5000
_SPACE_POLL_S = 0.5


class BackgroundTaskSpeed(msgspec.Struct):
    """The duration of a background task.

    `times_fill` is the task's rate divided by the rate at which the clients stored the same objects.
    """

    seconds: float
    times_fill: float

    @classmethod
    def from_durations(cls, seconds: float, fill_s: float) -> Self:
        """Return the result for a task that took `seconds` on objects that the clients stored in `fill_s` seconds."""
        return cls(round(seconds, 2), round(fill_s / seconds, 2))


class Report(msgspec.Struct, omit_defaults=True):
    """The results of the small-object benchmark.

    `files_per_object` counts the files on all disks. `space_ratio` is the space used on the fullest disk divided by the
    total size of the objects. `deletion` is the time until the daemons have deleted all garbage, and `space_back` is
    the time until the file system has regained 80 % of the space.
    """

    objects: int
    fill_s: float
    files_per_object: float
    space_ratio: float
    repair: BackgroundTaskSpeed | None = None
    deletion: BackgroundTaskSpeed | None = None
    space_back: BackgroundTaskSpeed | None = None
    syncs_per_replica: float | None = None


async def run(folder: Path, phases: Collection[str], objects: int, say: Callable[[str], None]) -> Report:
    """Run the selected `PHASES` on new clusters in `folder`.

    Raises RuntimeError if a request fails, and trio.TooSlowError if the background work does not finish in time.
    """
    sizes = Random(0).choices(range(5 * KIB, 200 * KIB + 1), k=objects)
    roles = ClusterProcesses(folder / "a")
    timings = msgspec.structs.replace(roles.config.timings, horizon_s=HORIZON_S, trash_s=0, compacted_pack_s=0)
    roles.configure(msgspec.structs.replace(roles.config, timings=timings))
    async with roles.running():
        say(f"storing {objects:,} objects")
        stored, fill_s = await _store_and_time_objects(roles, sizes)
        disks = await trio.to_thread.run_sync(_file_sizes_by_disk, roles)
        files, space = sum(map(len, disks)) / objects, max(map(sum, disks)) / sum(sizes)
        report = Report(objects, round(fill_s, 2), round(files, 4), round(space, 3))
        if "repair" in phases:
            say("replacing a disk")
            report.repair = BackgroundTaskSpeed.from_durations(await _measure_repair_s(roles, objects), fill_s)
        if "free" in phases:
            say("deleting 90 % of the objects")
            report.deletion, report.space_back = await _measure_space_reclaim(roles, stored, fill_s)
    if "syncs" in phases:
        say("counting the syncs of the chunk daemons")
        report.syncs_per_replica = round(await _measure_syncs_per_replica(folder, sizes[:_TRACED_OBJECTS_MAX]), 3)
    return report


async def _store_and_time_objects(roles: ClusterProcesses, sizes: Sequence[int]) -> tuple[dict[str, int], float]:
    """Store objects of the given sizes. Return their sizes by URL path, and the seconds until all replicas were
    stored."""
    async with connect_to_cluster(roles.config) as (_, nodes):
        with closing(TargetBucket(roles.access(), s3=True)) as target:
            began = trio.current_time()
            paths = await store_objects(target, nodes, sizes)
            return dict(zip(paths, sizes, strict=True)), trio.current_time() - began


async def _measure_repair_s(roles: ClusterProcesses, objects: int) -> float:
    roles.kill(STEWARD_NAME, signal.SIGSTOP)
    await replace_disk(roles)
    return await _resume_steward_and_await_replicas(roles, objects)


async def _measure_space_reclaim(
    roles: ClusterProcesses, stored: dict[str, int], fill_s: float
) -> tuple[BackgroundTaskSpeed, BackgroundTaskSpeed]:
    """Delete 90 % of the objects, and measure the time until their chunks are deleted and until the space is freed.

    Afterwards, checks that the remaining objects can be read.
    """

    async def used_bytes() -> int:
        return sum(map(sum, await trio.to_thread.run_sync(_file_sizes_by_disk, roles)))

    kept, goal_bytes = list(stored)[::10], (1 - _FREED_SPACE_SHARE) * await used_bytes()
    roles.kill(STEWARD_NAME, signal.SIGSTOP)
    with closing(TargetBucket(roles.access(), s3=True)) as target:
        await for_each_concurrently(
            target, stored.keys() - kept, lambda connection, path: send_expecting_success(connection, "DELETE", path)
        )
        deletion_s = await _resume_steward_and_await_replicas(roles, len(kept))
        deleted_at = trio.current_time()
        with trio.fail_after(WORK_S_MAX):
            while await used_bytes() > goal_bytes:  # noqa: ASYNC110 - polls the state of other processes
                await trio.sleep(_SPACE_POLL_S)
        space_s = deletion_s + trio.current_time() - deleted_at
        await for_each_concurrently(
            target, kept, lambda connection, path: fetch_and_discard_object(connection, "GET", path, stored[path])
        )
    return BackgroundTaskSpeed.from_durations(
        deletion_s, fill_s * (1 - len(kept) / len(stored))
    ), BackgroundTaskSpeed.from_durations(space_s, fill_s * _FREED_SPACE_SHARE)


async def _resume_steward_and_await_replicas(roles: ClusterProcesses, objects: int) -> float:
    """Resume the steward, and return the seconds until the disks store the replicas of exactly `objects` objects."""
    async with connect_to_cluster(roles.config) as (_, nodes):
        roles.kill(STEWARD_NAME, signal.SIGCONT)
        with trio.fail_after(WORK_S_MAX):
            return await measure_duration_s(wait_for_replicas(nodes, objects * roles.config.copies))


async def _measure_syncs_per_replica(folder: Path, sizes: Sequence[int]) -> float:
    traces = {node.name: folder / f"{node.name}.trace" for node in ClusterProcesses(folder / "b").config.chunkd}
    tracing = ["strace", "-D", "-f", "--seccomp-bpf", "--trace=fsync,fdatasync", "-o"]
    roles = ClusterProcesses(folder / "b", wrap={name: [*tracing, str(trace)] for name, trace in traces.items()})

    def count_syncs() -> int:
        return sum(trace.read_bytes().count(b"sync(") for trace in traces.values())

    async with roles.running():
        before = count_syncs()
        await _store_and_time_objects(roles, sizes)
        return (count_syncs() - before) / (len(sizes) * roles.config.copies)


def _file_sizes_by_disk(roles: ClusterProcesses) -> list[list[int]]:
    """Return the allocated size in bytes of every file, as one list for each disk."""
    return [file_sizes(roles.config.path(node.directory)) for node in roles.config.chunkd]


def file_sizes(folder: Path) -> list[int]:
    """Return the allocated size in bytes of every file below a folder."""
    sizes = []
    for parent, _, names in folder.walk():
        for name in names:
            with suppress(FileNotFoundError):  # a server may have just removed the file
                sizes.append(512 * (parent / name).stat().st_blocks)
    return sizes
