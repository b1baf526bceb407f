"""Writes on real daemons: where chunks are stored, what is refused, and what a failure leaves."""

import hashlib
import zlib
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
import trio
from blake3 import blake3

from api.core.data import receiver
from api.core.data.receiver import check_body_size
from api.runtime.http.digests import ExpectedDigests
from chunkd.protocol.client import ChunkClient
from chunkd.put_groups import PutGroups
from cluster.errors import Refused, Unavailable
from cluster.limits import CHUNK_BYTES, MIB, Limits
from metaraft.protocol.model import Checksum, Inline, Parts
from tests.api.chunk_daemons import NOTHING_EXPECTED, ChunkDaemons, all_returned, packets, replace_put, running_daemons
from tests.api.local_operations import Body
from tests.api.refusals import raises_code
from tests.polling import until
from tests.seeded import random_bytes
from tests.steady import skip_idle_time


async def unread() -> AsyncIterator[bytes]:
    raise AssertionError("the body was read")
    yield b""


async def store_fails(
    w: ChunkDaemons, body: AsyncIterator[bytes], size: int | None, expected: ExpectedDigests = NOTHING_EXPECTED
) -> Refused:
    with pytest.raises(Refused) as caught:
        async with w.storing(body, size, expected):
            raise AssertionError("it was stored")
    return caught.value


@pytest.mark.parametrize("size", [0, 1, 4096])
async def test_a_small_body_is_stored_in_the_metadata_without_a_daemon(tmp_path: Path, size: int) -> None:
    async with running_daemons(tmp_path, up=[]) as w:
        data = random_bytes(size)
        async with w.storing(packets(data, 100), None) as stored:
            assert stored.body == Inline(data)
            assert (stored.size, stored.chunks()) == (size, ())
            assert stored.etag == hashlib.md5(data).hexdigest()
            assert stored.checksums["SHA256"] == Checksum(hashlib.sha256(data).digest())
            assert stored.digests.blake3 == blake3(data).digest()
            await stored.renew_chunks_after_refused_commit()
            stored.mark_committed()


@pytest.mark.parametrize("size", [4097, 65_536, 300_000, CHUNK_BYTES, CHUNK_BYTES + 1, 3 * CHUNK_BYTES + 12_345])
@pytest.mark.parametrize("announced", [True, False])
@pytest.mark.exhaustive
async def test_what_was_stored_is_read_back(tmp_path: Path, size: int, announced: bool) -> None:
    async with running_daemons(tmp_path) as w:
        data = random_bytes(size)
        async with w.storing(
            packets(data, 100_000),
            size if announced else None,
            ExpectedDigests({"MD5": hashlib.md5(data).digest(), "SHA256": hashlib.sha256(data).digest()}),
        ) as stored:
            assert isinstance(stored.body, Parts)
            assert [ref.length for ref in stored.body.parts[0].chunks][:-1] == [CHUNK_BYTES] * (
                (size - 1) // CHUNK_BYTES
            )
            assert all(len(chunk.acks) >= 2 for chunk in stored.chunks())
            assert {ack.seen for chunk in stored.chunks() for ack in chunk.acks} == {w.meta.revision}
            assert stored.digests.blake3 == blake3(data).digest()
            found = w.meta.keep(stored)
            stored.mark_committed()
        assert await w.fetch(found) == data
        await all_returned(w)


@pytest.mark.exhaustive
async def test_equal_chunks_are_stored_once(tmp_path: Path) -> None:
    async with running_daemons(tmp_path) as w:
        data = random_bytes(CHUNK_BYTES) * 3
        first, second = await w.store(data), await w.store(data)
        assert first.holders.keys() == second.holders.keys()
        assert len(first.holders) == 1
        assert await w.fetch(second) == data


async def test_too_few_disks_are_refused_before_the_body_is_read(tmp_path: Path) -> None:
    async with running_daemons(tmp_path, up=[1]) as w:
        with raises_code(Unavailable, "TooFewDisks", match="1 disk is up"):
            await w.store_body(unread(), MIB)


