"""The policies, permissions boundaries and tags of users, groups and roles (IAM: PutUserPolicy, AttachRolePolicy,
PutUserPermissionsBoundary, TagRole, ...). The actions for the three kinds differ only in their names."""

from collections.abc import Sequence
from functools import partial

from api.core.access.identities import compiled
from api.core.access.permissions import DISABLED, DISABLING_POLICY
from api.core.access.policies.condition_keys import request_tag_keys
from api.core.access.policies.document import EVERYTHING, Policy
from api.protocols.iam.entities import shown
from api.protocols.iam.entities.aws_policies import managed_policy, own_policy, read_policy, store_aws_policy
from api.protocols.iam.protocol.arns import check_name, parse_policy_arn, word_for
from api.protocols.iam.protocol.permissions import freed_by
from api.protocols.iam.protocol.request import IamRequest, Operations, operation
from api.protocols.iam.protocol.responses import members, tags
from api.protocols.s3.protocol.xml import element, escape
from cluster.errors import Refused
from metaraft.protocol.iam.commands import AttachPolicy, SetBoundary, SetInlinePolicy, TagEntity
from metaraft.protocol.iam.model import Entity, EntityKind, Group
from metaraft.protocol.iam.queries import EntityFound, GetEntity, GetPolicyDocument

# ---- inline policies


async def put_inline(kind: EntityKind, request: IamRequest) -> None:
    """Handle PutUserPolicy, PutGroupPolicy and PutRolePolicy."""
    entity, name = request.entity(kind), check_name("PolicyName", request.text("PolicyName"), "policy")
    policy = await request.policy("PolicyDocument")

    async def given(_found: EntityFound) -> Sequence[Policy]:
        # A policy that denies everything cannot unblock any action, whichever policy it replaces.
        return [policy, *(() if policy.text == DISABLING_POLICY else await _freed(request, entity, name))]

    await request.authorize(entity, given)
    await request.commit(SetInlinePolicy(entity, name, policy.text))


async def delete_inline(kind: EntityKind, request: IamRequest) -> None:
    """Handle DeleteUserPolicy, DeleteGroupPolicy and DeleteRolePolicy."""
    entity, name = request.entity(kind), request.text("PolicyName")

    async def given(_found: EntityFound) -> Sequence[Policy]:
        if (kind, name) == ("user", DISABLED):  # re-enabling a user restores all of the user's permissions
            return await request.services.gate.policies_of(entity, request.call)
        return await _freed(request, entity, name)

    await request.authorize(entity, given)
    await request.commit(SetInlinePolicy(entity, name, None))


async def _freed(request: IamRequest, entity: Entity, inline: str = "") -> list[Policy]:
    """Return the permissions that removing a policy may grant: all of them if the policy has a Deny, otherwise none."""
    try:
        found = await request.peek(GetPolicyDocument(entity, inline))
    except Refused as error:
        if error.code == "NoSuchEntity":
            return []
        raise
    return freed_by(compiled(found.document, "identity"))


async def get_inline(kind: EntityKind, request: IamRequest) -> str:
    """Handle GetUserPolicy, GetGroupPolicy and GetRolePolicy."""
    entity, name = request.entity(kind), request.text("PolicyName")
    await request.authorize(entity)
    found = await request.read(GetPolicyDocument(entity, name))
    document = element("PolicyDocument", shown.encoded(found.document))
    return element(f"{kind.capitalize()}Name", entity.name) + element("PolicyName", name) + document


async def list_inline(kind: EntityKind, request: IamRequest) -> str:
    """Handle ListUserPolicies, ListGroupPolicies and ListRolePolicies."""
    entity = request.entity(kind)
    await request.authorize(entity)
    names, end = request.page((await request.read(GetEntity(entity))).inline, str)
    return members("PolicyNames", list(map(escape, names))) + end


# ---- managed policies


async def attach(kind: EntityKind, request: IamRequest) -> None:
    """Handle AttachUserPolicy, AttachGroupPolicy and AttachRolePolicy."""
    entity, policy = request.entity(kind), parse_policy_arn(request.text("PolicyArn"), request.account)

    async def given(_found: EntityFound) -> Sequence[Policy]:
        return [await managed_policy(request, policy)]

    await request.authorize(entity, given)
    await store_aws_policy(request, policy)
    await request.commit(AttachPolicy(entity, policy))


async def detach(kind: EntityKind, request: IamRequest) -> None:
    """Handle DetachUserPolicy, DetachGroupPolicy and DetachRolePolicy."""
    entity, policy = request.entity(kind), parse_policy_arn(request.text("PolicyArn"), request.account)

    async def given(_found: EntityFound) -> Sequence[Policy]:
        return await _freed(request, policy)

    await request.authorize(entity, given)
    await request.commit(AttachPolicy(entity, policy, attached=False))


