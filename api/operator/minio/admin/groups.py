"""`mc admin group`. As in MinIO, the members of a disabled group may do nothing; an inline policy denies all
actions."""

import msgspec

from api.core.access.permissions import DISABLED_GROUP, DISABLING_POLICY
from api.operator.minio.admin.policies import policy_names, set_policy_attached
from api.operator.minio.admin.request import AdminRequest, Route, Routes
from api.protocols.iam.entities.identity_policies import delete_inline_policy, put_inline_policy
from api.protocols.iam.entities.users import create_group, delete_entity, set_group_membership
from cluster.errors import Refused


class _MembershipChange(msgspec.Struct, rename="camel"):
    group: str
    members: list[str] | None = None
    is_remove: bool = False


async def _update_group_members(admin: AdminRequest) -> None:
    """Add users to a group, creating the group if necessary, or remove users from it. Removing no users deletes the
    group."""
    change = admin.decode_body(_MembershipChange)
    name, adds = change.group, not change.is_remove
    if not adds:
        admin.add_minio_action("admin:RemoveUserFromGroup")
    users = [await admin.require_entity("user", user) for user in dict.fromkeys(change.members or ())]
    if not adds and not users:
        await _delete_group(admin, name)
        return
    changed = [one.entity.name for one in users if adds or any(group.name == name for group in one.groups)]
    if adds and await admin.find_entity("group", name) is None:
        await create_group(admin.iam_request("CreateGroup", GroupName=name))
    elif not changed:
        await admin.get_authorized_entity("group", name)
    for user in changed:
        action = "AddUserToGroup" if adds else "RemoveUserFromGroup"
        await set_group_membership(admin.iam_request(action, GroupName=name, UserName=user), member=adds)


async def _delete_group(admin: AdminRequest, name: str) -> None:
    group = admin.entity("group", name)
    await admin.iam_request("DeleteGroup").authorize(group)
    found = await admin.require_entity("group", name)
    if await admin.list_entity_members(group):
        raise Refused("GroupNotEmpty", f"the group {name!r} has users; remove them first")
    for policy in found.attached:
        await set_policy_attached(admin, group, policy, attached=False)
    for inline in found.inline:
        await delete_inline_policy("group", admin.iam_request("DeleteGroupPolicy", GroupName=name, PolicyName=inline))
    await delete_entity("group", admin.iam_request("DeleteGroup", GroupName=name))


async def _set_group_status(admin: AdminRequest) -> None:
    name = admin.required_parameter("group")
    found, which = await admin.require_entity("group", name), {"GroupName": name, "PolicyName": DISABLED_GROUP}
    if not admin.is_status_enabled():
        admin.add_minio_action("admin:DisableGroup")
        await put_inline_policy("group", admin.iam_request("PutGroupPolicy", PolicyDocument=DISABLING_POLICY, **which))
    elif DISABLED_GROUP in found.inline:
        await delete_inline_policy("group", admin.iam_request("DeleteGroupPolicy", **which))
    else:
        await admin.get_authorized_entity("group", name)


async def _get_group_info(admin: AdminRequest) -> object:
    name = admin.required_parameter("group")
    found = await admin.get_authorized_entity("group", name, "ListAttachedGroupPolicies")
    members = sorted(user.name for user in await admin.list_entity_members(admin.entity("group", name)))
    status = "disabled" if DISABLED_GROUP in found.inline else "enabled"
    return {"name": name, "status": status, "members": members, "policy": ",".join(policy_names(found))}


async def _list_groups(admin: AdminRequest) -> object:
    await admin.authorize_on_all_entities("ListGroups")
    return [group.name for group in await admin.list_entities("group")]


ROUTES: Routes = {
    "PUT update-group-members": Route(_update_group_members),
    "PUT set-group-status": Route(_set_group_status),
    "GET group": Route(_get_group_info),
    "GET groups": Route(_list_groups),
}