@pytest.mark.parametrize(("up", "full"), [((0, 1, 2), (0, 2)), ((0, 1), (1,))])
async def test_full_disks_are_refused_before_the_body_is_read(
    tmp_path: Path, up: tuple[int, ...], full: tuple[int, ...]
) -> None:
    async with running_daemons(tmp_path, up=up, limits=Limits(disk_reserve_bytes=1)) as w:
        for number in full:
            w.files[number].full = True
        await reported(w, dict.fromkeys(full, "full"))
        with raises_code(Unavailable, "NoSpace", match=f"of them {len(full)} full; a write needs 2"):
            await w.store_body(unread(), MIB)
        w.files[full[0]].full = False
        await reported(w, {full[0]: "ok"})
        await w.store(random_bytes(MIB))


async def test_disks_that_fill_up_during_the_write_fail_it(tmp_path: Path) -> None:
    async with running_daemons(tmp_path, limits=Limits(disk_reserve_bytes=1), up=[0, 1]) as w:
        await reported(w, {0: "ok", 1: "ok"})

        async def filling() -> AsyncIterator[bytes]:
            w.files[0].full = True
            yield random_bytes(MIB)

        with raises_code(Unavailable, "NoSpace", match="DiskFull"):
            await w.store_body(filling(), MIB)


async def reported(w: ChunkDaemons, states: dict[int, str]) -> None:
    """Wait until the daemons have reported these states."""
    with trio.fail_after(30):
        while True:
            found = [None if node.status is None else node.status.state for node in w.nodes.status()]
            if all(found[number] == state for number, state in states.items()):
                return
            await trio.lowlevel.checkpoint()


async def test_a_write_needs_only_a_quorum(tmp_path: Path) -> None:
    async with running_daemons(tmp_path, up=[0, 2]) as w:
        data = random_bytes(MIB)
        found = await w.store(data)
        assert {len(holders) for holders in found.holders.values()} == {2}
        assert await w.fetch(found) == data


async def test_the_next_in_order_replaces_a_disk_that_fails(tmp_path: Path) -> None:
    async with running_daemons(tmp_path, nodes=4) as w:
        w.files[0].fail = True
        for _ in range(6):
            found = await w.store(random_bytes(100_000))
            (holders,) = found.holders.values()
            assert w.clients[0].disk_id not in holders
            assert len(holders) >= 2


async def test_a_daemon_that_dies_in_the_middle_of_a_chunk_does_not_stop_the_write(tmp_path: Path) -> None:
    async with running_daemons(tmp_path) as w:
        data = random_bytes(2 * CHUNK_BYTES + 1000)

        async def body() -> AsyncIterator[bytes]:
            sent = 0
            async for packet in packets(data):
                yield packet
                sent += len(packet)
                if sent == CHUNK_BYTES + 4 * MIB:
                    await w.stop(1)

        found = await w.store_body(body(), len(data))
        assert await w.fetch(found) == data


async def test_an_acknowledgement_after_the_commit_is_reported(tmp_path: Path) -> None:
    async with running_daemons(tmp_path) as w:
        w.files[2].gate.clear()
        data = random_bytes(CHUNK_BYTES)
        found = await w.store(data)
        ((chunk_id, holders),) = found.holders.items()
        assert set(holders) == {w.clients[0].disk_id, w.clients[1].disk_id}
        assert not w.meta.late
        w.files[2].gate.set()
        await w.meta.reported.wait()
        (late,) = w.meta.late
        assert [(chunk.chunk_id, [ack.disk_id for ack in chunk.acks]) for chunk in late.chunks] == [
            (chunk_id, [w.clients[2].disk_id])
        ]
        await all_returned(w)


async def test_a_straggler_of_an_uncommitted_write_is_dropped(tmp_path: Path) -> None:
    async with running_daemons(tmp_path) as w:
        w.files[2].gate.clear()
        async with w.storing(packets(random_bytes(MIB)), MIB):
            pass
        await all_returned(w)
        w.files[2].gate.set()
        assert not w.meta.late


@pytest.mark.parametrize("size", [100, MIB])
async def test_a_wrong_digest_is_refused(tmp_path: Path, size: int) -> None:
    async with running_daemons(tmp_path) as w:
        data = random_bytes(size)
        for expected in (
            ExpectedDigests({"MD5": bytes(16)}),
            ExpectedDigests({"SHA256": bytes(32)}),
            ExpectedDigests({"CRC64NVME": bytes(8)}),
            ExpectedDigests({"CRC32": bytes(4)}, algorithms=()),
            ExpectedDigests(algorithms=("SHA1",), late=lambda: ExpectedDigests({"SHA1": bytes(20)})),
        ):
            assert (await store_fails(w, packets(data), size, expected)).code == "BadDigest"
        await all_returned(w)


