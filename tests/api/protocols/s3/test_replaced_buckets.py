"""Requests on a bucket that is deleted and created again by another user: they must never affect the new bucket.

A client can make a request take long, by a slow body or a copy of a large object. So each test replaces the bucket
before one of the request's messages to the metadata, for every message in turn.
"""

from dataclasses import dataclass, field
from itertools import product
from pathlib import Path
from unittest.mock import patch

import pytest
import trio

from metaraft.protocol.command_and_query import Command, Query
from metaraft.protocol.commands.buckets import CreateBucket, DeleteBucket
from metaraft.protocol.commands.objects import DeleteObject, PutObject
from metaraft.protocol.commands.uploads import AbortUpload, CreateUpload
from metaraft.protocol.model import Inline, Replicated
from metaraft.protocol.queries.buckets import BucketFound, GetBucket, GetBucketSetting
from metaraft.protocol.queries.objects import GetObject, ListVersions
from metaraft.protocol.queries.uploads import ListUploads
from metaraft.protocol.results import UploadDone
from tests.api.local_metadata import FakeMetadata
from tests.api.protocols.s3.composed_dialect import composed
from tests.api.protocols.s3.dialect_client import ALICE, BOB
from tests.api.protocols.s3.example_requests import EXAMPLES
from tests.api.protocols.s3.local_dialect import completion, md5, running_dialect
from tests.api.protocols.s3.signed_client import Client
from tests.api.protocols.s3.supported import FULL, success
from tests.api.users import BOB_SECRET, add_ann_and_bob
from tests.api.whole_cluster import ACCESS, SECRET, running_cluster
from tests.polling import TIMEOUT_S

ALICE_DATA = b"data of Alice"
BOB_DATA = b"data of Bob that nobody else can see or change"
TAGS = "<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>"
CORS = (
    "<CORSConfiguration><CORSRule><AllowedMethod>GET</AllowedMethod><AllowedOrigin>*</AllowedOrigin></CORSRule>"
    "</CORSConfiguration>"
)
VERSIONING = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
PAYMENT = "<RequestPaymentConfiguration><Payer>Requester</Payer></RequestPaymentConfiguration>"
DELETE = "<Delete><Object><Key>k</Key></Object></Delete>"
MESSAGES_MAX = 12
"""More than any request here sends."""


@dataclass(frozen=True)
class BucketRequest:
    """A request by Alice on her bucket. `{upload}` is the id of her upload."""

    method: str
    target: str
    body: str = ""
    headers: dict[str, str] = field(default_factory=dict)


REQUESTS = (
    BucketRequest("HEAD", "/shared"),
    BucketRequest("DELETE", "/shared"),
    BucketRequest("GET", "/shared?versioning"),
    BucketRequest("PUT", "/shared?versioning", VERSIONING),
    BucketRequest("PUT", "/shared?tagging", TAGS),
    BucketRequest("DELETE", "/shared?tagging"),
    BucketRequest("PUT", "/shared?cors", CORS),
    BucketRequest("PUT", "/shared?requestPayment", PAYMENT),
    BucketRequest("GET", "/shared"),
    BucketRequest("GET", "/shared?list-type=2&fetch-owner=true"),
    BucketRequest("GET", "/shared?versions"),
    BucketRequest("GET", "/shared?uploads"),
    BucketRequest("POST", "/shared?delete", DELETE, {"content-md5": md5(DELETE.encode())}),
    BucketRequest("PUT", "/shared/k", "new"),
    BucketRequest("PUT", "/shared/k", "new", {"x-amz-expected-bucket-owner": ALICE.name}),
    BucketRequest("PUT", "/shared/k", "new", {"if-match": "e" * 32}),
    BucketRequest("PUT", "/shared/n", "new", {"if-none-match": "*"}),
    BucketRequest("PUT", "/shared/k", "new", {"amz-sdk-invocation-id": "1"}),
    BucketRequest("PUT", "/shared/k", "x" * 70_000),
    BucketRequest("GET", "/shared/k"),
    BucketRequest("HEAD", "/shared/k"),
    BucketRequest("GET", "/shared/k?versionId=null"),
    BucketRequest("GET", "/shared/k?attributes", "", {"x-amz-object-attributes": "ETag,ObjectSize"}),
    BucketRequest("GET", "/shared/k?tagging"),
    BucketRequest("PUT", "/shared/k?tagging", TAGS),
    BucketRequest("DELETE", "/shared/k?tagging"),
    BucketRequest("DELETE", "/shared/k"),
    BucketRequest("DELETE", "/shared/k?versionId=null"),
    BucketRequest("PUT", "/shared/c", "", {"x-amz-copy-source": "hers/k"}),
    BucketRequest("PUT", "/shared/c", "", {"x-amz-copy-source": "shared/k"}),
    BucketRequest("PUT", "/hers/c", "", {"x-amz-copy-source": "shared/k"}),
    BucketRequest("PUT", "/hers/c", "", {"x-amz-copy-source": "shared/k", "x-amz-checksum-algorithm": "SHA256"}),
    BucketRequest("PUT", "/hers/c", "", {"x-amz-copy-source": "shared/k?versionId=null"}),
    BucketRequest("PUT", "/hers/c", "", {"x-amz-copy-source": "shared/k", "amz-sdk-invocation-id": "1"}),
    BucketRequest("POST", "/shared/u?uploads"),
    BucketRequest("PUT", "/shared/k?partNumber=1&uploadId={upload}", "new"),
    BucketRequest("PUT", "/shared/k?partNumber=1&uploadId={upload}", "", {"x-amz-copy-source": "hers/k"}),
    BucketRequest("GET", "/shared/k?uploadId={upload}"),
    BucketRequest("POST", "/shared/k?uploadId={upload}", completion((1, "d" * 32))),
    BucketRequest("DELETE", "/shared/k?uploadId={upload}"),
)


