"""Bucket policies and access modes in the native dialect."""

import json
from functools import partial

from api.core.operations.permissions import privacy
from tests.api.protocols.s3.example_requests import OWNERSHIP
from tests.api.protocols.s3.signed_client import two_users
from tests.api.users import ANN_SECRET, cluster_of_ann_and_bob
from tests.api.whole_cluster import refused, running_cluster

KEEP = (
    b'{"Sid": "Keep", "Effect" : "Deny", "Principal": "*", "Action": "s3:GetObject",'
    b' "Resource": "arn:aws:s3:::one/secret"}'
)


async def test_an_access_mode_opens_a_bucket_and_keeps_other_statements() -> None:
    async with running_cluster() as cluster:
        await cluster.call("PUT", "/buckets/one")
        await cluster.put("/buckets/one/objects/k", b"hello")
        await cluster.put("/buckets/one/objects/secret", b"hidden")
        assert (await cluster.get("/buckets/one/access")).json == {"access": "private", "other_statements": 0}
        refused(await cluster.call("GET", "/buckets/one/policy"), 404, "NoSuchBucketPolicy")
        refused(await cluster.call("GET", "/buckets/one/objects/k", key=None), 401, "Unauthorized")

        policy = b'{"Version": "2012-10-17", "Statement": ' + KEEP + b"}\n"
        assert (await cluster.call("PUT", "/buckets/one/policy", policy)).status == 204
        assert (await cluster.get("/buckets/one/policy")).body == policy
        set_ = await cluster.call("PUT", "/buckets/one/access", b'{"access": "public-read"}')
        assert (set_.status, set_.json) == (200, {"access": "public-read", "other_statements": 1})
        stored = (await cluster.get("/buckets/one/policy")).body
        assert KEEP in stored
        assert len(json.loads(stored)["Statement"]) == 2

        assert (await cluster.call("GET", "/buckets/one/objects/k", key=None)).body == b"hello"
        part = await cluster.call("GET", "/buckets/one/objects/k", headers={"range": "bytes=1-2"}, key=None)
        assert (part.status, part.body) == (206, b"el")
        assert (await cluster.call("HEAD", "/buckets/one/objects/k", key=None)).status == 200
        listed = await cluster.call("GET", "/buckets/one/objects", key=None)
        assert [entry["key"] for entry in listed.json["objects"]] == ["k", "secret"]
        refused(await cluster.call("GET", "/buckets/one/objects/secret", key=None), 401, "Unauthorized")
        refused(await cluster.call("PUT", "/buckets/one/objects/k", b"x", key=None), 401, "Unauthorized")

        await cluster.call("PUT", "/buckets/one/access", b'{"access": "private"}')
        refused(await cluster.call("GET", "/buckets/one/objects/k", key=None), 401, "Unauthorized")
        assert json.loads((await cluster.get("/buckets/one/policy")).body)["Statement"] == [json.loads(KEEP)]
        assert (await cluster.call("DELETE", "/buckets/one/policy")).status == 204
        refused(await cluster.call("GET", "/buckets/one/policy"), 404, "NoSuchBucketPolicy")


async def test_authenticated_read_needs_a_key() -> None:
    async with cluster_of_ann_and_bob() as cluster:
        ann = {"authorization": f"Bearer ANNKEY:{ANN_SECRET}"}
        await cluster.call("PUT", "/buckets/one")
        await cluster.put("/buckets/one/objects/k", b"hello")
        refused(await cluster.call("GET", "/buckets/one/objects/k", key=ann), 403, "AccessDenied")
        await cluster.call("PUT", "/buckets/one/access", b'{"access": "authenticated-read"}')
        assert (await cluster.call("GET", "/buckets/one/objects/k", key=ann)).body == b"hello"
        refused(await cluster.call("PUT", "/buckets/one/objects/k", b"x", key=ann), 403, "AccessDenied")
        refused(await cluster.call("GET", "/buckets/one/objects/k", key=None), 401, "Unauthorized")
        refused(await cluster.call("GET", "/buckets/one/access", key=ann), 403, "AccessDenied")


async def test_invalid_policies_and_modes_are_refused() -> None:
    async with running_cluster() as cluster:
        await cluster.call("PUT", "/buckets/one")
        for body in (b"", b'{"access": "public"}', b'{"access": "private", "x": 1}'):
            refused(await cluster.call("PUT", "/buckets/one/access", body), 400, "MalformedJSON")
        policy = "/buckets/one/policy"
        error = refused(await cluster.call("PUT", policy, b'{"Statement": [{}]}'), 400, "MalformedPolicy")
        assert "statement 1" in str(error["message"])
        nobody = b'{"Statement": ' + KEEP.replace(b'"*"', b'{"AWS": "123456789012"}') + b"}"
        refused(await cluster.call("PUT", policy, nobody), 400, "MalformedPolicy")
        refused(await cluster.call("PUT", policy, b" " * 90_000), 413, "EntityTooLarge")
        refused(await cluster.call("PUT", "/buckets/two/access", b'{"access": "private"}'), 404, "NoSuchBucket")


