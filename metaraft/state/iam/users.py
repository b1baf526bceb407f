"""Applies the commands that add and remove users. Does no I/O (see `metaraft.state.machine`).

Rules: names, canonical ids, email addresses and access keys are each unique in the cluster. They can be used again
after their user is removed. The exception is the canonical id of a root user, because buckets and versions still have
that id as their owner.
"""

import msgspec

from metaraft.protocol.iam.commands import AddUser, CreateUser, JoinAccount, RemoveUser
from metaraft.protocol.iam.model import Entity, User
from metaraft.protocol.level_limits import limits_at_level
from metaraft.protocol.results import Failed, Result, refused
from metaraft.rows.access import (
    NAME_BYTES_MAX,
    AccountCounts,
    account_entity_counts,
    entity_members_prefix,
    entity_name_key,
    entity_reference,
)
from metaraft.rows.encoding import encode_row
from metaraft.rows.quotas import account_quota_key
from metaraft.rows.schema import user_email_key, user_id_key, user_key
from metaraft.state.iam.access_keys import (
    check_access_key_unused,
    delete_user_access_keys,
    insert_access_key,
    invalid_access_key_reason,
    reassign_access_keys,
)
from metaraft.state.iam.policies import remove_identity_policies
from metaraft.state.iam.writer import (
    Writer,
    done_with_access_change,
    find_conflicting_names,
    invalid_account,
    invalid_name,
    invalid_path,
    invalid_tags,
    lookup_entity,
    put_entity,
    update_entity_count,
)

DISPLAY_NAME_BYTES_MAX = 256
EMAIL_BYTES_MAX = 254
"""The maximum length of an email address. RFC 5321, 4.5.3.1.3, allows 256 octets including the angle brackets."""

_IAM_ERROR_CODES = {"UserExists": "EntityAlreadyExists", "BadUser": "BadEntity", "TooManyUsers": "LimitExceeded"}


def _invalid_user_reason(writer: Writer, user: User) -> str | None:
    reason = (
        invalid_name("a user's name", user.name, 1, limits_at_level(writer.state.level).user_name_characters)
        or invalid_name("a canonical id", user.canonical_id, 1, NAME_BYTES_MAX)
        or invalid_name("a display name", user.display_name, 0, DISPLAY_NAME_BYTES_MAX)
        or invalid_name("an email address", user.email, 0, EMAIL_BYTES_MAX)
        or invalid_path(user.path)
    )
    if reason is None and (user.attached or user.groups or user.boundary):
        reason = "a new user has no groups and policies"
    return reason or (invalid_account(writer, user.account) if user.account else None)


def add_user(writer: Writer, space: int, command: AddUser) -> Result:
    """Create a user with its first access key."""
    user, key = command.user, command.key
    reason = _invalid_user_reason(writer, user) or invalid_access_key_reason(key, writer.state.level)
    if reason is None and key.user != user.name:
        reason = f"the key is of the user {key.user!r}, not {user.name!r}"
    failed = _check_new_user(writer, user, reason) or check_access_key_unused(writer, key) or _check_user_limit(writer)
    if failed is not None:
        return failed
    _insert_user(writer, user)
    insert_access_key(writer, key)
    return done_with_access_change(writer, space)


def create_user(writer: Writer, space: int, command: CreateUser) -> Result:
    """Create a user without access keys."""
    user = command.user
    failed = _check_new_user(writer, user, _invalid_user_reason(writer, user)) or _check_user_limit(writer)
    if failed is not None:
        return msgspec.structs.replace(failed, code=_IAM_ERROR_CODES.get(failed.code, failed.code))
    _insert_user(writer, user)
    return done_with_access_change(writer, space)


def _check_new_user(writer: Writer, user: User, reason: str | None) -> Failed | None:
    """Return the error that prevents adding a user, or None.

    `reason` describes an invalid value that the caller has already found, if any.
    """
    if reason is not None:
        return refused("BadUser", reason)
    rows = writer.rows
    if rows.get(user_key(user.name)) is not None:
        return refused("UserExists", f"there is a user {user.name!r} already")
    if user.account and (taken := find_conflicting_names(writer, user)):
        return refused("UserExists", f"there is a user {taken[0]!r} already")
    if rows.get(user_id_key(user.canonical_id)) is not None:
        return refused("UserExists", f"the canonical id {user.canonical_id!r} is or was another user's")
    if user.email and rows.get(user_email_key(user.email)) is not None:
        return refused("UserExists", f"the email address {user.email!r} is another user's")
    return invalid_tags(user.tags)


