"""Helpers for all commands on access control: they write rows, check limits and count an account's entities. Pure.

Only lengths and NUL are checked in the state machine. IAM's other rules for names, paths and documents are checked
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
    account_counts,
    account_key,
    decode_name,
    entity_key,
    entity_of,
    find_entity,
    id_of,
    kind_of,
    names_key,
)
from metaraft.rows.encoding import encode_row
from metaraft.rows.schema import Rows, State, access_key_key, user_id_key, user_key
from metaraft.rows.spellings import spellings


class Writer(Protocol):
    """The part of `metaraft.state.counters.Counters` that these commands use."""

    rows: Rows
    state: State

    def revise(self, space: int) -> int:
        """Increment the revision of a space and return it."""

    def revision(self, space: int) -> int:
        """The newest revision of a space."""

    def revise_access(self) -> None:
        """Note a change of access rules."""


def changed(writer: Writer, space: int) -> Done:
    """Raise the access revision and the revision, and return the result of a command that changed access rules."""
    writer.revise_access()
    return Done(writer.revise(space))


def unchanged(writer: Writer, space: int) -> Done:
    """The result of a command that had nothing to change."""
    return Done(writer.revision(space))


# ---- rows


def find(writer: Writer, entity: Entity) -> AnyEntity | None:
    """The entity with that name."""
    return find_entity(writer.rows, entity, writer.state.level)


def namesakes(writer: Writer, entity: AnyEntity) -> list[str]:
    """The names in the account of an entity that count as equal to the entity's name."""
    named = entity_of(entity)
    return spellings(writer.rows, names_key(named.kind, named.account), named.name, writer.state.level)


def put_entity(writer: Writer, entity: AnyEntity) -> None:
    """Write the row of a user, group, role or policy."""
    key = user_key(entity.name) if isinstance(entity, User) else entity_key(kind_of(entity), id_of(entity))
    writer.rows.put(key, encode_row(entity))


def put_access_key(writer: Writer, key: AccessKey) -> None:
    """Write the row of an access key."""
    writer.rows.put(access_key_key(key.access_key), encode_row(key))


def count_entity(writer: Writer, kind: EntityKind, account: str, change: int) -> None:
    """Change how many entities of a kind an account has."""
    counts = account_counts(writer.rows, account)
    setattr(counts, kind, getattr(counts, kind) + change)
    if counts == AccountCounts():
        writer.rows.delete(account_key(account))
    else:
        writer.rows.put(account_key(account), encode_row(counts))


# ---- refusals


def invalid_name(what: str, value: str, bytes_min: int, bytes_max: int) -> str | None:
    """Why a name has the wrong length, or cannot be in the key of a row; None if it can."""
    size = len(value.encode())
    if bytes_min <= size <= bytes_max and "\x00" not in value:
        return None
    return f"{what} has {bytes_min} to {bytes_max} bytes without NUL, this one {size}"


def invalid_text(what: str, value: str, characters_max: int) -> str | None:
    """Why a text is too long, or None."""
    return None if len(value) <= characters_max else f"{what} has at most {characters_max} characters, not {len(value)}"


def invalid_account(writer: Writer, account: str) -> str | None:
    """Why an account cannot have entities, or None. The operator's account has no root user in the rows."""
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
    """Why a path is too long, or None."""
    return invalid_text("a path", path, PATH_CHARACTERS_MAX)


def invalid_tags(tags: dict[str, str]) -> Failed | None:
    """The refusal of tags that are too many or too long, or None."""
    if len(tags) > TAGS_MAX:
        return refused("LimitExceeded", f"at most {TAGS_MAX} tags are possible, not {len(tags)}")
    for name, value in tags.items():
        reason = invalid_text("a tag's key", name, TAG_KEY_CHARACTERS_MAX)
        reason = reason or invalid_text("a tag's value", value, TAG_VALUE_CHARACTERS_MAX)
        if reason is not None:
            return refused("BadEntity", reason)
    return None


def no_such_entity(entity: Entity) -> Failed:
    """The refusal NoSuchEntity."""
    return refused("NoSuchEntity", f"there is no {entity.kind} {entity.name!r} in this account")
