"""`/access`: checks of policies, and explanations that agree with what requests get."""

import json
from urllib.parse import urlencode

import msgspec

from tests.api.core.kms.keyed_cluster import Keyed, get, put
from tests.api.protocols.iam.sdk import document, running_sdk
from tests.api.users import ANN, BOB, add, cluster_of_ann_and_bob, operator
from tests.api.whole_cluster import ACCESS, WholeCluster, refused, running_cluster

READ = {"Sid": "Read", "Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::anns/*"}
NO_DELETE = READ | {"Sid": "Keep", "Effect": "Deny", "Action": "s3:DeleteObject"}


def policy(*statements: object) -> bytes:
    """A policy document."""
    return msgspec.json.encode({"Version": "2012-10-17", "Statement": statements})


async def explain(
    cluster: WholeCluster, action: str, resource: str, document: bytes | None = None, **query: str
) -> str:
    """What decides a request. Parameters named with `__` have a colon there."""
    named = {name.replace("__", ":"): value for name, value in query.items()}
    target = f"/access/explain?{urlencode({'action': action, 'resource': resource, **named})}"
    answer = await operator(cluster, "POST", target, document)
    assert answer.status == 200, answer.body
    assert answer.json["allowed"] == answer.json["reason"].startswith("allowed")
    return str(answer.json["reason"])


async def test_the_statement_that_decides_is_named_and_requests_agree() -> None:
    async with cluster_of_ann_and_bob() as cluster:
        assert (await cluster.call("PUT", "/buckets/anns", key=ANN)).status == 201
        assert (await cluster.call("PUT", "/buckets/anns/objects/cat", b"cat", key=ANN)).status == 201
        await add(cluster, "app", buckets=["anns"], rights=["read"])  # type: ignore[arg-type]
        allowed = "allowed by statement 1 (Read) of policy rights of user app"
        assert await explain(cluster, "s3:GetObject", "anns/cat", user="app") == allowed
        assert await explain(cluster, "HeadObject", "arn:aws:s3:::anns/cat", user="app") == allowed
        assert (
            await explain(cluster, "s3:PutObject", "anns/cat", user="app")
            == "denied: not allowed by an identity policy"
        )
        assert (
            await explain(cluster, "s3:GetObject", "anns/cat", user="ann")
            == "allowed: the caller is the root of its account"
        )
        nobody = "denied: not allowed by the bucket policy or an ACL"
        assert await explain(cluster, "s3:GetObject", "anns/cat", user="bob") == nobody
        assert (await cluster.call("GET", "/buckets/anns/objects/cat", key=BOB)).status == 403

        planned = policy(READ, NO_DELETE)
        by_policy = "allowed by statement 1 (Read) of the bucket policy"
        for query in ({"user": "bob"}, {}):
            assert await explain(cluster, "s3:GetObject", "anns/cat", planned, **query) == by_policy
        assert await explain(cluster, "s3:GetObject", "anns/cat") == nobody  # nothing was changed
        kept = "denied by statement 2 (Keep) of the bucket policy"
        assert await explain(cluster, "s3:DeleteObject", "anns/cat", planned, access_key=ACCESS) == kept
        assert (await cluster.call("PUT", "/buckets/anns/policy", planned, key=ANN)).status == 204
        assert await explain(cluster, "s3:GetObject", "anns/cat", user="bob") == by_policy
        assert (await cluster.call("GET", "/buckets/anns/objects/cat", key=BOB)).status == 200
        assert (await cluster.call("DELETE", "/buckets/anns/objects/cat")).status == 403


async def test_a_key_is_explained_with_its_policy_and_state() -> None:
    async with running_cluster() as cluster:
        await add(cluster, "ann")
        narrow = {"buckets": ["default"], "rights": ["read"]}
        await operator(cluster, "POST", "/users/ann/keys", {"access_key": "NARROW", **narrow})
        await cluster.call("PUT", "/buckets/anns")
        reason = await explain(cluster, "s3:ListAllMyBuckets", "", access_key="NARROW")
        assert reason == "denied: not allowed by the policy of the access key"
        assert (await explain(cluster, "s3:ListAllMyBuckets", "", user="ann")).startswith("allowed")
        await operator(cluster, "PUT", "/keys/NARROW", {"active": False})
        reason = await explain(cluster, "s3:ListAllMyBuckets", "", access_key="NARROW")
        assert reason == "denied: the access key is inactive"


