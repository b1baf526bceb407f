"""Three members in one trio run: they agree, apply each command exactly once, refuse what they must, and recover."""

import contextlib
import shutil
from contextlib import closing
from dataclasses import dataclass

import msgspec
import pytest
import trio

from cluster.config import Config, parse_address
from cluster.disk import Disk
from cluster.errors import Corrupt, OutcomeUnknown, Refused, TrilithError, Unavailable
from cluster.feature_level import LEVEL
from cluster.identity import OPERATOR_NAME
from cluster.rpc.server import Channel
from metaraft.journal.journal import Journal
from metaraft.protocol.client import MetaClient
from metaraft.protocol.command_and_query import Done
from metaraft.protocol.commands.buckets import DeleteBucket, SetBucketSetting
from metaraft.protocol.commands.steward import RaiseLevel, Touch
from metaraft.protocol.messages import SERVICE, LeaderUpdate, Method
from metaraft.protocol.queries.buckets import BucketFound, GetBucket, ListBuckets
from metaraft.protocol.results import BucketDone
from metaraft.rows.schema import Kind
from metaraft.server.member import Member
from metaraft.storage import member_folder
from metaraft.storage.applier import DiskFailed
from metaraft.storage.member_folder import create_member_files, journal_directory, store_directory
from tests.metaraft.cluster import (
    SMALL,
    bucket_names,
    client_of,
    cluster_folder,
    equal_rows,
    identity,
    led_by,
    members_of,
    new_bucket,
    one_leader,
    running_members,
    soon,
)
from tests.metaraft.corruption import flip_row
from tests.metaraft.server.replies import envelope
from tests.polling import TIMEOUT_S, until


async def test_members_elect_a_leader_and_hold_the_same_rows() -> None:
    async with running_members() as (_, client):
        done = await client.commit(new_bucket("a"), deadline=soon())
        assert isinstance(done, BucketDone)
        found = await client.read(GetBucket("a"), deadline=soon())
        assert isinstance(found, BucketFound)
        assert found.bucket == done.bucket
        statuses = await until(client.status, equal_rows)
        assert one_leader(statuses)
        assert client.state_time_ms >= done.bucket.created_ms > 1_700_000_000_000


async def test_many_concurrent_commits_share_entries() -> None:
    async with running_members() as (_, client):
        await client.commit(Touch(), deadline=soon())
        before = max(status.commit for status in await client.status())
        async with trio.open_nursery() as nursery:
            for number in range(300):
                nursery.start_soon(commit_one, client, f"b-{number:03}")
        after = max(status.commit for status in await client.status())
        assert after - before < 150
        assert await bucket_names(client) == [f"b-{number:03}" for number in range(300)]


async def commit_one(client: MetaClient, name: str) -> None:
    await client.commit(new_bucket(name), deadline=soon())


async def test_the_same_key_has_one_effect_and_one_result() -> None:
    async with running_members() as (_, client):
        key = b"k" * 16
        first = await client.commit(new_bucket("a"), key=key, deadline=soon())
        assert await client.commit(new_bucket("a"), key=key, deadline=soon()) == first
        with pytest.raises(Refused, match="already") as refused:
            await client.commit(new_bucket("a"), deadline=soon())
        assert refused.value.code == "BucketAlreadyExists"


async def test_a_follower_names_the_leader_and_accepts_no_command() -> None:
    async with running_members() as (members, client):
        await client.commit(Touch(), deadline=soon())
        statuses = await until(client.status, lambda found: all(status.leader for status in found))
        follower = next(status for status in statuses if status.role == "follower")
        for method, body in ((Method.COMMIT, envelope()), (Method.READ, b"")):
            with pytest.raises(Unavailable) as refused:
                await ask(members.config, follower.name, method, body)
            assert refused.value.code == "NotLeader"
            assert refused.value.detail == {"leader": str(follower.leader)}


async def ask(config: Config, member: str, method: int, body: bytes) -> bytes:
    node = next(node for node in config.member if node.name == member)
    channel = Channel(
        parse_address(node.listen, config.base), member, SERVICE, identity(config), config.limits, config.timings
    )
    async with trio.open_nursery() as nursery:
        nursery.start_soon(channel.run)
        await channel.wait_connected()
        try:
            return await channel.call(method, body, deadline=soon())
        except TrilithError as error:
            failure = error
        finally:
            nursery.cancel_scope.cancel()
    raise failure


