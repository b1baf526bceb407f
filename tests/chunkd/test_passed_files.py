"""Clients on the daemon's host: a reader gets the open file, a writer passes the memory that has the chunk."""

import os
from collections.abc import Buffer, Callable, Sequence
from contextlib import nullcontext
from pathlib import Path
from unittest.mock import Mock

import msgspec
import pytest

from chunkd.protocol.chunk_format import DATA_OFFSET, PIECE_BYTES, compute_id_and_hashes
from chunkd.protocol.client import ChunkClient
from chunkd.protocol.fingerprints import hash_and_fingerprint
from chunkd.protocol.messages import CALL_BYTES_MAX, Method
from chunkd.protocol.pieces import PassedFileSource
from chunkd.store import writer
from cluster.disk import Disk
from cluster.errors import Corrupt, OutcomeUnknown, Refused
from cluster.limits import BLOCK_BYTES, CHUNK_BYTES, Timings
from cluster.memory import memory_budget
from cluster.rpc.send_queue import SendQueue
from cluster.rpc.server import TransferStream
from cluster.rpc.shared_memory import SharedMemory, create_memory_file
from cluster.rpc.streams import Connection
from tests.chunkd.chunk_files import flip
from tests.chunkd.daemon import daemon, make_config, soon
from tests.chunkd.transfers import file_of, get, get_into, put
from tests.descriptors import watch_descriptors
from tests.seeded import random_bytes
from tests.steady import SteadyClock

type SetCached = Callable[[int], None]


@pytest.fixture
def cached(monkeypatch: pytest.MonkeyPatch) -> SetCached:
    """Say how many bytes of each chunk are in the page cache; tests run on tmpfs, which cannot tell."""

    def set_cached(size: int) -> None:
        def copy(file: PassedFileSource, view: memoryview, offset: int) -> bool:
            in_cache = offset + len(view) <= size
            return in_cache and Disk().read_into(file._fd, view, DATA_OFFSET + offset) == len(view)

        monkeypatch.setattr(PassedFileSource, "_copy_cached", copy)

    return set_cached