async def test_a_trailing_checksum_is_read_after_the_whole_body(tmp_path: Path) -> None:
    data = random_bytes(300_000)
    read = 0

    async def body() -> AsyncIterator[bytes]:
        nonlocal read
        async for packet in packets(data):
            read += len(packet)
            yield packet

    def late() -> ExpectedDigests:
        assert read == len(data)
        return ExpectedDigests({"CRC32": zlib.crc32(data).to_bytes(4, "big")})

    async with running_daemons(tmp_path) as w:
        expected = ExpectedDigests(algorithms=("CRC32",), late=late)
        async with w.storing(body(), None, expected) as stored:
            assert list(stored.checksums) == ["CRC32", "BLAKE3"]
        await all_returned(w)


@pytest.mark.parametrize("size", [0, 1, 4096, 300_000])
@pytest.mark.parametrize("announced", [True, False])
@pytest.mark.exhaustive
async def test_a_part_of_an_upload_is_stored_in_chunks_however_small(
    tmp_path: Path, size: int, announced: bool
) -> None:
    async with running_daemons(tmp_path) as w:
        data = random_bytes(size)
        async with w.storing(
            packets(data), size if announced else None, ExpectedDigests(algorithms=("SHA1",)), inline=False
        ) as stored:
            assert stored.body == Parts((stored.part,))
            assert (stored.part.size, stored.part.md5) == (size, hashlib.md5(data).digest())
            assert stored.part.checksums["SHA1"] == Checksum(hashlib.sha1(data).digest())
            assert [ref.length for ref in stored.part.chunks] == ([size] if size else [])
            found = w.meta.keep(stored)
            stored.mark_committed()
        assert await w.fetch(found) == data
        await all_returned(w)


@pytest.mark.parametrize(("real", "announced"), [(10, 11), (11, 10), (MIB, MIB + 1), (MIB + 1, MIB), (0, MIB)])
async def test_a_body_of_another_length_is_refused(tmp_path: Path, real: int, announced: int) -> None:
    async with running_daemons(tmp_path) as w:
        error = await store_fails(w, Body(random_bytes(real)), announced)
        assert error.code == "IncompleteBody"
        await all_returned(w)


async def test_a_body_over_the_limit_is_refused_announced_or_not(tmp_path: Path) -> None:
    limits = Limits(disk_reserve_bytes=0, put_bytes_max=MIB)
    async with running_daemons(tmp_path, limits=limits) as w:
        for size in (MIB + 1, None):
            error = await store_fails(w, Body(random_bytes(MIB + 1)), size)
            assert (error.code, error.limit) == ("EntityTooLarge", {"put_bytes_max": MIB})
    check_body_size(limits, MIB)


async def test_a_disconnected_client_leaves_no_buffer_in_use(tmp_path: Path) -> None:
    async def body() -> AsyncIterator[bytes]:
        async for packet in packets(random_bytes(CHUNK_BYTES + 5 * MIB)):
            yield packet
        raise trio.BrokenResourceError("gone")

    async with running_daemons(tmp_path) as w:
        with pytest.raises(trio.BrokenResourceError):
            await w.store_body(body(), 5 * CHUNK_BYTES)
        await all_returned(w)


@pytest.mark.parametrize("at", range(0, 60, 3))
@pytest.mark.exhaustive
async def test_an_upload_cancelled_anywhere_leaves_nothing_behind(tmp_path: Path, at: int) -> None:
    async with running_daemons(tmp_path) as w:
        data = random_bytes(CHUNK_BYTES + MIB)
        with trio.CancelScope() as scope:

            async def cancel_later() -> None:
                for _ in range(at):
                    await trio.lowlevel.checkpoint()
                scope.cancel()

            w.nursery.start_soon(cancel_later)
            async with w.storing(Body(data, MIB), len(data)):
                pass
        await all_returned(w)
        assert await w.fetch(await w.store(data)) == data


async def test_put_again_renews_under_the_present_revision(tmp_path: Path) -> None:
    async with running_daemons(tmp_path) as w, w.storing(packets(random_bytes(MIB)), MIB) as stored:
        w.meta.revision = 99
        await stored.renew_chunks_after_refused_commit()
        (chunk,) = stored.chunks()
        assert len(chunk.acks) >= 2
        assert {ack.seen for ack in chunk.acks} == {99}


