"""`mc admin user`. A MinIO user is an IAM user with an access key of the same name.

Disabling a user deactivates that key, and adds an inline policy that denies all actions to the user's other keys.
"""

from typing import Literal

import msgspec

from api.core.access.permissions import DISABLED, DISABLING_POLICY
from api.core.access.policies.minio import OF_ROOT
from api.operator.minio.admin.access_keys import find_key, new_key, new_secret
from api.operator.minio.admin.policies import policy_names
from api.operator.minio.admin.request import AdminRequest, Route, Routes
from api.protocols.iam.entities.access_keys import add_key, change_key
from api.protocols.iam.entities.identity_policies import delete_inline, put_inline
from api.protocols.iam.entities.users import create_user, delete_user_with_keys
from cluster.identity import Credentials
from metaraft.protocol.iam.commands import ChangeAccessKey
from metaraft.protocol.iam.model import AccessKey
from metaraft.protocol.iam.queries import EntityFound

_DETAILS = ("ListAttachedUserPolicies", "ListGroupsForUser")


class _NewUser(msgspec.Struct, rename="camel"):
    secret_key: str
    status: Literal["enabled", "disabled", "on", "off"] = "enabled"


async def _add(admin: AdminRequest) -> None:
    """Create a user, or replace the secret key and the status of an existing user."""
    name, new = admin.text("accessKey"), admin.json(_NewUser)
    owner, active = admin.entity("user", name), new.status in ("enabled", "on")
    if not active:  # authorize the deny policy before deactivating the key
        await admin.iam("PutUserPolicy").authorize(owner)
    if (key := await _own_key(admin, name)) is not None:
        change = ChangeAccessKey(name, active, sealed_secret=new_secret(admin, key, new.secret_key))
        await change_key(admin.iam("CreateAccessKey"), owner, change)
    else:
        key = await new_key(admin, name, Credentials(name, new.secret_key))
        if await admin.find("user", name) is None:
            await create_user(admin.iam("CreateUser", UserName=name))
        await add_key(admin.iam("CreateAccessKey"), owner, msgspec.structs.replace(key, active=active))
    await _set_denial(admin, name, denies=not active)


async def _set_status(admin: AdminRequest) -> None:
    name, active = admin.text("accessKey"), admin.enables()
    if not active:
        admin.count_as("admin:DisableUser")
    await _set_denial(admin, name, denies=not active)
    if await _own_key(admin, name) is None:
        await admin.get("user", name)
    else:
        await change_key(admin.iam("UpdateAccessKey"), admin.entity("user", name), ChangeAccessKey(name, active))


async def _set_denial(admin: AdminRequest, name: str, *, denies: bool) -> None:
    found = await admin.existing("user", name)
    if denies:
        await put_inline(
            "user", admin.iam("PutUserPolicy", UserName=name, PolicyName=DISABLED, PolicyDocument=DISABLING_POLICY)
        )
    elif DISABLED in found.inline:
        await delete_inline("user", admin.iam("DeleteUserPolicy", UserName=name, PolicyName=DISABLED))


async def _remove(admin: AdminRequest) -> None:
    found = await admin.existing("user", admin.text("accessKey"))
    await delete_user_with_keys(admin.iam("DeleteUser", UserName=found.entity.name))


async def _info(admin: AdminRequest) -> object:
    return await _described(admin, await admin.get("user", admin.text("accessKey"), *_DETAILS))


async def _list(admin: AdminRequest) -> object:
    await admin.require_for_all("ListUsers", *_DETAILS)
    return {
        user.name: await _described(admin, found)
        for user in await admin.entities("user")
        if user.path != OF_ROOT and (found := await admin.find("user", user.name))
    }


async def _described(admin: AdminRequest, found: EntityFound) -> object:
    key = await _own_key(admin, found.entity.name)
    return {
        "status": "disabled" if DISABLED in found.inline or (key and not key.active) else "enabled",
        "policyName": ",".join(policy_names(found)),
        "memberOf": sorted(group.name for group in found.groups),
    }


async def _own_key(admin: AdminRequest, name: str) -> AccessKey | None:
    found = await find_key(admin, name)
    is_own = found and (found.user.account, found.user.name) == (admin.root, name) and found.user.path != OF_ROOT
    return found.key if found and is_own else None


ROUTES: Routes = {
    "PUT add-user": Route(_add, decrypts=True),
    "PUT set-user-status": Route(_set_status),
    "DELETE remove-user": Route(_remove),
    "GET user-info": Route(_info),
    "GET list-users": Route(_list, encrypts=True),
}
