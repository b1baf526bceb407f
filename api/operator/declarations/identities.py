"""Reads and writes the declaration file's tables for users, groups, roles and managed policies.

The name of a group, role or policy outside the root key's account is `ACCOUNT/NAME`. User names are unique across
accounts.
"""

import secrets
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, NamedTuple

from api.core.access.identities import compile_stored_policy, encode_stored_policy
from api.core.access.permissions import POLICY_NAME
from api.core.operations.users import user_validation_error
from api.operator.declarations.kinds import FieldGroup, Fields, ResourceKind
from api.operator.declarations.permissions import checked_policy_from_permissions, permissions_from_policy
from api.operator.declarations.quotas import quota_field_groups
from api.operator.declarations.schema import GroupTable, PolicyTable, RoleTable, Table, UserTable
from api.operator.declarations.site import ROOT, TargetCluster
from api.operator.declarations.units import format_exact_duration, parse_duration_s
from api.protocols.iam.entities.aws_policies import DOCUMENTS, find_built_in_policy
from api.protocols.iam.protocol.arns import check_entity_name, check_entity_path, new_entity_id
from cluster.errors import Refused, suppress_refused
from metaraft.protocol.iam import commands
from metaraft.protocol.iam.model import (
    AWS_ACCOUNT,
    POLICY_VERSIONS_MAX,
    SESSION_S_MIN,
    Entity,
    EntityKind,
    Group,
    ManagedPolicy,
    Role,
    User,
)
from metaraft.protocol.iam.queries import EntityFound, GetEntity, GetPolicyDocument, ListEntities

_BUILT_IN = "arn:aws:iam::aws:policy/"
"""The prefix that marks a built-in policy if the account has its own policy with the same name."""

_TRUSTS_NOBODY = '{"Version":"2012-10-17","Statement":{"Effect":"Deny","Principal":"*","Action":"sts:AssumeRole"}}'
"""The initial trust policy of a new role. The declared policy is set later, because it may refer to roles that do not
exist yet."""


async def _entity_for_name(kind: EntityKind, site: TargetCluster, name: str) -> Entity:
    if kind == "user":
        return Entity(kind, "", name)
    account, _, own_name = name.rpartition("/")
    return Entity(kind, await site.account_canonical_id(account), check_entity_name("the name", own_name, kind))


async def _list_entity_names(kind: EntityKind, site: TargetCluster) -> list[str]:
    users = [user async for user, _ in site.list_users()]
    if kind == "user":
        return [user.name for user in users]
    names: list[str] = []
    accounts = {"": site.root} | {f"{user.name}/": user.canonical_id for user in users if not user.account}
    for prefix, account in accounts.items():
        after: str | None = ""
        while after is not None:
            page = await site.read(ListEntities(kind, account, after=after))
            names += (prefix + one.name for one in page.groups or page.roles or page.policies)
            after = page.next_after
    return names


class _EntityFieldGroup(NamedTuple):
    """A field group whose read and write functions receive the stored IAM entity instead of its name."""

    read: Callable[[TargetCluster, Entity, EntityFound], Awaitable[Fields]]
    write: Callable[[TargetCluster, Entity, EntityFound, Any], Awaitable[None]] | None = None

    def for_kind(self, kind: EntityKind) -> FieldGroup[Any]:
        async def call[R](function: Callable[..., Awaitable[R]], site: TargetCluster, name: str, *table: Table) -> R:
            found = await site.read(GetEntity(await _entity_for_name(kind, site, name)))
            return await function(site, Entity(kind, found.entity.account, found.entity.name), found, *table)

        return FieldGroup(partial(call, self.read), None if self.write is None else partial(call, self.write))


# ---- fields that several kinds of entities share


async def _read_iam_path(_site: TargetCluster, _entity: Entity, found: EntityFound) -> Fields:
    return {"path": found.entity.path}


