"""Chunks in the page cache of this host are read without their daemon, and are verified all the same."""

import errno
import fcntl
import os
from contextlib import asynccontextmanager
from functools import partial
from math import inf
from pathlib import Path
from unittest.mock import Mock

import pytest
import trio

from api.core.data.buffers import Buffer
from api.runtime.http.ranges import Span
from chunkd.protocol import cached_files, fingerprints
from chunkd.protocol.cached_files import CachedFiles, folder_for_cached_reads
from chunkd.protocol.chunk_format import hash_blocks
from chunkd.protocol.hash_lists import HashListCache
from chunkd.transfers import Transfers
from cluster.disk import Disk
from cluster.errors import Corrupt
from cluster.limits import BLOCK_BYTES, CHUNK_BYTES, MIB
from tests.api.chunk_daemons import all_returned, running_daemons
from tests.api.core.data.striped import coded_operations, file_of, put_whole
from tests.descriptors import watch_descriptors
from tests.polling import until
from tests.seeded import random_bytes

SIZE = 2 * MIB + 1234


@pytest.fixture
def asked(monkeypatch):
    """The offsets of all gets that reach a daemon. Every file counts as cached, because tmpfs cannot tell."""
    offsets, original = [], Transfers._open_chunk

    def note(self, request, body):
        offsets.append(body.offset)
        return original(self, request, body)

    monkeypatch.setattr(Transfers, "_open_chunk", note)
    monkeypatch.setattr("chunkd.store.store.folder_for_cached_reads", bytes)
    monkeypatch.setattr(Disk, "open_nowait", lambda _, path: os.open(path, os.O_RDONLY))
    monkeypatch.setattr(Disk, "read_nowait", Disk.read_into)
    return offsets


@asynccontextmanager
async def stored(root, size=SIZE):
    async with running_daemons(root, slow_replica_s=600) as w:
        await until(lambda: all(one.cached_files for one in w.clients))
        w.nodes.candidate_daemons_for_read = lambda holders, _cached_at=None: [
            one for one in w.clients if one.disk_id in holders
        ]
        found = await w.store(data := random_bytes(size))
        await all_returned(w)
        yield w, w.found_now(found), data
        await all_returned(w)


async def test_no_range_needs_a_daemon_and_no_file_stays_open(tmp_path, asked, monkeypatch):
    async with stored(tmp_path, CHUNK_BYTES + 300_000) as (w, found, data):
        # A verification would open files too.
        monkeypatch.setattr(w.reader.read_notifier, "add", lambda *_: None)
        opened = watch_descriptors()
        for start, stop in ((0, len(data)), (7, 8), (BLOCK_BYTES - 1, MIB + 1), (CHUNK_BYTES - 5, len(data) - 5)):
            assert await w.fetch(found, start, stop) == data[start:stop]
        assert (asked, opened()) == ([], [])


@pytest.mark.parametrize("was_read", [False, True])
async def test_a_corrupt_block_comes_from_another_replica_or_not_at_all(tmp_path, asked, was_read):
    async with stored(tmp_path) as (w, found, data):
        assert not was_read or await w.fetch(found) == data
        w.flip(0, *found.holders, MIB + 5)
        assert await w.fetch(found) == data
        assert asked == [MIB]
        for number in (1, 2):
            w.flip(number, *found.holders, MIB + 5)
        with pytest.raises(Corrupt, match="no replica"):
            await w.fetch(found, MIB, MIB + 1)


async def test_the_daemon_sends_what_the_page_cache_lacks(tmp_path, asked, monkeypatch):
    async with stored(tmp_path) as (w, found, data):
        monkeypatch.setattr(Disk, "read_nowait", lambda disk, fd, view, at: at < MIB and disk.read_into(fd, view, at))
        assert await w.fetch(found) == data
        assert set(asked) == {MIB}


@pytest.mark.usefixtures("asked")
async def test_a_download_gives_up_its_buffer_for_a_stall_and_for_others(tmp_path, monkeypatch):
    async with stored(tmp_path) as (w, found, data):
        async with w.reader.open(found, 9, SIZE, trace_id="") as pieces:
            read = bytes(await anext(pieces)) + bytes(await anext(pieces))[:-100]
            pieces.undo_progress(100)
            assert not w.budget.lent_bytes
            assert read + b"".join([bytes(piece) async for piece in pieces]) == data[9:]
        monkeypatch.setattr("api.core.data.direct_download.HOLD_S_MAX", 0)
        monkeypatch.setattr(Buffer, "has_waiters", True)
        async with w.reader.open(found, 0, SIZE, trace_id="") as pieces:
            assert b"".join([bytes(piece) async for piece in pieces]) == data
            assert pieces._rest is not None


