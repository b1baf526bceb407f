"""Objects and uploads on a whole cluster, also while members and chunk daemons are down."""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

import pytest
import trio

from api.protocols.s3.protocol import xml
from api.protocols.s3.protocol.long_responses import SlowOperationResponder
from tests.api.protocols.s3.local_dialect import Caller, md5
from tests.api.whole_cluster import WholeCluster, running_cluster

MIB = 1024 * 1024
BIG = (bytes(range(251)) * 40_000)[: 9 * MIB]
PART = BIG[: 5 * MIB]
DELETE = "<Delete><Object><Key>a</Key></Object><Object><Key>b</Key></Object><Object><Key>c</Key></Object></Delete>"


@asynccontextmanager
async def calling(cluster: WholeCluster) -> AsyncGenerator[Caller]:
    """A caller with a bucket `bucket`."""
    async with trio.open_nursery() as nursery:
        answers = SlowOperationResponder("host-1")
        await nursery.start(answers.run)
        s3 = Caller(cluster.apps.meta, cluster.apps.operations, cluster.config.limits, answers)
        assert (await s3.call("PUT", "/bucket")).status == 200
        yield s3
        nursery.cancel_scope.cancel()


async def test_an_object_works_from_creation_to_deletion() -> None:
    async with running_cluster() as cluster, calling(cluster) as s3:
        await s3.versioning()
        stored = await s3.put("a", BIG, {"x-amz-meta-a": "1", "x-amz-tagging": "t=1"})
        found = await s3.get("a", {"range": "bytes=8388600-8388700"})
        assert (found.status, found.body) == (206, BIG[8_388_600:8_388_701])
        await s3.put("b", b"", {"x-amz-copy-source": "bucket/a"})
        assert (await s3.head("b")).headers["x-amz-meta-a"] == "1"
        assert (await s3.upload("c", PART, b"end")).status == 200
        assert (await s3.get("c?partNumber=2")).body == b"end"
        deleted = await s3.call("POST", "/bucket?delete", DELETE, {"content-md5": md5(DELETE.encode())})
        assert deleted.texts("Deleted") == ["a", "b", "c"]
        assert (await s3.get("a")).headers["x-amz-delete-marker"] == "true"
        assert (await s3.get(f"a?versionId={stored.headers['x-amz-version-id']}")).body == BIG


@pytest.mark.exhaustive
async def test_an_upload_continues_while_a_member_and_a_chunk_daemon_are_down() -> None:
    async with running_cluster(members=3) as cluster, calling(cluster) as s3:
        upload = await s3.begin("key")
        first = await s3.put(f"key?partNumber=1&uploadId={upload}", PART)
        second = await s3.put(f"key?partNumber=2&uploadId={upload}", b"end")
        await cluster.stop("chunk-1")
        for member in ("meta-1", "meta-2", "meta-3"):
            await cluster.stop(member)
            again = await s3.put(f"key?partNumber=2&uploadId={upload}", b"end")
            assert again.headers["etag"] == second.headers["etag"]
            assert (await s3.get(f"key?uploadId={upload}")).texts("Part", "PartNumber") == ["1", "2"]
            await cluster.start(member)
        done = await s3.complete("key", upload, [(1, first.headers["etag"]), (2, second.headers["etag"])])
        assert done.status == 200
        assert (await s3.get("key")).body == PART + b"end"


async def test_only_one_of_several_conditional_completions_succeeds() -> None:
    async with running_cluster(members=3) as cluster, calling(cluster) as s3:
        statuses: list[int] = []

        async def race(number: int) -> None:
            upload = await s3.begin("key")
            etag = (await s3.put(f"key?partNumber=1&uploadId={upload}", b"%d" % number)).headers["etag"]
            done = await s3.complete("key", upload, [(1, etag)], {"if-none-match": "*"})
            statuses.append(done.status)

        async with trio.open_nursery() as nursery:
            for number in range(8):
                nursery.start_soon(race, number)
        assert sorted(statuses) == [200] + [412] * 7


async def test_each_response_to_an_upload_with_a_control_character_is_valid_xml() -> None:
    async with running_cluster() as cluster, calling(cluster) as s3:
        created = xml.parse((await s3.call("POST", "/bucket/a%07?uploads")).body, "InitiateMultipartUploadResult")
        target = f"/bucket/a%07?uploadId={created.value('UploadId')}"
        etag = (await s3.call("PUT", f"{target}&partNumber=1", body=b"x")).headers["etag"]
        listed = xml.parse((await s3.call("GET", target)).body, "ListPartsResult")
        parts = f"<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>"
        answer = await s3.call("POST", target, body=f"{parts}</CompleteMultipartUpload>".encode())
        completed = xml.parse(answer.body, "CompleteMultipartUploadResult")
        assert {each.value("Key") for each in (created, listed, completed)} == {"a\ufffd"}
        assert (await s3.call("GET", "/bucket/a%07")).body == b"x"
