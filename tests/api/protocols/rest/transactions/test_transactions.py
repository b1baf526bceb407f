"""`POST /_trilith/transactions` on a whole cluster."""

import json

import pytest
import trio

from metaraft.protocol.commands.chunks import MarkGarbage
from metaraft.protocol.commands.classes import AddClass
from metaraft.protocol.model import Replicated
from tests.api.core.encryption.modes import CUSTOMER, KMS, MODES, PLAIN, S3, by_default, running_store
from tests.api.protocols.rest.transactions.bodies_and_checks import BASE64, FALSE, LARGE, md5
from tests.api.protocols.rest.transactions.calls import (
    PATH,
    before_commit,
    body,
    committed,
    contents,
    failure,
    op,
    transact,
)
from tests.api.whole_cluster import running_cluster
from tests.polling import TIMEOUT_S


async def stage(cluster, key, data):
    upload = (await cluster.call("POST", f"/buckets/default/uploads?key={key}")).json["upload_id"]
    await cluster.put(f"/buckets/default/uploads/{upload}/parts/1?key={key}", data)
    return upload


async def test_all_kinds_of_operations_happen_together_or_not_at_all():
    async with running_cluster() as cluster:
        await cluster.call("PUT", "/buckets/other")
        await cluster.call("PUT", "/buckets/other/versioning", b'{"versioning": "enabled"}')
        await cluster.call("PUT", "/buckets/default/feed", b'{"feed": true}')
        for key in ("old", "gone"):
            await cluster.put(f"/objects/{key}", key.encode(), x_amz_meta_by="ann")
        operations = (
            op("put", "default/text", text="é", content_type="text/plain", metadata={"By": "me"}, if_none_match="*"),
            op("put", "other/bytes", base64=BASE64, headers={"Cache-Control": "no-store"}),
            op("put", "default/staged", upload_id=await stage(cluster, "staged", LARGE)),
            op("copy", "other/copy", {"bucket": "default", "key": "old", "if_match": f'"{md5(b"old")}"'}),
            op("rename", "default/new", "old"),
            op("tag", "default/new", tags={"a": "b"}, if_match=md5(b"old")),
            op("delete", "default/gone"),
            op("check", "default/old", if_none_match="*"),
        )
        assert failure(await transact(cluster, *operations, FALSE)) == (412, "PreconditionFailed", 8)
        assert (await contents(cluster), await contents(cluster, "other")) == ({"old": b"old", "gone": b"gone"}, {})

        done = (await transact(cluster, *operations)).json
        assert await contents(cluster) == {"text": "é".encode(), "staged": LARGE, "new": b"old"}
        assert await contents(cluster, "other") == {"bytes": LARGE, "copy": b"old"}
        text, stored = await cluster.get("/objects/text"), await cluster.get("/buckets/other/objects/bytes")
        assert (text.headers["content-type"], text.headers["x-amz-meta-by"]) == ("text/plain", "me")
        assert stored.headers["cache-control"] == "no-store"
        assert (await cluster.get("/buckets/other/objects/copy")).headers["x-amz-meta-by"] == "ann"
        assert done["results"][1] == op(
            "put", "other/bytes", existed=False, etag=md5(LARGE), size=70_000, version_id=stored.headers["x-version-id"]
        )
        assert done["results"][6:] == [
            op("delete", "default/gone", existed=True),
            op("check", "default/old", existed=False),
        ]

        changes = (await cluster.get("/buckets/default/changes?since=start")).json["changes"][2:]
        assert [one["kind"] for one in changes] == ["put", "complete", "copy", "delete", "tags_put", "delete"]
        assert [one.get("continues") for one in changes] == [True] * 5 + [None]
        assert {(one["time"], one["user"], one["transaction"]) for one in changes} == {
            (done["time"], "root", changes[0]["transaction"])
        }
        assert failure(await transact(cluster, op("delete", "default/new"), operations[2])) == (404, "NoSuchUpload", 1)


