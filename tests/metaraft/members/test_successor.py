"""A successor is created once: by the files beside its folder, and on three members in this trio run."""

import shutil
import subprocess
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack, asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path

import msgspec
import pytest
import trio

from api.host.admin.replace_member import describe_folder_change, describe_required_voters
from cluster.config import FILE_NAME, Config, MemberConfig, UnixAddress
from cluster.errors import Corrupt, Refused, Unavailable
from cluster.exit_codes import RoleExit
from metaraft.members import replace as replacing
from metaraft.members.folders import create_successor_folder, lock_journal, read_folder_incarnation
from metaraft.members.operator import LEADER_TIMEOUT_S, MembershipClient, connect_to_members
from metaraft.members.replacement_state import (
    MADE_SUFFIX,
    ReplacementPlan,
    create_replacement_plan,
    delete_replacement_plan,
    lock_replacement,
    plan_file_path,
    read_replacement_plan,
    record_folder_created,
    was_folder_created,
)
from metaraft.protocol.addresses import parse_member_address
from metaraft.raft.membership import Change, PromoteLearner, SlotAssignment
from metaraft.storage.member_folder import initial_membership
from tests.api.cli.served import invoke
from tests.metaraft.cluster import Members, cluster_folder, identity, members_of
from tests.metaraft.members.loaded_members import run_replacement
from tests.polling import until

FIRST, SECOND = "1" * 32, "2" * 32


class Interrupted(Exception):
    """The command was interrupted."""


@dataclass
class LostMember:
    """Three members in this trio run, and an operator who replaces the third."""

    members: Members
    operator: MembershipClient
    nursery: trio.Nursery
    messages: list[str] = field(default_factory=list)
    node: MemberConfig = field(init=False)
    folder: Path = field(init=False)

    def __post_init__(self) -> None:
        self.node = self.members.config.member[2]
        self.folder = self.members.config.path(self.node.directory)

    def tell(self, text: str) -> None:
        """Record a message to the operator, and start the member that it names."""
        self.messages.append(text)
        if "start meta-3 now" in text:
            self.nursery.start_soon(self.members.start, 3)

    async def replace(self, tell: Callable[[str], None] | None = None) -> None:
        """Do a replacement, or the rest of one."""
        await run_replacement(self.operator, self.members.config, self.node, tell or self.tell)

    async def assignments(self) -> dict[int, SlotAssignment]:
        """The slot assignments."""
        return (await self.operator.wait_for_leader()).in_force.assignments


@asynccontextmanager
async def site() -> AsyncIterator[LostMember]:
    """Three members; the third has lost its disk."""
    with cluster_folder() as config:
        async with (
            members_of(config) as (members, _),
            connect_to_members(config, identity(config, "operator")) as operator,
            trio.open_nursery() as nursery,
        ):
            cluster = LostMember(members, operator, nursery)
            await members.stop(3)
            shutil.rmtree(cluster.folder)
            yield cluster
            nursery.cancel_scope.cancel()


def interrupted_at(said: str, tell: Callable[[str], None]) -> Callable[[str], None]:
    """A `tell` that interrupts the command at this message."""

    def interrupting(text: str) -> None:
        tell(text)
        if said in text:
            raise Interrupted

    return interrupting


def some_member(config: Config) -> tuple[MemberConfig, Path]:
    """A member whose folder is lost."""
    node = config.member[2]
    folder = config.path(node.directory)
    shutil.rmtree(folder)
    return node, folder


@pytest.mark.slow
async def test_a_successor_whose_disk_is_lost_before_it_votes_is_replaced_by_another() -> None:
    async with site() as cluster:
        with pytest.raises(Interrupted):
            await cluster.replace(interrupted_at("created the new member's", cluster.tell))
        lost = read_folder_incarnation(cluster.folder)
        assert (await cluster.assignments())[3].incarnation == lost
        shutil.rmtree(cluster.folder)
        await cluster.replace()
        assert f"the folder of the replacement member {lost} is lost" in " ".join(cluster.messages)
        assignments = await cluster.assignments()
        assert assignments[3].retired == (cluster.node.incarnation, lost)
        assert assignments[3].voter
        assert assignments[3].incarnation == read_folder_incarnation(cluster.folder)
        assert not plan_file_path(cluster.members.config, cluster.node).exists()


