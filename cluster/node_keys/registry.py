"""The key registry: the public keys of the cluster's nodes, and the host of each. Does no I/O.

The registry in the log is authoritative, and each host has a copy (`cluster.node_keys.peer_check`). A certificate from
the cluster's CA is not enough to be trusted as a peer, because every host has the CA's key.

Rules:
* A revoked key is never trusted again.
* Until the registry is `enforced`, every other key is trusted. A cluster of an earlier release first has to collect the
  keys of all its hosts.
* Each revision and each entry is signed by its sponsor, the node that committed it. A host accepts a revision from a
  peer only if it trusts that sponsor. So a revoked host cannot spread a forged registry through a host that has not yet
  received the revocation.
* A host that was down follows the chain of signatures in the entries, from the keys that it has to the sponsor.
* A chunk daemon cannot be a sponsor.
"""

from collections.abc import Collection, Iterable
from contextlib import suppress
from functools import cached_property

import msgspec
from msgspec.structs import replace
lazy from cryptography import exceptions, x509
lazy from cryptography.hazmat.primitives import hashes, serialization
lazy from cryptography.hazmat.primitives.asymmetric import ec
lazy from cryptography.hazmat.primitives.asymmetric.types import PublicKeyTypes

from cluster.config import CHUNK_DAEMON, MEMBER
from cluster.errors import Refused
from cluster.identity import peer_name, peer_role
from cluster.limits import NODE_KEYS_MAX

RECIPIENT = "recipient"
"""The pseudo role, in the node key registry, of the key with which a host decrypts the files that hosts share. No
certificate has this key."""


class NodeKey(msgspec.Struct, frozen=True, array_like=True):
    """A node's name, role and public key, as stated in its certificate. `public` is a DER SubjectPublicKeyInfo."""

    name: str
    role: str
    public: bytes


class KeyEntry(msgspec.Struct, frozen=True, array_like=True):
    """One key in the registry. `host` is the address of its host, or the node's name while that address is unknown.

    `signature` was made with the key `sponsor`, which belongs to the node that registered the entry. It covers the key
    and the `revision` at which the key was registered.
    """

    key: NodeKey
    host: str
    revision: int
    sponsor: bytes
    signature: bytes
    revoked: bool = False


class Registry(msgspec.Struct, frozen=True, array_like=True):
    """The registry of the nodes' public keys, with the entries in order of registration.

    `revision` increases by one with each change. `signature` was made with the key `sponsor`, and covers all other
    fields.
    """

    cluster_id: str = ""
    revision: int = 0
    enforced: bool = False
    entries: tuple[KeyEntry, ...] = ()
    sponsor: bytes = b""
    signature: bytes = b""

    @property
    def active(self) -> list[KeyEntry]:
        """The entries that are not revoked."""
        return [entry for entry in self.entries if not entry.revoked]

    @property
    def recipients(self) -> list[KeyEntry]:
        """The registry's active entries for the keys with which hosts decrypt the files that they share."""
        return [entry for entry in self.active if entry.key.role == RECIPIENT]

    @property
    def revoked_hosts(self) -> set[str]:
        """The hosts that have no active key left."""
        return {entry.host for entry in self.entries} - {entry.host for entry in self.active}

    def find(self, key: NodeKey) -> KeyEntry | None:
        """Return the entry of a key, even if it is revoked, or None if the key is not registered."""
        return next((entry for entry in self.entries if entry.key == key), None)

    def is_revoked(self, key: NodeKey) -> bool:
        """Return whether the public key was revoked, under this name or another."""
        return any(entry.revoked and entry.key.public == key.public for entry in self.entries)

    def trusts_key(self, key: NodeKey) -> bool:
        """Return whether a peer with this key is trusted."""
        return not self.is_revoked(key) and (not self.enforced or self.find(key) is not None)


