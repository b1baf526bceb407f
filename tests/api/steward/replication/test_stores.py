"""Each kind of change at each store ends equal, or with a finding in the status that names the cause.

Each kind has its own bucket, so that it has its own link. botocore compares the two sides.
"""

import re
from contextlib import ExitStack, asynccontextmanager, closing, suppress
from datetime import UTC, datetime
from functools import partial
from types import SimpleNamespace

import pytest
import trio
from botocore.config import Config
from botocore.exceptions import ClientError
from botocore.session import Session
from msgspec.json import decode as decode_json

from api.core.events.senders import Destination
from api.protocols.rest.replication_schema import BucketReplication
from api.steward.replication.examination import probe_target_features
from cluster.limits import KIB, MIB
from metaraft.protocol.targets import Target
from tests.api.served_cluster import served
from tests.api.steward.replication import mock_stores
from tests.api.steward.replication.sites import ENABLED, LOCK, document, rule, site
from tests.api.whole_cluster import ACCESS, SECRET
from tests.clients import other_stores
from tests.polling import until
from tests.seeded import random_bytes
from trilith._client.http import HttpClient, decode
from trilith._client.settings import ConnectionSettings

TABLE = """
change          trilith minio      garage     seaweedfs  gcs        r2         b2         ceph
new             =       =          =          =          =          =          =          =
empty           =       =          =          =          =          =          =          =
overwrite       =       =          =          =          =          =          =          =
delete          =       =          =          =          =          =          =          =
undelete        =       =          =          =          =          =          =          =
drop-version    =       =          =          =          =          =          =          =
copy            =       =          =          =          =          =          =          =
equal-parts     =       =          =          =          =          =          =          =
unequal-parts   =       =          =          =          =          =          =          =
described       =       =          =          =          =          =          =          =
much-metadata   =       =          =          =          =          =          =          =
redirect        =       headers    =          headers    headers    headers    headers    =
tagged          =       =          tags       =          tags       tags       tags       =
retag           =       =          tags       =          tags       tags       tags       =
untag           =       =          =          =          =          =          =          =
sse-s3          =       encryption encryption =          encryption encryption =          =
sse-kms         =       encryption encryption encryption encryption encryption encryption =
retained        =       =          lock       =          lock       lock       =          =
prolong         =       =          lock       headers    lock       lock       =          =
hold            =       =          lock       headers    lock       lock       =          =
release         =       =          =          headers    =          =          =          =
escaped-key     =       =          =          =          =          =          =          =
leading-slash   =       key        key        key        =          =          =          =
two-slashes     =       key        =          key        =          =          =          =
dots            =       key        =          key        =          =          =          =
backslash       =       =          =          key        =          =          =          =
folder          =       =          =          =          =          =          =          =
full-folder     =       =          =          content    =          =          =          =
file-and-folder =       =          =          =          =          =          =          =
"""
"""`=` or the cause. SeaweedFS forgets the content type of an object when its lock changes."""

HEAD, *ROWS = map(str.split, TABLE.strip().splitlines())
REAL = ("minio", "garage", "seaweedfs")
SOON, LATE = (datetime(year, 1, 1, tzinfo=UTC) for year in (2090, 2095))


def step(operation, key="{}", **arguments):
    """A request for a key, in which `{}` stands for the name of the bucket."""
    return lambda s3, bucket: getattr(s3, operation)(Bucket=bucket, Key=key.format(bucket), **arguments)


def put(key="{}", body=None, **arguments):
    return step("put_object", key, Body=key.encode() if body is None else body, **arguments)


def parts(sizes):
    def upload(s3, bucket):
        place = {"Bucket": bucket, "Key": bucket}
        place["UploadId"] = s3.create_multipart_upload(**place)["UploadId"]
        sent = [
            {"PartNumber": number, "ETag": s3.upload_part(**place, PartNumber=number, Body=random_bytes(size))["ETag"]}
            for number, size in sizes.items()
        ]
        s3.complete_multipart_upload(**place, MultipartUpload={"Parts": sent})

    return upload


def versions(s3, bucket):
    listed = s3.list_object_versions(Bucket=bucket)
    return listed.get("Versions", []) + listed.get("DeleteMarkers", [])


def drop_newest(s3, bucket):
    (newest,) = (one for one in versions(s3, bucket) if one["IsLatest"])
    s3.delete_object(Bucket=bucket, Key=bucket, VersionId=newest["VersionId"])


