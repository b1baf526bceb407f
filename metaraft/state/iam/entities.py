"""Applies the commands that create, change and delete groups, roles, managed policies and instance profiles.

Commands that apply to several kinds of entities, including users, are here too. Does no I/O (see
`metaraft.state.machine`).

Rules: names are unique in an account, and ids are unique in the cluster. An entity that is in use cannot be deleted
(IAM: DeleteConflict).
"""

import msgspec

from metaraft.protocol.iam.commands import (
    ChangeRole,
    CreateGroup,
    CreatePolicy,
    CreateProfile,
    CreateRole,
    DeleteEntity,
    RenameEntity,
    SetMembership,
    SetProfileRole,
    TagEntity,
)
from metaraft.protocol.iam.model import (
    ACCOUNT_PROFILES_MAX,
    ACCOUNT_ROLES_MAX,
    CASE_INSENSITIVE_LEVEL,
    DESCRIPTION_CHARACTERS_MAX,
    NAME_CHARACTERS_MAX,
    SESSION_S_MAX,
    SESSION_S_MIN,
    TRUST_POLICY_CHARACTERS_MAX,
    Entity,
    Group,
    InstanceProfile,
    ManagedPolicy,
    Role,
    User,
    matching_tag_keys,
)
from metaraft.protocol.level_limits import limits_at_level
from metaraft.protocol.results import Failed, Result, refused
from metaraft.rows.access import (
    NAME_BYTES_MAX,
    AnyEntity,
    account_entity_counts,
    entity_by_id,
    entity_id_of,
    entity_key,
    entity_kind_of,
    entity_members_prefix,
    entity_name_key,
    entity_reference,
    inline_policies_prefix,
    instance_profiles_of,
    policy_document_key,
)
from metaraft.rows.encoding import encode_row
from metaraft.rows.schema import prefix_range_end, user_key
from metaraft.state.iam.access_keys import list_access_keys
from metaraft.state.iam.documents import invalid_documents_size, invalid_policy_size
from metaraft.state.iam.policies import add_policy_version, remove_identity_policies
from metaraft.state.iam.users import check_account_empty, delete_user_rows, rename_user
from metaraft.state.iam.writer import (
    Writer,
    done_with_access_change,
    done_without_change,
    find_conflicting_names,
    invalid_account,
    invalid_name,
    invalid_path,
    invalid_tags,
    invalid_text,
    lookup_entity,
    no_such_entity,
    put_entity,
    update_entity_count,
)

# ---- creating


def _check_new_entity(writer: Writer, entity: Group | Role | ManagedPolicy | InstanceProfile) -> Failed | None:
    """Return the error that prevents the creation of an IAM entity, or None if it can be created."""
    kind = entity_kind_of(entity)
    reason = (
        invalid_name(f"a {kind}'s name", entity.name, 1, NAME_CHARACTERS_MAX[kind])
        or invalid_name(f"a {kind}'s id", entity_id_of(entity), 1, NAME_BYTES_MAX)
        or invalid_path(entity.path)
        or invalid_account(writer, entity.account)
    )
    if reason is not None:
        return refused("BadEntity", reason)
    if taken := find_conflicting_names(writer, entity):
        return refused("EntityAlreadyExists", f"there is a {kind} {taken[0]!r} in this account already")
    if entity_by_id(writer.rows, kind, entity_id_of(entity)) is not None:
        return refused("EntityAlreadyExists", f"there is a {kind} with the id {entity_id_of(entity)!r} already")
    count = getattr(account_entity_counts(writer.rows, entity.account), kind)
    limits = limits_at_level(writer.state.level)
    most = {
        "group": limits.groups,
        "role": ACCOUNT_ROLES_MAX,
        "policy": limits.policies,
        "profile": ACCOUNT_PROFILES_MAX,
    }
    if count >= most[kind]:
        return refused("LimitExceeded", f"the account has {count} entities of the kind {kind}, which is the limit")
    return None


def _insert_entity(writer: Writer, entity: Group | Role | ManagedPolicy | InstanceProfile) -> None:
    writer.rows.insert(entity_name_key(entity_reference(entity)), encode_row(entity_id_of(entity)))
    update_entity_count(writer, entity_kind_of(entity), entity.account, 1)
    put_entity(writer, entity)


def create_group(writer: Writer, space: int, command: CreateGroup) -> Result:
    """Create a group."""
    group = command.group
    if group.attached:
        return refused("BadEntity", "a new group has no policies")
    failed = _check_new_entity(writer, group)
    if failed is not None:
        return failed
    _insert_entity(writer, msgspec.structs.replace(group, created_ms=writer.state.date_ms))
    return done_with_access_change(writer, space)


def create_role(writer: Writer, space: int, command: CreateRole) -> Result:
    """Create a role."""
    role = command.role
    if role.attached or role.boundary:
        return refused("BadEntity", "a new role has no policies")
    failed = _check_new_entity(writer, role) or _invalid_role_error(role) or invalid_tags(role.tags)
    if failed is not None:
        return failed
    _insert_entity(writer, msgspec.structs.replace(role, created_ms=writer.state.date_ms))
    return done_with_access_change(writer, space)


