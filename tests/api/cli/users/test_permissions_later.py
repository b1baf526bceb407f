"""A user is created first, and gets permissions, groups and policies later."""

import json
from contextlib import asynccontextmanager

import pytest
import trio

from api.cli.users.iam import IamClient
from api.core.access.external import iam_name_for_external_identity, iam_path_for_external_identity
from api.core.access.principal import account_id
from cluster.config import FILE_NAME, dump
from cluster.local.endpoints import Endpoints, write_endpoints
from tests.api.cli.served import NO_KEYS, Trilith
from tests.api.served_cluster import served
from tests.api.whole_cluster import running_cluster

READ = {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": "s3:GetObject", "Resource": "*"}]}


@asynccontextmanager
async def host(folder):
    """The command on a host of a cluster with the object photos/k, and a function that adds a user."""
    async with running_cluster() as cluster, served(cluster) as access, served(cluster, operator=True) as operator:
        (folder / FILE_NAME).write_text(dump(cluster.config))
        keys = {"access_key": access.access_key, "secret_key": access.secret_key}
        (folder / "credentials.json").touch(0o600)
        (folder / "credentials.json").write_text(json.dumps(keys))
        write_endpoints(folder, Endpoints(object=access.endpoint, operator=operator.endpoint))
        trilith = Trilith(NO_KEYS | {"TRILITH_DIR": str(folder)})
        await trilith("bucket", "add", "photos")
        await trilith("put", __file__, "photos/k")

        async def add_user(*words):
            made = json.loads((await trilith("user", "add", *words, "--json")).stdout)
            own = {"AWS_ACCESS_KEY_ID": made["access_key"], "AWS_SECRET_ACCESS_KEY": made["secret_key"]}
            return Trilith(NO_KEYS | own | {"AWS_ENDPOINT_URL": access.endpoint})

        yield trilith, add_user


async def test_a_user_gets_permissions_later_and_keeps_its_key(tmp_path):
    async with host(tmp_path) as (trilith, add_user):
        ann, ben, carl = await add_user("ann"), await add_user("ben"), await add_user("carl", "--no-permissions")
        await ben("bucket", "add", "bens")
        await carl("bucket", "add", "carls", code=4)
        permissions = ("--bucket", "photos", "--permissions", "read")
        for name, user in (("ann", ann), ("carl", carl)):
            await user("cat", "photos/k", code=4)
            done = await trilith("user", "set", name, *permissions)
            assert ("had an account of its own" in done.stderr) == (name == "ann")
            await user("cp", "photos/k", "-")
            await user("rm", "photos/k", code=4)
            await user("bucket", "add", "more", code=4)
        assert "its bucket 'bens'" in (await trilith("user", "set", "ben", *permissions, code=1)).stderr
        await ben("ls", "bens")
        assert (await trilith("key", "ls", "ann")).stdout.split()[:2] == ["ann", ann.environment["AWS_ACCESS_KEY_ID"]]
        await trilith("key", "list", "nobody", code=3)


@pytest.mark.parametrize("form", ["arn", "canonical id", "condition"])
async def test_a_user_does_not_leave_an_account_that_a_deny_names(tmp_path, form):
    async with host(tmp_path) as (trilith, add_user):
        ann, _ = await add_user("ann", "--canonical-id", "anns-id"), await add_user("ben")
        named = {
            "arn": {"Principal": {"AWS": f"arn:aws:iam::{account_id('anns-id')}:root"}},
            "canonical id": {"Principal": {"CanonicalUser": "anns-id"}},
            "condition": {
                "Principal": "*",
                "Condition": {"StringEquals": {"aws:PrincipalAccount": account_id("anns-id")}},
            },
        }[form]
        deny = {"Effect": "Deny", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::photos/k", **named}
        (file := tmp_path / "deny.json").write_text(json.dumps({"Statement": deny}))
        await trilith("policy", "set", "photos", str(file))
        permissions = ("--bucket", "photos", "--permissions", "read")
        for words in (("user", "set", "ann"), ("group", "add", "readers", "ann")):
            assert "a Deny in the policy of the bucket" in (await trilith(*words, *permissions, code=1)).stderr
        await ann("cat", "photos/k", code=4)
        await trilith("user", "set", "ben", *permissions)


async def test_the_list_says_whom_a_stand_in_stands_for(tmp_path):
    name, path = iam_name_for_external_identity(dn := "uid=bob,dc=example"), iam_path_for_external_identity(dn)

    def create():
        with IamClient(str(tmp_path), None) as iam:
            iam.call("CreateUser", UserName=name, Path=path)

    async with host(tmp_path) as (trilith, _):
        await trio.to_thread.run_sync(create)
        await trilith("policy", "attach", "AmazonS3ReadOnlyAccess", "--user", name)
        shown = (await trilith("user", "ls")).stdout
        assert shown.startswith(
            f"{name}  external identity: what the directory grants to {dn}; policy AmazonS3ReadOnlyAccess  arn:"
        )


@pytest.mark.exhaustive
async def test_groups_give_their_permissions_to_their_users(tmp_path):
    async with host(tmp_path) as (trilith, add_user):
        ann, ben = await add_user("ann"), await add_user("ben")
        permissions = ("--bucket", "photos", "--permissions", "read")
        await trilith("group", "add", "staff", "nobody", *permissions, code=3)
        await trilith("group", "add", "staff", "--bucket", "fotos", "--permissions", "read", code=3)
        await trilith("group", "add", "staff", "ann", *permissions)
        await ann("cat", "photos/k")
        await trilith("group", "set", "staff", "--add-user", "ben", "--remove-user", "ann")
        await ann("cat", "photos/k", code=4)
        await ben("ls", "photos", code=4)
        await trilith("policy", "attach", "AmazonS3ReadOnlyAccess", "--group", "staff")
        for flag, code in (("--disabled", 4), ("--enabled", 0)):
            await trilith("group", "set", "staff", flag)
            await ben("ls", "photos", code=code)
        assert (await trilith("group", "ls")).stdout == "staff  read on photos; policy AmazonS3ReadOnlyAccess\n  ben\n"
        await trilith("group", "rm", "staff")
        await ben("cat", "photos/k", code=4)


@pytest.mark.exhaustive
async def test_a_named_policy_is_stored_attached_replaced_and_removed(tmp_path):
    file = tmp_path / "policy.json"
    file.write_text(json.dumps(READ))
    async with host(tmp_path) as (trilith, add_user):
        ann = await add_user("ann")
        assert "policy add" in (await trilith("policy", "attach", "reads", "--user", "ann", code=3)).stderr
        await trilith("policy", "add", "reads", str(file))
        await trilith("policy", "attach", "reads", "--user", "ann")
        await ann("cat", "photos/k")
        assert "attached to user ann" in (await trilith("policy", "list")).stdout.splitlines()[0]
        file.write_text(json.dumps(READ).replace("GetObject", "ListBucket"))
        await trilith("policy", "add", "reads", str(file), code=1)
        for _ in range(6):  # more than a policy has versions
            await trilith("policy", "add", "reads", str(file), "--force")
        assert json.loads((await trilith("policy", "show", "--name", "reads")).stdout) == json.loads(file.read_text())
        await ann("cat", "photos/k", code=4)
        assert "user ann" in (await trilith("policy", "remove", "--name", "reads", code=1)).stderr
        await ann("ls", "photos")
        await trilith("policy", "detach", "reads", "--user", "ann")
        await ann("ls", "photos", code=4)
        await trilith("policy", "remove", "--name", "reads")
        await trilith("policy", "show", "--name", "reads", code=3)


async def test_a_policy_with_the_name_of_a_built_in_one_is_not_attached_in_its_place(tmp_path):
    name, file = "AmazonS3ReadOnlyAccess", tmp_path / "policy.json"
    file.write_text(json.dumps(READ).replace("GetObject", "*"))
    async with host(tmp_path) as (trilith, add_user):
        ann = await add_user("ann", "--no-permissions")
        await trilith("policy", "add", name.lower(), str(file))
        await trilith("policy", "add", name.lower(), str(file), "--force")
        built_in = f"arn:aws:iam::aws:policy/{name}"
        for words in (("attach", name.lower(), "--user", "ann"), ("show", "--name", name)):
            assert built_in in (await trilith("policy", *words, code=1)).stderr
        await trilith("policy", "attach", built_in, "--user", "ann")
        await ann("cat", "photos/k")
        await ann("rm", "photos/k", code=4)
        await trilith("policy", "remove", "--name", name.lower())
        await trilith("policy", "detach", name.lower(), "--user", "ann")