async def test_an_operation_sees_the_effects_of_earlier_ones():
    async with running_store() as store:
        for mode in (PLAIN, S3):
            cluster, kept = store.cluster, {"encryption": {"mode": "SSE-S3"}} if mode is S3 else {}
            await store.put("a", LARGE, mode)
            await store.put("b", b"b", mode)
            await committed(
                cluster,
                *(op("rename", f"bucket/{new}", old) for old, new in ("at", "ba", "tb")),
                op("tag", "bucket/b", tags={"late": "yes"}),
                op("copy", "bucket/c", "b", **kept),
                op("put", "bucket/d", base64=BASE64, metadata={"by": "me"}, **kept),
                op("copy", "bucket/e", {"key": "d", "if_match": md5(LARGE)}),
            )
            assert await contents(cluster, "bucket") == {"a": b"b"} | dict.fromkeys("bcde", LARGE)
            assert (await store.found("c")).version.tags == {"late": "yes"}
            assert (await store.get("e", PLAIN)).headers["x-amz-meta-by"] == "me"
            stale = op("copy", "bucket/e", {"key": "d", "if_match": md5(LARGE)})
            assert failure(await transact(cluster, op("put", "bucket/d", text=""), stale))[::2] == (412, 1)
        assert failure(await transact(cluster, op("delete", "bucket/d"), stale)) == (404, "NoSuchKey", 1)
        ambiguous = op("delete", "bucket/d", version_id="null"), stale
        assert failure(await transact(cluster, *ambiguous)) == (400, "InvalidRequest", 1)


async def test_a_retry_gets_the_first_result_although_its_source_is_gone():
    async with running_cluster() as cluster:
        await cluster.put("/objects/old", b"old")
        upload = await stage(cluster, "staged", b"x")
        operations = op("rename", "default/new", "old"), op("put", "default/staged", upload_id=upload)
        first = await committed(cluster, *operations, idempotency_key="one")
        assert await committed(cluster, *operations, idempotency_key="one") == first
        assert failure(await transact(cluster, *operations, idempotency_key="two")) == (404, "NoSuchKey", 0)
        await cluster.put("/objects/old", b"again")
        assert await committed(cluster, *operations, idempotency_key="one") == first
        await committed(cluster, op("delete", "default/staged"), idempotency_key="one")
        assert await contents(cluster) == {"old": b"again", "new": b"old"}


async def test_what_changes_before_the_commit_is_taken_into_account(monkeypatch):
    async with running_store() as store:
        cluster, encrypted = store.cluster, {"encryption": {"mode": "SSE-S3"}}
        for number, step in enumerate(
            (op("copy", "bucket/b", "a"), op("copy", "bucket/b", "a", **encrypted), op("rename", "bucket/b", "a"))
        ):
            await store.put("a", b"read", PLAIN)
            before_commit(monkeypatch, cluster, lambda new=b"%d" % number: store.put("a", new, PLAIN))
            await committed(cluster, step)
            assert (await contents(cluster, "bucket"))["b"] == b"%d" % number

        async def raise_horizon():
            await cluster.put("/objects/later", b"")
            revision = (await cluster.get("/objects/later")).headers["x-revision"]
            await cluster.apps.meta.commit(MarkGarbage(int(revision), 1), deadline=trio.current_time() + TIMEOUT_S)

        before_commit(monkeypatch, cluster, raise_horizon)
        await committed(cluster, op("put", "bucket/c", base64=BASE64))
        assert (await store.get("c", PLAIN)).body == LARGE

        monkeypatch.setattr("api.core.operations.buckets.CACHE_S", 0.0)
        before_commit(monkeypatch, cluster, lambda: store.set_default(by_default("AES256")))
        await committed(cluster, op("put", "bucket/d", text="secret"))
        assert (await store.get("d", S3)).body == b"secret"