class RegistrySigner:
    """Signs registry entries and revisions with a node's private key (PEM). The key is parsed on first use."""

    def __init__(self, private: bytes) -> None:
        self._private = private

    @cached_property
    def _key(self) -> ec.EllipticCurvePrivateKey:
        with suppress(ValueError):
            if isinstance(key := serialization.load_pem_private_key(self._private, None), ec.EllipticCurvePrivateKey):
                return key
        raise Refused(
            "BadKeys",
            "the key of this node is not an elliptic curve key, so it cannot register the keys of other nodes",
        )

    def sign_entry(self, registry: Registry, key: NodeKey, host: str) -> KeyEntry:
        """Return a signed entry for the registry's next revision. Raises Refused (BadKeys) if the signing key is
        unusable."""
        revision = registry.revision + 1
        signature = self._key.sign(_entry_signing_payload(registry, key, revision), ec.ECDSA(hashes.SHA256()))
        return KeyEntry(key, host, revision, public_bytes(self._key.public_key()), signature)

    def sign_next_revision(self, registry: Registry) -> Registry:
        """Increment a changed registry's revision and sign it. Raises Refused (BadKeys) if the signing key is
        unusable."""
        registry = replace(registry, revision=registry.revision + 1, sponsor=public_bytes(self._key.public_key()))
        return replace(
            registry, signature=self._key.sign(_registry_signing_payload(registry), ec.ECDSA(hashes.SHA256()))
        )


def key_from_certificate(certificate: bytes) -> NodeKey:
    """Return the node key in a DER certificate.

    Raises Refused (BadCertificate) if it has no single node name, and ValueError if it cannot be parsed.
    """
    public = public_bytes(x509.load_der_x509_certificate(certificate).public_key())
    return NodeKey(peer_name(certificate), peer_role(certificate), public)


def public_bytes(key: PublicKeyTypes) -> bytes:
    """Encode a public key as the registry stores it: SubjectPublicKeyInfo in DER."""
    return key.public_bytes(serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo)


def registry_with_keys_added(
    registry: Registry, host: str, keys: Iterable[NodeKey], sponsor: RegistrySigner
) -> Registry:
    """Return the registry with entries for those keys that are neither registered nor revoked.

    Above the size limit, the oldest revoked entries are dropped. Raises Refused (TooManyNodeKeys) if that is not
    enough.
    """
    new = [key for key in dict.fromkeys(keys) if registry.find(key) is None and not registry.is_revoked(key)]
    entries = [*registry.entries, *(sponsor.sign_entry(registry, key, host or key.name) for key in new)]
    while len(entries) > NODE_KEYS_MAX:
        oldest = next((entry for entry in entries if entry.revoked), None)
        if oldest is None:
            message = (
                f"a cluster can register at most {NODE_KEYS_MAX} keys for its processes; remove the hosts that are gone"
            )
            raise Refused("TooManyNodeKeys", message)
        entries.remove(oldest)
    return replace(registry, entries=tuple(entries))


def registry_with_host_keys_replaced(
    registry: Registry, host: str, keys: Collection[NodeKey], sponsor: RegistrySigner
) -> Registry:
    """Return the node key registry with the keys that a host uses added, and with that host's earlier keys for the same
    nodes revoked.

    Entries that were registered while their host was unknown are assigned to this host. So is a key that this host
    created for a member, which may have run on another host at that time. If the host's address has changed, all its
    keys get the new address.
    """
    previous_hosts = {entry.host for entry in registry.recipients if entry.key in keys}
    own = {key.public for key in keys}

    def belongs_here(entry: KeyEntry) -> bool:
        has_moved_here = entry.key.role == MEMBER and entry.sponsor in own
        return entry.host in previous_hosts or (entry.key in keys and (_has_unknown_host(entry) or has_moved_here))

    entries = [
        replace(entry, host=host) if belongs_here(entry) else entry
        for entry in registry_with_keys_added(registry, host, keys, sponsor).entries
    ]
    used = {(one.key.name, one.key.role): one for one in entries if one.key in keys and not one.revoked}

    def is_replaced(entry: KeyEntry) -> bool:
        successor = used.get((entry.key.name, entry.key.role))
        return (
            successor is not None
            and entry.revision < successor.revision
            and (entry.host == host or _has_unknown_host(entry))
            and entry.key.public not in own  # two members may share a key
        )

    entries = [replace(entry, revoked=True) if is_replaced(entry) else entry for entry in entries]
    return replace(registry, entries=tuple(entries))


