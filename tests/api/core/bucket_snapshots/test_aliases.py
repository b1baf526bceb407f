"""S3 and REST under an alias: all that reads works, and all that writes is refused."""

import json
import re
from dataclasses import replace

import pytest
import trio

from api.core.access.call import Call
from api.core.access.principal import ANONYMOUS
from api.core.operations.object_reads import open_as_stream
from api.protocols.origin import chunks
from api.protocols.s3.protocol.operations import OPERATIONS
from api.runtime.http.ranges import Span
from cluster.errors import Unavailable
from cluster.limits import Limits
from metaraft.protocol.commands.bucket_snapshots import MaintainSnapshots, RemoveSnapshot, SetHistory
from metaraft.protocol.commands.buckets import SetVersioning
from tests.api.core.bucket_snapshots.aliases import commit, snapshot
from tests.api.edge.running_edge import running_edge
from tests.api.protocols.s3.browser_forms import body, signed
from tests.api.protocols.s3.composed_dialect import composed
from tests.api.protocols.s3.example_requests import EXAMPLES
from tests.api.protocols.s3.local_dialect import completion
from tests.api.protocols.s3.permissions.users import root_of
from tests.api.whole_cluster import refused, running_cluster
from tests.polling import TIMEOUT_S
from tests.seeded import random_bytes

LIMITS = Limits(disk_reserve_bytes=0, free_bytes_min=0, free_percent_min=0, part_bytes_min=1000, scan_rows_max=100)
SUPPORTED = [one for one in OPERATIONS if one.support != "not implemented" and one.target != "service"]


async def upload(s3, key, parts, headers=None):
    """Upload an object in parts; each is a body, and maybe headers."""
    begun = await s3("POST", f"/default/{key}?uploads", b"", headers)
    target = f"/default/{key}?uploadId={begun.value('UploadId')}"
    answers = [await s3("PUT", f"{target}&partNumber={number}", *part) for number, part in enumerate(parts, 1)]
    etags = [one.value("ETag") if one.body else one.headers["etag"] for one in answers]
    assert (await s3("POST", target, completion(*enumerate(etags, 1)).encode())).status == 200


def moved(example, alias):
    return replace(example, target=re.sub("^/(bucket|spare|another)", f"/{alias}", example.target))


async def test_each_operation_reads_what_the_bucket_had_or_is_refused(tmp_path):
    def shown(answer):
        return answer.status, answer.body.replace(alias.encode(), b"bucket"), answer.headers.get("etag")

    async with composed(tmp_path) as s3:
        alias = await snapshot(s3.do.meta, "bucket")
        reads = {one.name for one in SUPPORTED if one.method in ("GET", "HEAD")}
        before = {name: await s3.ask(EXAMPLES[name]) for name in reads - {"ListMultipartUploads", "ListParts"}}
        for name in ("PutObjectTagging", "PutObjectLegalHold", "PutObject"):
            assert (await s3.ask(EXAMPLES[name])).status == 200
        await s3.put("key", "other content")
        for name, answer in before.items():
            assert shown(await s3.ask(moved(EXAMPLES[name], alias))) == shown(answer), name
        assert (await s3.call("GET", f"/{alias}?uploads")).texts("Upload") == []
        assert (await s3.call("GET", f"/{alias}/cold")).body == b"content", "an archive does not close a snapshot"
        assert "x-amz-expiration" not in (await s3.call("HEAD", f"/{alias}/key")).headers

        form = replace(EXAMPLES["PostObject"], body=body(signed(alias, {"key": "new"}), b"x").decode())
        for name in {one.name for one in SUPPORTED if one.method != "OPTIONS"} - reads:
            answer = await s3.ask(moved(form if name == "PostObject" else EXAMPLES[name], alias))
            assert (answer.code, b"read-only" in answer.body) == ("AccessDenied", True), name

        await commit(s3.do.meta, RemoveSnapshot("bucket", "s"))
        for name in reads:
            assert (await s3.ask(moved(EXAMPLES[name], alias))).code == "NoSuchBucket", name


@pytest.mark.parametrize("headers", [{}, {"x-amz-server-side-encryption": "AES256"}], ids=["plain", "encrypted"])
@pytest.mark.exhaustive
async def test_a_deleted_object_in_parts_is_read_and_copied_from_the_alias(headers):
    parts = [random_bytes(20_000), random_bytes(9_000)]
    async with running_cluster(limits=LIMITS) as cluster:
        s3, content = root_of(cluster), b"".join(parts)
        await upload(s3, "k", [(part,) for part in parts], headers)
        alias = await snapshot(cluster.apps.meta)
        await s3("DELETE", "/default/k")
        whole, source = await s3("GET", f"/{alias}/k"), {"x-amz-copy-source": f"{alias}/k"}
        assert whole.body == (await cluster.get(f"/buckets/{alias}/objects/k")).body == content
        assert (await s3("GET", "/k?partNumber=2", host=f"{alias}.localhost")).body == parts[1]
        link = s3.presign("GET", f"/{alias}/k")
        ranged = await cluster.call("GET", link, headers={"range": "bytes=19990-20009"}, key=None)
        assert ranged.body == content[19990:20010]
        assert (await s3("GET", f"/{alias}/k", b"", {"if-none-match": whole.headers["etag"]})).status == 304
        attributes = await s3("GET", f"/{alias}/k?attributes", b"", {"x-amz-object-attributes": "ObjectParts"})
        assert attributes.value("ObjectParts", "PartsCount") == "2"

        assert (await s3("PUT", "/default/k", b"", source | headers)).status == 200
        await cluster.put("/objects/rest", x_copy_source=f"/{alias}/k")
        await upload(s3, "piece", [(b"", source | {"x-amz-copy-source-range": "bytes=100-24999"})])
        await commit(cluster.apps.meta, RemoveSnapshot("default", "s"))
        for key, expected in (("k", content), ("rest", content), ("piece", content[100:25000])):
            assert (await s3("GET", f"/default/{key}")).body == expected
        assert (await s3("PUT", "/default/k", b"", source)).code == "NoSuchBucket"


