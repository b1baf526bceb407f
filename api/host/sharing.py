"""Propagates a command's change of settings or keys from this host to all hosts (`api.steward.host_sync`)."""

from collections.abc import Mapping
from functools import partial

import msgspec
import trio

from api.client.terminal import say
from api.core.data.nodes import Nodes
from api.host.restarts import Restarts
from api.host.session import operate
from api.steward.host_sync.items import read_item, write_items
from api.steward.host_sync.registration import SyncState, own_gate, read_sync_state, register_keys, require_authority
from api.steward.host_sync.sharing import apply_shared, defer, late_hosts, opened, own_recipient, share
from cluster.config import Config
from cluster.errors import OutcomeUnknown, Unavailable
from cluster.identity import make_node_certificate, speaks_tcp
from cluster.local.hosts import local_nodes_only
from cluster.local.key_files import wait_until_loaded
from cluster.node_keys.registry import Registry
from cluster.ports import host_of
from metaraft.protocol.addresses import dial_address, remembered
from metaraft.protocol.client import MetaClient

HOSTS_S = 20.0
"""How long a command waits for the running hosts to apply a change. They normally need about three seconds."""

_POLL_S = 0.2


class Sharing:
    """Publishes a command's changes of shared settings and keys to all hosts.

    The constructor first brings this host's files up to date. Below feature level 3 the changes stay on this host, and
    `is_shared` is false. With `needs_all`, they also stay here until all hosts have registered their keys. If there is
    no leader, this host shares the changes later; with `needs_all`, the constructor raises Unavailable instead. `late`
    lists the hosts that lack the last change.
    """

    def __init__(self, config: Config, *, needs_all: bool = False) -> None:
        self._config = config
        self._versions: Mapping[str, int] = {}
        self._why_not = ""
        self._defers = False
        self.is_shared = False
        self.late: list[str] = []
        self._late_nodes = set[str]()
        self._late_host_runs = False
        if speaks_tcp(config):
            try:
                operate(msgspec.structs.replace(config, chunkd=()), partial(self._begin, needs_all=needs_all))
            except Unavailable as error:
                if needs_all and own_gate(config).current().enforced and _has_other_hosts(config):
                    raise
                self._why_not = error.message
            self._defers = not (self.is_shared or needs_all) and own_gate(config).current().revision > 0

    def publish(self, items: Mapping[str, bytes]) -> None:
        """Send new contents of shared items to all hosts, and wait until the running hosts have applied them.

        May raise TrilithError and OSError.
        """
        if self.is_shared:
            operate(self._config, partial(self._publish, items))
        elif self._defers:
            defer(self._config, items)
        else:
            write_items(self._config, items)

    def spread(self, name: str) -> None:
        """Publish this host's files of the shared item `name`, and wait until all API processes use them.

        Raises Unavailable (KeysNotLoaded) if a process does not load them in time. The errors of the metadata client
        propagate.
        """
        self.publish({name: read_item(self._config, name)})
        wait_until_loaded(self._config)

    def report(self) -> None:
        """Print which hosts have not received the change."""
        if self.late:
            say(
                f"the change is not yet on {', '.join(self.late)}; a stopped host receives it when it starts (see "
                "`trilith status`)"
            )
        elif not self.is_shared and _has_other_hosts(self._config):
            if self._defers:
                say(f"so far only this host has the change, because {self._why_not}")
                say(
                    "the other hosts receive the change when this host reaches a leader, "
                    "unless they change the same value first"
                )
            else:
                say(f"only this host was changed, because {self._why_not}; make the same change on each host")

    def finish(self, restarts: Restarts | None) -> None:
        """Print which hosts lack the change, and wait for the `restarts`, if any.

        Raises OutcomeUnknown: NotApplied if a running host has not applied the change, and RestartsStalled if the
        restarts make no progress.
        """
        if self._late_host_runs:
            message = f"the change is stored, but not applied on {', '.join(self.late)}; `trilith status` shows why"
            raise OutcomeUnknown("NotApplied", message)
        self.report()
        if restarts is None or self._defers:  # without a leader, a restarted process does not serve
            say("the change may not be in use yet; `trilith status` lists the processes that still have to restart")
        else:
            restarts.wait(without=self._late_nodes)

    async def _begin(self, meta: MetaClient, _nodes: Nodes, *, needs_all: bool) -> None:
        config, until = self._config, trio.current_time() + HOSTS_S
        self._why_not = "the cluster is below feature level 3"
        while (synced := await read_sync_state(config, meta)) is not None:
            recipient = own_recipient(config)
            if opened(synced, recipient) is not None and (synced.registry.enforced or not needs_all):
                apply_shared(config, synced.files, recipient)
                self._versions, self.is_shared = synced.files.versions, True
                return
            if trio.current_time() > until:
                self._why_not = "some hosts have not registered their keys (see `trilith status`)"
                return
            await trio.sleep(_POLL_S)

    async def _publish(self, items: Mapping[str, bytes], meta: MetaClient, nodes: Nodes) -> None:
        config, recipient = self._config, own_recipient(self._config)
        files = await share(config, meta, recipient, items, self._versions)
        wanted = {name: files.versions[name] for name in items}
        self._versions = {**self._versions, **wanted}
        apply_shared(config, files, recipient)
        until = trio.current_time() + HOSTS_S
        while (synced := await read_sync_state(config, meta)) is not None:
            self.late = late_hosts(synced, wanted)
            self._late_nodes = {entry.key.name for entry in synced.registry.active if entry.host in self.late}
            self._late_host_runs = any(node.name in self._late_nodes for node in nodes.up())
            if _are_down(synced, self.late, nodes) or trio.current_time() > until:
                return
            await trio.sleep(_POLL_S)


