"""Decides which nodes of a configuration run on this host.

If `host` is set, it decides: a name or an address of a machine. Else the address that other nodes dial decides, which
only one host has; APIs and stewards, which no node dials, run where their key is. A member that has moved has its
address in its folder.
"""

import contextlib
import ipaddress
import socket
from pathlib import Path

import msgspec

from cluster.config import ApiConfig, ChunkdConfig, Config, MemberConfig, StewardConfig, UnixAddress, address

_ANYWHERE = "localhost"
"""The default of `host`: not set."""

LISTEN_FILE = "listen"
"""File in a member's folder with its listen address, if that differs from the configured one."""


def local_nodes_only(config: Config) -> Config:
    """The configuration with only the nodes of this host."""
    members = tuple(node for node in config.member if _is_here(config, node))
    chunkds = tuple(node for node in config.chunkd if _is_here(config, node))
    whole = (members, chunkds) == (config.member, config.chunkd)

    def runs(node: ApiConfig | StewardConfig) -> bool:
        if node.host != _ANYWHERE:
            return is_this_host(node.host)
        return whole or (config.path(config.identity.tls) / f"{node.name}.key").exists()

    return msgspec.structs.replace(
        config,
        member=members,
        chunkd=chunkds,
        api=tuple(node for node in config.api if runs(node)),
        steward=tuple(node for node in config.steward if runs(node)),
    )


def _is_here(config: Config, node: MemberConfig | ChunkdConfig) -> bool:
    if node.host != _ANYWHERE:
        return is_this_host(node.host)
    dialled = address(moved_to(config, node) or node.dial or node.listen, config.base)
    return isinstance(dialled, UnixAddress) or is_this_host(dialled.host)


def moved_to(config: Config, node: MemberConfig | ChunkdConfig) -> str:
    """The address of a member that was created in its folder for another address than the configured one; '' of all
    others."""
    if isinstance(node, MemberConfig):
        with contextlib.suppress(FileNotFoundError, NotADirectoryError):
            return Path(config.path(node.directory), LISTEN_FILE).read_text("utf-8").strip()
    return ""


def is_this_host(name: str) -> bool:
    """Whether a name or an address is this machine's: its host name, or an address that it has.

    False if the name cannot be resolved.
    """
    if is_named(name):
        return True
    try:
        found = socket.getaddrinfo(name, 0, type=socket.SOCK_DGRAM)
    except (OSError, UnicodeError):
        return False
    return any(_is_own(family, place[0]) for family, _, _, _, place in found)


def is_named(name: str) -> bool:
    """Whether a name is the host name of this machine, or the beginning of its full one: `trilith-0.trilith-hosts` of
    `trilith-0.trilith-hosts.default.svc.cluster.local`."""
    own, name = socket.gethostname().lower(), name.lower()
    return name in (own, own.partition(".")[0]) or (
        "." in name and f"{socket.getfqdn().lower()}.".startswith(f"{name}.")
    )


def _is_own(family: socket.AddressFamily, host: str | int) -> bool:
    """Packets to a local address have that address as their source. To bind it would be no test: some hosts can bind
    addresses that they do not have (net.ipv4.ip_nonlocal_bind)."""
    address = ipaddress.ip_address(str(host).partition("%")[0])
    if address.is_unspecified or address.is_loopback:
        return True
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect((host, 9))  # sends nothing
            return bool(probe.getsockname()[0] == host)
    except OSError:
        return False
