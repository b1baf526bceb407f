"""Keeps one host in sync with the key registry and the shared files.

Each API process and each steward runs this. Every step is safe even if another process runs the same step concurrently.
"""

from contextlib import suppress
from functools import partial
from pathlib import Path

import trio
from msgspec.structs import replace

from api.runtime.workers.states import WorkerStates
from api.runtime.workers.worker import Worker, run_workers
from api.steward.host_sync.items import SETTING_PREFIX, read_shared_item, shared_item_files
from api.steward.host_sync.registration import (
    SyncState,
    change_registry,
    own_peer_check,
    own_registry_signer,
    read_sync_state,
)
from api.steward.host_sync.sharing import (
    apply_shared_items,
    decrypt_shared_items,
    forget_applied_versions,
    items_from_fork,
    own_decryption_key,
    share_items,
    unshared_local_changes,
)
from api.steward.host_sync.survey import SERVER_ROLES, collect_node_keys
from cluster.config import FILE_NAME, Config
from cluster.errors import TrilithError
from cluster.host_files import BACKUP_PASSWORD, CA_KEY, CLUSTER_KEY, MINIO_CONFIG, ROOT_KEY
from cluster.identity import NodeIdentity, file_version, has_ca_key
from cluster.idle import process_idle_since
from cluster.local.key_files import apis_with_outdated_keys
from cluster.local.settings import setting_keys
from cluster.log import get_logger
from cluster.node_keys.host_keys import HostKeys, collect_host_keys, reload_config
from cluster.node_keys.peer_check import read_node_key
from cluster.node_keys.registry import RECIPIENT, NodeKey, Registry, registry_with_host_keys_replaced
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import MetaClient
from metaraft.protocol.commands.node_keys import SetHostState
from metaraft.protocol.node_keys import HostState
lazy from api.steward.host_sync.envelope import Recipient

ROUND_INTERVAL_S = 1.0
"""The pause between two synchronization rounds. A round in which nothing has changed costs one small query."""

COMPARE_S, IDLE_COMPARE_S = 10.0, 110.0
"""How often the host's own copies are compared with the files that all hosts share, while nothing changes. The first
value applies normally, and the second while the process is idle."""

SURVEY_S = 5.0
"""The pause between two attempts to collect the keys of all nodes, while a host is missing from the registry."""

FIRST_ROUND_S = 2.0
"""How long a starting process waits to receive the cluster's key files that were replaced while its host was down."""

_log = get_logger("identity")