@pytest.mark.usefixtures("asked")
async def test_concurrent_downloads_share_memory_only_between_their_pieces(tmp_path):
    async with stored(tmp_path, 4 * MIB) as (w, found, data):

        async def download(start):
            async with w.reader.open(found, start, len(data), trace_id="") as pieces:
                async for piece in pieces:
                    for _ in range(start % 3):  # a client that makes the send wait
                        await trio.lowlevel.checkpoint()
                    assert data.startswith(piece, start)
                    start += len(piece)
            assert start == len(data)

        async with trio.open_nursery() as nursery:
            for number in range(6):
                nursery.start_soon(download, 100_001 * number)
        assert not w.budget.lent_bytes
        assert len({*map(id, w.budget._piece.spare)}) == len(w.budget._piece.spare) <= 6


@pytest.mark.usefixtures("asked")
async def test_only_the_right_file_yields_bytes_and_encrypted_blocks_never_rest_on_xxh3(tmp_path, monkeypatch):
    async with stored(tmp_path) as (w, found, data):
        (chunk_id,), buffer = found.holders, memoryview(bytearray(BLOCK_BYTES))
        files = CachedFiles(folder := w.clients[0].cached_files._folder, HashListCache())
        monkeypatch.setattr(fingerprints, "first_corrupt_block", hashed := Mock(wraps=fingerprints.first_corrupt_block))
        for is_encrypted, count in ((False, 1), (False, 1), (True, 2), (True, 2)):
            assert files.read(1, chunk_id, 5, MIB, buffer, is_encrypted=is_encrypted) == data[5:BLOCK_BYTES]
            assert hashed.call_count == count
        assert files.read(1, chunk_id, SIZE - 1, 2, buffer, is_encrypted=False) is None
        other, parent = chunk_id[:1] + bytes(31), Path(folder.decode(), "space-1", chunk_id[:1].hex())
        os.link(parent / chunk_id.hex(), parent / other.hex())
        assert files.read(1, other, 0, 1, buffer, is_encrypted=False) is None
        await w.stop(0)
        await until(lambda: w.clients[0].cached_files is None)


async def test_fragments_need_no_daemon_either(tmp_path, asked):
    async with coded_operations(tmp_path, slow_replica_s=600) as o:
        await until(lambda: all(one.cached_files for one in o.disks.clients))
        found, [stripe] = await put_whole(o, "k", data := random_bytes(SIZE))
        assert await o.content(found) == data
        async with o.do.objects.open_content(found, Span(5, SIZE - 5), o.call())() as pieces:
            assert b"".join([bytes(piece) async for piece in pieces]) == data[5:-5]
            assert pieces._rest is None  # no task has taken over
        assert not asked
        file_of(o, stripe.fragments[1]).flip(BLOCK_BYTES)
        assert await o.content(found) == data


def test_a_folder_is_offered_only_if_its_files_open_without_a_wait(tmp_path, monkeypatch):
    assert folder_for_cached_reads(Path("/proc")) == b""
    monkeypatch.setattr(cached_files, "serves_cached_reads_without_io", lambda _: True)
    if folder := folder_for_cached_reads(tmp_path):  # unless the kernel is old
        with pytest.raises(BlockingIOError):
            Disk().open_nowait(folder + b"/never-looked-up")
        assert [*map(Disk().needs_drive_to_open, (tmp_path, tmp_path / "never-looked-up"))] == [False, True]
        flags = fcntl.fcntl(fd := Disk().open_nowait(folder), fcntl.F_GETFL)
        os.close(fd)
        assert flags & os.O_NOATIME
    for number in (errno.ENOSYS, errno.EPERM, errno.EINVAL):  # two sandboxes, and a kernel before 5.12
        monkeypatch.setattr(Disk, "open_nowait", Mock(side_effect=OSError(number, "refused")))
        assert folder_for_cached_reads(tmp_path) == b""


async def test_the_daemon_sends_all_if_a_sandbox_refuses_the_call_to_the_reader_alone(tmp_path, asked, monkeypatch):
    async with stored(tmp_path) as (w, found, data):
        monkeypatch.setattr(Disk, "open_nowait", Mock(side_effect=OSError(errno.ENOSYS, "refused")))
        assert await w.fetch(found) == data
        assert asked == [0]


@pytest.fixture
def asked_small(asked, monkeypatch):
    """As `asked`, with the gets of packed chunks."""
    original = Transfers.get_small_nowait

    def note(self, request, reply):
        asked.append("packed")
        original(self, request, reply)

    monkeypatch.setattr(Transfers, "get_small_nowait", note)
    return asked


async def test_a_packed_chunk_needs_its_daemon_only_for_the_first_read(tmp_path, asked_small, monkeypatch):
    async with stored(tmp_path, 200_000) as (w, found, data):
        monkeypatch.setattr(w.reader.read_notifier, "add", lambda *_: None)
        opened = watch_descriptors()
        for start, stop in ((7, 8), (0, len(data)), (BLOCK_BYTES - 1, BLOCK_BYTES + 1), (len(data) - 5, len(data))):
            assert await w.fetch(found, start, stop) == data[start:stop]
        assert (asked_small, opened()) == (["packed"], [])


