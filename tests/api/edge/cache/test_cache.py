"""The cache of an edge sends only verified bytes, fetches each block once, and outlasts faults of its disk."""

import errno
import os
import time
from random import Random

import h11
import pytest
import trio

from api.core.data.chunks_in_use import find_chunks_in_use
from api.edge.cache import files, fills
from api.protocols.origin import chunks
from api.protocols.origin.protocol import CHUNK_TICKET_S, CLIENT, CREDENTIAL, References, decode
from api.runtime.http.ranges import Span
from chunkd.protocol.chunk_format import DATA_OFFSET, hash_blocks
from chunkd.protocol.fingerprints import Fingerprints
from cluster.disk import Disk
from cluster.errors import Unavailable
from cluster.limits import BLOCK_BYTES, CHUNK_BYTES, MIB
from metaraft.protocol.commands.chunks import KEPT_PREFIX_BYTES
from tests.api.edge.running_edge import add_edge, running_edge
from tests.api.whole_cluster import KEY, running_cluster
from tests.polling import until

DATA = Random(2).randbytes(2 * MIB + 100)
LONG = DATA * 5


def files_in(folder):
    return sorted(folder.glob("??/*"))


def stored_bytes(folder):
    return sum(file.stat().st_blocks * 512 for file in files_in(folder))


def flip(file, offset):
    with file.open("r+b") as opened:
        byte = os.pread(opened.fileno(), 1, offset)
        os.pwrite(opened.fileno(), bytes([byte[0] ^ 4]), offset)


async def references_of(cluster, edge, path):
    headers = {CREDENTIAL: edge.token.credential, CLIENT: "10.0.0.1 http"}
    return decode((await cluster.get(path, **headers)).body, References)


def intercept_blocks(cluster, change):
    """An origin whose messages with blocks pass through `change(message, send)`."""

    async def app(scope, receive, send):
        is_blocks = (b"x-trilith-edge-call", b"blocks") in scope["headers"]

        async def changed(message):
            await (change(message, send) if is_blocks and len(message.get("body", b"")) > 4096 else send(message))

        await cluster.apps.object(scope, receive, changed)

    return app


@pytest.mark.exhaustive
async def test_clients_that_miss_at_once_share_one_fetch_and_read_while_it_fills(tmp_path):
    may_go_on = trio.Event()

    async def first_block_only(message, send):
        body = bytes(message["body"])
        await send({"type": message["type"], "body": body[:BLOCK_BYTES], "more_body": True})
        await may_go_on.wait()
        await send({"type": message["type"], "body": body[BLOCK_BYTES:], "more_body": True})

    async with running_cluster() as cluster:
        await cluster.put("/objects/a", DATA)
        async with running_edge(cluster, tmp_path, origin_app=intercept_blocks(cluster, first_block_only)) as edge:
            responses = []

            async def get():
                responses.append(await edge.get("/objects/a"))

            async with trio.open_nursery() as nursery:
                for _ in range(10):
                    nursery.start_soon(get)
                await until(lambda: edge.counters.hit_bytes + edge.counters.miss_bytes == 10 * BLOCK_BYTES)
                assert (await edge.get("/objects/a", range="bytes=-5")).body == DATA[-5:]
                may_go_on.set()
            assert [one.body for one in responses] == [DATA] * 10
            assert edge.counters.fetched_bytes == len(DATA)


@pytest.mark.exhaustive
async def test_a_range_fetches_only_its_blocks_and_a_restart_keeps_them(tmp_path):
    async with running_cluster() as cluster:
        await cluster.put("/objects/a", DATA)
        async with running_edge(cluster, tmp_path) as edge:
            assert (await edge.get("/objects/a", range=f"bytes={MIB - 1}-{MIB}")).body == DATA[MIB - 1 : MIB + 1]
            assert edge.counters.fetched_bytes == 2 * BLOCK_BYTES
        for fetched in (len(DATA) - 2 * BLOCK_BYTES, 0):
            async with running_edge(cluster, tmp_path, secret=edge.token.secret) as edge:
                assert (await edge.get("/objects/a")).body == DATA
                assert edge.counters.fetched_bytes == fetched
        async with running_edge(cluster, tmp_path, secret=edge.token.secret, size=MIB) as edge:
            assert not files_in(tmp_path)
            assert (await edge.get("/objects/a")).body == DATA
            assert edge.counters.fetched_bytes == len(DATA)
            await until(lambda: stored_bytes(tmp_path) <= MIB)


