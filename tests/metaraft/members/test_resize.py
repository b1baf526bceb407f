"""Members are added and removed while the cluster serves; all run in this process."""

import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path

import pytest
import trio
from msgspec.structs import replace

from cluster.config import FILE_NAME, Config, load
from cluster.errors import Refused, Unavailable
from cluster.feature_level import LEVEL
from cluster.local.sections import write_member_sections
from metaraft.members.operator import MembershipClient, connect_to_members
from metaraft.members.resize import (
    commit_member_address,
    next_learner_promotion,
    next_member_name,
    promote_joining_members,
    remove_member_slot,
)
from metaraft.protocol.addresses import MEMBERS_FILE, added_member_config, write_listen_address
from metaraft.protocol.client import MetaClient
from metaraft.protocol.commands.buckets import CreateBucket
from metaraft.protocol.model import Replicated
from metaraft.protocol.queries.buckets import ListBuckets
from metaraft.raft.membership import AddLearner, ChangeAddress, Membership, RemoveSlot, SlotAssignment
from tests.metaraft.cluster import Members, client_of, cluster_folder, equal_rows, identity, members_of, soon
from tests.metaraft.members.loaded_members import run_replacement
from tests.polling import until


@dataclass
class ResizedMembers:
    """A running cluster. `first` is the configuration that it was created with, which `client` has too."""

    first: Config
    members: Members
    client: MetaClient
    operator: MembershipClient
    nursery: trio.Nursery
    buckets: list[str] = field(default_factory=list)

    async def add(self, slot: int) -> Membership:
        node = added_member_config(slot, f"unix:s/{slot}")

        def start(text: str) -> None:
            if re.search(f"start {node.name} now", text):
                self.members.config = load(Path(self.first.base, FILE_NAME))
                self.nursery.start_soon(self.members.start, slot)

        await run_replacement(self.operator, self.first, node, start, node.listen)
        return await promote_joining_members(self.operator)

    async def serves(self, client: MetaClient | None = None) -> None:
        """A write is acknowledged, and a read shows all that were."""
        self.buckets.append(f"bucket-{len(self.buckets):02}")
        client = client or self.client
        await client.commit(CreateBucket(self.buckets[-1], "owner", Replicated(3)), deadline=soon())
        found = await client.read(ListBuckets(), deadline=soon())
        assert [bucket.name for bucket in found.buckets] == self.buckets


@asynccontextmanager
async def site(members: int, level: int = LEVEL) -> AsyncIterator[ResizedMembers]:
    with cluster_folder(level=level, members=members) as config:
        async with (
            members_of(config) as (running, client),
            connect_to_members(config, identity(config, "meta-1")) as operator,
            trio.open_nursery() as nursery,
        ):
            cluster = ResizedMembers(config, running, client, operator, nursery)
            await (cluster.serves() if level == LEVEL else operator.wait_for_leader())
            yield cluster


@pytest.mark.exhaustive
async def test_one_member_grows_to_five_and_shrinks_to_another_one() -> None:
    async with site(1) as cluster:
        for slot, voters in ((2, {1}), (3, {1, 2, 3}), (4, {1, 2, 3}), (5, {1, 2, 3, 4, 5})):
            membership = await cluster.add(slot)
            assert membership.voters == membership.quorum_slots == voters
            await cluster.serves()
        assert len(await until(cluster.client.status, equal_rows)) == 5
        with pytest.raises(Refused, match="5 members"):
            await cluster.operator.change_membership(AddLearner(6, "6" * 32, "unix:s/6"))

        await cluster.members.stop(1, 2)
        await cluster.serves()
        await cluster.members.start(2)
        for slot in (1, 2, 3, 4):
            membership = await remove_member_slot(cluster.operator, slot)
            await cluster.serves()
        assert (membership.voters, membership.removed) == ({5}, (1, 2, 3, 4))
        await until(lambda: sorted(cluster.members.retired), lambda retired: retired == [2, 3, 4])
        with pytest.raises(Refused, match="only voter"):
            await remove_member_slot(cluster.operator, 5)

        async with client_of(cluster.first) as late:  # its configuration has only a member that is gone
            await cluster.serves(late)
        config = write_member_sections(cluster.first.base, cluster.operator.config)
        assert [member.name for member in config.member] == ["meta-5"]
        assert next_member_name(config, membership, {"meta-6"}) == "meta-7"

        await cluster.add(6)  # it replays the log from the first entry, when only meta-1 was a member
        await cluster.serves()
        assert len(await until(cluster.client.status, equal_rows)) == 2