async def _read_tags(_site: TargetCluster, _entity: Entity, found: EntityFound) -> Fields:
    assert not isinstance(found.entity, Group), "a group has no tags"
    return {"tags": dict(sorted(found.entity.tags.items()))}


async def _write_tags(
    site: TargetCluster, entity: Entity, found: EntityFound, table: UserTable | RoleTable | PolicyTable
) -> None:
    await site.commit(
        commands.TagEntity(entity, table.tags or {}, tuple((await _read_tags(site, entity, found))["tags"]))
    )


async def _read_inline_policies(site: TargetCluster, entity: Entity, found: EntityFound) -> Fields:
    documents = {name: (await site.read(GetPolicyDocument(entity, name))).document for name in found.inline}
    if permissions := permissions_from_policy(documents.get(POLICY_NAME, "")):
        del documents[POLICY_NAME]
    return {"rights": permissions, "inline": {name: site.format_policy(text) for name, text in documents.items()}}


async def _write_inline_policies(site: TargetCluster, entity: Entity, found: EntityFound, table: GroupTable) -> None:
    _reject_user_with_own_account(entity)
    documents = {
        check_entity_name("the name", name, "policy"): (await site.parse_policy(text, "identity")).text
        for name, text in (table.inline or {}).items()
    }
    if table.rights:
        stored = (
            (await site.read(GetPolicyDocument(entity, POLICY_NAME))).document if POLICY_NAME in found.inline else ""
        )
        documents[POLICY_NAME] = await checked_policy_from_permissions(site, table, stored)
        for resource in table.rights:
            if (await site.get_bucket(resource.partition("/")[0])).owner != entity.account:
                raise Refused("InvalidArgument", f"{resource!r} is not in the same account as {entity.name!r}")
    for name in sorted(set(found.inline) - documents.keys()):
        await site.commit(commands.SetInlinePolicy(entity, name, None))
    for name, document in documents.items():
        await site.commit(commands.SetInlinePolicy(entity, name, document))


def _reject_user_with_own_account(entity: Entity) -> None:
    if not entity.account:
        message = (
            f"{entity.name!r} has an account of its own, in which it already has all permissions; "
            "`trilith user set` moves the user out of that account"
        )
        raise Refused("InvalidArgument", message)


async def _find_account_policy(site: TargetCluster, account: str, name: str) -> Entity | None:
    with suppress_refused("NoSuchEntity"):
        return Entity("policy", account, (await site.read(GetEntity(Entity("policy", account, name)))).entity.name)
    return None


async def _declared_policy_name(site: TargetCluster, holder: Entity, policy: ManagedPolicy) -> str:
    is_hidden = policy.account == AWS_ACCOUNT and await _find_account_policy(site, holder.account, policy.name)
    return _BUILT_IN + policy.name if is_hidden else policy.name


async def _resolve_policy_name(site: TargetCluster, holder: Entity, name: str) -> Entity:
    """Return the account's policy with this name, or else the built-in policy, which is stored on first use."""
    _reject_user_with_own_account(holder)
    if (own := await _find_account_policy(site, holder.account, name)) is not None:
        return own
    if (built_in := find_built_in_policy(name.removeprefix(_BUILT_IN))) is None:
        raise Refused("NoSuchPolicy", f"there is no policy {name!r}; `trilith policy list` shows the policies")
    with suppress_refused("EntityAlreadyExists"):
        await site.commit(commands.CreatePolicy(built_in, DOCUMENTS[built_in.name][1]))
    return Entity("policy", AWS_ACCOUNT, built_in.name)


async def _read_attached_policies(site: TargetCluster, entity: Entity, found: EntityFound) -> Fields:
    return {"policies": sorted([await _declared_policy_name(site, entity, policy) for policy in found.attached])}


