"""Who may run a transaction: signatures, and the permissions for each operation."""

import base64
import hashlib
import json

import pytest

from tests.api.operator.administrators import root_of, statement
from tests.api.protocols.rest.transactions.calls import PATH, before_commit, body, contents, failure, op, transact
from tests.api.protocols.s3.signed_client import ANN_DATA, HOST, Client, session, two_users
from tests.api.whole_cluster import running_cluster

PUT = op("put", "anns/new", text="x")


async def allow(on, *statements, denied=""):
    """Give Bob permissions in Ann's bucket: each statement is actions, a pattern of keys, and optionally a condition.
    He is `denied` one additional action."""
    written = [
        {
            "Effect": "Allow",
            "Principal": {"CanonicalUser": "bob-id"},
            "Action": [f"s3:{action}" for action in actions.split()],
            "Resource": f"arn:aws:s3:::anns/{keys}",
            **({"Condition": condition[0]} if condition else {}),
        }
        for actions, keys, *condition in statements
    ]
    written += [written[0] | {"Effect": "Deny", "Action": f"s3:{denied}"}] if denied else []
    answer = await on.ann("PUT", "/anns?policy", json.dumps({"Version": "2012-10-17", "Statement": written}).encode())
    assert answer.status in (200, 204), answer.body


async def test_a_signature_covers_the_operations_also_with_temporary_credentials():
    async with two_users() as on:
        cluster, sent = on.cluster, body(PUT)
        for client in (on.ann, await session(on.ann)):
            assert (await client("POST", PATH, sent)).status == 200
        signed = on.ann.sign("POST", PATH, hashlib.sha256(sent).hexdigest(), {}, HOST).headers
        other = await cluster.call("POST", PATH, body(op("delete", "anns/k")), signed, key=None)
        assert failure(other) == (400, "XAmzContentSHA256Mismatch", None)
        wrong = Client(cluster, on.ann.access, "another secret")
        assert failure(await wrong("POST", PATH, sent)) == (403, "SignatureDoesNotMatch", None)
        presigned = await cluster.call("POST", on.ann.presign("POST", PATH), body(op("delete", "anns/k")), key=None)
        assert failure(presigned) == failure(await transact(cluster, PUT, key=None)) == (401, "Unauthorized", None)
        assert await contents(cluster, "anns") == {"k": ANN_DATA, "new": b"x"}


NEEDS = [
    (PUT, ["PutObject new"]),
    (PUT | {"tags": {"a": "b"}, "if_match": "*"}, ["PutObject new", "PutObjectTagging new", "GetObject new"]),
    (PUT | {"tags": {"a": "b"}, "if_none_match": "guess"}, ["PutObject new", "PutObjectTagging new", "GetObject new"]),
    (op("copy", "anns/copy", "k", if_none_match="guess"), ["PutObject copy", "GetObject copy", "GetObject k"]),
    (op("delete", "anns/copy", if_none_match="guess"), ["DeleteObject copy", "GetObject copy"]),
    (op("copy", "anns/copy", "k", if_none_match="*"), ["PutObject copy", "GetObject k"]),
    (op("delete", "anns/copy", if_match="*"), ["DeleteObject copy"]),
    (op("copy", "anns/copy", "k"), ["PutObject copy", "GetObject k"]),
    (
        op("copy", "anns/copy", "new"),
        ["PutObject copy", "PutObjectTagging copy", "GetObject new", "GetObjectTagging new"],
    ),
    (op("tag", "anns/new", tags={"c": "d"}, if_match="*"), ["PutObjectTagging new", "GetObject new"]),
    (op("tag", "anns/new", tags={}), ["DeleteObjectTagging new"]),
    (op("check", "anns/missing"), ["GetObject missing"]),
    (op("check", "anns/k", version_id="null"), ["GetObjectVersion k"]),
    (op("rename", "anns/moved", "new"), ["PutObject moved", "GetObject new", "DeleteObject new"]),
    (op("delete", "anns/moved"), ["DeleteObject moved"]),
    (op("delete", "anns/copy", version_id="null"), ["DeleteObjectVersion copy"]),
]


