"""Runs the steps of `trilith chaos measure large` on one cluster. Each result is saved in the cluster's folder, so that
an interrupted run can be resumed."""

import shutil
from collections.abc import Callable, Collection
from pathlib import Path

import msgspec
import trio

from chaos.bench.large.build import build_cluster
from chaos.bench.large.site import LargeCluster, WriteCounts, database_files
from chaos.bench.large.steps import STEPS
from cluster.config import FILE_NAME, load
from cluster.limits import MIB

MEMORY_BYTES_MIN = 256 * MIB
"""The lowest memory limit for a member. A member and its child processes need this much even with a small database."""

_RESULTS = "results.json"


class StepCost(msgspec.Struct):
    """The measured cost of one step.

    `cpu_s` is the CPU time of all processes, including the time spent on the clients' writes. `grown_bytes` is the
    growth of the database file on the members that were not replaced. `written_bytes` is the smallest amount that any
    member wrote to the drive.
    """

    objects: int
    seconds: float
    cpu_s: float
    puts: int
    failed_puts: int
    grown_bytes: int
    written_bytes: int = 0


class LargeClusterResults(msgspec.Struct):
    """The saved results for one cluster. `memory_bytes` is the memory limit of each member."""

    objects: int
    database_bytes: int
    memory_bytes: int
    costs: dict[str, StepCost] = {}


async def run(folder: Path, objects: int, steps: Collection[str], say: Callable[[str], None]) -> LargeClusterResults:
    """Build the cluster in `folder` unless it is already built, and run each of `steps` that has no saved result.

    Raises Refused (NoCgroups) if memory limits cannot be set, and RuntimeError if a step fails or an object is wrong
    afterwards.
    """
    if (folder / _RESULTS).exists():
        results = msgspec.json.decode((folder / _RESULTS).read_bytes(), type=LargeClusterResults)
    else:
        shutil.rmtree(folder, ignore_errors=True)
        await build_cluster(folder, objects, say)
        size = database_files(load(folder / FILE_NAME))[0].stat().st_size
        _save_results(folder, results := LargeClusterResults(objects, size, max(MEMORY_BYTES_MIN, size // 4)))
    if left := [name for name in STEPS if name in steps and name not in results.costs]:
        say("starting the cluster")
        async with LargeCluster.running(folder, objects, results.memory_bytes, say) as site:
            for name in left:
                say(f"running the step {name}")
                results.costs[name] = await _measure_step(site, name)
                await site.verify()
                _save_results(folder, results)
    return results


async def _measure_step(site: LargeCluster, name: str) -> StepCost:
    files, writes = database_files(site.roles.config), WriteCounts()
    before = {(found := file.stat()).st_ino: found.st_size for file in files}
    began, cpu_s, written = trio.current_time(), site.cpu_s(), site.written_bytes()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(site.write_continuously, writes)
        objects = await STEPS[name](site)
        nursery.cancel_scope.cancel()
    seconds, cpu_s = trio.current_time() - began, site.cpu_s() - cpu_s
    grown = max(found.st_size - before.get(found.st_ino, found.st_size) for found in map(Path.stat, files))
    least = min(count - written[pid] for pid, count in site.written_bytes().items() if pid in written)
    return StepCost(objects, round(seconds, 1), round(cpu_s, 1), writes.stored, writes.failed, grown, least)


def _save_results(folder: Path, results: LargeClusterResults) -> None:
    (draft := folder / f"{_RESULTS}.new").write_bytes(msgspec.json.format(msgspec.json.encode(results)))
    draft.replace(folder / _RESULTS)
