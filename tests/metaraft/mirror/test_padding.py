"""A mirror that commits wait for overwrites zeros, and can still be read and copied while it is written."""

import shutil
from dataclasses import replace

import pytest

from cluster.errors import Corrupt
from metaraft.journal.records import RecordCodec
from tests.metaraft.mirror.drives import Drives
from tests.metaraft.mirror.hosts import host_with


@pytest.fixture(autouse=True)
def drives(monkeypatch):
    return Drives(monkeypatch)


def log_end(mirror):
    return mirror.locate_log()[1] + mirror.read_last_record()[1].end


def overwrite(mirror, position, data):
    with mirror.base_file.open("r+b") as file:
        file.seek(position)
        file.write(data)


async def write_past_a_block(host, mirror):
    """Make changes until several lie in a later block. Return the end of the log before them, and that of its block."""
    start = log_end(mirror)
    while log_end(mirror) < start + 2048:
        await host.change()
    return start, start + 512 - start % 512


async def test_a_small_write_keeps_the_size_of_the_file_and_a_stop_removes_the_zeros():
    async with host_with(1) as host:
        mirror = await host.mirrored()
        size = mirror.base_file.stat().st_size
        await write_past_a_block(host, mirror)
        assert log_end(mirror) < mirror.base_file.stat().st_size == size
        await host.member.drain(1)
        assert (mirror.stopped_cleanly(), mirror.base_file.stat().st_size) == (True, log_end(mirror))
        assert not (mirror.folder / "padded").exists()


async def test_a_gap_of_zeros_ends_the_log_of_a_copy_but_is_a_lost_write_in_the_original(tmp_path):
    async with host_with(1) as host:
        mirror = await host.mirrored()
        before = [*mirror.entries()]
        start, end = await write_past_a_block(host, mirror)
        await host.members.stop(1)
        overwrite(mirror, start, bytes(end - start))
        copy = replace(mirror, folder=shutil.copytree(mirror.folder, tmp_path / "copy"))
        assert ([*copy.entries()], log_end(copy)) == (before, start)
        overwrite(copy, start, b"\xff")
        for damaged in (mirror, copy):
            with pytest.raises(Corrupt, match="invalid record"):
                [*damaged.entries()]


async def test_a_reader_that_the_member_overtakes_finds_no_damage(monkeypatch):
    def write_and_search(*arguments, search=RecordCodec.find_record_proving_sync):
        overwrite(mirror, start, content[start:])
        return search(*arguments)

    async with host_with(1) as host:
        mirror = await host.mirrored()
        start, _ = await write_past_a_block(host, mirror)
        await host.members.stop(1)
        content, entries = mirror.base_file.read_bytes(), [*mirror.entries()]
        overwrite(mirror, start, bytes(len(content) - start))
        monkeypatch.setattr(RecordCodec, "find_record_proving_sync", write_and_search)
        assert [*mirror.entries()] == entries