def _check_user_limit(writer: Writer) -> Failed | None:
    users = writer.state.users
    if users < (most := limits_at_level(writer.state.level).users):
        return None
    return refused("TooManyUsers", f"there are {users} users; at most {most} are possible")


def _insert_user(writer: Writer, user: User) -> None:
    put_entity(writer, msgspec.structs.replace(user, created_ms=writer.state.date_ms))
    writer.rows.insert(user_id_key(user.canonical_id), encode_row(user.name))
    if user.email:
        writer.rows.insert(user_email_key(user.email), encode_row(user.name))
    if user.account:
        writer.rows.insert(entity_name_key(entity_reference(user)), encode_row(user.canonical_id))
        update_entity_count(writer, "user", user.account, 1)
    writer.state.users += 1


def remove_user(writer: Writer, space: int, command: RemoveUser) -> Result:
    """Delete a user with its access keys, memberships and policies."""
    user = lookup_entity(writer, Entity("user", "", command.name))
    if not isinstance(user, User):
        return refused("NoSuchUser", f"there is no user {command.name!r}")
    failed = check_account_empty(writer, user)
    if failed is not None:
        return failed
    delete_user_access_keys(writer, user.name)
    _delete_user_except_keys(writer, space, user)
    return done_with_access_change(writer, space)


def move_root_user_into_account(writer: Writer, space: int, command: JoinAccount) -> Result:
    """Turn a root user into an IAM user of another account."""
    old = lookup_entity(writer, Entity("user", "", command.name))
    if not isinstance(old, User):
        return refused("NoSuchUser", f"there is no user {command.name!r}")
    if old.account or command.account in ("", old.canonical_id, command.canonical_id):
        return refused("BadUser", f"only a user with an account of its own can join another one, and not {old.name!r}")
    new = User(old.name, command.canonical_id, old.display_name, old.email, account=command.account, rates=old.rates)
    if reason := _invalid_user_reason(writer, new):
        return refused("BadUser", reason)
    if taken := find_conflicting_names(writer, new):
        return refused("UserExists", f"the account has a user {taken[0]!r} already")
    if writer.rows.get(user_id_key(new.canonical_id)) is not None:
        return refused("UserExists", f"the canonical id {new.canonical_id!r} is or was another user's")
    if (failed := check_account_empty(writer, old)) is not None:
        return failed
    _delete_user_except_keys(writer, space, old)
    _insert_user(writer, new)
    return done_with_access_change(writer, space)


def _delete_user_except_keys(writer: Writer, space: int, user: User) -> None:
    for group_id in user.groups:
        writer.rows.delete(entity_members_prefix(group_id) + user.canonical_id.encode())
    remove_identity_policies(writer, user)
    delete_user_rows(writer, user)
    if writer.rows.get(quota := account_quota_key(space, user.canonical_id)) is not None:
        writer.rows.delete(quota)


def check_account_empty(writer: Writer, user: User) -> Failed | None:
    """Return the error DeleteConflict if `user` is the root user of an account that still has IAM entities, or None."""
    counts = AccountCounts() if user.account else account_entity_counts(writer.rows, user.canonical_id)
    if counts == AccountCounts():
        return None
    found = f"{counts.user} user, {counts.group} group, {counts.role} role, {counts.policy} policy"
    if counts.profile:
        found += f", {counts.profile} instance profile"
    return refused("DeleteConflict", f"the account of {user.name!r} still has entities of IAM: {found}")


def delete_user_rows(writer: Writer, user: User) -> None:
    """Delete the rows of a user. The user's keys, group memberships and policies must already be removed."""
    rows = writer.rows
    if user.email:
        rows.delete(user_email_key(user.email))
    if user.account:
        rows.delete(user_id_key(user.canonical_id))
        rows.delete(entity_name_key(entity_reference(user)))
        update_entity_count(writer, "user", user.account, -1)
    else:
        rows.put(user_id_key(user.canonical_id), encode_row(""))
    rows.delete(user_key(user.name))
    writer.state.users -= 1


def rename_user(writer: Writer, user: User, name: str, path: str) -> None:
    """Change the name and path of a user, and reassign its access keys to the new name."""
    rows = writer.rows
    renamed = msgspec.structs.replace(user, name=name, path=path)
    if user.name != renamed.name:
        rows.delete(user_key(user.name))
        rows.put(user_id_key(user.canonical_id), encode_row(renamed.name))
        if user.email:
            rows.put(user_email_key(user.email), encode_row(renamed.name))
        if user.account:
            rows.delete(entity_name_key(entity_reference(user)))
            rows.insert(entity_name_key(entity_reference(renamed)), encode_row(user.canonical_id))
        reassign_access_keys(writer, user.name, renamed.name)
    put_entity(writer, renamed)
