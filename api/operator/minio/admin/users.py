"""`mc admin user`. A MinIO user is an IAM user with an access key of the same name.

Disabling a user deactivates that key, and adds an inline policy that denies all actions to the user's other keys.
"""

from typing import Literal

import msgspec

from api.core.access.permissions import DISABLED, DISABLING_POLICY
from api.core.access.policies.minio import ROOT_KEYS_PATH
from api.operator.minio.admin.access_keys import encrypt_secret_if_changed, find_access_key, prepare_new_access_key
from api.operator.minio.admin.policies import policy_names
from api.operator.minio.admin.request import AdminRequest, Route, Routes
from api.protocols.iam.entities.access_keys import add_key, change_key
from api.protocols.iam.entities.identity_policies import delete_inline_policy, put_inline_policy
from api.protocols.iam.entities.users import create_user, delete_user_with_keys
from cluster.identity import Credentials
from metaraft.protocol.iam.commands import ChangeAccessKey
from metaraft.protocol.iam.model import AccessKey
from metaraft.protocol.iam.queries import EntityFound

_USER_DETAIL_ACTIONS = ("ListAttachedUserPolicies", "ListGroupsForUser")


class _NewUser(msgspec.Struct, rename="camel"):
    secret_key: str
    status: Literal["enabled", "disabled", "on", "off"] = "enabled"


async def _add_user(admin: AdminRequest) -> None:
    """Create a user, or replace the secret key and the status of an existing user."""
    name, new = admin.required_parameter("accessKey"), admin.decode_body(_NewUser)
    owner, active = admin.entity("user", name), new.status in ("enabled", "on")
    if not active:  # check that the caller may add the deny-all policy before deactivating the key
        await admin.iam_request("PutUserPolicy").authorize(owner)
    if (key := await _find_key_named_like_user(admin, name)) is not None:
        change = ChangeAccessKey(name, active, sealed_secret=encrypt_secret_if_changed(admin, key, new.secret_key))
        await change_key(admin.iam_request("CreateAccessKey"), owner, change)
    else:
        key = await prepare_new_access_key(admin, name, Credentials(name, new.secret_key))
        if await admin.find_entity("user", name) is None:
            await create_user(admin.iam_request("CreateUser", UserName=name))
        await add_key(admin.iam_request("CreateAccessKey"), owner, msgspec.structs.replace(key, active=active))
    await _set_disabling_policy(admin, name, denies=not active)


async def _set_user_status(admin: AdminRequest) -> None:
    name, active = admin.required_parameter("accessKey"), admin.is_status_enabled()
    if not active:
        admin.add_minio_action("admin:DisableUser")
    await _set_disabling_policy(admin, name, denies=not active)
    if await _find_key_named_like_user(admin, name) is None:
        await admin.get_authorized_entity("user", name)
    else:
        await change_key(
            admin.iam_request("UpdateAccessKey"), admin.entity("user", name), ChangeAccessKey(name, active)
        )


async def _set_disabling_policy(admin: AdminRequest, name: str, *, denies: bool) -> None:
    found = await admin.require_entity("user", name)
    if denies:
        await put_inline_policy(
            "user",
            admin.iam_request("PutUserPolicy", UserName=name, PolicyName=DISABLED, PolicyDocument=DISABLING_POLICY),
        )
    elif DISABLED in found.inline:
        await delete_inline_policy("user", admin.iam_request("DeleteUserPolicy", UserName=name, PolicyName=DISABLED))


async def _remove_user(admin: AdminRequest) -> None:
    found = await admin.require_entity("user", admin.required_parameter("accessKey"))
    await delete_user_with_keys(admin.iam_request("DeleteUser", UserName=found.entity.name))


async def _get_user_info(admin: AdminRequest) -> object:
    return await _describe_user(
        admin, await admin.get_authorized_entity("user", admin.required_parameter("accessKey"), *_USER_DETAIL_ACTIONS)
    )


async def _list_users(admin: AdminRequest) -> object:
    await admin.authorize_on_all_entities("ListUsers", *_USER_DETAIL_ACTIONS)
    return {
        user.name: await _describe_user(admin, found)
        for user in await admin.list_entities("user")
        if user.path != ROOT_KEYS_PATH and (found := await admin.find_entity("user", user.name))
    }


async def _describe_user(admin: AdminRequest, found: EntityFound) -> object:
    key = await _find_key_named_like_user(admin, found.entity.name)
    return {
        "status": "disabled" if DISABLED in found.inline or (key and not key.active) else "enabled",
        "policyName": ",".join(policy_names(found)),
        "memberOf": sorted(group.name for group in found.groups),
    }


async def _find_key_named_like_user(admin: AdminRequest, name: str) -> AccessKey | None:
    found = await find_access_key(admin, name)
    is_own = (
        found
        and (found.user.account, found.user.name) == (admin.root_account, name)
        and found.user.path != ROOT_KEYS_PATH
    )
    return found.key if found and is_own else None


ROUTES: Routes = {
    "PUT add-user": Route(_add_user, decrypts=True),
    "PUT set-user-status": Route(_set_user_status),
    "DELETE remove-user": Route(_remove_user),
    "GET user-info": Route(_get_user_info),
    "GET list-users": Route(_list_users, encrypts=True),
}
