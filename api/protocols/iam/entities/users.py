"""Users and groups (IAM: CreateUser, CreateGroup, AddUserToGroup, ...)."""

from collections.abc import Sequence
from functools import partial

from api.core.access.external import is_stand_in
from api.core.access.policies.document import Policy
from api.protocols.iam.entities import shown
from api.protocols.iam.entities.aws_policies import store_aws_policy
from api.protocols.iam.protocol.arns import arn, check_name, check_path, invalid, new_id, parse_policy_arn
from api.protocols.iam.protocol.authorization import Resource
from api.protocols.iam.protocol.permissions import freed_by
from api.protocols.iam.protocol.request import IamRequest, Operations, more, operation
from api.protocols.iam.protocol.responses import members
from api.protocols.s3.protocol.xml import element, group
from metaraft.protocol.iam.commands import (
    CreateGroup,
    CreateUser,
    DeleteEntity,
    RemoveUser,
    RenameEntity,
    SetBoundary,
    SetMembership,
)
from metaraft.protocol.iam.model import Entity, EntityKind, Group, User
from metaraft.protocol.iam.queries import EntityFound, GetEntity, ListEntities, ListMembers

# ---- users


async def create_user(request: IamRequest) -> str:
    """Handle the IAM action CreateUser."""
    entity, path = request.entity("user"), check_path(request.given.get("Path", "/"))
    await request.authorize_new(entity, path)
    boundary = await first_boundary(request)
    user = User(entity.name, new_id("user"), entity.name, "", account=request.account, path=path, tags=request.tags())
    await request.commit(CreateUser(user))
    if boundary is not None:
        await request.commit(SetBoundary(entity, boundary))
    return group("User", await _user(request, entity))


async def first_boundary(request: IamRequest) -> Entity | None:
    """Return the permissions boundary requested for a new user or role, or None.

    A second command sets the boundary after the entity is created. This is safe because a new user or role has no
    permissions yet. Raises Refused (NoSuchEntity) if the policy does not exist.
    """
    if "PermissionsBoundary" not in request.given:
        return None
    policy = parse_policy_arn(request.given["PermissionsBoundary"], request.account)
    await store_aws_policy(request, policy)
    await request.read(GetEntity(policy))
    return policy


async def _user(request: IamRequest, entity: Entity) -> str:
    found = await request.read(GetEntity(entity))
    assert found.user is not None, "GetEntity for a user must return a user"
    return shown.user(found.user, found.boundary)


async def get_user(request: IamRequest) -> str:
    """Handle the IAM action GetUser. Without `UserName`, it describes the caller."""
    if "UserName" in request.given:
        entity = request.entity("user")
    elif request.caller.kind == "root":
        number = request.caller.account_id
        return group("User", element("UserId", number) + element("Arn", f"arn:aws:iam::{number}:root"))
    else:
        entity = Entity("user", request.account, request.own_name)
    await request.authorize(entity)
    return group("User", await _user(request, entity))


async def list_entities(kind: EntityKind, request: IamRequest) -> str:
    """Handle the IAM actions ListUsers, ListGroups and ListRoles."""
    path = request.given.get("PathPrefix", "/")
    await request.authorize_arn()
    query = ListEntities(kind, request.account, path, request.marker, request.items_max)
    found = await request.read(query)
    items = [*map(shown.user, found.users), *map(shown.group_, found.groups), *map(shown.role, found.roles)]
    return members(f"{kind.capitalize()}s", items) + more(found.next_after)


async def rename(kind: EntityKind, request: IamRequest) -> None:
    """Handle the IAM actions UpdateUser and UpdateGroup, which change the name or the path."""
    entity, field = request.entity(kind), f"New{kind.capitalize()}Name"
    name, path = request.given.get(field), request.given.get("NewPath")
    if name is not None:
        check_name(field, name, kind)
        if is_stand_in(name) or is_stand_in(entity.name):
            raise invalid(
                "names of this form are reserved for LDAP and OpenID Connect users and groups, "
                "and cannot be used in a rename"
            )
    if path is not None:
        check_path(path)

    async def renamed() -> Resource:
        present = await request.resource(entity)
        folder, _, present_name = present.arn.rpartition("/")
        start = f"{folder}/" if path is None else arn(kind, request.account, path, "")
        return Resource(start + (name or present_name), present.facts)

    await request.authorize(entity)
    await request.decide(renamed)
    await request.commit(RenameEntity(entity, name, path))