async def _write_attached_policies(site: TargetCluster, entity: Entity, found: EntityFound, table: GroupTable) -> None:
    wanted = [await _resolve_policy_name(site, entity, name) for name in table.policies or ()]
    for policy in (Entity("policy", one.account, one.name) for one in found.attached):
        if policy not in wanted:
            await site.commit(commands.AttachPolicy(entity, policy, attached=False))
    for policy in wanted:
        await site.commit(commands.AttachPolicy(entity, policy))


async def _read_permissions_boundary(site: TargetCluster, entity: Entity, found: EntityFound) -> Fields:
    return {"boundary": "" if found.boundary is None else await _declared_policy_name(site, entity, found.boundary)}


async def _write_permissions_boundary(
    site: TargetCluster, entity: Entity, _found: EntityFound, table: UserTable | RoleTable
) -> None:
    policy = await _resolve_policy_name(site, entity, table.boundary) if table.boundary else None
    await site.commit(commands.SetBoundary(entity, policy))


# ---- users and groups


async def _create_user(site: TargetCluster, name: str, table: UserTable) -> None:
    account = "" if table.account == name else await site.account_canonical_id(table.account or ROOT)
    canonical_id = table.id or (new_entity_id("user") if account else secrets.token_hex(32))
    path = check_entity_path(table.path or "/")
    user = User(name, canonical_id, table.display_name or name, table.email or "", account=account, path=path)
    if table.id and (account or table.id == site.root):
        raise Refused(
            "InvalidArgument",
            "`id` is allowed only for a user with an account of its own, and must differ from the id of the root "
            "account",
        )
    if (reason := user_validation_error(user)) is not None:
        raise Refused("InvalidArgument", reason)
    await site.commit(commands.CreateUser(user))


async def _read_user(site: TargetCluster, _entity: Entity, found: EntityFound) -> Fields:
    user = found.user
    assert user is not None
    account, own_id = await site.account_name(user.account_id), "" if user.account else user.canonical_id
    return {"account": account, "id": own_id, "display_name": user.display_name, "email": user.email}


async def _read_group_memberships(_site: TargetCluster, _entity: Entity, found: EntityFound) -> Fields:
    return {"groups": sorted(group.name for group in found.groups)}


async def _write_group_memberships(site: TargetCluster, entity: Entity, found: EntityFound, table: UserTable) -> None:
    _reject_user_with_own_account(entity)
    for group in sorted({group.name for group in found.groups}.difference(table.groups or ())):
        await site.commit(commands.SetMembership(entity.account, group, entity.name, member=False))
    for group in table.groups or ():
        await site.commit(commands.SetMembership(entity.account, group, entity.name))


async def _create_group(site: TargetCluster, name: str, table: GroupTable) -> None:
    entity, path = await _entity_for_name("group", site, name), check_entity_path(table.path or "/")
    await site.commit(commands.CreateGroup(Group(new_entity_id("group"), entity.account, entity.name, path)))


# ---- roles


async def _create_role(site: TargetCluster, name: str, table: RoleTable) -> None:
    if not table.trust:
        raise Refused("InvalidArgument", "a new role needs `trust`, the policy that specifies who may assume it")
    entity, path = await _entity_for_name("role", site, name), check_entity_path(table.path or "/")
    await site.commit(
        commands.CreateRole(Role(new_entity_id("role"), entity.account, entity.name, _TRUSTS_NOBODY, path))
    )


async def _read_role(_site: TargetCluster, _entity: Entity, found: EntityFound) -> Fields:
    assert found.role is not None
    return {"description": found.role.description, "session": format_exact_duration(found.role.session_s_max)}


async def _write_role(site: TargetCluster, entity: Entity, _found: EntityFound, table: RoleTable) -> None:
    await site.commit(
        commands.ChangeRole(entity.account, entity.name, None, table.description, parse_duration_s(table.session))
    )


async def _read_trust_policy(site: TargetCluster, entity: Entity, found: EntityFound) -> Fields:
    assert found.role is not None
    policy = compile_stored_policy(found.role.trust_policy, "trust")
    return {"trust": await site.format_policy_with_principals(policy, "trust", entity.name)}


