"""A member created from a snapshot file has the old rows under a new cluster id, with revisions far ahead; or it is not
created."""

import shutil
from pathlib import Path

import msgspec
import pytest

from cluster.config import FORMAT, Config, MemberConfig
from cluster.errors import Corrupt, Refused
from cluster.limits import MIB, Limits
from metaraft.backup.backup_file import read_manifest
from metaraft.backup.restore import RESTORE_REVISION_JUMP, reset_rows_for_restore, restore_member_from_backup
from metaraft.journal.journal import Journal
from metaraft.protocol.commands.chunks import MarkGarbage
from metaraft.protocol.commands.objects import PutObject
from metaraft.protocol.commands.steward import AcquireLease, Touch
from metaraft.protocol.model import DEFAULT_SPACE, Inline
from metaraft.protocol.replication import AncestorCluster
from metaraft.protocol.results import LeaseGranted, ObjectDone
from metaraft.rows.memory import MemoryRows
from metaraft.rows.pause import PAUSE_KEY
from metaraft.rows.replication import ancestor_clusters
from metaraft.rows.schema import LEASE_KEY, MEMBERSHIP_KEY, Kind, Reader, Space, space_key
from metaraft.storage.database import ORIGIN_INDEX, Store
from metaraft.storage.inspect import read_database_identity
from metaraft.storage.member_folder import create_member_files, initial_membership, journal_directory, store_directory
from tests.metaraft.cluster import cluster_folder, equal_rows, members_of, soon
from tests.metaraft.databases import faults_of_file, open_store
from tests.metaraft.metadata import START_MS, LogEntry, batch, envelope, key_of, results
from tests.metaraft.snapshot.snapshot_files import LATER_MS, some_snapshot
from tests.polling import until
from tests.seeded import random_bytes

SMALL = Limits(map_bytes=64 * MIB, free_bytes_min=0)
NEW = "fedcba9876543210"


def config_in(folder: Path, limits: Limits = SMALL) -> Config:
    """A cluster of three that is to be restored."""
    members = tuple(
        MemberConfig(
            name=f"meta-{n}",
            slot=n,
            incarnation=random_bytes(16).hex(),
            listen=f"unix:s/{n}",
            directory=f"new/meta-{n}",
        )
        for n in (1, 2, 3)
    )
    return Config(format=FORMAT, cluster_id=NEW, member=members, limits=limits, base=str(folder))


def rows_of(store: Store) -> dict[bytes, bytes]:
    """All replicated rows."""
    with store.reader() as rows:
        return dict(rows.scan(bytes([Kind.STATE]), b"\xff"))


def space_of(rows: Reader) -> Space:
    """The default space."""
    row = rows.get(space_key(DEFAULT_SPACE))
    assert row is not None
    return msgspec.msgpack.decode(row, type=Space)


def test_the_rows_are_the_old_ones_except_for_the_revision_the_lease_and_the_pause(tmp_path: Path) -> None:
    file = some_snapshot(tmp_path, last=[MarkGarbage(3, 10), AcquireLease("old", 0)])
    config = config_in(tmp_path)
    restore_member_from_backup(file, config, config.member[0])
    old = open_store(tmp_path / "old")
    new = Store.open(store_directory(config, config.member[0]), cluster_id=NEW, limits=SMALL)
    try:
        before, after = rows_of(old), rows_of(new)
        assert before.pop(LEASE_KEY)
        assert LEASE_KEY not in after
        assert after.pop(PAUSE_KEY) == b""
        with old.reader() as rows, new.reader() as new_rows:
            was, now = space_of(rows), space_of(new_rows)
            assert ancestor_clusters(new_rows, DEFAULT_SPACE) == (
                AncestorCluster(read_database_identity(rows, "").cluster_id, was.revision),
            )
        del after[space_key(DEFAULT_SPACE, Kind.REPLICATION) + b"a" + was.revision.to_bytes(8)]
        assert (now.revision, now.horizon) == (was.revision + RESTORE_REVISION_JUMP, was.horizon)
        assert was.horizon > 0
        del before[space_key(DEFAULT_SPACE)], after[space_key(DEFAULT_SPACE)]
        assert before.pop(MEMBERSHIP_KEY) != after.pop(MEMBERSHIP_KEY)
        assert new.membership == initial_membership(config)
        assert before == after
        assert new.applied == ORIGIN_INDEX
        assert new.state_time_ms == LATER_MS
        assert new.verify_rows().set_hash == new.summarize().set_hash
    finally:
        old.close()
        new.close()
    assert faults_of_file(store_directory(config, config.member[0])) == []


