"""Snapshot files for tests, from a database after any commands."""

from collections.abc import Sequence
from itertools import islice
from pathlib import Path

from metaraft.backup.backup_file import finalize_backup_file
from metaraft.protocol.command_and_query import Command
from metaraft.raft.membership import Membership, SlotAssignment
from metaraft.snapshot.copy_steps import Begin, CopyJob, CopyWorker, Hash, Read
from metaraft.snapshot.snapshot_file import SnapshotInfo
from metaraft.storage.database import Store
from tests.metaraft.databases import CLUSTER, SMALL, open_store, run
from tests.metaraft.metadata import START_MS, LogEntry, batch, envelope, key_of

LATER_MS = START_MS + 100_000_000


def create_snapshot(store: Store, file: Path) -> SnapshotInfo:
    """Copy a database that nothing changes meanwhile."""
    file.write_bytes(b"")
    with store.open_tree_for_copying() as (tree, _):
        steps = CopyWorker(CopyJob(str(store.directory), str(file), 1 << 30), tree)
        steps.run(Begin())
        while not (copied := steps.run(Read([], True))).is_last:
            steps.run(Begin())
        steps.close()
    stored = copied.stored
    return SnapshotInfo(
        stored.cluster_id, stored.index, stored.term, stored.set_hash.hex(), copied.size, steps.run(Hash())
    )


def some_snapshot(folder: Path, *, entries: int = 40, seed: int = 1, last: Sequence[Command] = ()) -> Path:
    """The snapshot file of a database after the entries of a run, followed by these commands."""
    file = folder / "file"
    Store.create(
        folder / "old", cluster_id=CLUSTER, limits=SMALL, initial_membership=Membership({1: SlotAssignment("0" * 32)})
    )
    store = open_store(folder / "old")
    try:
        store.apply(list(islice(run(seed), entries)))
        envelopes = [envelope(command, key_of(10**9 + n), LATER_MS + 5000) for n, command in enumerate(last)]
        store.apply([LogEntry(entries + 1, batch(LATER_MS, envelopes), 7)])
        snapshot = create_snapshot(store, file)
    finally:
        store.close()
    finalize_backup_file(file, snapshot, "1.2.3")
    return file
