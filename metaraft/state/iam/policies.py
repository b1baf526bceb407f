"""Applies the commands on managed policies and their versions, inline policies, and permissions boundaries. Does no I/O
(see `metaraft.state.machine`).

Rules: the row of a user, group or role has the ids of its managed policies. Each such use of a policy also has a
POLICY_USE row, and is counted in the policy's row. So a policy in use is never deleted, and one read finds all policies
of an identity.
"""

import msgspec

from metaraft.protocol.iam.commands import (
    AttachPolicy,
    ChangePolicyVersion,
    CreatePolicyVersion,
    SetBoundary,
    SetInlinePolicy,
)
from metaraft.protocol.iam.model import (
    AWS_ACCOUNT,
    INLINE_CHARACTERS_MAX,
    NAME_CHARACTERS_MAX,
    POLICY_VERSIONS_MAX,
    Entity,
    Group,
    InstanceProfile,
    ManagedPolicy,
    PolicyVersion,
)
from metaraft.protocol.level_limits import limits_at_level
from metaraft.protocol.results import Failed, Result, refused
from metaraft.rows.access import (
    Identity,
    account_of,
    entity_kind_of,
    inline_policies,
    inline_policies_prefix,
    policy_by_id,
    policy_document_key,
    policy_use_key,
)
from metaraft.rows.spellings import resolve_stored_name
from metaraft.state.iam.documents import invalid_documents_size, invalid_policy_size
from metaraft.state.iam.writer import (
    Writer,
    done_with_access_change,
    done_without_change,
    invalid_name,
    lookup_entity,
    no_such_entity,
    put_entity,
)

INLINE_POLICIES_MAX = 100
"""The maximum number of inline policies of one user, group or role. One command may have to delete them all."""

# ---- lookups


def find_identity(writer: Writer, entity: Entity) -> Identity | Failed:
    """Return the user, group or role that `entity` refers to.

    Returns the error NoSuchEntity if it does not exist, and BadEntity if it is of a kind that cannot have policies.
    """
    found = lookup_entity(writer, entity)
    if isinstance(found, ManagedPolicy | InstanceProfile):
        return refused("BadEntity", f"a {entity.kind} has no policies")
    return found or no_such_entity(entity)


def find_policy(writer: Writer, entity: Entity) -> ManagedPolicy | Failed:
    """Return the managed policy that `entity` refers to, or the error NoSuchEntity if it does not exist."""
    found = lookup_entity(writer, entity)
    return found if isinstance(found, ManagedPolicy) else no_such_entity(entity)


def _find_attachable_policy(writer: Writer, identity: Identity, entity: Entity) -> ManagedPolicy | Failed:
    """Return a managed policy that can be attached to an identity.

    Returns the error NoSuchEntity if the policy does not exist, or belongs neither to the identity's account nor to
    AWS.
    """
    if entity.account not in (account_of(identity), AWS_ACCOUNT):
        return no_such_entity(entity)
    return find_policy(writer, entity)


# ---- uses of policies


def _update_policy_use(
    writer: Writer, identity: Identity, policy: ManagedPolicy, change: int, *, boundary: bool = False
) -> None:
    """Record that an identity starts (`change` 1) or stops (-1) using a policy, as an attachment or as its
    `boundary`."""
    row_key = policy_use_key(policy.policy_id, identity, boundary=boundary)
    if change > 0:
        writer.rows.insert(row_key, b"")
    else:
        writer.rows.delete(row_key)
    name = "boundaries" if boundary else "attachments"
    put_entity(writer, msgspec.structs.replace(policy, **{name: getattr(policy, name) + change}))


def attach_policy(writer: Writer, space: int, command: AttachPolicy) -> Result:
    """Attach or detach a managed policy."""
    identity = find_identity(writer, command.entity)
    if isinstance(identity, Failed):
        return identity
    policy = _find_attachable_policy(writer, identity, command.policy)
    if isinstance(policy, Failed):
        return policy
    before = identity.attached
    if command.attached and policy.policy_id in before:
        return done_without_change(writer, space)
    if not command.attached and policy.policy_id not in before:
        return refused("NoSuchEntity", f"the policy {policy.name!r} is not attached to {identity.name!r}")
    if command.attached and len(before) >= limits_at_level(writer.state.level).attached_policies:
        return refused("LimitExceeded", f"{identity.name!r} has {len(before)} attached policies, which is the limit")
    after = (*before, policy.policy_id) if command.attached else tuple(one for one in before if one != policy.policy_id)
    put_entity(writer, msgspec.structs.replace(identity, attached=after))
    _update_policy_use(writer, identity, policy, 1 if command.attached else -1)
    return done_with_access_change(writer, space)