async def test_a_user_without_a_key_is_explained_as_with_one_and_with_a_note() -> None:
    async def answers() -> list[dict[str, object]]:
        actions = ("PutObject", "GetObject", "DeleteObject", "PutObjectTagging", "GetObjectTagging")
        targets = [f"/access/explain?user=app&action=s3:{action}&resource=default/k" for action in actions]
        return [(await operator(sdk.cluster, "POST", target)).json for target in targets]

    async with running_sdk() as sdk:
        iam, app = sdk.client("iam"), {"UserName": "app"}
        limit = document("s3:*Object", "s3:PutObjectTagging")
        boundary = (await iam.create_policy(PolicyName="limit", PolicyDocument=limit))["Policy"]["Arn"]
        await iam.create_user(**app, PermissionsBoundary=boundary)
        await iam.put_user_policy(**app, PolicyName="own", PolicyDocument=document("s3:PutObject"))
        await iam.create_group(GroupName="staff")
        await iam.add_user_to_group(**app, GroupName="staff")
        await iam.put_group_policy(GroupName="staff", PolicyName="tidy", PolicyDocument=document("s3:DeleteObject"))
        await iam.attach_group_policy(GroupName="staff", PolicyArn="arn:aws:iam::aws:policy/AmazonS3ReadOnlyAccess")
        without = await answers()
        assert [answer["allowed"] for answer in without] == [True, True, True, False, False]
        assert all("has no usable access key" in str(answer.pop("note")) for answer in without)
        await iam.create_access_key(**app)
        assert await answers() == without


async def test_condition_keys_are_parameters() -> None:
    async with running_cluster() as cluster:
        near = READ | {"Condition": {"IpAddress": {"aws:SourceIp": "10.0.0.0/8"}}, "Resource": "arn:aws:s3:::default/*"}
        for address, verdict in (("10.1.2.3", "allowed"), ("192.0.2.1", "denied")):
            reason = await explain(cluster, "s3:GetObject", "default/k", policy(near), aws__SourceIp=address)
            assert reason.startswith(verdict), reason


async def test_a_policy_is_checked_as_if_it_were_set() -> None:
    async with running_cluster() as cluster:
        await cluster.put("/buckets/anns")
        answer = await operator(cluster, "POST", "/access/check?bucket=anns", policy(READ, NO_DELETE))
        assert (answer.status, answer.json) == (200, {"statements": 2})
        assert (await cluster.get("/buckets/anns/policy")).status == 404
        own = {name: value for name, value in READ.items() if name != "Principal"}
        assert (await operator(cluster, "POST", "/access/check", policy(own))).json == {"statements": 1}
        quoting = await operator(cluster, "POST", "/access/check", policy(own | {"Effect": "Principal: "}))
        assert "Principal: " in quoting.json["message"]
        assert "specify the bucket" not in quoting.json["message"]
        for target, body, words in (
            ("?bucket=anns", policy(READ | {"Action": "s3:GetObjekt"}), ["statement 1 ('Read')", "s3:GetObject?"]),
            ("?bucket=anns", policy(READ | {"Principal": {"AWS": "1" * 12}}), ["111111111111"]),
            ("?bucket=anns", b'{"Version": "2012-10-17",\n "Statement": [}', ["line 2"]),
            ("", policy(READ), ["Principal", "specify the bucket"]),
            ("", b"", ["JSON"]),
        ):
            answer = await operator(cluster, "POST", f"/access/check{target}", body)
            refused(answer, 400, "MalformedPolicy")
            assert all(word in answer.json["message"] for word in words), answer.json["message"]


async def test_invalid_questions_are_refused_with_what_is_allowed() -> None:
    async with running_cluster() as cluster:
        for query, status, code, words in (
            ("action=s3:GetObject&resource=default", 400, "InvalidArgument", "BUCKET/KEY"),
            ("action=s3:ListBucket&resource=default/a/", 400, "InvalidArgument", "s3:prefix=a/"),
            ("action=s3:Get*&resource=default/a", 400, "InvalidArgument", "s3:GetObject"),
            ("action=iam:GetUser&resource=default/a", 400, "InvalidArgument", "s3:GetObject"),
            ("action=s3:GetObjekt&resource=default/a", 400, "InvalidArgument", "did you mean s3:GetObject?"),
            ("action=s3:GetObject&resource=nowhere/a", 404, "NoSuchBucket", "nowhere"),
            ("action=s3:GetObject&resource=default/a&user=nobody", 404, "NoSuchUser", "nobody"),
            ("action=s3:GetObject&resource=default/a&access_key=NOBODY", 404, "NoSuchAccessKey", "NOBODY"),
            ("action=s3:GetObject&resource=default/a&usr=ann", 400, "InvalidArgument", "user"),
        ):
            answer = await operator(cluster, "POST", f"/access/explain?{query}")
            refused(answer, status, code)
            assert words in answer.json["message"], answer.json["message"]
        assert (await operator(cluster, "GET", "/access/explain")).status == 405
        assert (await operator(cluster, "POST", "/access/other")).status == 404


