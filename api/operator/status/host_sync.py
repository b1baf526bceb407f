"""The notes on the registry of keys and on the files that all hosts share. Pure."""

from collections.abc import Collection

from api.host_sync.registration import SyncState
from api.host_sync.sharing import APPLIED_FILE, late_hosts
from metaraft.protocol.node_keys import NODE_KEYS_LEVEL

_NOT_LOCKED_OUT = "a host that is removed is not locked out"


def trust_notes(synced: SyncState | None, nodes: Collection[str]) -> list[str]:
    """The notes for a cluster of several hosts. `nodes` names its processes. `synced` is None below level 3."""
    if synced is None:
        return [f"{_NOT_LOCKED_OUT} below feature level {NODE_KEYS_LEVEL}; `trilith level --raise` raises the level"]
    notes = []
    if not synced.registry.enforced:
        missing = sorted({*nodes} - {entry.key.name for entry in synced.registry.entries})
        waits = f"the keys of {', '.join(missing)} are registered" if missing else "all members and disks respond"
        notes.append(f"{_NOT_LOCKED_OUT} until {waits}; each host must run this release")
    states = {state.recipient: state for state in synced.hosts}
    late = {name: late_hosts(synced, {name: version}) for name, version in synced.files.versions.items()}
    for entry in synced.registry.recipients:
        host, state = entry.host, states.get(entry.key.public)
        if state is not None and state.problem:
            notes.append(f"{host} cannot apply the {state.problem}")
        elif lacking := sorted(name for name, hosts in late.items() if host in hosts):
            notes.append(f"{host} has not received the present {', '.join(lacking)}; it gets that when it runs")
        if state is not None and state.differing:
            notes.append(
                f"{host} differs from the other hosts in the {', '.join(state.differing)}; to undo its own change, "
                f"delete {APPLIED_FILE} in its cluster folder"
            )
        if state is not None and state.foreign_keys:
            names = ", ".join(state.foreign_keys)
            notes.append(
                f"{host} has the private keys of {names}, which belong to other hosts; delete them, or run "
                "`trilith process cert NAME --renew` there if the process has moved to it"
            )
        if state is not None and state.needs_restart:
            notes.append(f"{host} needs a restart to use the present settings: `trilith down`, then `trilith up`")
    return notes
