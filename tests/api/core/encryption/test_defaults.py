"""A bucket's default encryption, and its block of clients' keys."""

from math import inf

import pytest
import trio

from api.core.operations.buckets import Buckets
from cluster.limits import MIB
from metaraft.protocol.model import Replicated
from tests.api.core.encryption.modes import CUSTOMER, KMS, PLAIN, S3, SSE, by_default, root_call, running_store

BLOCKED = "<BlockedEncryptionTypes><EncryptionType>{}</EncryptionType></BlockedEncryptionTypes>"
BUCKET_KEY = "<BucketKeyEnabled>true</BucketKeyEnabled>"


async def test_the_default_applies_to_each_write_that_asks_for_nothing():
    async with running_store() as store:
        await store.put("before", bytes(MIB), PLAIN)
        upload = await store.begin("earlier", PLAIN)
        assert (await store.set_default(by_default("aws:kms", "one"))).status == 200
        await store.part(upload, 1, b"x", PLAIN)
        await store("PUT", "/bucket/put", b"x")
        await store("PUT", "/bucket/before", headers={"x-amz-copy-source": "bucket/before"})
        await store.cluster.call("PUT", "/buckets/bucket/objects/rest", b"x")
        KMS.check(await store("POST", "/bucket/upload?uploads"))
        for key in ("put", "before", "rest"):
            await store.get(key, KMS)
        for mode in (S3, CUSTOMER):
            await store.put("own", b"x", mode)
            KMS.check(await store("PUT", "/bucket/copy", headers={"x-amz-copy-source": "bucket/own", **mode.source}))
        assert (await store("DELETE", "/bucket?encryption")).status == 204
        assert (await store("GET", "/bucket?encryption")).code == "ServerSideEncryptionConfigurationNotFoundError"
        await store.put("after", b"x", PLAIN)
        assert (await store.get("put", KMS)).body == b"x"


async def test_another_process_has_the_default_once_it_is_acknowledged():
    async with running_store() as store:
        other = Buckets(store.cluster.apps.meta, Replicated(3), trio.current_time)
        call = root_call()
        assert (await other.find_for_write("bucket", call)).encryption is None
        await store.set_default(by_default("AES256"))
        assert (await other.find_for_write("bucket", call)).encryption.mode == "s3"


async def test_a_write_that_was_prepared_before_the_default_is_refused():
    async with running_store() as store:
        buckets, source = store.cluster.apps.operations.buckets, {"x-amz-copy-source": "bucket/old"}
        await store.put("old", b"x", PLAIN)
        before = (await store.found("old")).bucket
        await store.set_default(by_default("AES256") + BLOCKED.format("SSE-C"))
        buckets.cache_bucket_row(before, inf)
        for mode in (PLAIN, CUSTOMER):
            assert (await store("PUT", "/bucket/k", b"x", mode.write)).status == 503
            assert (await store("PUT", "/bucket/k", headers=source | mode.write)).status == 503
            assert (await store("POST", "/bucket/k?uploads", headers=mode.write)).status == 503
        assert (await store("GET", "/bucket/k")).status == 404
        buckets.invalidate_cached_bucket("bucket")
        S3.check(await store("PUT", "/bucket/k", b"x"))


async def test_a_rule_is_returned_as_it_was_put_and_blocks_clients_keys():
    rule = by_default("aws:kms", "alias/one") + BUCKET_KEY + BLOCKED.format("SSE-C")
    async with running_store() as store:
        await store.put("old", b"x", CUSTOMER)
        assert (await store.set_default(rule)).status == 200
        assert rule.encode() in (await store("GET", "/bucket?encryption")).body
        as_json = {"mode": "SSE-KMS", "key": "alias/one", "bucket_key": True, "block_customer_keys": True}
        assert (await store.cluster.call("GET", "/buckets/bucket/encryption")).json == as_json
        assert (await store("PUT", "/bucket/k", b"x", CUSTOMER.write)).code == "AccessDenied"
        assert (await store("POST", "/bucket/k?uploads", headers=CUSTOMER.write)).code == "AccessDenied"
        assert (await store.get("old", CUSTOMER)).body == b"x"
        for headers, shown in (({}, "true"), ({f"{SSE}-bucket-key-enabled": "false"}, None), (S3.write, None)):
            for answer in (await store("PUT", "/bucket/k", b"x", headers), await store("HEAD", "/bucket/k")):
                assert answer.headers.get(f"{SSE}-bucket-key-enabled") == shown
        assert (await store.cluster.call("PUT", "/buckets/bucket/encryption", b'{"mode": "SSE-S3"}')).status == 200
        S3.check(await store("PUT", "/bucket/k", b"x"))
        await store.put("k", b"x", CUSTOMER)


@pytest.mark.parametrize(
    ("rule", "code"),
    [
        ("", "MalformedXML"),
        (by_default("DES"), "MalformedXML"),
        (by_default("aws:kms:dsse"), "NotImplemented"),
        (by_default("AES256", "one"), "InvalidArgument"),
        (by_default("aws:kms", "no such name"), "KMS.NotFoundException"),
        (BLOCKED.format("SSE-S3"), "MalformedXML"),
        (f"{by_default('AES256')}</Rule><Rule>{BUCKET_KEY}", "MalformedXML"),
    ],
)
async def test_an_invalid_rule_is_refused(rule, code):
    async with running_store(chunkds=0, ready=False) as store:
        assert (await store.set_default(rule)).code == code
        assert (await store("GET", "/bucket?encryption")).status == 404