@pytest.mark.parametrize("verified_by", ["hashes", "fingerprints", "fingerprints without a thread"])
@pytest.mark.exhaustive
async def test_damaged_files_give_no_wrong_byte_and_are_repaired(tmp_path, monkeypatch, verified_by):
    has_page_cache = verified_by.endswith("thread")
    monkeypatch.setattr(Disk, "read_nowait", lambda _, file, view, at: has_page_cache and os.preadv(file, [view], at))
    if verified_by == "hashes":
        monkeypatch.setattr(Fingerprints, "add", lambda *_: None)
    async with running_cluster() as cluster, running_edge(cluster, tmp_path) as edge:
        await cluster.put("/objects/b", DATA[::-1])
        await edge.get("/objects/b")
        (other,) = files_in(tmp_path)
        await cluster.put("/objects/a", DATA)
        await edge.get("/objects/a")
        (file,) = set(files_in(tmp_path)) - {other}
        for damage, fetched in (
            (lambda: [flip(file, DATA_OFFSET + at) for at in (0, 3 * BLOCK_BYTES)], 2 * BLOCK_BYTES),
            (lambda: flip(file, DATA_OFFSET + len(DATA) - 1), 100),
            (lambda: os.truncate(file, DATA_OFFSET + 2 * MIB - 1), BLOCK_BYTES + 100),
            (lambda: flip(file, 50), 0 if has_page_cache else len(DATA)),  # the header is then not needed
            (lambda: file.write_bytes(other.read_bytes()), len(DATA)),
            (lambda: (file.unlink(), other.parent == file.parent or file.parent.rmdir()), len(DATA)),
        ):
            damage()
            before = edge.counters.fetched_bytes
            for _ in range(2):
                assert (await edge.get("/objects/a")).body == DATA
                assert edge.counters.fetched_bytes - before == fetched


@pytest.mark.parametrize("fault", ["full", "garbles"])
@pytest.mark.exhaustive
async def test_a_disk_that_cannot_keep_blocks_is_bypassed(tmp_path, monkeypatch, fault):
    write_blocks = fills.write_blocks

    def broken(path, length, hashes, first, data):
        if fault == "full":
            raise OSError(errno.ENOSPC, "No space left on device")
        write_blocks(path, length, hashes, first, bytes(len(data)))

    async with running_cluster() as cluster, running_edge(cluster, tmp_path) as edge:
        await cluster.put("/objects/old", DATA[:9000])
        await edge.get("/objects/old")
        await cluster.put("/objects/a", DATA)
        with monkeypatch.context() as patched:
            patched.setattr(fills, "write_blocks", broken)
            assert (await edge.get("/objects/a")).body == DATA
        assert edge.store.evicted_chunks == (fault == "full")
        await until(lambda: edge.get("/objects/a"), lambda got: got.headers["cache-status"].endswith("hit"))


async def test_wrong_bytes_from_the_origin_reach_no_client(tmp_path):
    async def garble(message, send):
        await send({**message, "body": bytes(message["body"])[:-1] + bytes([message["body"][-1] ^ 1])})

    async with running_cluster() as cluster:
        await cluster.put("/objects/a", DATA)
        async with running_edge(cluster, tmp_path, origin_app=intercept_blocks(cluster, garble)) as edge:
            assert (await edge.get("/objects/a", range="bytes=0-9")).json["code"] == "ChunkCorrupt"
            try:
                assert (await edge.get("/objects/a")).status == 500
            except h11.RemoteProtocolError as error:  # the first blocks were right, and were sent
                assert "without sending complete message body" in str(error)  # noqa: PT017


async def test_a_fetch_that_breaks_continues_at_its_block(tmp_path):
    breaks = [True]

    async def cut_once(message, send):
        if breaks and breaks.pop():
            await send({"type": message["type"], "body": message["body"][:100_000], "more_body": True})
            raise Unavailable("ShuttingDown", "the host is lost")
        await send(message)

    async with running_cluster() as cluster:
        await cluster.put("/objects/a", DATA)
        async with running_edge(cluster, tmp_path, origin_app=intercept_blocks(cluster, cut_once)) as edge:
            assert (await edge.get("/objects/a")).body == DATA
            assert (breaks, edge.counters.fetched_bytes) == ([], len(DATA))


