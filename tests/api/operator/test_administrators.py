"""Administrators other than root: a policy grants their actions only by name, and nobody can give more than he has."""

import pytest

from api.core.access.policies.actions import CLUSTER_ACTIONS
from api.core.access.sessions import Session, seal_session
from api.runtime.server.connection_limits import ClientGone
from tests.api.operator.administrators import BUILT_IN, Person, policy, root_of, statement
from tests.api.users import ANN_SECRET, cluster_of_ann_and_bob
from tests.api.whole_cluster import ACCESS, SECRET, refused, running_cluster

READING = {action for action in CLUSTER_ACTIONS if action.startswith("trilith:Read")}


async def test_only_an_allow_that_names_them_grants_the_actions_and_every_deny_takes_them() -> None:
    elsewhere = {"IpAddress": {"aws:SourceIp": "10.0.0.0/8"}}
    table = [
        (["AdministratorAccess", "PowerUserAccess", "ReadOnlyAccess"], set()),
        ([statement("Allow", "s3:*", "iam:*", "kms:*", "admin:*")], set()),
        ([statement("Allow", "trilith:ManageUsers", element="NotAction")], set()),
        ([statement("Allow", "trilith:*", Resource="arn:aws:s3:::*")], set()),
        ([statement("Allow", "trilith:*", Condition=elsewhere)], set()),
        (["ClusterAdministrator"], CLUSTER_ACTIONS),
        (["ClusterReadOnly"], READING),
        (
            ["ClusterAdministrator", statement("Deny", "trilith:Manage*")],
            READING | {"trilith:Restart", "trilith:RestoreObjects", "trilith:RunChecks", "trilith:TraceRequests"},
        ),
        (["ClusterAdministrator", "AWSDenyAll"], set()),
        (["ClusterAdministrator", statement("Deny", "s3:*", element="NotAction")], set()),
    ]
    async with running_cluster(chunkds=1) as cluster:
        root = await root_of(cluster)
        assert await root.actions() == CLUSTER_ACTIONS
        for number, (policies, actions) in enumerate(table):
            user = await root.add_user(f"u{number}", *policies)
            assert await user.actions() == actions, policies
            assert (await user.operate("GET", "/users")).status == (200 if actions else 403)


@pytest.mark.exhaustive
async def test_each_route_needs_the_action_that_its_document_names() -> None:
    async with running_cluster(chunkds=1) as cluster:
        root = await root_of(cluster)
        paths = (await root.operate("GET", "/openapi.json")).json["paths"]
        del paths["/openapi.json"]
        for action in sorted(CLUSTER_ACTIONS):
            user = await root.add_user(action[8:], statement("Allow", action))
            for path, operations in paths.items():
                for method, operation in operations.items():
                    is_allowed = f"`{action}`" in operation["description"]
                    if is_allowed and action in READING:
                        assert method in ("get", "head") or path.startswith("/access/"), path
                    try:
                        answer = await user.operate(method.upper(), path.replace("{", "").replace("}", ""))
                    except ClientGone:  # a slow check has sent its status, and then fails in this cluster
                        assert is_allowed, (action, method, path)
                        continue
                    assert (answer.status != 403) == is_allowed, (action, method, path, answer.body)
            refused(await user.operate("GET", "/nowhere"), 403, "AccessDenied")


async def test_the_policies_of_another_account_make_no_administrator() -> None:
    async with cluster_of_ann_and_bob(chunkds=1) as cluster:
        ann = await Person(cluster).use("ANNKEY", ANN_SECRET)
        for person in (ann, await ann.add_user("hers", "ClusterAdministrator")):
            assert await person.actions() == set()
            assert (
                "trilith:ReadStatus" in refused(await person.operate("GET", "/status"), 403, "AccessDenied")["message"]
            )


async def test_an_administrator_does_what_only_root_could() -> None:
    async with running_cluster(chunkds=1) as cluster:
        root = await root_of(cluster)
        admin, owner = (
            await root.add_user("admin", "ClusterAdministrator"),
            await root.add_user("o", "AdministratorAccess"),
        )
        assert (await admin.operate("POST", "/users", {"name": "ben"})).status == 201
        assert (await admin.operate("POST", "/targets", {"name": "t", "url": "http://127.0.0.1:1/"})).status == 201
        rule = {"id": "r", "target": "t", "events": ["s3:ObjectCreated:*"]}
        assert (await admin.operate("POST", "/notifications/default", rule)).status == 200
        assert (await admin.call("PUT", "/rest/buckets/default/quota", {"objects_max": 9})).status == 200
        refused(await owner.call("PUT", "/rest/buckets/default/quota", {"objects_max": 9}), 403, "AccessDenied")
        for caller in ("user=root", f"access_key={ACCESS}"):
            explained = await admin.operate("POST", f"/access/explain?{caller}&action=s3:ListBucket&resource=default")
            assert explained.json["reason"] == "allowed: the caller is the superuser"
        narrow = (await admin.operate("POST", "/users/admin/keys", {"buckets": ["default"], "rights": ["all"]})).json
        assert await (await Person(cluster).use(narrow["access_key"], narrow["secret_key"])).actions() == set()