def set_permissions_boundary(writer: Writer, space: int, command: SetBoundary) -> Result:
    """Replace or remove the permissions boundary of a user or role."""
    identity = find_identity(writer, command.entity)
    if isinstance(identity, Failed):
        return identity
    if isinstance(identity, Group):
        return refused("BadEntity", "a group has no permissions boundary")
    policy = None if command.policy is None else _find_attachable_policy(writer, identity, command.policy)
    if isinstance(policy, Failed):
        return policy
    if policy is None and not identity.boundary:
        return refused("NoSuchEntity", f"{identity.name!r} has no permissions boundary")
    after = "" if policy is None else policy.policy_id
    if after == identity.boundary:
        return done_without_change(writer, space)
    if identity.boundary:
        _update_policy_use(writer, identity, policy_by_id(writer.rows, identity.boundary), -1, boundary=True)
    if policy is not None:
        _update_policy_use(writer, identity, policy, 1, boundary=True)
    put_entity(writer, msgspec.structs.replace(identity, boundary=after))
    return done_with_access_change(writer, space)


def remove_identity_policies(writer: Writer, identity: Identity) -> None:
    """Detach the policies of an identity that is being deleted, remove its permissions boundary, and delete its inline
    policies."""
    for policy_id in identity.attached:
        _update_policy_use(writer, identity, policy_by_id(writer.rows, policy_id), -1)
    if not isinstance(identity, Group) and identity.boundary:
        _update_policy_use(writer, identity, policy_by_id(writer.rows, identity.boundary), -1, boundary=True)
    start = inline_policies_prefix(identity)
    for name in [name for name, _ in inline_policies(writer.rows, identity)]:
        writer.rows.delete(start + name.encode())


# ---- inline policies


def set_inline_policy(writer: Writer, space: int, command: SetInlinePolicy) -> Result:
    """Write or delete an inline policy."""
    identity = find_identity(writer, command.entity)
    if isinstance(identity, Failed):
        return identity
    reason = invalid_name("a policy's name", command.name, 1, NAME_CHARACTERS_MAX["policy"])
    if reason is not None:
        return refused("BadEntity", reason)
    documents = dict(inline_policies(writer.rows, identity))
    name = resolve_stored_name(writer.rows, inline_policies_prefix(identity), command.name, writer.state.level)
    before = documents.pop(name, None)
    row_key = inline_policies_prefix(identity) + name.encode()
    if command.document is None:
        if before is None:
            return refused("NoSuchEntity", f"{identity.name!r} has no inline policy {command.name!r}")
        writer.rows.delete(row_key)
        return done_with_access_change(writer, space)
    if before == command.document:
        return done_without_change(writer, space)
    if len(documents) >= INLINE_POLICIES_MAX:
        return refused(
            "LimitExceeded", f"{identity.name!r} has {INLINE_POLICIES_MAX} inline policies, which is the limit"
        )
    reason = invalid_documents_size(
        (*documents.values(), command.document), INLINE_CHARACTERS_MAX[entity_kind_of(identity)]
    )
    if reason is not None:
        return refused("LimitExceeded", reason)
    writer.rows.put(row_key, command.document.encode())
    return done_with_access_change(writer, space)


# ---- versions


def create_policy_version(writer: Writer, space: int, command: CreatePolicyVersion) -> Result:
    """Add a version to a managed policy."""
    policy = find_policy(writer, command.policy)
    if isinstance(policy, Failed):
        return policy
    if len(policy.versions) >= POLICY_VERSIONS_MAX:
        return refused(
            "LimitExceeded", f"the policy {policy.name!r} has {POLICY_VERSIONS_MAX} versions; delete one first"
        )
    reason = invalid_policy_size(command.document, writer.state.level)
    if reason is not None:
        return refused("LimitExceeded", reason)
    add_policy_version(writer, policy, command.document, default=command.default)
    return done_with_access_change(writer, space)


def add_policy_version(writer: Writer, policy: ManagedPolicy, document: str, *, default: bool) -> None:
    """Add a version to a policy, and write the policy's row."""
    now, number = writer.state.date_ms, policy.newest + 1
    writer.rows.insert(policy_document_key(policy.policy_id, number), document.encode())
    after = msgspec.structs.replace(
        policy,
        changed_ms=now,
        default=number if default else policy.default,
        newest=number,
        versions=(*policy.versions, PolicyVersion(number, now)),
    )
    put_entity(writer, after)


def change_policy_version(writer: Writer, space: int, command: ChangePolicyVersion) -> Result:
    """Delete a version of a managed policy, or make it the default version."""
    policy = find_policy(writer, command.policy)
    if isinstance(policy, Failed):
        return policy
    if command.number not in {version.number for version in policy.versions}:
        return refused("NoSuchEntity", f"the policy {policy.name!r} has no version {command.number}")
    default = command.number == policy.default
    if default and command.delete:
        return refused("DeleteConflict", f"the version {command.number} is the default one of {policy.name!r}")
    if default:
        return done_without_change(writer, space)
    if command.delete:
        writer.rows.delete(policy_document_key(policy.policy_id, command.number))
        left = tuple(version for version in policy.versions if version.number != command.number)
        policy = msgspec.structs.replace(policy, versions=left)
    else:
        policy = msgspec.structs.replace(policy, default=command.number)
    put_entity(writer, msgspec.structs.replace(policy, changed_ms=writer.state.date_ms))
    return done_with_access_change(writer, space)
