"""Users and groups (IAM: CreateUser, CreateGroup, AddUserToGroup, ...)."""

from collections.abc import Sequence
from functools import partial

from api.core.access.external import is_external_iam_name
from api.core.access.policies.document import Policy
from api.protocols.iam.entities import entity_xml
from api.protocols.iam.entities.aws_policies import store_built_in_policy
from api.protocols.iam.protocol.arns import (
    build_arn,
    check_entity_name,
    check_entity_path,
    new_entity_id,
    parse_policy_arn,
    validation_error,
)
from api.protocols.iam.protocol.authorization import Resource
from api.protocols.iam.protocol.permissions import permissions_gained_without_policies
from api.protocols.iam.protocol.request import IamRequest, Operations, define_operation, pagination_elements
from api.protocols.iam.protocol.responses import xml_member_list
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
from metaraft.protocol.iam.queries import EntityFound, GetEntity, ListEntities, ListEntityMembers

# ---- users


async def create_user(request: IamRequest) -> str:
    """Handle the IAM action CreateUser."""
    entity, path = request.entity_parameter("user"), check_entity_path(request.parameters.get("Path", "/"))
    await request.authorize_entity_creation(entity, path)
    boundary = await requested_permissions_boundary(request)
    user = User(
        entity.name, new_entity_id("user"), entity.name, "", account=request.account, path=path, tags=request.tags()
    )
    await request.commit(CreateUser(user))
    if boundary is not None:
        await request.commit(SetBoundary(entity, boundary))
    return group("User", await _read_user_xml(request, entity))


async def requested_permissions_boundary(request: IamRequest) -> Entity | None:
    """Return the permissions boundary requested for a new user or role, or None.

    A second command sets the boundary after the entity is created. This is safe because a new user or role has no
    permissions yet. Raises Refused (NoSuchEntity) if the policy does not exist.
    """
    if "PermissionsBoundary" not in request.parameters:
        return None
    policy = parse_policy_arn(request.parameters["PermissionsBoundary"], request.account)
    await store_built_in_policy(request, policy)
    await request.read(GetEntity(policy))
    return policy


async def _read_user_xml(request: IamRequest, entity: Entity) -> str:
    found = await request.read(GetEntity(entity))
    assert found.user is not None, "GetEntity for a user must return a user"
    return entity_xml.render_user(found.user, found.boundary)


async def get_user(request: IamRequest) -> str:
    """Handle the IAM action GetUser. Without `UserName`, it describes the caller."""
    if "UserName" in request.parameters:
        entity = request.entity_parameter("user")
    elif request.caller.kind == "root":
        number = request.caller.account_id
        return group("User", element("UserId", number) + element("Arn", f"arn:aws:iam::{number}:root"))
    else:
        entity = Entity("user", request.account, request.caller_user_name)
    await request.authorize(entity)
    return group("User", await _read_user_xml(request, entity))


async def list_entities(kind: EntityKind, request: IamRequest) -> str:
    """Handle the IAM actions ListUsers, ListGroups and ListRoles."""
    path = request.parameters.get("PathPrefix", "/")
    await request.authorize_arn()
    query = ListEntities(kind, request.account, path, request.marker, request.items_max)
    found = await request.read(query)
    items = [
        *map(entity_xml.render_user, found.users),
        *map(entity_xml.render_group, found.groups),
        *map(entity_xml.render_role, found.roles),
    ]
    return xml_member_list(f"{kind.capitalize()}s", items) + pagination_elements(found.next_after)


async def rename_entity(kind: EntityKind, request: IamRequest) -> None:
    """Handle the IAM actions UpdateUser and UpdateGroup, which change the name or the path."""
    entity, field = request.entity_parameter(kind), f"New{kind.capitalize()}Name"
    name, path = request.parameters.get(field), request.parameters.get("NewPath")
    if name is not None:
        check_entity_name(field, name, kind)
        if is_external_iam_name(name) or is_external_iam_name(entity.name):
            raise validation_error(
                "names of this form are reserved for LDAP and OpenID Connect users and groups, "
                "and cannot be used in a rename"
            )
    if path is not None:
        check_entity_path(path)

    async def renamed_resource() -> Resource:
        current = await request.read_resource(entity)
        folder, _, current_name = current.arn.rpartition("/")
        start = f"{folder}/" if path is None else build_arn(kind, request.account, path, "")
        return Resource(start + (name or current_name), current.facts)

    await request.authorize(entity)
    await request.authorize_resource(renamed_resource)
    await request.commit(RenameEntity(entity, name, path))