async def test_a_joining_member_is_not_needed_and_takes_over_the_vote_of_a_removed_one() -> None:
    async with site(1) as cluster:
        await cluster.add(2)
        await cluster.members.stop(2)
        await cluster.serves()
        await cluster.members.stop(1)
        await cluster.members.start(1, 2)
        await cluster.serves()
        await until(cluster.client.status, equal_rows)
        assert (await remove_member_slot(cluster.operator, 1)).voters == {2}
        await cluster.serves()


async def test_joining_members_vote_without_a_command_if_one_was_down_while_the_other_was_added() -> None:
    async with site(1) as cluster:
        await cluster.add(2)
        await cluster.members.stop(2)
        await until(cluster.operator.wait_for_leader, lambda leader: 2 not in leader.lacking)
        assert (await cluster.add(3)).voters == {1}
        await cluster.members.start(2)
        await until(
            cluster.operator.wait_for_leader, lambda leader: leader.committed and leader.in_force.voters == {1, 2, 3}
        )
        await cluster.members.stop(1)
        await cluster.serves()


@pytest.mark.exhaustive
async def test_a_member_that_has_missed_the_growth_follows_a_leader_that_it_never_heard_of() -> None:
    async with site(3) as cluster:
        await cluster.members.stop(3)
        await cluster.add(4)
        await cluster.add(5)
        await cluster.serves()
        await until(lambda: len(cluster.client.membership.voters), lambda count: count == 5)
        await cluster.members.stop(1, 2)
        cluster.members.config = cluster.first
        await cluster.members.start(3)
        await cluster.serves()


async def test_a_member_keeps_its_incarnation_at_a_new_address() -> None:
    async with site(3) as cluster:
        node = cluster.first.member[1]
        membership = await commit_member_address(cluster.operator, 2, "unix:s/moved")
        assert membership.assignments[2] == SlotAssignment(node.incarnation, address="unix:s/moved")
        await cluster.members.stop(2)
        write_listen_address(cluster.first.path(node.directory), "unix:s/moved")
        await cluster.members.start(2)
        await until(cluster.client.status, equal_rows)
        await cluster.members.stop(1)
        await cluster.serves()


async def test_the_members_are_fixed_until_the_level_is_raised() -> None:
    async with site(3, level=2) as cluster:
        incarnation = cluster.first.member[1].incarnation
        for change in (AddLearner(4, "4" * 32, "unix:s/4"), RemoveSlot(2), ChangeAddress(2, incarnation, "unix:s/x")):
            with pytest.raises(Unavailable, match="until the metadata is upgraded"):
                await cluster.operator.change_membership(change)


@pytest.mark.parametrize("content", [b"", b"{", b'{"another cluster": [{"9": ["a", true, "unix:s/9"]}, 5, [1]]}'])
def test_a_client_ignores_remembered_members_that_are_damaged_or_of_another_cluster(content: bytes) -> None:
    with cluster_folder(members=1) as config:
        Path(config.base, MEMBERS_FILE).write_bytes(content)
        assert MetaClient(config, identity(config)).config == config


@pytest.mark.parametrize(
    ("voters", "lags", "promoted"),
    [(1, [0], None), (1, [0, 0], 2), (1, [0, 1000], None), (1, [0, None], None), (2, [0], 3), (2, [None, 0], 4)],
)
def test_joining_members_are_promoted_towards_an_odd_number(voters: int, lags: list, promoted: int | None) -> None:
    voter = SlotAssignment("a")
    lacking = dict(enumerate(lags, voters + 1))
    joining = dict.fromkeys(lacking, replace(voter, voter=False, joining=True))
    membership = Membership(dict.fromkeys(range(1, voters + 1), voter) | joining)
    found = next_learner_promotion(membership, {slot: lag for slot, lag in lacking.items() if lag is not None})
    assert (found and found.slot) == promoted
