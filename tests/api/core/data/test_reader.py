"""Reads on real daemons: the right bytes from whichever replica is valid, or an error, never wrong bytes."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from random import Random
from typing import Any

import msgspec
import pytest
import trio
import trio.testing
from hypothesis import given
from hypothesis import strategies as st
from structlog.testing import capture_logs

from api.core.data import replica_reader
from api.core.data.buffers import PIECE_BYTES, SMALL_BYTES
from api.core.data.nodes import Nodes
from api.core.data.segments import byte_range_of_part, part_ranges, parts_count, segments_of_range
from api.runtime.http.messages import RewindableBody
from api.runtime.http.ranges import Span
from chunkd.protocol import fingerprints
from chunkd.protocol.chunk_format import first_corrupt_block
from chunkd.protocol.client import ChunkClient
from cluster.errors import Corrupt, Unavailable
from cluster.limits import BLOCK_BYTES, CHUNK_BYTES, MIB
from metaraft.protocol.model import AssembledBody, Chunk, ChunkRef, Inline, Part, Parts, Replicated, Version
from metaraft.protocol.queries.objects import ObjectFound
from tests.api.chunk_daemons import ChunkDaemons, all_returned, replace_put, running_daemons
from tests.api.refusals import raises_code
from tests.polling import until
from tests.seeded import random_bytes
from tests.steady import SteadyClock, skip_idle_time

SIZE = 2 * CHUNK_BYTES + 3 * MIB


def only(found: ObjectFound) -> bytes:
    """The id of an object's one chunk."""
    (chunk_id,) = found.holders
    return chunk_id


async def store_everywhere(w: ChunkDaemons, data: bytes) -> ObjectFound:
    """Write, and wait until every disk that is up holds every chunk."""
    found = await w.store(data)
    await all_returned(w)
    return w.found_now(found)


@given(st.lists(st.lists(st.tuples(st.integers(0, 3), st.integers(1, 5)), max_size=4), max_size=3), st.data())
def test_segments_are_the_bytes_of_the_range(shape: list[list[tuple[int, int]]], data: st.DataObject) -> None:
    parts, content, number = [], [], 0
    for refs in shape:
        made = []
        for offset, length in refs:
            name = bytes([number])
            number += 1
            made.append(ChunkRef(name, offset, length, offset + length))
            content += [(name, offset + at) for at in range(length)]
        parts.append(Part(sum(ref.length for ref in made), b"", tuple(made), Replicated(3)))
    start = data.draw(st.integers(0, len(content)))
    stop = data.draw(st.integers(start, len(content)))
    found = segments_of_range(Parts(tuple(parts)), start, stop)
    assert [(s.chunk_id, s.offset + at) for s in found for at in range(s.length)] == content[start:stop]
    assert all(segment.length > 0 for segment in found)


@given(st.lists(st.integers(0, 5), max_size=6), st.data())
def test_the_ranges_of_parts_are_the_bytes_of_the_range(sizes: list[int], data: st.DataObject) -> None:
    body = AssembledBody(b"u" * 16, tuple((3 * place + 1, size) for place, size in enumerate(sizes)))
    content = [(number, at) for number, size in body.parts for at in range(size)]
    start = data.draw(st.integers(0, len(content)))
    stop = data.draw(st.integers(start, len(content)))
    found = part_ranges(body, start, stop)
    assert [(part.number, at) for part in found for at in range(part.start, part.stop)] == content[start:stop]
    assert all(part.start < part.stop <= part.size == dict(body.parts)[part.number] for part in found)
    version = Version(1, 0, len(content), "", "", body)
    assert parts_count(version) == len(sizes)
    for position, (number, _) in enumerate(body.parts, 1):
        span = byte_range_of_part(version, position)
        assert span is not None
        assert content[span.start : span.stop] == [byte for byte in content if byte[0] == number]
    assert byte_range_of_part(version, len(sizes) + 1) is None


def test_the_first_part_of_an_object_without_parts_is_the_whole() -> None:
    version = Version(1, 0, 3, "", "", Inline(b"abc"))
    assert (byte_range_of_part(version, 1), byte_range_of_part(version, 2), parts_count(version)) == (
        Span(0, 3),
        None,
        None,
    )