async def test_a_right_that_is_revoked_while_the_body_arrives_has_no_effect() -> None:
    async with running_cluster(chunkds=1) as cluster:
        root = await root_of(cluster)
        admin = await root.add_user("admin", "ClusterAdministrator")

        async def app(scope, receive, send) -> None:
            async def late():
                await root.iam("DetachUserPolicy", UserName="admin", PolicyArn=f"{BUILT_IN}ClusterAdministrator")
                return await receive()

            await cluster.apps.operator(scope, late, send)

        refused(await cluster.call("POST", "/users", b'{"name": "ben"}', key=admin.key, app=app), 403, "AccessDenied")
        assert [user["name"] for user in (await root.operate("GET", "/users")).json["users"]] == ["admin"]


async def test_all_permissions_in_the_account_lead_to_none_of_an_administrator() -> None:
    everything, granting = f"{BUILT_IN}AdministratorAccess", f"{BUILT_IN}ClusterAdministrator"
    within = {"StringEquals": {"iam:PermissionsBoundary": everything}}
    async with running_cluster(chunkds=1) as cluster:
        root = await root_of(cluster)
        owner = await root.add_user("owner", "AdministratorAccess")
        await root.add_user("limited", "ClusterAdministrator", statement("Deny", "trilith:ManageUsers"))
        await root.add_user("bounded", "ClusterAdministrator")
        await root.done("PutUserPermissionsBoundary", UserName="bounded", PermissionsBoundary=everything)
        await root.done("CreateGroup", GroupName="admins")
        await root.done("AttachGroupPolicy", GroupName="admins", PolicyArn=granting)
        delegate = await owner.add_user("delegate", statement("Allow", "iam:AttachUserPolicy", Condition=within))
        await owner.done("CreateUser", UserName="puppet", PermissionsBoundary=everything)
        await delegate.done("AttachUserPolicy", UserName="puppet", PolicyArn=everything)
        own = policy(statement("Allow", "trilith:ReadStatus"))
        for person, action, given in (
            (owner, "AttachUserPolicy", {"UserName": "owner", "PolicyArn": granting}),
            (owner, "PutUserPolicy", {"UserName": "owner", "PolicyName": "more", "PolicyDocument": own}),
            (owner, "AddUserToGroup", {"UserName": "owner", "GroupName": "admins"}),
            (owner, "CreateAccessKey", {"UserName": "limited"}),
            (owner, "DeleteUserPolicy", {"UserName": "limited", "PolicyName": "p1"}),
            (owner, "DeleteUserPermissionsBoundary", {"UserName": "bounded"}),
            (owner, "PutUserPermissionsBoundary", {"UserName": "bounded", "PermissionsBoundary": granting}),
            (delegate, "AttachUserPolicy", {"UserName": "puppet", "PolicyArn": granting}),
        ):
            assert (
                "would grant permissions" in refused(await person.iam(action, **given), 403, "AccessDenied")["message"]
            )
        await owner.done("DeleteUserPermissionsBoundary", UserName="puppet")


async def test_manage_own_keys_reaches_no_other_user() -> None:
    async with running_cluster(chunkds=1) as cluster:
        root = await root_of(cluster)
        ann, bob = await root.add_user("ann", "ManageOwnKeys"), await root.add_user("bob")
        made = (await ann.done("CreateAccessKey"))["AccessKey"]["AccessKeyId"]
        assert len((await ann.done("ListAccessKeys"))["AccessKeyMetadata"]) == 2
        await ann.done("DeleteAccessKey", AccessKeyId=made)
        refused(await ann.iam("CreateAccessKey", UserName="bob"), 403, "AccessDenied")
        refused(await bob.iam("CreateAccessKey"), 403, "AccessDenied")


async def test_temporary_credentials_of_the_root_key_do_not_administer() -> None:
    async with running_cluster(chunkds=1) as cluster:
        sealer = cluster.apps.sealer
        token = seal_session(sealer, "ASIAROOT", Session("secret", 0, 2**40, ACCESS, sealer.keyed_hash(SECRET)))
        key = {"authorization": "Bearer ASIAROOT:secret", "x-amz-security-token": token}
        for app, path in ((cluster.apps.operator, "/status"), (cluster.apps.object, "/buckets")):
            assert (
                "role"
                in refused(await cluster.call("GET", path, key=key, app=app), 401, "InvalidCredentials")["message"]
            )


async def test_explaining_a_draft_policy_reveals_no_tags_to_a_read_only_administrator() -> None:
    on_tag = {"StringLike": {"s3:ExistingObjectTag/client": "a*"}}
    draft = statement("Allow", "s3:GetObject", Principal="*", Resource="arn:aws:s3:::default/*")
    path = "/access/explain?action=s3:GetObject&resource=default/k"
    async with running_cluster() as cluster:
        await cluster.put("/objects/k")
        root = await root_of(cluster)
        reader = await root.add_user("ann", "ClusterReadOnly")
        assert (await reader.operate("POST", path, {"Statement": draft})).json["allowed"]
        tagged = {"Statement": draft | {"Condition": on_tag}}
        refused(await reader.operate("POST", path, tagged), 403, "AccessDenied")
        assert not (await root.operate("POST", path, tagged)).json["allowed"]
