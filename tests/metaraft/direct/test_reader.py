"""Direct reads beside members that are real processes. The reader's clock stands still, so that no test passes only
because a notice is old."""

import itertools
import math
import os
import signal
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial

import lmdb
import msgspec
import pytest
import trio
import trio.lowlevel

from cluster.errors import Refused
from cluster.exit_codes import RoleExit
from cluster.limits import Limits, Timings
from cluster.rpc import client
from cluster.rpc.server import Channel
from metaraft.direct.confirmation import LeaderConfirmation
from metaraft.direct.notices import decode_notice, encode_key_bitmap, key_to_bitmap
from metaraft.direct.reader import DirectReader
from metaraft.protocol.client import MetaClient
from metaraft.protocol.commands.buckets import CreateBucket, DeleteBucket, SetBucketSetting
from metaraft.protocol.commands.objects import DeleteObject
from metaraft.protocol.messages import Method
from metaraft.protocol.model import DEFAULT_SPACE, Inline, Replicated
from metaraft.protocol.queries.buckets import GetBucketSetting
from metaraft.protocol.queries.objects import GetObject, ListObjects
from metaraft.rows.lmdb import DATA_FILE, LMDB_MAJOR
from metaraft.rows.lock_table import folder_with_lock_table
from metaraft.rows.verified_rows import VerifyingReader
from metaraft.server.step import SECOND_BATCH_COMMANDS_MIN
from metaraft.storage.member_folder import store_directory
from metaraft.storage.quarantine import is_quarantined
from tests.long_timeouts import LONG_TIMEOUTS
from tests.metaraft.cluster import SMALL, Processes, client_of, cluster_folder, equal_rows, identity, processes_of, soon
from tests.metaraft.metadata import put
from tests.metaraft.tracked_rows import PAGE, overwrite, page_of
from tests.polling import TIMEOUT_S, until
from tests.seeded import random_bytes

pytestmark = pytest.mark.probe

QUERY = GetObject("b", "k")
STABLE = Timings(**LONG_TIMEOUTS)
"""Most tests need one leader from their start to their end."""


@dataclass
class World:
    """`writer` is another client than `client`, which reads with `reader`."""

    processes: Processes
    writer: MetaClient
    client: MetaClient
    reader: DirectReader

    async def write(self, data: bytes) -> None:
        await self.writer.commit(put("k", data), deadline=soon())

    async def read(self) -> bytes:
        body = (await self.client.read(QUERY, deadline=soon())).version.body
        assert isinstance(body, Inline)
        return body.data

    async def is_direct(self) -> bool:
        return await self.reader.read(QUERY, DEFAULT_SPACE) is not None

    async def wait_direct(self, *, direct: bool = True) -> None:
        """Wait until the reader uses all members, and answers, or does not."""
        await until(self.is_direct, lambda found: len(self.reader._members) >= 3 and found == direct)


@asynccontextmanager
async def running(limits: Limits = SMALL, timings: Timings = STABLE, program=None) -> AsyncIterator[World]:
    with cluster_folder(limits=limits, timings=timings) as config, processes_of(config) as processes:
        processes.start(1, 2, 3, program=program)
        reader = DirectReader(config, identity(config), clock=lambda: 0.0)
        client = MetaClient(config, identity(config), direct=reader)
        async with client_of(config) as writer, trio.open_nursery() as nursery:
            await nursery.start(client.run)
            await writer.commit(CreateBucket("b", "o", Replicated(3)), deadline=soon())
            world = World(processes, writer, client, reader)
            await world.write(b"first")
            yield world
            nursery.cancel_scope.cancel()


async def test_each_read_sees_the_write_that_another_client_has_just_made(monkeypatch: pytest.MonkeyPatch) -> None:
    async with running() as world:
        for number in range(300):
            if number % 30 == 0:
                await world.wait_direct()
            await world.write(b"%d" % number)
            assert await world.read() == b"%d" % number
        await world.writer.commit(DeleteObject("b", "k"), deadline=soon())
        await world.wait_direct()
        monkeypatch.setattr(world.client, "_run_call_with_retries", lambda *_: pytest.fail("the leader was asked"))
        with pytest.raises(Refused) as refused:
            await world.read()
        assert refused.value.code == "NoSuchKey"
        assert world.client.access_revision > 0


async def test_no_read_uses_the_previous_file_of_a_compacted_database() -> None:
    always = (
        "from metaraft.server import compaction as c; c.COMPACTION_DELAY_S = 0; c.Compaction._is_due = lambda _: True"
    )
    async with running(program=["-c", f"{always}; from metaraft.__main__ import main; main()"]) as world:
        logs, numbers = [world.processes.config.path(f"{slot}.log") for slot in (1, 2, 3)], itertools.count()

        async def compactions():
            await world.write(data := b"%d" % next(numbers))
            assert await world.read() == data
            return min(log.read_text().count("database_compacted") for log in logs)

        await world.wait_direct()
        before = await compactions()
        await until(compactions, lambda count: count >= before + 3)
        await world.wait_direct()