async def test_encryption_is_kept_by_a_rename_and_chosen_again_by_a_copy():
    async with running_store() as store:
        cluster = store.cluster
        for mode in MODES:
            await store.multipart("old", [LARGE, b"end"], mode)
            before = (await store.found("old")).version
            await committed(cluster, op("rename", "bucket/new", "old"))
            assert (await store.get("new", mode)).body == LARGE + b"end"
            assert (await store.found("new")).version.body == before.body
            copies = op("copy", "bucket/plain", "new"), op("copy", "bucket/s3", "new", encryption={"mode": "SSE-S3"})
            if mode is CUSTOMER:
                assert failure(await transact(cluster, *copies)) == (400, "InvalidRequest", 0)
                continue
            await committed(cluster, *copies)
            for key, expected in (("plain", PLAIN), ("s3", S3)):
                assert (await store.get(key, expected)).body == LARGE + b"end"
                assert ((await store.found(key)).version.body == before.body) == (mode is expected)
        for mode in (KMS, CUSTOMER):
            upload = await store.begin("staged", mode)
            etag = await store.part(upload, 1, LARGE, mode)
            parts = [{"number": 1, "etag": etag}]
            await committed(cluster, op("put", "bucket/staged", upload_id=upload.partition("=")[2], parts=parts))
            assert (await store.get("staged", mode)).body == LARGE


async def test_a_snapshot_has_all_of_a_transaction_or_none_and_can_be_its_source():
    async with running_cluster() as cluster:
        await committed(cluster, op("put", "default/a", base64=BASE64), op("put", "default/b", text="b"))
        alias = (await cluster.call("POST", "/buckets/default/snapshots", b'{"label": "one"}')).json["alias"]
        changes = op("rename", "default/b", "a"), op("put", "default/a", text="new")
        assert (await transact(cluster, *changes, FALSE)).status == 412
        await committed(cluster, *changes)
        assert await contents(cluster, alias) == {"a": LARGE, "b": b"b"}
        assert failure(await transact(cluster, op("delete", "default/a"), op("delete", f"{alias}/a")))[2] == 1
        await committed(
            cluster,
            op("check", f"{alias}/b", if_match=md5(b"b")),
            op("copy", "default/a", {"bucket": alias, "key": "a"}),
            op("copy", "default/b", {"bucket": alias, "key": "b"}, encryption={"mode": "SSE-S3"}),
        )
        assert await contents(cluster) == {"a": LARGE, "b": b"b"}


async def test_locks_quotas_and_classes_apply():
    async with running_cluster() as cluster:
        await cluster.call("PUT", "/buckets/default/versioning", b'{"versioning": "enabled"}')
        await cluster.call("PUT", "/buckets/default/lock", b'{"default": {"mode": "GOVERNANCE", "days": 1}}')
        cold = op("put", "default/cold", base64=BASE64, storage_class="GLACIER")
        assert failure(await transact(cluster, cold)) == (400, "InvalidStorageClass", 0)
        archive = AddClass("GLACIER", Replicated(2), archive=True)
        await cluster.apps.meta.commit(archive, deadline=trio.current_time() + TIMEOUT_S)
        (first,) = await committed(cluster, cold)
        assert failure(await transact(cluster, op("copy", "default/warm", "cold"))) == (403, "InvalidObjectState", 0)
        await committed(cluster, op("rename", "default/moved", "cold"))
        moved = (await cluster.get("/objects/moved?metadata")).json
        assert (moved["storage_class"], moved["retention"]["mode"]) == ("GLACIER", "GOVERNANCE")

        await cluster.call("PUT", "/buckets/default/quota", b'{"objects_max": 3}')
        puts = op("put", "default/a", text=""), op("put", "default/b", text="")
        assert failure(await transact(cluster, *puts)) == (403, "QuotaExceeded", 1)
        delete = op("delete", "default/cold", version_id=first["version_id"])
        assert failure(await transact(cluster, delete, *puts)) == (409, "ObjectLocked", 0)
        await committed(cluster, delete | {"bypass": True}, *puts)


