"""A request reflects all changes that were acknowledged before it began, whatever its process has cached.

Each test fills the caches of one API process, makes a change through another, and asks the first again. That process
may say "try again" once.
"""

import base64
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from unittest.mock import patch
from urllib.parse import urlencode

import pytest
import trio

from api.app import build_api_process
from api.core.access.call import Call
from api.core.access.principal import Principal, account_id
from api.core.operations.buckets import Buckets
from cluster.identity import Credentials, NodeIdentity
from metaraft.protocol.commands.buckets import CreateBucket, DeleteBucket, SetBucketEncryption
from metaraft.protocol.encryption import BucketEncryption
from metaraft.protocol.locks import BucketLock
from metaraft.protocol.model import Replicated
from metaraft.protocol.queries.buckets import GetBucket
from metaraft.protocol.queries.objects import GetObject
from tests.api.local_metadata import FakeMetadata
from tests.api.protocols.s3.signed_client import Client, code, session
from tests.api.users import ANN_SECRET, BOB_SECRET, add, add_ann_and_bob, operator
from tests.api.whole_cluster import ACCESS, CLUSTER_KEY, SECRET, WholeCluster, running_cluster
from tests.polling import TIMEOUT_S

KEYS = {"root": (ACCESS, SECRET), "ann": ("ANNKEY", ANN_SECRET), "bob": ("BOBKEY", BOB_SECRET)}
SSE = "x-amz-server-side-encryption"
OWNERSHIP = "<OwnershipControls><Rule><ObjectOwnership>{}</ObjectOwnership></Rule></OwnershipControls>"


class Process(WholeCluster):
    """The cluster through one API process."""

    async def s3(self, who, method, target, body="", headers=None, *, expected=""):
        client = Client(self, *KEYS[who]) if isinstance(who, str) else who
        answer = await client(method, target, body.encode(), headers)
        if answer.status == 503:
            answer = await client(method, target, body.encode(), headers)
        assert code(answer) == expected, answer.body
        return answer

    async def query(self, who, service, action, **parameters):
        version = {"iam": "2010-05-08", "sts": "2011-06-15"}[service]
        target = "/?" + urlencode({"Action": action, "Version": version, **parameters})
        return await Client(self, *KEYS[who], service=service)("GET", target.replace("+", "%20"))

    async def allow(self, user, *actions):
        document = policy(Action=actions, Resource="*")
        answer = await self.query(
            "root", "iam", "PutUserPolicy", UserName=user, PolicyName="p", PolicyDocument=document
        )
        assert answer.status == 200, answer.body

    async def read(self, query):
        return await self.apps.meta.read(query, deadline=trio.current_time() + TIMEOUT_S)

    async def commit(self, *commands):
        for command in commands:
            await self.apps.meta.commit(command, deadline=trio.current_time() + TIMEOUT_S)

    async def replace(self, name, owner=ACCESS, **settings):
        await self.commit(DeleteBucket(name), CreateBucket(name, owner, Replicated(3), **settings))


@asynccontextmanager
async def two_processes() -> AsyncIterator[tuple[Process, Process]]:
    """Neither reads the metadata in the background, and cached rows do not expire."""
    with patch("api.core.operations.buckets.CACHE_S", TIMEOUT_S):
        async with running_cluster(apis=2, space_age_s=TIMEOUT_S) as cluster, trio.open_nursery() as nursery:
            config, root = cluster.config, Credentials(ACCESS, SECRET)
            other = build_api_process(config, "api-2", NodeIdentity(config.cluster_id, "api-2"), root, CLUSTER_KEY)
            await nursery.start(other.meta.run)
            here, there = Process(config, cluster.apps, nursery), Process(config, other, nursery)
            await add_ann_and_bob(there)
            yield here, there
            nursery.cancel_scope.cancel()


def policy(**statement):
    return json.dumps({"Version": "2012-10-17", "Statement": [{"Effect": "Allow", **statement}]})


async def fill_caches(here, bucket):
    """Cache the rules and the row of a bucket, and leave it empty."""
    await here.call("PUT", f"/buckets/{bucket}/objects/k", b"x", {"content-md5": base64.b64encode(bytes(16)).decode()})
    await here.s3("root", "HEAD", f"/{bucket}")


# ---- buckets that were created again


