"""A member gives the space of deleted rows back while it serves."""

import errno
import shutil
from contextlib import closing

import pytest
import trio
from msgspec.structs import replace

from cluster.limits import KIB
from metaraft.protocol.commands.buckets import CreateBucket
from metaraft.protocol.commands.objects import DeleteObject
from metaraft.protocol.model import Replicated
from metaraft.protocol.queries.objects import GetObject
from metaraft.repair.start import record_member_start
from metaraft.server import compaction
from metaraft.server.member import Member
from metaraft.storage.stamp import database_file_path, read_stamp
from tests.metaraft.cluster import SMALL, cluster_folder, identity, members_of, running_members, soon
from tests.metaraft.metadata import put
from tests.polling import until


async def fill(client, count):
    """Store the key `k`, and leave the free pages of this many deleted objects."""

    async def commit(command):
        await client.commit(command, deadline=soon())

    await commit(CreateBucket("b", "o", Replicated(3)))
    for make in (lambda key: put(key, bytes(4000)), lambda key: DeleteObject("b", key)):
        async with trio.open_nursery() as nursery:
            for number in range(count):
                nursery.start_soon(commit, make(str(number)))
    await commit(put("k", b"first"))
    assert await read(client) == b"first"


async def read(client):
    return (await client.read(GetObject("b", "k"), deadline=soon())).version.body.data


async def test_a_database_shrinks_by_itself_and_keeps_the_writes_during_its_copy(monkeypatch):
    follow = compaction.Compaction._apply_log_until_nearly_current

    async def follow_between_writes(self, copy):
        await client.commit(put("other", b"during the copy"), deadline=soon())
        await members.running[1]._maybe_compact_log()  # it must keep the entries that the copy lacks
        await follow(self, copy)
        await client.commit(put("k", b"last"), deadline=soon())

    monkeypatch.setattr(compaction, "COMPACTION_DELAY_S", 0)
    monkeypatch.setattr(compaction.Compaction, "_apply_log_until_nearly_current", follow_between_writes)
    async with running_members(members=1, limits=replace(SMALL, preallocate_bytes=2048 * KIB)) as (members, client):
        member, file = members.running[1], database_file_path(members.config.path("meta-1"))
        await fill(client, 600)
        before = file.stat().st_size
        with member.store.reader() as previous:
            await until(lambda: member.store.used_bytes < 512 * KIB)
            assert list(previous.scan(b"", b"\xff"))
        assert file.stat().st_size < before
        await until(lambda: not file.with_name(compaction.WORK_FOLDER_NAME).exists())
        assert await read(client) == b"last"
        await client.commit(put("k", b"after"), deadline=soon())
        await until(lambda: member.store.scrub.scrub_next_rows(1))
        await members.stop(1)
        await members.start(1)
        assert await read(client) == b"after"


async def test_a_kill_at_any_step_leaves_the_same_rows_and_no_sign_of_a_copied_folder(monkeypatch):
    images, moved = [], []

    def with_image(step):
        def run(*arguments):
            images.append(shutil.copytree(folder, folder.with_name(f"image-{len(images)}")))
            moved.append(read_stamp(folder).was_database_replaced(folder))
            step(*arguments)

        return run

    small = replace(SMALL, preallocate_bytes=512 * KIB, journal_segment_bytes=512 * KIB)
    with cluster_folder(members=1, limits=small) as config:
        async with members_of(config) as (members, client):
            member, folder = members.running[1], config.path("meta-1")
            record_member_start(folder)
            await fill(client, 5)
            wanted = member.store.summarize().set_hash
            with monkeypatch.context() as patched:
                for name in ("sync_directory", "write_stamp"):
                    patched.setattr(compaction, name, with_image(getattr(compaction, name)))
                assert await member.compaction.compact(member.ready_loop.applier)
        assert (moved, bool(read_stamp(folder).inode)) == ([False] * 5, True)
        for image in images:
            node = replace(config.member[0], directory=image.name)
            with closing(Member(config, node, identity(config, node.name))) as started:
                started.store.verify_rows()
                assert started.store.summarize().set_hash == wanted
            assert not (image / "store" / compaction.WORK_FOLDER_NAME).exists()


async def test_the_rename_waits_for_another_copy():
    async with running_members(members=1) as (members, client), trio.open_nursery() as nursery:
        member = members.running[1]
        with member.store.open_tree_for_copying() as (tree, spool):
            nursery.start_soon(member.compaction.compact, member.ready_loop.applier)
            await until(lambda: member.compaction._copy)
            await fill(client, 0)
            await until(lambda: member.compaction._copy.applied == member.store.applied)
            assert spool.failure is None
        await until(lambda: member.store.readers.tree is not tree)


@pytest.mark.parametrize("step", ["verify_snapshot_in_thread", "write_stamp"])
async def test_a_full_drive_only_costs_the_copy(monkeypatch, step):
    def fail(*_):
        raise OSError(errno.ENOSPC, "full")

    monkeypatch.setattr(compaction, step, fail)
    async with running_members(members=1) as (members, client):
        member = members.running[1]
        assert not await member.compaction.compact(member.ready_loop.applier)
        await fill(client, 0)
        assert not members.config.path(f"meta-1/store/{compaction.WORK_FOLDER_NAME}").exists()