async def delete(kind: EntityKind, request: IamRequest) -> None:
    """Handle the IAM actions DeleteUser, DeleteGroup, DeleteRole and DeleteInstanceProfile."""
    entity = request.entity(kind)
    await request.authorize(entity)
    await request.commit(DeleteEntity(entity))


async def delete_user_with_keys(request: IamRequest) -> None:
    """Delete a user together with the user's access keys, policies and group memberships."""
    entity = request.entity("user")

    async def find() -> Resource:
        await request.peek(GetEntity(entity))  # checks the account, which RemoveUser does not
        return await request.resource(entity)

    await request.decide(find)
    await request.decide(find, "DeleteAccessKey")
    await request.commit(RemoveUser(entity.name))


# ---- groups


async def create_group(request: IamRequest) -> str:
    """Handle the IAM action CreateGroup."""
    entity, path = request.entity("group"), check_path(request.given.get("Path", "/"))
    await request.authorize_arn(arn("group", request.account, path, entity.name))
    await request.commit(CreateGroup(Group(new_id("group"), request.account, entity.name, path)))
    return group("Group", await _group(request, entity))


async def _group(request: IamRequest, entity: Entity) -> str:
    found = await request.read(GetEntity(entity))
    assert found.group is not None, "GetEntity for a group must return a group"
    return shown.group_(found.group)


async def get_group(request: IamRequest) -> str:
    """Handle the IAM action GetGroup, which returns the group and its users."""
    entity = request.entity("group")
    await request.authorize(entity)
    found = await request.read(ListMembers(entity, after=request.marker, limit=request.items_max))
    users = members("Users", [shown.user(user) for user in found.users])
    return group("Group", await _group(request, entity)) + users + more(found.next_after)


async def set_membership(request: IamRequest, *, member: bool) -> None:
    """Handle the IAM actions AddUserToGroup and RemoveUserFromGroup."""
    entity, user = request.entity("group"), request.entity("user")

    async def given(_found: EntityFound) -> Sequence[Policy]:
        policies = await request.services.gate.policies_of(entity, request.call)
        return policies if member else freed_by(*policies)

    await request.authorize(entity, given)
    await request.commit(SetMembership(request.account, entity.name, user.name, member))


async def list_groups_for_user(request: IamRequest) -> str:
    """Handle the IAM action ListGroupsForUser."""
    entity = request.entity("user")
    await request.authorize(entity)
    found = await request.read(GetEntity(entity))
    groups, end = request.page(found.groups, lambda group: group.name)
    return members("Groups", [shown.group_(group) for group in groups]) + end


_PAGE = "Marker MaxItems"

OPERATIONS: Operations = {
    "CreateUser": operation(create_user, "UserName Path PermissionsBoundary Tags"),
    "GetUser": operation(get_user, "UserName"),
    "ListUsers": operation(partial(list_entities, "user"), f"PathPrefix {_PAGE}"),
    "UpdateUser": operation(partial(rename, "user"), "UserName NewUserName NewPath"),
    "DeleteUser": operation(partial(delete, "user"), "UserName"),
    "CreateGroup": operation(create_group, "GroupName Path"),
    "GetGroup": operation(get_group, f"GroupName {_PAGE}"),
    "ListGroups": operation(partial(list_entities, "group"), f"PathPrefix {_PAGE}"),
    "UpdateGroup": operation(partial(rename, "group"), "GroupName NewGroupName NewPath"),
    "DeleteGroup": operation(partial(delete, "group"), "GroupName"),
    "AddUserToGroup": operation(partial(set_membership, member=True), "GroupName UserName"),
    "RemoveUserFromGroup": operation(partial(set_membership, member=False), "GroupName UserName"),
    "ListGroupsForUser": operation(list_groups_for_user, f"UserName {_PAGE}"),
}