@pytest.mark.exhaustive
async def test_each_operation_needs_exactly_the_permissions_that_it_needs_alone():
    async with two_users() as on:
        own = op("check", "bobs/k")
        for operation, permissions in NEEDS:
            for lacking in (*permissions, None):
                await allow(on, ("GetObjectAcl", "*"), *(right.split() for right in permissions if right != lacking))
                answer = await on.bob("POST", PATH, body(own, operation))
                assert answer.status == 200 if lacking is None else failure(answer) == (403, "AccessDenied", 1), lacking
        await allow(on, ("GetObject PutObject", "*"))
        assert failure(await on.bob("POST", PATH, body(op("copy", "anns/a", "missing")))) == (403, "AccessDenied", 0)


async def test_a_caller_who_may_not_read_an_object_learns_nothing_about_its_etag():
    async with two_users() as on:
        await allow(on, ("PutObject DeleteObject DeleteObjectVersion", "*"), ("GetObject", "own"))
        await on.bob("PUT", "/anns/own", b"own")
        etag, bearer = hashlib.md5(ANN_DATA).hexdigest(), {"authorization": f"Bearer {on.bob.access}:{on.bob.secret}"}
        put, delete = op("put", "anns/k", text=""), op("delete", "anns/k")
        operations = (
            put,
            delete,
            delete | {"version_id": "null"},
            op("copy", "anns/k", "own"),
            op("rename", "anns/k", "own"),
        )

        async def answers(header, value):
            """The responses to all writes and deletes of `k` with one condition."""
            given, rest = {header: value}, "/buckets/anns/objects/k"
            return [
                *[await on.bob("POST", PATH, body(one | {header.replace("-", "_"): value})) for one in operations],
                await on.bob("PUT", "/anns/k?renameObject", b"", given | {"x-amz-rename-source": "own"}),
                await on.bob("PUT", "/anns/k", b"", given),
                await on.bob("DELETE", "/anns/k", b"", given),
                await on.bob("DELETE", "/anns/k?versionId=null", b"", given),
                await on.cluster.call("PUT", rest, b"", given | {"idempotency-key": "one"}, key=bearer),
                await on.cluster.call("DELETE", rest, None, given, key=bearer),
            ]

        for header in ("if-match", "if-none-match"):
            for guess in (etag, "wrong"):
                assert {answer.status for answer in await answers(header, guess)} == {403}
        for answer in await answers("if-none-match", "*"):
            assert (answer.status, etag.encode() in answer.body) == (412, False)
        many = f"<Delete><Object><Key>k</Key><ETag>{etag}</ETag></Object></Delete>".encode()
        digest = {"content-md5": base64.b64encode(hashlib.md5(many).digest()).decode()}
        assert (await on.bob("POST", "/anns?delete", many, digest)).texts("Error", "Code") == ["AccessDenied"]


async def test_a_user_does_not_get_the_result_of_another_users_idempotency_key():
    async with running_cluster(chunkds=1) as cluster:
        root = await root_of(cluster)
        ann = await root.add_user("ann", statement("Allow", "s3:*"))
        bob = await root.add_user("bob", statement("Allow", "s3:ListBucket"))
        await cluster.put("/objects/k", b"secret")
        for user, status in ((ann, 200), (bob, 403)):
            assert (
                await transact(cluster, op("check", "default/k"), key=user.key, idempotency_key="1")
            ).status == status


async def test_condition_keys_come_from_each_operation():
    async with two_users() as on:
        encrypted = {"StringEquals": {"s3:x-amz-server-side-encryption": "AES256"}}
        await allow(
            on,
            ("PutObject", "once/*", {"Null": {"s3:if-none-match": "false"}}),
            ("PutObject", "safe/*", encrypted),
            ("GetObject DeleteObject", "*"),
        )
        once, safe = op("put", "anns/once/a", text="", if_none_match="*"), op("put", "anns/safe/a", text="")
        assert failure(await on.bob("POST", PATH, body(once, op("put", "anns/once/b", text=""))))[::2] == (403, 1)
        assert failure(await on.bob("POST", PATH, body(safe)))[::2] == (403, 0)
        assert failure(await on.bob("POST", PATH, body(op("rename", "anns/safe/k", "k"))))[::2] == (403, 0)
        operations = once, safe | {"encryption": {"mode": "SSE-S3"}}, op("rename", "anns/safe/b", "safe/a")
        assert (await on.bob("POST", PATH, body(*operations))).status == 200