async def test_reads_share_the_row_of_a_bucket_only_while_it_is_current() -> None:
    async with running() as world:

        async def find(bucket):
            found, revision, _ = await until(lambda: world.reader.read(GetObject(bucket, "k"), DEFAULT_SPACE))
            return found.bucket.owner, revision

        await world.writer.commit(CreateBucket("c", "other", Replicated(3)), deadline=soon())
        await world.writer.commit(put("k", bucket="c", bucket_id=2), deadline=soon())
        assert [(await find(name))[0] for name in "bcb"] == ["o", "other", "o"]
        _, before = await find("b")
        for command in (DeleteObject("b", "k"), DeleteBucket("b"), CreateBucket("b", "new", Replicated(3))):
            await world.writer.commit(command, deadline=soon())
        await world.writer.commit(put("k", bucket_id=3), deadline=soon())
        owner, revision = await find("b")
        assert owner == "new"
        assert revision > before


@pytest.mark.guarantee
async def test_a_write_stays_visible_when_its_leader_is_killed_before_its_transaction_ends() -> None:
    async with running(timings=Timings()) as world:
        for number in range(3):
            await world.wait_direct()
            await world.write(b"%d" % number)
            await world.processes.kill(slot := world.writer.leader)
            with trio.fail_after(TIMEOUT_S):
                while (found := await world.reader.read(QUERY, DEFAULT_SPACE)) is None:
                    await trio.lowlevel.checkpoint()
            assert found[0].version.body == Inline(b"%d" % number)
            world.processes.start(slot)


async def test_a_key_is_left_to_the_leader_from_the_proposal_of_its_write_on() -> None:
    """Followers may apply the write, and show it, before the leader has executed it."""
    leader_stays = Timings(**LONG_TIMEOUTS | {"leader_fallback_s": TIMEOUT_S})
    async with running(timings=leader_stays) as world:
        await world.wait_direct()
        followers = {1, 2, 3} - {world.writer.leader}
        async with trio.open_nursery() as nursery:
            world.processes.signal(signal.SIGSTOP, *followers)
            nursery.start_soon(world.write, b"second")
            await world.wait_direct(direct=False)
            notices = [decode_notice(member.notice[:]) for member in world.reader._members]
            world.processes.signal(signal.SIGCONT, *followers)
        assert any(notice is not None and notice.lacking == encode_key_bitmap(key_to_bitmap("k")) for notice in notices)


async def test_a_setting_is_read_directly_beside_writes_of_objects_but_not_beside_its_own_change():
    query, leader_stays = GetBucketSetting("b", "s"), Timings(**LONG_TIMEOUTS | {"leader_fallback_s": TIMEOUT_S})
    async with running(timings=leader_stays) as world:
        read = partial(world.reader.read, query, DEFAULT_SPACE)
        for value in map(b"%d".__mod__, range(30)):
            await world.writer.commit(SetBucketSetting("b", "s", value), deadline=soon())
            assert (await world.client.read(query, deadline=soon())).value == value
        await world.wait_direct()
        followers = {1, 2, 3} - {world.writer.leader}
        async with trio.open_nursery() as nursery:
            world.processes.signal(signal.SIGSTOP, *followers)
            nursery.start_soon(world.write, b"second")
            await world.wait_direct(direct=False)
            assert (await until(read))[0].value == value
            for _ in range(SECOND_BATCH_COMMANDS_MIN):  # fewer would wait for the write
                nursery.start_soon(partial(world.writer.commit, SetBucketSetting("b", "s", b"new"), deadline=soon()))
            await until(read, lambda found: found is None)
            world.processes.signal(signal.SIGCONT, *followers)


async def test_the_database_of_a_paused_leader_is_not_read_once_another_one_leads() -> None:
    async with running() as world:
        await world.wait_direct()
        world.processes.signal(signal.SIGSTOP, world.writer.leader)
        await world.write(b"second")
        await world.wait_direct()
        assert await world.read() == b"second"


async def test_notices_of_processes_that_have_ended_do_not_count_even_before_the_event_loop_knows() -> None:
    async with running() as world:
        await world.wait_direct()
        for process in world.processes.running.values():
            process.kill()
            process.wait()
        assert len(world.reader._members) == 3
        assert not await world.is_direct()
        world.processes.start(1, 2, 3)
        await world.write(b"second")
        await world.wait_direct()
        assert await world.read() == b"second"