@pytest.mark.exhaustive
async def test_a_download_outlasts_pauses_its_tickets_and_its_first_references(tmp_path, monkeypatch):
    monkeypatch.setattr(chunks, "REFERENCES_MAX", 1)
    async with running_cluster() as cluster, running_edge(cluster, tmp_path) as edge:
        await cluster.put("/objects/a", LONG)
        references, got = await references_of(cluster, edge, "/objects/a"), bytearray()
        cluster.apps.edge_gate.chunks.tickets.now = lambda: time.time() + 2 * CHUNK_TICKET_S
        async with edge.cache.open(references, Span(CHUNK_BYTES - 2 * MIB - 3, len(LONG) - 3)) as download:
            async for piece in download:
                got += piece[:300_001]
                if len(piece) > 300_001:
                    download.undo_progress(len(piece) - 300_001)
        assert got == LONG[CHUNK_BYTES - 2 * MIB - 3 : -3]
        assert edge.counters.hit_bytes + edge.counters.miss_bytes == len(got)

        await cluster.put("/objects/a", LONG[1:])
        async with edge.cache.open(references) as download:
            with pytest.raises(Unavailable, match="deleted while it was read"):
                await anext(download)


@pytest.mark.exhaustive
async def test_a_download_that_has_begun_outlasts_an_overwrite(tmp_path):
    async with running_cluster() as cluster, running_edge(cluster, tmp_path) as edge:
        await cluster.put("/objects/a", DATA)
        references = await references_of(cluster, edge, "/objects/a")
        await cluster.put("/objects/a", DATA[1:])
        async with edge.cache.open(references) as download:
            assert b"".join([bytes(piece) async for piece in download]) == DATA
        assert (await edge.get("/objects/a")).body == DATA[1:]


@pytest.mark.exhaustive
async def test_a_scan_in_ranges_leaves_the_popular_objects_cached(tmp_path):
    async with running_cluster() as cluster, running_edge(cluster, tmp_path, size=MIB) as edge:
        for number in range(12):
            await cluster.put(f"/objects/{number}", DATA[number:][:200_000])
        for _ in range(2):
            await edge.get("/objects/0")
        for number in range(1, 12):
            for wanted in ("bytes=0-99999", "bytes=100000-"):
                await edge.get(f"/objects/{number}", range=wanted)
        assert edge.store.used_bytes <= MIB
        assert (await edge.get("/objects/0")).headers["cache-status"].endswith("hit")


async def test_only_the_first_read_after_a_start_needs_the_hashes(tmp_path, monkeypatch):
    hashed = []
    monkeypatch.setattr(files, "hash_blocks", lambda data: hashed.append(len(data)) or hash_blocks(data))
    async with running_cluster() as cluster:
        await cluster.put("/objects/a", DATA)
        secret = await add_edge(cluster, "near")
        for expected in (0, len(DATA)):  # a fill has verified what it stores
            async with running_edge(cluster, tmp_path, secret=secret) as edge:
                for _ in range(2):
                    assert (await edge.get("/objects/a")).body == DATA
                    assert sum(hashed) == expected


@pytest.mark.exhaustive
async def test_a_client_that_stops_reading_holds_no_chunk_and_continues_at_its_byte(tmp_path):
    async with running_cluster() as cluster, running_edge(cluster, tmp_path, size=MIB) as edge:
        await cluster.put("/objects/a", LONG)
        async with await edge.connect() as stream:
            head = f"GET /objects/a HTTP/1.0\r\nAuthorization: {KEY['authorization']}\r\n\r\n"
            await stream.send_all(head.encode())
            received = bytearray(await stream.receive_some())
            await until(lambda: edge.store.evicted_chunks and not files_in(tmp_path))
            async for piece in stream:
                received += piece
        assert received.partition(b"\r\n\r\n")[2] == LONG
        assert edge.counters.fetched_bytes > len(LONG)


@pytest.mark.slow
async def test_an_early_collection_keeps_the_chunks_of_a_download_through_an_edge(tmp_path):
    async with running_cluster() as cluster, running_edge(cluster, tmp_path) as edge:
        await cluster.put("/objects/long", LONG)
        references = await references_of(cluster, edge, "/objects/long")
        first, second = (one.chunk_id[:KEPT_PREFIX_BYTES] for one in references.chunks)
        assert await find_chunks_in_use(cluster.apps.nodes) == []
        async with edge.cache.open(references) as download:
            assert await find_chunks_in_use(cluster.apps.nodes) == [first, second]
            sent = 0
            while sent < CHUNK_BYTES:
                sent += len(await anext(download))
            await until(lambda: [one.chunk_ids() for one in cluster.apps.edge_gate.downloads] == [[second]])
        await until(lambda: not [*cluster.apps.edge_gate.downloads])