def registry_with_host_address(
    registry: Registry, keys: Collection[NodeKey], previous_hosts: Collection[str], host: str
) -> Registry:
    """Return the registry with the host that uses these keys moved from one of its `previous_hosts` addresses to
    `host`."""
    left = {entry.host for entry in registry.active if entry.key in keys and entry.host in previous_hosts}
    entries = (replace(entry, host=host) if entry.host in left else entry for entry in registry.entries)
    return replace(registry, entries=tuple(entries))


def registry_with_hosts_revoked(registry: Registry, hosts: Collection[str], chunkds: Collection[str]) -> Registry:
    """Return the registry with all keys revoked for the hosts that have one of these addresses or chunk daemons.

    For a key whose host is unknown, the node's name is matched instead of an address. If the keys of these daemons were
    already revoked, nothing changes, because the address may now belong to a replacement host.
    """
    theirs = [entry for entry in registry.entries if entry.key.name in chunkds]
    if theirs and all(entry.revoked for entry in theirs):
        return registry
    gone = {*hosts, *(entry.host for entry in theirs if not entry.revoked)}
    entries = (replace(entry, revoked=True) if entry.host in gone else entry for entry in registry.entries)
    return replace(registry, entries=tuple(entries))


def may_replace_registry(known: Registry, offered: Registry, sender: NodeKey) -> bool:
    """Return whether a host should accept the registry of node keys that a peer offers, replacing the `known` one."""
    if offered.cluster_id != known.cluster_id or offered.revision <= known.revision:
        return False
    # While the node key registry is not enforced, check only who sent the new registry, not its signature: this host
    # may not yet have the key of any node that signs registries.
    if not known.enforced:
        return known.trusts_key(sender) and sender.role != CHUNK_DAEMON
    sponsors = {entry.key.public for entry in known.active if entry.key.role != CHUNK_DAEMON}
    for entry in offered.entries:
        if offered.sponsor in sponsors:
            break
        is_new = entry.revision > known.revision and entry.key.role != CHUNK_DAEMON
        is_sponsored = is_new and entry.sponsor in sponsors and not known.is_revoked(entry.key)
        if is_sponsored and _is_valid_signature(
            entry.sponsor, entry.signature, _entry_signing_payload(known, entry.key, entry.revision)
        ):
            sponsors.add(entry.key.public)
    return offered.sponsor in sponsors and _is_valid_signature(
        offered.sponsor, offered.signature, _registry_signing_payload(offered)
    )


def _has_unknown_host(entry: KeyEntry) -> bool:
    return entry.host == entry.key.name


def _entry_signing_payload(registry: Registry, key: NodeKey, revision: int) -> bytes:
    return msgspec.msgpack.encode(("trilith 1 node key", registry.cluster_id, key, revision))


def _registry_signing_payload(registry: Registry) -> bytes:
    head = (registry.cluster_id, registry.revision, registry.enforced)
    return msgspec.msgpack.encode(("trilith 1 register", *head, registry.entries))


def _is_valid_signature(sponsor: bytes, signature: bytes, signed: bytes) -> bool:
    try:
        key = serialization.load_der_public_key(sponsor)
        if not isinstance(key, ec.EllipticCurvePublicKey):
            return False
        key.verify(signature, signed, ec.ECDSA(hashes.SHA256()))
    except ValueError, exceptions.InvalidSignature:
        return False
    return True
