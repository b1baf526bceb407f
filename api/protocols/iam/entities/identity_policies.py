"""The policies, permissions boundaries and tags of users, groups and roles (IAM: PutUserPolicy, AttachRolePolicy,
PutUserPermissionsBoundary, TagRole, ...). The actions for the three kinds differ only in their names."""

from collections.abc import Sequence
from functools import partial

from api.core.access.identities import compile_stored_policy
from api.core.access.permissions import DISABLED, DISABLING_POLICY
from api.core.access.policies.condition_keys import request_tag_condition_keys
from api.core.access.policies.document import ALLOW_ALL_POLICY, Policy
from api.protocols.iam.entities import entity_xml
from api.protocols.iam.entities.aws_policies import (
    read_compiled_policy,
    read_policy,
    require_modifiable_policy,
    store_built_in_policy,
)
from api.protocols.iam.protocol.arns import api_name_of_kind, check_entity_name, parse_policy_arn
from api.protocols.iam.protocol.permissions import permissions_gained_without_policies
from api.protocols.iam.protocol.request import IamRequest, Operations, define_operation
from api.protocols.iam.protocol.responses import tags_element, xml_member_list
from api.protocols.s3.protocol.xml import element, escape
from cluster.errors import Refused
from metaraft.protocol.iam.commands import AttachPolicy, SetBoundary, SetInlinePolicy, TagEntity
from metaraft.protocol.iam.model import Entity, EntityKind, Group
from metaraft.protocol.iam.queries import EntityFound, GetEntity, GetPolicyDocument

# ---- inline policies


async def put_inline_policy(kind: EntityKind, request: IamRequest) -> None:
    """Handle PutUserPolicy, PutGroupPolicy and PutRolePolicy."""
    entity, name = (
        request.entity_parameter(kind),
        check_entity_name("PolicyName", request.required_parameter("PolicyName"), "policy"),
    )
    policy = request.policy_parameter("PolicyDocument")

    async def granted_policies(_found: EntityFound) -> Sequence[Policy]:
        # Storing a policy that denies everything cannot grant a permission, whichever policy it replaces.
        return [
            policy,
            *(
                ()
                if policy.text == DISABLING_POLICY
                else await _permissions_granted_by_removing_policy(request, entity, name)
            ),
        ]

    await request.authorize(entity, granted_policies)
    await request.commit(SetInlinePolicy(entity, name, policy.text))


async def delete_inline_policy(kind: EntityKind, request: IamRequest) -> None:
    """Handle DeleteUserPolicy, DeleteGroupPolicy and DeleteRolePolicy."""
    entity, name = request.entity_parameter(kind), request.required_parameter("PolicyName")

    async def granted_policies(_found: EntityFound) -> Sequence[Policy]:
        if (kind, name) == ("user", DISABLED):  # re-enabling a user restores all of the user's permissions
            return await request.services.authorizer.read_entity_policies(entity, request.call)
        return await _permissions_granted_by_removing_policy(request, entity, name)

    await request.authorize(entity, granted_policies)
    await request.commit(SetInlinePolicy(entity, name, None))


async def _permissions_granted_by_removing_policy(
    request: IamRequest, entity: Entity, inline: str = ""
) -> list[Policy]:
    """Return the permissions that removing a policy may grant: all of them if the policy has a Deny, otherwise none."""
    try:
        found = await request.read_for_authorization(GetPolicyDocument(entity, inline))
    except Refused as error:
        if error.code == "NoSuchEntity":
            return []
        raise
    return permissions_gained_without_policies(compile_stored_policy(found.document, "identity"))


async def get_inline_policy(kind: EntityKind, request: IamRequest) -> str:
    """Handle GetUserPolicy, GetGroupPolicy and GetRolePolicy."""
    entity, name = request.entity_parameter(kind), request.required_parameter("PolicyName")
    await request.authorize(entity)
    found = await request.read(GetPolicyDocument(entity, name))
    document = element("PolicyDocument", entity_xml.percent_encode(found.document))
    return element(f"{kind.capitalize()}Name", entity.name) + element("PolicyName", name) + document


async def list_inline_policies(kind: EntityKind, request: IamRequest) -> str:
    """Handle ListUserPolicies, ListGroupPolicies and ListRolePolicies."""
    entity = request.entity_parameter(kind)
    await request.authorize(entity)
    names, end = request.paginate((await request.read(GetEntity(entity))).inline, str)
    return xml_member_list("PolicyNames", list(map(escape, names))) + end


# ---- managed policies


async def attach_policy(kind: EntityKind, request: IamRequest) -> None:
    """Handle AttachUserPolicy, AttachGroupPolicy and AttachRolePolicy."""
    entity, policy = (
        request.entity_parameter(kind),
        parse_policy_arn(request.required_parameter("PolicyArn"), request.account),
    )

    async def granted_policies(_found: EntityFound) -> Sequence[Policy]:
        return [await read_compiled_policy(request, policy)]

    await request.authorize(entity, granted_policies)
    await store_built_in_policy(request, policy)
    await request.commit(AttachPolicy(entity, policy))


async def detach_policy(kind: EntityKind, request: IamRequest) -> None:
    """Handle DetachUserPolicy, DetachGroupPolicy and DetachRolePolicy."""
    entity, policy = (
        request.entity_parameter(kind),
        parse_policy_arn(request.required_parameter("PolicyArn"), request.account),
    )

    async def granted_policies(_found: EntityFound) -> Sequence[Policy]:
        return await _permissions_granted_by_removing_policy(request, policy)

    await request.authorize(entity, granted_policies)
    await request.commit(AttachPolicy(entity, policy, attached=False))


