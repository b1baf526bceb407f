"""The steps of `chaos.bench.hard_drives.upkeep` that call the product's code. Each runs as a process, so that a cgroup
can limit and evict its page cache."""

import os
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import trio

from chunkd.protocol.chunk_format import compute_id_and_hashes
from chunkd.protocol.messages import Verdict
from chunkd.store.layout import format_disk
from chunkd.store.scrub import Scrub
from chunkd.store.seen_revisions import ChunkName
from chunkd.store.store import Store
from cluster.limits import MIB, Limits, Timings
from cluster.log import log_only_errors
from metaraft.protocol.model import DEFAULT_SPACE
from metaraft.snapshot.copier import DatabaseCopier
from metaraft.snapshot.snapshot_file import verify_snapshot
from metaraft.storage import database

SCRUBBED_CHUNKS = 400

_ID = "0" * 32


async def _copy_database(folder: Path, cluster_id: str, *, verifies: bool) -> None:
    (file := folder / "copy").touch()
    with (
        closing(database.Store.open(folder, cluster_id=cluster_id)) as store,
        DatabaseCopier(store, Limits()).begin_copy("a backup") as copy,
    ):
        snapshot = await copy.write_to_file(file, hashes=verifies)
    if verifies:
        verify_snapshot(file, snapshot)


def _open_disk(folder: Path) -> Store:
    store = Store(folder, cluster_id=_ID, disk_id=_ID, limits=Limits(), timings=Timings())
    store.wait_until_chunks_listed()
    return store


def _fill_disk(folder: Path) -> None:
    def put(_number: int) -> None:
        chunk_id, hashes = compute_id_and_hashes(data := os.urandom(MIB))
        store.put((DEFAULT_SPACE, chunk_id), memoryview(data), hashes, 1)

    format_disk(folder, _ID, _ID)
    with closing(_open_disk(folder)) as store, ThreadPoolExecutor(4) as writers:
        list(writers.map(put, range(SCRUBBED_CHUNKS)))


def _scrub_disk(folder: Path) -> None:
    """Scrub a disk once, without pauses. Waits for a line of input between opening the disk and the scrub."""

    def verify(name: ChunkName) -> Verdict:
        if name not in verdicts:
            verdicts[name] = store.verify_and_quarantine(name)
        return verdicts[name]

    verdicts: dict[ChunkName, Verdict] = {}
    with closing(_open_disk(folder)) as store:
        input("\n")
        scrub = Scrub(store, verify, folder, 1)
        while len(verdicts) < SCRUBBED_CHUNKS:
            scrub.step()
    assert {*verdicts.values()} == {"good"}, "the scrub must find all replicas intact"


if __name__ == "__main__":
    log_only_errors()
    match sys.argv[1:]:
        case ["copy" | "copy-and-verify" as _step, _folder, _cluster_id]:
            trio.run(lambda: _copy_database(Path(_folder), _cluster_id, verifies=_step != "copy"))
        case ["fill", _folder]:
            _fill_disk(Path(_folder))
        case ["scrub", _folder]:
            _scrub_disk(Path(_folder))
