"""Publishes items (`api.steward.host_sync.items`) to the log, and applies the log's items to this host.

A host applies each version of an item once, and records that in `shared.json`. So a local edit of its files stays until
the item changes again, and the status reports the difference.

A command that finds no leader changes its own host, and records the items as deferred. The host shares them once there
is a leader. If another host has changed such an item in the meantime, the log wins.

A host from a fork of the cluster has applied versions that the log does not have. It replaces them with the log's
versions, and keeps a copy of its cluster keys. If the log lacks such an item, the host reports that, and another host
shares it.
"""

import math
import os
import time
from collections.abc import Collection, Mapping
from contextlib import suppress
from pathlib import Path

import msgspec
import trio
from blake3 import blake3

from api.steward.host_sync.items import (
    SETTING_PREFIX,
    back_up_cluster_key,
    item_has_content,
    read_shared_item,
    shared_item_files,
    write_shared_items,
)
from api.steward.host_sync.registration import COMMIT_ATTEMPTS, SyncState, read_sync_state
from api.steward.host_sync.restarts import needs_restart
from cluster.config import Config
from cluster.errors import UNDECODABLE, Refused, TrilithError, Unavailable, suppress_refused
from cluster.host_files import BACKUP_PASSWORD, CA_KEY, CLUSTER_KEY
from cluster.local import public
from cluster.local.key_files import lock_shared_files
from cluster.master_key import read_secret_file, write_secret_file
from cluster.node_keys.host_keys import reload_config
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.node_keys import SetSharedFiles
from metaraft.protocol.node_keys import HostState, SharedFiles
lazy from api.steward.host_sync.envelope import KEY_FILE, Recipient, seal_shared_files

APPLIED_FILE = "shared.json"

RENEWAL_CHECK_S = 3600.0
"""How often an API process checks whether the certificate for clients needs renewal."""

_CLOCK_POLL_S = 4.0


class _AppliedItems(msgspec.Struct, frozen=True):
    """The content of `shared.json`: which version of each shared item this host has applied.

    `deferred` has the local changes that are not shared yet. It omits the content of file items, so that keys stay in
    their own files. `digests` has a hash of each item's content at its applied version.
    """

    cluster_id: str
    versions: dict[str, int] = {}
    deferred: dict[str, bytes] = {}
    digests: dict[str, str] = {}


def own_decryption_key(config: Config) -> Recipient:
    """Return the key with which this host decrypts the shared files.

    The key is stored next to the cluster key if possible. Together with the members' database it reveals the cluster
    key, which an operator may want to keep off the data drives.

    Blocks; call it in a thread. Raises OSError and Refused (BadKeys).
    """
    beside = config.path(config.identity.cluster_key).parent
    with lock_shared_files(config):
        is_usable = (beside / KEY_FILE).exists() or os.access(beside, os.W_OK)
        return Recipient(beside if is_usable else config.path(config.identity.tls), config)


def decrypt_shared_items(synced: SyncState, recipient: Recipient) -> dict[str, bytes] | None:
    """Decrypt the shared items and return them by name, or None if no other host has encrypted them for this host yet.
    Raises Corrupt (BadSeal)."""
    recipients = {entry.key.public for entry in synced.registry.recipients}
    if recipient.public not in recipients:
        return None
    # No item was shared between hosts yet, or all hosts that could decrypt the shared items are gone.
    if recipients.isdisjoint(synced.files.wrapped):
        return {}
    return recipient.open(synced.files)


async def share_items(
    config: Config,
    meta: Metadata,
    recipient: Recipient,
    changes: Mapping[str, bytes],
    known: Mapping[str, int] | None = None,
) -> SharedFiles:
    """Commit new contents of shared items, and encrypt all items for the current hosts.

    `known` has the item versions on which the changes are based. Raises Unavailable if another host has changed such an
    item (ChangedElsewhere) or this host cannot decrypt the items yet (NotShared), and TrilithError.
    """
    for _ in range(COMMIT_ATTEMPTS):
        synced = await read_sync_state(config, meta)
        if synced is None or (items := decrypt_shared_items(synced, recipient)) is None:
            raise Unavailable("NotShared", "this host has not received the shared keys and settings; try again")
        before, revision = synced.files.versions, synced.files.revision + 1
        for name in changes:
            if known is not None and name in items and before[name] != known.get(name):
                raise Unavailable(
                    "ChangedElsewhere", f"another host has just changed the {name}; run this command again"
                )
        versions = {name: before[name] for name in items} | dict.fromkeys(changes, revision)
        files = seal_shared_files(
            {**items, **changes}, revision, versions, [one.key.public for one in synced.registry.recipients]
        )
        with suppress_refused("TrustChanged"):
            await MetaCalls(meta, config.timings).commit(SetSharedFiles(files))
            return files
    raise Unavailable(
        "ChangedElsewhere", "other hosts keep changing the shared keys and settings; run this command again"
    )


def apply_locally_and_share_later(config: Config, changes: Mapping[str, bytes]) -> None:
    """Change shared settings or files on this host only, and record the changes to be sent to the other hosts later
    (see `unshared_local_changes`).

    Blocks; call it in a thread. Raises the errors of `write_shared_items`.
    """
    with lock_shared_files(config):
        write_shared_items(config, changes)
        record = _read_applied_versions(config)
        record.deferred.update({name: b"" if shared_item_files(config, name) else changes[name] for name in changes})
        _write_applied_versions(config, record)


