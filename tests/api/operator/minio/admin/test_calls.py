"""The calls of `mc admin` change IAM, within the permissions of their caller."""

import hashlib
import json
import time

import pytest
import trio

from api.core.access.policies.condition_keys import MINIO_ACTION_KEY
from api.operator.minio.admin.actions import call_condition_keys
from api.protocols.s3.auth.signer import sign_headers
from api.runtime.http.timestamps import iso_time
from api.runtime.server.audit_log import AuditLog
from cluster.config import S3Config
from cluster.identity import Credentials
from tests.api.operator.minio.admin.client import ATTACH, DETACH, PASSWORD, Admin
from tests.api.protocols.iam.sdk import document
from tests.api.protocols.s3.signed_client import Client, session
from tests.api.users import ANN_SECRET, add_ann_and_bob
from tests.api.whole_cluster import ACCESS, SECRET, running_cluster

pytestmark = pytest.mark.usefixtures("derivations")


async def test_a_user_gets_a_new_secret_and_is_disabled_and_removed_with_all_keys():
    async with running_cluster() as cluster:
        root = Admin(cluster)
        async with trio.open_nursery() as nursery:
            for _ in range(3):
                nursery.start_soon(root.user, "app")
        old, other = await root.user("app", "readwrite"), await root.service_account(targetUser="app")
        assert await old.may("PUT")
        app = await root.user("app", secret="ein Schlüssel")
        assert not await old.may("PUT")
        for status, works in (("disabled", False), ("enabled", True)):
            await root("PUT set-user-status", accessKey="app", status=status)
            assert [await app.may("PUT"), await other.may("PUT")] == [works, works]
            assert await root("GET list-users") == {
                "app": {"status": status, "policyName": "readwrite", "memberOf": []}
            }
        for taken in ("App", ACCESS, other.key.access_key):
            await root.user(taken, expect=400)
        await root.user("short", secret="1234567", expect=400)
        assert (await root("DELETE remove-user", expect=404, accessKey="App"))["Code"] == "XMinioAdminNoSuchUser"
        await root("DELETE remove-user", accessKey="app")
        assert (await other.may("PUT"), await root("GET list-users")) == (False, {})


async def test_a_policy_has_minios_meaning_and_replaces_a_built_in_one():
    async with running_cluster() as cluster:
        root = Admin(cluster)
        app = await root.user("app")
        await root("PUT update-group-members", {"group": "team", "members": ["app"]})
        await root(ATTACH, change := {"group": "team", "policies": ["readwrite"]})
        assert (await root(ATTACH, change, 400))["Code"] == "XMinioAdminPolicyChangeAlreadyApplied"
        for bucket in (*"abcdef", "default"):
            policy = document("s3:ListBucket", resource=f"arn:aws:s3:::{bucket}/*", Principal="*")
            await root("PUT add-canned-policy", policy, name="readwrite")
        assert [await app.may("GET", "/default"), await app.may("PUT")] == [True, False]
        found = await root("GET idp/builtin/policy-entities", policy=["readonly", "readwrite"])
        assert found["policyMappings"] == [{"policy": "readwrite", "users": None, "groups": ["team"]}]
        await root("DELETE remove-canned-policy", expect=400, name="readwrite")
        for members, status in (([], 400), (["app"], 200), (["app"], 200), ([], 200), ([], 404)):
            await root("PUT update-group-members", {"group": "team", "members": members, "isRemove": True}, status)
        await root("DELETE remove-canned-policy", name="readwrite")
        for name, permissions in (("writeonly", [True, False]), ("readonly", [False, True])):
            await root("PUT set-user-or-group-policy", policyName=name, userOrGroup="app", isGroup="false")
            assert [await app.may("PUT"), await app.may("GET")] == permissions
        await root("PUT add-canned-policy", document("s3:ListBucket", resource="arn:aws:s3:::a/b/*"), name="idle")
        for bad in ("[]", '{"Statement": [1]}', document("s3:GetObject", "s3:Typo"), document("s3:*", resource=[{}])):
            await root("PUT add-canned-policy", bad, 400, name="bad")


