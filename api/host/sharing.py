"""Propagates a command's change of settings or keys from this host to all hosts (`api.steward.host_sync`)."""

from collections.abc import Mapping
from functools import partial

import msgspec
import trio

from api.client.terminal import print_message
from api.core.data.nodes import Nodes
from api.host.restarts import RestartWaiter
from api.host.session import run_with_cluster
from api.steward.host_sync.items import read_shared_item, write_shared_items
from api.steward.host_sync.registration import SyncState, own_peer_check, read_sync_state, register_keys, require_ca_key
from api.steward.host_sync.sharing import (
    apply_locally_and_share_later,
    apply_shared_items,
    decrypt_shared_items,
    hosts_not_up_to_date,
    own_decryption_key,
    share_items,
)
from cluster.config import Config
from cluster.errors import OutcomeUnknown, Unavailable
from cluster.identity import any_node_uses_tcp, make_node_certificate
from cluster.local.hosts import local_nodes_only
from cluster.local.key_files import wait_until_keys_loaded
from cluster.node_keys.registry import Registry
from cluster.ports import routable_host_of
from metaraft.protocol.addresses import dial_address, load_cached_membership
from metaraft.protocol.client import MetaClient

HOSTS_TIMEOUT_S = 20.0
"""How long a command waits for the running hosts to apply a change. They normally need about three seconds."""

_POLL_S = 0.2


class ChangePublisher:
    """Publishes a command's changes of shared settings and keys to all hosts.

    The constructor first brings this host's files up to date. Without TCP addresses the changes stay on this host,
    and `is_shared` is false. With `needs_all`, they also stay here until all hosts have registered their keys. If
    there is no leader, this host shares the changes later; with `needs_all`, the constructor raises Unavailable
    instead. `late_hosts` lists the hosts that lack the last change.
    """

    def __init__(self, config: Config, *, needs_all: bool = False) -> None:
        self._config = config
        self._versions: Mapping[str, int] = {}
        self._not_shared_reason = ""
        self._is_deferred = False
        self.is_shared = False
        self.late_hosts: list[str] = []
        self._late_nodes = set[str]()
        self._late_host_runs = False
        if any_node_uses_tcp(config):
            try:
                run_with_cluster(
                    msgspec.structs.replace(config, chunkd=()), partial(self._sync_from_cluster, needs_all=needs_all)
                )
            except Unavailable as error:
                if needs_all and own_peer_check(config).current_registry().enforced and _has_other_hosts(config):
                    raise
                self._not_shared_reason = error.message
            self._is_deferred = (
                not (self.is_shared or needs_all) and own_peer_check(config).current_registry().revision > 0
            )

    def publish(self, items: Mapping[str, bytes]) -> None:
        """Send new contents of shared items to all hosts, and wait until the running hosts have applied them.

        May raise TrilithError and OSError.
        """
        if self.is_shared:
            run_with_cluster(self._config, partial(self._publish, items))
        elif self._is_deferred:
            apply_locally_and_share_later(self._config, items)
        else:
            write_shared_items(self._config, items)

    def publish_local_files(self, name: str) -> None:
        """Publish this host's files of the shared item `name`, such as a key or a certificate, to all hosts, and wait
        until all API processes use them.

        Raises Unavailable (KeysNotLoaded) if a process does not load them in time. The errors of the metadata client
        propagate.
        """
        self.publish({name: read_shared_item(self._config, name)})
        wait_until_keys_loaded(self._config)

    def report_late_hosts(self) -> None:
        """Print which hosts have not received the change."""
        if self.late_hosts:
            print_message(
                f"the change is not yet on {', '.join(self.late_hosts)}; a stopped host receives it when it starts "
                "(see `trilith status`)"
            )
        elif not self.is_shared and _has_other_hosts(self._config):
            if self._is_deferred:
                print_message(f"so far only this host has the change, because {self._not_shared_reason}")
                print_message(
                    "the other hosts receive the change when this host reaches a leader, "
                    "unless they change the same value first"
                )
            else:
                print_message(
                    f"only this host was changed, because {self._not_shared_reason}; make the same change on each host"
                )

    def finish(self, restarts: RestartWaiter | None) -> None:
        """Print which hosts lack the change, and wait for the `restarts`, if any.

        Raises OutcomeUnknown: NotApplied if a running host has not applied the change, and RestartsStalled if the
        restarts make no progress.
        """
        if self._late_host_runs:
            message = (
                f"the change is stored, but not applied on {', '.join(self.late_hosts)}; `trilith status` shows why"
            )
            raise OutcomeUnknown("NotApplied", message)
        self.report_late_hosts()
        # Do not wait for restarts without a leader, because a restarted process could not serve.
        if restarts is None or self._is_deferred:
            print_message(
                "the change may not be in use yet; `trilith status` lists the processes that still have to restart"
            )
        else:
            restarts.wait(without=self._late_nodes)

    async def _sync_from_cluster(self, meta: MetaClient, _nodes: Nodes, *, needs_all: bool) -> None:
        config, until = self._config, trio.current_time() + HOSTS_TIMEOUT_S
        while (synced := await read_sync_state(config, meta)) is not None:
            recipient = own_decryption_key(config)
            if decrypt_shared_items(synced, recipient) is not None and (synced.registry.enforced or not needs_all):
                apply_shared_items(config, synced.files, recipient)
                self._versions, self.is_shared = synced.files.versions, True
                return
            if trio.current_time() > until:
                self._not_shared_reason = "some hosts have not registered their keys (see `trilith status`)"
                return
            await trio.sleep(_POLL_S)

    async def _publish(self, items: Mapping[str, bytes], meta: MetaClient, nodes: Nodes) -> None:
        config, recipient = self._config, own_decryption_key(self._config)
        files = await share_items(config, meta, recipient, items, self._versions)
        wanted = {name: files.versions[name] for name in items}
        self._versions = {**self._versions, **wanted}
        apply_shared_items(config, files, recipient)
        until = trio.current_time() + HOSTS_TIMEOUT_S
        while (synced := await read_sync_state(config, meta)) is not None:
            self.late_hosts = hosts_not_up_to_date(synced, wanted)
            self._late_nodes = {entry.key.name for entry in synced.registry.active if entry.host in self.late_hosts}
            self._late_host_runs = any(node.name in self._late_nodes for node in nodes.up())
            if _are_all_hosts_down(synced, self.late_hosts, nodes) or trio.current_time() > until:
                return
            await trio.sleep(_POLL_S)