class HostSync:
    """Keeps this host in sync with the cluster: registers its keys, applies the files that all hosts share, encrypts
    these files for new hosts, and reports the host's state."""

    def __init__(self, config: Config, meta: MetaClient, me: NodeIdentity) -> None:
        self._config = config
        self._meta = meta
        self._me = me
        self._config_version: tuple[int, int] | None = None
        self._own: tuple[object, HostKeys, Recipient] | None = None
        self._survey_at = -SURVEY_S
        self._registered: object = None
        self._reported: HostState | None = None
        self._synced: SyncState | None = None
        # The inputs and the time of the last host synchronization that found nothing to do.
        self._settled: tuple[object, float] = (None, 0.0)

    async def run(self, states: WorkerStates, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Keep this host in sync with the cluster until cancelled. If the cluster has several hosts, run one short
        synchronization before reporting as started."""
        if len(own_peer_check(self._config).current_registry().recipients) > 1:
            # After an error, the worker started below retries immediately.
            with trio.move_on_after(FIRST_ROUND_S), suppress(TrilithError, OSError):
                await self._step()
        task_status.started()
        worker = Worker("host_sync", self._step, ROUND_INTERVAL_S, log=partial(_log.info, "shared_files_not_followed"))
        await run_workers([worker], self._config.timings, states)

    async def _step(self) -> float:
        await self.sync_once(skips_settled=True)
        return ROUND_INTERVAL_S

    async def sync_once(self, *, skips_settled: bool = False) -> None:
        """Run each step of this host's synchronization with the cluster once. With `skips_settled`, skip all steps if
        nothing has changed since a recent run.

        Raises TrilithError and OSError.
        """
        if (version := file_version(Path(self._config.base, FILE_NAME))) != self._config_version:
            self._config = await trio.to_thread.run_sync(reload_config, self._config)
            self._config_version = version
        config, meta = self._config, self._meta
        self._synced = synced = await read_sync_state(config, meta, self._synced)
        if synced is None:
            return
        keys, recipient = await self._load_host_keys()
        inputs = (synced, keys, self._own and self._own[0])
        settled, settled_at = self._settled
        is_recent = trio.current_time() < settled_at + (
            IDLE_COMPARE_S if process_idle_since() < settled_at else COMPARE_S
        )
        if skips_settled and settled == inputs and is_recent:
            return
        if await self._register_own_keys(synced.registry, keys, recipient):
            synced = await read_sync_state(config, meta) or synced
        if (items := decrypt_shared_items(synced, recipient)) is not None:
            state = await self._sync_shared_files(synced, recipient, items)
            if synced.registry.enforced and state in synced.hosts and not (state.problem or state.differing):
                self._settled = inputs, trio.current_time()
        if not synced.registry.enforced and trio.current_time() >= self._survey_at:
            await collect_node_keys(config, meta, self._me, own_registry_signer(config))
            self._survey_at = trio.current_time() + SURVEY_S

    async def _load_host_keys(self) -> tuple[HostKeys, Recipient]:
        """Return this host's keys. They are read again when the configuration or the folder `tls` has changed."""
        config = self._config
        version = (self._config_version, file_version(config.path(config.identity.tls)))
        # Also collect the nodes' keys again if the registry has no address for them, since the host name may not have
        # resolved earlier.
        if self._own is None or self._own[0] != version or not self._own[1].address:
            self._own = await trio.to_thread.run_sync(
                lambda: (version, collect_host_keys(config), own_decryption_key(config))
            )
        return self._own[1:]

    async def _register_own_keys(self, registry: Registry, own: HostKeys, recipient: Recipient) -> bool:
        """Register the keys that this host uses, and return whether that changed the registry."""
        clients = [key for key in own.keys if key.role not in SERVER_ROLES]
        if not clients:
            return False
        # Until the key registry is enforced, any certificate is accepted, so this host may be one that was replaced and
        # whose keys must not be registered. Only `collect_node_keys` can rule that out.
        known = next(filter(None, map(registry.find, clients)), None)
        if not registry.enforced and known is None and own.address:
            return False
        host = own.address or (clients[0].name if known is None else known.host)
        keys = [*(own.keys if registry.enforced else clients), NodeKey(clients[0].name, RECIPIENT, recipient.public)]
        if (registry.signature, keys, host) == self._registered:
            return False
        sponsor = own_registry_signer(self._config)
        if registry_with_host_keys_replaced(registry, host, keys, sponsor) == registry:
            self._registered = (registry.signature, keys, host)
            return False
        await change_registry(
            self._config, self._meta, lambda before: registry_with_host_keys_replaced(before, host, keys, sponsor)
        )
        return True

    async def _discard_fork_versions(self, synced: SyncState, items: dict[str, bytes]) -> set[str]:
        """Forget the versions of shared files and settings that this host applied on a fork (a diverged copy) of the
        cluster, and that the Raft log does not have.

        Returns the items that keep the fork's content, because the log has no version of them. The only host of a
        cluster keeps all its versions: its metadata was rolled back, and a recovery may need its keys.
        """
        config = self._config
        if len(synced.registry.recipients) < 2:
            return set()
        if not (names := {*await trio.to_thread.run_sync(items_from_fork, config, synced.files, items)}):
            return names
        again = await read_sync_state(config, self._meta)  # another process may have applied a newer revision
        if again is None or again.files != synced.files:
            return set()
        unshared = {name for name in names - items.keys() if _must_match_on_all_hosts(config, name)}
        if names - unshared:
            _log.warning("shared_files_of_a_fork", items=sorted(names - unshared))
            await trio.to_thread.run_sync(forget_applied_versions, config, names - unshared)
        return unshared

    async def _sync_shared_files(self, synced: SyncState, recipient: Recipient, items: dict[str, bytes]) -> HostState:
        config, meta, files = self._config, self._meta, synced.files
        of_fork = await self._discard_fork_versions(synced, items)
        wanted = {name for state in synced.hosts for name in state.differing if _must_match_on_all_hosts(config, name)}
        if wanted := wanted - items.keys() - of_fork:
            files = await share_items(
                config, meta, recipient, {one: read_shared_item(config, one) for one in wanted}, files.versions
            )
        elif CA_KEY not in items and has_ca_key(config.path(config.identity.tls)):
            files = await share_items(config, meta, recipient, {CA_KEY: read_shared_item(config, CA_KEY)})
        elif early := [  # files that were created before the cluster had other hosts
            name
            for name in (MINIO_CONFIG, BACKUP_PASSWORD)
            if name not in {*items, *of_fork} and shared_item_files(config, name)[0].exists()
        ]:
            files = await share_items(config, meta, recipient, {one: read_shared_item(config, one) for one in early})
        elif items and files.wrapped.keys() != {entry.key.public for entry in synced.registry.recipients}:
            files = await share_items(config, meta, recipient, {})
        if deferred := await trio.to_thread.run_sync(unshared_local_changes, config, files):
            files = await share_items(config, meta, recipient, deferred, files.versions)
        state = await trio.to_thread.run_sync(apply_shared_items, config, files, recipient)
        foreign_keys = await trio.to_thread.run_sync(_nodes_with_foreign_keys_here, config, synced, recipient)
        state = replace(state, foreign_keys=foreign_keys, differing=tuple(sorted({*state.differing, *of_fork})))
        if state in synced.hosts:
            self._reported = state
        elif state != self._reported and not await trio.to_thread.run_sync(apis_with_outdated_keys, config):
            await MetaCalls(meta, config.timings).commit(SetHostState(state))
            # Report this host's state only once, because another process on this host may compute a different state,
            # and the two would keep overwriting each other's reports.
            self._reported = state
        return state


def _must_match_on_all_hosts(config: Config, name: str) -> bool:
    """Return whether a shared item (a setting or a group of files) is expected to be equal on all hosts, even before
    any host has shared it."""
    return name in (
        ROOT_KEY,
        CLUSTER_KEY,
        MINIO_CONFIG,
        BACKUP_PASSWORD,
        *(SETTING_PREFIX + key for key in setting_keys(config)),
    )


def _nodes_with_foreign_keys_here(config: Config, synced: SyncState, recipient: Recipient) -> tuple[str, ...]:
    """Return the nodes of other hosts whose private keys are stored on this host. While it has those keys, this host
    can authenticate as those nodes, so it cannot be locked out of the cluster."""
    folder = config.path(config.identity.tls)
    own = {entry.host for entry in synced.registry.recipients if entry.key.public == recipient.public}
    others = [entry.key for entry in synced.registry.active if entry.host not in own]
    return tuple(sorted({key.name for key in others if key == read_node_key(folder, key.name)}))
