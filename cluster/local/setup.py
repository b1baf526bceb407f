"""The setup of a host: its configuration and related files, in the form that mirrors and backups store.

The configuration is stored in plain text. The root key, the client-facing certificate and all other secrets are
encrypted with the cluster key. The cluster key itself and the keys of nodes are left out. All functions block.
"""

import re
from contextlib import suppress
from pathlib import Path
from typing import Any, Self

import msgspec
from blake3 import blake3
from msgspec.structs import replace

from cluster.config import FILE_NAME, Config, load, validate_config
from cluster.disk import write_file
from cluster.errors import UNDECODABLE, Corrupt, Refused
from cluster.host_files import HOST_FILES, WRAPPED_FILES
from cluster.identity import file_version, read_cluster_keys
from cluster.local.address import missing_configured_address
from cluster.local.hosts import local_nodes_only, own_host_address
from cluster.master_key import MasterKey, read_secret_file, wrap_content
from cluster.sealing import Sealer

_PURPOSE = "setup of a host"
"""The associated data with which the secrets are encrypted. It contains spaces, so it cannot equal an access key."""
_LAYOUTS = {True: "layout server", False: "layout up"}
"""Pseudo node names that record a host's folder layout in `HostConfigBackup.nodes`, keyed by whether `trilith server`
runs the host.

A new field in `HostConfigBackup` is not possible, because earlier releases would refuse it. No real node can have such
a name.
"""


class Secrets(msgspec.Struct, frozen=True):
    """The secret part of a host's setup: secret settings, and `files` by their path in a new cluster folder."""

    files: dict[str, bytes] = {}
    audit_webhook: str = ""
    alerts_webhook: str = ""
    proxy: str = ""
    bind_password: str = ""
    client_secrets: tuple[str, ...] = ()

    @classmethod
    def from_config(cls, config: Config, files: dict[str, bytes]) -> Self:
        urls = config.audit.webhook, config.alerts.webhook, config.outbound.proxy
        return cls(files, *urls, config.ldap.bind_password, tuple(one.client_secret for one in config.oidc))

    def apply_to_config(self, config: Config) -> Config:
        """Return `config` with these secrets filled in.

        Earlier releases stored the proxy and the LDAP password in the plain configuration, so those values serve as
        fallbacks.
        """
        clients = iter(self.client_secrets)
        return replace(
            config,
            audit=replace(config.audit, webhook=self.audit_webhook),
            alerts=replace(config.alerts, webhook=self.alerts_webhook),
            outbound=replace(config.outbound, proxy=self.proxy or config.outbound.proxy),
            ldap=replace(config.ldap, bind_password=self.bind_password or config.ldap.bind_password),
            oidc=tuple(replace(one, client_secret=next(clients, "")) for one in config.oidc),
        )

    def __repr__(self) -> str:
        return "Secrets([hidden])"


