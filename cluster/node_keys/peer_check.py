"""Checks the peers of a process against the host's copy of the key registry, the file `tls/register`.

All processes of a host share the file, so each can check peers from its start, without a leader. Members copy the
registry from their database, and API processes and stewards copy it from the leader. In addition, the two ends of each
new connection compare their revisions (`cluster.rpc.handshake`), which is how chunk daemons and returning hosts get
updates.

Rules:
* The copy only advances to a higher revision, unless the leader shows that the log never contained the copy.
* A connection is closed as soon as the copy stops admitting its peer.
* A process on this machine whose key and certificate are in the same folder is trusted, unless its key is revoked. A
  host can therefore start with a node that was added while the cluster was stopped, and register its key afterwards.
* While the file is corrupt, only such local processes are trusted.
* After its start, a process serves another host only once a third host has compared registries with it. The exception
  is a host with which it can form a quorum: refusing that host would stop a cluster that has merely lost one host.

If a wrong copy keeps a host cut off, the operator copies `tls/register` to it from another host.
"""

import ipaddress
import socket
import ssl
from functools import cache
from pathlib import Path
from typing import NoReturn, Protocol
from weakref import WeakKeyDictionary

import msgspec
import trio

from cluster.config import MEMBER
from cluster.disk import write_file
from cluster.errors import UNDECODABLE, Refused, Unavailable
from cluster.identity import NodeIdentity, file_version
from cluster.idle import sleep_while_idle
from cluster.linux import fcntl
from cluster.log import get_logger
from cluster.node_keys.registry import NodeKey, Registry, key_from_certificate

FILE_NAME = "register"

CHECK_S = 0.5
"""How often a process checks whether another process has replaced the registry file."""

encode_registry = msgspec.msgpack.Encoder().encode
decode_registry = msgspec.msgpack.Decoder(Registry).decode

_log = get_logger("identity")


class PeerConnection(Protocol):
    """An open connection to a peer."""

    socket: socket.socket

    @property
    def closed(self) -> bool: ...

    def close(self) -> None: ...


