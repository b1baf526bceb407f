"""Power cuts at every disk access: acknowledged chunks survive, and no partial file has its final name."""

from collections.abc import Callable
from pathlib import Path
from random import Random

import pytest

from chunkd.protocol.chunk_format import compute_id_and_hashes
from chunkd.store.health import DiskHealth
from chunkd.store.layout import Layout, chunk_names
from chunkd.store.reader import verify_replica
from chunkd.store.store import Store
from cluster.disk import Disk
from tests.chunkd.chunk_files import corrupt, file_of, put, read
from tests.chunkd.daemon import open_disk
from tests.disk import FaultyDisk, PowerCut

STEPS_MAX = 60
DATA = Random(1).randbytes(150_000)
OTHER = Random(2).randbytes(1000)
NAME = 1, compute_id_and_hashes(DATA)[0]
OTHER_NAME = 1, compute_id_and_hashes(OTHER)[0]


def put_fresh(store: Store) -> None:
    put(store, DATA)


def put_in_a_new_space(store: Store) -> None:
    put(store, DATA, space=2)


def delete(store: Store) -> None:
    store.delete([NAME], 100)


def report(store: Store) -> None:
    store.verify_and_quarantine(NAME)


SCENARIOS: dict[str, tuple[str, Callable[[Store], None]]] = {
    "put of a new name": ("absent", put_fresh),
    "put in a new space": ("absent", put_in_a_new_space),
    "put of an existing chunk": ("good", put_fresh),
    "put of a chunk with a corrupt replica": ("bad", put_fresh),
    "delete": ("good", delete),
    "report of a corrupt replica": ("bad", report),
}


@pytest.mark.exhaustive
@pytest.mark.parametrize("lose_renames", [True, False])
@pytest.mark.parametrize("scenario", SCENARIOS)
def test_a_power_cut_at_any_step_loses_no_acknowledged_chunk(
    tmp_path: Path, scenario: str, *, lose_renames: bool
) -> None:
    before, act = SCENARIOS[scenario]
    for step in range(STEPS_MAX):
        root = tmp_path / str(step)
        root.mkdir()
        if cut_at(root, step, before, act, lose_renames=lose_renames):
            assert step >= 1
            return
    raise AssertionError(f"{scenario} has more than {STEPS_MAX} steps")


def cut_at(root: Path, step: int, before: str, act: Callable[[Store], None], *, lose_renames: bool) -> bool:
    """One run with the power cut at its step-th call; whether it ended before."""
    disk = FaultyDisk()
    store = open_disk(root, disk)
    store.seen.set_current_revision(1, store.seen.boot, 1)
    put(store, OTHER)
    if before != "absent":
        put(store, DATA)
    if before == "bad":
        corrupt(file_of(root, NAME), "flip")
    disk.cut_at = len(disk.calls) + step
    acknowledged = True
    try:
        act(store)
    except PowerCut:
        acknowledged = False
    disk.cut_power(lose_renames=lose_renames)
    store.close()

    store = open_disk(root)
    layout = Layout(root / "disk")
    found = list(chunk_names(Disk(), layout))
    for name in found:
        wrong = verify_replica(Disk(), layout.chunk_path(name), name[1], sync=False, health=DiskHealth())
        assert wrong is None or (before == "bad" and name == NAME), wrong
    assert store.count == len(found)
    assert read(store, OTHER_NAME) == OTHER
    if acknowledged and act is put_fresh:
        assert read(store, NAME) == DATA
    if acknowledged and act is put_in_a_new_space:
        assert read(store, (2, NAME[1])) == DATA
    assert list(layout.temp.iterdir()) == []
    put(store, DATA)
    assert read(store, NAME) == DATA
    store.close()
    return acknowledged
