"""The rows of `trilith chaos measure hard-drive-upkeep`. Each compares a task on a cold drive with the plainest way
to touch the same data: a sequential read, or `cp -a`."""

import shutil
import subprocess
import sys
import tempfile
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from operator import sub
from pathlib import Path

import trio

from chaos.bench.hard_drives import upkeep_steps
from chaos.bench.hard_drives.drives import DriveWork, emulated_drive
from chaos.bench.hard_drives.rig import Rig, Setup, running_rig
from chaos.bench.hard_drives.rows import Stock, fill
from chaos.bench.large.build import build_cluster
from chaos.bench.minio.stores import BUCKET, TRILITH
from chaos.harness.local_cluster import BACKUP_PASSWORD_ENV
from chaos.harness.memory_groups import evict_file_from_page_cache, memory_group
from chaos.harness.programs import run_program
from cluster.config import FILE_NAME, load
from cluster.errors import Unavailable
from cluster.limits import KIB, MIB
from metaraft.rows.lmdb import DATA_FILE
from metaraft.storage.member_folder import store_directory

_SEQUENTIAL_BYTES_PER_S = 180e6  # as in `emulator.c`
_DATABASE_OBJECTS, _DATABASE_MEMORY_BYTES = 500_000, 256 * MIB
_TASK_S = 900
_STEP = sys.executable, "-P", upkeep_steps.__file__


@dataclass(frozen=True)
class UpkeepCost:
    """The drive's work for a task on `size` bytes, and the busy time of the `reference` for the same data."""

    work: DriveWork
    size: int
    reference: str
    reference_s: float


async def measure_row(name: str, folder: Path, setup: Setup) -> UpkeepCost:
    """Measure one row on a new drive below `folder`. Raises Refused or Unavailable if a step fails."""
    with tempfile.TemporaryDirectory(dir=folder) as data:
        return await ROWS[name](Path(data), setup)


def _beside_sequential_read(work: DriveWork, size: int) -> UpkeepCost:
    return UpkeepCost(work, size, "sequential read", size / _SEQUENTIAL_BYTES_PER_S)


@contextmanager
def _rig_without_server(folder: Path, setup: Setup) -> Iterator[Rig]:
    with memory_group(folder.name) as group, emulated_drive(setup.emulator, folder / "drive", setup.file_system) as one:
        try:
            yield Rig((), folder, setup, [one], group)
        finally:
            group.kill_processes()


def _run_in_group(rig: Rig, *line: str | Path) -> None:
    run_program(*rig.group.command_prefix, *line)


def _measure_cold_command(rig: Rig, *line: str | Path) -> DriveWork:
    rig.evict_caches()
    before = rig.work()
    _run_in_group(rig, *line)
    rig.drives[0].sync()
    return rig.work() - before


async def _measure_database_copy(step: str, folder: Path, setup: Setup) -> UpkeepCost:
    if not (built := folder.parent / "database").exists():  # both rows use the same database
        await build_cluster(built, _DATABASE_OBJECTS, lambda _: None)
    config = load(built / FILE_NAME)
    with _rig_without_server(folder, setup) as rig:
        file = rig.drives[0].folder / DATA_FILE
        with rig.without_delays():
            shutil.copyfile(store_directory(config, config.member[0]) / DATA_FILE, file)
            evict_file_from_page_cache(file)
        size = file.stat().st_size
        rig.group.limit(_DATABASE_MEMORY_BYTES)
        return _beside_sequential_read(_measure_cold_command(rig, *_STEP, step, file.parent, config.cluster_id), size)


async def _measure_scrub(folder: Path, setup: Setup) -> UpkeepCost:
    with _rig_without_server(folder, setup) as rig:
        with rig.without_delays():
            _run_in_group(rig, *_STEP, "fill", disk := rig.drives[0].folder / "disk")
        return _beside_sequential_read(_measure_scrub_of_open_disk(rig, disk), upkeep_steps.SCRUBBED_CHUNKS * MIB)