class ReplacedBucket:
    """A bucket `shared` of Alice that Bob replaces, and a bucket `hers` that stays."""

    def __init__(self, meta: FakeMetadata) -> None:
        self._state = meta.state
        for bucket in ("shared", "hers"):
            self._make(bucket, ALICE.name, ALICE_DATA)
        found = self._state.do(CreateUpload("shared", "k", b"12345678", "text/plain", owner=ALICE.name))
        assert isinstance(found, UploadDone)
        self.upload = found.upload.upload_id
        self.expected: list[object] = []

    def _make(self, name: str, owner: str, data: bytes) -> None:
        self._state.do(CreateBucket(name, owner, Replicated(3)))
        found = self._state.ask(GetBucket(name))
        assert isinstance(found, BucketFound)
        bucket_id = found.bucket.bucket_id
        self._state.do(PutObject(name, bucket_id, "k", len(data), "e" * 32, "text/plain", Inline(data), owner=owner))

    def change(self) -> None:
        """Alice deletes her bucket with its contents; Bob creates his."""
        self._state.do(AbortUpload("shared", "k", self.upload))
        for key in ("k", "n", "c"):
            self._state.do(DeleteObject("shared", key))
        self._state.do(DeleteBucket("shared"))
        self._make("shared", BOB.name, BOB_DATA)
        self.expected = self.all_of_shared()

    def all_of_shared(self) -> list[object]:
        """The whole contents of the bucket."""
        queries: tuple[Query, ...] = (
            GetBucket("shared"),
            *(GetBucketSetting("shared", name) for name in ("tagging", "cors", "request-payment")),
            GetObject("shared", "k"),
            ListVersions("shared"),
            ListUploads("shared"),
        )
        return [self._state.ask(query) for query in queries]


@pytest.mark.parametrize("sent", REQUESTS, ids=lambda sent: f"{sent.method} {sent.target} {sorted(sent.headers)}")
@pytest.mark.exhaustive
async def test_a_request_never_affects_a_replacement_of_its_bucket(tmp_path: Path, sent: BucketRequest) -> None:
    for message_number in range(1, MESSAGES_MAX):
        folder = tmp_path / str(message_number)
        folder.mkdir()
        async with running_dialect(folder) as s3:
            replaced = ReplacedBucket(s3.do.meta)
            messages = 0

            async def count(
                _message: Command | Query, at: int = message_number, replaced: ReplacedBucket = replaced
            ) -> None:
                nonlocal messages
                messages += 1
                if messages == at + 1:  # the first message reads the owner of the bucket
                    replaced.change()
                await trio.lowlevel.checkpoint()

            s3.do.meta.before = count
            target = sent.target.format(upload=replaced.upload.hex())
            answer = await s3.call(sent.method, target, sent.body, sent.headers, by=ALICE)
            s3.do.meta.before = None
            if messages <= message_number:  # the request ended before that message
                return
            assert replaced.all_of_shared() == replaced.expected, (message_number, answer)
            assert BOB_DATA not in answer.body
            assert BOB.name.encode() not in answer.body
            if sent.target.startswith("/hers"):
                assert (await s3.call("GET", "/hers/c", by=ALICE)).body != BOB_DATA
            elif answer.status < 300:  # it was completed before, or there was nothing to do
                assert sent.method in ("PUT", "DELETE", "POST"), (message_number, answer)
    raise AssertionError("the request sends more messages than MESSAGES_MAX")


