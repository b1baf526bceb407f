"""A request in a batch has the same result, effect and audit line as a separate request."""

from random import Random
from urllib.parse import quote

import msgspec
import pytest

from cluster.limits import Limits
from tests.api.protocols.s3.local_dialect import md5
from tests.api.protocols.s3.permissions.users import allow, bearer, user
from tests.api.runtime.server.audit_lines import logged
from tests.api.whole_cluster import KEY, refused, running_cluster
from trilith._protocol.batches_schema import BYTES_MAX, PATH, REQUESTS_MAX, BatchedRequest, BatchedResponse

CHUNKED = Random(1).randbytes(100_000)
SSE = "x-amz-server-side-encryption"


def put(name, body=b"1", **headers):
    named = {header.replace("_", "-"): value for header, value in headers.items()}
    return BatchedRequest("PUT", *name.split("/", 1), "", named, body)


def get(name, query=""):
    return BatchedRequest("GET", *name.split("/", 1), query)


async def in_a_batch(cluster, key, *requests):
    answer = await cluster.call("POST", PATH, msgspec.msgpack.encode(requests), key=key)
    assert answer.status == 200, answer
    return msgspec.msgpack.decode(answer.body, type=list[BatchedResponse])


async def separately(cluster, key, *requests):
    paths = [f"/buckets/{one.bucket}/objects/{quote(one.key)}?{one.query}" for one in requests]
    return [
        await cluster.call(one.method, path, one.body, one.headers, key=key)
        for one, path in zip(requests, paths, strict=True)
    ]


def codes(responses):
    return [one.headers.get("x-error-code", one.status) for one in responses]


EXPECTED = [
    (put("default/ok/a/../ä %2F?", CHUNKED), 201),
    (put("default/other"), "AccessDenied"),
    (put("default/ok/secret"), "AccessDenied"),
    (put("default/ok/elsewhere"), "AccessDenied"),
    (put("default/ok/sealed"), "AccessDenied"),
    (put("default/ok/sealed-too", x_amz_server_side_encryption="AES256"), 201),
    (put("default/ok/cold", x_amz_storage_class="REDUCED_REDUNDANCY"), "AccessDenied"),
    (put("default/ok/bad", content_md5=md5(b"2")), "BadDigest"),
    (put("default/ok/taken", if_none_match="*"), "PreconditionFailed"),
    (put("default/ok/copy", b"", x_copy_source="default/ok/taken"), 201),
    (put("default/ok/stolen", b"", x_copy_source="default/private"), "AccessDenied"),
    (put("default/ok/" + "x" * 1024), "KeyTooLong"),
    (put("full/a"), "QuotaExceeded"),
    (put("vault/a"), 201),
    (put("foreign/a"), "AccessDenied"),
    (get("default/ok/taken"), 200),
    (get("default/private"), "AccessDenied"),
    (get("default/private", "metadata"), "AccessDenied"),
    (get("default/ok/missing"), "AccessDenied"),
]