def _invalid_role_error(role: Role) -> Failed | None:
    reason = invalid_text("a description", role.description, DESCRIPTION_CHARACTERS_MAX)
    if reason is None and not SESSION_S_MIN <= role.session_s_max <= SESSION_S_MAX:
        reason = f"a role's longest session has {SESSION_S_MIN} to {SESSION_S_MAX} seconds, not {role.session_s_max}"
    if reason is not None:
        return refused("BadEntity", reason)
    reason = invalid_documents_size((role.trust_policy,), TRUST_POLICY_CHARACTERS_MAX)
    return None if reason is None else refused("LimitExceeded", reason)


def create_policy(writer: Writer, space: int, command: CreatePolicy) -> Result:
    """Create a managed policy with a first version."""
    given = command.policy
    failed = _check_new_entity(writer, given) or invalid_tags(given.tags)
    if failed is not None:
        return failed
    reason = invalid_text("a description", given.description, DESCRIPTION_CHARACTERS_MAX)
    if reason is not None:
        return refused("BadEntity", reason)
    reason = invalid_policy_size(command.document, writer.state.level)
    if reason is not None:
        return refused("LimitExceeded", reason)
    policy = ManagedPolicy(
        policy_id=given.policy_id,
        account=given.account,
        name=given.name,
        path=given.path,
        description=given.description,
        created_ms=writer.state.date_ms,
        newest=0,
        tags=given.tags,
    )
    _insert_entity(writer, policy)
    add_policy_version(writer, policy, command.document, default=True)
    return done_with_access_change(writer, space)


def create_instance_profile(writer: Writer, space: int, command: CreateProfile) -> Result:
    """Create an instance profile."""
    profile = command.profile
    if profile.role:
        return refused("BadEntity", "a new instance profile has no role")
    failed = _check_new_entity(writer, profile) or invalid_tags(profile.tags)
    if failed is not None:
        return failed
    _insert_entity(writer, msgspec.structs.replace(profile, created_ms=writer.state.date_ms))
    return done_with_access_change(writer, space)


# ---- deleting


def delete_entity(writer: Writer, space: int, command: DeleteEntity) -> Result:
    """Delete a user, group, role or managed policy that is not in use."""
    entity = lookup_entity(writer, command.entity)
    if entity is None:
        return no_such_entity(command.entity)
    use = _describe_entity_use(writer, entity)
    if use is not None:
        return refused("DeleteConflict", f"the {command.entity.kind} {entity.name!r} {use}")
    if isinstance(entity, User):
        failed = check_account_empty(writer, entity)
        if failed is not None:
            return failed
        remove_identity_policies(writer, entity)
        delete_user_rows(writer, entity)
        return done_with_access_change(writer, space)
    if isinstance(entity, ManagedPolicy):
        writer.rows.delete(policy_document_key(entity.policy_id, entity.default))
    elif not isinstance(entity, InstanceProfile):
        remove_identity_policies(writer, entity)
    writer.rows.delete(entity_name_key(entity_reference(entity)))
    writer.rows.delete(entity_key(entity_kind_of(entity), entity_id_of(entity)))
    update_entity_count(writer, entity_kind_of(entity), entity.account, -1)
    return done_with_access_change(writer, space)


def _describe_entity_use(writer: Writer, entity: AnyEntity) -> str | None:
    """Return a phrase that says how an entity is still in use, such as "has users", or None if it can be deleted."""
    if isinstance(entity, ManagedPolicy):
        if entity.attachments or entity.boundaries:
            return "is attached, or is a permissions boundary"
        return "has versions besides the default one" if len(entity.versions) > 1 else None
    if isinstance(entity, InstanceProfile):
        return "has a role" if entity.role else None
    if entity.attached:
        return "has attached policies"
    if _has_rows_with_prefix(writer, inline_policies_prefix(entity)):
        return "has inline policies"
    if isinstance(entity, Group) and _has_rows_with_prefix(writer, entity_members_prefix(entity.group_id)):
        return "has users"
    if isinstance(entity, Role) and next(instance_profiles_of(writer.rows, entity), None) is not None:
        return "is in an instance profile"
    if isinstance(entity, User) and entity.groups:
        return "is in groups"
    return "has access keys" if isinstance(entity, User) and list_access_keys(writer, entity.name) else None


def _has_rows_with_prefix(writer: Writer, start: bytes) -> bool:
    return writer.rows.first(start, prefix_range_end(start)) is not None


# ---- changing


