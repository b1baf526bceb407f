"""Clients and edges see no difference in compressed objects."""

import hashlib
import io
import zipfile
from urllib.parse import urlencode

import pytest
from msgspec.structs import replace

from api.core.encryption.cipher import ObjectKey, PartWriteAttempt
from chunkd.protocol.client import ChunkClient
from cluster.errors import Corrupt
from cluster.limits import CHUNK_BYTES, KIB, MIB
from metaraft.protocol.commands.buckets import SetCompression, SetScheme
from metaraft.protocol.compression import FRAME_BYTES, Compression, Frames
from metaraft.protocol.model import ChunkRef, ErasureCoded
from tests.api.chunk_daemons import all_returned
from tests.api.core.compression.compressing import LOGS, MIXED, NOISE, SMALL_PARTS, Compressing, check_reads
from tests.api.core.kms.keyed_cluster import SSE
from tests.api.edge.running_edge import running_edge
from tests.api.local_operations import running_operations
from tests.api.operator.console.signed_in import Browser
from tests.api.steward.replication.sites import rule, two_sites
from tests.api.whole_cluster import running_cluster
from tests.seeded import random_bytes


async def test_logs_take_a_fifth_and_a_small_range_reads_at_most_two_frames(monkeypatch):
    async with running_cluster() as cluster:
        site, asked, get = Compressing(cluster), [], ChunkClient.get
        before = await cluster.put("/objects/plain", LOGS)
        await site.set(compress=True)
        after = await cluster.put("/objects/logs", LOGS)
        assert all(after.json[name] == before.json[name] for name in ("size", "etag", "sha256", "blake3"))
        (ref,) = (await site.version("logs")).body.parts[0].chunks
        assert ref.chunk_bytes == len(LOGS) - await site.settled() <= len(LOGS) // 5

        def noting(node, chunk_id, offset, length, **options):
            asked.append((offset, offset + length))
            return get(node, chunk_id, offset, length, **options)

        monkeypatch.setattr(ChunkClient, "get", noting)
        for start in (FRAME_BYTES, 2 * FRAME_BYTES - 1):
            answer = await cluster.get("/objects/logs", range=f"bytes={start}-{start + 4 * KIB - 1}")
            assert answer.body == LOGS[start : start + 4 * KIB]
        assert asked == [(ref.frames.frame_start(1), ref.frames.frame_start(end)) for end in (2, 3)]


@pytest.mark.parametrize("headers", [{}, {SSE: "aws:kms"}], ids=["plain", "encrypted"])
async def test_parts_and_copies_of_ranges_have_their_content_at_the_origin_and_at_an_edge(headers, tmp_path):
    async with running_cluster(limits=SMALL_PARTS) as cluster, running_edge(cluster, tmp_path) as edge:
        site = Compressing(cluster)
        await site.set(compress=True, encrypted=True)
        await site.upload("source", MIXED, NOISE[:9000], LOGS[:50_000], headers=headers)
        source = MIXED + NOISE[:9000] + LOGS[:50_000]
        await site.upload("copy", ("source", 7, 11), ("source", 700_000, len(source) - 9), headers=headers)
        for server in (cluster, edge):
            await check_reads(server, "/objects/copy", source[7:12] + source[700_000:-8], 5)
            await check_reads(server, "/objects/source", source, len(MIXED), len(MIXED) + 9000)
        assert (await site.root("GET", "/default/source?partNumber=3")).body == LOGS[:50_000]
        assert await site.settled() > MIB
        for key in ("source", "copy"):
            await cluster.call("DELETE", f"/objects/{key}")
        assert await site.settled() == 0


