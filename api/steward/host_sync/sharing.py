"""Puts items (`api.steward.host_sync.items`) into the log, and applies those of the log to this host.

A host applies each version of an item once, and records that in `shared.json`. So an edit of its own files stays until
the item changes again, and the status reports the difference.

A command that finds no leader changes its own host, and records the items as deferred. The host shares them once there
is a leader. If another host has changed such an item meanwhile, the log wins.

A host from a fork of the cluster has applied versions that the log does not have. It takes the log's in their place,
and keeps a copy of its cluster keys. If the log lacks such an item, the host reports that, and another host shares it.
"""

import os
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path

import msgspec
import trio
from blake3 import blake3

from api.steward.host_sync.envelope import KEY_FILE, Recipient, seal
from api.steward.host_sync.items import SETTING, files_of, has_item, keep_unknown_key, read_item, write_items
from api.steward.host_sync.registration import ATTEMPTS, SyncState, read_sync_state
from api.steward.host_sync.restarts import needs_restart
from cluster.config import Config
from cluster.disk import write_file
from cluster.errors import UNDECODABLE, Refused, TrilithError, Unavailable, suppress_refused
from cluster.host_files import AUTHORITY, CLUSTER_KEY
from cluster.linux import fcntl
from cluster.local import public
from cluster.node_keys.host_keys import reloaded
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.node_keys import SetSharedFiles
from metaraft.protocol.node_keys import HostState, SharedFiles

APPLIED_FILE = "shared.json"

RENEWAL_CHECK_S = 3600.0
"""How often an API process looks at the dates of the certificate for clients."""


class _Applied(msgspec.Struct, frozen=True):
    """`deferred` has no content for an item of files, so that keys stay in their own files. `digests` has a hash
    of each item's content at its applied version."""

    cluster_id: str
    versions: dict[str, int] = {}
    deferred: dict[str, bytes] = {}
    digests: dict[str, str] = {}


@contextmanager
def _locked(config: Config) -> Iterator[None]:
    """Wait until no other process of this host changes the shared files."""
    with open(Path(config.base, f"{APPLIED_FILE}.lock"), "a") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def own_recipient(config: Config) -> Recipient:
    """The key with which this host opens the shared files. Blocking. Raises OSError, Refused (BadKeys).

    It lies beside the cluster key if it can. With the members' database it yields that key, which an operator may keep
    off the drives of the data.
    """
    beside = config.path(config.identity.cluster_key).parent
    with _locked(config):
        is_usable = (beside / KEY_FILE).exists() or os.access(beside, os.W_OK)
        return Recipient(beside if is_usable else config.path(config.identity.tls))


def opened(synced: SyncState, recipient: Recipient) -> dict[str, bytes] | None:
    """The items by name. None while this host waits for another to seal them for it. Raises Corrupt (BadSeal)."""
    recipients = {entry.key.public for entry in synced.registry.recipients}
    if recipient.public not in recipients:
        return None
    if recipients.isdisjoint(synced.files.wrapped):  # nothing was shared yet, or all hosts that could open it are gone
        return {}
    return recipient.open(synced.files)


async def share(
    config: Config,
    meta: Metadata,
    recipient: Recipient,
    changes: Mapping[str, bytes],
    known: Mapping[str, int] | None = None,
) -> SharedFiles:
    """Commit new contents of items, and seal all items for the present hosts. `known` has the versions on which the
    changes rest. Raises Unavailable (ChangedElsewhere, NotShared), TrilithError."""
    for _ in range(ATTEMPTS):
        synced = await read_sync_state(config, meta)
        if synced is None or (items := opened(synced, recipient)) is None:
            raise Unavailable("NotShared", "this host has not received the shared keys and settings; try again")
        before, revision = synced.files.versions, synced.files.revision + 1
        for name in changes:
            if known is not None and name in items and before[name] != known.get(name):
                raise Unavailable("ChangedElsewhere", f"another host has just changed the {name}; run this again")
        versions = {name: before[name] for name in items} | dict.fromkeys(changes, revision)
        files = seal({**items, **changes}, revision, versions, [one.key.public for one in synced.registry.recipients])
        with suppress_refused("TrustChanged"):
            await MetaCalls(meta, config.timings).commit(SetSharedFiles(files))
            return files
    raise Unavailable("ChangedElsewhere", "other hosts keep changing the shared keys and settings; run this again")