@pytest.mark.slow
async def test_a_successor_created_while_the_old_process_was_waited_for_is_kept(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with site() as cluster:
        config = cluster.members.config
        plan = create_replacement_plan(config, cluster.node, address="", other_host=False)

        def lock(folder: Path) -> ExitStack | None:
            if not folder.exists():
                create_successor_folder(config, cluster.node, plan.successor, listen="")
            return lock_journal(folder)

        monkeypatch.setattr(replacing, "lock_journal", lock)
        await cluster.replace()
        assert not [text for text in cluster.messages if "was renamed" in text]
        assert read_folder_incarnation(cluster.folder) == plan.successor


@pytest.mark.exhaustive
async def test_a_lost_successor_that_votes_is_replaced_by_another_though_the_plan_still_exists() -> None:
    async with site() as cluster:
        config = cluster.members.config
        lost = create_replacement_plan(config, cluster.node, address="", other_host=False).successor
        note = plan_file_path(config, cluster.node)
        noted_before = note.read_bytes()
        await cluster.replace()
        note.write_bytes(noted_before)  # just before the end
        await cluster.members.stop(3)
        shutil.rmtree(cluster.folder)
        cluster.folder.with_name(cluster.folder.name + MADE_SUFFIX).unlink()
        await cluster.replace()
        assignments = await cluster.assignments()
        assert assignments[3].retired == (cluster.node.incarnation, lost)
        assert assignments[3].voter


class Killing(MembershipClient):
    """An operator whose successor crashes before each promotion."""

    def __init__(self, operator: MembershipClient, members: Members) -> None:
        super().__init__(operator.client)
        self._members = members

    async def change_membership(self, change: Change) -> None:
        if isinstance(change, PromoteLearner):
            if 3 in self._members.running:
                await self._members.stop(3)
            await until(self.wait_for_leader, lambda leader: 3 not in leader.lacking)
        await super().change_membership(change)


@pytest.mark.exhaustive
async def test_a_replacement_outlasts_a_time_without_a_leader() -> None:
    async with site() as cluster:

        async def start_while_a_voter_is_away() -> None:
            await cluster.members.stop(1)
            await cluster.members.start(3)
            await trio.sleep(LEADER_TIMEOUT_S + 5)
            await cluster.members.start(1)

        def tell(text: str) -> None:
            told.append(text)
            if "start meta-3 now" in text:
                cluster.nursery.start_soon(start_while_a_voter_is_away)

        told = []
        await cluster.replace(tell)
        assert "the members have no leader; waiting up to 5 minutes for one" in told
        assert (await cluster.assignments())[3].voter


@pytest.mark.exhaustive
async def test_a_successor_that_crashes_or_has_a_wrong_address_ends_the_command_and_can_be_abandoned(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with site() as cluster:
        config = cluster.members.config
        monkeypatch.setattr(replacing, "SUCCESSOR_TIMEOUT_S", 1.0)  # the timeout for silent successors
        silent, operator = [], cluster.operator
        cluster.operator = Killing(operator, cluster.members)
        with pytest.raises(Unavailable, match="add --new-successor") as dead:
            await cluster.replace()
        silent.append(dead.value)
        cluster.operator = operator
        wrong = create_replacement_plan(config, cluster.node, address="unix:nowhere/3", other_host=False)
        with pytest.raises(Unavailable, match=f"id {wrong.successor}. does not respond at unix:nowhere/3") as lost:
            await cluster.replace(cluster.messages.append)
        silent.append(lost.value)
        assert [error.code for error in silent] == ["NotStarted"] * 2
        monkeypatch.undo()
        # As --new-successor does.
        create_replacement_plan(config, cluster.node, address=cluster.node.listen, other_host=False)
        await cluster.replace()
        assignment = (await cluster.assignments())[3]
        assert (len(assignment.retired), assignment.retired[-1], assignment.voter) == (3, wrong.successor, True)


@pytest.mark.parametrize(
    ("address", "code"), [("tcp:127.0.0.1:1", "UnixOnly"), ("udp:1", "BadAddress"), ("unix:s/3", "")]
)
def test_an_invalid_address_is_refused(address: str, code: str) -> None:
    with cluster_folder() as config:
        if not code:
            assert parse_member_address(config, address) == UnixAddress(f"{config.base}/s/3")
            return
        with pytest.raises(Refused) as refused:
            parse_member_address(config, address)
        assert refused.value.code == code
        tcp = msgspec.structs.replace(config.member[0], listen="tcp:127.0.0.1:1")
        with pytest.raises(Refused, match="specify a port"):
            parse_member_address(msgspec.structs.replace(config, member=(tcp,)), "tcp:127.0.0.1:0")


@pytest.mark.exhaustive
async def test_on_another_host_only_the_expected_successor_is_created() -> None:
    async with site() as cluster:
        command = [sys.executable, "-P", "-m", "api.cli.main", "member", "prepare", "meta-3"]
        for incarnation, code in ((SECOND, b"NotSeated"), (cluster.node.incarnation, b"MadeBefore")):
            arguments = [incarnation, "--dir", cluster.members.config.base]
            done = await trio.run_process([*command, *arguments], check=False, capture_stderr=True)
            assert done.returncode == 1
            assert code in done.stderr
            assert not cluster.folder.exists()


@pytest.mark.parametrize(("command", "arguments"), [("replace", ["meta-3", "--yes"]), ("prepare", ["meta-3", FIRST])])
def test_only_one_command_at_a_time_uses_a_members_folder(command: str, arguments: list[str]) -> None:
    with cluster_folder() as config:
        node, folder = some_member(config)
        with lock_replacement(config, node):
            done = invoke("member", command, *arguments, "--dir", config.base, code=1)
            assert "ReplacementUnderWay" in done.stderr
        assert not folder.exists()
        assert read_replacement_plan(config, node) is None
        with lock_replacement(config, node), lock_replacement(config, config.member[0]):
            pass


def test_a_completed_replacement_does_not_remove_the_plan_of_another() -> None:
    with cluster_folder() as config:
        node = config.member[2]
        first = create_replacement_plan(config, node, address="", other_host=False)
        second = create_replacement_plan(config, node, address="", other_host=False)
        delete_replacement_plan(config, node, first)
        assert read_replacement_plan(config, node) == second
        for _ in range(2):
            delete_replacement_plan(config, node, second)
            assert read_replacement_plan(config, node) is None


@pytest.mark.exhaustive
async def test_the_plan_reports_a_missing_folder_and_nothing_changes_without_confirmation() -> None:
    async with site() as cluster:
        config = cluster.members.config
        command = [sys.executable, "-P", "-m", "api.cli.main", "member", "replace", "meta-3", "--dir", config.base]
        done = await trio.run_process(command, stdin=b"", check=False, capture_stderr=True)
        assert done.returncode == 1
        assert b"on another host. In the latter case, run this command there, or use --other-host" in done.stderr
        assert b"NotConfirmed" in done.stderr
        assert read_replacement_plan(config, cluster.node) is None
        assert (await cluster.assignments())[3].incarnation == cluster.node.incarnation


def test_the_plan_describes_what_happens_to_the_folder(tmp_path: Path) -> None:
    assert "is renamed, not deleted" in describe_folder_change(tmp_path, is_resumed=False)
    assert "another host" not in describe_folder_change(tmp_path / "gone", is_resumed=True)  # it was renamed already


def test_a_plan_written_by_an_older_program_is_read() -> None:
    with cluster_folder() as config:
        node = config.member[2]
        file = plan_file_path(config, node)
        file.write_text(f'{{"slot":3,"successor":"{FIRST}","address":"tcp:h:1","elsewhere":true}}')
        assert read_replacement_plan(config, node) == ReplacementPlan(3, FIRST, "tcp:h:1", other_host=True)


@pytest.mark.parametrize(("slots", "said"), [(3, "2 of the other 2 voters"), (5, "3 of the other 4 voters")])
def test_the_plan_says_how_many_other_members_are_needed(slots: int, said: str) -> None:
    with cluster_folder(members=slots) as config:
        assert said in describe_required_voters(initial_membership(config), config.member[0])


def test_the_folder_of_an_incarnation_is_created_only_once() -> None:
    with cluster_folder() as config:
        node, folder = some_member(config)
        for _ in range(2):  # a repetition does nothing
            create_successor_folder(config, node, FIRST, listen="")
            assert read_folder_incarnation(folder) == FIRST
        with pytest.raises(Refused) as refused:
            create_successor_folder(config, node, SECOND, listen="")
        assert refused.value.code == "MemberExists"
        shutil.rmtree(folder)
        for lost in (FIRST, node.incarnation):
            with pytest.raises(Refused, match="--new-successor") as refused:
                create_successor_folder(config, node, lost, listen="")
            assert refused.value.code == "MadeBefore"
            assert not folder.exists()
        create_successor_folder(config, node, SECOND, listen="")


def test_an_incarnation_recorded_before_a_crash_is_not_created_either() -> None:
    """A crash between the record and the rename: the folder may have been in place."""
    with cluster_folder() as config:
        node, folder = some_member(config)
        record_folder_created(config, node, FIRST)
        with pytest.raises(Refused):
            create_successor_folder(config, node, FIRST, listen="")
        assert not folder.exists()


def test_a_torn_line_hides_no_later_one() -> None:
    with cluster_folder() as config:
        node = config.member[2]
        config.path(node.directory + MADE_SUFFIX).write_text(f"\n{FIRST[:7]}")
        record_folder_created(config, node, SECOND)
        assert was_folder_created(config, node, SECOND)
        assert not was_folder_created(config, node, FIRST)


def test_an_undecodable_plan_is_refused_with_advice() -> None:
    with cluster_folder() as config:
        for data in (b"{", b'{"slot": 1, "successor": "\xff"}'):
            plan_file_path(config, config.member[0]).write_bytes(data)
            with pytest.raises(Corrupt, match="remove it and start over"):
                read_replacement_plan(config, config.member[0])


@pytest.mark.parametrize("options", [[], ["--snapshot", "some-file"]])
@pytest.mark.exhaustive
def test_no_additional_member_of_an_existing_cluster_can_be_prepared(options: list[str]) -> None:
    with cluster_folder() as config:
        node, folder = some_member(config)
        file = Path(config.base, f"other-{FILE_NAME}")
        shutil.copy(Path(config.base, FILE_NAME), file)
        command = [sys.executable, "-P", "-m", "metaraft", "--config", str(file), "--node", node.name, "--prepare"]
        done = subprocess.run([*command, *options], check=False, capture_output=True)
        assert done.returncode == RoleExit.CONFIG
        assert b"ClusterExists" in done.stderr
        assert not folder.exists()