def test_all_members_have_equal_rows_and_new_journals(tmp_path: Path) -> None:
    config = config_in(tmp_path)
    file = some_snapshot(tmp_path)
    hashes = set()
    for node in config.member:
        restore_member_from_backup(file, config, node)
        with pytest.raises(Refused, match="already holds a member"):
            restore_member_from_backup(file, config, node)
        store = Store.open(store_directory(config, node), cluster_id=NEW, limits=SMALL)
        hashes.add(store.summarize().set_hash)
        store.close()
        journal = Journal.open(
            journal_directory(config, node), cluster_id=NEW, slot=node.slot, incarnation=node.incarnation, limits=SMALL
        )
        assert (journal.term, journal.voted_for, journal.first_index, journal.last_index) == (0, None, 2, 2)
        journal.close()
    assert len(hashes) == 1
    assert read_manifest(file).set_hash not in hashes


def test_a_restored_database_continues_with_the_next_revision_a_new_steward_and_the_kept_results(
    tmp_path: Path,
) -> None:
    put = PutObject("b", 1, "k", 1, "e", "t", Inline(b"x"))
    file = some_snapshot(tmp_path, last=[put, AcquireLease("old", 0)])
    revision = read_manifest(file).revision
    config = config_in(tmp_path)
    restore_member_from_backup(file, config, config.member[0])
    store = Store.open(store_directory(config, config.member[0]), cluster_id=NEW, limits=SMALL)
    try:
        repeated = envelope(put, key_of(10**9), LATER_MS + 5000)
        fresh = envelope(put, key_of(10**9 + 50), LATER_MS + 5000)
        steward = envelope(AcquireLease("new", 0), key_of(10**9 + 51), LATER_MS + 5000)
        late = envelope(Touch(), key_of(10**9 + 52), START_MS)
        entries = [LogEntry(3, b""), LogEntry(4, batch(LATER_MS - 10**6, [repeated, fresh, steward, late]))]
        first, second, taken, too_late = results(store.apply(entries)[1])
        assert isinstance(first, ObjectDone)
        assert first.revision <= revision
        assert isinstance(second, ObjectDone)
        assert second.revision == revision + RESTORE_REVISION_JUMP + 1
        assert isinstance(taken, LeaseGranted)
        assert "TooLate" in repr(too_late)
        assert store.state_time_ms == LATER_MS  # never back
    finally:
        store.close()


@pytest.mark.exhaustive
async def test_an_empty_member_joins_a_restored_cluster_by_a_snapshot(tmp_path: Path) -> None:
    file = some_snapshot(tmp_path)
    with cluster_folder() as config:
        for node in config.member:
            shutil.rmtree(config.path(node.directory))
            restore_member_from_backup(file, config, node)
        async with members_of(config) as (members, client):
            await client.commit(Touch(), deadline=soon())
            await until(client.status, equal_rows)  # else the empty member could elect one that lacks the commit
            await members.stop(1, 2, 3)
            shutil.rmtree(config.path(config.member[2].directory))
            create_member_files(config, config.member[2])
            await members.start(1, 2, 3)
            await client.commit(Touch(), deadline=soon())
            await until(client.status, equal_rows)
            assert members.installed == [3]
            members.running[3].store.verify_rows()


def test_without_enough_space_no_member_is_created(tmp_path: Path) -> None:
    config = config_in(tmp_path, msgspec.structs.replace(SMALL, free_bytes_min=1 << 60))
    with pytest.raises(Refused, match="bytes free, but the database needs"):
        restore_member_from_backup(some_snapshot(tmp_path), config, config.member[0])
    assert not store_directory(config, config.member[0]).exists()


def test_from_a_corrupt_file_no_member_is_created(tmp_path: Path) -> None:
    file = some_snapshot(tmp_path)
    data = bytearray(file.read_bytes())
    data[5000] ^= 1
    file.write_bytes(data)
    config = config_in(tmp_path)
    with pytest.raises(Corrupt, match="its BLAKE3 hash is"):
        restore_member_from_backup(file, config, config.member[0])
    assert not store_directory(config, config.member[0]).exists()
    assert not journal_directory(config, config.member[0]).exists()


def test_the_revisions_of_all_spaces_are_raised_with_or_without_a_lease() -> None:
    rows = MemoryRows()
    for number, space in ((1, Space(10, 3)), (7, Space(20, 20))):
        rows.insert(space_key(number), msgspec.msgpack.encode(space))
    reset_rows_for_restore(rows)
    found = [msgspec.msgpack.decode(value, type=Space) for key, value in rows.items() if key[0] == Kind.SPACE]
    assert [(space.revision, space.horizon) for space in found] == [
        (10 + RESTORE_REVISION_JUMP, 3),
        (20 + RESTORE_REVISION_JUMP, 20),
    ]
