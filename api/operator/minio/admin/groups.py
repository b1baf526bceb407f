"""`mc admin group`. As in MinIO, the members of a disabled group may do nothing; an inline policy denies all
actions."""

import msgspec

from api.core.access.permissions import DISABLED_GROUP, DISABLING_POLICY
from api.operator.minio.admin.policies import policy_names, set_attached
from api.operator.minio.admin.request import AdminRequest, Route, Routes
from api.protocols.iam.entities.identity_policies import delete_inline, put_inline
from api.protocols.iam.entities.users import create_group, delete, set_membership
from cluster.errors import Refused


class _Members(msgspec.Struct, rename="camel"):
    group: str
    members: list[str] | None = None
    is_remove: bool = False


async def _update(admin: AdminRequest) -> None:
    """Add users to a group, creating the group if necessary, or remove users from it. Removing no users deletes the
    group."""
    change = admin.json(_Members)
    name, adds = change.group, not change.is_remove
    if not adds:
        admin.count_as("admin:RemoveUserFromGroup")
    users = [await admin.existing("user", user) for user in dict.fromkeys(change.members or ())]
    if not adds and not users:
        await _remove(admin, name)
        return
    changed = [one.entity.name for one in users if adds or any(group.name == name for group in one.groups)]
    if adds and await admin.find("group", name) is None:
        await create_group(admin.iam("CreateGroup", GroupName=name))
    elif not changed:
        await admin.get("group", name)
    for user in changed:
        action = "AddUserToGroup" if adds else "RemoveUserFromGroup"
        await set_membership(admin.iam(action, GroupName=name, UserName=user), member=adds)


async def _remove(admin: AdminRequest, name: str) -> None:
    group = admin.entity("group", name)
    await admin.iam("DeleteGroup").authorize(group)
    found = await admin.existing("group", name)
    if await admin.members(group):
        raise Refused("GroupNotEmpty", f"the group {name!r} has users; remove them first")
    for policy in found.attached:
        await set_attached(admin, group, policy, attached=False)
    for inline in found.inline:
        await delete_inline("group", admin.iam("DeleteGroupPolicy", GroupName=name, PolicyName=inline))
    await delete("group", admin.iam("DeleteGroup", GroupName=name))


async def _set_status(admin: AdminRequest) -> None:
    name = admin.text("group")
    found, which = await admin.existing("group", name), {"GroupName": name, "PolicyName": DISABLED_GROUP}
    if not admin.enables():
        admin.count_as("admin:DisableGroup")
        await put_inline("group", admin.iam("PutGroupPolicy", PolicyDocument=DISABLING_POLICY, **which))
    elif DISABLED_GROUP in found.inline:
        await delete_inline("group", admin.iam("DeleteGroupPolicy", **which))
    else:
        await admin.get("group", name)


async def _info(admin: AdminRequest) -> object:
    name = admin.text("group")
    found = await admin.get("group", name, "ListAttachedGroupPolicies")
    members = sorted(user.name for user in await admin.members(admin.entity("group", name)))
    status = "disabled" if DISABLED_GROUP in found.inline else "enabled"
    return {"name": name, "status": status, "members": members, "policy": ",".join(policy_names(found))}


async def _list(admin: AdminRequest) -> object:
    await admin.require_for_all("ListGroups")
    return [group.name for group in await admin.entities("group")]


ROUTES: Routes = {
    "PUT update-group-members": Route(_update),
    "PUT set-group-status": Route(_set_status),
    "GET group": Route(_info),
    "GET groups": Route(_list),
}
