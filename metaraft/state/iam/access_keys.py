"""Applies the commands that add, change and remove access keys. Does no I/O (see `metaraft.state.machine`)."""

import msgspec

from metaraft.protocol.clock import TOLERANCE_MS
from metaraft.protocol.iam.commands import (
    AddAccessKey,
    ChangeAccessKey,
    RemoveAccessKey,
    ReplaceSealedSecrets,
    ReportKeyUse,
)
from metaraft.protocol.iam.model import (
    DESCRIPTION_CHARACTERS_MAX,
    AccessKey,
    Entity,
)
from metaraft.protocol.level_limits import limits_at_level
from metaraft.protocol.results import Failed, Result, refused
from metaraft.rows.access import decode_access_key
from metaraft.rows.schema import access_key_row_key, prefix_range_end, user_access_keys_prefix
from metaraft.state.iam.documents import invalid_policy_size
from metaraft.state.iam.writer import (
    Writer,
    done_with_access_change,
    done_without_change,
    invalid_name,
    invalid_text,
    lookup_entity,
    put_access_key,
)

ACCESS_KEY_BYTES_MAX = 128
"""The maximum length of an access key id. In IAM's AccessKey type, AccessKeyId has 16 to 128 characters."""

SEALED_SECRET_BYTES_MAX = 1024
"""The maximum size of an encrypted secret key. It is far more than a secret key of 128 characters needs."""

KEYS_CHANGED_MAX = 1000
"""The maximum number of access keys whose last-use time or encrypted secret one command may change."""

_USE_TEXT_CHARACTERS_MAX = 64
_EXTERNAL_CHARACTERS_MAX = 8192


def invalid_access_key_reason(key: AccessKey, level: int) -> str | None:
    """Return the reason why an access key is invalid and cannot be added, or None if it is valid."""
    if not 0 < len(key.sealed_secret) <= SEALED_SECRET_BYTES_MAX:
        return f"a sealed secret has 1 to {SEALED_SECRET_BYTES_MAX} bytes, this one {len(key.sealed_secret)}"
    if key.used is not None:
        return "a new access key has not been used"
    return invalid_name("an access key", key.access_key, 1, ACCESS_KEY_BYTES_MAX) or _invalid_optional_fields_reason(
        key, level
    )


def _invalid_optional_fields_reason(key: AccessKey, level: int) -> str | None:
    return (
        invalid_text("a description", key.description, DESCRIPTION_CHARACTERS_MAX)
        or invalid_policy_size(key.policy, level)
        or invalid_text("an external user", key.external, _EXTERNAL_CHARACTERS_MAX)
    )


def check_access_key_unused(writer: Writer, key: AccessKey) -> Failed | None:
    """Return the error KeyExists if an access key with the same id exists, or None."""
    if writer.rows.get(access_key_row_key(key.access_key)) is not None:
        return refused("KeyExists", f"there is an access key {key.access_key!r} already")
    return None


def insert_access_key(writer: Writer, key: AccessKey) -> None:
    """Write a new access key."""
    put_access_key(writer, msgspec.structs.replace(key, created_ms=writer.state.date_ms))
    writer.rows.insert(user_access_keys_prefix(key.user) + key.access_key.encode(), b"")


def list_access_keys(writer: Writer, name: str) -> list[str]:
    """Return the ids of a user's access keys."""
    start = user_access_keys_prefix(name)
    return [key[len(start) :].decode() for key, _ in writer.rows.scan(start, prefix_range_end(start))]


def delete_user_access_keys(writer: Writer, name: str) -> None:
    """Delete all access keys of a user."""
    for access_key in list_access_keys(writer, name):
        _delete_access_key(writer, name, access_key)


def _delete_access_key(writer: Writer, name: str, access_key: str) -> None:
    writer.rows.delete(user_access_keys_prefix(name) + access_key.encode())
    writer.rows.delete(access_key_row_key(access_key))


def reassign_access_keys(writer: Writer, name: str, renamed: str) -> None:
    """Reassign the access keys of the user `name` to the user's new name, `renamed`."""
    for access_key in list_access_keys(writer, name):
        key = _find_access_key(writer, access_key)
        assert key is not None, "a key in the list of a user exists"
        put_access_key(writer, msgspec.structs.replace(key, user=renamed))
        writer.rows.delete(user_access_keys_prefix(name) + access_key.encode())
        writer.rows.insert(user_access_keys_prefix(renamed) + access_key.encode(), b"")