RETAINED = put(ObjectLockMode="GOVERNANCE", ObjectLockRetainUntilDate=SOON, ChecksumAlgorithm="CRC32")
HOLD = step("put_object_legal_hold", LegalHold={"Status": "ON"})
CHANGES = {
    "new": [put(body=random_bytes(300 * KIB))],
    "empty": [put(body=b"")],
    "overwrite": [put(), put(body=b"second")],
    "delete": [put(), step("delete_object")],
    "undelete": [put(), step("delete_object"), drop_newest],
    "drop-version": [put(), put(body=b"second"), drop_newest],
    "copy": [put(), step("copy_object", "{}-2", CopySource="copy/copy")],
    "equal-parts": [parts({1: 5 * MIB, 2: 1})],
    "unequal-parts": [parts({1: 5 * MIB, 3: 6 * MIB, 4: MIB})],
    "described": [put(ContentType="text/x; a=b", CacheControl="no-cache", Expires=SOON, Metadata={"a-b": "c d"})],
    "much-metadata": [put(Metadata={"a": "x" * 2000}), put(body=b"second", Metadata={"a": "y" * 2000})],
    "redirect": [put(WebsiteRedirectLocation="/other")],
    "tagged": [put(Tagging="a=1%202&b=c")],
    "retag": [put(), step("put_object_tagging", Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})],
    "untag": [put(Tagging="a=b"), step("delete_object_tagging")],
    "sse-s3": [put(ServerSideEncryption="AES256")],
    "sse-kms": [put(ServerSideEncryption="aws:kms")],
    "retained": [RETAINED],
    "prolong": [RETAINED, step("put_object_retention", Retention={"Mode": "GOVERNANCE", "RetainUntilDate": LATE})],
    "hold": [put(), HOLD],
    "release": [put(), HOLD, step("put_object_legal_hold", LegalHold={"Status": "OFF"})],
    "escaped-key": [put("{} +%20ü?&#")],
    "leading-slash": [put(), put("/{}")],
    "two-slashes": [put("{}/a"), put("{}//a")],
    "dots": [put("{}/a"), put("{}/b/../a")],
    "backslash": [put("{}/a"), put("{}\\a")],
    "folder": [put("{}/", b""), put("{}/a")],
    "full-folder": [put("{}/")],
    "file-and-folder": [put("{}/a"), put()],
}
"""The steps of each kind. Replication catches up, or fails, between two steps."""


def client_of(access, region="us-east-1"):
    checksums = {"request_checksum_calculation": "when_required", "response_checksum_validation": "when_required"}
    config = Config(proxies={}, retries={"total_max_attempts": 1}, **checksums)
    keys = {"aws_access_key_id": access.access_key, "aws_secret_access_key": access.secret_key}
    return closing(Session().create_client("s3", region, endpoint_url=access.endpoint, config=config, **keys))


def shown(s3, bucket, key):
    """What a reader gets of the current object."""
    found = {}
    with suppress(ClientError):
        got = s3.get_object(Bucket=bucket, Key=key)
        names = ("ContentType", "CacheControl", "ExpiresString", "WebsiteRedirectLocation", "ServerSideEncryption")
        found = {name: got.get(name) for name in (*names, "ObjectLockMode", "ObjectLockRetainUntilDate")}
        found |= {name.lower(): value for name, value in got["Metadata"].items() if name.lower() != "trilith-origin"}
        found |= {"body": got["Body"].read(), "hold": got.get("ObjectLockLegalHoldStatus") == "ON"}
        tags = s3.get_object_tagging(Bucket=bucket, Key=key)["TagSet"]
        found |= {f"tag {tag['Key']}": tag["Value"] for tag in tags}
    return found


def differing(here, there, bucket):
    keys = {one["Key"] for one in versions(here, bucket)}
    return [key for key in keys if shown(here, bucket, key) != shown(there, "data", key)]


def contents(s3):
    found = s3.list_multipart_uploads(Bucket="data").get("Uploads", [])
    listed = s3.list_objects_v2(Bucket="data", Delimiter="/")
    with suppress(ClientError):
        found += versions(s3, "data")
    return found + listed.get("Contents", []) + listed.get("CommonPrefixes", [])


@asynccontextmanager
async def store_of(name, folder, region):
    """The access to a store with the bucket `data`, which has versions and object lock if the store has them."""
    if name in REAL:
        with ExitStack() as stack:
            access = await trio.to_thread.run_sync(stack.enter_context, getattr(other_stores, name)(folder))
            with client_of(access, region) as s3:
                s3.create_bucket(Bucket="data", ObjectLockEnabledForBucket=True)
            yield access
        return
    async with mock_stores.mock_store(getattr(mock_stores, name, None)) as store:
        await store.far.s3("PUT", "/data?object-lock", LOCK)
        yield store.far.access if name == "trilith" else ConnectionSettings(store.url, ACCESS, SECRET)