async def test_all_that_keeps_a_private_bucket_public_is_named() -> None:
    async with two_users() as users:
        cluster, ann = users.cluster, users.ann

        async def still_public() -> dict[str, bool]:
            closed = await cluster.call("PUT", "/buckets/anns/access", b'{"access": "private"}')
            exposures = (await cluster.get("/buckets/anns/access")).json.get("still_public", ())
            assert closed.status == (409 if exposures else 200)
            assert not exposures or exposures[0]["by"] in closed.json["message"]
            return {each["by"]: each["certain"] for each in exposures}

        async def block(flag: str) -> None:
            body = f"<PublicAccessBlockConfiguration><{flag}>true</{flag}></PublicAccessBlockConfiguration>"
            assert (await ann("PUT", "/anns?publicAccessBlock", body.encode())).status == 200

        statement = json.loads(KEEP) | {"Sid": "Web", "Effect": "Allow", "Resource": "arn:aws:s3:::anns/*"}
        await ann("PUT", "/anns?policy", json.dumps({"Statement": statement}).encode())
        assert await still_public() == {"statement 1 (Web) of its policy": True}
        assert (await users.anonymous("GET", "/anns/k")).status == 200
        await block("RestrictPublicBuckets")
        assert await still_public() == {}
        assert (await users.anonymous("GET", "/anns/k")).status == 403

        await ann("DELETE", "/anns?policy")
        await ann("PUT", "/anns?ownershipControls", OWNERSHIP.format("ObjectWriter").encode())
        await ann("PUT", "/anns?acl", headers={"x-amz-acl": "public-read"})
        assert await still_public() == {"its ACL (READ for AllUsers)": True, "ACLs of its objects": False}
        assert (await users.anonymous("GET", "/anns")).status == 200
        await block("IgnorePublicAcls")
        assert await still_public() == {}
        assert (await users.anonymous("GET", "/anns")).status == 403


async def test_private_and_off_fail_while_the_acl_of_any_version_is_public(monkeypatch) -> None:
    async with two_users() as users:
        cluster, ann = users.cluster, users.ann

        async def statuses() -> list[int]:
            calls = [("DELETE", f"public?folder={folder}", None) for folder in ("a/", "a-x/")]
            calls += [("PUT", "access", b'{"access": "private"}'), ("DELETE", "website", None)]
            return [(await cluster.call(method, f"/buckets/anns/{path}", body)).status for method, path, body in calls]

        await ann("DELETE", "/anns?publicAccessBlock")
        await ann("PUT", "/anns?ownershipControls", OWNERSHIP.format("ObjectWriter").encode())
        await cluster.put("/buckets/anns/versioning", b'{"versioning": "enabled"}')
        assert await statuses() == [200, 200, 200, 200]
        version = (await ann("PUT", "/anns/a-x/k", headers={"x-amz-acl": "public-read"})).headers["x-amz-version-id"]
        await ann("PUT", "/anns/a-x/k")
        assert (await users.anonymous("GET", f"/anns/a-x/k?versionId={version}")).status == 200
        monkeypatch.setattr(privacy, "ListVersions", partial(privacy.ListVersions, limit=1))
        assert await statuses() == [200, 409, 409, 409]
        await ann("DELETE", f"/anns/a-x/k?versionId={version}")
        assert await statuses() == [200, 200, 200, 200]
        monkeypatch.setattr(privacy, "ACL_SCAN_S_MAX", 0)
        unread = await cluster.call("PUT", "/buckets/anns/access", b'{"access": "private"}')
        assert "too many to read" in refused(unread, 409, "StillPublic")["message"]


async def test_a_bucket_that_minio_made_public_has_the_mode_public_read() -> None:
    def policy(on_bucket: str, on_objects: str) -> bytes:
        statements = [
            {
                "Effect": "Allow",
                "Principal": {"AWS": ["*"]},
                "Action": [f"s3:{action}" for action in actions.split()],
                "Resource": [f"arn:aws:s3:::{resource}"],
            }
            for actions, resource in ((on_bucket, "default"), (on_objects, "default/*"))
        ]
        return json.dumps({"Version": "2012-10-17", "Statement": statements}).encode()

    writing = "PutObject AbortMultipartUpload DeleteObject GetObject ListMultipartUploadParts"
    async with running_cluster() as cluster:
        for document, mode, exposures in (
            (policy("GetBucketLocation", "GetObject"), "private", 1),
            (policy("ListBucket GetBucketLocation", "GetObject"), "public-read", 0),
            (policy("GetBucketLocation ListBucket ListBucketMultipartUploads", writing), "public-read", 2),
        ):
            assert (await cluster.call("PUT", "/buckets/default/policy", document)).status == 204
            found = (await cluster.get("/buckets/default/access")).json
            assert (found["access"], len(found.get("still_public", ()))) == (mode, exposures)
        ended = await cluster.put("/buckets/default/access", b'{"access": "private"}')
        assert ended.json == {"access": "private", "other_statements": 0}


async def test_a_mode_is_set_even_if_cached_rules_have_it_already() -> None:
    async with running_cluster() as cluster:
        for mode in (b"public-read", b"private"):  # no read between them refreshes the cache
            await cluster.put("/buckets/default/access", b'{"access": "%s"}' % mode)
        refused(await cluster.call("GET", "/buckets/default/objects", key=None), 401, "Unauthorized")
