"""Applies the commands that create, change, rotate and remove named encryption keys. Does no I/O.

`metaraft.state.key_uses` counts the objects that use each key.

Rules:
* A key that objects use is removed only if the command explicitly allows that, and never while object lock protects one
  of the objects.
* A version of a key is deleted only when nothing uses it, and not before the second rotation after it. So a request
  that has read an object just before its key was rewrapped still finds the version.
* Each change of a key increments the access revision, so it takes effect immediately in all processes that have cached
  the key.
* A retention that was shortened or bypassed may block a removal until its original date, while other objects with a
retention use the key. A version that is only in a snapshot still uses its key, with the retention that it had.
"""

from msgspec.structs import replace

from cluster.config import KEY_NAME
from metaraft.protocol.command_and_query import Done
from metaraft.protocol.commands.named_keys import (
    KEY_USERS_MAX,
    KEY_VERSIONS_MAX,
    NAMED_KEYS_MAX,
    AddNamedKey,
    ChangeNamedKey,
    RemoveNamedKey,
    ResealNamedKey,
    RotateNamedKey,
)
from metaraft.protocol.named_keys import (
    DEFAULT_KEY,
    KEY_ID_PATTERN,
    KeyVersionUsage,
    NamedKey,
    invalid_key_name_message,
)
from metaraft.protocol.results import Failed, Result, refused
from metaraft.rows.encoding import encode_row
from metaraft.rows.named_keys import find_named_key, named_key_row_key, named_key_rows, named_key_use_counts
from metaraft.rows.schema import State
from metaraft.state.counters import Counters


def add_named_key(counters: Counters, space: int, command: AddNamedKey) -> Result:
    """Create a named encryption key."""
    if not KEY_NAME.fullmatch(command.name):
        return refused("InvalidArgument", invalid_key_name_message(command.name))
    if not KEY_ID_PATTERN.fullmatch(command.key_id) or command.version.number != 1:
        return refused("InvalidArgument", "a new key has an id of 32 hex digits, and the version 1")
    if find_named_key(counters.rows, command.name) is not None:
        return refused("NamedKeyExists", f"there is a key {command.name!r} already")
    if sum(is_key for _, is_key, _ in named_key_rows(counters.rows)) >= NAMED_KEYS_MAX:
        return refused("TooManyNamedKeys", f"a cluster has at most {NAMED_KEYS_MAX} keys")
    key = NamedKey(command.name, command.key_id, (command.version,), command.vault, command.users)
    return _validate_and_store_key(counters, space, replace(key, created_ms=counters.state.date_ms))


def change_named_key(counters: Counters, space: int, command: ChangeNamedKey) -> Result:
    """Enable or disable a named key, or replace its list of users or its Vault settings."""
    key = find_named_key(counters.rows, command.name)
    if key is None:
        return _no_such_key(command.name)
    changes = {"enabled": command.enabled, "users": command.users, "vault": command.vault}
    return _validate_and_store_key(
        counters, space, replace(key, **{name: new for name, new in changes.items() if new is not None})
    )


def rotate_named_key(counters: Counters, space: int, command: RotateNamedKey) -> Result:
    """Rotate a named key: add a new version, and drop old versions that no object uses."""
    key = find_named_key(counters.rows, command.name)
    if key is None:
        return _no_such_key(command.name)
    if not key.enabled:
        return refused("NamedKeyDisabled", f"the key {key.name!r} is disabled")
    if (command.key_id, command.version.number) != (key.key_id, key.versions[0].number + 1):
        return _key_changed_error(key)
    used = {use.version for use in named_key_use_counts(counters.rows, key)}
    versions = (command.version, key.versions[0], *(old for old in key.versions[1:] if old.number in used))
    if len(versions) > KEY_VERSIONS_MAX:
        message = f"objects use {len(used)} versions of the key {key.name!r}; wait until they are rewrapped"
        return refused("TooManyKeyVersions", message)
    rotated = replace(key, versions=versions, rotated_ms=counters.state.date_ms)
    return _validate_and_store_key(counters, space, rotated)


def reseal_named_key(counters: Counters, space: int, command: ResealNamedKey) -> Result:
    """Replace the encrypted key material of a named key, if the key has not changed since the sender read it."""
    key, new = find_named_key(counters.rows, command.old.name), command.new
    if key is None:
        return _no_such_key(command.old.name)
    if key != command.old:
        return _key_changed_error(key)
    if [version.number for version in new.versions] != [version.number for version in key.versions]:
        return refused("InvalidArgument", "a resealed key keeps its versions")
    return _validate_and_store_key(counters, space, replace(key, versions=new.versions, vault=new.vault))


def remove_named_key(counters: Counters, space: int, command: RemoveNamedKey) -> Result:
    """Delete a named key. The rows that count its uses stay until the objects are deleted."""
    key = find_named_key(counters.rows, command.name)
    if key is None:
        return _no_such_key(command.name)
    if key.name == DEFAULT_KEY:
        return refused("InvalidArgument", f"the key {DEFAULT_KEY!r} cannot be removed; it can be rotated")
    uses = named_key_use_counts(counters.rows, key)
    if any(_is_locked(counters.state, use) for use in uses):
        return refused("ObjectLocked", f"versions under a retention or a legal hold use the key {key.name!r}")
    if uses and not command.in_use:
        versions, uploads = sum(use.versions for use in uses), sum(use.uploads for use in uses)
        return refused("NamedKeyInUse", f"the key {key.name!r} is in use (versions: {versions}, uploads: {uploads})")
    counters.rows.delete(named_key_row_key(key.name))
    counters.bump_access_revision()
    return Done(counters.next_revision(space))


def _validate_and_store_key(counters: Counters, space: int, key: NamedKey) -> Result:
    if key.name == DEFAULT_KEY and (key.vault or key.users or not key.enabled):
        return refused("InvalidArgument", f"the key {DEFAULT_KEY!r} stays in the cluster, enabled and open to all")
    if any(bool(version.sealed) != (key.vault is None) for version in key.versions):
        return refused("InvalidArgument", f"the key {key.name!r} is either in the cluster or in Vault, and stays there")
    if len(key.users) > KEY_USERS_MAX:
        return refused("InvalidArgument", f"a key lists at most {KEY_USERS_MAX} users, not {len(key.users)}")
    counters.rows.put(named_key_row_key(key.name), encode_row(key))
    counters.bump_access_revision()
    return Done(counters.next_revision(space))


def _key_changed_error(key: NamedKey) -> Failed:
    return Failed("unavailable", "NamedKeyChanged", f"the key {key.name!r} has just been changed; try again")


def _no_such_key(name: str) -> Failed:
    return refused("NoSuchNamedKey", f"there is no key {name[:200]!r}")


def _is_locked(state: State, use: KeyVersionUsage) -> bool:
    """Return whether a legal hold or a retention may protect a version that uses the key."""
    if use.held or use.until_ms > state.passed_ms:
        return True
    if (clock := state.clock) is None:
        return False
    return use.running_until_ms > clock.running_ms and any(one.lead_ms < 0 for one in clock.ranges)