async def test_only_members_can_send_raft_messages() -> None:
    with cluster_folder() as config:
        async with members_of(config) as (members, client):
            await client.commit(Touch(), deadline=soon())
            node = config.member[0]
            changes: list[bool] = []
            gone = trio.Event()

            def changed(up: bool) -> None:
                changes.append(up)
                if not up:
                    gone.set()

            stranger = Channel(
                parse_address(node.listen, config.base),
                node.name,
                SERVICE,
                identity(config, "api-1"),
                config.limits,
                config.timings,
                on_change=changed,
            )
            async with trio.open_nursery() as nursery:
                nursery.start_soon(stranger.run)
                await stranger.wait_connected()
                stranger.send_one_way_nowait(Method.RAFT, msgspec.msgpack.encode([3, 99, 99, 99]))
                with trio.fail_after(30):
                    await gone.wait()
                nursery.cancel_scope.cancel()
            assert members.running[1].ready_loop.status.term < 99


async def test_without_a_majority_nothing_is_acknowledged_and_nothing_hangs() -> None:
    async with running_members() as (members, client):
        await client.commit(new_bucket("a"), deadline=soon())
        leader = client.leader
        assert leader is not None
        await members.stop(*({1, 2, 3} - {leader}))
        with pytest.raises((Unavailable, OutcomeUnknown)):
            await client.commit(new_bucket("b"), deadline=trio.current_time() + 1.0)
        with pytest.raises(Unavailable) as refused:
            await client.read(ListBuckets(), deadline=trio.current_time() + 1.0)
        assert refused.value.code == "NoQuorum"


@pytest.mark.exhaustive
async def test_after_a_restart_of_all_members_nothing_is_missing() -> None:
    async with running_members() as (members, client):
        for number in range(10):
            await client.commit(new_bucket(f"b-{number}"), deadline=soon())
        before = client.state_time_ms
        await members.stop(1, 2, 3)
        await members.start(1, 2, 3)
        assert await bucket_names(client) == [f"b-{number}" for number in range(10)]
        await client.commit(DeleteBucket("b-0"), deadline=soon())
        await until(client.status, equal_rows)
        assert client.state_time_ms >= before


@pytest.mark.exhaustive
async def test_commits_continue_under_a_new_leader_and_no_acknowledged_one_is_lost() -> None:
    async with running_members() as (members, client):
        acknowledged: list[str] = []

        async def write(worker: int) -> None:
            for number in range(15):
                name = f"b-{worker}-{number:02}"
                await client.commit(new_bucket(name), deadline=soon())
                acknowledged.append(name)

        async with trio.open_nursery() as nursery:
            for worker in range(8):
                nursery.start_soon(write, worker)
            await until(client.status, lambda _: len(acknowledged) >= 30)
            leader = client.leader
            assert leader is not None
            await members.stop(leader)
        await members.start(leader)
        assert await bucket_names(client) == sorted(acknowledged)
        assert len(acknowledged) == 120
        await until(client.status, equal_rows)


@dataclass(frozen=True)
class Short:
    code: str
    limits: dict[str, float]


@pytest.mark.parametrize(
    "short",
    [
        Short("NoSpace", {"free_bytes_min": 1 << 60}),
        Short("LogFull", {"log_bytes_max": 1}),
    ],
)
@pytest.mark.exhaustive
async def test_while_space_is_short_growing_commands_are_refused_and_deletes_are_not(short: Short) -> None:
    limits = msgspec.structs.replace(SMALL, **short.limits)
    async with running_members(limits=limits) as (_, client):
        with pytest.raises(Unavailable) as refused:
            await client.commit(new_bucket("a"), deadline=soon())
        assert refused.value.code == short.code
        with pytest.raises(Refused) as passed:
            await client.commit(DeleteBucket("a"), deadline=soon())
        assert passed.value.code == "NoSuchBucket"
        statuses = await client.status()
        assert short.code in {status.refusal for status in statuses}


@pytest.mark.exhaustive
async def test_below_the_percentage_a_member_reports_the_shortage_and_takes_small_commands() -> None:
    async with running_members(limits=msgspec.structs.replace(SMALL, free_percent_min=100.1)) as (_, client):
        await client.commit(new_bucket("a"), deadline=soon())
        assert "NoSpace" in {status.refusal for status in await client.status()}