async def list_attached(kind: EntityKind, request: IamRequest) -> str:
    """Handle ListAttachedUserPolicies, ListAttachedGroupPolicies and ListAttachedRolePolicies."""
    entity, path = request.entity(kind), request.given.get("PathPrefix", "/")
    await request.authorize(entity)
    found = [policy for policy in (await request.read(GetEntity(entity))).attached if policy.path.startswith(path)]
    policies, end = request.page(found, lambda policy: policy.name)
    return members("AttachedPolicies", list(map(shown.attached, policies))) + end


# ---- permissions boundaries


async def put_boundary(kind: EntityKind, request: IamRequest) -> None:
    """Handle PutUserPermissionsBoundary and PutRolePermissionsBoundary.

    Replacing an existing boundary counts as granting permissions, because the new boundary may allow more.
    """
    entity, policy = request.entity(kind), parse_policy_arn(request.text("PermissionsBoundary"), request.account)

    async def given(found: EntityFound) -> Sequence[Policy]:
        if found.boundary is None:
            return ()
        former = Entity("policy", found.boundary.account, found.boundary.name)
        return [await managed_policy(request, policy), *await _freed(request, former)]

    await request.authorize(entity, given)
    await store_aws_policy(request, policy)
    await request.commit(SetBoundary(entity, policy))


async def delete_boundary(kind: EntityKind, request: IamRequest) -> None:
    """Handle DeleteUserPermissionsBoundary and DeleteRolePermissionsBoundary."""
    entity = request.entity(kind)

    async def given(found: EntityFound) -> Sequence[Policy]:
        if found.boundary is None:
            return []
        # `*` does not cover the cluster administration actions.
        return [EVERYTHING, *await request.services.gate.policies_of(entity, request.call)]

    await request.authorize(entity, given)
    await request.commit(SetBoundary(entity, None))


# ---- tags


async def tag(kind: EntityKind, request: IamRequest) -> None:
    """Handle TagUser, TagRole, TagPolicy and TagInstanceProfile."""
    entity, added = own_policy(request) if kind == "policy" else request.entity(kind), request.tags()
    await request.authorize(entity, facts=request_tag_keys(added))
    await request.commit(TagEntity(entity, added))


async def untag(kind: EntityKind, request: IamRequest) -> None:
    """Handle UntagUser, UntagRole, UntagPolicy and UntagInstanceProfile."""
    entity = own_policy(request) if kind == "policy" else request.entity(kind)
    removed = tuple(request.listed("TagKeys"))
    await request.authorize(entity, facts=request_tag_keys({}, removed))
    await request.commit(TagEntity(entity, removed=removed))


async def list_tags(kind: EntityKind, request: IamRequest) -> str:
    """Handle ListUserTags, ListRoleTags, ListPolicyTags and ListInstanceProfileTags."""
    is_policy = kind == "policy"
    entity = parse_policy_arn(request.text("PolicyArn"), request.account) if is_policy else request.entity(kind)
    await request.authorize(entity)
    one = await read_policy(request, entity) if is_policy else (await request.read(GetEntity(entity))).entity
    assert not isinstance(one, Group), "IAM has no action that lists the tags of a group"
    pairs, end = request.page(list(one.tags.items()), lambda pair: pair[0])
    return tags(dict(pairs)) + end


# ---- the table of operations


def _operations() -> Operations:
    found: Operations = {}
    kinds: tuple[EntityKind, ...] = ("user", "group", "role", "policy", "profile")
    for kind in kinds:
        name = word_for(kind)
        of, page = "PolicyArn" if kind == "policy" else f"{name}Name", "Marker MaxItems"
        if kind != "group":
            found[f"Tag{name}"] = operation(partial(tag, kind), f"{of} Tags")
            found[f"Untag{name}"] = operation(partial(untag, kind), f"{of} TagKeys")
            found[f"List{name}Tags"] = operation(partial(list_tags, kind), f"{of} {page}")
        if kind in ("policy", "profile"):
            continue
        found[f"Put{name}Policy"] = operation(partial(put_inline, kind), f"{of} PolicyName PolicyDocument")
        found[f"Get{name}Policy"] = operation(partial(get_inline, kind), f"{of} PolicyName")
        found[f"Delete{name}Policy"] = operation(partial(delete_inline, kind), f"{of} PolicyName")
        found[f"List{name}Policies"] = operation(partial(list_inline, kind), f"{of} {page}")
        found[f"Attach{name}Policy"] = operation(partial(attach, kind), f"{of} PolicyArn")
        found[f"Detach{name}Policy"] = operation(partial(detach, kind), f"{of} PolicyArn")
        found[f"ListAttached{name}Policies"] = operation(partial(list_attached, kind), f"{of} PathPrefix {page}")
        if kind != "group":
            found[f"Put{name}PermissionsBoundary"] = operation(partial(put_boundary, kind), f"{of} PermissionsBoundary")
            found[f"Delete{name}PermissionsBoundary"] = operation(partial(delete_boundary, kind), of)
    return found


OPERATIONS = _operations()
