"""Members that lag more than the kept tail of the log catch up by a snapshot of a follower's database, under load."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import msgspec
import pytest
import trio

from cluster.limits import KIB, Limits
from metaraft.members.operator import connect_to_members
from metaraft.protocol.client import MetaClient
from metaraft.protocol.commands.steward import Touch
from metaraft.raft.membership import LAG_ENTRIES_MAX
from metaraft.server.member import LOG_COMPACTION_INTERVAL_S
from metaraft.snapshot.fetch import SnapshotFetcher
from metaraft.snapshot.install import MARKER_FILE, fetched_snapshot_path
from metaraft.snapshot.serve import COPY_FILE
from tests.load import load_in_tasks
from tests.metaraft.cluster import SMALL, Members, cluster_folder, equal_rows, identity, members_of, soon
from tests.polling import until

TAIL = msgspec.structs.replace(
    SMALL, journal_segment_bytes=64 * KIB, journal_cache_bytes=64 * KIB, journal_tail_bytes=128 * KIB
)
"""Limits under which the log is cut early."""


def files(members: Members) -> set[str]:
    """Files of transfers in the members' folders."""
    folders = [Path(members.config.base, member.directory) for member in members.config.member]
    found = [
        file for folder in folders for file in (folder / MARKER_FILE, folder / COPY_FILE, fetched_snapshot_path(folder))
    ]
    return {file.name for file in found if file.exists()}


async def write(client: MetaClient, bytes_min: int) -> None:
    """Write entries of this many bytes together."""
    for number in range(0, bytes_min, 16_000):
        await client.commit(Touch(b"%d" % number + b"x" * 16_000), deadline=soon())


async def cut_beyond(members: Members, client: MetaClient, index: int) -> None:
    """Write until no running member's log goes back to `index`."""
    with trio.fail_after(120):
        while min(member.journal.first_index for member in members.running.values()) <= index:
            await write(client, 64 * KIB)


@asynccontextmanager
async def one_left_behind(limits: Limits = TAIL) -> AsyncIterator[tuple[Members, MetaClient, int]]:
    """A cluster with one slot that is down and needs a snapshot."""
    with cluster_folder(limits=limits) as config:
        async with members_of(config) as (members, client):
            await client.commit(Touch(), deadline=soon())
            slot = next(slot for slot in members.running if slot != client.leader)
            await write(client, 10 * KIB)
            index = members.running[slot].journal.last_index
            await members.stop(slot)
            await cut_beyond(members, client, index)
            yield members, client, slot


@pytest.mark.slow
async def test_a_member_that_lags_more_than_the_tail_catches_up_by_a_snapshot_under_load() -> None:
    async with one_left_behind() as (members, client, slot):
        async with load_in_tasks(lambda _: write(client, 16 * KIB)):
            await members.start(slot)
            await until(client.status, lambda _: members.installed == [slot])
        await until(client.status, equal_rows)
        assert members.installed == [slot]
        assert [one.ready_loop.is_leader for one in members.running.values() if one._snapshots._transfers] == [False]
        assert {member.store.verify_rows().set_hash for member in members.running.values()} == {
            members.running[slot].store.summarize().set_hash
        }
        await until(client.status, lambda _: not files(members))


@pytest.mark.exhaustive
async def test_one_snapshot_is_enough_although_its_transfer_outlasts_the_tail_and_the_leader(monkeypatch) -> None:
    fetching, go_on, receive = trio.Event(), trio.Event(), SnapshotFetcher._download_snapshot

    async def receive_slowly(*arguments):
        fetching.set()
        await go_on.wait()
        await receive(*arguments)

    monkeypatch.setattr(SnapshotFetcher, "_download_snapshot", receive_slowly)
    async with one_left_behind() as (members, client, slot):
        others = set(members.running)
        await members.start(slot)
        await until(fetching.is_set)
        await write(client, 2 * LAG_ENTRIES_MAX * 16_000)
        # Time for a wrong cut; no event shows that a member keeps its log.
        await trio.sleep(2 * LOG_COMPACTION_INTERVAL_S)
        async with connect_to_members(members.config, identity(members.config, "operator")) as operator:
            await operator.transfer_leadership(min(others - {(await operator.wait_for_leader()).slot}))
        await trio.sleep(2 * LOG_COMPACTION_INTERVAL_S)
        go_on.set()
        await until(client.status, equal_rows)
        assert members.installed == [slot]
        await cut_beyond(members, client, members.running[slot].journal.last_index)  # the log is released