def defer(config: Config, changes: Mapping[str, bytes]) -> None:
    """Change items on this host, for `deferred_changes`. Blocking. Raises as `write_items`."""
    with _locked(config):
        write_items(config, changes)
        record = _read_applied(config)
        record.deferred.update({name: b"" if files_of(config, name) else changes[name] for name in changes})
        _write_applied(config, record)


def deferred_changes(config: Config, files: SharedFiles) -> dict[str, bytes]:
    """The deferred items that have no newer version in the log. Blocking. Raises OSError."""
    record = _read_applied(config)
    return {
        name: read_item(config, name) if files_of(config, name) else content
        for name, content in record.deferred.items()
        if files.versions.get(name, 0) <= record.versions.get(name, 0)
    }


def foreign_items(config: Config, files: SharedFiles, items: Mapping[str, bytes]) -> list[str]:
    """The items of which this host has applied a version that is not in `files`. Blocking. Raises OSError."""
    record = _read_applied(config)
    return [
        name
        for name, version in record.versions.items()
        if version > files.versions.get(name, 0)
        or (version == files.versions[name] and record.digests.get(name) not in (None, _digest(items.get(name, b""))))
    ]


def forget_items(config: Config, names: Collection[str]) -> None:
    """Let `apply_shared` write these items again. Blocking. Raises OSError."""
    with _locked(config):
        record = _read_applied(config)
        if CLUSTER_KEY in names and (file := files_of(config, CLUSTER_KEY)[0]).exists():
            keep_unknown_key(file)
        for name in names:
            record.versions.pop(name, None)
        _write_applied(config, record)


def apply_shared(config: Config, files: SharedFiles, recipient: Recipient) -> HostState:
    """Write the items that have a new version, and compare the others. Blocking. Raises OSError, Corrupt (BadSeal),
    Refused (BadConfig)."""
    items, problems = recipient.open(files) or {}, []
    with _locked(config):
        record = _read_applied(config)
        applied = record.versions
        new = [name for name in items if files.versions[name] > applied.get(name, 0)]
        if AUTHORITY in items and AUTHORITY not in new and not files_of(config, AUTHORITY)[0].exists():
            new.append(AUTHORITY)
        settings = [name for name in new if name.startswith(SETTING)]  # only valid together
        for names in filter(None, [*([name] for name in new if name not in settings), settings]):
            try:
                write_items(reloaded(config), {name: items[name] for name in names})
            except (OSError, TrilithError) as error:
                problems.append(f"{', '.join(names)}: {error}")
            else:
                for name in names:
                    applied[name], record.digests[name] = files.versions[name], _digest(items[name])
                    record.deferred.pop(name, None)
                _write_applied(config, record)
        config = reloaded(config) if new else config
        present = [name for name in items if applied.get(name) == files.versions[name]]
        differing = tuple(sorted(name for name in present if not _has(config, name, items[name])))
    return HostState(recipient.public, applied, differing, "; ".join(problems)[:1000], needs_restart(config))


async def renew_certificate(config: Config) -> float:
    """A worker's step, which renews this host's certificate for clients if that is due."""

    def renew() -> None:
        with _locked(config):
            public.extend_if_due(folder)

    if ((folder := config.path(config.identity.tls)) / public.AUTHORITY_KEY).exists():
        await trio.to_thread.run_sync(renew)
    return RENEWAL_CHECK_S


def late_hosts(synced: SyncState, versions: Mapping[str, int]) -> list[str]:
    """The addresses of the hosts that have not reported these versions."""
    applied = {state.recipient: state.versions for state in synced.hosts}
    return sorted(
        {
            entry.host
            for entry in synced.registry.recipients
            if any(applied.get(entry.key.public, {}).get(name, 0) < version for name, version in versions.items())
        }
    )


def _has(config: Config, name: str, content: bytes) -> bool:
    try:
        return has_item(config, name, content)
    except (OSError, Refused):
        return False


def _digest(content: bytes) -> str:
    return blake3(content).hexdigest()


def _read_applied(config: Config) -> _Applied:
    with suppress(FileNotFoundError, *UNDECODABLE):
        found = msgspec.json.decode(Path(config.base, APPLIED_FILE).read_bytes(), type=_Applied)
        if found.cluster_id == config.cluster_id:
            return found
    return _Applied(config.cluster_id)


def _write_applied(config: Config, record: _Applied) -> None:
    write_file(Path(config.base, APPLIED_FILE), msgspec.json.encode(record), 0o600)  # a setting may be a password