async def test_put_again_without_the_replicas_is_left_to_the_client(tmp_path: Path) -> None:
    async with running_daemons(tmp_path) as w, w.storing(packets(random_bytes(MIB)), MIB) as stored:
        await w.stop(0)
        await w.stop(1)
        with raises_code(Unavailable, "PutAgain"):
            await stored.renew_chunks_after_refused_commit()


async def test_uncommitted_chunks_are_renewed(tmp_path: Path) -> None:
    skip_idle_time()
    async with running_daemons(tmp_path, renew_s=0.05) as w, w.storing(packets(random_bytes(MIB)), MIB) as stored:
        w.meta.revision = 50
        await until(lambda: {ack.seen for chunk in stored.chunks() for ack in chunk.acks} == {50})


@pytest.mark.parametrize("reason", ["full", "down"])
@pytest.mark.exhaustive
async def test_uncommitted_chunks_are_renewed_more_often_while_a_disk_is_nearly_full(
    tmp_path: Path, reason: str
) -> None:
    skip_idle_time()
    limits = Limits(disk_reserve_bytes=0, free_bytes_min=0, free_percent_min=0)
    async with (
        running_daemons(tmp_path, limits=limits, horizon_full_s=0.4) as w,
        w.storing(packets(random_bytes(MIB)), MIB) as stored,
    ):
        await reported(w, dict.fromkeys(range(3), "ok"))
        await until(lambda: len(stored.chunks()[0].acks) >= 3)
        w.meta.revision = 50
        if reason == "full":
            w.files[2].full = True
        else:
            await w.stop(2)
        await until(lambda: sum(ack.seen == 50 for chunk in stored.chunks() for ack in chunk.acks) >= 2)


async def test_without_the_metadata_a_large_write_is_refused_at_once(tmp_path: Path) -> None:
    async with running_daemons(tmp_path, space_age_s=0.0) as w:
        w.meta.gone = True
        with pytest.raises(Unavailable, match="no quorum"):
            await w.store(random_bytes(MIB))


async def test_daemons_learn_how_many_similar_uploads_are_running(tmp_path, monkeypatch):
    announced = []
    monkeypatch.setattr(PutGroups, "_target_group_size", lambda self, peer, uploads: announced.append(uploads) or 1)

    def store(size):
        return w.storing(packets(random_bytes(size), size), size)

    async with running_daemons(tmp_path) as w:
        async with store(MIB), store(5000) as committed, store(200_000):
            await until(lambda: len(announced) == 9)
            committed.mark_committed()
        async with store(5000):
            await until(lambda: len(announced) == 12)
    assert sorted(announced) == [1] * 9 + [2] * 3


async def test_a_bulk_load_is_written_past_the_page_cache(tmp_path, monkeypatch):
    cached, put = [], ChunkClient.put

    async def record_put(client, *arguments, **options):
        cached.append(options["cached"])
        await put(client, *arguments, **options)

    replace_put(monkeypatch, ChunkClient, record_put)
    monkeypatch.setattr(receiver, "_RENEWED_AFTER_S", 3600.0)
    async with running_daemons(tmp_path) as w, AsyncExitStack() as uncommitted:
        for _ in range(4):
            await uncommitted.enter_async_context(w.storing(packets(random_bytes(MIB)), MIB))
        await until(lambda: len(cached) == 12)
    assert [sum(cached[at : at + 3]) for at in range(0, 12, 3)] == [1, 1, 1, 0]


@pytest.mark.parametrize("size", [MIB - 1, MIB])
async def test_no_replica_of_a_large_part_fills_the_page_cache(tmp_path, monkeypatch, size):
    cached, put = [], ChunkClient.put

    async def record_put(client, *arguments, **options):
        cached.append(options["cached"])
        await put(client, *arguments, **options)

    replace_put(monkeypatch, ChunkClient, record_put)
    async with running_daemons(tmp_path) as w:
        data = random_bytes(size)
        async with w.storing(packets(data), size, inline=False) as stored:
            found = w.meta.keep(stored)
            stored.mark_committed()
        assert await w.fetch(found) == data
    assert cached == [size < MIB] * 3