async def test_a_service_account_of_root_is_limited_by_its_policy():
    async with running_cluster() as cluster:
        root = Admin(cluster)
        key = await root.service_account(accessKey="key", name="ci", policy=json.loads(document("s3:PutObject")))
        await root("POST update-service-account", {"newDescription": "builds"}, 204, accessKey="key")
        assert [await key.may("PUT"), await key.may("GET")] == [True, False]
        await key.service_account(403)
        await key("POST update-service-account", {"newPolicy": {}}, 403, accessKey="key")
        (listed,) = (await root("GET list-service-accounts"))["accounts"]
        assert (listed["parentUser"], listed["name"], listed["description"]) == (ACCESS, "ci", "builds")
        assert await root("GET list-users") == {}
        await root.service_account(400, accessKey="key")
        await root("DELETE delete-service-account", expect=204, accessKey="key")
        assert not await (await root.user("key")).may("PUT")


async def test_every_call_needs_a_right_and_a_refusal_is_audited(monkeypatch):
    notes = []
    monkeypatch.setattr(AuditLog, "record_request", lambda _log, request, *_: notes.append(request.notes))
    async with running_cluster() as cluster:
        root = Admin(cluster)
        app = await root.user("app", "readwrite")
        assert (notes[-1].action, notes[-1].resource.rpartition(":")[2]) == ("iam:AttachUserPolicy", "user/app")
        await root.service_account(targetUser="app", accessKey="key")
        await root("PUT update-group-members", {"group": "app"})
        await root("PUT add-canned-policy", document("s3:*"), name="app")
        await add_ann_and_bob(cluster)
        for caller, name in ((app, "app"), (app, "key"), (Admin(cluster, "ANNKEY", ANN_SECRET), "app")):
            query = dict.fromkeys(("accessKey", "name", "group", "userOrGroup", "bucket"), name)
            for route in cluster.apps.router.admin._routes.keys() - {"GET accountinfo"}:
                body = {"secretKey": PASSWORD, "group": name, "policies": [name], **json.loads(document("s3:*"))}
                await caller(route, body, 403, status="enabled", isGroup="true", **query)
                assert str(notes[-1].decision).startswith("denied"), route


async def test_nobody_gives_or_takes_over_more_permissions_than_it_has():
    async with running_cluster() as cluster:
        root = Admin(cluster)
        await root("PUT add-canned-policy", {"Statement": {"Effect": "Allow", "Action": "admin:*"}}, name="staff")
        staff, boss = await root.user("staff", "staff", "readonly"), await root.user("boss", "consoleAdmin")
        await staff.user("reader", "readonly")
        for status in ("disabled", "disabled", "enabled"):
            await staff("PUT set-user-status", accessKey="reader", status=status)
        await staff(ATTACH, {"user": "reader", "policies": ["readwrite"]}, 403)
        await staff("PUT add-canned-policy", document("s3:*"), 403, name="writeonly")
        await staff.user("boss", secret="taken-over", expect=403)
        for parent in ("boss", ACCESS):
            await staff.service_account(403, targetUser=parent)
        brief = await boss.service_account(accessKey="brief", expiration=(end := iso_time(4 * 10**12)))
        await staff("POST update-service-account", {"newSecretKey": PASSWORD}, 403, accessKey="brief")
        await brief("POST update-service-account", {"newExpiration": iso_time(0)}, 403, accessKey="brief")
        await brief.user("boss", secret="taken-over", expect=403)
        assert (await brief("PUT add-service-account", {}))["credentials"]["expiration"] == end
        await staff(DETACH, {"user": "reader", "policies": ["readonly"]})
        await staff("DELETE remove-user", accessKey="reader")


async def test_no_key_is_derived_before_the_signature_and_the_body_are_verified(derivations):
    async with running_cluster() as cluster:
        await Admin(cluster, secret="wrong").user("app", expect=403)
        await Admin(cluster, "unknown").user("app", expect=403)
        await Admin(cluster)("PUT add-user", "signed", 400, b"others", accessKey="app")
        await Admin(cluster)("PUT add-user", " " * 300_000, 400, accessKey="app")
        assert derivations == []
        await Admin(cluster).user("app")
        assert derivations == [SECRET]