def certify_node(config: Config, name: str, role: str, *, renew: bool = False) -> None:
    """Create the key and certificate of a node in this host's `tls` folder, unless they exist, and register the key.

    `renew` replaces existing files. Raises Refused (BadName, NoAuthority) if the name is invalid or this host lacks the
    CA's key. With `renew`, raises Unavailable if the new key cannot be registered.
    """
    folder, known = config.path(config.identity.tls), own_gate(config).current()

    def register(certificate: bytes) -> None:
        try:
            if known.revision:
                host = _host_of(config, known, name)
                operate(config, lambda meta, _nodes: register_keys(config, meta, host, [certificate]))
        except Unavailable as error:
            if renew and _has_other_hosts(config):
                message = f"the new key cannot be registered, so other hosts would refuse it: {error.message}"
                raise Unavailable(error.code, message) from error
            if name not in {node.name for node in local_nodes_only(config).nodes}:
                say(f"other hosts refuse {name} until its key is registered; run this again while the cluster runs")

    if not renew and (folder / f"{name}.pem").exists() and (folder / f"{name}.key").exists():
        register((folder / f"{name}.pem").read_bytes())
    else:
        require_authority(config)
        make_node_certificate(folder, name, role, renew=renew, announce=register)


def _host_of(config: Config, registry: Registry, name: str) -> str:
    """Return the host under which to register a node's new key. A member may have moved since its last key was
    registered."""
    for member in config.member:
        if member.name == name and (host := host_of(dial_address(config, member, remembered(config)))):
            return host
    return next((entry.host for entry in reversed(registry.active) if entry.key.name == name), "")


def _has_other_hosts(config: Config) -> bool:
    here = local_nodes_only(config)
    return here.nodes != config.nodes or len(own_gate(config).current().recipients) > 1


def _are_down(synced: SyncState, hosts: list[str], nodes: Nodes) -> bool:
    """Return whether all these hosts are down: each has a disk that does not respond, and no disk that responds."""
    down, up = {*nodes.not_up()}, {node.name for node in nodes.up()}
    names = [{entry.key.name for entry in synced.registry.active if entry.host == host} for host in hosts]
    return all(theirs & down and not theirs & up for theirs in names)
