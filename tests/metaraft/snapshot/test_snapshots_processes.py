"""Snapshots between real processes: under load, and with a kill at each point of the transfer, of the leader and of the
lagging member; in the end all have the same rows, and no acknowledged write is missing."""

import itertools
import os
import shutil
import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import msgspec
import pytest
import trio

from cluster.config import Config
from cluster.exit_codes import RoleExit
from cluster.feature_level import LEVEL
from cluster.limits import KIB, MIB, Limits, Timings
from metaraft.members.operator import connect_to_members
from metaraft.protocol.client import MetaClient
from metaraft.protocol.commands.buckets import CreateBucket, SetBucketSetting
from metaraft.protocol.commands.steward import Touch
from metaraft.protocol.model import Replicated
from metaraft.protocol.queries.buckets import GetBucketSetting
from metaraft.snapshot.install import MARKER_FILE, fetched_snapshot_path
from metaraft.snapshot.serve import COPY_FILE
from tests.load import load_in_tasks
from tests.long_timeouts import LONG_TIMEOUTS
from tests.metaraft.cluster import SMALL, Processes, client_of, cluster_folder, equal_rows, identity, processes_of, soon
from tests.metaraft.members.loaded_members import run_replacement
from tests.metaraft.snapshot.dying_member import DIED, PROGRAM
from tests.polling import until
from tests.stored.releases import RELEASES, copy_program

pytestmark = pytest.mark.probe

LIMITS = msgspec.structs.replace(
    SMALL,
    journal_segment_bytes=64 * KIB,
    journal_cache_bytes=64 * KIB,
    journal_tail_bytes=128 * KIB,
    snapshot_bytes_per_s=4 * MIB,
)


class World:
    """Three processes, a client, and its acknowledged writes."""

    def __init__(self, config: Config, processes: Processes, client: MetaClient) -> None:
        self.config = config
        self.processes = processes
        self.client = client
        self.settings: dict[str, int] = {}
        self.programs: dict[int, list[str]] = {}
        """The program to start a member with the next time after it ended to install a snapshot; else its own."""
        self.releases: dict[int, list[str]] = {}
        """The programs of the members that run an earlier release."""
        self._numbers = itertools.count(1)

    async def keep(self) -> None:
        """Restart members that ended to install a snapshot, as the supervisor does. With so short a tail that may be
        any of them."""
        while True:
            for slot, process in list(self.processes.running.items()):
                if process.poll() == RoleExit.AGAIN:
                    self.processes.start(slot, program=self.programs.pop(slot, self.releases.get(slot)))
            await trio.sleep(0.02)

    async def leader(self) -> int:
        """The leader, after a commit through it."""
        await self.client.commit(Touch(), deadline=soon())
        assert self.client.leader is not None
        return self.client.leader

    async def write(self, count: int) -> None:
        """Set rows of some KiB, the same ones again and again."""
        for number in itertools.islice(self._numbers, count):
            name, value = f"s{number % 60}", b"%016d" % number * 700
            await self.client.commit(SetBucketSetting("b", name, value), deadline=soon())
            self.settings[name] = number

    async def touch(self, size: int) -> None:
        """Write one entry of this many bytes, which leaves no row."""
        await self.client.commit(Touch(bytes(size)), deadline=soon())

    def resident_bytes(self, slot: int) -> int:
        """Resident memory of a member (proc(5), statm)."""
        pages = int(Path(f"/proc/{self.processes.running[slot].pid}/statm").read_text().split()[1])
        return pages * os.sysconf("SC_PAGE_SIZE")

    async def leave_behind(self, slot: int) -> None:
        """Kill a member, and write until the others' logs do not go back to its end."""
        await self.processes.kill(slot)
        await self.write(60)
        await until(self.client.status, lambda found: all(status.log_bytes < 400 * KIB for status in found))

    async def comes_back(self, *slots: int) -> None:
        """Start these members, if they are down, and wait until all are equal and have the acknowledged writes."""
        for slot in slots:
            if self.processes.running[slot].poll() is not None:
                self.processes.start(slot)

        await until(self.client.status, equal_rows)
        for name, number in self.settings.items():
            found = await self.client.read(GetBucketSetting("b", name), deadline=soon())
            assert b"%016d" % number in msgspec.msgpack.encode(found)

    async def one_dies(self, *slots: int) -> None:
        """Wait until one of these members crashes at its point."""
        await until(lambda: any(self.processes.running[slot].poll() == DIED for slot in slots))

    async def installs(self, slot: int) -> None:
        """Wait until a member has installed another snapshot."""
        before = self.installed(slot)
        await until(lambda: self.installed(slot), lambda found: found > before)

    def installed(self, slot: int) -> int:
        """How many snapshots a member has installed."""
        return self.processes.log(slot).count('_installed"')  # the first release calls the event copy_installed

    def leftovers(self) -> list[str]:
        """Files that transfers left."""
        folders = [Path(self.config.base, member.directory) for member in self.config.member]
        files = [
            file
            for folder in folders
            for file in (folder / MARKER_FILE, folder / COPY_FILE, fetched_snapshot_path(folder))
        ]
        return [str(file) for file in files if file.exists()]


