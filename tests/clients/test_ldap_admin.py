"""`mc idp ldap` against a real LDAP server: policies for DNs, and lasting access keys."""

from contextlib import asynccontextmanager

import pytest

from api.core.access.external import iam_name_for_external_identity
from api.operator.minio.admin import encryption
from api.protocols.iam.ldap import users
from cluster.config import S3Config
from tests.api.operator.administrators import Person, policy, root_of, statement
from tests.api.operator.minio.admin.client import Admin
from tests.api.protocols.s3.signed_client import Client
from tests.api.whole_cluster import running_cluster
from tests.clients.slapd import ODD, PASSWORD, Slapd, group, person

pytestmark = pytest.mark.clients

ATTACH, DETACH = "POST idp/ldap/policy/attach", "POST idp/ldap/policy/detach"


@pytest.fixture
def slapd(tmp_path, monkeypatch):
    monkeypatch.setattr(users, "_LOOKUP_TIMEOUT_S", 60)
    for name in ("encrypt", "decrypt"):
        monkeypatch.setattr(encryption, name, lambda _, data: data)
    with Slapd(tmp_path) as server:
        yield server


@asynccontextmanager
async def administered(slapd):
    async with running_cluster(chunkds=1, ldap=slapd.config(policies={}), s3=S3Config(like_minio=True)) as cluster:
        root = Admin(cluster)
        await root.may("PUT", "/default")
        await root(ATTACH, {"group": group("staff").upper(), "policies": ["writeonly"]})
        yield root


async def test_policies_of_dns_take_effect_at_once_and_read_back(slapd):
    async with administered(slapd) as root:
        await root(ATTACH, {"group": group("staff"), "policies": ["writeonly"]}, 400)
        for holder in ({"group": group("typo")}, {"group": person("ann")}, {"group": "cn=,,"}, {"user": "nobody"}):
            await root(ATTACH, holder | {"policies": ["readonly"]}, 404)
        await root.service_account(403, targetUser="eve")
        ann, odd = [await root.service_account(targetUser=name) for name in ("ann", person(ODD))]
        assert [await ann.may("PUT"), await odd.may("PUT"), await ann.may("GET")] == [True, True, False]
        await ann(ATTACH, own := {"user": "ann", "policies": ["readonly"]}, 403)
        await root(ATTACH, own)
        assert [await ann.may("GET"), await odd.may("GET")] == [True, False]
        found = await root("GET idp/ldap/policy-entities", user="ann", policy="readonly")
        assert found["userMappings"][0]["memberOfMappings"] == [{"group": group("staff"), "policies": ["writeonly"]}]
        assert found["policyMappings"] == [{"policy": "readonly", "users": [person("ann")]}]
        assert (await root("GET user-info", accessKey=person("ann")))["policyName"] == "readonly"
        assert await root("GET groups") == [group("staff")]
        of_staff = {"ForAnyValue:StringEquals": {"ldap:groups": group("staff")}}
        denial = statement("Deny", "s3:GetObject", Resource="arn:aws:s3:::*", Condition=of_staff)
        await root("PUT add-canned-policy", policy(denial), name="blind")
        await root("PUT set-user-or-group-policy", policyName="blind", userOrGroup=group("homes"), isGroup="true")
        assert [await ann.may("PUT"), await ann.may("GET")] == [True, False]
        slapd.kill()
        await root(DETACH, {"group": group("staff"), "policies": ["writeonly"]})
        assert not await ann.may("PUT")


async def test_nobody_gains_permissions_by_a_key_or_by_a_new_name(slapd):
    async with administered(slapd) as root:
        ann = Person(root.cluster)
        answer = await ann.call("POST", "/ldap", {"name": "ann", "password": PASSWORD})
        ann.cookie = answer.headers["set-cookie"].partition(";")[0]
        made = (await ann.done("CreateAccessKey"))["AccessKey"]
        key = Admin(root.cluster, made["AccessKeyId"], made["SecretAccessKey"])
        only_a = statement("Allow", "s3:*", Resource="arn:aws:s3:::default/a")
        narrow = await key.service_account(policy={"Statement": [only_a, {"Effect": "Allow", "Action": "admin:*"}]})
        assert [await narrow.may("PUT", "/default/a"), await narrow.may("PUT")] == [True, False]
        assert len((await key("GET idp/ldap/list-access-keys-bulk"))[person("ann")]["serviceAccounts"]) == 2
        await narrow.service_account(403)
        await key.service_account(403, targetUser="007")
        console = await root_of(root.cluster)
        await console.done("CreatePolicy", PolicyName="keys", PolicyDocument=policy(statement("Allow", "iam:*")))
        clerk = await root.user("clerk", "keys")
        await clerk.service_account(403, targetUser="007")
        await clerk("POST update-service-account", {"newSecretKey": "known-to-me"}, 403, accessKey=made["AccessKeyId"])
        with pytest.raises(AssertionError, match="cannot be used in a rename"):
            await console.done(
                "UpdateUser", UserName="clerk", NewUserName=iam_name_for_external_identity(person("eve"))
            )


async def test_a_key_ends_with_its_user_and_needs_one_answer_of_the_directory(slapd, monkeypatch):
    monkeypatch.setattr(users, "RECHECK_S", 0)
    monkeypatch.setattr("api.core.access.keyring.CACHE_S", 0)
    async with administered(slapd) as root:
        ann, other = [await root.service_account(targetUser=name) for name in ("ann", "007")]
        assert await ann.may("PUT")
        slapd.remove(person("ann"))
        assert not await ann.may("PUT")
        slapd.kill()
        assert [await ann.may("PUT"), await other.may("PUT")] == [False, True]
        monkeypatch.setattr(users, "CACHE_MAX", 1)
        await other.may("PUT")  # the process forgets ann, as after a restart
        assert (await Client(root.cluster, ann.key.access_key, ann.key.secret_key)("PUT", "/default/k")).status == 503
