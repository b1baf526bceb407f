"""Helpers for all IAM commands: they write rows, check limits and count an account's entities. Does no I/O.

The state machine checks only lengths and NUL characters. IAM's other rules for names, paths and documents are checked
before a command enters the log.
"""

from typing import Protocol

import msgspec

from metaraft.protocol.command_and_query import Done
from metaraft.protocol.iam.model import (
    AWS_ACCOUNT,
    PATH_CHARACTERS_MAX,
    TAG_KEY_CHARACTERS_MAX,
    TAG_VALUE_CHARACTERS_MAX,
    TAGS_MAX,
    AccessKey,
    Entity,
    EntityKind,
    User,
)
from metaraft.protocol.results import Failed, refused
from metaraft.rows.access import (
    NAME_BYTES_MAX,
    AccountCounts,
    AnyEntity,
    account_entity_counts,
    account_key,
    decode_name,
    entity_id_of,
    entity_key,
    entity_kind_of,
    entity_names_prefix,
    entity_reference,
    find_entity,
)
from metaraft.rows.encoding import encode_row
from metaraft.rows.schema import Rows, State, access_key_row_key, user_id_key, user_key
from metaraft.rows.spellings import find_case_variants


class Writer(Protocol):
    """The subset of `metaraft.state.counters.Counters` that the IAM commands use."""

    rows: Rows
    state: State

    def next_revision(self, space: int) -> int:
        """Increment the metadata revision of a space (a partition of the metadata) and return it."""

    def revision(self, space: int) -> int:
        """Return the newest metadata revision of a space (a partition of the metadata)."""

    def bump_access_revision(self) -> None:
        """Increment the access revision, because access rules have changed."""


def done_with_access_change(writer: Writer, space: int) -> Done:
    """Increment the metadata revision and the access revision (the version of the access rules), and return the result
    of a command that changed access rules."""
    writer.bump_access_revision()
    return Done(writer.next_revision(space))


def done_without_change(writer: Writer, space: int) -> Done:
    """Return the result of a command that succeeded without changing anything."""
    return Done(writer.revision(space))


# ---- rows


def lookup_entity(writer: Writer, entity: Entity) -> AnyEntity | None:
    """Return the stored user, group, role, policy or instance profile that `entity` refers to, or None."""
    return find_entity(writer.rows, entity, writer.state.level)


def find_conflicting_names(writer: Writer, entity: AnyEntity) -> list[str]:
    """Return the existing names in the entity's account that conflict with its name, for example by differing only in
    case."""
    named = entity_reference(entity)
    return find_case_variants(
        writer.rows, entity_names_prefix(named.kind, named.account), named.name, writer.state.level
    )


def put_entity(writer: Writer, entity: AnyEntity) -> None:
    """Write the row of a user, group, role or policy."""
    key = (
        user_key(entity.name) if isinstance(entity, User) else entity_key(entity_kind_of(entity), entity_id_of(entity))
    )
    writer.rows.put(key, encode_row(entity))


def put_access_key(writer: Writer, key: AccessKey) -> None:
    """Write the row of an access key."""
    writer.rows.put(access_key_row_key(key.access_key), encode_row(key))


def update_entity_count(writer: Writer, kind: EntityKind, account: str, change: int) -> None:
    """Add `change` to an account's count of entities of one kind."""
    counts = account_entity_counts(writer.rows, account)
    setattr(counts, kind, getattr(counts, kind) + change)
    if counts == AccountCounts():
        writer.rows.delete(account_key(account))
    else:
        writer.rows.put(account_key(account), encode_row(counts))


# ---- validation


def invalid_name(what: str, value: str, bytes_min: int, bytes_max: int) -> str | None:
    """Return an error message if a name has the wrong length or contains NUL, which a row key cannot store. Otherwise
    return None."""
    size = len(value.encode())
    if bytes_min <= size <= bytes_max and "\x00" not in value:
        return None
    return f"{what} has {bytes_min} to {bytes_max} bytes without NUL, this one {size}"


def invalid_text(what: str, value: str, characters_max: int) -> str | None:
    """Return an error message if a text is too long, or None."""
    return None if len(value) <= characters_max else f"{what} has at most {characters_max} characters, not {len(value)}"


def invalid_account(writer: Writer, account: str) -> str | None:
    """Return the reason why IAM entities cannot be created in an account, or None.

    The operator's account is valid although no row exists for its root user.
    """
    reason = invalid_name("an account's canonical id", account, 1, NAME_BYTES_MAX)
    if reason is not None or account == AWS_ACCOUNT:
        return reason
    row = writer.rows.get(user_id_key(account))
    if row is None:
        return None
    user = writer.rows.get(user_key(decode_name(row))) if decode_name(row) else None
    if user is None:
        return f"the account {account!r} was removed"
    return None if _decode_user(user).account == "" else f"{account!r} is an IAM user, not an account"


_decode_user = msgspec.msgpack.Decoder(User).decode


def invalid_path(path: str) -> str | None:
    """Return an error message if an IAM path is too long, or None."""
    return invalid_text("a path", path, PATH_CHARACTERS_MAX)


def invalid_tags(tags: dict[str, str]) -> Failed | None:
    """Return an error if there are too many tags, or a tag's key or value is too long. Otherwise return None."""
    if len(tags) > TAGS_MAX:
        return refused("LimitExceeded", f"at most {TAGS_MAX} tags are possible, not {len(tags)}")
    for name, value in tags.items():
        reason = invalid_text("a tag's key", name, TAG_KEY_CHARACTERS_MAX)
        reason = reason or invalid_text("a tag's value", value, TAG_VALUE_CHARACTERS_MAX)
        if reason is not None:
            return refused("BadEntity", reason)
    return None


def no_such_entity(entity: Entity) -> Failed:
    """Return the error NoSuchEntity for an entity."""
    return refused("NoSuchEntity", f"there is no {entity.kind} {entity.name!r} in this account")