class HostConfigBackup(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A host's configuration and secrets, as stored in mirrors and backups.

    `values` is the content of `cluster.toml`. `nodes` lists the host's nodes. `host` is its address, which is empty in
    a single-machine cluster. `sealed` holds the encrypted `Secrets`, and is empty if the host has no cluster key.
    """

    values: dict[str, Any]
    host: str
    nodes: tuple[str, ...]
    sealed: bytes
    checksum: bytes = b""

    @property
    def config(self) -> Config:
        """The stored configuration, parsed and validated. Raises Refused (BadConfig) if it is invalid."""
        return validate_config(self.values, Path(FILE_NAME))

    @property
    def is_server(self) -> bool:
        """Whether the host had the layout of `trilith server`. For release 0.3 or earlier, `like_minio` indicates
        this."""
        return _LAYOUTS[True] in self.nodes or (_LAYOUTS[False] not in self.nodes and self.config.s3.like_minio)

    def decrypt_secrets(self, key_file: Path | None) -> Secrets | None:
        """Decrypt the secrets with the cluster key in `key_file`, or return None if that key does not match.

        Raises Refused (NoClusterKey) if the key file is invalid.
        """
        if key_file is not None:
            with suppress(Corrupt):
                plain = Sealer(*read_cluster_keys(key_file).all).unseal(self.sealed, _PURPOSE)
                return msgspec.json.decode(plain, type=Secrets)
        return None


def encode_host_config_backup(config: Config) -> bytes:
    """Return this host's configuration and secrets as an encoded `HostConfigBackup`, for a metadata mirror or a backup.
    Unreadable files are left out."""
    config = _reload_config(config)
    files, sealed = {}, b""
    for name, file in _host_config_backup_files(config).items():
        with suppress(OSError, ValueError, Refused):
            files[name] = read_secret_file(file) if name in WRAPPED_FILES else file.read_bytes()
    with suppress(Refused):
        sealer = Sealer(read_cluster_keys(config.path(config.identity.cluster_key)).current)
        sealed = sealer.seal(msgspec.json.encode(Secrets.from_config(config, files)).decode(), _PURPOSE)
    # Remove the secrets from the plain-text configuration, but keep it valid and keep the proxy's address.
    blank = Secrets(
        proxy=re.sub("://.*@", "://", config.outbound.proxy), bind_password=config.ldap.bind_password and "[hidden]"
    )
    values = msgspec.to_builtins(blank.apply_to_config(config))
    del values["alerts"]  # `Secrets` has this section
    del values["ambiguous_durations"]  # is no setting, and a standby of version 0.5.0 would refuse it
    nodes = (*(node.name for node in local_nodes_only(config).nodes), _LAYOUTS[config.is_server])
    return msgspec.msgpack.encode(
        _with_checksum(
            HostConfigBackup(values, own_host_address(config) or missing_configured_address(config), nodes, sealed)
        )
    )


def write_setup_file(folder: Path, name: str, content: bytes, key: MasterKey | None) -> None:
    """Write one of `Secrets.files` to a cluster folder whose master key is `key`."""
    (file := folder / name).parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    write_file(file, wrap_content(content, key if name in WRAPPED_FILES else None), 0o600)


def decode_host_config_backup(packed: bytes) -> HostConfigBackup | None:
    """Decode a host's stored configuration and secrets. Returns None if the data is empty or corrupt, or if it has
    settings of a later release."""
    with suppress(Refused, *UNDECODABLE):
        setup = msgspec.msgpack.decode(packed, type=HostConfigBackup)
        if (not setup.checksum or setup == _with_checksum(setup)) and setup.config.member:
            return setup
    return None


def host_config_files_version(config: Config) -> object:
    """Return a value that changes whenever one of the configuration or secret files that `encode_host_config_backup`
    stores changes."""
    files = (
        Path(config.base, FILE_NAME),
        config.path(config.identity.cluster_key),
        *_host_config_backup_files(config).values(),
    )
    return tuple(map(file_version, files))


def files_referenced_by_config(config: Config) -> list[str]:
    """Return the file paths that the OIDC and TLS settings reference, as written in the configuration."""
    names = [name for one in config.oidc for name in (one.ca_file, one.token_file, one.client_secret_file)]
    names += [name for api in config.api for name in (api.tls_cert, api.tls_key)]
    return [*dict.fromkeys(filter(None, names))]


def is_inside_cluster_folder(name: str) -> bool:
    """Return whether a configured path is inside the cluster folder."""
    return not Path(name).is_absolute() and ".." not in Path(name).parts


def is_cluster_key_kept_outside(config: Config) -> bool:
    """Return whether the owner keeps `cluster.key` outside the cluster folder, which may have a link to it. Blocks."""
    name = config.identity.cluster_key
    folders = (Path(one).resolve() for one in (config.base, config.home))
    return not (is_inside_cluster_folder(name) and any(map(config.path(name).is_relative_to, folders)))


def _with_checksum(setup: HostConfigBackup) -> HostConfigBackup:
    return replace(setup, checksum=blake3(msgspec.msgpack.encode(replace(setup, checksum=b""))).digest(16))


def _reload_config(config: Config) -> Config:
    with suppress(Refused, OSError):  # `cluster.toml` may be unreadable because someone is editing it
        return load(Path(config.base, FILE_NAME))
    return config


def _host_config_backup_files(config: Config) -> dict[str, Path]:
    named = filter(is_inside_cluster_folder, (config.metrics.token_file, *files_referenced_by_config(config)))
    own = {one.name: config.host_file(one.name) for one in HOST_FILES if one.in_setup}
    return {name: Path(config.base, name) for name in named} | own