@asynccontextmanager
async def running(limits: Limits = LIMITS, level: int = LEVEL, timings: Timings | None = None) -> AsyncIterator[World]:
    with cluster_folder(limits=limits, level=level, timings=timings) as config, processes_of(config) as processes:
        processes.start(1, 2, 3)
        async with client_of(config) as client:
            world = World(config, processes, client)
            await client.commit(CreateBucket("b", "owner", Replicated(3)), deadline=soon())
            async with trio.open_nursery() as nursery:
                nursery.start_soon(world.keep)
                await world.write(60)
                yield world
                nursery.cancel_scope.cancel()


async def test_a_member_that_was_down_for_more_than_the_tail_catches_up_by_a_snapshot_under_load() -> None:
    async with running() as world:
        slot = await world.leader() % 3 + 1
        await world.leave_behind(slot)
        async with loaded(world):
            world.processes.start(slot)
            await world.installs(slot)
            await until(world.client.status, lambda found: found[slot - 1].role == "follower")
        await world.comes_back()
        await until(world.client.status, lambda _: not world.leftovers())


@pytest.mark.real_starts
async def test_a_stopped_follower_does_not_grow_the_leaders_memory_and_catches_up_by_a_snapshot() -> None:
    limits = msgspec.structs.replace(LIMITS, rpc_send_queue_bytes_max=4 * MIB)
    async with running(limits, timings=Timings(**LONG_TIMEOUTS)) as world:
        leader = await world.leader()
        slot = leader % 3 + 1
        before = world.resident_bytes(leader)
        world.processes.signal(signal.SIGSTOP, slot)
        written, most = 0, 0
        while written < 80 * MIB:
            async with trio.open_nursery() as nursery:
                for _ in range(16):
                    nursery.start_soon(world.touch, 64 * KIB)
            written += 16 * 64 * KIB
            most = max(most, world.resident_bytes(leader))
        assert await world.leader() == leader
        assert most - before < 32 * MIB
        await until(world.client.status, lambda found: all(status.log_bytes < 40 * MIB for status in found))
        async with loaded(world):
            world.processes.signal(signal.SIGCONT, slot)
            await world.installs(slot)
        await world.comes_back()


def loaded(world: World):
    """A client writes inside this context."""
    return load_in_tasks(lambda _: world.write(1), pause_s=0.01)


LAGGING = [
    "before metaraft.snapshot.fetch:write_row_batches_to_file",
    "after metaraft.snapshot.batches:_write_batch",
    "after metaraft.snapshot.fetch:write_row_batches_to_file",
    "before metaraft.snapshot.fetch:verify_snapshot_in_thread",
    "before metaraft.snapshot.fetch:write_install_marker",
    "before metaraft.snapshot.install:write_all",
    "after metaraft.snapshot.install:write_all",
    "after metaraft.snapshot.fetch:write_install_marker",
]
"""Points at the lagging member, before it ends to install the snapshot."""

INSTALLING = [
    "after metaraft.snapshot.install:_read_install_marker",
    "before metaraft.journal.journal:Journal.reset",
    "after metaraft.journal.journal:Journal.reset",
    "after metaraft.journal.journal:Journal.sync",
    "before metaraft.snapshot.install:_remove_install_marker",
    "after metaraft.snapshot.install:_remove_install_marker",
    "after metaraft.journal.journal:Journal.compact",
]
"""Points at its next start."""

SENDING = [
    "before metaraft.snapshot.copy_steps:CopyWorker._copy_next_batch",
    "before metaraft.snapshot.serve:_SnapshotTransfer.add_piece",
    "before metaraft.snapshot.serve:_SnapshotTransfer.read_piece",
    "after metaraft.snapshot.copy_steps:CopyWorker._copy_next_batch",
    "before metaraft.snapshot.serve:SnapshotServer.handle_snapshot_done",
]
"""Points at the source."""


def sampled(name, sample, whole):
    """A parameter with one value for the checks, and one for the soak."""
    return pytest.mark.parametrize(name, [sample, pytest.param(whole, marks=pytest.mark.soak)], ids=["sample", "whole"])


@pytest.mark.long
@sampled("points", LAGGING[1::2], LAGGING)
async def test_a_member_that_crashes_anywhere_in_a_transfer_restarts_and_catches_up(points) -> None:
    async with running() as world:
        slot = await world.leader() % 3 + 1
        for point in points:
            await world.leave_behind(slot)
            world.processes.start(slot, program=[*PROGRAM, point])
            await world.one_dies(slot)
            await world.comes_back(slot)
        assert world.installed(slot)