async def test_a_download_that_loses_its_snapshot_fails_and_never_continues_with_the_present(tmp_path):
    async with composed(tmp_path) as s3:
        objects, meta = s3.do.do.objects, s3.do.meta
        assert (await s3.call("PUT", "/plain")).status == 200

        async def upload(content):
            target = f"/plain/k?uploadId={(await s3.call('POST', '/plain/k?uploads')).value('UploadId')}"
            etag = (await s3.call("PUT", f"{target}&partNumber=1", content)).headers["etag"]
            assert (await s3.call("POST", target, completion((1, etag)))).status == 200

        await upload("old")
        alias = await snapshot(meta, "plain")
        await upload("new")
        call = Call(ANONYMOUS, trio.current_time() + TIMEOUT_S, "")
        found = await objects.find(alias, "k", call)
        async with open_as_stream(objects.open_content(found, Span(0, 3), call)) as pieces:
            assert b"".join([bytes(piece) async for piece in pieces]) == b"old"
        await commit(meta, RemoveSnapshot("plain", "s"))
        await commit(meta, MaintainSnapshots("plain"))
        with pytest.raises(Unavailable, match="deleted while it was read"):
            async with open_as_stream(objects.open_content(found, Span(0, 3), call)) as pieces:
                await anext(pieces)


async def test_rest_lists_and_describes_an_alias_and_refuses_to_change_it():
    async with running_cluster() as cluster:
        await cluster.put("/objects/old", b"12345")
        path = f"/buckets/{await snapshot(cluster.apps.meta)}"
        await cluster.put("/objects/new", b"x")
        await cluster.put("/buckets/default/feed", b'{"feed": true}')
        assert [one["key"] for one in (await cluster.get(f"{path}/objects")).json["objects"]] == ["old"]
        assert [one["key"] for one in (await cluster.get(f"{path}/versions")).json["versions"]] == ["old"]
        assert (await cluster.get(path)).json["bytes"] == 5
        refused(await cluster.get(f"{path}/objects/new"), 404, "NoSuchKey")
        refused(await cluster.get(f"{path}/changes"), 400, "InvalidRequest")
        for method, rest in (("PUT", "/objects/k"), ("DELETE", "/objects/old"), ("PUT", ""), ("DELETE", "")):
            assert "read-only" in refused(await cluster.call(method, path + rest, b""), 403, "AccessDenied")["message"]


async def test_clients_continue_a_page_that_ends_among_versions_that_the_alias_does_not_show(monkeypatch):
    monkeypatch.setattr("api.core.operations.listings.LISTING_S", 0)
    async with running_cluster(limits=LIMITS) as cluster:
        s3, meta = root_of(cluster), cluster.apps.meta
        await commit(meta, SetVersioning("default", "enabled"))
        await commit(meta, SetHistory("default", 3_600_000))
        await cluster.put("/objects/d/k", b"kept")
        for _ in range(LIMITS.scan_rows_max + 5):
            version = (await cluster.put("/objects/d/k")).headers["x-version-id"]
            await cluster.call("DELETE", f"/objects/d/k?version={version}")
        alias = await snapshot(meta)
        for listing, markers in (
            ("", {"marker": "NextMarker"}),
            ("list-type=2&", {"continuation-token": "NextContinuationToken"}),
            ("versions&", {"key-marker": "NextKeyMarker", "version-id-marker": "NextVersionIdMarker"}),
        ):
            target = f"/{alias}?{listing}delimiter=%2F&encoding-type=url"
            first = await s3("GET", target)
            assert (first.value("IsTruncated"), first.texts("CommonPrefixes", "Prefix")) == ("true", [])
            after = "".join(f"&{name}={first.value(tag).replace('/', '%2F')}" for name, tag in markers.items())
            second = await s3("GET", target + after)
            assert (second.value("IsTruncated"), second.texts("CommonPrefixes", "Prefix")) == ("false", ["d/"])


async def test_an_edge_serves_an_alias_from_its_chunks_but_never_without_the_origin(tmp_path, monkeypatch):
    monkeypatch.setattr(chunks, "REFERENCES_MAX", 1)  # so the edge asks for the version a second time
    content, actions = random_bytes(200_000), ["s3:GetObject", "trilith:ReadSnapshots"]
    public = {"Effect": "Allow", "Principal": "*", "Action": actions, "Resource": "arn:aws:s3:::default*"}
    async with running_cluster(limits=LIMITS) as cluster, running_edge(cluster, tmp_path) as edge:
        await cluster.call("PUT", "/buckets/default/policy", json.dumps({"Statement": [public]}).encode())
        await cluster.put("/buckets/default/caching", b'{"cache_control": "max-age=3600", "edge_responses": true}')
        await upload(root_of(cluster), "k", [(content[:100_000],), (content[100_000:],)])
        alias = await snapshot(cluster.apps.meta)
        await cluster.put("/objects/k", b"new")
        for _ in range(2):
            assert (await edge.call("GET", f"/{alias}/k", key=None)).body == content
        await commit(cluster.apps.meta, RemoveSnapshot("default", "s"))
        assert (await edge.call("GET", f"/{alias}/k", key=None)).code == "NoSuchBucket"