async def test_a_member_that_is_killed_in_a_transaction_starts_while_a_reader_has_its_database_open() -> None:
    async with running(msgspec.structs.replace(SMALL, direct_read_bytes_max=0)) as world:
        slot = world.writer.leader
        config = world.processes.config
        folder = store_directory(config, config.member[slot - 1])
        with lmdb.open(str(folder), readonly=True, lib_version=LMDB_MAJOR):
            for number in range(3):
                await world.write(b"%d" % number)  # a leader's transaction stays open after the response
                await world.processes.kill(slot)
                world.processes.start(slot)
                await until(world.writer.status, equal_rows)
        assert (await world.read(), world.reader._members) == (b"2", [])


async def test_a_database_that_outgrows_the_limit_is_left_to_the_leader() -> None:
    async with running(msgspec.structs.replace(SMALL, direct_read_bytes_max=1_000_000)) as world:
        await world.wait_direct()
        for number in range(300):
            await world.writer.commit(put(f"large/{number}", random_bytes(4096)), deadline=soon())
        await until(world.writer.status, equal_rows)
        assert not await world.is_direct()
        assert await world.read() == b"first"


async def test_a_page_whose_write_was_lost_is_not_read_directly_and_stops_the_member() -> None:
    async with running() as world:
        slot, config = world.writer.leader, world.processes.config
        file = store_directory(config, config.member[slot - 1]) / DATA_FILE
        others = [put(f"{name}{number}", bytes(PAGE // 8)) for name in "az" for number in range(10)]
        for command in others:
            await world.writer.commit(command, deadline=soon())
        for number in itertools.count():
            await until(world.writer.status, equal_rows)
            before = file.read_bytes()[: 256 * PAGE]
            await world.write(content := b"balance %03d" % number)
            await until(world.writer.status, equal_rows)
            if b"balance" in (old := page_of(before, place := file.read_bytes().index(content) // PAGE)):
                break
        await world.wait_direct()
        overwrite(file, place, old)
        assert not await world.is_direct()
        assert await world.read() == content
        assert await world.processes.wait(slot) == RoleExit.DISK
        assert is_quarantined(file.parent)


async def test_a_corrupt_row_is_left_to_the_leader(monkeypatch: pytest.MonkeyPatch) -> None:
    async with running() as world:
        await world.wait_direct()
        monkeypatch.setattr(VerifyingReader, "first", lambda *_: (b"key", b"\xc1"))
        assert not await world.is_direct()
        assert await world.read() == b"first"


async def test_the_cached_pages_of_a_cold_database_are_read_without_a_thread(monkeypatch):
    async with running() as world:
        await world.wait_direct()
        for member in world.reader._members:
            member.readers.pages.faults_until = math.inf
            monkeypatch.setattr(member.readers, "read_in_thread", None)
        monkeypatch.setattr("metaraft.rows.cold_pages.is_in_page_cache", lambda *_: True)
        assert await world.is_direct()


async def test_a_reader_keeps_one_slot_so_that_no_read_takes_the_lock_of_all_readers() -> None:
    async with running() as world:
        for _ in range(3):
            await world.wait_direct()
        slots = [line for member in world.reader._members for line in member.readers.tree.env.readers().splitlines()]
        assert {line.split()[-1] for line in slots if line.split()[0] == str(os.getpid())} == {"-"}


async def test_a_database_that_outgrows_the_map_of_a_reader_is_opened_again(monkeypatch):
    monkeypatch.setattr("metaraft.direct.reader._memory_map_size", lambda _: 1)
    async with running() as world:
        await world.wait_direct()
        first = [*world.reader._members]
        for number in range(50):
            await world.writer.commit(put(f"large/{number}", random_bytes(4096)), deadline=soon())
        await until(world.writer.status, equal_rows)  # the database grows only when the transaction ends
        await world.wait_direct()
        assert world.reader._members != first


@pytest.mark.parametrize("role", ["leader", "follower", "none"])
async def test_a_listing_has_the_last_write_and_the_leader_does_not_run_it(monkeypatch, role):
    here, is_local = set(), Channel.is_local.fget
    monkeypatch.setattr(Channel, "is_local", property(lambda channel: channel.peer in here and is_local(channel)))
    monkeypatch.setattr("metaraft.direct.reader.RETRY_S", 0.05)
    monkeypatch.setattr("metaraft.direct.reader.SLOW_PATH_BACKOFF_S", 0)
    async with running(timings=Timings(**LONG_TIMEOUTS | {"heartbeat_s": 0.45})) as world:
        leader, direct = world.writer.leader, 0
        if role != "none":
            here.add(f"meta-{leader if role == 'leader' else leader % 3 + 1}")
            await until(lambda: world.reader._members)
        channel = world.client.channel(leader)
        await until(lambda: world.reader.read(ListObjects("b"), DEFAULT_SPACE, 0, channel))  # a new database lags
        for size in range(1, 41):
            await world.write(bytes(size))
            if found := await world.reader.read(ListObjects("b"), DEFAULT_SPACE, 0, channel):
                assert [one.size for one in found[0].objects] == [size]
                direct += 1
        assert direct > 30  # a busy member may leave some


async def test_after_a_reader_has_died_in_a_read_the_leader_answers_itself(monkeypatch) -> None:
    def noting(folder, table):
        tables[folder] = table
        return folder_with_lock_table(folder, table)

    tables = {}
    monkeypatch.setattr("metaraft.direct.reader.folder_with_lock_table", noting)
    async with running() as world:
        await world.wait_direct()
        slot, config = world.writer.leader, world.processes.config
        folder = store_directory(config, config.member[slot - 1])
        with folder_with_lock_table(folder, tables[folder]) as linked:
            dying = f"held = lmdb.open({str(linked)!r}, readonly=True, lib_version={LMDB_MAJOR}).begin(); os._exit(0)"
            await trio.run_process([sys.executable, "-c", f"import lmdb, os; {dying}"], pass_fds=[tables[folder]])
        await world.wait_direct(direct=False)
        assert await world.read() == b"first"
        await until(lambda: trio.to_thread.run_sync(world.processes.log, slot), lambda log: "reads_suspended" in log)


@pytest.mark.parametrize("role", ["leader", "follower", "none"])
async def test_a_host_with_one_member_or_none_needs_one_round_of_calls_for_all_waiting_reads(monkeypatch, role):
    here, is_local, calls, call = set(), Channel.is_local.fget, [], client.Call.send

    def noting(sent, method, *more, **options):
        calls.append(method)
        call(sent, method, *more, **options)

    monkeypatch.setattr(Channel, "is_local", property(lambda channel: channel.peer in here and is_local(channel)))
    monkeypatch.setattr("metaraft.direct.reader.RETRY_S", 0.05)
    async with running(timings=Timings(**LONG_TIMEOUTS | {"heartbeat_s": 0.45})) as world:
        leader = world.writer.leader
        if role != "none":
            here.add(f"meta-{leader if role == 'leader' else leader % 3 + 1}")
            await until(lambda: world.reader._members)
        for number in range(50):
            await world.write(b"%d" % number)
            assert await world.read() == b"%d" % number
        await until(lambda: world.reader.read(QUERY, DEFAULT_SPACE, 0, world.client.channel(leader)))

        monkeypatch.setattr(client.Call, "send", noting)
        async with trio.open_nursery() as nursery:
            for _ in range(20):
                nursery.start_soon(world.read)
        assert Method.READ not in calls or role == "none"  # a busy leader may leave some
        assert (Method.FIND in calls) == (role == "none")
        assert 0 < calls.count(Method.NOTICE) <= 2

        paused = leader % 3 + 1 if role == "leader" else leader
        world.processes.signal(signal.SIGSTOP, paused)
        await world.write(b"last")
        assert [await world.read(), await world.read()] == [b"last", b"last"]


async def test_an_expected_read_uses_the_earlier_call_once_and_only_if_nothing_was_learnt_since(monkeypatch):
    here, is_local, rounds, join = set(), Channel.is_local.fget, [], LeaderConfirmation.join_leader_check_round
    monkeypatch.setattr(Channel, "is_local", property(lambda channel: channel.peer in here and is_local(channel)))
    monkeypatch.setattr("metaraft.direct.reader.RETRY_S", 0.05)
    monkeypatch.setattr(
        LeaderConfirmation, "join_leader_check_round", lambda *arguments: rounds.append(1) or join(*arguments)
    )
    async with running() as world:
        here.add(f"meta-{world.writer.leader % 3 + 1}")
        await until(lambda: world.reader._members)
        await world.read()
        await world.read()
        client = world.client

        async def rounds_of(trace_id):
            rounds.clear()
            await client.read(QUERY, deadline=soon(), trace_id=trace_id)
            return len(rounds)

        mine, other = "1" * 16, "2" * 16
        client.prepare_read(mine)
        assert [await rounds_of(mine), await rounds_of(mine)] == [0, 1]
        client.prepare_read(other)
        assert await rounds_of(mine) == 1
        client.prepare_read(mine)
        await client.commit(put("k", b"second"), deadline=soon())
        assert await rounds_of(mine) == 1
        client.prepare_read(mine)
        client._cluster_view.access_changes = client.access_changes.extended_to_revision(client.access_revision + 1, ())
        assert await rounds_of(mine) == 1
