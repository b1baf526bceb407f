"""Members for tests: in this trio run, or as real processes, over Unix sockets in a short folder."""

import os
import signal
import subprocess
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

import trio

from cluster.config import FILE_NAME, FORMAT, Config, MemberConfig, dump, load
from cluster.feature_level import LEVEL
from cluster.identity import NodeIdentity, load_identity
from cluster.limits import MIB, Limits, Timings
from metaraft.protocol.client import MetaClient
from metaraft.protocol.commands.buckets import CreateBucket
from metaraft.protocol.commands.steward import Touch
from metaraft.protocol.messages import MemberStatus
from metaraft.protocol.model import Replicated
from metaraft.protocol.queries.buckets import BucketsFound, ListBuckets
from metaraft.server.member import Member
from metaraft.server.membership_sync import MemberRetired
from metaraft.server.peer_histories import ForkDetected
from metaraft.snapshot.install import RestartToInstall
from metaraft.storage.member_folder import create_member_files
from tests.folders import short_folder
from tests.polling import TIMEOUT_S
from tests.seeded import random_bytes
from tests.steady import skip_idle_time

SMALL = Limits(map_bytes=64 * MIB, free_bytes_min=0, free_percent_min=0.0)
"""Limits of a test cluster: a small map, and any disk will do."""


@contextmanager
def cluster_folder(
    *, members: int = 3, limits: Limits = SMALL, timings: Timings | None = None, level: int = LEVEL
) -> Iterator[Config]:
    """A prepared cluster of members in a short folder, removed at the end."""
    with short_folder() as folder:
        (folder / "s").mkdir(mode=0o700)
        made = Config(
            format=FORMAT,
            cluster_id=random_bytes(16).hex(),
            founding_level=level,
            member=tuple(
                MemberConfig(
                    name=f"meta-{slot}",
                    slot=slot,
                    incarnation=random_bytes(16).hex(),
                    listen=f"unix:s/{slot}",
                    directory=f"meta-{slot}",
                )
                for slot in range(1, members + 1)
            ),
            limits=limits,
            timings=timings or Timings(),
        )
        file = folder / FILE_NAME
        file.write_text(dump(made))
        config = load(file)
        for member in config.member:
            create_member_files(config, member)
        yield config


def identity(config: Config, name: str = "api-1") -> NodeIdentity:
    """The identity of the test's client, or of a member."""
    return load_identity(config, name)


@asynccontextmanager
async def client_of(config: Config, name: str = "api-1") -> AsyncIterator[MetaClient]:
    """A running client."""
    client = MetaClient(config, identity(config, name))
    async with trio.open_nursery() as nursery:
        await nursery.start(client.run)
        yield client
        nursery.cancel_scope.cancel()


def soon(seconds: float = TIMEOUT_S) -> float:
    """A deadline."""
    return trio.current_time() + seconds


def new_bucket(name: str) -> CreateBucket:
    """The command that creates a bucket."""
    return CreateBucket(name, "owner", Replicated(3))


async def bucket_names(client: MetaClient) -> list[str]:
    """All buckets, page by page."""
    names: list[str] = []
    more = True
    while more:
        found = await client.read(ListBuckets(after=names[-1] if names else ""), deadline=soon())
        assert isinstance(found, BucketsFound)
        names += [bucket.name for bucket in found.buckets]
        more = found.more
    return names


async def led_by(client: MetaClient) -> int:
    """The leader, after a commit through it."""
    await client.commit(Touch(), deadline=soon())
    assert client.leader is not None
    return client.leader


def equal_rows(found: list[MemberStatus]) -> bool:
    """All members respond, have applied all that any of them has committed, and hold the same rows. (A command is
    answered when it is executed: its transaction ends a moment later.)"""
    committed = max(status.commit for status in found)
    return all(status.role != "unreachable" and status.applied == committed for status in found) and (
        len({status.set_hash for status in found}) == 1
    )


def one_leader(found: list[MemberStatus]) -> bool:
    """Exactly one of those that respond leads."""
    return [status.role for status in found].count("leader") == 1


