"""The setup of a host: its configuration and the files that go with it, as mirrors and backups carry them. Blocking.

The configuration is plain. The root key, the certificate for clients and all other secrets are sealed under the cluster
key. The cluster key itself and the keys of nodes are left out.
"""

import re
from contextlib import suppress
from pathlib import Path
from typing import Any, Self

import msgspec
from blake3 import blake3
from msgspec.structs import replace

from cluster.config import FILE_NAME, Config, checked, load
from cluster.errors import UNDECODABLE, Corrupt, Refused
from cluster.host_files import HOST_FILES
from cluster.identity import file_version, read_cluster_keys
from cluster.local.address import lost_address
from cluster.local.hosts import local_nodes_only, own_host
from cluster.sealing import Sealer

_PURPOSE = "setup of a host"
"""The associated data of the seal. No access key has a space."""
_LAYOUTS = {True: "layout server", False: "layout up"}
"""A setup states its layout among its `nodes`, because earlier releases refuse a new field. No node has such a name."""


class Secrets(msgspec.Struct, frozen=True):
    """`files` has contents by their paths in a new cluster's folder. The other fields are the secret settings."""

    files: dict[str, bytes] = {}
    audit_webhook: str = ""
    alerts_webhook: str = ""
    proxy: str = ""
    bind_password: str = ""
    client_secrets: tuple[str, ...] = ()

    @classmethod
    def of(cls, config: Config, files: dict[str, bytes]) -> Self:
        urls = config.audit.webhook, config.alerts.webhook, config.outbound.proxy
        return cls(files, *urls, config.ldap.bind_password, tuple(one.client_secret for one in config.oidc))

    def added_to(self, config: Config) -> Config:
        """The configuration of a setup with these secrets. The setup of an earlier release has two of them plain."""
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


class Setup(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """`values` are those of `cluster.toml`. `nodes` names the nodes of the host, whose address is `host`; that is empty
    in a cluster on one machine. `sealed` has the `Secrets`, and is empty if the host has no cluster key."""

    values: dict[str, Any]
    host: str
    nodes: tuple[str, ...]
    sealed: bytes
    checksum: bytes = b""

    @property
    def config(self) -> Config:
        """The configuration. Raises Refused (BadConfig)."""
        return checked(self.values, Path(FILE_NAME))

    @property
    def is_server(self) -> bool:
        """Whether the host had the layout of `trilith server`. In a setup of release 0.3 or earlier, only the dialect
        shows that."""
        return _LAYOUTS[True] in self.nodes or (_LAYOUTS[False] not in self.nodes and self.config.s3.like_minio)

    def secrets(self, key_file: Path | None) -> Secrets | None:
        """None if the cluster key in the file does not open them. Raises Refused (NoClusterKey) for an invalid file."""
        if key_file is not None:
            with suppress(Corrupt):
                plain = Sealer(*read_cluster_keys(key_file).all).unseal(self.sealed, _PURPOSE)
                return msgspec.json.decode(plain, type=Secrets)
        return None


def pack_setup(config: Config) -> bytes:
    """The present setup of this host, encoded. A file that cannot be read is left out."""
    config = _present(config)
    files, sealed = {}, b""
    for name, file in _files(config).items():
        with suppress(OSError):
            files[name] = file.read_bytes()
    with suppress(Refused):
        sealer = Sealer(read_cluster_keys(config.path(config.identity.cluster_key)).current)
        sealed = sealer.seal(msgspec.json.encode(Secrets.of(config, files)).decode(), _PURPOSE)
    # The plain configuration must stay valid, and keep its proxy.
    blank = Secrets(
        proxy=re.sub("://.*@", "://", config.outbound.proxy), bind_password=config.ldap.bind_password and "[hidden]"
    )
    values = msgspec.to_builtins(blank.added_to(config))
    del values["alerts"]  # earlier releases refuse even the empty section
    nodes = (*(node.name for node in local_nodes_only(config).nodes), _LAYOUTS[config.is_server])
    return msgspec.msgpack.encode(
        _with_checksum(Setup(values, own_host(config) or lost_address(config), nodes, sealed))
    )


def unpack_setup(packed: bytes) -> Setup | None:
    """None if there is no setup, or if it is damaged or has settings of a later release."""
    with suppress(Refused, *UNDECODABLE):
        setup = msgspec.msgpack.decode(packed, type=Setup)
        if (not setup.checksum or setup == _with_checksum(setup)) and setup.config.member:
            return setup
    return None


def setup_stamp(config: Config) -> object:
    """A value that changes with the files of the setup."""
    files = (Path(config.base, FILE_NAME), config.path(config.identity.cluster_key), *_files(config).values())
    return tuple(map(file_version, files))


def named_files(config: Config) -> list[str]:
    """The paths of the files that settings name, as they are written."""
    names = [name for one in config.oidc for name in (one.ca_file, one.token_file, one.client_secret_file)]
    names += [name for api in config.api for name in (api.tls_cert, api.tls_key)]
    return [*dict.fromkeys(filter(None, names))]


def is_inside(name: str) -> bool:
    """Whether a path of the configuration stays in the cluster's folder."""
    return not Path(name).is_absolute() and ".." not in Path(name).parts


def _with_checksum(setup: Setup) -> Setup:
    return replace(setup, checksum=blake3(msgspec.msgpack.encode(replace(setup, checksum=b""))).digest(16))


def _present(config: Config) -> Config:
    with suppress(Refused, OSError):  # somebody is editing the file
        return load(Path(config.base, FILE_NAME))
    return config


def _files(config: Config) -> dict[str, Path]:
    named = filter(is_inside, (config.metrics.token_file, *named_files(config)))
    own = {one.name: config.host_file(one.name) for one in HOST_FILES if one.in_setup}
    return {name: Path(config.base, name) for name in named} | own
