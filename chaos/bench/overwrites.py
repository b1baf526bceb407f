"""Checks whether disk usage, database size and memory level off while 16 clients overwrite small objects at full
speed.

Memory use rises until two caches are full: that of hash lists in an API process, and that of recent log entries in a
member. A run that ends before then reports this rise as growth.
"""

import itertools
from collections.abc import Callable, Sequence
from contextlib import closing
from pathlib import Path
from random import Random
from statistics import median

import msgspec
import trio

from chaos.bench.throughput import TargetBucket, for_each_concurrently, send_expecting_success, unique_content
from chaos.bench.upkeep import file_sizes
from chaos.harness.processes import ClusterProcesses, private_memory_bytes
from cluster.limits import KIB, MIB
from metaraft.rows.lmdb import DATA_FILE

OBJECTS = 2000
HORIZON_S = 10.0
SAMPLES = 120

GROWTH_MAX = 1.01
"""The growth factor above which a measured size (disk usage, database size or memory) counts as still growing.

Both the peak and the median in the last third of the run must exceed their values in the earlier thirds by this factor.
The factor is small because a process starts with a lot of memory, so a leak adds only a small share.
"""

PEAK_GROWTH_MAX = 1.2
"""The growth factor above which a measured size (disk usage, database size or memory) counts as still growing because
of its peak alone, whatever its median."""


class Report(msgspec.Struct):
    """The results of the overwrite benchmark.

    `peaks_mib` has the peak of each measured size in each third of the run. `growing` lists the sizes that have not
    levelled off.
    """

    puts_per_s: int
    peaks_mib: dict[str, list[float]]
    growing: list[str]


async def run(folder: Path, seconds: float, say: Callable[[str], None]) -> Report:
    """Overwrite objects on a new cluster in `folder`. Raises RuntimeError if a request fails."""
    roles, random, puts = ClusterProcesses(folder), Random(0), itertools.count()
    timings = msgspec.structs.replace(roles.config.timings, horizon_s=HORIZON_S, trash_s=0, compacted_pack_s=0)
    roles.configure(msgspec.structs.replace(roles.config, timings=timings))
    samples: list[dict[str, int]] = []

    async def overwrite() -> None:
        with closing(TargetBucket(roles.access(), s3=True)) as target:
            paths = (target.path(f"k{number % OBJECTS}") for number in puts)
            await for_each_concurrently(
                target,
                paths,
                lambda to, path: send_expecting_success(to, "PUT", path, unique_content(random.randint(5, 200) * KIB)),
            )

    async with roles.running(), trio.open_nursery() as nursery:
        nursery.start_soon(overwrite)
        began = trio.current_time()
        for number in range(1, SAMPLES + 1):
            await trio.sleep_until(began + seconds * number / SAMPLES)
            samples.append(sizes := await trio.to_thread.run_sync(_sample_disk_and_memory_sizes, roles))
            if number % 10 == 0:
                say(f"{trio.current_time() - began:.0f} s: {sizes['disks'] // MIB} MiB on the disks")
        puts_per_s = next(puts) / (trio.current_time() - began)
        nursery.cancel_scope.cancel()
    return build_size_growth_report(samples, round(puts_per_s))


def build_size_growth_report(samples: Sequence[dict[str, int]], puts_per_s: int) -> Report:
    """Build the report from samples of disk usage, database size and memory, in bytes. The number of samples must be a
    multiple of three."""
    thirds = list(itertools.batched(samples, len(samples) // 3, strict=True))
    peaks = {name: [round(max(one[name] for one in third) / MIB, 1) for third in thirds] for name in samples[0]}
    growing = [name for name in peaks if _is_size_still_growing([[one[name] for one in third] for third in thirds])]
    return Report(puts_per_s, peaks, growing)


def _is_size_still_growing(thirds: list[list[int]]) -> bool:
    *earlier, last = thirds
    peak, usual = max(map(max, earlier)), max(median(third) for third in earlier)
    return max(last) > PEAK_GROWTH_MAX * peak or (max(last) > GROWTH_MAX * peak and median(last) > GROWTH_MAX * usual)


def _sample_disk_and_memory_sizes(roles: ClusterProcesses) -> dict[str, int]:
    config = roles.config
    members = [config.path(member.directory) for member in config.member]
    return {
        "disks": sum(sum(file_sizes(config.path(node.directory))) for node in config.chunkd),
        "database": max(file.stat().st_size for member in members for file in member.rglob(DATA_FILE)),
        "folder of a member": max(sum(file_sizes(member)) for member in members),
        **{f"memory of {name}": private_memory_bytes(process.pid) for name, process in roles.processes.items()},
    }