@pytest.mark.parametrize("change", ["flipped", "cut", "deleted"])
async def test_a_remembered_place_yields_no_wrong_bytes(tmp_path, asked_small, change):
    async with stored(tmp_path, 100_000) as (w, found, data):
        assert await w.fetch(found) == data
        (pack,) = w.config.path(w.config.chunkd[0].directory).glob("packs/*.pack")
        if change == "flipped":
            w.flip(0, *found.holders, 99_999)
        elif change == "cut":
            os.truncate(pack, 90_000)
        else:
            pack.unlink()
        assert await w.fetch(found) == data
        assert len(asked_small) > 1


@pytest.mark.usefixtures("asked")
async def test_a_block_from_the_daemon_is_hashed_once_and_a_later_change_is_still_found(tmp_path, monkeypatch):
    async with stored(tmp_path) as (w, found, data):
        monkeypatch.setattr(Disk, "open_nowait", Mock(side_effect=BlockingIOError))
        assert await w.fetch(found) == data
        monkeypatch.setattr(fingerprints, "first_corrupt_block", hashed := Mock(wraps=fingerprints.first_corrupt_block))
        assert await w.fetch(found) == data
        assert not hashed.called
        for number in range(3):
            w.flip(number, *found.holders, MIB + 5)
        with pytest.raises(Corrupt, match="no replica"):
            await w.fetch(found)


@pytest.mark.usefixtures("asked")
async def test_the_writer_of_a_chunk_does_not_hash_it_again_for_its_first_read(tmp_path, monkeypatch):
    monkeypatch.setattr(fingerprints, "first_corrupt_block", hashed := Mock(wraps=fingerprints.first_corrupt_block))
    async with stored(tmp_path) as (w, found, data):
        assert await w.fetch(found) == data
        assert not hashed.called


@pytest.mark.parametrize(("wait_s", "loaded"), [(inf, SIZE), (-1, 0)])
async def test_the_daemon_fills_the_page_cache_for_a_limited_time(tmp_path, asked, monkeypatch, wait_s, loaded):
    cached, load = [], Disk.load_into_cache
    monkeypatch.setattr("chunkd.transfers.LOAD_WAIT_S", wait_s)
    monkeypatch.setattr("chunkd.store.store.Store.is_on_hard_drive", False)
    monkeypatch.setattr(Disk, "load_into_cache", lambda *call: cached.append(call[-1]) or load(*call))
    async with stored(tmp_path) as (w, found, data):
        monkeypatch.setattr(Disk, "read_nowait", lambda *call: sum(cached) and Disk.read_into(*call))
        assert await w.fetch(found) == data
        assert (sum(cached), asked) == (loaded, [0] if loaded else [0, 0])


@pytest.mark.parametrize("size", [200_000, SIZE])
@pytest.mark.usefixtures("asked")
async def test_a_small_cached_range_is_read_without_waiting_unless_its_block_is_corrupt(tmp_path, size):
    async with stored(tmp_path, size) as (w, found, data):
        assert await w.fetch(found) == data
        for start, stop in ((0, 200_000), (7, 8), (BLOCK_BYTES - 1, 3 * BLOCK_BYTES + 1), (size - 5, size)):
            assert w.reader.read_nowait(found, start, stop, None) == data[start:stop]
        w.flip(0, *found.holders, BLOCK_BYTES + 5)
        assert w.reader.read_nowait(found, BLOCK_BYTES, BLOCK_BYTES + 1, None) is None
        assert w.reader.read_nowait(found, 0, 9, None) == data[:9]


async def test_a_packed_chunk_that_this_process_has_stored_needs_no_daemon_at_all(tmp_path, asked_small):
    async with stored(tmp_path, 200_000) as (w, _, _):  # the first put finds out what size the daemons accept
        found = await w.store(data := random_bytes(100_000))
        await all_returned(w)
        assert await w.fetch(w.found_now(found)) == data
        assert not asked_small


@pytest.mark.parametrize("is_encrypted", [False, True])
def test_known_fingerprints_find_the_same_corrupt_block_as_the_hashes(is_encrypted):
    blocks, known = memoryview(bytearray(random_bytes(2 * BLOCK_BYTES + 5))), fingerprints.Fingerprints()
    verify = partial(
        known.first_corrupt_block, b"id", len(blocks), blocks, hash_blocks(blocks), 0, is_encrypted=is_encrypted
    )
    for at in (0, BLOCK_BYTES, len(blocks) - 1):
        assert verify() is None
        blocks[at] ^= 1
        assert verify() == verify() == at // BLOCK_BYTES
        blocks[at] ^= 1