def fill(member, patch):
    patch.setattr(member.store, "preallocate", lambda: None)
    patch.setattr(
        member.store, "_preallocated_end", member.store.summarize().used_bytes + member.store.preallocated.piece // 5
    )


@pytest.mark.parametrize("leads", [True, False])
async def test_one_full_member_stops_no_command_holds_no_log_back_and_catches_up(leads, monkeypatch):
    monkeypatch.setattr("metaraft.snapshot.log_retention.NO_PROGRESS_TIMEOUT_S", 3)
    limits = msgspec.structs.replace(SMALL, journal_segment_bytes=64 * 1024, journal_tail_bytes=64 * 1024)
    async with running_members(limits=limits) as (members, client):
        await client.commit(new_bucket("a"), deadline=soon())
        slot = client.leader if leads else client.leader % 3 + 1

        async def write():
            await client.commit(Touch(b"x" * 16_000), deadline=soon())
            return min(member.journal.first_index for other, member in members.running.items() if other != slot)

        async def is_cut_and_blamed(text):
            found = await until(client.status, lambda found: text in found[slot - 1].shortage)
            await until(write, lambda first: first > max(one.last_index for one in found) + 10)
            assert [one.slot for one in await client.status() if one.refusal or one.shortage] == [slot]

        def free_bytes(folder):
            return 0 if f"meta-{slot}" in folder.parts else 1 << 40

        with monkeypatch.context() as snapshots:
            for module in ("fetch", "snapshot_file"):
                snapshots.setattr(f"metaraft.snapshot.{module}.free_bytes", free_bytes)
            with monkeypatch.context() as disks:
                fill(members.running[slot], disks)
                await client.commit(new_bucket("b"), deadline=soon())
                await is_cut_and_blamed(str(members.config.path(f"meta-{slot}")))
            await until(members.running[slot]._fetcher.check_needed_free_bytes)
            await is_cut_and_blamed("enlarge it")
        await until(client.status, equal_rows)
        assert members.installed == [slot]