async def delete_entity(kind: EntityKind, request: IamRequest) -> None:
    """Handle the IAM actions DeleteUser, DeleteGroup, DeleteRole and DeleteInstanceProfile."""
    entity = request.entity_parameter(kind)
    await request.authorize(entity)
    await request.commit(DeleteEntity(entity))


async def delete_user_with_keys(request: IamRequest) -> None:
    """Delete a user together with the user's access keys, policies and group memberships."""
    entity = request.entity_parameter("user")

    async def find_resource() -> Resource:
        # Verifies the user's account, which RemoveUser does not check.
        await request.read_for_authorization(GetEntity(entity))
        return await request.read_resource(entity)

    await request.authorize_resource(find_resource)
    await request.authorize_resource(find_resource, "DeleteAccessKey")
    await request.commit(RemoveUser(entity.name))


# ---- groups


async def create_group(request: IamRequest) -> str:
    """Handle the IAM action CreateGroup."""
    entity, path = request.entity_parameter("group"), check_entity_path(request.parameters.get("Path", "/"))
    await request.authorize_arn(build_arn("group", request.account, path, entity.name))
    await request.commit(CreateGroup(Group(new_entity_id("group"), request.account, entity.name, path)))
    return group("Group", await _read_group_xml(request, entity))


async def _read_group_xml(request: IamRequest, entity: Entity) -> str:
    found = await request.read(GetEntity(entity))
    assert found.group is not None, "GetEntity for a group must return a group"
    return entity_xml.render_group(found.group)


async def get_group(request: IamRequest) -> str:
    """Handle the IAM action GetGroup, which returns the group and its users."""
    entity = request.entity_parameter("group")
    await request.authorize(entity)
    found = await request.read(ListEntityMembers(entity, after=request.marker, limit=request.items_max))
    users = xml_member_list("Users", [entity_xml.render_user(user) for user in found.users])
    return group("Group", await _read_group_xml(request, entity)) + users + pagination_elements(found.next_after)


async def set_group_membership(request: IamRequest, *, member: bool) -> None:
    """Handle the IAM actions AddUserToGroup and RemoveUserFromGroup."""
    entity, user = request.entity_parameter("group"), request.entity_parameter("user")

    async def granted_policies(_found: EntityFound) -> Sequence[Policy]:
        policies = await request.services.authorizer.read_entity_policies(entity, request.call)
        return policies if member else permissions_gained_without_policies(*policies)

    await request.authorize(entity, granted_policies)
    await request.commit(SetMembership(request.account, entity.name, user.name, member))


async def list_groups_for_user(request: IamRequest) -> str:
    """Handle the IAM action ListGroupsForUser."""
    entity = request.entity_parameter("user")
    await request.authorize(entity)
    found = await request.read(GetEntity(entity))
    groups, end = request.paginate(found.groups, lambda group: group.name)
    return xml_member_list("Groups", [entity_xml.render_group(group) for group in groups]) + end


_PAGE_PARAMETERS = "Marker MaxItems"

OPERATIONS: Operations = {
    "CreateUser": define_operation(create_user, "UserName Path PermissionsBoundary Tags"),
    "GetUser": define_operation(get_user, "UserName"),
    "ListUsers": define_operation(partial(list_entities, "user"), f"PathPrefix {_PAGE_PARAMETERS}"),
    "UpdateUser": define_operation(partial(rename_entity, "user"), "UserName NewUserName NewPath"),
    "DeleteUser": define_operation(partial(delete_entity, "user"), "UserName"),
    "CreateGroup": define_operation(create_group, "GroupName Path"),
    "GetGroup": define_operation(get_group, f"GroupName {_PAGE_PARAMETERS}"),
    "ListGroups": define_operation(partial(list_entities, "group"), f"PathPrefix {_PAGE_PARAMETERS}"),
    "UpdateGroup": define_operation(partial(rename_entity, "group"), "GroupName NewGroupName NewPath"),
    "DeleteGroup": define_operation(partial(delete_entity, "group"), "GroupName"),
    "AddUserToGroup": define_operation(partial(set_group_membership, member=True), "GroupName UserName"),
    "RemoveUserFromGroup": define_operation(partial(set_group_membership, member=False), "GroupName UserName"),
    "ListGroupsForUser": define_operation(list_groups_for_user, f"UserName {_PAGE_PARAMETERS}"),
}
