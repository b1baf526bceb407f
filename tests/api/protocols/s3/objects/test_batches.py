"""Each PUT of a batch is authorized and verified as a request of its own, and fails alone."""

import json

import msgspec

from api.protocols.s3.formats.batches import PUTS_MAX, BatchedPut
from api.protocols.s3.formats.originals import BATCH
from tests.api.originals import given
from tests.api.protocols.s3.local_dialect import md5
from tests.api.protocols.s3.permissions.users import allow, user
from tests.api.protocols.s3.signed_client import Client, code
from tests.api.whole_cluster import ACCESS, SECRET, running_cluster


def copy(key, headers=None):
    return BatchedPut(key, given("null") | (headers or {}), b"1")


async def send(s3, *puts):
    response = await s3("PUT", "/default/ok", msgspec.msgpack.encode(puts), {BATCH: "true"})
    if response.status != 200:
        return code(response)
    return [one if isinstance(one, str) else "stored" for one in json.loads(response.body)]


async def test_each_put_has_its_own_outcome_and_the_path_of_the_batch_gets_no_object():
    async with running_cluster() as cluster:
        s3 = Client(cluster, ACCESS, SECRET)
        await s3("PUT", "/default/taken", b"2")
        puts = copy("a/../ä %2F?"), copy("bad", {"content-md5": md5(b"2")}), copy("taken", {"if-none-match": "*"})
        assert await send(s3, *puts) == ["stored", "BadDigest", "PreconditionFailed"]
        listed = (await cluster.get("/buckets/default/versions")).json["versions"]
        assert [one["key"] for one in listed] == ["a/../ä %2F?", "taken"]
        for headers in ({"x-amz-copy-source": "default/taken"}, {"content-type": "a\r\nb: c"}, {"host": "other"}):
            assert await send(s3, copy("b", headers)) == "InvalidRequest"
        for odd in ([copy("")], [BatchedPut("b", {}, b"")], [copy("b")] * (PUTS_MAX + 1), [1]):
            assert await send(s3, *odd) == "InvalidRequest"


async def test_a_batch_gives_no_additional_right():
    async with running_cluster() as cluster:
        writing = allow("PutObject", "default/ok*")
        writer = await user(cluster, "writer", writing)
        importer = await user(cluster, "importer", writing, allow("", "default") | {"Action": "trilith:ImportVersions"})
        assert await send(writer, copy("ok")) == ["AccessDenied"]
        puts = copy("ok"), copy("other"), copy("ok2", {"x-amz-tagging": "a=b"})
        assert await send(importer, *puts) == ["stored", "AccessDenied", "AccessDenied"]
        link, body = importer.presign("PUT", "/default/ok"), msgspec.msgpack.encode([copy("ok3")])
        assert (await cluster.call("PUT", link, body=body, headers={BATCH: "true"}, key=None)).status == 403