@pytest.mark.sample(every=2)
@pytest.mark.parametrize("leads", [True, False])
async def test_while_a_majority_is_full_all_commands_are_refused_and_reads_continue(
    leads: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running_members() as (members, client):
        await client.commit(new_bucket("a"), deadline=soon())
        leader = client.leader
        assert leader is not None
        with monkeypatch.context() as disks:
            for slot in members.running.keys() - {leader % 3 + 1 if leads else leader}:
                fill(members.running[slot], disks)

            async def refusal() -> str:
                try:
                    await client.commit(DeleteBucket("b"), deadline=soon())
                except (Refused, Unavailable) as error:
                    return error.code
                raise AssertionError("there is no such bucket")

            await until(refusal, lambda code: code == "NoSpace")
            assert await bucket_names(client) == ["a"]
            await until(client.status, lambda found: "NoSpace" in {status.refusal for status in found})
        await until(refusal, lambda code: code == "NoSuchBucket")
        await client.commit(new_bucket("c"), deadline=soon())


@pytest.mark.exhaustive
async def test_the_log_is_cut_at_every_member_below_what_all_have() -> None:
    limits = msgspec.structs.replace(SMALL, journal_segment_bytes=64 * 1024, journal_cache_bytes=64 * 1024)
    async with running_members(limits=limits) as (members, client):

        async def first_indices() -> set[int]:
            await client.commit(Touch(b"x" * 16_000), deadline=soon())
            return {member.journal.first_index for member in members.running.values()}

        await until(first_indices, lambda found: min(found) > 1)
        await members.stop(1, 2, 3)
        await members.start(1, 2, 3)
        await client.commit(Touch(), deadline=soon())
        await until(client.status, equal_rows)


async def test_the_log_is_cut_no_additional_than_the_database_is_durable() -> None:
    limits = msgspec.structs.replace(SMALL, journal_segment_bytes=64 * 1024)
    async with running_members(members=1, limits=limits) as (members, client):
        member = members.running[1]
        sync, durable = member.store.sync, list[int]()

        def sync_the_first_entries() -> int:
            durable.append(min(sync(), 10))
            return durable[-1]

        member.store.sync = sync_the_first_entries  # type: ignore[method-assign]

        async def syncs() -> int:
            await client.commit(Touch(b"x" * 16_000), deadline=soon())
            return durable.count(10)

        await until(syncs, lambda count: count > 1)  # the first cut up to there is done by then
        assert member.journal.last_index > 10
        assert 1 < member.journal.first_index <= 10


async def test_the_log_is_kept_for_a_member_that_is_down() -> None:
    limits = msgspec.structs.replace(SMALL, journal_segment_bytes=64 * 1024)
    async with running_members(limits=limits) as (members, client):
        away = await led_by(client) % 3 + 1
        await members.stop(away)
        for _ in range(40):
            await client.commit(Touch(b"x" * 16_000), deadline=soon())
        assert {member.journal.first_index for member in members.running.values()} == {1}
        await members.start(away)
        await until(client.status, equal_rows)


async def test_no_cut_removes_the_log_after_a_snapshot_that_was_offered_meanwhile(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    limits = msgspec.structs.replace(SMALL, journal_segment_bytes=64 * 1024)
    async with running_members(members=1, limits=limits) as (members, client):
        member, prepared = members.running[1], trio.Event()
        sync, cut, cuts = member.store.sync, member.ready_loop.schedule_log_compaction, list[int]()

        def offered_meanwhile() -> int:
            member._retention.adopt_leader_retention(LeaderUpdate(1, 0, 0, retained={2: 1}), float("inf"))
            return sync()

        def note(below: int) -> None:
            cuts.append(below)
            cut(below)
            prepared.set()

        monkeypatch.setattr(member.store, "sync", offered_meanwhile)
        monkeypatch.setattr(member.ready_loop, "schedule_log_compaction", note)
        for _ in range(40):
            await client.commit(Touch(b"x" * 16_000), deadline=soon())
        with trio.fail_after(TIMEOUT_S):
            await prepared.wait()
        assert cuts == [1]


async def test_the_level_is_not_raised_above_what_all_programs_know() -> None:
    async with running_members() as (members, client), client_of(members.config, OPERATOR_NAME) as operator:
        with pytest.raises(Refused) as refused:
            await operator.commit(RaiseLevel(LEVEL + 1), deadline=soon())
        assert refused.value.code == "UnknownLevel"
        assert isinstance(await client.commit(Touch(), deadline=soon()), Done)


class FailingDisk(Disk):
    """A disk whose syncs fail once `failing` is set."""

    failing = False

    def fdatasync(self, fd: int) -> None:
        """Fail, or sync."""
        if self.failing:
            raise OSError(5, "Input/output error")
        super().fdatasync(fd)


async def test_a_member_with_a_failing_journal_ends_and_the_others_continue() -> None:
    with cluster_folder() as config:
        async with members_of(config) as (members, client):
            away = await led_by(client) % 3 + 1
            await members.stop(away)
            node = config.member[away - 1]
            disk = FailingDisk()

            def open_journal(*arguments: object, **named: object) -> Journal:
                return Journal.open(*arguments, **named, disk=disk)  # type: ignore[arg-type]

            member = Member(config, node, identity(config, node.name), open_journal=open_journal)
            with closing(member), pytest.RaisesGroup(DiskFailed, flatten_subgroups=True):
                async with trio.open_nursery() as nursery:
                    await nursery.start(member.run)
                    disk.failing = True
                    await client.commit(Touch(), deadline=soon())
                    await trio.sleep_forever()
            await client.commit(Touch(), deadline=soon())


@pytest.mark.parametrize("found_by", ["a read", "an apply"])
async def test_corruption_found_by_a_read_quarantines_the_database(
    found_by: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with cluster_folder(members=1) as config:
        async with members_of(config) as (members, client):
            for name in "0ab":  # a start reads the rows at both ends
                await client.commit(new_bucket(name), deadline=soon())
            await members.stop(1)
            node = config.member[0]
            store = store_directory(config, node)
            flip_row(store, bytes([Kind.NAME]) + b"a")
            member = Member(config, node, identity(config, node.name))
            monkeypatch.setattr(member.store.scrub, "scrub_next_rows", lambda seconds: False)  # only a read finds it

            async def touch_it() -> None:
                with contextlib.suppress(TrilithError):
                    if found_by == "a read":
                        await client.read(GetBucket("a"), deadline=soon())
                    else:
                        await client.commit(DeleteBucket("a"), deadline=soon())

            with closing(member), pytest.RaisesGroup(DiskFailed, flatten_subgroups=True):
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(member.run)
                    await touch_it()
                    await trio.sleep_forever()
        with pytest.raises(Corrupt) as refused:
            Member(config, node, identity(config, node.name))
        assert refused.value.code == "StoreCondemned"


def test_a_member_is_created_only_once() -> None:
    with cluster_folder(members=1) as config, pytest.raises(Refused) as refused:
        create_member_files(config, config.member[0])
    assert refused.value.code == "MemberExists"


async def test_a_journal_that_ends_before_its_database_ends_the_member() -> None:
    with cluster_folder(members=1) as config:
        async with members_of(config) as (members, client):
            await client.commit(new_bucket("a"), deadline=soon())
            await members.stop(1)
            node = config.member[0]
            shutil.rmtree(journal_directory(config, node))
            Journal.create(
                journal_directory(config, node),
                cluster_id=config.cluster_id,
                slot=node.slot,
                incarnation=node.incarnation,
            )
            member = Member(config, node, identity(config, node.name))
            with closing(member), pytest.raises(DiskFailed, match="the database has applied"):
                await member.run()


async def add_setting(client, name, size):
    """Whether the database had free space."""
    try:
        await client.commit(SetBucketSetting("a", name, bytes(size)), deadline=soon())
    except Unavailable as error:
        if error.code != "NoSpace" or "map_bytes" not in error.message:
            raise
        return False
    return True


async def test_near_the_end_of_the_map_growth_is_refused_and_deletions_free_space():
    limits = msgspec.structs.replace(SMALL, map_bytes=3 << 20)
    async with running_members(members=1, limits=limits) as (members, client):
        await client.commit(new_bucket("a"), deadline=soon())
        member, count = members.running[1], 0
        while member._reports.growth_refusal is None:
            assert await add_setting(client, f"s{(count := count + 1)}", 60_000)
            await bucket_names(client)  # waits for the transaction
            member._evaluate_health(member._build_health_report())
        with pytest.raises(Unavailable, match="map_bytes"):
            await client.commit(new_bucket("b"), deadline=soon())
        (status,) = await client.status()
        assert 0.9 <= status.database_bytes / status.map_bytes < 0.93
        assert "trilith settings set limits.map_bytes=1GiB" in status.shortage
        await client.commit(DeleteBucket("a"), deadline=soon())
        await until(client.status, lambda found: not found[0].refusal)
        await client.commit(new_bucket("a"), deadline=soon())


async def test_a_member_whose_map_is_full_says_so_and_catches_up_with_a_larger_one():
    with cluster_folder() as config:
        async with members_of(config) as (members, client):
            await members.stop(3)
            await client.commit(new_bucket("a"), deadline=soon())
            for number in range(20):
                assert await add_setting(client, f"s{number}", 60_000)
            members.config = msgspec.structs.replace(config, limits=msgspec.structs.replace(SMALL, map_bytes=1 << 19))
            await members.start(3)
            await until(client.status, lambda found: "accepts no more changes" in (found[2].shortage or ""))
            assert await add_setting(client, "more", 1)
            await members.stop(3)
            members.config = config
            await members.start(3)
            await until(client.status, equal_rows)


def test_a_start_verifies_the_entries_that_are_not_applied_and_no_others():
    with cluster_folder(members=1, limits=msgspec.structs.replace(SMALL, journal_segment_bytes=1024)) as config:
        (node,) = config.member

        def spoil(number):
            file = sorted(member_folder.journal_directory(config, node).glob("*.segment"))[number]
            file.write_bytes(file.read_bytes()[:700] + b"rot" + file.read_bytes()[703:])

        with closing(Member(config, node, identity(config, node.name))) as member:
            for index in range(2, 60):
                member.journal.add(index, 0, b"")
                member.journal.sync()
            member.store.apply(member.journal.entries(1, 20, 1 << 20))
        spoil(0)
        Member(config, node, identity(config, node.name)).close()
        spoil(2)
        with pytest.raises(Corrupt, match="invalid record"):
            Member(config, node, identity(config, node.name))


async def test_a_burst_that_uses_up_the_preallocated_space_is_no_full_disk(monkeypatch):
    async with running_members(members=1) as (members, client):
        member = members.running[1]
        await client.commit(new_bucket("a"), deadline=soon())
        await bucket_names(client)  # waits for the transaction
        member.store._preallocated_end = member.store.used_bytes
        with monkeypatch.context() as patched:
            patched.setattr(member, "_space", member._space._replace(free=member.store.preallocated.piece))
            assert member._build_health_report().room_used_up
        member._evaluate_health(member._build_health_report())
        await client.commit(new_bucket("b"), deadline=soon())
