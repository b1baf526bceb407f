"""Roles (IAM: CreateRole, UpdateAssumeRolePolicy, ...)."""

from collections.abc import Sequence
from functools import partial

import msgspec

from api.core.access.identities import encode_stored_policy
from api.core.access.policies.document import Policy
from api.core.operations.permissions.accounts import Accounts
from api.protocols.iam.entities import entity_xml
from api.protocols.iam.entities.users import delete_entity, list_entities, requested_permissions_boundary
from api.protocols.iam.protocol.arns import check_entity_path, new_entity_id
from api.protocols.iam.protocol.request import IamRequest, Operations, define_operation
from api.protocols.s3.protocol.xml import group
from metaraft.protocol.iam.commands import ChangeRole, CreateRole, SetBoundary
from metaraft.protocol.iam.model import SESSION_S_MAX, SESSION_S_MIN, Entity, Role
from metaraft.protocol.iam.queries import EntityFound, GetEntity


async def create_role(request: IamRequest) -> str:
    """Handle the IAM action CreateRole."""
    entity, path = request.entity_parameter("role"), check_entity_path(request.parameters.get("Path", "/"))
    policy = request.policy_parameter("AssumeRolePolicyDocument", "trust")
    role = Role(
        new_entity_id("role"),
        request.account,
        entity.name,
        policy.text,
        path,
        request.parameters.get("Description", ""),
        _parse_max_session_duration(request) or SESSION_S_MIN,
        tags=request.tags(),
    )
    await request.authorize_entity_creation(entity, path)
    boundary = await requested_permissions_boundary(request)
    await request.commit(
        CreateRole(msgspec.structs.replace(role, trust_policy=await _resolve_trust_policy_principals(request, policy)))
    )
    if boundary is not None:
        await request.commit(SetBoundary(entity, boundary))
    return group("Role", await _read_role_xml(request, entity))


async def _resolve_trust_policy_principals(request: IamRequest, policy: Policy) -> str:
    """Return a role's trust policy in its stored form, in which each principal name is tied to the user or role that
    currently has that name.

    Authorize the request first, because an error from this function reveals which principals exist.
    """
    bound = await Accounts(request.services.meta, request.services.keyring.root).bind_policy_to_principal_ids(
        policy, request.call
    )
    return encode_stored_policy(bound.text, bound.incarnations)


def _parse_max_session_duration(request: IamRequest) -> int | None:
    return request.int_parameter("MaxSessionDuration", 0, SESSION_S_MIN, SESSION_S_MAX) or None


async def _read_role_xml(request: IamRequest, entity: Entity) -> str:
    found = await request.read(GetEntity(entity))
    assert found.role is not None, "GetEntity for a role must return a role"
    return entity_xml.render_role(found.role, found.boundary)


async def get_role(request: IamRequest) -> str:
    """Handle the IAM action GetRole."""
    entity = request.entity_parameter("role")
    await request.authorize(entity)
    return group("Role", await _read_role_xml(request, entity))


async def update_role(request: IamRequest) -> str:
    """Handle the IAM actions UpdateRole and UpdateRoleDescription."""
    entity = request.entity_parameter("role")
    await request.authorize(entity)
    description = request.parameters.get("Description")
    await request.commit(
        ChangeRole(
            entity.account, entity.name, description=description, session_s_max=_parse_max_session_duration(request)
        )
    )
    return group("Role", await _read_role_xml(request, entity)) if request.action == "UpdateRoleDescription" else ""


async def update_trust_policy(request: IamRequest) -> None:
    """Handle the IAM action UpdateAssumeRolePolicy. It counts as granting the role's permissions to the trusted
    principals."""
    entity, policy = request.entity_parameter("role"), request.policy_parameter("PolicyDocument", "trust")

    async def granted_policies(_found: EntityFound) -> Sequence[Policy]:
        return await request.services.authorizer.read_entity_policies(entity, request.call)

    await request.authorize(entity, granted_policies)
    await request.commit(
        ChangeRole(entity.account, entity.name, trust_policy=await _resolve_trust_policy_principals(request, policy))
    )


OPERATIONS: Operations = {
    "CreateRole": define_operation(
        create_role,
        "RoleName Path AssumeRolePolicyDocument Description MaxSessionDuration PermissionsBoundary Tags",
    ),
    "GetRole": define_operation(get_role, "RoleName"),
    "ListRoles": define_operation(partial(list_entities, "role"), "PathPrefix Marker MaxItems"),
    "UpdateRole": define_operation(update_role, "RoleName Description MaxSessionDuration"),
    "UpdateRoleDescription": define_operation(update_role, "RoleName Description"),
    "UpdateAssumeRolePolicy": define_operation(update_trust_policy, "RoleName PolicyDocument"),
    "DeleteRole": define_operation(partial(delete_entity, "role"), "RoleName"),
}