async def test_quota_and_info_show_the_cluster_and_other_calls_name_a_command():
    async with running_cluster() as cluster:
        root, s3 = Admin(cluster), Client(cluster, ACCESS, SECRET)
        for size, fits in ((2, False), (0, True)):
            await root("PUT set-bucket-quota", {"quota": size}, bucket="default")
            assert (await root("GET get-bucket-quota", bucket="default"))["size"] == size
            assert ((await s3("PUT", "/default/k", b"abc")).status == 200) == fits
        info = await (await root.user("monitor", "diagnostics"))("GET info")
        assert (info["mode"], info["usage"], info["backend"]["onlineDisks"]) == ("online", {"size": 3}, 3)
        assert (await root("GET datausageinfo"))["bucketsUsageInfo"] == {"default": {"size": 3, "objectsCount": 1}}
        assert "`trilith check`" in (await root("POST heal/", expect=501))["Message"]
        assert "`trilith key remove`" in (await root("POST revoke-tokens/builtin", expect=501))["Message"]
        assert "instead" not in (await root("POST speedtest", expect=501))["Message"]
        assert len((await root("GET storageinfo"))["Disks"]) == 3
        assert b"NoSuchBucket" in (await s3("GET", "/minio/admin/v3/info")).body  # a key in a bucket `minio`


def minio_policy(allowed, denied="", **more):
    effects = [{"Effect": "Allow", "Action": allowed.split()}, {"Effect": "Deny", "Action": denied.split(), **more}]
    return {"Version": "2012-10-17", "Statement": [one for one in effects if one["Action"]]}


async def test_a_policy_reads_back_as_given():
    small = json.loads(document("s3:ListBucket", "s3:HeadBucket", resource="arn:aws:s3:::default/*", Sid="my rule"))
    small["Statement"] = [small["Statement"]] if isinstance(small["Statement"], dict) else small["Statement"]
    large = small | {"Statement": small["Statement"] * 150}
    async with running_cluster() as cluster:
        root = Admin(cluster)
        await root("PUT add-canned-policy", large, name="app")
        await root("PUT add-canned-policy", small, name="app")
        await root.user("app", "app")
        key = await root.service_account(targetUser="app", accessKey="key", secretKey=None, policy=small)
        assert await key.may("GET", "/default")
        read = [
            await root("GET info-canned-policy", name="app"),
            (await root("GET list-canned-policies"))["app"],
            json.loads((await root("GET info-service-account", accessKey="key"))["policy"]),
            (await key("GET accountinfo"))["Policy"],
        ]
        assert read == [small] * 4


async def test_an_action_of_minio_decides_its_own_calls_and_no_others():
    async with running_cluster() as cluster:
        root = Admin(cluster)
        routes = cluster.apps.router.admin._routes
        assert [one for one in routes if not call_condition_keys(one.split()[1], {})[MINIO_ACTION_KEY]] == [
            "GET accountinfo"
        ]
        await root("PUT add-canned-policy", minio_policy("admin:*", "admin:DeleteUser admin:ServerInfo"), name="most")
        await root("PUT add-canned-policy", minio_policy("admin:CreateServiceAccount admin:EnableUser"), name="few")
        most, few, _ = await root.user("most", "most"), await root.user("few", "few"), await root.user("app")
        await few.service_account(targetUser="app", accessKey="key")
        await few.user("app", secret="taken-over", expect=403)
        await few.service_account(403, targetUser="most")
        for status in ("disabled", "enabled"):
            await few("PUT set-user-status", accessKey="app", status=status)
        await most("DELETE delete-service-account", expect=204, accessKey="key")
        await most("DELETE remove-user", expect=403, accessKey="app")
        await most("GET info", expect=403)
        await most("GET get-bucket-quota", bucket="default")
        for action, status in (("admin:DeleteUser", 403), ("admin:*", 403), ("admin:ListUsers", 200)):
            await most("PUT add-canned-policy", minio_policy(action), name=(name := f"p{len(action)}"))
            await most(ATTACH, {"user": "app", "policies": [name]}, status)


