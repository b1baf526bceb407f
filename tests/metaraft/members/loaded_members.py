"""Member processes under load, for changes of the membership."""

import re
import shutil
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import trio
import trio.testing

from cluster.config import Config, MemberConfig
from cluster.errors import OutcomeUnknown, Unavailable
from metaraft.members.operator import MembershipClient, connect_to_members, find_member_config
from metaraft.members.replace import MemberReplacement
from metaraft.members.replacement_state import create_replacement_plan, read_replacement_plan
from metaraft.protocol.client import MetaClient
from metaraft.protocol.messages import MemberStatus
from tests.load import load_in_tasks
from tests.metaraft.cluster import (
    Processes,
    bucket_names,
    client_of,
    cluster_folder,
    equal_rows,
    identity,
    new_bucket,
    one_leader,
    processes_of,
    soon,
)
from tests.polling import TIMEOUT_S, until

PAUSE_S = 0.02
"""Pause between a client's buckets: there may be 10,000."""


async def run_replacement(
    operator: MembershipClient, config: Config, node: MemberConfig, tell, address: str = ""
) -> None:
    """Replace or add a member, or do the rest of that."""
    plan = read_replacement_plan(config, node) or create_replacement_plan(
        config, node, address=address, other_host=False
    )
    with trio.fail_after(TIMEOUT_S):
        await MemberReplacement(operator, node, plan, tell).run()


@dataclass
class NewBuckets:
    """The buckets that a load has created."""

    acknowledged: list[str] = field(default_factory=list)

    async def create(self, client: MetaClient, prefix: str, number: int) -> None:
        """One step of the load."""
        with suppress(Unavailable, OutcomeUnknown):
            await client.commit(new_bucket(f"{prefix}-{number}"), deadline=soon(10.0))
            self.acknowledged.append(f"{prefix}-{number}")

    async def more(self, count: int = 20) -> None:
        """Wait until this many more are acknowledged."""
        goal = len(self.acknowledged) + count
        await until(lambda: len(self.acknowledged), lambda found: found >= goal)


@dataclass
class LoadedMembers:
    """Members under load, and an operator."""

    config: Config
    processes: Processes
    client: MetaClient
    operator: MembershipClient
    load: NewBuckets
    messages: list[str] = field(default_factory=list)

    def node(self, name: str) -> MemberConfig:
        """A member's configuration."""
        return find_member_config(self.config, name)

    def folder(self, name: str) -> Path:
        return self.config.path(self.node(name).directory)

    def tell(self, text: str) -> None:
        """Record a message to the operator, and start the member that it names."""
        again = bool(self.messages) and self.messages[-1] == text
        self.messages.append(text)
        if (started := re.search(r"start meta-(\d) now", text)) and not again:
            self.start(int(started[1]))

    def start(self, slot: int, program: list[str] | None = None) -> None:
        """Start a member whose process has ended, or is about to."""
        if (ended := self.processes.running.get(slot)) is not None:
            ended.wait(TIMEOUT_S)
        self.processes.start(slot, program=program)

    async def replace(self, name: str, *, address: str = "", tell: Callable[[str], None] | None = None) -> None:
        """Do a replacement, or the rest of one."""
        await run_replacement(self.operator, self.config, self.node(name), tell or self.tell, address)

    async def wipe(self, name: str) -> None:
        """The machine is lost with its disk."""
        await self.processes.kill(self.node(name).slot)
        shutil.rmtree(self.folder(name))

    async def status(self) -> list[MemberStatus]:
        """The status of all members."""
        return await self.client.status()

    async def judge(self) -> None:
        """All acknowledged buckets exist, and all members are equal and have their slots."""
        await self.load.more()
        await until(self.status, one_leader)
        acknowledged = set(self.load.acknowledged)
        assert not acknowledged - set(await bucket_names(self.client))
        members = await self.operator.list_members()
        assert [member.state for member in members] == ["voter"] * len(members), members


@asynccontextmanager
async def site(*, members: int = 3) -> AsyncIterator[LoadedMembers]:
    """This many processes, and two clients that load them."""
    with cluster_folder(members=members) as config, processes_of(config) as processes:
        processes.start(*(member.slot for member in config.member))
        async with client_of(config) as client, connect_to_members(config, identity(config, "operator")) as operator:
            cluster = LoadedMembers(config, processes, client, operator, NewBuckets())
            steps = [partial(cluster.load.create, client, f"load-{number}") for number in (1, 2)]
            async with load_in_tasks(*steps, pause_s=PAUSE_S):
                await cluster.load.more()
                yield cluster
                await cluster.judge()
            await until(cluster.status, equal_rows)


async def leader(site: LoadedMembers) -> int:
    """The leader."""
    return (await site.operator.wait_for_leader()).slot


def all_answer(found: list[MemberStatus]) -> bool:
    """All members respond."""
    return all(status.role != "unreachable" for status in found)
