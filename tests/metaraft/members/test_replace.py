"""Members as real processes under load: wiped and replaced, moved, returned with an old disk, upgraded one by one.

The load creates buckets and records the acknowledged ones; at the end all of these exist, and all members are equal.
"""

import re
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import msgspec
import pytest
import trio
import trio.testing

from cluster.config import FILE_NAME, Config, MemberConfig, dump
from cluster.errors import Refused, Unavailable
from cluster.exit_codes import RoleExit
from metaraft.members.folders import create_successor_folder
from metaraft.members.replace import MemberReplacement
from metaraft.members.replacement_state import create_replacement_plan, plan_file_path
from metaraft.protocol.commands.steward import RaiseLevel
from tests.metaraft.cluster import soon
from tests.metaraft.members.loaded_members import LoadedMembers, all_answer, leader, site
from tests.polling import TIMEOUT_S, until

pytestmark = pytest.mark.probe

NEWER = [
    "-c",
    "import sys, cluster.feature_level as s; s.LEVEL += 1; from metaraft.__main__ import main; sys.exit(main())",
]
"""The next version of the program: it knows one more level."""


@pytest.mark.simulated
async def test_a_wiped_member_is_refused_until_it_is_replaced() -> None:
    async with site() as cluster:
        await cluster.wipe("meta-2")
        await cluster.load.more()
        cluster.start(2)
        assert await cluster.processes.wait(2) == RoleExit.CONFIG
        assert "`trilith member replace meta-2`" in cluster.processes.log(2)
        cluster.folder("meta-2").mkdir()  # a disk that is mounted and empty
        cluster.start(2)
        assert await cluster.processes.wait(2) == RoleExit.CONFIG
        await cluster.replace("meta-2")
        await cluster.processes.kill(3 if await leader(cluster) == 1 else 1)  # the successor counts
        await cluster.load.more()
        cluster.processes.start(*({1, 3} - set(cluster.processes.running)))


@pytest.mark.simulated
async def test_a_lost_member_can_only_be_recreated_as_a_successor() -> None:
    async with site() as cluster:
        await cluster.wipe("meta-2")
        file = Path(cluster.config.base) / FILE_NAME
        command = [sys.executable, "-P", "-m", "metaraft", "--config", str(file), "--node", "meta-2", "--prepare"]
        done = await trio.run_process(command, check=False, capture_stderr=True)
        assert done.returncode == RoleExit.CONFIG
        assert b"`trilith member replace meta-2`" in done.stderr
        await cluster.replace("meta-2")


def _with_the_old_disk(site: LoadedMembers, name: str) -> Path:
    """The configuration of a host on which a member's old disk returned: the same name, another listen address."""
    [aside] = site.folder(name).parent.glob(f"{name}.retired-*")
    node = msgspec.structs.replace(site.node(name), directory=str(aside), listen="unix:s/old")
    return _file(site.config, *(member for member in site.config.member if member.name != name), node)


@pytest.mark.simulated
async def test_a_replaced_leader_transfers_leadership_and_its_old_disk_no_longer_counts() -> None:
    async with site() as cluster:
        old = await leader(cluster)
        name = f"meta-{old}"
        await cluster.replace(name)  # still running: it ends when it finds its slot reassigned
        assert f"{name} is no longer the leader" in cluster.messages
        assert '"event": "retired"' in cluster.processes.log(old)
        assert await leader(cluster) != old
        elsewhere = _with_the_old_disk(cluster, name)
        before = {status.slot: status.term for status in await cluster.status()}
        command = [sys.executable, "-P", "-m", "metaraft", "--config", str(elsewhere), "--node", name]
        with trio.fail_after(TIMEOUT_S):
            ended = await trio.run_process(command, check=False, capture_stderr=True)
        assert ended.returncode == RoleExit.CONFIG
        assert f"`trilith member replace {name}`".encode() in ended.stderr
        assert {status.slot: status.term for status in await cluster.status()} == before


@pytest.mark.simulated
async def test_a_replacement_interrupted_anywhere_is_completed_by_the_same_command() -> None:
    class Interrupted(Exception):
        pass

    async with site() as cluster:
        await cluster.wipe("meta-3")
        interrupted = 0
        said: set[str] = set()

        def interrupt(text: str) -> None:
            cluster.tell(text)
            what = re.sub(r"\d+", "", text)
            if what not in said and "is replaced" not in text:  # then it is complete
                said.add(what)
                raise Interrupted

        while True:
            try:
                await cluster.replace("meta-3", tell=interrupt)
                break
            except Interrupted:
                interrupted += 1
        # Replaced, created, started; the lag is reported only if it is known before the successor votes.
        assert interrupted >= 3
        assert not plan_file_path(cluster.config, cluster.node("meta-3")).exists()