async def settle(near):
    """Have all failures retried, and wait until each link has caught up or has failed again."""

    async def rests(bucket):
        (link,) = (await near.cluster.get(f"/buckets/{bucket}/replication")).json["links"]
        return not link["checking"] and not link["searching"] and link["failed"] == link["waiting"]

    for bucket in CHANGES:
        assert (await near.cluster.call("POST", f"/buckets/{bucket}/replication/check")).status == 204
    for bucket in CHANGES:
        await until(partial(rests, bucket))


async def causes(near):
    """What the status says of each bucket, in the words of the table."""
    async with served(near.cluster, operator=True) as operator:
        with HttpClient(operator) as client:
            status = await trio.to_thread.run_sync(lambda: decode(client.call("GET", "/status"), dict))
    found = {one["bucket"]: "=" for one in status["replication"] if not one["waiting"]}
    for finding in status["findings"]:
        if cause := re.match(r"replication of (\S+) .* does not keep (?:the|a) (\w+)", finding["text"]):
            found[cause[1]] = cause[2] if finding["severity"] == "degraded" else finding["severity"]
    return found


async def verified(near):
    """Whether `verify --read` finds each bucket complete."""

    async def link(bucket):
        return decode_json(
            (await near.cluster.get(f"/buckets/{bucket}/replication")).body, type=BucketReplication
        ).links[0]

    for bucket in CHANGES:
        await near.cluster.call("POST", f"/buckets/{bucket}/replication/verification", b'{"read": true}')
    links = [await until(partial(link, one), lambda now: now.verification and not now.is_verifying) for one in CHANGES]
    return {one.bucket: not one.verification.found.keys() - {"extra"} for one in links}


@pytest.mark.parametrize(
    "name",
    [pytest.param(one, marks=pytest.mark.clients if one in REAL else pytest.mark.exhaustive) for one in HEAD[1:]],
)
async def test_each_change_ends_equal_or_with_its_cause_in_the_status(name, tmp_path, monkeypatch):
    monkeypatch.setattr("api.steward.replication.worker.POLL_S", 0.25)  # so many links would keep the machine busy
    for pause in ("PROBE_S_MAX", "RETRY_S_MAX"):
        monkeypatch.setattr(f"api.steward.replication.link.{pause}", 30.0)
    expected, region = {row[0]: row[HEAD.index(name)] for row in ROWS}, "garage" if name == "garage" else "us-east-1"
    async with store_of(name, tmp_path, region) as access, site() as near:
        with client_of(near.access) as here, client_of(access, region) as there:
            url, key = access.endpoint, (access.access_key, access.secret_key)
            found = await probe_target_features(
                Target("far", "s3", url, bucket="data", region=region), Destination(url, *key)
            )
            works = {one.name: one.works for one in found.abilities}
            rows = {
                "tags": "tagged",
                "SSE-S3": "sse-s3",
                "SSE-KMS": "sse-kms",
                "lock": "retained",
                "odd keys": "leading-slash",
            }
            assert {one: works[one] for one in rows} == {one: expected[row] == "=" for one, row in rows.items()}, str(
                found
            )
            assert await trio.to_thread.run_sync(contents, there) == []

            await near.add_target(SimpleNamespace(url=url), key=key, region=region)
            for bucket in CHANGES:
                for query, body in (("", b""), ("?versioning", ENABLED), ("?replication", document(rule()))):
                    await near.ok("PUT", f"/{bucket}{query}", body)
                await near.ok("PUT", f"/{bucket}?object-lock", LOCK)  # the rules would have been refused
            await near.cluster.start("steward-1")
            for number in range(max(map(len, CHANGES.values()))):
                for bucket, steps in CHANGES.items():
                    for one in steps[number : number + 1]:
                        await trio.to_thread.run_sync(one, here, bucket)
                await settle(near)
            differs = {one: await trio.to_thread.run_sync(differing, here, there, one) for one in CHANGES}
        assert await causes(near) == expected
        assert {one: len(keys) for one, keys in differs.items()} == {one: expected[one] != "=" for one in CHANGES}
        assert await verified(near) == {one: not keys for one, keys in differs.items()}


async def test_only_a_repeated_internal_error_means_that_a_store_cannot_encrypt():
    failures = {"AES256": iter([True]), "aws:kms": iter([True, True])}

    async def fail(request, _far):
        if (algorithm := request.headers.get(mock_stores.SSE)) and next(failures[algorithm], False):
            raise mock_stores.Refusal(500, "InternalError", "try again")

    async with mock_stores.mock_store(fail) as store:
        found = await probe_target_features(
            Target("far", "s3", store.url, bucket="data"), Destination(store.url, ACCESS, SECRET)
        )
    works = {one.name: one.works for one in found.abilities}
    assert (works["SSE-S3"], works["SSE-KMS"]) == (True, False)
