"""Reads and changes the registry of node keys (`cluster.node_keys.registry`). Changes can be repeated."""

import ssl
import time
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass

from msgspec.structs import replace

from cluster.config import CHUNK_DAEMON, Config
from cluster.errors import Refused
from cluster.identity import any_node_uses_tcp, choose_node_identity_to_borrow
from cluster.node_keys.peer_check import PeerCheck, encode_registry, peer_check_for_tls_folder, read_node_key
from cluster.node_keys.registry import (
    Registry,
    RegistrySigner,
    key_from_certificate,
    registry_with_hosts_revoked,
    registry_with_keys_added,
)
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.node_keys import SetRegistry
from metaraft.protocol.node_keys import HostState, SharedFiles
from metaraft.protocol.queries.node_keys import GetNodeKeys

COMMIT_ATTEMPTS = 20
"""How many times a change to the key registry or the shared files is attempted if other hosts keep committing their
changes first."""

_CA_KEY_WAIT_S = 10.0
"""How long a command waits for the CA's key, on a host that has just joined."""


@dataclass(frozen=True, slots=True)
class SyncState:
    """The key registry, the shared files and the hosts' states, as read from the metadata."""

    registry: Registry
    files: SharedFiles
    hosts: tuple[HostState, ...]
    version: int = 0


def own_peer_check(config: Config) -> PeerCheck:
    return peer_check_for_tls_folder(config.unresolved_path(config.identity.tls), config.cluster_id)


def own_registry_signer(config: Config) -> RegistrySigner:
    """Return the key with which this host signs registry changes, preferring one that the other hosts already trust.
    Raises Refused (BadKeys) if it cannot be read."""
    folder = config.path(config.identity.tls)
    keys = [entry.key for entry in own_peer_check(config).current_registry().active if entry.key.role != CHUNK_DAEMON]
    name = next((key.name for key in keys if key == read_node_key(folder, key.name)), None)
    file = folder / f"{name or choose_node_identity_to_borrow(config)}.key"
    try:
        return RegistrySigner(file.read_bytes())
    except OSError as error:
        raise Refused("BadKeys", f"the key file {file} cannot be used: {error}") from error


async def read_sync_state(config: Config, meta: Metadata, last: SyncState | None = None) -> SyncState | None:
    """Read the registry and the shared files from the metadata, and update this host's copy of the registry.

    Returns `last` itself if nothing has changed since, and None if the cluster has no registry, because it uses only
    Unix sockets. Raises Unavailable.
    """
    if not any_node_uses_tcp(config):
        return None
    check = own_peer_check(config)
    known = check.current_registry()
    version = last.version if last is not None and last.registry == known else 0
    found = await MetaCalls(meta, config.timings).read(GetNodeKeys(known.signature, version))
    if version and found.version == version:
        return last
    registry = known if found.registry is None else replace(found.registry, cluster_id=config.cluster_id)
    # This host already had the key registry `known` before it began to read the registry from the metadata. So unless
    # the registry that was read has a higher revision, the two must be equal; otherwise `known` is forged.
    await check.adopt_registry(
        registry, forged=known if known != registry and known.revision >= registry.revision > 0 else None
    )
    return SyncState(registry, found.files, found.hosts, found.version)


async def read_registry(config: Config, meta: Metadata) -> Registry:
    """Read the key registry from the metadata. Return an empty registry if the cluster has none. Raises Unavailable."""
    synced = await read_sync_state(config, meta)
    return Registry(config.cluster_id) if synced is None else synced.registry


async def change_registry(config: Config, meta: Metadata, change: Callable[[Registry], Registry]) -> Registry | None:
    """Apply `change` to the key registry and commit the result. Return the new registry, or None if the cluster has no
    registry. Raises TrilithError."""
    attempts = 0
    while (synced := await read_sync_state(config, meta)) is not None:
        changed = change(synced.registry)
        if changed == synced.registry:
            return changed
        changed = own_registry_signer(config).sign_next_revision(changed)
        try:
            await MetaCalls(meta, config.timings).commit(SetRegistry(changed))
        except Refused as error:
            if error.code != "TrustChanged" or (attempts := attempts + 1) == COMMIT_ATTEMPTS:
                raise
        else:
            await own_peer_check(config).adopt_registry(changed)
            return changed
    return None


async def register_keys(config: Config, meta: Metadata, host: str, certificates: Iterable[bytes]) -> bytes:
    """Register the keys in the PEM certificates for the host with the address `host`, which is empty if unknown.

    Returns the content of the file `tls/register` for that host. Raises TrilithError.
    """
    keys = [key_from_certificate(ssl.PEM_cert_to_DER_cert(certificate.decode())) for certificate in certificates]

    def add(registry: Registry) -> Registry:
        if any(registry.is_revoked(key) for key in keys):
            raise Refused("LockedOut", f"these keys of {host} were revoked; join again with an empty folder")
        return registry_with_keys_added(registry, host, keys, own_registry_signer(config))

    return encode_registry(await change_registry(config, meta, add) or Registry(config.cluster_id))


async def revoke_host_keys(
    config: Config, meta: Metadata, addresses: Collection[str], chunkds: Collection[str]
) -> bool:
    """Revoke all keys of the host that has these addresses and chunk daemons. Return whether that locks the host out,
    which is the case only if the key registry is enforced, so that only registered keys are accepted. Raises
    TrilithError."""
    registry = await change_registry(
        config, meta, lambda before: registry_with_hosts_revoked(before, addresses, chunkds)
    )
    return registry is not None and registry.enforced


def rotation_advice() -> str:
    """Return the advice on which secrets the operator should replace after a host's keys were revoked."""
    return (
        "The host still has the secrets that it was given. Unless you erase its drives, replace them, on any host:\n"
        "  the root key:     trilith key rotate-root --revoke\n"
        "  the cluster key:  trilith cluster-key rotate, twice if `trilith cluster-key list` marks a key as next\n"
        "  for Prometheus:   trilith metrics scrape-config, which has the new token\n"
        "  then the old key: trilith cluster-key remove --end-sessions\n"
        "  then named keys:  trilith kms rotate NAME\n"
        "  then users' keys: trilith key add USER, and trilith key remove ACCESS_KEY\n"
        "  the certificate:  trilith certificate renew --new-ca, or trilith certificate set for your own\n"
        "  the tokens:       remove each edge and standby, and add it again\n"
        "If you create a new CA, each client must fetch its certificate.\n"
        "If your backups open with the root password, run `trilith backup password`.\n"
        "Also replace the passwords of targets and webhooks.\n"
        "If the hosts run trilith autojoin, also put a new secret into its file on each remaining host."
    )


def require_ca_key(config: Config) -> None:
    """Wait briefly until this host has the CA's private key. Blocks; call it in a thread.

    Raises Refused (NoAuthority) if the key does not arrive.
    """
    folder = config.path(config.identity.tls)
    is_expected = (folder / "register").exists() and bool(config.api or config.steward)
    until = time.monotonic() + (_CA_KEY_WAIT_S if is_expected else 0)
    while not (folder / "ca.key").exists():
        if time.monotonic() >= until:
            raise Refused(
                "NoAuthority",
                f"{folder} has no ca.key, which is needed to sign the certificates of new hosts and disks. Each "
                "running host with an API process or a steward receives it from the other hosts. If no host has it, "
                "copy it from your backup into that directory",
            )
        time.sleep(0.1)