@pytest.mark.exhaustive
@pytest.mark.parametrize("mode", [None, "SSE-S3"])
@pytest.mark.parametrize("coded", [False, True])
async def test_chunks_with_and_without_frames_are_read_also_with_a_disk_down(mode, coded, tmp_path):
    content = random_bytes(CHUNK_BYTES) + (MIXED * 6)[:CHUNK_BYTES] + random_bytes(CHUNK_BYTES) + bytes(MIB)
    async with running_cluster() as cluster, running_edge(cluster, tmp_path) as edge:
        site = Compressing(cluster)
        if coded:
            await site.commit(SetScheme("default", ErasureCoded(2, 1)))
        await site.set("encryption", mode=mode)
        await site.set(compress=True, encrypted=True)
        assert (await cluster.put("/objects/k", content)).json["etag"] == hashlib.md5(content).hexdigest()
        assert [bool(ref.frames) for ref in (await site.version("k")).body.parts[0].chunks] == [False, True] * 2
        borders = range(CHUNK_BYTES, len(content), CHUNK_BYTES)
        await check_reads(cluster, "/objects/k", content, *borders)
        await cluster.stop("chunk-1")
        for server in (cluster, edge):
            await check_reads(server, "/objects/k", content, *borders)


async def test_a_download_that_pauses_continues_at_its_byte_and_past_damaged_replicas(tmp_path):
    async with running_operations(tmp_path) as o:
        o.meta.state.do(SetCompression("bucket", Compression(plain=True)))
        await o.put("k", MIXED)
        await all_returned(o.disks)
        found, got = await o.find("k"), b""
        for disk, offset in enumerate((100_000, 400_000)):
            o.disks.flip(disk, found.version.body.parts[0].chunks[0].chunk_id, offset)
        async with o.disks.reader.open(found, 0, len(MIXED), trace_id="") as download:
            async for piece in download:
                got += piece[:200_000]
                download.undo_progress(max(0, len(piece) - 200_000))
        assert got == MIXED
        await all_returned(o.disks)


async def test_an_edge_caches_the_frames(tmp_path):
    async with running_cluster() as cluster, running_edge(cluster, tmp_path) as edge:
        await Compressing(cluster).set(compress=True)
        await cluster.put("/objects/k", LOGS)
        for status in ("fwd=miss", "fwd=stale; detail=hit"):
            answer = await edge.get("/objects/k")
            assert (answer.body, answer.headers["cache-status"]) == (LOGS, f"near; {status}")
        assert (edge.counters.miss_bytes, edge.counters.hit_bytes) == (len(LOGS), len(LOGS))
        assert edge.counters.fetched_bytes < len(LOGS) // 5


@pytest.mark.exhaustive
async def test_a_replica_and_a_zip_file_have_the_content():
    async with two_sites() as (near, far):
        await near.cluster.put("/buckets/data/compression", b'{"compress": true}')
        await near.put("k", MIXED)
        await near.replicate(rule())
        await near.caught_up()
        assert await far.body("k") == MIXED
        assert ["compressed_bytes" in (await one.cluster.get("/buckets/data")).json for one in (near, far)] == [
            True,
            False,
        ]
        browser = Browser(near.cluster)
        await browser.sign_in()
        plan = await browser.call("POST", "/zip", {"bucket": "data", "folder": "", "keys": ["k"], "prefixes": []})
        form = urlencode({"ticket": plan.json["ticket"]}).encode()
        answer = await browser.visit("POST", "/console/zip", form, cookie=browser.cookie)
        assert zipfile.ZipFile(io.BytesIO(answer.body)).read("k") == MIXED


def test_a_seal_covers_the_frames():
    key, size = ObjectKey(), FRAME_BYTES + 100
    ref = ChunkRef(bytes(32), 0, size, Frames.from_frame_lengths(size, (70, 30)))
    _, _, seal = PartWriteAttempt(key, 1).finish(size, [ref], bytes(16), {})
    assert key.decrypt_part_secret(1, size, [ref], seal).md5 == bytes(16)
    for stored in (100, Frames.from_frame_lengths(size, (71, 29)), Frames.from_frame_lengths(size + 1, (70, 30))):
        with pytest.raises(Corrupt):
            key.decrypt_part_secret(1, size, [replace(ref, stored=stored)], seal)
