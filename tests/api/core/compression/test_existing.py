"""The steward compresses, recodes, encrypts and decompresses existing objects, and their content stays."""

import re

import pytest
from msgspec.structs import replace

from api.steward.rewrites import version
from cluster.limits import CHUNK_BYTES
from metaraft.protocol.commands.chunks import MarkGarbage, ReleaseChunkReferences
from tests.api.core.compression.compressing import LOGS, MIXED, NOISE, SMALL_PARTS, Compressing, check_reads
from tests.api.core.kms.keyed_cluster import under
from tests.api.edge.running_edge import running_edge
from tests.api.whole_cluster import running_cluster
from tests.polling import until


@pytest.mark.exhaustive
async def test_versions_keep_their_content_through_each_kind_of_rewrite():
    async with running_cluster(stewards=1, limits=SMALL_PARTS) as cluster:
        site, contents = Compressing(cluster), {"text": MIXED, "noise": NOISE, "inline": b"x" * 99, "empty": b""}
        for key, content in contents.items():
            await cluster.put(f"/objects/{key}", content)
        await site.upload("parts", LOGS[:9000], ("text", 5, 9999), b"")
        contents["parts"] = LOGS[:9000] + MIXED[5:10_000]
        before = {key: await site.version(key) for key in contents}
        await site.start_steward()
        for options, is_compressed in (
            (["--compress", "--existing"], True),
            (["--coded", "2+1"], True),
            (["--encrypt", "--existing"], False),
            (["--compress-encrypted", "--existing"], True),
            (["--copies", "3"], True),
            (["--no-compress", "--existing"], False),
        ):
            assert (await site.trilith("bucket", "set", "default", *options)).exit_code == 0
            assert bool(await site.settled()) == is_compressed
            for key, content in contents.items():
                after = await site.version(key)
                assert bool(after.saved_bytes) == (is_compressed and key in ("text", "parts")), (key, options)
                assert replace(after, body=before[key].body, encryption=None) == before[key]
                assert (await cluster.get(f"/objects/{key}")).body == content


@pytest.mark.exhaustive
async def test_snapshots_clones_renames_and_copies_have_the_content(monkeypatch):
    monkeypatch.setattr(version, "staged_references_max", lambda _scheme: 1)
    async with running_cluster(stewards=1) as cluster:
        site, content = Compressing(cluster), MIXED * 6
        await cluster.put("/objects/k", content)
        alias = re.search(r"\S+-s3alias", (await site.trilith("bucket", "snapshot", "default", "monday")).stdout)[0]
        await cluster.call("DELETE", "/objects/k")
        await site.start_steward()
        await site.set(compress=True, existing=True)
        assert await site.settled() == 0
        await site.set(compress=True)
        await site.root("PUT", "/default/copy", headers={"x-amz-copy-source": f"{alias}/k"})
        for line in (("mv", "default/copy", "default/k"), ("bucket", "clone", "default", "clone")):
            done = await site.trilith(*line)
            assert done.exit_code == 0, done.output
        clone = (await cluster.get("/buckets/clone")).json
        assert clone["compression"]["compress"]
        assert await site.settled() == len(content) - clone["compressed_bytes"] > len(content) // 2
        for bucket in (alias, "default", "clone"):
            await check_reads(cluster, f"/buckets/{bucket}/objects/k", content, CHUNK_BYTES)


@pytest.mark.exhaustive
async def test_sealed_checksums_stay_and_a_disabled_key_stops_only_its_versions():
    async with running_cluster(stewards=1) as cluster:
        site, attributes = Compressing(cluster), {"x-amz-checksum-mode": "ENABLED"}
        for name in ("open", "shut"):
            await site.add(name)
            await site.upload(name, LOGS, headers=under(name) | {"x-amz-checksum-algorithm": "CRC64NVME"})
        before = await site.root("GET", "/default/open?partNumber=1", headers=attributes)
        assert (await site.trilith("kms", "disable", "shut")).exit_code == 0
        await site.set(compress=True, encrypted=True, existing=True)
        await site.start_steward()
        await until(
            lambda: cluster.get("/buckets/default"),
            lambda shown: shown.json.get("rewriting", {}).items() >= {("done", 1), ("failed", 1)},
        )
        after = await site.root("GET", "/default/open?partNumber=1", headers=attributes)
        assert (after.body, (await site.version("open")).body.compressed) == (LOGS, True)
        assert all(after.headers[name] == before.headers[name] for name in ("etag", "x-amz-checksum-crc64nvme"))


@pytest.mark.exhaustive
async def test_an_edge_follows_a_version_whose_chunks_are_replaced_during_a_download(tmp_path, monkeypatch):
    async with running_cluster(stewards=1) as cluster, running_edge(cluster, tmp_path) as edge:
        site, ask = Compressing(cluster), edge.forwarder.query_origin
        await cluster.put("/objects/k", MIXED)

        async def ask_and_compress(request):
            answer = await ask(request)
            await site.set(compress=True, existing=True)
            await site.start_steward()
            await site.settled()
            await cluster.stop("steward-1")
            await site.commit(ReleaseChunkReferences(100))
            later = (await cluster.put("/objects/later")).json["revision"]
            assert (await site.commit(MarkGarbage(later, 100))).chunks
            return answer

        monkeypatch.setattr(edge.forwarder, "query_origin", ask_and_compress)
        assert (await edge.get("/objects/k")).body == MIXED
        assert edge.counters.fetched_bytes < len(MIXED) // 2