class Members:
    """Members in this trio run, started and stopped by slot. A stop is a crash: nothing is synced or drained."""

    def __init__(self, config: Config, nursery: trio.Nursery) -> None:
        skip_idle_time()  # elections, and the members' work of each second
        self.config = config
        self.running: dict[int, Member] = {}
        self.installed: list[int] = []
        """Slots that ended to install a snapshot, once for each time; they restart at once."""
        self.retired: list[int] = []
        """Slots that ended because their incarnation was replaced."""
        self.forks: list[int] = []
        """Slots that ended because a majority has another history."""
        self._nursery = nursery
        self._scopes: dict[int, trio.CancelScope] = {}
        self._ended: dict[int, trio.Event] = {}

    async def start(self, *slots: int) -> None:
        """Open and run members; returns when they serve."""
        for slot in slots:
            await self._nursery.start(self._run, slot)

    async def stop(self, *slots: int) -> None:
        """Stop members at any point."""
        for slot in slots:
            self._scopes[slot].cancel()
            await self._ended[slot].wait()

    async def _run(self, slot: int, *, task_status: trio.TaskStatus[None]) -> None:
        self._ended[slot] = trio.Event()
        try:
            with trio.CancelScope() as self._scopes[slot]:
                while await self._live(slot, task_status):
                    self.installed.append(slot)
                    task_status = trio.TASK_STATUS_IGNORED
        finally:
            self._ended[slot].set()

    async def _live(self, slot: int, task_status: trio.TaskStatus[None]) -> bool:
        """Run a member once. True: it ended to install a snapshot."""
        again = False
        node = next(member for member in self.config.member if member.slot == slot)
        member = Member(self.config, node, identity(self.config, node.name), random=Random(slot))
        try:
            async with trio.open_nursery() as nursery:
                await nursery.start(member.run)
                self.running[slot] = member
                task_status.started()
        except* RestartToInstall:
            again = True
        except* MemberRetired:
            self.retired.append(slot)
        except* ForkDetected:
            self.forks.append(slot)
        finally:
            self.running.pop(slot, None)
            member.close()
        return again


@asynccontextmanager
async def members_of(config: Config) -> AsyncIterator[tuple[Members, MetaClient]]:
    """All members of a cluster in this trio run, and a client."""
    async with trio.open_nursery() as nursery:
        members = Members(config, nursery)
        await members.start(*(member.slot for member in config.member))
        async with client_of(config) as client:
            yield members, client
        nursery.cancel_scope.cancel()


@asynccontextmanager
async def running_members(**options: Any) -> AsyncIterator[tuple[Members, MetaClient]]:
    """The same for a new cluster, with the options of `cluster_folder`."""
    with cluster_folder(**options) as config:
        async with members_of(config) as running:
            yield running


class Processes:
    """Members as real processes, killed and started by slot."""

    def __init__(self, config: Config, program: list[str]) -> None:
        self.config = config
        self._program = program
        self.running: dict[int, subprocess.Popen[bytes]] = {}

    def start(self, *slots: int, program: list[str] | None = None) -> None:
        """Start members (as another program); they serve soon."""
        for slot in slots:
            self.start_by(slot, Path(self.config.base) / FILE_NAME, program)

    def start_by(self, slot: int, file: Path, program: list[str] | None = None) -> None:
        """Start a member with another configuration."""
        command = [sys.executable, "-P", *(program or self._program)]
        with (Path(self.config.base) / f"{slot}.log").open("ab") as log:
            self.running[slot] = subprocess.Popen(
                [*command, "--config", str(file), "--node", f"meta-{slot}"], stderr=log
            )

    def signal(self, number: int, *slots: int) -> None:
        for slot in slots:
            self.running[slot].send_signal(number)

    async def wait(self, slot: int) -> int:
        """The exit code of a member that ends."""
        return await trio.to_thread.run_sync(partial(self.running[slot].wait, TIMEOUT_S))

    async def kill(self, slot: int) -> None:
        """kill -9, and wait for the end."""
        self.signal(signal.SIGKILL, slot)
        await self.wait(slot)
        del self.running[slot]

    def log(self, slot: int) -> str:
        """A member's log so far."""
        return (Path(self.config.base) / f"{slot}.log").read_text()


@contextmanager
def processes_of(config: Config, program: list[str] | None = None) -> Iterator[Processes]:
    """Processes of a cluster, none started; all are killed at the end."""
    processes = Processes(config, program or ["-m", "metaraft"])
    try:
        yield processes
    finally:
        for process in processes.running.values():
            if process.poll() is None:
                os.kill(process.pid, signal.SIGCONT)
                process.kill()
                process.wait()