@pytest.fixture
def sent(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Sizes of the pieces that the daemon sends."""
    sizes: list[int] = []
    piece = TransferStream._build_data_frame

    def note(stream: TransferStream, data: Buffer) -> object:
        if size := memoryview(data).nbytes:
            sizes.append(size)
        return piece(stream, data)

    monkeypatch.setattr(TransferStream, "_build_data_frame", note)
    return sizes


@pytest.mark.parametrize("in_cache", [0, PIECE_BYTES, 5 * PIECE_BYTES, CHUNK_BYTES])
@pytest.mark.exhaustive
async def test_only_what_is_not_cached_is_sent(
    tmp_path: Path, cached: SetCached, sent: list[int], clock: SteadyClock, in_cache: int
) -> None:
    data = random_bytes(CHUNK_BYTES)
    async with daemon(make_config(tmp_path)) as (client, _):
        chunk_id = await put(client, data)
        cached(in_cache)
        opened = watch_descriptors()
        for offset, length in ((0, CHUNK_BYTES), (BLOCK_BYTES + 7, CHUNK_BYTES - BLOCK_BYTES - 7), (100, 300_000)):
            sent.clear()
            assert await get(client, chunk_id, offset, length) == data[offset : offset + length]
            covered = offset // BLOCK_BYTES * BLOCK_BYTES
            pieces = range(covered, offset + length, PIECE_BYTES)
            ends = [min(start + PIECE_BYTES, -(-(offset + length) // BLOCK_BYTES) * BLOCK_BYTES) for start in pieces]
            local = max((end for end in ends if end <= in_cache), default=covered)
            assert sum(sent) == ends[-1] - local
        await clock.settle()
        assert opened() == []


async def test_a_corrupt_block_of_a_passed_file_is_not_returned(tmp_path: Path, cached: SetCached) -> None:
    data = random_bytes(3 * PIECE_BYTES)
    async with daemon(make_config(tmp_path)) as (client, _):
        chunk_id = await put(client, data)
        cached(CHUNK_BYTES)
        wrong = PIECE_BYTES + 5 * BLOCK_BYTES
        flip(file_of(tmp_path, chunk_id), DATA_OFFSET + wrong + 1)
        found = bytearray()
        with pytest.raises(Corrupt) as raised:
            await get_into(found, client, chunk_id, 0, len(data))
        assert raised.value.code == "ChunkCorrupt"
        assert found == data[:wrong]


async def test_a_reader_holds_no_connection_for_a_passed_file(
    tmp_path: Path, cached: SetCached, clock: SteadyClock
) -> None:
    first, second = random_bytes(2 * PIECE_BYTES), random_bytes(2 * PIECE_BYTES)
    async with daemon(make_config(tmp_path)) as (client, _):
        ids = await put(client, first), await put(client, second)
        cached(CHUNK_BYTES)
        opened = watch_descriptors()
        async with client.get(ids[0], 0, len(first), deadline=soon()) as pieces:
            assert await anext(pieces) == first[:PIECE_BYTES]
            assert (await client.status(deadline=soon())).transfers == 0
            assert await get(client, ids[1], 0, len(second)) == second
            assert await anext(pieces) == first[PIECE_BYTES:]
            await clock.settle()
            assert opened() == [str(file_of(tmp_path, ids[0]))]


async def put_shared(client: ChunkClient, data: bytes, file: int | None = None) -> bytes:
    if file is None:
        memory = SharedMemory(CHUNK_BYTES)
        memory[: len(data)] = data
        file = memory.file
    chunk_id, hashes = compute_id_and_hashes(data)
    await client.put(chunk_id, hashes, data, seen=1, deadline=soon(), file=file)
    return chunk_id


@pytest.mark.parametrize("size", [CALL_BYTES_MAX, CALL_BYTES_MAX + 1, PIECE_BYTES, PIECE_BYTES + 1, CHUNK_BYTES])
@pytest.mark.exhaustive
async def test_a_chunk_in_shared_memory_is_stored_without_being_sent(
    tmp_path: Path, sent: list[int], clock: SteadyClock, size: int
) -> None:
    data = random_bytes(size)
    async with daemon(make_config(tmp_path)) as (client, store):
        chunk_id = await put_shared(client, data)
        assert sum(sent) == 0  # up to CALL_BYTES_MAX the bytes are in the call, which needs no transfer
        assert await get(client, chunk_id, 0, size) == data
        opened = watch_descriptors()
        for _ in range(3):
            await put_shared(client, random_bytes(size))
        await clock.settle()
        assert opened() == []
        assert store.count == 4


@pytest.mark.parametrize(
    ("owner", "name", "value"),
    [
        pytest.param(Connection, "accept_file_descriptors", lambda _: None, id="lost file"),
        pytest.param(SendQueue, "try_send_with_descriptor", lambda *_: False, id="full socket"),
        pytest.param(
            memory_budget,
            "bytes_for_budget_share",
            lambda _share, most, least=0: least // 2 or most,
            id="little memory",
        ),
    ],
)
async def test_a_daemon_that_takes_no_memory_gets_the_bytes(
    tmp_path: Path, sent: list[int], monkeypatch: pytest.MonkeyPatch, owner: object, name: str, value: object
) -> None:
    monkeypatch.setattr(owner, name, value)
    monkeypatch.setattr(memory_budget, "count_fitting_in_budget", lambda _each, most, _least=1: most)
    data = random_bytes(CHUNK_BYTES)
    async with daemon(make_config(tmp_path)) as (client, _):
        chunk_id = await put_shared(client, data)
        assert sum(sent) == CHUNK_BYTES
        assert await get(client, chunk_id, 0, CHUNK_BYTES) == data


async def test_files_that_no_request_takes_end_the_connection_and_are_closed(
    tmp_path: Path, clock: SteadyClock
) -> None:
    memory = SharedMemory(PIECE_BYTES)
    async with daemon(make_config(tmp_path)) as (client, _):
        opened, body = watch_descriptors(), msgspec.msgpack.encode([[], client.disk_id])
        for _ in range(2):
            await client._channel.call(Method.HAVE, body, deadline=soon(), file=memory.file)
        with pytest.raises(OutcomeUnknown):
            await client._channel.call(Method.HAVE, body, deadline=soon(), file=memory.file)
        await clock.settle()
        assert not [name for name in opened() if "memfd" in name]


async def test_memory_with_other_bytes_is_refused(tmp_path: Path, clock: SteadyClock) -> None:
    wrong = SharedMemory(CHUNK_BYTES)
    async with daemon(make_config(tmp_path)) as (client, store):
        for _ in range(2):
            opened = watch_descriptors()
            with pytest.raises(Refused) as raised:
                await put_shared(client, random_bytes(3 * PIECE_BYTES), wrong.file)
            assert (raised.value.code, store.count) == ("ChunkMismatch", 0)
        await clock.settle()
        assert opened() == []


@pytest.mark.parametrize("is_changed", [False, True])
async def test_fingerprints_replace_the_hashes_only_if_the_memory_is_unchanged(tmp_path, monkeypatch, is_changed):
    memory = SharedMemory(PIECE_BYTES)
    memory[:] = data = random_bytes(PIECE_BYTES)
    chunk_id, hashes, fingerprints = hash_and_fingerprint(data)
    memory[-1] ^= is_changed
    monkeypatch.setattr(writer, "check_blocks", hashed := Mock(wraps=writer.check_blocks))
    async with daemon(make_config(tmp_path)) as (client, store):
        with pytest.raises(Refused, match="block 15") if is_changed else nullcontext():
            await client.put(
                chunk_id, hashes, data, seen=1, deadline=soon(), file=memory.file, fingerprints=fingerprints
            )
        assert (store.count, hashed.called) == (not is_changed, is_changed)
        hashed.reset_mock()  # its arguments keep the memory mapped


async def test_a_file_that_could_shrink_or_is_too_short_is_refused(tmp_path: Path) -> None:
    plain = create_memory_file()
    os.ftruncate(plain, CHUNK_BYTES)
    short = SharedMemory(PIECE_BYTES)
    async with daemon(make_config(tmp_path)) as (client, store):
        with (tmp_path / "file").open("w+b") as ordinary:
            for file in (plain, short.file, ordinary.fileno()):
                with pytest.raises(Refused) as raised:
                    await put_shared(client, random_bytes(2 * PIECE_BYTES), file)
                assert (raised.value.code, store.count) == ("BadMemory", 0)
    os.close(plain)


async def test_a_slow_disk_that_gets_memory_may_take_until_the_deadline(tmp_path: Path, clock: SteadyClock) -> None:
    class Slow(Disk):
        def write(self, fd: int, buffers: Sequence[Buffer], offset: int) -> int:
            clock.jump(2)  # in a thread of the daemon
            return super().write(fd, buffers, offset)

    config = make_config(tmp_path)
    config = msgspec.structs.replace(config, timings=Timings(transfer_idle_s=1))
    async with daemon(config, Slow()) as (client, store):
        await put_shared(client, random_bytes(CHUNK_BYTES))
        assert store.count == 1


@pytest.mark.parametrize("is_shared", [True, False])
async def test_a_chunk_may_lie_within_the_memory_and_end_with_a_tail(tmp_path: Path, is_shared: bool) -> None:
    memory, tail = SharedMemory(CHUNK_BYTES), random_bytes(BLOCK_BYTES + 9)
    memory[: 3 * PIECE_BYTES] = random_bytes(3 * PIECE_BYTES)
    async with daemon(make_config(tmp_path)) as (client, store):

        async def put_slice(offset: int, size: int) -> tuple[bytes, bytes]:
            data = memory[PIECE_BYTES:][:size]
            chunk_id, hashes = compute_id_and_hashes(data + tail)
            place = {"file": memory.file if is_shared else None, "file_offset": offset, "tail": tail}
            await client.put(chunk_id, hashes, data, seen=1, deadline=soon(), cached=False, **place)
            return chunk_id, data + tail

        for offset, size in [(1, PIECE_BYTES), (CHUNK_BYTES, PIECE_BYTES), (PIECE_BYTES, PIECE_BYTES + 1)] * is_shared:
            with pytest.raises(Refused) as raised:
                await put_slice(offset, size)
            assert (raised.value.code, store.count) == ("BadMemory", 0)
        chunk_id, content = await put_slice(PIECE_BYTES, PIECE_BYTES + BLOCK_BYTES)
        assert await get(client, chunk_id, 0, len(content)) == content