def _measure_scrub_of_open_disk(rig: Rig, disk: Path) -> DriveWork:
    line = [*rig.group.command_prefix, *_STEP, "scrub", str(disk)]
    with subprocess.Popen(line, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as scrub:  # noqa: S603
        assert scrub.stdout is not None
        scrub.stdout.readline()
        rig.evict_caches()
        before = rig.work()
        scrub.communicate(b"\n")
    if scrub.returncode:
        raise Unavailable("BenchmarkFailed", "the scrub has failed")
    return rig.work() - before


async def _measure_full_backup(stock: Stock, folder: Path, setup: Setup) -> UpkeepCost:
    async with running_rig(TRILITH, folder, setup) as rig:
        await fill(rig, stock)
        arguments = "backup", "add", folder / "backup", "--force", f"--dir={rig.drives[0].folder}"
        variables = f"HOME={folder}", *map("=".join, BACKUP_PASSWORD_ENV.items())
        work = _measure_cold_command(rig, "env", *variables, *TRILITH, *arguments)
    return _beside_sequential_read(work, stock.size * stock.count)


async def _measure_rebuild(stock: Stock, folder: Path, setup: Setup) -> UpkeepCost:
    """Replace the last of four drives, and measure the busiest drive while the rebuild goes from 5 % to 95 %."""
    async with running_rig(TRILITH, folder, replace(setup, drives=4)) as rig:
        await fill(rig, stock)
        rig.stop()
        total = _stored_bytes(replaced := rig.drives[-1].folder)
        with rig.without_delays():
            run_program("find", replaced, "-mindepth", "1", "-delete")
        rig.evict_caches()
        await rig.start()
        samples = []
        for share in (0.05, 0.95):
            with trio.move_on_after(_TASK_S) as timeout:
                while _stored_bytes(replaced) < share * total:  # noqa: ASYNC110 - a folder has no event
                    await trio.sleep(0.5)
            if timeout.cancelled_caught:
                raise Unavailable("BenchmarkFailed", f"the rebuild did not finish within {_TASK_S} s")
            samples.append((_stored_bytes(replaced), [drive.work() for drive in rig.drives]))
    (first_bytes, first), (last_bytes, last) = samples
    return _beside_sequential_read(
        max(map(sub, last, first, strict=False), key=lambda work: work.busy_s), last_bytes - first_bytes
    )


def _stored_bytes(folder: Path) -> int:
    return sum(file.stat().st_size for pattern in ("*.pack", "?" * 64) for file in folder.rglob(pattern))


async def _measure_takeover(stock: Stock, folder: Path, setup: Setup) -> UpkeepCost:
    async with running_rig(("minio",), folder, setup) as rig:
        await fill(rig, stock)
        rig.stop_and_remount()
        drive, rig.program = rig.drives[0], TRILITH
        before = rig.work()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_evict_caches_between_passes, rig)
            await rig.start(timeout_s=_TASK_S)
            nursery.cancel_scope.cancel()
        drive.sync()
        work = rig.work() - before
        rig.stop_and_remount()
        copy = _measure_cold_command(rig, "cp", "-a", "--reflink=never", drive.folder / BUCKET, drive.folder / "copy")
    return UpkeepCost(work, stock.size * stock.count, "cp -a", copy.busy_s)


async def _evict_caches_between_passes(rig: Rig) -> None:
    """Make each of a takeover's passes over MinIO's files cold, as they are on a volume that is larger than memory."""
    for words in ("copying: ", "checking that MinIO's data"):
        while words not in (rig.folder / "servers.log").read_text():  # noqa: ASYNC110 - a file has no event
            await trio.sleep(0.05)
        rig.group.evict_caches()


ROWS: dict[str, Callable[[Path, Setup], Awaitable[UpkeepCost]]] = {
    "database": partial(_measure_database_copy, "copy"),
    "database_verified": partial(_measure_database_copy, "copy-and-verify"),
    "scrub1M": _measure_scrub,
    "backup64k": partial(_measure_full_backup, Stock("64k", 64 * KIB, 5000)),
    "backup1M": partial(_measure_full_backup, Stock("1M", MIB, 800)),
    "backup16M": partial(_measure_full_backup, Stock("16M", 16 * MIB, 50)),
    "rebuild1M": partial(_measure_rebuild, Stock("1M", MIB, 600)),
    "takeover16k": partial(_measure_takeover, Stock("16k", 16 * KIB, 5000)),
    "takeover1M": partial(_measure_takeover, Stock("1M", MIB, 500)),
    "takeover16M": partial(_measure_takeover, Stock("16M", 16 * MIB, 40)),
}