@pytest.mark.simulated
async def test_a_member_moves_to_another_address_and_all_others_find_it() -> None:
    async with site() as cluster:
        await cluster.replace("meta-1", address="unix:s/moved")
        assert cluster.messages[-1].startswith("meta-1 is replaced")
        await until(cluster.status, lambda found: found[0].role != "unreachable")  # the client reaches it there
        await transfer(cluster, 1)
        await cluster.load.more()
        await cluster.replace("meta-1")  # and stays there
        assert (await cluster.operator.list_members())[0].address == "unix:s/moved"


@pytest.mark.simulated
async def test_a_member_moves_to_another_host_where_its_folder_is_created() -> None:
    async with site() as cluster:
        node, there = cluster.node("meta-3"), "unix:s/there"
        plan = create_replacement_plan(cluster.config, node, address=there, other_host=True)
        there_node = msgspec.structs.replace(node, directory="other-host")  # from that host's file
        replacement = MemberReplacement(cluster.operator, node, plan, cluster.tell)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(replacement.run)
            assert await cluster.processes.wait(3) == RoleExit.CONFIG  # its slot belongs to the successor
            create_successor_folder(cluster.config, there_node, plan.successor, listen=there)
            # A repetition does nothing.
            create_successor_folder(cluster.config, there_node, plan.successor, listen=there)
            with pytest.raises(Refused) as refused:
                create_successor_folder(cluster.config, there_node, "0" * 32, listen=there)
            assert refused.value.code == "MemberExists"
            others = [member for member in cluster.config.member if member.slot != 3]
            cluster.processes.start_by(3, _file(cluster.config, *others, there_node))
        assert cluster.folder("meta-3").exists()  # the folder here stays as it is


def _file(config: Config, *members: MemberConfig) -> Path:
    """Another host's file of the same cluster."""
    file = Path(config.base, f"elsewhere-{FILE_NAME}")
    file.write_text(dump(msgspec.structs.replace(config, member=members)))
    return file


async def transfer(cluster: LoadedMembers, to: int) -> None:
    """Repeat a transfer while its target is still starting or catching up."""
    with trio.fail_after(TIMEOUT_S):
        while True:
            with suppress(Unavailable):
                return await cluster.operator.transfer_leadership(to)
            await cluster.load.more(5)


@pytest.mark.simulated
async def test_leadership_is_transferred_under_load() -> None:
    async with site() as cluster:
        for _ in range(6):
            now = await leader(cluster)
            to = now % 3 + 1
            await transfer(cluster, to)
            assert await leader(cluster) == to
            await cluster.load.more(5)


@pytest.mark.simulated
async def test_a_replacement_that_would_cost_the_quorum_is_refused() -> None:
    async with site() as cluster:
        now = await leader(cluster)
        first, second = {1, 2, 3} - {now}
        await cluster.processes.kill(first)
        for what in (second, now):
            with pytest.raises((Refused, Unavailable)) as refused:
                await cluster.replace(f"meta-{what}")
            assert refused.value.code in ("CostsQuorum", "NotCaughtUp")
            plan_file_path(cluster.config, cluster.node(f"meta-{what}")).unlink()
        cluster.processes.start(first)
        assert [member.state for member in await cluster.operator.list_members()] == ["voter"] * 3


def _level_command(site: LoadedMembers, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-P", "-m", "api.cli.main", "level", "--dir", site.config.base, *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)


async def test_members_are_upgraded_one_by_one_and_then_the_level_is_raised() -> None:
    async with site() as cluster:
        level = (await until(cluster.status, all_answer))[0].level  # a member that does not respond yet has none
        for slot in (1, 2, 3):
            refused = await trio.to_thread.run_sync(_level_command, cluster, "--raise")
            assert refused.returncode == 1, refused
            assert "UnknownLevel" in refused.stderr
            cluster.processes.signal(signal.SIGTERM, slot)
            assert await cluster.processes.wait(slot) == RoleExit.DONE
            cluster.start(slot, program=NEWER)
            await cluster.load.more()
            await until(cluster.status, all_answer)

        async def raised() -> str:
            return (await trio.to_thread.run_sync(_level_command, cluster, "--raise")).stdout

        await until(raised, lambda said: said.startswith(f"level {level + 1}"))
        await cluster.load.more()
        await until(cluster.status, lambda found: {status.level for status in found} == {level + 1})
        # the older program stops at an unknown command
        cluster.processes.signal(signal.SIGTERM, 1)
        await cluster.processes.wait(1)
        cluster.start(1)
        assert await cluster.processes.wait(1) == RoleExit.CONFIG
        cluster.start(1, program=NEWER)
        with pytest.raises(Refused, match="a member does not support it"):
            await cluster.operator.client.commit(RaiseLevel(level + 2), deadline=soon())


@pytest.mark.long
@pytest.mark.parametrize("turns", [3, pytest.param(20, marks=pytest.mark.soak)])
async def test_members_are_wiped_and_replaced_again_and_again(turns: int) -> None:
    async with site() as cluster:
        for turn in range(turns):
            name = f"meta-{turn % 3 + 1}"
            await cluster.wipe(name)
            await cluster.load.more(5)
            await cluster.replace(name)
            await cluster.load.more(5)
