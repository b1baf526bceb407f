"""Roles (IAM: CreateRole, UpdateAssumeRolePolicy, ...)."""

from collections.abc import Sequence
from functools import partial

import msgspec

from api.core.access.identities import stored_policy
from api.core.access.policies.document import Policy
from api.core.operations.permissions.accounts import Accounts
from api.protocols.iam.entities import shown
from api.protocols.iam.entities.users import delete, first_boundary, list_entities
from api.protocols.iam.protocol.arns import check_path, new_id
from api.protocols.iam.protocol.request import IamRequest, Operations, operation
from api.protocols.s3.protocol.xml import group
from metaraft.protocol.iam.commands import ChangeRole, CreateRole, SetBoundary
from metaraft.protocol.iam.model import SESSION_S_MAX, SESSION_S_MIN, Entity, Role
from metaraft.protocol.iam.queries import EntityFound, GetEntity


async def create_role(request: IamRequest) -> str:
    """Handle the IAM action CreateRole."""
    entity, path = request.entity("role"), check_path(request.given.get("Path", "/"))
    policy = await request.policy("AssumeRolePolicyDocument", "trust")
    role = Role(
        new_id("role"),
        request.account,
        entity.name,
        policy.text,
        path,
        request.given.get("Description", ""),
        _session_s_max(request) or SESSION_S_MIN,
        tags=request.tags(),
    )
    await request.authorize_new(entity, path)
    boundary = await first_boundary(request)
    await request.commit(CreateRole(msgspec.structs.replace(role, trust_policy=await _stored(request, policy))))
    if boundary is not None:
        await request.commit(SetBoundary(entity, boundary))
    return group("Role", await _role(request, entity))


async def _stored(request: IamRequest, policy: Policy) -> str:
    """Return a trust policy in its stored form, in which each principal is bound to the entity that has that name now.

    Authorize the request first, because an error from this function reveals which principals exist.
    """
    bound = await Accounts(request.services.meta, request.services.keyring.root).bind(policy, request.call)
    return stored_policy(bound.text, bound.incarnations)


def _session_s_max(request: IamRequest) -> int | None:
    return request.number("MaxSessionDuration", 0, SESSION_S_MIN, SESSION_S_MAX) or None


async def _role(request: IamRequest, entity: Entity) -> str:
    found = await request.read(GetEntity(entity))
    assert found.role is not None, "GetEntity for a role must return a role"
    return shown.role(found.role, found.boundary)


async def get_role(request: IamRequest) -> str:
    """Handle the IAM action GetRole."""
    entity = request.entity("role")
    await request.authorize(entity)
    return group("Role", await _role(request, entity))


async def update_role(request: IamRequest) -> str:
    """Handle the IAM actions UpdateRole and UpdateRoleDescription."""
    entity = request.entity("role")
    await request.authorize(entity)
    description = request.given.get("Description")
    await request.commit(
        ChangeRole(entity.account, entity.name, description=description, session_s_max=_session_s_max(request))
    )
    return group("Role", await _role(request, entity)) if request.action == "UpdateRoleDescription" else ""


async def update_trust_policy(request: IamRequest) -> None:
    """Handle the IAM action UpdateAssumeRolePolicy. It counts as granting the role's permissions to the trusted
    principals."""
    entity, policy = request.entity("role"), await request.policy("PolicyDocument", "trust")

    async def given(_found: EntityFound) -> Sequence[Policy]:
        return await request.services.gate.policies_of(entity, request.call)

    await request.authorize(entity, given)
    await request.commit(ChangeRole(entity.account, entity.name, trust_policy=await _stored(request, policy)))


OPERATIONS: Operations = {
    "CreateRole": operation(
        create_role,
        "RoleName Path AssumeRolePolicyDocument Description MaxSessionDuration PermissionsBoundary Tags",
    ),
    "GetRole": operation(get_role, "RoleName"),
    "ListRoles": operation(partial(list_entities, "role"), "PathPrefix Marker MaxItems"),
    "UpdateRole": operation(update_role, "RoleName Description MaxSessionDuration"),
    "UpdateRoleDescription": operation(update_role, "RoleName Description"),
    "UpdateAssumeRolePolicy": operation(update_trust_policy, "RoleName PolicyDocument"),
    "DeleteRole": operation(partial(delete, "role"), "RoleName"),
}