async def _write_trust_policy(site: TargetCluster, entity: Entity, _found: EntityFound, table: RoleTable) -> None:
    policy = await site.parse_policy(table.trust, "trust")
    await site.commit(
        commands.ChangeRole(entity.account, entity.name, encode_stored_policy(policy.text, policy.incarnations))
    )


# ---- named policies


async def _create_policy(site: TargetCluster, name: str, table: PolicyTable) -> None:
    entity, path = await _entity_for_name("policy", site, name), check_entity_path(table.path or "/")
    policy = ManagedPolicy(new_entity_id("policy"), entity.account, entity.name, path, table.description or "")
    await site.commit(commands.CreatePolicy(policy, (await site.parse_policy(table.document, "identity")).text))


async def _read_description(_site: TargetCluster, _entity: Entity, found: EntityFound) -> Fields:
    assert found.policy is not None
    return {"description": found.policy.description}


async def _read_policy_document(site: TargetCluster, entity: Entity, _found: EntityFound) -> Fields:
    return {"document": site.format_policy((await site.read(GetPolicyDocument(entity))).document)}


async def _write_policy_document(site: TargetCluster, entity: Entity, found: EntityFound, table: PolicyTable) -> None:
    document, policy = (await site.parse_policy(table.document, "identity")).text, found.policy
    assert policy is not None
    if len(policy.versions) >= POLICY_VERSIONS_MAX:
        oldest = min(version.number for version in policy.versions if version.number != policy.default)
        await site.commit(commands.ChangePolicyVersion(entity, oldest, delete=True))
    await site.commit(commands.CreatePolicyVersion(entity, document, default=True))


def _entity_defaults(_site: TargetCluster, name: str) -> Fields:
    return {"path": "/", "display_name": name, "session": format_exact_duration(SESSION_S_MIN)}


def _define_entity_kind[T: Table](
    kind: EntityKind,
    table: type[T],
    create: Callable[[TargetCluster, str, T], Awaitable[None]],
    *parts: FieldGroup[T] | _EntityFieldGroup,
) -> ResourceKind[T]:
    bound = [
        one.for_kind(kind) if isinstance(one, _EntityFieldGroup) else one
        for one in (_EntityFieldGroup(_read_iam_path), *parts)
    ]
    return ResourceKind(kind, table, "NoSuchEntity", partial(_list_entity_names, kind), create, bound, _entity_defaults)


_TAGS = _EntityFieldGroup(_read_tags, _write_tags)
_MEMBERSHIPS = _EntityFieldGroup(_read_group_memberships, _write_group_memberships)
_TRUST = _EntityFieldGroup(_read_trust_policy, _write_trust_policy)
_DOCUMENT = _EntityFieldGroup(_read_policy_document, _write_policy_document)
_GRANTS = (
    _EntityFieldGroup(_read_inline_policies, _write_inline_policies),
    _EntityFieldGroup(_read_attached_policies, _write_attached_policies),
)
_PERMISSIONS = _EntityFieldGroup(_read_permissions_boundary, _write_permissions_boundary), _TAGS, *_GRANTS
"""The groups of fields that define permissions. Fields that limit permissions are written before fields that grant
them."""

USERS = _define_entity_kind(
    "user",
    UserTable,
    _create_user,
    _EntityFieldGroup(_read_user),
    *quota_field_groups("user"),
    *_PERMISSIONS,
    _MEMBERSHIPS,
)
GROUPS = _define_entity_kind("group", GroupTable, _create_group, *_GRANTS)
ROLES = _define_entity_kind(
    "role", RoleTable, _create_role, _EntityFieldGroup(_read_role, _write_role), *_PERMISSIONS, _TRUST
)
POLICIES = _define_entity_kind(
    "policy", PolicyTable, _create_policy, _EntityFieldGroup(_read_description), _TAGS, _DOCUMENT
)