@pytest.mark.long
@sampled("points", INSTALLING[::2], INSTALLING)
async def test_a_member_that_crashes_anywhere_in_an_installation_restarts_and_has_the_snapshot(points) -> None:
    async with running() as world:
        slot = await world.leader() % 3 + 1
        for point in points:
            await world.leave_behind(slot)
            world.programs[slot] = [*PROGRAM, point]
            world.processes.start(slot)
            await world.one_dies(slot)
            await world.comes_back(slot)


@pytest.mark.long
@sampled("points", SENDING[2::2], SENDING)
async def test_after_a_source_crashes_anywhere_in_a_transfer_another_snapshot_is_sent(points) -> None:
    async with running() as world:
        for point in points:
            leader = await world.leader()
            lagging = leader % 3 + 1
            other = ({1, 2, 3} - {leader, lagging}).pop()
            await world.leave_behind(lagging)
            for slot in (leader, other):  # any later source crashes there, too
                await world.processes.kill(slot)
                world.processes.start(slot, program=[*PROGRAM, point])
            await world.write(1)
            world.processes.start(lagging)
            await world.one_dies(leader, other)
            for slot in (leader, other):
                await world.processes.kill(slot)
                world.processes.start(slot)
            await world.comes_back()
            assert world.installed(lagging)


@pytest.mark.long
@sampled("mib", 160, 640)
async def test_a_member_that_missed_a_long_log_and_restarts_of_the_others_returns_without_a_snapshot(mib):
    async with running(SMALL) as world:
        await world.processes.kill(3)
        for slot in (1, 2):
            for _ in range(mib):
                await world.touch(MIB // 2)
            await world.processes.kill(slot)
            world.processes.start(slot)
        await world.write(60)
        await until(world.client.status, lambda found: min(one.log_bytes for one in found[:2]) > mib * MIB)
        world.processes.start(3)
        await world.comes_back()
        assert not world.installed(3)
        await until(world.client.status, lambda found: max(one.log_bytes for one in found) < 130 * MIB)


async def test_no_client_is_refused_for_a_snapshot_that_outlasts_the_free_space_for_the_log():
    limits = msgspec.structs.replace(LIMITS, log_bytes_max=MIB, snapshot_bytes_per_s=64 * KIB)
    async with running(limits) as world:
        slot = await world.leader() % 3 + 1
        await world.leave_behind(slot)
        world.processes.start(slot)
        async with loaded(world):  # raises a refusal
            await until(world.client.status, lambda found: "too little space to keep its log" in str(found[slot - 1]))
        await world.comes_back()
        assert world.installed(slot)


async def test_a_member_is_replaced_under_writes_while_the_maps_are_nearly_full():
    """With one long transaction for the copy, the source's map would be full after a few dozen of these writes."""
    limits = msgspec.structs.replace(LIMITS, map_bytes=24 * MIB, snapshot_bytes_per_s=8 * MIB)
    async with running(limits) as world:
        slot = await world.leader() % 3 + 1
        for number in itertools.count():
            if max(one.database_bytes for one in await world.client.status()) >= 0.85 * limits.map_bytes:
                break
            await world.client.commit(CreateBucket(f"b{number}", "owner", Replicated(3)), deadline=soon())
            for name in "abcd":
                await world.client.commit(SetBucketSetting(f"b{number}", name, bytes(60_000)), deadline=soon())
        await world.processes.kill(slot)
        node = world.config.member[slot - 1]
        shutil.rmtree(world.config.path(node.directory))

        def start(text):
            if f"start {node.name} now" in text and slot not in world.processes.running:
                world.processes.start(slot)

        async with loaded(world), connect_to_members(world.config, identity(world.config, "operator")) as operator:
            await run_replacement(operator, world.config, node, start)  # the load raises a refusal
        await world.comes_back()
        assert world.installed(slot)
        assert "snapshot_failed" not in "".join(map(world.processes.log, (1, 2, 3)))


@pytest.mark.long
@pytest.mark.parametrize("old", [(3,), (1, 2)], ids=["to it", "from it"])
async def test_snapshots_are_exchanged_with_the_latest_release(tmp_path, old):
    source = copy_program(RELEASES[-1].commit, tmp_path / "release")
    program = f"import sys; sys.path.insert(0, {str(source)!r}); from metaraft.__main__ import main; sys.exit(main())"
    async with running(msgspec.structs.replace(LIMITS, snapshot_bytes_per_s=None), level=RELEASES[-1].level) as world:
        for slot in old:
            await world.processes.kill(slot)
            world.processes.start(slot, program=world.releases.setdefault(slot, ["-c", program]))
        for number in range(100):  # several pieces
            await world.client.commit(CreateBucket(f"b{number}", "owner", Replicated(3)), deadline=soon())
            await world.client.commit(SetBucketSetting(f"b{number}", "s", bytes(60_000)), deadline=soon())
        await world.leave_behind(3)
        async with loaded(world):
            world.processes.start(3, program=world.releases.get(3))
            await world.installs(3)
        await world.comes_back()