async def test_a_write_follows_the_settings_of_the_new_bucket() -> None:
    async with two_processes() as (here, there):

        async def replace(old, new):
            await there.replace("b-1", **old)
            await fill_caches(here, "b-1")
            await there.replace("b-1", **new)

        await there.commit(CreateBucket("b-1", ACCESS, Replicated(3)))
        await there.commit(CreateBucket("b-2", ACCESS, Replicated(3)))
        await here.s3("root", "PUT", "/b-2/k", "x")

        async def written(headers=None):
            answer = await here.s3("root", "PUT", "/b-1/k", "x", headers)
            version = {"versionId": answer.headers["x-amz-version-id"]} if "x-amz-version-id" in answer.headers else {}
            await there.s3("root", "DELETE", f"/b-1/k?{urlencode(version)}")
            return answer.headers.get(SSE)

        await replace({"encryption": BucketEncryption("kms", "missing")}, {})
        assert await written() is None
        await replace({}, {"encryption": BucketEncryption("kms")})
        assert await written({f"{SSE}-context": base64.b64encode(b'{"a":"b"}').decode()}) == "aws:kms"
        await replace({"lock": BucketLock()}, {})
        await written({"x-amz-object-lock-legal-hold": "OFF"})
        await replace({"encryption": BucketEncryption("s3")}, {})
        for _ in range(2):
            copied = await here.call("PUT", "/buckets/b-1/objects/k", b"", {"x-copy-source": "b-2/k"})
            if copied.status != 503:
                break
        assert (await there.read(GetObject("b-1", "k"))).version.encryption is None
        await there.s3("root", "DELETE", "/b-1/k")
        await replace({}, {"encryption": BucketEncryption("s3")})
        await here.s3("root", "PUT", "/b-1/k", "", {"x-amz-copy-source": "b-1/k"}, expected="NoSuchKey")
        await there.replace("b-1")
        await here.s3("root", "HEAD", "/b-1")
        await here.s3("root", "HEAD", "/b-1")  # its rules are cached with a row without encryption
        await there.commit(SetBucketEncryption("b-1", BucketEncryption("s3")))
        await fill_caches(here, "b-1")
        await there.replace("b-1")
        assert SSE not in (await here.s3("root", "POST", "/b-1/k?uploads")).headers


async def test_a_bucket_with_an_acl_or_an_ownership_can_be_created_again() -> None:
    async with two_processes() as (here, _):
        for _ in range(2):
            await here.s3("ann", "PUT", "/anns", "", {"x-amz-object-ownership": "ObjectWriter"})
            assert b"ObjectWriter" in (await here.s3("ann", "GET", "/anns?ownershipControls")).body
            await here.s3("ann", "DELETE", "/anns")


async def test_an_acl_grants_nothing_to_the_owner_of_the_previous_bucket() -> None:
    async with two_processes() as (here, there):
        with_acls = {"x-amz-object-ownership": "ObjectWriter"}
        await there.s3("ann", "PUT", "/shared", "", with_acls)
        await here.s3("root", "HEAD", "/shared")
        await there.commit(DeleteBucket("shared"))
        await there.s3("bob", "PUT", "/shared", "", with_acls)
        await here.s3("root", "PUT", "/shared/k", "x", {"x-amz-acl": "bucket-owner-full-control"})
        await there.s3("ann", "GET", "/shared/k", expected="AccessDenied")


async def test_a_request_does_not_pass_from_the_bucket_that_it_has_checked_to_another() -> None:
    async with two_processes() as (here, there):
        await there.s3("ann", "PUT", "/shared")
        await here.s3("root", "HEAD", "/shared")
        read, replacements = here.apps.meta.read, ["bob-id"]

        async def read_and_replace(query, **options):
            found = await read(query, **options)
            if replacements:
                await there.replace("shared", replacements.pop())
            return found

        with patch.object(here.apps.meta, "read", read_and_replace):
            expects_ann = {"x-amz-expected-bucket-owner": account_id("ann-id")}
            await here.s3("root", "PUT", "/shared/k", "x", expects_ann, expected="NoSuchBucket")


# ---- rules of buckets


