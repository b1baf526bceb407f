"""Members whose drive takes no writes. `tests/probe/test_unwritable_drives.py` has real file systems."""

import errno
import threading
from contextlib import closing
from itertools import islice

import pytest
import trio

from cluster.errors import Corrupt, Unavailable
from cluster.limits import Timings
from metaraft.protocol.commands.buckets import DeleteBucket
from metaraft.protocol.commands.steward import RenewShare
from metaraft.protocol.envelope import Envelope
from metaraft.protocol.messages import LogEnd, MemberStatus, encode
from metaraft.raft.membership import Membership, SlotAssignment
from metaraft.rows.lmdb import DATA_FILE
from metaraft.rows.schema import Kind
from metaraft.server.journal_reserve import JournalSpaceReserve
from metaraft.server.member import Member
from metaraft.server.read_only import ReadOnlyMember, find_readable_log_index
from metaraft.storage.latency import LatencyEstimate
from metaraft.storage.member_folder import store_directory
from tests.metaraft.cluster import bucket_names, client_of, cluster_folder, identity, members_of, new_bucket, soon
from tests.metaraft.databases import new_store, run
from tests.polling import until


@pytest.mark.parametrize("seed", range(3))
def test_a_preview_has_the_rows_that_the_database_gets_later(tmp_path, seed):
    def replicated(rows):
        return [row for row in rows.scan(b"\0", b"\xff") if row[0][0] != Kind.LOCAL]

    entries = list(islice(run(seed), 90))
    with closing(new_store(tmp_path / "s")) as store:
        store.apply(entries[:30])
        with closing(store.open_in_memory_preview()) as preview:
            for part in (entries[30:60], entries[60:]):
                preview.apply(part)
                store.apply(part)
                with store.reader() as rows:
                    assert replicated(preview.rows) == replicated(rows)


def test_a_preview_does_not_deny_a_row_whose_key_is_damaged(tmp_path):
    with closing(new_store(tmp_path / "s")) as store:
        store.apply(list(islice(run(0), 30)))
        with store.reader() as rows:
            key = max((key for key, _ in rows.scan(b"\0", b"\xff")), key=len)
        with (
            closing(store.open_in_memory_preview()) as preview,
            (tmp_path / "s" / DATA_FILE).open("r+b", buffering=0) as file,
        ):
            damaged = file.read(store.used_bytes).replace(key, key[:-1] + bytes([key[-1] ^ 1]))
            file.seek(0)
            file.write(damaged)
            with pytest.raises(Corrupt):
                preview.rows.get(key)


@pytest.mark.parametrize(
    ("others", "expected"),
    [
        pytest.param({}, None, id="alone"),
        pytest.param({1: LogEnd("i", 2, 9), 3: LogEnd("i", 2, 9)}, None, id="the others can write"),
        pytest.param({3: LogEnd("i", 2, 9, True)}, 9, id="the absent one does not matter"),
        pytest.param({3: LogEnd("i", 2, 7, True)}, None, id="the absent one may have the tail, or not"),
        pytest.param({3: LogEnd("i", 2, 7, True), 1: LogEnd("i", 1, 9)}, None, id="a log with another tail"),
        pytest.param({3: LogEnd("i", 2, 7, True), 1: LogEnd("i", 1, 3)}, 7, id="a log that is far behind"),
        pytest.param({3: LogEnd("i", 2, 7, True), 1: LogEnd("i", 2, 12)}, 9, id="a writable log is longer"),
        pytest.param({3: LogEnd("i", 2, 7, True), 1: LogEnd("i", 2, 8)}, 8, id="no majority has the tail"),
        pytest.param({3: LogEnd("i", 2, 10, True)}, None, id="another log is longer"),
        pytest.param({3: LogEnd("i", 3, 8, True)}, None, id="another log is newer"),
        pytest.param({1: LogEnd("i", 2, 9, True)}, None, id="the lower slot has an equal log"),
        pytest.param({3: LogEnd("old", 2, 7, True)}, None, id="a replaced incarnation"),
    ],
)
def test_only_the_newest_log_of_a_read_only_majority_is_read(others, expected):
    ends = {2: LogEnd("i", 2, 9, True)} | others
    own, *statuses = (MemberStatus(slot, "", "follower", log_end=end) for slot, end in ends.items())
    membership = Membership(dict.fromkeys((1, 2, 3), SlotAssignment("i")))
    assert find_readable_log_index(own, statuses, membership, dict.fromkeys(range(5, 10), 2).get) == expected


async def test_a_read_only_member_serves_what_only_its_journal_has():
    with cluster_folder(members=1) as config:
        (node,) = config.member
        empty = (database := store_directory(config, node) / DATA_FILE).read_bytes()
        async with members_of(config) as (_, client):
            for command in (new_bucket("a"), new_bucket("b"), DeleteBucket("a")):
                await client.commit(command, deadline=soon())
        database.write_bytes(empty)
        with closing(ReadOnlyMember(config, node, identity(config, node.name), OSError(errno.EROFS, ""))) as member:
            async with trio.open_nursery() as nursery, client_of(config) as client:
                await nursery.start(member.run)
                assert await bucket_names(client) == ["b"]
                with pytest.raises(Unavailable, match="Read-only file system"):
                    await client.commit(DeleteBucket("b"), deadline=soon())
                nursery.cancel_scope.cancel()
        assert database.read_bytes() == empty


@pytest.mark.parametrize("is_quick", [True, False])
async def test_the_only_member_answers_reads_while_its_database_and_its_journal_hang(monkeypatch, is_quick):
    def hang(owner, name):
        def hanging(*arguments):
            hung.append(name)
            thawed.wait()
            real(*arguments)

        real = getattr(owner, name)
        monkeypatch.setattr(owner, name, hanging)

    monkeypatch.setattr(LatencyEstimate, "is_fast", is_quick)
    thawed, hung = threading.Event(), []
    with cluster_folder(members=1, timings=Timings(heartbeat_s=0.02)) as config:
        (node,) = config.member
        with closing(Member(config, node, identity(config, node.name))) as member:
            async with trio.open_nursery() as nursery, client_of(config) as client:
                await nursery.start(member.run)
                assert await bucket_names(client) == []
                try:
                    hang(member.store.scrub, "commit_and_track_changes")
                    await client.commit(new_bucket("a"), deadline=soon())
                    hang(member.journal, "sync")
                    nursery.start_soon(lambda: client.commit(new_bucket("b"), deadline=soon()))
                    await until(lambda: bucket_names(client), lambda _: "sync" in hung)
                    assert await bucket_names(client) == ["a"]
                finally:
                    thawed.set()
                await until(lambda: bucket_names(client), lambda found: found == ["a", "b"])
                nursery.cancel_scope.cancel()


def test_an_idle_steward_does_not_use_up_the_space_for_deletes():
    def passes(command):
        return reserve.check_command(encode(Envelope(4, 1, bytes(16), 0, command))) is None

    reserve, renewal = JournalSpaceReserve(Timings()), RenewShare("steward-1", 1, 1, True)
    steps = (
        (0, 1, True, True),
        (300, 1, True, True),
        (600, 1, True, False),
        (601, 2, True, True),
        (9999, 2, False, True),
    )
    for now, changes, is_full, expected in steps:
        reserve.update(changes, now, is_full=is_full)
        assert (passes(renewal), passes(DeleteBucket("b"))) == (expected, True)