async def test_a_right_that_is_taken_away_before_the_commit_refuses_all(monkeypatch):
    async with two_users() as on:
        operations = body(op("delete", "bobs/k"), op("delete", "anns/k"))
        await allow(on, ("DeleteObject", "*"))
        before_commit(monkeypatch, on.cluster, lambda: allow(on, ("GetObject", "*")))
        assert failure(await on.bob("POST", PATH, operations)) == (403, "AccessDenied", 1)

        await allow(on, ("DeleteObject", "*", {"Null": {"s3:ExistingObjectTag/keep": "true"}}))
        before_commit(monkeypatch, on.cluster, lambda: on.ann("PUT", "/anns/k", ANN_DATA, {"x-amz-tagging": "keep=1"}))
        assert failure(await on.bob("POST", PATH, operations)) == (403, "AccessDenied", 1)
        await on.check()


async def test_a_rename_brings_no_grant_to_a_key_where_the_caller_could_not_set_it():
    async with two_users() as on:
        rule = b"<OwnershipControls><Rule><ObjectOwnership>ObjectWriter</ObjectOwnership></Rule></OwnershipControls>"
        await on.ann("PUT", "/anns?ownershipControls", rule)
        assert (await on.ann("PUT", "/anns/k?acl", headers={"x-amz-grant-read": "id=bob-id"})).status == 200
        rename = body(op("rename", "anns/private", "k"))
        await allow(on, ("GetObject PutObject DeleteObject", "*"), denied="PutObjectAcl")
        assert failure(await on.bob("POST", PATH, rename)) == (403, "AccessDenied", 0)
        assert (await on.ann("POST", PATH, rename)).status == 200
        await allow(on, ("GetObjectAcl", "*"))
        assert (await on.bob("GET", "/anns/private")).body == ANN_DATA


async def test_a_rename_brings_no_public_object_to_a_key_where_a_policy_forbids_that_acl():
    async with two_users() as on:
        rule = b"<OwnershipControls><Rule><ObjectOwnership>ObjectWriter</ObjectOwnership></Rule></OwnershipControls>"
        await on.ann("PUT", "/anns?ownershipControls", rule)
        await on.ann("DELETE", "/anns?publicAccessBlock")
        public = {"x-amz-acl": "public-read"}
        assert (await on.ann("PUT", "/anns/k?acl", headers=public)).status == 200
        deny = {
            "Effect": "Deny",
            "Principal": "*",
            "Action": ["s3:PutObject", "s3:PutObjectAcl"],
            "Resource": "arn:aws:s3:::anns/private/*",
            "Condition": {"StringEquals": {"s3:x-amz-acl": "public-read"}},
        }
        await on.ann("PUT", "/anns?policy", json.dumps({"Version": "2012-10-17", "Statement": [deny]}).encode())
        assert (await on.ann("PUT", "/anns/private/k", b"x", public)).status == 403
        assert (await on.ann("POST", PATH, body(op("rename", "anns/private/k", "k")))).status == 403
        assert (await on.ann("POST", PATH, body(op("rename", "anns/open", "k")))).status == 200

        block = b"<BlockPublicAcls>true</BlockPublicAcls>"
        block = b"<PublicAccessBlockConfiguration>%s</PublicAccessBlockConfiguration>" % block
        assert (await on.ann("PUT", "/anns?publicAccessBlock", block)).status == 200
        assert failure(await on.ann("POST", PATH, body(op("rename", "anns/k", "open")))) == (403, "AccessDenied", 0)