async def test_only_the_root_key_may_ask() -> None:
    async with cluster_of_ann_and_bob() as cluster:
        for path in ("/access/check", "/access/explain?action=s3:ListAllMyBuckets"):
            for key, status in ((None, 401), (ANN, 403)):
                assert (await operator(cluster, "POST", path, key=key)).status == status


async def test_root_is_the_root_key_unless_a_user_has_that_name() -> None:
    async with running_cluster() as cluster:
        assert (
            await explain(cluster, "s3:GetObject", "default/k", user="root") == "allowed: the caller is the superuser"
        )
        await add(cluster, "root")
        assert (await explain(cluster, "s3:GetObject", "default/k", user="root")).startswith("denied")


async def test_a_new_key_has_a_warning_for_permissions_that_its_user_lacks() -> None:
    async with running_cluster() as cluster:
        await cluster.put("/buckets/other")
        await operator(
            cluster, "POST", "/users", {"name": "app", "buckets": ["default/a/"], "rights": ["read", "list"]}
        )

        async def warning(place: str, *permissions: str) -> str:
            answer = await operator(cluster, "POST", "/users/app/keys", {"buckets": [place], "rights": permissions})
            assert answer.status == 201
            return str(answer.json.get("warning", ""))

        assert await warning("default/a/b/", "read", "list") == ""
        assert ") write on default/a/." in await warning("default/a/", "read", "write")
        assert ") read, write, delete, list on other." in await warning("other", "all")
        await cluster.put("/buckets/other/access", b'{"access": "authenticated-read"}')
        assert await warning("other", "read") == ""
        in_region = {"StringEquals": {"aws:RequestedRegion": "us-east-1"}}
        denial = {"Effect": "Deny", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::other/*"}
        policy = {"Version": "2012-10-17", "Statement": [denial | {"Condition": in_region}]}
        assert (await cluster.call("PUT", "/buckets/other/policy", json.dumps(policy).encode())).status < 300
        assert ") read on other." in await warning("other", "read")


async def test_an_account_is_removed_after_its_users() -> None:
    async with cluster_of_ann_and_bob() as cluster:
        await cluster.call("PUT", "/buckets/anns", key=ANN)
        await operator(cluster, "POST", "/users", {"name": "app", "buckets": ["anns"], "rights": ["read"]})
        error = refused(await operator(cluster, "DELETE", "/users/ann"), 409, "DeleteConflict")
        assert "`trilith user remove`" in str(error["message"])
        for name in ("app", "ann"):
            assert (await operator(cluster, "DELETE", f"/users/{name}")).status == 204


async def test_an_explanation_agrees_with_the_named_key_of_the_object() -> None:
    async with running_cluster() as cluster:
        keyed = Keyed(cluster)
        app = await keyed.user("app", buckets=["default"], rights=["read", "write"])
        await keyed.add("pay")
        await cluster.done("PUT", "/buckets/default/encryption", {"mode": "SSE-KMS", "key": "pay"})
        assert await put(keyed.root, "old", {}) == ""

        async def outcomes() -> list[str]:
            reasons = [await explain(cluster, one, "default/old", user="app") for one in ("GetObject", "PutObject")]
            codes = [await get(app, "old"), await put(app, "new", {})]
            assert [reason.startswith("allowed") for reason in reasons] == [not code for code in codes]
            return reasons

        read, write = await outcomes()
        assert read.startswith("denied: the request needs kms:Decrypt on the key 'pay'")
        assert write.startswith("denied: the request needs kms:GenerateDataKey on the key 'pay'")
        assert (await explain(cluster, "GetObject", "default/absent", user="app")).startswith("allowed")
        await keyed.done("PUT", "/kms/pay", {"users": ["app"]})
        assert all(reason.startswith("allowed") for reason in await outcomes())
        await keyed.done("PUT", "/kms/pay", {"enabled": False})
        assert await outcomes() == ["denied: the key 'pay' is disabled"] * 2


async def test_a_user_without_a_key_is_listed_with_its_permissions() -> None:
    async with running_cluster() as cluster:
        keyed = Keyed(cluster)
        made = await keyed.done("POST", "/users", {"name": "app", "buckets": ["default"], "rights": ["read"]})
        [before] = (await keyed.done("GET", "/users?details=true"))["users"]
        await keyed.done("DELETE", f"/keys/{made['access_key']}")
        [after] = (await keyed.done("GET", "/users?details=true"))["users"]
        assert (after["keys"], after["rights"], after["grants"]) == ([], ["read on default"], before["grants"])