async def test_readers_never_see_a_part_of_a_transaction():
    async with running_cluster(members=1) as cluster:
        await committed(cluster, op("put", "default/a", text="0"), op("put", "default/b", text="0"))

        async def count_up():
            for number in range(1, 21):
                await committed(cluster, *(op("put", f"default/{key}", text=str(number)) for key in "ab"))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(count_up)
            first = 0
            while first < 20:
                first, second = [int((await cluster.get(f"/objects/{key}")).body) for key in "ab"]
                assert first <= second
                assert len({one["etag"] for one in (await cluster.get("/objects")).json["objects"]}) == 1


INVALID = {
    "InvalidArgument": [
        op("put", "default/k"),
        op("put", "default/k", text="a", base64="YQ=="),
        op("put", "default/k", text="", parts=[]),
        op("put", "default/k", upload_id="0" * 32, tags={"a": "b"}),
        op("put", "default/k", text="", content_type="a\r\nset-cookie: b"),
        op("put", "default/k", text="", headers={"set-cookie": "b"}),
        op("put", "default/k", text="", metadata={"a b": "c"}),
        op("put", "default/k", text="", encryption={"mode": "SSE-S3", "key": "one"}),
        op("check", "default/k", if_none_match=""),
        op("delete", "default/k", version_id="?"),
    ],
    "PreconditionFailed": [op("put", "default/k", text="", if_match="")],
    "InvalidKey": [op("delete", "default/"), op("copy", "default/k", "\0")],
    "KeyTooLong": [op("check", "default/" + "k" * 1025)],
    "InvalidTag": [op("tag", "default/first", tags={"aws:a": "b"})],
    "MetadataTooLarge": [op("put", "default/k", text="", metadata={"a": "b" * 3000})],
    "InvalidPartOrder": [op("put", "default/k", upload_id="0" * 32, parts=[{"number": 1, "etag": "a"}] * 2)],
    "NoSuchBucket": [op("put", "nowhere/k", text=""), op("delete", "nowhere/k"), op("check", "/k")],
    "NoSuchKey": [op("tag", "default/k", tags={}), op("rename", "default/k", "missing")],
}


@pytest.mark.exhaustive
async def test_invalid_transactions_are_refused_with_their_operation():
    async with running_cluster() as cluster:
        first = op("put", "default/first", text="")
        for code, operations in INVALID.items():
            for operation in operations:
                answer = await transact(cluster, first, operation)
                assert failure(answer)[1:] == (code, 1), operation
                assert answer.json["message"].startswith(f"operation 1 ({operation['op']} ")
        for malformed in ({"if_macth": "*"}, {"if_match": None}, {"op": "get"}, {"base64": "?"}, {"text": "\ud800"}):
            assert failure(await transact(cluster, first | malformed)) == (400, "MalformedJSON", None)
        assert failure(await cluster.call("POST", PATH)) == (400, "MalformedJSON", None)
        assert failure(await transact(cluster)) == (400, "InvalidArgument", None)
        assert failure(await transact(cluster, *[first] * 101)) == (400, "TransactionTooLarge", None)
        assert failure(await transact(cluster, first | {"text": "x" * 2**21})) == (413, "EntityTooLarge", None)
        assert failure(await transact(cluster, first, if_match="*")) == (400, "InvalidHeader", None)
        assert failure(await transact(cluster, first, content_md5="A" * 22 + "==")) == (400, "BadDigest", None)
        assert failure(await cluster.call("POST", f"{PATH}?plan", body(first))) == (400, "InvalidArgument", None)
        assert failure(await cluster.call("GET", PATH)) == (405, "MethodNotAllowed", None)
        assert await contents(cluster) == {}
        await committed(
            cluster, *(op("put", f"default/{number}", text=json.dumps([number] * 2000)) for number in range(100))
        )
        assert (await cluster.get("/buckets/default")).json["objects"] == 100
