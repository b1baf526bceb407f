"""Members with wrong data, as real processes: each reports it and stops, and the cluster continues."""

import json
import mmap
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from signal import SIGTERM

import pytest
import trio

from cluster.config import Config
from cluster.exit_codes import RoleExit
from cluster.limits import Timings
from metaraft.journal.records import HEADER_BYTES
from metaraft.members.folders import read_folder_incarnation
from metaraft.members.operator import connect_to_members
from metaraft.members.replace import MemberReplacement
from metaraft.members.replacement_state import create_replacement_plan
from metaraft.protocol.client import MetaClient
from metaraft.protocol.commands.buckets import CreateBucket
from metaraft.protocol.commands.steward import Touch
from metaraft.protocol.model import Replicated
from metaraft.rows.lmdb import DATA_FILE
from metaraft.rows.schema import Kind
from metaraft.storage.member_folder import store_directory
from tests.load import load_in_tasks
from tests.metaraft.cluster import Processes, client_of, cluster_folder, equal_rows, identity, processes_of, soon
from tests.metaraft.corruption import alter_row, miscount_users
from tests.polling import until

pytestmark = pytest.mark.probe


@asynccontextmanager
async def running(timings: Timings | None = None) -> AsyncIterator[tuple[Config, Processes, MetaClient]]:
    with cluster_folder(timings=timings) as config, processes_of(config) as processes:
        processes.start(1, 2, 3)
        async with client_of(config) as client:
            await client.commit(CreateBucket("b", "owner", Replicated(3)), deadline=soon())
            await until(client.status, equal_rows)
            yield config, processes, client


def writes(client: MetaClient):
    """A load of commits, each of which must succeed."""
    return load_in_tasks(lambda _: client.commit(Touch(), deadline=soon()))


def last_words(processes: Processes, slot: int) -> dict[str, str]:
    """The last line of a member's log."""
    found: dict[str, str] = json.loads(processes.log(slot).splitlines()[-1])
    return found


async def end_in_order(processes: Processes, slot: int) -> None:
    processes.signal(SIGTERM, slot)
    assert await processes.wait(slot) == RoleExit.DONE


async def stays_down(processes: Processes, slot: int) -> None:
    """A member that was found corrupt stays so after a restart."""
    processes.start(slot)
    assert await processes.wait(slot) == RoleExit.DISK
    words = last_words(processes, slot)
    assert "StoreCondemned" in words["reason"]
    assert f"trilith member replace meta-{slot}" in words["reason"]


@pytest.mark.parametrize("role", ["leader", "follower"])
async def test_an_altered_row_is_detected_by_the_other_members_within_seconds_of_writes(role: str) -> None:
    async with running() as (config, processes, client):
        leader = client.leader
        assert leader is not None
        wrong = leader if role == "leader" else leader % 3 + 1
        await end_in_order(processes, wrong)
        miscount_users(store_directory(config, config.member[wrong - 1]))
        processes.start(wrong)
        async with writes(client) as count:
            with trio.fail_after(20):
                assert await processes.wait(wrong) == RoleExit.DISK
            before = count[0]
            await until(lambda: count[0] >= before + 20)
        words = last_words(processes, wrong)
        assert (words["level"], words["event"]) == ("critical", "member_differs")
        assert f"trilith member replace meta-{wrong}" in words["reason"]
        assert f"rows of member {wrong} differ: at log index" in words["reason"]
        statuses = [status for status in await client.status() if status.role != "unreachable"]
        assert len(statuses) == 2
        assert [text for status in statuses for slot, text in status.differing.items() if slot == wrong]
        assert {slot for status in statuses for slot in status.differing} == {wrong}
        await stays_down(processes, wrong)