async def list_attached_policies(kind: EntityKind, request: IamRequest) -> str:
    """Handle ListAttachedUserPolicies, ListAttachedGroupPolicies and ListAttachedRolePolicies."""
    entity, path = request.entity_parameter(kind), request.parameters.get("PathPrefix", "/")
    await request.authorize(entity)
    found = [policy for policy in (await request.read(GetEntity(entity))).attached if policy.path.startswith(path)]
    policies, end = request.paginate(found, lambda policy: policy.name)
    return xml_member_list("AttachedPolicies", list(map(entity_xml.render_attached_policy, policies))) + end


# ---- permissions boundaries


async def put_permissions_boundary(kind: EntityKind, request: IamRequest) -> None:
    """Handle PutUserPermissionsBoundary and PutRolePermissionsBoundary.

    Replacing an existing boundary counts as granting permissions, because the new boundary may allow more.
    """
    entity, policy = (
        request.entity_parameter(kind),
        parse_policy_arn(request.required_parameter("PermissionsBoundary"), request.account),
    )

    async def granted_policies(found: EntityFound) -> Sequence[Policy]:
        if found.boundary is None:
            return ()
        previous = Entity("policy", found.boundary.account, found.boundary.name)
        return [
            await read_compiled_policy(request, policy),
            *await _permissions_granted_by_removing_policy(request, previous),
        ]

    await request.authorize(entity, granted_policies)
    await store_built_in_policy(request, policy)
    await request.commit(SetBoundary(entity, policy))


async def delete_permissions_boundary(kind: EntityKind, request: IamRequest) -> None:
    """Handle DeleteUserPermissionsBoundary and DeleteRolePermissionsBoundary."""
    entity = request.entity_parameter(kind)

    async def granted_policies(found: EntityFound) -> Sequence[Policy]:
        if found.boundary is None:
            return []
        # The action pattern `*` does not cover cluster administration, so the entity's own policies also count as
        # granted by removing its boundary.
        return [ALLOW_ALL_POLICY, *await request.services.authorizer.read_entity_policies(entity, request.call)]

    await request.authorize(entity, granted_policies)
    await request.commit(SetBoundary(entity, None))


# ---- tags


async def tag_entity(kind: EntityKind, request: IamRequest) -> None:
    """Handle TagUser, TagRole, TagPolicy and TagInstanceProfile."""
    entity, added = (
        require_modifiable_policy(request) if kind == "policy" else request.entity_parameter(kind),
        request.tags(),
    )
    await request.authorize(entity, facts=request_tag_condition_keys(added))
    await request.commit(TagEntity(entity, added))


async def untag_entity(kind: EntityKind, request: IamRequest) -> None:
    """Handle UntagUser, UntagRole, UntagPolicy and UntagInstanceProfile."""
    entity = require_modifiable_policy(request) if kind == "policy" else request.entity_parameter(kind)
    removed = tuple(request.list_parameter("TagKeys"))
    await request.authorize(entity, facts=request_tag_condition_keys({}, removed))
    await request.commit(TagEntity(entity, removed=removed))


async def list_tags(kind: EntityKind, request: IamRequest) -> str:
    """Handle ListUserTags, ListRoleTags, ListPolicyTags and ListInstanceProfileTags."""
    is_policy = kind == "policy"
    entity = (
        parse_policy_arn(request.required_parameter("PolicyArn"), request.account)
        if is_policy
        else request.entity_parameter(kind)
    )
    await request.authorize(entity)
    one = await read_policy(request, entity) if is_policy else (await request.read(GetEntity(entity))).entity
    assert not isinstance(one, Group), "IAM has no action that lists the tags of a group"
    pairs, end = request.paginate(list(one.tags.items()), lambda pair: pair[0])
    return tags_element(dict(pairs)) + end


# ---- the table of operations


def _build_operations() -> Operations:
    found: Operations = {}
    kinds: tuple[EntityKind, ...] = ("user", "group", "role", "policy", "profile")
    for kind in kinds:
        name = api_name_of_kind(kind)
        name_parameter, page = "PolicyArn" if kind == "policy" else f"{name}Name", "Marker MaxItems"
        if kind != "group":
            found[f"Tag{name}"] = define_operation(partial(tag_entity, kind), f"{name_parameter} Tags")
            found[f"Untag{name}"] = define_operation(partial(untag_entity, kind), f"{name_parameter} TagKeys")
            found[f"List{name}Tags"] = define_operation(partial(list_tags, kind), f"{name_parameter} {page}")
        if kind in ("policy", "profile"):
            continue
        found[f"Put{name}Policy"] = define_operation(
            partial(put_inline_policy, kind), f"{name_parameter} PolicyName PolicyDocument"
        )
        found[f"Get{name}Policy"] = define_operation(partial(get_inline_policy, kind), f"{name_parameter} PolicyName")
        found[f"Delete{name}Policy"] = define_operation(
            partial(delete_inline_policy, kind), f"{name_parameter} PolicyName"
        )
        found[f"List{name}Policies"] = define_operation(partial(list_inline_policies, kind), f"{name_parameter} {page}")
        found[f"Attach{name}Policy"] = define_operation(partial(attach_policy, kind), f"{name_parameter} PolicyArn")
        found[f"Detach{name}Policy"] = define_operation(partial(detach_policy, kind), f"{name_parameter} PolicyArn")
        found[f"ListAttached{name}Policies"] = define_operation(
            partial(list_attached_policies, kind), f"{name_parameter} PathPrefix {page}"
        )
        if kind != "group":
            found[f"Put{name}PermissionsBoundary"] = define_operation(
                partial(put_permissions_boundary, kind), f"{name_parameter} PermissionsBoundary"
            )
            found[f"Delete{name}PermissionsBoundary"] = define_operation(
                partial(delete_permissions_boundary, kind), name_parameter
            )
    return found


OPERATIONS = _build_operations()
