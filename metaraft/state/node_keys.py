"""Applies the commands on the registry of the nodes' public keys, and on the files that all hosts share. Does no
I/O."""

from metaraft.protocol.command_and_query import Done
from metaraft.protocol.commands.node_keys import SetHostState, SetRegistry, SetSharedFiles
from metaraft.protocol.results import Result, refused
from metaraft.rows.encoding import encode_row
from metaraft.rows.node_keys import (
    REGISTRY_KEY,
    SHARED_FILES_KEY,
    host_state_key,
    host_states,
    read_node_key_registry,
    read_shared_files,
)
from metaraft.state.counters import Counters

_RECIPIENT_BYTES_MAX = 128
"""The maximum size of a recipient host's public key, which is part of a row's key. An X25519 key has 44 bytes."""

_TRUST_CHANGED_ERROR = refused(
    "TrustChanged", "the keys or the shared files of the hosts have just been changed; try again"
)


def set_key_registry(counters: Counters, space: int, command: SetRegistry) -> Result:
    """Replace the registry of the nodes' public keys, if it has not changed since the sender read it."""
    before, registry = read_node_key_registry(counters.rows), command.registry
    if registry.revision != before.revision + 1:
        return _TRUST_CHANGED_ERROR
    if before.enforced and not registry.enforced:
        return refused("InvalidArgument", "a register that is enforced stays so")
    revoked = {entry.key for entry in before.entries if entry.revoked}
    if any(entry.key in revoked for entry in registry.active):
        return refused("InvalidArgument", "a withdrawn key cannot be registered again")
    recipients = {entry.key.public for entry in registry.recipients}
    if any(len(public) > _RECIPIENT_BYTES_MAX for public in recipients):
        return refused("InvalidArgument", f"the key of a recipient has at most {_RECIPIENT_BYTES_MAX} bytes")
    for state in host_states(counters.rows):
        if state.recipient not in recipients:
            counters.rows.delete(host_state_key(state.recipient))
    counters.rows.put(REGISTRY_KEY, encode_row(registry))
    return _increment_host_change_count(counters, space)


def set_shared_files(counters: Counters, space: int, command: SetSharedFiles) -> Result:
    """Replace the files that all hosts share, if they are encrypted for exactly the hosts in the registry of node keys.

    The check ensures that no new revision of the files is encrypted for a host whose keys were revoked.
    """
    files = command.files
    if files.revision != read_shared_files(
        counters.rows
    ).revision + 1 or files.wrapped.keys() != _recipient_public_keys(counters):
        return _TRUST_CHANGED_ERROR
    counters.rows.put(SHARED_FILES_KEY, encode_row(files))
    return _increment_host_change_count(counters, space)


def record_applied_shared_files(counters: Counters, space: int, command: SetHostState) -> Result:
    """Record which shared files a host has applied."""
    if command.state.recipient not in _recipient_public_keys(counters):
        return _TRUST_CHANGED_ERROR
    counters.rows.put(host_state_key(command.state.recipient), encode_row(command.state))
    return _increment_host_change_count(counters, space)


def _increment_host_change_count(counters: Counters, space: int) -> Done:
    counters.state.host_changes += 1
    return Done(counters.next_revision(space))


def _recipient_public_keys(counters: Counters) -> set[bytes]:
    return {entry.key.public for entry in read_node_key_registry(counters.rows).recipients}
