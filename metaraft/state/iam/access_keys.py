"""Applies the commands that add, change and remove access keys. Does no I/O (see `metaraft.state.machine`)."""

import msgspec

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
from metaraft.protocol.results import Failed, Result, refused
from metaraft.rows.access import decode_access_key
from metaraft.rows.schema import access_key_key, successor, user_keys_key
from metaraft.state.iam.documents import invalid_policy
from metaraft.state.iam.writer import (
    Writer,
    changed,
    find,
    invalid_name,
    invalid_text,
    put_access_key,
    unchanged,
)

USER_KEYS_MAX = 100
"""The maximum number of access keys of one user. There is a limit because a listing of users includes all their
keys."""

ACCESS_KEY_BYTES_MAX = 128
"""The maximum length of an access key id. In IAM's AccessKey type, AccessKeyId has 16 to 128 characters."""

SEALED_SECRET_BYTES_MAX = 1024
"""The maximum size of an encrypted secret key. It is far more than a secret key of 128 characters needs."""

KEYS_CHANGED_MAX = 1000
"""The maximum number of access keys whose last-use time or encrypted secret one command may change."""

_USE_TEXT_CHARACTERS_MAX = 64
_EXTERNAL_CHARACTERS_MAX = 8192


def invalid_key(key: AccessKey, level: int) -> str | None:
    """Return the reason why an access key is invalid and cannot be added, or None if it is valid."""
    if not 0 < len(key.sealed_secret) <= SEALED_SECRET_BYTES_MAX:
        return f"a sealed secret has 1 to {SEALED_SECRET_BYTES_MAX} bytes, this one {len(key.sealed_secret)}"
    if key.used is not None:
        return "a new access key has not been used"
    return invalid_name("an access key", key.access_key, 1, ACCESS_KEY_BYTES_MAX) or _invalid_additions(key, level)


def _invalid_additions(key: AccessKey, level: int) -> str | None:
    return (
        invalid_text("a description", key.description, DESCRIPTION_CHARACTERS_MAX)
        or invalid_policy(key.policy, level)
        or invalid_text("an external user", key.external, _EXTERNAL_CHARACTERS_MAX)
    )


def taken_key(writer: Writer, key: AccessKey) -> Failed | None:
    """Return the error KeyExists if an access key with the same id exists, or None."""
    if writer.rows.get(access_key_key(key.access_key)) is not None:
        return refused("KeyExists", f"there is an access key {key.access_key!r} already")
    return None


def insert_key(writer: Writer, key: AccessKey) -> None:
    """Write a new access key."""
    put_access_key(writer, msgspec.structs.replace(key, created_ms=writer.state.date_ms))
    writer.rows.insert(user_keys_key(key.user) + key.access_key.encode(), b"")


def keys_of(writer: Writer, name: str) -> list[str]:
    """Return the ids of a user's access keys."""
    start = user_keys_key(name)
    return [key[len(start) :].decode() for key, _ in writer.rows.scan(start, successor(start))]


def drop_keys(writer: Writer, name: str) -> None:
    """Delete all access keys of a user."""
    for access_key in keys_of(writer, name):
        _drop_key(writer, name, access_key)


def _drop_key(writer: Writer, name: str, access_key: str) -> None:
    writer.rows.delete(user_keys_key(name) + access_key.encode())
    writer.rows.delete(access_key_key(access_key))


def move_keys(writer: Writer, name: str, renamed: str) -> None:
    """Reassign the access keys of the user `name` to the user's new name, `renamed`."""
    for access_key in keys_of(writer, name):
        key = _find_key(writer, access_key)
        assert key is not None, "a key in the list of a user exists"
        put_access_key(writer, msgspec.structs.replace(key, user=renamed))
        writer.rows.delete(user_keys_key(name) + access_key.encode())
        writer.rows.insert(user_keys_key(renamed) + access_key.encode(), b"")


