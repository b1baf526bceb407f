"""The calls of `mc admin` change IAM, within the rights of their caller."""

import hashlib
import json
import time
from urllib.parse import quote, urlencode

import pytest
import trio

from api.http.timestamps import iso_time
from api.minio_admin import encryption
from api.s3.auth.signer import sign_headers
from api.server.audit_log import AuditLog
from cluster.identity import Credentials
from tests.api.iam.sdk import document
from tests.api.s3.signed_client import Client
from tests.api.users import ANN_SECRET, add_ann_and_bob
from tests.api.whole_cluster import ACCESS, SECRET, running_cluster

ATTACH, DETACH = "POST idp/builtin/policy/attach", "POST idp/builtin/policy/detach"
PASSWORD = "long-enough"


@pytest.fixture(autouse=True)
def derivations(monkeypatch):
    """Bodies stay in clear, because each key derivation takes a tenth of a second."""
    secrets = []
    for name in ("encrypt", "decrypt"):
        monkeypatch.setattr(encryption, name, lambda secret, data: secrets.append(secret) or data)
    return secrets


class Admin:
    def __init__(self, cluster, access=ACCESS, secret=SECRET):
        self.cluster, self.key = cluster, Credentials(access, secret)

    async def __call__(self, route, body="", expect=200, sent=None, **query):
        method, name = route.split()
        data = (body if isinstance(body, str) else json.dumps(body)).encode()
        target = f"/minio/admin/v3/{name}?{urlencode(sorted(query.items()), doseq=True, quote_via=quote)}"
        headers = {"host": "test", "x-amz-content-sha256": hashlib.sha256(data).hexdigest()}
        headers |= sign_headers(self.key, method, target, headers, time.time(), "s3", region="")
        response = await self.cluster.call(method, target, sent or data, headers, key=None)
        assert response.status == expect, (route, response.body)
        return response.json if response.body else None

    async def user(self, name, *policies, secret=PASSWORD, expect=200):
        await self("PUT add-user", {"secretKey": secret}, expect, accessKey=name)
        if policies:
            await self(ATTACH, {"user": name, "policies": policies})
        return Admin(self.cluster, name, secret)

    async def service_account(self, expect=200, **body):
        made = (await self("PUT add-service-account", body, expect)).get("credentials")
        return made and Admin(self.cluster, made["accessKey"], made["secretKey"])

    async def may(self, method, path="/default/k"):
        return (await Client(self.cluster, self.key.access_key, self.key.secret_key)(method, path)).status == 200


async def test_a_user_gets_a_new_secret_and_is_disabled_and_removed_with_all_keys():
    async with running_cluster() as cluster:
        root = Admin(cluster)
        async with trio.open_nursery() as nursery:
            for _ in range(3):
                nursery.start_soon(root.user, "app")
        old, other = await root.user("app", "readwrite"), await root.service_account(targetUser="app")
        assert await old.may("PUT")
        app = await root.user("app", secret="another-one")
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
        for name, rights in (("writeonly", [True, False]), ("readonly", [False, True])):
            await root("PUT set-user-or-group-policy", policyName=name, userOrGroup="app", isGroup="false")
            assert [await app.may("PUT"), await app.may("GET")] == rights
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
    monkeypatch.setattr(AuditLog, "note", lambda _log, request, *_: notes.append(request.notes))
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
            for route in cluster.apps.router._admin._routes:
                body = {"secretKey": PASSWORD, "group": name, "policies": [name], **json.loads(document("s3:*"))}
                await caller(route, body, 403, status="enabled", isGroup="true", **query)
                assert str(notes[-1].decision).startswith("denied"), route


async def test_nobody_gives_or_takes_over_more_rights_than_it_has():
    async with running_cluster() as cluster:
        root = Admin(cluster)
        await root("PUT add-canned-policy", {"Statement": {"Effect": "Allow", "Action": "admin:*"}}, name="staff")
        staff, boss = await root.user("staff", "staff", "readonly"), await root.user("boss", "consoleAdmin")
        await staff.user("reader", "readonly")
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
        assert b"NoSuchBucket" in (await s3("GET", "/minio/admin/v3/info")).body  # a key in a bucket `minio`


async def test_below_level_4_only_a_new_secret_is_refused():
    async with running_cluster(level=3) as cluster:
        for secret, status in ((PASSWORD, 200), (PASSWORD, 200), ("another-one", 501)):
            await Admin(cluster).user("app", secret=secret, expect=status)