@pytest.mark.exhaustive
@pytest.mark.parametrize("row_s", [0, TIMEOUT_S], ids=["rules", "rules and row"])
async def test_each_operation_finds_the_bucket_that_replaced_a_cached_one(tmp_path: Path, row_s: float) -> None:
    async with composed(tmp_path, is_empty=True, most_s=600) as s3:

        async def create_again():
            for path in ("/bucket", "/spare"):
                await s3.call("DELETE", path)
                assert (await s3.call("PUT", path)).status == 200

        await create_again()
        await s3.ask(EXAMPLES["PutBucketEncryption"])  # as the new one; otherwise a write is told to try again
        processes = {operation.name: s3.another_process() for operation in FULL}
        with patch("api.core.operations.buckets.CACHE_S", row_s):
            for process, bucket in product(processes.values(), ("bucket", "spare")):
                assert (await process.call("HEAD", f"/{bucket}")).status == 200
                await process.do.do.buckets.find_for_write(bucket, process.do.call())
        await create_again()
        failed = []
        for name, process in processes.items():
            await s3.prepare()
            process.words = s3.words
            if (answer := await process.ask(EXAMPLES[name])).status not in success(name):
                failed.append(f"{name}: {answer.status}")
        assert not failed, ", ".join(failed)


async def _replace_unnoticed(cluster, owner=None):
    """Replace the bucket `shared` once the API process has it in its cache. Commits do not tell it of the change."""
    meta, deadline = cluster.apps.meta, trio.current_time() + TIMEOUT_S
    for _ in range(2):
        assert (await Client(cluster, ACCESS, SECRET)("HEAD", "/shared")).status == 200
    old = (await meta.read(GetBucket("shared"), deadline=deadline)).bucket
    await meta.commit(DeleteBucket("shared"), deadline=deadline)
    await meta.commit(CreateBucket("shared", owner or old.owner, old.scheme), deadline=deadline)


async def test_a_request_finds_a_bucket_that_was_replaced_before_it_began() -> None:
    async with running_cluster() as cluster:
        root = Client(cluster, ACCESS, SECRET)
        await root("PUT", "/shared")
        for sent in (
            BucketRequest("PUT", "/shared?versioning", VERSIONING),
            BucketRequest("PUT", "/shared?tagging", TAGS, {"amz-sdk-invocation-id": "1"}),
            BucketRequest("POST", "/shared?delete", DELETE, {"content-md5": md5(DELETE.encode())}),
            BucketRequest("DELETE", "/shared/k"),
            BucketRequest("DELETE", "/shared"),
        ):
            await _replace_unnoticed(cluster)
            answer = await root(sent.method, sent.target, sent.body.encode(), sent.headers)
            assert answer.status < 300, (sent, answer.body)


async def test_the_owner_of_a_replaced_bucket_gets_no_object_of_the_new_one() -> None:
    async with running_cluster() as cluster:
        meta, deadline = cluster.apps.meta, trio.current_time() + TIMEOUT_S
        await Client(cluster, ACCESS, SECRET)("PUT", "/shared")
        await add_ann_and_bob(cluster)
        bob = Client(cluster, "BOBKEY", BOB_SECRET)
        assert (await bob("PUT", "/his")).status == 200
        owner = (await meta.read(GetBucket("his"), deadline=deadline)).bucket.owner
        await _replace_unnoticed(cluster, owner)
        assert (await bob("PUT", "/shared/k", b"new")).status == 200
        assert (await meta.read(GetObject("shared", "k"), deadline=deadline)).version.owner == owner