@pytest.mark.parametrize("send", [separately, in_a_batch])
async def test_each_request_is_authorized_checked_and_recorded_alone(send):
    async with running_cluster() as cluster:
        for bucket in ("full", "vault", "foreign"):
            await cluster.put(f"/buckets/{bucket}")
        for path in ("default/objects/private", "default/objects/ok/taken", "full/objects/first"):
            await cluster.put(f"/buckets/{path}", CHUNKED)
        await cluster.done("PUT", "/buckets/full/quota", {"objects_max": 1})
        await cluster.done("PUT", "/buckets/vault/versioning", {"versioning": "enabled"})
        await cluster.done("PUT", "/buckets/vault/lock", {"default": {"mode": "COMPLIANCE", "days": 1}})
        await cluster.done("PUT", "/buckets/vault/encryption", {"mode": "SSE-S3"})
        await cluster.done("PUT", "/buckets/default/feed", {"feed": True})
        denials = (
            allow("PutObject", "default/ok/elsewhere", "Deny", NotIpAddress={"aws:SourceIp": "192.0.2.0/24"}),
            allow("PutObject", "default/ok/sealed*", "Deny", Null={f"s3:{SSE}": "true"}),
            allow("PutObject", "default/*", "Deny", StringEquals={"s3:x-amz-storage-class": "REDUCED_REDUNDANCY"}),
        )
        await cluster.done(
            "PUT", "/buckets/default/policy", {"Statement": [one | {"Principal": "*"} for one in denials]}
        )
        allowed = [allow("PutObject GetObject", name) for name in ("default/ok/*", "full/*", "vault/*")]
        writer = await user(cluster, "writer", *allowed, allow("PutObject", "default/ok/secret", "Deny"))

        responses = await send(cluster, bearer(writer), *(one for one, _ in EXPECTED))

        assert codes(responses) == [code for _, code in EXPECTED]
        assert [one.body for one in responses if one.status == 200] == [CHUNKED]
        stored = ["ok/a/../ä %2F?", "ok/copy", "ok/sealed-too"]
        changes = (await cluster.get("/buckets/default/changes?since=start")).json["changes"]
        assert sorted((one["key"], one["user"]) for one in changes) == [(key, "writer") for key in stored]
        locked = (await cluster.get("/buckets/vault/objects/a?metadata")).json
        assert (locked["retention"]["mode"], locked["encryption"]["mode"]) == ("COMPLIANCE", "SSE-S3")
        assert {one["request_id"] for one in changes} <= {one.headers["x-request-id"] for one in responses}
        writes = [(*one, response) for one, response in zip(EXPECTED, responses, strict=True) if one[0].method == "PUT"]
        lines = await logged(cluster, [one[2] for one in writes], "user", "access_key", "action", "resource", "code")
        for (one, code, _), line in zip(writes, lines, strict=True):
            assert (*line[:3], line[4] or 201) == ("writer", writer.access, "s3:PutObject", code)
            assert line[3] == f"arn:aws:s3:::{one.bucket}/{one.key}" or code == "KeyTooLong"


async def test_a_repeated_request_has_one_effect_inside_or_outside_a_batch():
    async with running_cluster(chunkds=0) as cluster:
        await cluster.done("PUT", "/buckets/default/versioning", {"versioning": "enabled"})
        for send in (in_a_batch, in_a_batch, separately):
            assert codes(await send(cluster, KEY, put("default/a", idempotency_key="once"))) == [201]
        assert len((await cluster.get("/buckets/default/versions")).json["versions"]) == 1


async def test_each_request_counts_towards_a_rate_limit(monkeypatch):
    async with running_cluster(chunkds=0) as cluster:
        writer = await user(cluster, "writer", allow("PutObject", "default/*"))
        await cluster.done("PUT", "/buckets/default/limits", {"requests_per_s": 1000, "bytes_per_s": 1 << 30})
        requests, sizes = [], []
        monkeypatch.setattr(cluster.apps.rates, "count_request", lambda subject, _: requests.append(subject))
        monkeypatch.setattr(cluster.apps.rates, "count_bytes", lambda _, __, size: sizes.append(size) or 0)
        await in_a_batch(cluster, bearer(writer), *(put(f"default/{size}", bytes(size)) for size in (1, 2, 3)))
        assert (requests, sorted(sizes)) == ([("bucket", "default")] * 3, [1, 2, 3])


async def test_a_batch_is_bounded_and_needs_only_one_request_slot():
    limits = Limits(requests_in_flight_max=1, disk_reserve_bytes=0, free_bytes_min=0, free_percent_min=0)
    async with running_cluster(limits=limits) as cluster:
        await cluster.put("/objects/half", bytes(BYTES_MAX // 2))
        assert codes(await in_a_batch(cluster, KEY, *[get("default/half")] * 3)) == [200, 200, "NotBatchable"]
        odd = [{"host": "other"}, {"x-forwarded-for": "192.0.2.1"}, {"content-type": "a\r\nb: c"}, {"If-Match": "*"}]
        responses = await in_a_batch(cluster, KEY, *(put("default/a", **headers) for headers in odd))
        assert codes(responses) == ["NotBatchable"] * len(odd)
        for invalid in ([put("default/a")] * (REQUESTS_MAX + 1), [["POST", "default", "a"]], [1], {}):
            refused(await cluster.call("POST", PATH, msgspec.msgpack.encode(invalid)), 400, "InvalidArgument")
        refused(await cluster.call("POST", PATH, bytes(BYTES_MAX + 1)), 413, "EntityTooLarge")
        assert (await cluster.call("POST", PATH, msgspec.msgpack.encode([put("default/a")]), key=None)).status >= 400
        assert (await cluster.get("/objects/a")).status == 404