class PeerCheck:
    """Admits peer connections according to the key registry in a `tls` folder, and closes them when a key is
    revoked."""

    def __init__(self, folder: Path, cluster_id: str) -> None:
        self._folder = folder
        self._file = folder / FILE_NAME
        self._registry = Registry(cluster_id)
        self._is_stored = True
        self._version: tuple[int, int] | None = None
        # One lock per trio run, because a process may call `trio.run` several times.
        self._watching = trio.lowlevel.RunVar[trio.Lock]("watching")
        self._links = WeakKeyDictionary[PeerConnection, NodeKey]()
        self.may_be_stale = False
        self._own_hosts: set[str] = set()
        self._witnesses: set[str] = set()
        self._quorum = 0

    def current_registry(self) -> Registry:
        """Return the newest registry that this host has. Each call does a `stat` of the file."""
        if (version := file_version(self._file)) != self._version:
            self._version = version
            stored = self._read_registry_file()
            is_replaced = self._is_stored and stored.revision > 0
            if is_replaced or stored.revision >= self._registry.revision:
                self._apply_registry(stored)
                self._is_stored = True
        return self._registry

    async def adopt_registry(self, registry: Registry, *, forged: Registry | None = None) -> None:
        """Switch to a registry of node keys and store it for the other processes, if it is newer than the current
        registry.

        An older registry is accepted only to replace a forged one: the current registry must equal `forged`, a registry
        that the leader's log never contained.
        """
        if registry.revision > self.current_registry().revision or self._registry == forged:
            self._apply_registry(registry)
            self._is_stored = False
            try:
                await trio.to_thread.run_sync(self._write_file, registry, forged)
                self._is_stored |= self._registry is registry  # `current_registry` may have read the file meanwhile
            except OSError as error:
                _log.warning("register_not_stored", file=str(self._file), reason=str(error))

    def admit(self, link: PeerConnection, key: NodeKey) -> None:
        """Admit a connection until its peer's key is revoked. Raises Refused (LockedOut) if the key is not trusted."""
        self.current_registry()
        if not self._is_peer_trusted(link, key):
            why = "was revoked" if self._registry.is_revoked(key) else "is not registered"
            raise Refused("LockedOut", f"the key of {key.name} {why} in this cluster")
        self._links[link] = key
        if self.may_be_stale and (entry := self._registry.find(key)) is not None:
            self._witnesses |= {entry.host} - self._own_hosts
            self.may_be_stale = len(self._witnesses) < 2

    def mark_registry_possibly_stale(self, members: int) -> bool:
        """At process start, treat the registry of node keys as possibly stale, given the number of members in the
        cluster.

        Returns whether this process may have missed the removal of a host.
        """
        active = self.current_registry().active
        self._own_hosts = {one.host for one in active if one.key == read_node_key(self._folder, one.key.name)}
        # The quorum size is capped at 2, because the cluster may have shrunk since this host was last up.
        self._quorum = min(2, members // 2 + 1)
        self.may_be_stale = self._registry.enforced and len({one.host for one in active} - self._own_hosts) > 1
        return self.may_be_stale

    def require_third_host_confirmation(self, key: NodeKey) -> None:
        """Check that the registration of an admitted peer's key is confirmed by a third host, and not only by the
        peer's own host.

        Raises Unavailable (NotConnected) while that confirmation is missing.
        """
        entry = self._registry.find(key) if self.may_be_stale else None
        if entry is None or entry.host in self._own_hosts:
            return
        # Wait only for hosts with an API process or a steward, because only those connect to all nodes.
        awaited = {one.host for one in self._registry.recipients} - self._own_hosts - {entry.host}
        members = {one.key.name for one in self._registry.active if one.key.role == MEMBER and one.host not in awaited}
        if awaited and len(members) < self._quorum:
            raise Unavailable(
                "NotConnected",
                f"since this process started, no third host has confirmed that {entry.host} still belongs to the "
                "cluster",
            )

    async def wait_for_registry_change(self, revision: int) -> None:
        """Wait until the registry's revision differs from `revision`. Only one of the waiting tasks polls the file."""
        lock = self._watching.get(trio.Lock())
        self._watching.set(lock)
        if self.current_registry().revision == revision:
            async with lock:
                while self.current_registry().revision == revision:
                    await sleep_while_idle(CHECK_S)

    async def watch(self) -> NoReturn:
        """Poll the registry file for changes until cancelled."""
        while True:
            self.current_registry()
            await sleep_while_idle(CHECK_S)

    def _apply_registry(self, registry: Registry) -> None:
        self._registry = registry
        for link, key in list(self._links.items()):
            if not link.closed and not self._is_peer_trusted(link, key):
                _log.warning("peer_locked_out", peer=key.name)
                link.close()

    def _is_peer_trusted(self, link: PeerConnection, key: NodeKey) -> bool:
        if self._registry.trusts_key(key):
            return True
        return not self._registry.is_revoked(key) and _is_local(link) and key == read_node_key(self._folder, key.name)

    def _read_registry_file(self) -> Registry:
        empty = Registry(self._registry.cluster_id)
        try:
            found = decode_registry(self._file.read_bytes())
        except FileNotFoundError:
            return empty
        except (OSError, *UNDECODABLE) as error:
            reason = f"{error}; other hosts are refused until a member replaces the file, or you delete it"
            _log.error("register_unreadable", file=str(self._file), reason=reason)
            return Registry(empty.cluster_id, enforced=True)
        # Ignore another cluster's registry, because a restored cluster may reuse the tls folder.
        return found if found.cluster_id == empty.cluster_id else empty

    def _write_file(self, registry: Registry, forged: Registry | None) -> None:
        with open(self._folder / f"{FILE_NAME}.lock", "a") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if (stored := self._read_registry_file()).revision < registry.revision or stored == forged:
                write_file(self._file, encode_registry(registry), 0o644)


def peer_check_for_node(me: NodeIdentity) -> PeerCheck | None:
    """Return the `PeerCheck` for a node's identity, or None if the node has no certificate."""
    return None if me.files is None else peer_check_for_tls_folder(me.files.folder, me.cluster_id)


@cache
def peer_check_for_tls_folder(folder: Path, cluster_id: str) -> PeerCheck:
    """Return this process's single `PeerCheck` for a `tls` folder."""
    return PeerCheck(folder, cluster_id)


def read_node_key(folder: Path, name: str) -> NodeKey | None:
    """Return the public key in a node's certificate, or None unless the folder has the certificate and its private
    key."""
    if "/" in name or not (folder / f"{name}.key").exists():
        return None
    try:
        return key_from_certificate(ssl.PEM_cert_to_DER_cert((folder / f"{name}.pem").read_text("ascii")))
    except OSError, ValueError, Refused:
        return None


def _is_local(link: PeerConnection) -> bool:
    try:
        own, peer = link.socket.getsockname()[0], link.socket.getpeername()[0]
    except OSError:
        return False
    return bool(own == peer) or ipaddress.ip_address(peer).is_loopback