def create_node_certificate(config: Config, name: str, role: str, *, renew: bool = False) -> None:
    """Create the key and certificate of a node in this host's `tls` folder, unless they exist, and register the key.

    `renew` replaces existing files. Raises Refused (BadName, NoAuthority) if the name is invalid or this host lacks the
    CA's key. With `renew`, raises Unavailable if the new key cannot be registered.
    """
    folder, known = config.path(config.identity.tls), own_peer_check(config).current_registry()

    def register(certificate: bytes) -> None:
        try:
            if known.revision:
                host = _host_for_node_key(config, known, name)
                run_with_cluster(config, lambda meta, _nodes: register_keys(config, meta, host, [certificate]))
        except Unavailable as error:
            if renew and _has_other_hosts(config):
                message = f"the new key cannot be registered, so other hosts would refuse it: {error.message}"
                raise Unavailable(error.code, message) from error
            if name not in {node.name for node in local_nodes_only(config).nodes}:
                print_message(
                    f"other hosts refuse {name} until its key is registered; run this again while the cluster runs"
                )

    if not renew and (folder / f"{name}.pem").exists() and (folder / f"{name}.key").exists():
        register((folder / f"{name}.pem").read_bytes())
    else:
        require_ca_key(config)
        make_node_certificate(folder, name, role, renew=renew, announce=register)


def _host_for_node_key(config: Config, registry: Registry, name: str) -> str:
    """Return the host under which to register a node's new key. A member may have moved since its last key was
    registered."""
    for member in config.member:
        if member.name == name and (
            host := routable_host_of(dial_address(config, member, load_cached_membership(config)))
        ):
            return host
    return next((entry.host for entry in reversed(registry.active) if entry.key.name == name), "")


def _has_other_hosts(config: Config) -> bool:
    here = local_nodes_only(config)
    return here.nodes != config.nodes or len(own_peer_check(config).current_registry().recipients) > 1


def _are_all_hosts_down(synced: SyncState, hosts: list[str], nodes: Nodes) -> bool:
    """Return whether all these hosts are down: each has a disk that does not respond, and no disk that responds."""
    down, up = {*nodes.names_of_daemons_not_up()}, {node.name for node in nodes.up()}
    names = [{entry.key.name for entry in synced.registry.active if entry.host == host} for host in hosts]
    return all(theirs & down and not theirs & up for theirs in names)