def _find_key(writer: Writer, name: str) -> AccessKey | None:
    if invalid_name("an access key", name, 1, ACCESS_KEY_BYTES_MAX) is not None:
        return None
    row = writer.rows.get(access_key_key(name))
    return None if row is None else decode_access_key(row)


def add_access_key(writer: Writer, space: int, command: AddAccessKey) -> Result:
    """Add an access key to a user."""
    key = command.key
    reason = invalid_key(key, writer.state.level)
    if reason is not None:
        return refused("BadUser", reason)
    user = find(writer, Entity("user", command.account, key.user))
    if user is None:
        return refused("NoSuchUser", f"there is no user {key.user!r}")
    key = msgspec.structs.replace(key, user=user.name)
    failed = taken_key(writer, key)
    if failed is not None:
        return failed
    count = len(keys_of(writer, key.user))
    if count >= USER_KEYS_MAX:
        message = f"the user {key.user!r} has {count} keys; at most {USER_KEYS_MAX} are possible"
        return refused("TooManyKeys", message)
    insert_key(writer, key)
    return changed(writer, space)


def remove_access_key(writer: Writer, space: int, command: RemoveAccessKey) -> Result:
    """Delete an access key. A user's last key may be deleted too."""
    key = _find_key(writer, command.access_key)
    if key is None:
        return _no_such_key(command.access_key)
    _drop_key(writer, key.user, key.access_key)
    return changed(writer, space)


def _no_such_key(name: str) -> Failed:
    return refused("NoSuchAccessKey", f"there is no access key {name!r}")


def change_access_key(writer: Writer, space: int, command: ChangeAccessKey) -> Result:
    """Change the status, expiry, description, policy, secret or external user of an access key."""
    key = _find_key(writer, command.access_key)
    if key is None:
        return _no_such_key(command.access_key)
    names = ("active", "expires_ms", "description", "policy", "sealed_secret", "external")
    values = {name: getattr(command, name) for name in names if getattr(command, name) is not None}
    after = msgspec.structs.replace(key, **values)
    reason = invalid_key(msgspec.structs.replace(after, used=None), writer.state.level)
    if reason is not None:
        return refused("BadUser", reason)
    if after == key:
        return unchanged(writer, space)
    put_access_key(writer, after)
    return changed(writer, space)


def report_key_use(writer: Writer, space: int, command: ReportKeyUse) -> Result:
    """Store when access keys were last used. Unknown keys are ignored, and so are uses older than the stored use."""
    if len(command.uses) > KEYS_CHANGED_MAX:
        return _too_many(len(command.uses))
    for use in command.uses.values():
        if max(len(use.service), len(use.region)) > _USE_TEXT_CHARACTERS_MAX:
            return refused("BadCommand", f"a service or region has at most {_USE_TEXT_CHARACTERS_MAX} characters")
    for name, use in command.uses.items():
        key = _find_key(writer, name)
        if key is not None and (key.used is None or key.used.used_ms < use.used_ms):
            put_access_key(writer, msgspec.structs.replace(key, used=use))
    return unchanged(writer, space)


def replace_sealed_secrets(writer: Writer, space: int, command: ReplaceSealedSecrets) -> Result:
    """Replace the encrypted secrets of access keys. A secret is replaced only if its stored value is the one that the
    command expects."""
    if len(command.secrets) > KEYS_CHANGED_MAX:
        return _too_many(len(command.secrets))
    if any(not 0 < len(new) <= SEALED_SECRET_BYTES_MAX for _, new in command.secrets.values()):
        return refused("BadCommand", f"a sealed secret has 1 to {SEALED_SECRET_BYTES_MAX} bytes")
    for name, (present, new) in command.secrets.items():
        key = _find_key(writer, name)
        if key is not None and key.sealed_secret == present:
            put_access_key(writer, msgspec.structs.replace(key, sealed_secret=new))
    return unchanged(writer, space)


def _too_many(count: int) -> Failed:
    return refused("BadCommand", f"one command can change at most {KEYS_CHANGED_MAX} keys, not {count}")