async def test_a_new_object_belongs_to_whom_the_present_ownership_says() -> None:
    async with two_processes() as (here, there):
        await there.s3("ann", "PUT", "/anns")
        bob_writes = policy(
            Principal={"AWS": account_id("bob-id")}, Action="s3:PutObject", Resource="arn:aws:s3:::anns/*"
        )
        await there.s3("ann", "PUT", "/anns?policy", bob_writes)
        await here.s3("bob", "PUT", "/anns/k", "x")
        for ownership, owner in (("ObjectWriter", "bob-id"), ("BucketOwnerEnforced", "ann-id")):
            await there.s3("ann", "PUT", "/anns?ownershipControls", OWNERSHIP.format(ownership))
            await here.s3("bob", "PUT", f"/anns/{ownership}", "x")
            assert (await there.read(GetObject("anns", ownership))).version.owner == owner


async def test_a_policy_is_checked_against_the_present_bucket() -> None:
    async with two_processes() as (here, there):
        await there.s3("root", "PUT", "/gone")
        await here.s3("root", "HEAD", "/gone")
        await there.commit(DeleteBucket("gone"))
        document = policy(Principal={"AWS": account_id(ACCESS)}, Action="s3:ListBucket", Resource="arn:aws:s3:::gone")
        assert (await operator(here, "POST", "/access/check?bucket=gone", document.encode())).status == 404


@pytest.mark.parametrize("change", ["scheme", "encryption"])
async def test_no_process_has_the_old_row_once_a_change_is_acknowledged(change, autojump_clock) -> None:
    meta, call = FakeMetadata(), Call(Principal("root", "root"), 100, "")
    here, there = (Buckets(meta, Replicated(1), trio.current_time, "default") for _ in range(2))
    await there.create("bucket", call)
    await here.find_for_write("bucket", call)
    if change == "scheme":
        await there.set_scheme("bucket", Replicated(3), call)
    else:  # the first attempt lost its connection
        meta.state.do(SetBucketEncryption("bucket", None))
        await there.set_encryption("bucket", None, call)
    assert await here.find_for_write("bucket", call) == meta.state.ask(GetBucket("bucket")).bucket


# ---- identities


async def test_a_user_has_its_present_account_and_permissions() -> None:
    async with two_processes() as (here, there):
        await there.s3("root", "PUT", "/roots", "", {"x-amz-bucket-object-lock-enabled": "true"})
        await here.s3("bob", "GET", "/")
        assert (await operator(there, "PUT", "/users/bob", {"own_account": False})).status == 204
        await there.allow("bob", "s3:CreateBucket")
        await here.s3("bob", "PUT", "/made")
        assert (await there.read(GetBucket("made"))).bucket.owner == ACCESS
        await here.s3("bob", "GET", "/", expected="AccessDenied")
        await there.allow("bob", "s3:*")
        document = policy(Principal={"AWS": account_id(ACCESS)}, Action="s3:ListBucket", Resource="arn:aws:s3:::roots")
        await here.s3("bob", "PUT", "/roots?policy", document)
        await there.allow("bob", "s3:*")
        version = (await here.s3("bob", "PUT", "/roots/k", "x")).headers["x-amz-version-id"]
        await there.allow("bob", "s3:DeleteObjectVersion")
        await here.s3(
            "bob", "DELETE", f"/roots/k?versionId={version}", "", {"x-amz-bypass-governance-retention": "true"}
        )


async def test_a_session_of_a_key_that_was_created_again_works() -> None:
    async with two_processes() as (here, there):
        await here.s3("ann", "GET", "/")
        assert (await operator(there, "DELETE", "/users/ann")).status == 204
        await add(there, "ann", access_key="ANNKEY", secret_key=BOB_SECRET)
        made = await session(Client(there, "ANNKEY", BOB_SECRET))
        await here.s3(Client(here, made.access, made.secret, made.token), "GET", "/")


async def test_a_role_of_a_new_account_can_be_assumed() -> None:
    async with two_processes() as (here, there):
        role = {"RoleArn": f"arn:aws:iam::{account_id('cat-id')}:role/r", "RoleSessionName": "name"}
        for _ in range(2):
            assert (await here.query("root", "sts", "AssumeRole", **role)).status == 403
        await add(there, "cat", access_key="CATKEY", secret_key=BOB_SECRET, id="cat-id")
        trust = policy(Principal={"AWS": account_id(ACCESS)}, Action="sts:AssumeRole")
        with patch.dict(KEYS, cat=("CATKEY", BOB_SECRET)):
            made = await there.query("cat", "iam", "CreateRole", RoleName="r", AssumeRolePolicyDocument=trust)
        assert made.status == 200, made.body
        assert (await here.query("root", "sts", "AssumeRole", **role)).status == 200