@pytest.mark.exhaustive
async def test_any_range_is_the_bytes_of_that_range(tmp_path: Path) -> None:
    async with running_daemons(tmp_path) as w:
        data = random_bytes(SIZE)
        found = await w.store(data)
        edges = [0, 1, BLOCK_BYTES, SMALL_BYTES, CHUNK_BYTES - 1, CHUNK_BYTES, CHUNK_BYTES + 70_000, SIZE]
        for start in edges:
            for stop in edges:
                if start <= stop:
                    assert await w.fetch(found, start, stop) == data[start:stop], (start, stop)
        await all_returned(w)


async def test_an_inline_body_needs_no_daemon(tmp_path: Path) -> None:
    async with running_daemons(tmp_path, up=[]) as w:
        found = await w.store(b"0123456789")
        assert found.version.body == Inline(b"0123456789")
        assert await w.fetch(found, 2, 5) == b"234"
        assert await w.fetch(found, 3, 3) == b""


@pytest.mark.parametrize("size", [100_000, CHUNK_BYTES])
@pytest.mark.exhaustive
async def test_corrupt_and_truncated_replicas_are_skipped_and_reported(tmp_path: Path, size: int) -> None:
    async with running_daemons(tmp_path) as w:
        data = random_bytes(size)
        found = await store_everywhere(w, data)
        chunk_id = only(found)
        w.flip(0, chunk_id, size - 10)
        w.chunk_file(1, chunk_id).truncate(size // 2)
        with capture_logs() as logs:
            for _ in range(12):
                w.nodes.back_off_from_daemon(w.clients[2])  # else the intact one may be the one that readers prefer
                assert await w.fetch(found) == data
            await until(lambda: len({e["node"] for e in logs if e["event"] == "report_checked"}) >= 2)
        assert {entry["disk"] for entry in logs if entry["event"] == "bad_copy"} == {
            w.clients[0].disk_id.hex(),
            w.clients[1].disk_id.hex(),
        }


async def test_two_replicas_with_different_corrupt_blocks_make_a_whole(tmp_path: Path) -> None:
    async with running_daemons(tmp_path, up=[0, 1]) as w:
        data = random_bytes(CHUNK_BYTES)
        found = await w.store(data)
        w.flip(0, only(found), 10 * BLOCK_BYTES + 5)
        w.flip(1, only(found), 90 * BLOCK_BYTES + 5)
        assert await w.fetch(found) == data


async def test_no_wrong_byte_is_returned_when_every_replica_is_corrupt(tmp_path: Path) -> None:
    async with running_daemons(tmp_path) as w:
        data = random_bytes(CHUNK_BYTES)
        found = await store_everywhere(w, data)
        bad = 60 * BLOCK_BYTES
        for number in range(3):
            w.flip(number, only(found), bad + 7)
        read = bytearray()

        async def read_on() -> None:
            async with w.reader.open(found, 0, CHUNK_BYTES, trace_id="") as pieces:
                async for piece in pieces:
                    read.extend(piece)

        with capture_logs() as logs, raises_code(Corrupt, "NoGoodCopy"):
            await read_on()
        assert bytes(read) == data[: len(read)]
        assert len(read) <= bad
        assert "no_valid_replica" in {entry["event"] for entry in logs}
        await all_returned(w)


@pytest.mark.parametrize("size", [100_000, CHUNK_BYTES])
async def test_a_read_without_any_replica_fails_before_its_first_byte(tmp_path: Path, size: int) -> None:
    async with running_daemons(tmp_path) as w:
        found = await store_everywhere(w, random_bytes(size))
        for number in range(3):
            w.chunk_file(number, only(found)).unlink(missing_ok=True)
        with pytest.raises(Corrupt):
            async with w.reader.open(found, 0, size, trace_id=""):
                raise AssertionError("it was opened")


async def test_unreachable_holders_are_unavailable_not_lost(tmp_path: Path) -> None:
    async with running_daemons(tmp_path) as w:
        found = await w.store(random_bytes(MIB))
        for number in range(3):
            await w.stop(number)
        with raises_code(Unavailable, "NoCopyReached"):
            await w.fetch(found)


@pytest.mark.exhaustive
async def test_a_read_continues_when_a_daemon_dies_in_the_middle(tmp_path: Path) -> None:
    async with running_daemons(tmp_path) as w:
        data = random_bytes(SIZE)
        found = await store_everywhere(w, data)
        for number in range(3):
            read = bytearray()
            async with w.reader.open(found, 0, SIZE, trace_id="") as pieces:
                async for piece in pieces:
                    if not read:
                        await w.stop(number)
                    read += piece
            assert read == data
            await w.start(number)


async def test_a_piece_that_arrives_as_its_replica_is_given_up_is_not_lost(
    tmp_path: Path, clock: SteadyClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    def late(*args: Any) -> int | None:
        clock.jump(5)  # more than slow_replica_s, while nothing can cancel the read
        return first_corrupt_block(*args)

    async with running_daemons(tmp_path, most_s=3600) as w:
        data = random_bytes(CHUNK_BYTES + MIB)
        found = await store_everywhere(w, data)
        monkeypatch.setattr(fingerprints, "first_corrupt_block", late)
        assert await w.fetch(found) == data


@pytest.mark.exhaustive
async def test_returned_bytes_come_again(tmp_path: Path) -> None:
    random = Random(7)
    async with running_daemons(tmp_path) as w:
        data = random_bytes(SIZE)
        found = await store_everywhere(w, data)
        for start in (0, CHUNK_BYTES - 70_001):
            read = bytearray()
            async with w.reader.open(found, start, SIZE, trace_id="") as pieces:
                assert isinstance(pieces, RewindableBody)
                async for piece in pieces:
                    sent = random.choice((0, 1, 70_000, BLOCK_BYTES, len(piece), len(piece), len(piece)))
                    read += piece[:sent]
                    if sent < len(piece):
                        assert pieces.undo_progress(len(piece) - sent) < 100_000
                        with pytest.raises(ValueError, match="released"):
                            bytes(piece)
                        await all_returned(w)
            assert read == data[start:]


@pytest.mark.exhaustive
async def test_a_download_that_has_begun_survives_a_restart_of_all_daemons(tmp_path: Path) -> None:
    async with running_daemons(tmp_path) as w:
        data = random_bytes(SIZE)
        found = await store_everywhere(w, data)
        read = bytearray()
        with capture_logs() as logs:
            async with w.reader.open(found, 0, SIZE, trace_id="") as pieces:
                async for piece in pieces:
                    if not read:
                        for number in range(3):
                            await w.stop(number)
                        w.nursery.start_soon(restart_after, w, logs, "no_valid_replica")
                    read += piece
        assert read == data


async def restart_after(w: ChunkDaemons, logs: Sequence[Mapping[str, Any]], event: str) -> None:
    """Start all daemons once this event was logged."""
    await until(lambda: any(entry["event"] == event for entry in logs))
    for number in range(3):
        await w.start(number)


@pytest.mark.exhaustive
async def test_a_read_after_a_long_pause_is_cut_only_if_the_object_is_gone(tmp_path: Path, clock: SteadyClock) -> None:
    async with running_daemons(tmp_path, most_s=1e6) as w:
        data = random_bytes(SIZE)
        found = await store_everywhere(w, data)
        async with w.reader.open(found, 0, SIZE, trace_id="") as pieces:
            assert isinstance(pieces, RewindableBody)
            read = bytes(await anext(pieces))
            pieces.undo_progress(0)
            clock.jump(9 * 3600)
            w.meta.gone = True  # as long as an election lasts

            async def elect() -> None:
                await trio.sleep(5)
                w.meta.gone = False

            w.nursery.start_soon(elect)
            skip_idle_time()
            read += bytes(await anext(pieces))
            assert data.startswith(read)
            pieces.undo_progress(0)
            clock.jump(9 * 3600)
            w.meta.chunks.clear()
            with raises_code(Unavailable, "ObjectGone"):
                await anext(pieces)
        await all_returned(w)


async def test_the_only_replica_may_be_slow(tmp_path: Path) -> None:
    async with running_daemons(tmp_path, slow_replica_s=0.05) as w:
        data = random_bytes(CHUNK_BYTES)
        found = await store_everywhere(w, data)
        await w.stop(1)
        await w.stop(2)
        w.files[0].gate.clear()
        read = bytearray()
        async with trio.open_nursery() as nursery:

            async def fetch() -> None:
                read.extend(await w.fetch(found))

            with capture_logs() as logs:
                nursery.start_soon(fetch)
                await until(lambda: any(e.get("fault") == "slow" for e in logs))
                w.files[0].gate.set()
        assert read == data


async def test_holders_are_read_again_when_the_known_ones_have_failed(tmp_path: Path) -> None:
    async with running_daemons(tmp_path) as w:
        data = random_bytes(MIB)
        found = await store_everywhere(w, data)
        stale = tuple(client.disk_id for client in w.clients[:1])
        w.chunk_file(0, only(found)).unlink()
        found.holders[only(found)] = stale
        w.meta.chunks[only(found)] = Chunk(MIB, 1, None, (w.clients[2].disk_id, w.clients[1].disk_id))
        assert await w.fetch(found) == data


async def test_a_disk_that_the_row_does_not_name_serves_the_last_replica(tmp_path: Path) -> None:
    async with running_daemons(tmp_path) as w:
        data = random_bytes(MIB)
        found = await store_everywhere(w, data)
        found.holders[only(found)] = named = tuple(client.disk_id for client in w.clients[:2])
        w.meta.chunks[only(found)] = Chunk(MIB, 1, None, named)
        for number in (0, 1):
            w.chunk_file(number, only(found)).unlink()
        assert await w.fetch(found) == data


async def test_a_chunk_without_listed_disks_is_unavailable_while_a_disk_is_down(tmp_path: Path) -> None:
    async with running_daemons(tmp_path) as w:
        data = random_bytes(MIB)
        found = await w.store(data)
        await until(lambda: len(w.meta.chunks[only(found)].holders) == 3)  # the last disk is listed late
        found.holders[only(found)] = ()
        w.meta.chunks[only(found)] = Chunk(MIB, 1, None, ())
        for number in (0, 1):
            w.chunk_file(number, only(found)).unlink()
        assert await w.fetch(found) == data
        await w.stop(2)
        with raises_code(Unavailable, "NoCopyReached"):
            await w.fetch(found)
        w.chunk_file(2, only(found)).unlink()
        await w.start(2)
        await until(lambda: len(w.nodes.responding_daemons()) == 3)
        with raises_code(Corrupt, "NoGoodCopy"):
            await w.fetch(found)


async def test_without_the_metadata_only_the_known_holders_are_tried(tmp_path: Path) -> None:
    async with running_daemons(tmp_path) as w:
        found = await store_everywhere(w, random_bytes(MIB))
        w.meta.gone = True
        w.chunk_file(0, only(found)).unlink()
        assert await w.fetch(found) == await w.fetch(found)
        for number in (1, 2):
            w.chunk_file(number, only(found)).unlink()
        with raises_code(Unavailable, "NoCopyReached"):  # not Corrupt: there may be unknown holders
            await w.fetch(found)


@pytest.mark.exhaustive
async def test_a_slow_client_keeps_no_connection_and_gets_every_byte(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(replica_reader, "LINGER_S", 0.0)
    async with running_daemons(tmp_path) as w:
        data = random_bytes(SIZE)
        found = await store_everywhere(w, data)
        read = bytearray()
        async with w.reader.open(found, 0, SIZE, trace_id="") as pieces:
            async for piece in pieces:
                read += piece
                if len(read) <= PIECE_BYTES * 4:
                    await until(lambda: not any(client._pool.slots.taken for client in w.clients))
                assert bytes(piece) == data[len(read) - len(piece) : len(read)]
        assert read == data
        await all_returned(w)


@pytest.mark.exhaustive
async def test_a_piece_is_valid_until_the_next_one_is_requested(tmp_path: Path) -> None:
    async with running_daemons(tmp_path) as w:
        data = random_bytes(SIZE)
        found = await w.store(data)
        at = 0
        async with w.reader.open(found, 0, SIZE, trace_id="") as pieces:
            async for piece in pieces:
                for _ in range(20):
                    await trio.lowlevel.checkpoint()
                assert piece == data[at : at + len(piece)]
                at += len(piece)
        assert at == SIZE


@pytest.mark.exhaustive
async def test_readers_without_memory_for_a_piece_ahead_still_read(tmp_path: Path) -> None:
    async with running_daemons(tmp_path) as w:
        data = random_bytes(SIZE)
        found = await store_everywhere(w, data)
        held = []
        for size in (PIECE_BYTES, SMALL_BYTES):
            while (buffer := w.budget.maybe_acquire_nowait(size)) is not None:
                held.append(buffer)
        held.pop().release()
        assert await w.fetch(found) == data
        for buffer in held:
            buffer.release()
        await all_returned(w)


@pytest.mark.exhaustive
async def test_a_long_read_is_cut_when_its_chunks_are_gone(tmp_path: Path) -> None:
    async with running_daemons(tmp_path, renew_s=0.0) as w:
        data = random_bytes(SIZE)
        found = await w.store(data)
        assert await w.fetch(found) == data
        w.meta.chunks.clear()
        with raises_code(Unavailable, "ObjectGone"):
            await w.fetch(found)


@pytest.mark.parametrize("garbage", [True, False])
async def test_a_read_whose_chunks_were_deleted_says_that_the_object_is_gone(tmp_path: Path, garbage: bool) -> None:
    async with running_daemons(tmp_path) as w:
        found = await store_everywhere(w, random_bytes(MIB))
        for chunk_id in found.holders:
            for number in range(3):
                w.chunk_file(number, chunk_id).unlink()
            if garbage:
                w.meta.chunks[chunk_id] = msgspec.structs.replace(w.meta.chunks[chunk_id], count=0, garbage=True)
            else:
                del w.meta.chunks[chunk_id]
        with raises_code(Unavailable, "ObjectGone"):
            await w.fetch(found)


@pytest.mark.parametrize("at", range(0, 45, 3))
@pytest.mark.exhaustive
async def test_a_read_cancelled_anywhere_leaves_nothing_behind(tmp_path: Path, at: int) -> None:
    async with running_daemons(tmp_path) as w:
        data = random_bytes(CHUNK_BYTES + MIB)
        found = await store_everywhere(w, data)
        with trio.CancelScope() as scope:

            async def cancel_later() -> None:
                for _ in range(at):
                    await trio.lowlevel.checkpoint()
                scope.cancel()

            w.nursery.start_soon(cancel_later)
            await w.fetch(found)
        await all_returned(w)
        assert await w.fetch(found) == data


@pytest.mark.exhaustive
async def test_a_read_that_is_abandoned_leaves_nothing_behind(tmp_path: Path) -> None:
    async with running_daemons(tmp_path) as w:
        data = random_bytes(SIZE)
        found = await w.store(data)
        async with w.reader.open(found, 0, SIZE, trace_id="") as pieces:
            async for _ in pieces:
                break
        await all_returned(w)
        assert await w.fetch(found) == data


@pytest.mark.parametrize("size", [MIB - 1, MIB])
async def test_readers_prefer_the_one_replica_of_a_large_chunk_that_was_cached(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, size: int
) -> None:
    cached, preferred, put, for_get = [], [], ChunkClient.put, Nodes.candidate_daemons_for_read

    async def record_put(client: ChunkClient, *arguments: Any, **options: Any) -> None:
        cached.extend([client.disk_id] * options["cached"])
        await put(client, *arguments, **options)

    replace_put(monkeypatch, ChunkClient, record_put)
    monkeypatch.setattr(
        Nodes, "candidate_daemons_for_read", lambda nodes, holders, at: preferred.append(at) or for_get(nodes, holders)
    )
    async with running_daemons(tmp_path) as w:
        await w.fetch(await store_everywhere(w, random_bytes(size)), 5, 10)
    assert (len(cached), set(preferred)) == ((3, {None}) if size < MIB else (1, set(cached)))
