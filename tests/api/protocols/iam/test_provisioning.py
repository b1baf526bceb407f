"""What provisioning tools call besides users, roles and policies: instance profiles, providers, absent things."""

import botocore.session
import pytest

from api.protocols.iam.entities import unsupported
from cluster.oidc import OidcConfig
from metaraft.check.iam import find_iam_errors
from tests.api.protocols.iam.local_iam import LocalIam
from tests.api.protocols.iam.sdk import document, running_sdk, trust

EC2 = trust("ec2.amazonaws.com", kind="Service")


async def test_absent_things_have_empty_lists_and_are_not_found():
    model = botocore.session.get_session().get_service_model("iam")
    iam = LocalIam()
    nobody = await iam.user("ann")
    for action in unsupported.OPERATIONS:
        described = model.operation_model(action)
        given = dict.fromkeys(described.input_shape.members if described.input_shape else (), "ann")
        answer = await iam(action, **given)
        if action.startswith("List") and not action.endswith("Tags"):
            (name,) = described.output_shape.members.keys() - {"IsTruncated", "Marker"}
            assert answer.tree.find(f"{action}Result").find(name).children == [], action
        else:
            assert (answer.status, answer.code) == (404, "NoSuchEntity"), action
        assert (await iam(action, nobody, **given)).code == "AccessDenied", action
    assert (await iam("ListMFADevices", UserName="bob")).code == "NoSuchEntity"


async def test_the_configured_issuers_are_providers_that_cannot_be_changed():
    url = "https://login.example.com/realm"
    iam = LocalIam((OidcConfig(issuer=url, jwks_url=f"{url}/keys", audiences=("a&b",)),))
    number = (await iam("GetCallerIdentity")).value("GetCallerIdentityResult", "Account")
    arn = f"arn:aws:iam::{number}:oidc-provider/login.example.com/realm"
    listed = await iam.done("ListOpenIDConnectProviders")
    assert listed.value("ListOpenIDConnectProvidersResult", "OpenIDConnectProviderList", "member", "Arn") == arn
    ann = await iam.user("ann", document("iam:GetOpenIDConnectProvider", resource=arn))
    found = await iam.done("GetOpenIDConnectProvider", ann, OpenIDConnectProviderArn=arn)
    assert found.value("GetOpenIDConnectProviderResult", "Url") == "login.example.com/realm"
    assert found.value("GetOpenIDConnectProviderResult", "ClientIDList", "member") == "a&b"
    assert (await iam("ListOpenIDConnectProviders", ann)).code == "AccessDenied"
    assert (await iam("GetOpenIDConnectProvider", ann, OpenIDConnectProviderArn=f"{arn}2")).code == "AccessDenied"
    for action in ("GetOpenIDConnectProvider", "DeleteOpenIDConnectProvider"):
        for other in (f"{arn}2", arn.replace(number, "111122223333")):
            assert (await iam(action, OpenIDConnectProviderArn=other)).code == "NoSuchEntity"
    assert (await iam("DeleteOpenIDConnectProvider", OpenIDConnectProviderArn=arn)).code == "NotImplemented"
    assert (await iam("CreateOpenIDConnectProvider", Url=url)).code == "EntityAlreadyExists"
    assert (await iam("CreateOpenIDConnectProvider", Url=f"{url}2")).code == "NotImplemented"


async def test_an_instance_profile_has_one_role_and_is_read_back():
    async with running_sdk() as sdk:
        iam, name = sdk.client("iam"), {"InstanceProfileName": "web"}
        await iam.refused("NoSuchEntity", "get_instance_profile", 404, **name)
        role = (await iam.create_role(RoleName="web", AssumeRolePolicyDocument=EC2))["Role"]
        await iam.create_role(RoleName="other", AssumeRolePolicyDocument=EC2)
        tags = [{"Key": "team", "Value": "blue"}]
        made = (await iam.create_instance_profile(**name, Path="/apps/", Tags=tags))["InstanceProfile"]
        assert made["Arn"] == role["Arn"].replace(":role/", ":instance-profile/apps/")
        assert (made["Roles"], made["Tags"]) == ([], tags)
        await iam.add_role_to_instance_profile(**name, RoleName="WEB")
        await iam.refused("LimitExceeded", "add_role_to_instance_profile", **name, RoleName="other")
        assert (await iam.get_instance_profile(**name))["InstanceProfile"] == made | {"Roles": [role]}
        del made["Tags"]
        for found in (await iam.list_instance_profiles(), await iam.list_instance_profiles_for_role(RoleName="web")):
            assert found["InstanceProfiles"] == [made | {"Roles": [role]}]
        assert (await iam.list_instance_profiles_for_role(RoleName="other"))["InstanceProfiles"] == []
        await iam.refused("DeleteConflict", "delete_role", RoleName="web")
        await iam.refused("DeleteConflict", "delete_instance_profile", **name)
        await iam.refused("NoSuchEntity", "remove_role_from_instance_profile", **name, RoleName="other")
        await iam.remove_role_from_instance_profile(**name, RoleName="web")
        await iam.delete_role(RoleName="web")
        await iam.delete_instance_profile(**name)
        assert (await iam.list_instance_profiles())["InstanceProfiles"] == []


@pytest.mark.parametrize(("passed", "code"), [("web", ""), ("other", "AccessDenied")])
async def test_adding_a_role_to_a_profile_needs_the_right_to_pass_it(passed, code):
    iam = LocalIam()
    await iam.done("CreateRole", RoleName="web", AssumeRolePolicyDocument=EC2)
    ann = await iam.user(
        "ann",
        document("iam:*InstanceProfile", resource="arn:aws:iam::*:instance-profile/web"),
        document("iam:PassRole", resource=f"arn:aws:iam::*:role/{passed}"),
    )
    assert (await iam("CreateInstanceProfile", ann, InstanceProfileName="other")).code == "AccessDenied"
    await iam.done("CreateInstanceProfile", ann, InstanceProfileName="web")
    assert (await iam("AddRoleToInstanceProfile", ann, InstanceProfileName="web", RoleName="web")).code == code
    assert list(find_iam_errors(iam.meta.state.rows)) == []