async def test_a_corrupt_row_that_is_not_written_again_is_found_by_the_scrub() -> None:
    async with running(Timings(scrub_interval_s=0.5)) as (config, processes, client):
        assert client.leader is not None
        wrong = client.leader % 3 + 1
        found = await until(client.status, lambda found: all(status.walked_ms for status in found))
        assert {status.rows > 0 for status in found} == {True}
        await end_in_order(processes, wrong)
        change = bytes([Kind.NAME]) + b"b"
        alter_row(store_directory(config, config.member[wrong - 1]), change, lambda value: value[:-1] + b"\x09")
        processes.start(wrong)
        async with writes(client):
            with trio.fail_after(20):
                assert await processes.wait(wrong) == RoleExit.DISK
        words = last_words(processes, wrong)
        assert (words["level"], words["event"]) == ("critical", "disk_failed")
        assert "SetHashWrong" in words["reason"]
        await stays_down(processes, wrong)
        assert f"trilith member replace meta-{wrong}" in words["reason"]


async def test_a_member_set_back_to_an_older_copy_of_its_folder_reports_it_and_stays_down() -> None:
    async with running() as (config, processes, client):
        assert client.leader is not None
        wrong = client.leader % 3 + 1
        folder = config.path(config.member[wrong - 1].directory)
        older = folder.with_name("older")
        await end_in_order(processes, wrong)
        shutil.copytree(folder, older)
        processes.start(wrong)
        await client.commit(Touch(), deadline=soon())
        await until(client.status, equal_rows)
        await end_in_order(processes, wrong)
        shutil.rmtree(folder)
        older.rename(folder)
        processes.start(wrong)
        async with writes(client):
            with trio.fail_after(20):
                assert await processes.wait(wrong) == RoleExit.DISK
        words = last_words(processes, wrong)
        assert (words["level"], words["event"]) == ("critical", "entries_lost")
        assert f"trilith member replace meta-{wrong}" in words["reason"]
        await stays_down(processes, wrong)


def flip_byte(file: Path, place: int) -> None:
    """Flip the bits of one byte of a file."""
    with file.open("r+b") as opened:
        opened.seek(place)
        was = opened.read(1)[0]
        opened.seek(place)
        opened.write(bytes([was ^ 0xFF]))


def rot_record(folder: Path) -> None:
    """The first record of a journal is corrupt."""
    flip_byte(min(folder.glob("journal/*.segment")), HEADER_BYTES + 20)


def rot_head(folder: Path) -> None:
    """The incarnation of a journal is corrupt."""
    flip_byte(min(folder.glob("journal/*.segment")), 12)


def rot_page(folder: Path) -> None:
    """All pages of the tree of rows have an invalid type; the pages that refer to the root are left."""
    data = folder / "store" / DATA_FILE
    for page in range(2, data.stat().st_size // mmap.PAGESIZE):
        flip_byte(data, page * mmap.PAGESIZE + 18)


async def test_a_member_with_a_corrupt_journal_or_database_reports_it_and_can_be_replaced() -> None:
    async with (
        running() as (config, processes, client),
        connect_to_members(config, identity(config, "operator")) as operator,
    ):

        def tell(text: str) -> None:
            told.append(text)
            if "start meta-2 now" in text and text not in told[:-1]:
                processes.start(2)

        node = config.member[1]
        folder = config.path(node.directory)
        for damage, code, aside in (
            (rot_record, "JournalRot", "incarnation"),
            (rot_head, "JournalRot", "empty"),
            (rot_page, "StoreRot", "incarnation"),
        ):
            told: list[str] = []
            await end_in_order(processes, 2)
            old = read_folder_incarnation(folder)
            damage(folder)
            assert read_folder_incarnation(folder) == (old if aside == "incarnation" else "")
            async with writes(client):
                processes.start(2)
                assert await processes.wait(2) == RoleExit.DISK
                words = last_words(processes, 2)
                assert (words["level"], words["event"]) == ("critical", "disk_failed")
                assert code in words["reason"]
                assert "`trilith member replace meta-2`" in words["reason"]
                plan = create_replacement_plan(config, node, address="", other_host=False)
                with trio.fail_after(60):
                    await MemberReplacement(operator, node, plan, tell).run()
            assert told[-1].startswith("meta-2 is replaced")
            name = old[:12] if aside == "incarnation" else "empty"
            assert folder.with_name(f"{folder.name}.retired-{name}").is_dir()
            assert read_folder_incarnation(folder) == plan.successor
            await until(client.status, equal_rows)