async def test_like_minio_users_have_their_own_keys_and_calls_may_name_a_region():
    async with running_cluster(s3=S3Config(like_minio=True)) as cluster:
        root = Admin(cluster)
        assert await root("GET groups", region="eu-west-1") == []
        assert (await root("GET unknown", expect=501, region="us-east-1"))["Code"] == "NotImplemented"
        await Admin(cluster, secret="wrong")("GET groups", expect=403, region="us-east-1")
        assert (await cluster.call("GET", "/minio/admin/v3/groups", key=None)).status == 403
        assert await root.may("PUT", "/box")
        ann, _ = await root.user("ann", "writeonly"), await root.user("bob", "writeonly")
        await root.service_account(targetUser="bob", accessKey="of-bob")
        job = await ann.service_account(accessKey="job")
        assert [await job.may("PUT", "/box/k"), await job.may("GET", "/box/k")] == [True, False]
        narrow = await job.service_account(accessKey="narrow", policy=json.loads(document("s3:GetObject")))
        await narrow.service_account(403)
        for caller in (ann, job):
            assert len((await caller("GET list-service-accounts"))["accounts"]) == 2
            await caller("POST update-service-account", {"newPolicy": {}}, 403, accessKey="narrow")
            await caller("DELETE delete-service-account", expect=403, accessKey="of-bob")
            await caller.service_account(403, targetUser="bob")
            await caller.service_account(403, targetUser=ACCESS, accessKey="Ann")
            await caller.user("bob", expect=403)
        await job.user("ann", expect=403)
        for name, status in (("narrow", 204), ("narrow", 404), ("ann", 404)):
            await job("DELETE delete-service-account", expect=status, accessKey=name)
        ann = await ann.user("ann", secret="another-one")
        too_long = {"NumericGreaterThan": {"svc:DurationSeconds": 3600}}
        await root(
            "PUT add-canned-policy", minio_policy("", "admin:CreateServiceAccount", Condition=too_long), name="p"
        )
        await root(ATTACH, {"user": "ann", "policies": ["p"]})
        await ann.service_account(403)
        await ann.service_account(expiration=iso_time(int(time.time() + 3000) * 1000))


async def test_a_key_for_a_user_with_the_name_of_root_is_no_key_of_root():
    async with running_cluster() as cluster:
        root = Admin(cluster)
        body = json.dumps({"name": ACCESS, "own_account": False}).encode()
        assert (await cluster.call("POST", "/users", body, app=cluster.apps.operator)).status == 201
        refusal = await root("PUT add-service-account", {"targetUser": ACCESS}, 400)
        assert "both the root user and another user" in refusal["Message"]
        assert await (await root.service_account()).may("PUT")


async def test_mc_gets_the_refusal_of_a_trace_as_a_record():
    async with running_cluster(chunkds=0, s3=S3Config(like_minio=True)) as cluster:
        for agent, status, field in (("MinIO (linux) madmin-go/3 mc/1", 200, "funcname"), ("curl", 501, "Message")):
            answer = await cluster.call("GET", "/minio/admin/v3/trace", headers={"user-agent": agent}, key=None)
            assert (answer.status, "`trilith trace`" in answer.json[field]) == (status, True)


async def test_the_members_of_a_disabled_group_may_do_nothing():
    async with running_cluster() as cluster:
        root = Admin(cluster)
        app = await root.user("app", "readwrite")
        await root("PUT update-group-members", {"group": "team", "members": ["app"]})
        for status in ("enabled", "disabled", "disabled", "enabled"):
            await root("PUT set-group-status", group="team", status=status)
            assert (await root("GET group", group="team"))["status"] == status
            assert await app.may("PUT") == (status == "enabled")


@pytest.mark.parametrize(("like_minio", "status"), [(True, 200), (False, 403)])
async def test_like_minio_a_session_administers_and_only_the_main_key_gets_keys_from_iam(like_minio, status):
    async with running_cluster(s3=S3Config(like_minio=like_minio)) as cluster:
        root = Admin(cluster)
        await root("PUT add-canned-policy", minio_policy("admin:ListGroups"), name="groups")
        await root.user("ann", "groups")
        await root.service_account(targetUser="ann", accessKey="job", secretKey=PASSWORD)
        lent = await session(Client(cluster, "ann", PASSWORD), Action="GetSessionToken")
        temporary = Admin(cluster, lent.access, lent.secret, lent.token)
        await temporary("GET groups", expect=status)
        await temporary.service_account(403)
        for key, expected in (("ann", status), ("job", 403)):
            body = b"Action=CreateAccessKey&Version=2010-05-08"
            headers = {"host": "test", "content-type": "application/x-www-form-urlencoded"}
            headers["x-amz-content-sha256"] = hashlib.sha256(body).hexdigest()
            headers |= sign_headers(Credentials(key, PASSWORD), "POST", "/", headers, time.time(), "iam")
            assert (await cluster.call("POST", "/", body, headers, key=None)).status == expected