def unshared_local_changes(config: Config, files: SharedFiles) -> dict[str, bytes]:
    """Return the local changes that are still to be shared, except for items that have a newer version in the log.

    Blocks; call it in a thread. Raises OSError.
    """
    record = _read_applied_versions(config)
    return {
        name: read_shared_item(config, name) if shared_item_files(config, name) else content
        for name, content in record.deferred.items()
        if files.versions.get(name, 0) <= record.versions.get(name, 0)
    }


def items_from_fork(config: Config, files: SharedFiles, items: Mapping[str, bytes]) -> list[str]:
    """Return the shared items (settings and files) of which this host has applied a version that is not in `files`.
    That happens if the host ran in a fork, which is a diverged copy of the cluster.

    Blocks; call it in a thread. Raises OSError.
    """
    record = _read_applied_versions(config)
    return [
        name
        for name, version in record.versions.items()
        if version > files.versions.get(name, 0)
        or (version == files.versions[name] and record.digests.get(name) not in (None, _digest(items.get(name, b""))))
    ]


def forget_applied_versions(config: Config, names: Collection[str]) -> None:
    """Forget which versions of these shared items (settings and files) this host has applied, so that
    `apply_shared_items` writes them again.

    Blocks; call it in a thread. Raises OSError.
    """
    with lock_shared_files(config):
        record = _read_applied_versions(config)
        if CLUSTER_KEY in names and (file := shared_item_files(config, CLUSTER_KEY)[0]).exists():
            back_up_cluster_key(file)
        for name in names:
            record.versions.pop(name, None)
        _write_applied_versions(config, record)


def apply_shared_items(config: Config, files: SharedFiles, recipient: Recipient) -> HostState:
    """Write the shared items that have a new version to this host, compare the others with the local files, and return
    the host's state.

    Blocks; call it in a thread. Raises OSError, Corrupt (BadSeal) and Refused (BadConfig).
    """
    items, problems = recipient.open(files) or {}, []
    with lock_shared_files(config):
        record = _read_applied_versions(config)
        applied = record.versions
        new = [name for name in items if files.versions[name] > applied.get(name, 0)]
        # A release that does not know an item counts it as applied, but writes no file.
        unwritten = {CA_KEY, BACKUP_PASSWORD} & items.keys() - {*new}
        new += [name for name in unwritten if not shared_item_files(config, name)[0].exists()]
        # Apply all new settings in one step, since they may only be valid together.
        settings = [name for name in new if name.startswith(SETTING_PREFIX)]
        for names in filter(None, [*([name] for name in new if name not in settings), settings]):
            try:
                write_shared_items(reload_config(config), {name: items[name] for name in names})
            except (OSError, TrilithError) as error:
                problems.append(f"{', '.join(names)}: {error}")
            else:
                for name in names:
                    applied[name], record.digests[name] = files.versions[name], _digest(items[name])
                    record.deferred.pop(name, None)
                _write_applied_versions(config, record)
        config = reload_config(config) if new else config
        up_to_date = [name for name in items if applied.get(name) == files.versions[name]]
        differing = tuple(sorted(name for name in up_to_date if not _local_item_has_content(config, name, items[name])))
    return HostState(recipient.public, applied, differing, "; ".join(problems)[:1000], needs_restart(config))


class CertificateRenewal:
    """Checks the certificate for clients once per hour of the wall clock. So a certificate that was issued under a
    wrong clock is replaced as soon as the clock is corrected."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self._checked_s = -math.inf

    async def step(self) -> float:
        if abs((now_s := time.time()) - self._checked_s) >= RENEWAL_CHECK_S:
            await renew_certificate(self._config)
            self._checked_s = now_s
        return _CLOCK_POLL_S


async def renew_certificate(config: Config) -> None:
    """Renew this host's certificate for clients if that is due."""

    def renew() -> None:
        with lock_shared_files(config):
            public.renew_certificate_if_due(folder)

    if ((folder := config.path(config.identity.tls)) / public.CA_KEY).exists():
        await trio.to_thread.run_sync(renew)


def hosts_not_up_to_date(synced: SyncState, versions: Mapping[str, int]) -> list[str]:
    """Return the addresses of the hosts that have not yet reported applying these versions of shared settings and
    files."""
    applied = {state.recipient: state.versions for state in synced.hosts}
    return sorted(
        {
            entry.host
            for entry in synced.registry.recipients
            if any(applied.get(entry.key.public, {}).get(name, 0) < version for name, version in versions.items())
        }
    )


def _local_item_has_content(config: Config, name: str, content: bytes) -> bool:
    try:
        return item_has_content(config, name, content)
    except OSError, Refused:
        return False


def _digest(content: bytes) -> str:
    return blake3(content).hexdigest()


def _read_applied_versions(config: Config) -> _AppliedItems:
    with suppress(FileNotFoundError, *UNDECODABLE):
        found = msgspec.json.decode(read_secret_file(Path(config.base, APPLIED_FILE)), type=_AppliedItems)
        if found.cluster_id == config.cluster_id:
            return found
    return _AppliedItems(config.cluster_id)


def _write_applied_versions(config: Config, record: _AppliedItems) -> None:
    # Readable only by the owner, because a setting may be a password.
    write_secret_file(Path(config.base, APPLIED_FILE), msgspec.json.encode(record))