def _find_access_key(writer: Writer, name: str) -> AccessKey | None:
    if invalid_name("an access key", name, 1, ACCESS_KEY_BYTES_MAX) is not None:
        return None
    row = writer.rows.get(access_key_row_key(name))
    return None if row is None else decode_access_key(row)


def add_access_key(writer: Writer, space: int, command: AddAccessKey) -> Result:
    """Add an access key to a user."""
    key = command.key
    reason = invalid_access_key_reason(key, writer.state.level)
    if reason is not None:
        return refused("BadUser", reason)
    user = lookup_entity(writer, Entity("user", command.account, key.user))
    if user is None:
        return refused("NoSuchUser", f"there is no user {key.user!r}")
    key = msgspec.structs.replace(key, user=user.name)
    failed = check_access_key_unused(writer, key)
    if failed is not None:
        return failed
    count = len(list_access_keys(writer, key.user))
    if count >= (most := limits_at_level(writer.state.level).user_keys):
        message = f"the user {key.user!r} has {count} keys; at most {most} are possible"
        return refused("TooManyKeys", message)
    insert_access_key(writer, key)
    return done_with_access_change(writer, space)


def remove_access_key(writer: Writer, space: int, command: RemoveAccessKey) -> Result:
    """Delete an access key. A user's last key may be deleted too."""
    key = _find_access_key(writer, command.access_key)
    if key is None:
        return _no_such_key(command.access_key)
    _delete_access_key(writer, key.user, key.access_key)
    return done_with_access_change(writer, space)


def _no_such_key(name: str) -> Failed:
    return refused("NoSuchAccessKey", f"there is no access key {name!r}")


def change_access_key(writer: Writer, space: int, command: ChangeAccessKey) -> Result:
    """Change the status, expiry, description, policy, secret or external user of an access key."""
    key = _find_access_key(writer, command.access_key)
    if key is None:
        return _no_such_key(command.access_key)
    names = ("active", "expires_ms", "description", "policy", "sealed_secret", "external")
    values = {name: getattr(command, name) for name in names if getattr(command, name) is not None}
    after = msgspec.structs.replace(key, **values)
    reason = invalid_access_key_reason(msgspec.structs.replace(after, used=None), writer.state.level)
    if reason is not None:
        return refused("BadUser", reason)
    if after == key:
        return done_without_change(writer, space)
    put_access_key(writer, after)
    return done_with_access_change(writer, space)


def record_access_key_last_use(writer: Writer, space: int, command: ReportKeyUse) -> Result:
    """Store when access keys were last used. Unknown keys are ignored, and so are uses older than the stored use."""
    if len(command.uses) > KEYS_CHANGED_MAX:
        return _too_many_keys_error(len(command.uses))
    for use in command.uses.values():
        if max(len(use.service), len(use.region)) > _USE_TEXT_CHARACTERS_MAX:
            return refused("BadCommand", f"a service or region has at most {_USE_TEXT_CHARACTERS_MAX} characters")
    future_ms = writer.state.date_ms + TOLERANCE_MS if writer.state.level >= 7 else 2**64  # from a wrong clock
    for name, use in command.uses.items():
        key = _find_access_key(writer, name)
        if key is not None and (key.used is None or not use.used_ms <= key.used.used_ms <= future_ms):
            put_access_key(writer, msgspec.structs.replace(key, used=use))
    return done_without_change(writer, space)


def replace_sealed_secrets(writer: Writer, space: int, command: ReplaceSealedSecrets) -> Result:
    """Replace the encrypted secrets of access keys. A secret is replaced only if its stored value is the one that the
    command expects."""
    if len(command.secrets) > KEYS_CHANGED_MAX:
        return _too_many_keys_error(len(command.secrets))
    if any(not 0 < len(new) <= SEALED_SECRET_BYTES_MAX for _, new in command.secrets.values()):
        return refused("BadCommand", f"a sealed secret has 1 to {SEALED_SECRET_BYTES_MAX} bytes")
    for name, (expected, new) in command.secrets.items():
        key = _find_access_key(writer, name)
        if key is not None and key.sealed_secret == expected:
            put_access_key(writer, msgspec.structs.replace(key, sealed_secret=new))
    return done_without_change(writer, space)


def _too_many_keys_error(count: int) -> Failed:
    return refused("BadCommand", f"one command can change at most {KEYS_CHANGED_MAX} keys, not {count}")