def rename_entity(writer: Writer, space: int, command: RenameEntity) -> Result:
    """Change the name or path of a user or group."""
    entity = lookup_entity(writer, command.entity)
    if entity is None:
        return no_such_entity(command.entity)
    if not isinstance(entity, User | Group):
        return refused("BadEntity", f"a {command.entity.kind} cannot be renamed")
    kind = entity_kind_of(entity)
    name = entity.name if command.name is None else command.name
    path = entity.path if command.path is None else command.path
    most = limits_at_level(writer.state.level).user_name_characters if kind == "user" else NAME_CHARACTERS_MAX[kind]
    reason = invalid_name(f"a {kind}'s name", name, 1, most) or invalid_path(path)
    if reason is not None:
        return refused("BadEntity", reason)
    renamed = msgspec.structs.replace(entity, name=name, path=path)
    if renamed == entity:
        return done_without_change(writer, space)
    new_row_key = user_key(name) if isinstance(entity, User) else entity_name_key(entity_reference(renamed))
    if name != entity.name and (
        writer.rows.get(new_row_key) is not None or {*find_conflicting_names(writer, renamed)} - {entity.name}
    ):
        return refused("EntityAlreadyExists", f"there is a {kind} {name!r} already")
    if isinstance(entity, User):
        rename_user(writer, entity, name, path)
        return done_with_access_change(writer, space)
    if name != entity.name:
        writer.rows.delete(entity_name_key(entity_reference(entity)))
        writer.rows.insert(new_row_key, encode_row(entity.group_id))
    put_entity(writer, renamed)
    return done_with_access_change(writer, space)


def change_role(writer: Writer, space: int, command: ChangeRole) -> Result:
    """Change the trust policy, description or maximum session duration of a role."""
    role_entity = Entity("role", command.account, command.name)
    role = lookup_entity(writer, role_entity)
    if not isinstance(role, Role):
        return no_such_entity(role_entity)
    names = ("trust_policy", "description", "session_s_max")
    values = {name: getattr(command, name) for name in names if getattr(command, name) is not None}
    after = msgspec.structs.replace(role, **values)
    failed = _invalid_role_error(after)
    if failed is not None:
        return failed
    if after == role:
        return done_without_change(writer, space)
    put_entity(writer, after)
    return done_with_access_change(writer, space)


def tag_entity(writer: Writer, space: int, command: TagEntity) -> Result:
    """Change the tags of a user, role, managed policy or instance profile."""
    entity = lookup_entity(writer, command.entity)
    if entity is None:
        return no_such_entity(command.entity)
    if isinstance(entity, Group):
        return refused("BadEntity", "a group has no tags")
    removed = {*command.removed}
    if isinstance(entity, User | Role) and writer.state.level >= CASE_INSENSITIVE_LEVEL:
        removed |= matching_tag_keys(entity.tags, (*command.removed, *command.tags)) - command.tags.keys()
    kept = {name: value for name, value in entity.tags.items() if name not in removed}
    tags = kept | command.tags
    failed = invalid_tags(tags)
    if failed is not None:
        return failed
    if tags == entity.tags:
        return done_without_change(writer, space)
    put_entity(writer, msgspec.structs.replace(entity, tags=tags))
    return done_with_access_change(writer, space)


def set_group_membership(writer: Writer, space: int, command: SetMembership) -> Result:
    """Add a user to a group, or remove the user from the group."""
    group = lookup_entity(writer, Entity("group", command.account, command.group))
    if not isinstance(group, Group):
        return no_such_entity(Entity("group", command.account, command.group))
    user = lookup_entity(writer, Entity("user", group.account, command.user))
    if not isinstance(user, User):
        return no_such_entity(Entity("user", command.account, command.user))
    row_key = entity_members_prefix(group.group_id) + user.canonical_id.encode()
    if command.member and group.group_id in user.groups:
        return done_without_change(writer, space)
    if command.member:
        if len(user.groups) >= (most := limits_at_level(writer.state.level).user_groups):
            return refused("LimitExceeded", f"the user {user.name!r} is in {most} groups, which is the limit")
        writer.rows.insert(row_key, b"")
        groups = (*user.groups, group.group_id)
    elif group.group_id not in user.groups:
        return refused("NoSuchEntity", f"the user {user.name!r} is not in the group {group.name!r}")
    else:
        writer.rows.delete(row_key)
        groups = tuple(one for one in user.groups if one != group.group_id)
    put_entity(writer, msgspec.structs.replace(user, groups=groups))
    return done_with_access_change(writer, space)


def set_instance_profile_role(writer: Writer, space: int, command: SetProfileRole) -> Result:
    """Add a role to an instance profile, or remove the role from the profile."""
    profile = lookup_entity(writer, command.profile)
    if not isinstance(profile, InstanceProfile):
        return no_such_entity(command.profile)
    role = lookup_entity(writer, Entity("role", profile.account, command.role))
    if not isinstance(role, Role):
        return no_such_entity(Entity("role", profile.account, command.role))
    row_key = entity_members_prefix(role.role_id) + profile.profile_id.encode()
    if command.member:
        if profile.role:
            return refused("LimitExceeded", f"the instance profile {profile.name!r} has a role, and can have only one")
        writer.rows.insert(row_key, b"")
    elif profile.role != role.name:
        return refused("NoSuchEntity", f"the role {role.name!r} is not in the instance profile {profile.name!r}")
    else:
        writer.rows.delete(row_key)
    put_entity(writer, msgspec.structs.replace(profile, role=role.name if command.member else ""))
    return done_with_access_change(writer, space)
