"""HTTP listen addresses, the check that they expose no keys, and the choice of free ports.

A port that this module chose stays free until it is bound. An HTTP port is reserved with a bound socket. A node's port
is outside the kernel's ephemeral range for outgoing connections.
"""

import contextlib
import errno
import functools
import ipaddress
import random
import re
import socket
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path
from typing import Any

from cluster.config import Address, ApiConfig, TcpAddress
from cluster.errors import Refused
from cluster.limits import UNIX_PATH_BYTES_MAX
from trilith._addresses import format_listen_address as format_listen_address  # noqa: PLC0414
from trilith._addresses import is_loopback as is_loopback  # noqa: PLC0414 - re-exported

_EPHEMERAL_FILE = Path("/proc/sys/net/ipv4/ip_local_port_range")
_LISTEN = "0A"  # TCP_LISTEN in /proc/net/tcp
_LOCAL_ROUTE = re.compile(r"(\S+)\n +/32 host LOCAL")
_LOWEST = 10_240
_TRIES = 2_000

BACKLOG = 1024
"""The listen backlog of an HTTP port: the most connections that can wait to be accepted."""

KEPT_PORTS_VARIABLE = "TRILITH_KEPT_PORTS"
"""The environment variable that passes inherited listening sockets to an API process, as JSON: address to
descriptor."""

FIRST_NODE_PORT = 9010
NODE_PORT_COUNT = 70
"""The number of node ports. A multi-host cluster uses the fixed range 9010 to 9079, so that firewalls can allow it."""

INVITATION_PORT = 9029
"""The port reserved for invitations. It is fixed, because hosts that join with a shared secret cannot discover it."""


def parse_listen_address(text: str) -> tuple[str, int]:
    """Split `HOST:PORT` into host and port. Raises Refused (BadAddress) if the text has another form."""
    host, _, port = text.rpartition(":")
    host = host.strip("[]")
    if not host or not (port.isascii() and port.isdigit() and int(port) <= 65535):
        raise Refused("BadAddress", f"listen address {text!r} is not HOST:PORT (port 0: any free one)")
    return host, int(port)


def replace_listen_host(listen: str, host: str) -> str:
    """Return `HOST:PORT` with the host replaced. Raises Refused (BadAddress) if `listen` is invalid."""
    return format_listen_address(host, parse_listen_address(listen)[1])


def resolve_listen_address(host: str, port: int) -> tuple[socket.AddressFamily, socket.SocketKind, int, Any]:
    """Resolve a listen address. For `localhost`, prefer 127.0.0.1, which most clients use. Raises OSError on
    failure."""
    found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    family, kind, protocol, _, address = min(found, key=lambda one: host == "localhost" and one[0] != socket.AF_INET)
    return family, kind, protocol, address


def make_listen_socket(host: str, port: int) -> tuple[socket.socket, Any]:
    """Return a new socket and the address to bind it to. Raises OSError if the host does not resolve.

    `::` means all IPv6 and IPv4 addresses, or only IPv4 addresses if the kernel has no IPv6.
    """
    if host == "::" and not socket.has_dualstack_ipv6():
        host = "0.0.0.0"  # noqa: S104
    family, kind, protocol, address = resolve_listen_address(host, port)
    made = socket.socket(family, kind, protocol)
    if host == "::":
        made.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)  # overrides net.ipv6.bindv6only
    return made, address


def unmap_ipv4_address(address: tuple[Any, ...]) -> tuple[str, int]:
    """Return the host and port of a socket address, converting an IPv4-mapped address (`::ffff:10.0.0.1`) to IPv4."""
    host, port = address[:2]
    return host[7:] if host[:7] == "::ffff:" and "." in host else host, port


def refuse_insecure_listen(node: ApiConfig, listen: str) -> None:
    """Check that an HTTP listener would not let access keys cross a network unencrypted. Raises Refused
    (InsecureListen) otherwise."""
    host, _ = parse_listen_address(listen)
    if node.tls_cert or node.insecure_listen or is_loopback(host):
        return
    raise Refused(
        "InsecureListen",
        f"{listen} is not a loopback address, and keys would cross the network unencrypted: set tls_cert and tls_key "
        "in cluster.toml, or insecure_listen = true (--insecure-listen)",
    )


def routable_host_of(location: Address) -> str:
    """Return the host of a node address, or the empty string for a Unix socket or a loopback address."""
    return location.host if isinstance(location, TcpAddress) and not is_loopback(location.host) else ""


def require_reachable_name(host: str) -> None:
    """Check that other hosts could reach nodes that listen on this name or address.

    Raises Refused (BadAddress) for a wildcard, or if the name resolves to a loopback address here, as a host's own name
    does on many systems.
    """
    try:
        location = resolve_listen_address(host, 0)[3][0]
    except OSError:
        return
    found = ipaddress.ip_address(location.partition("%")[0])
    if found.is_unspecified:
        raise Refused("BadAddress", f"other hosts cannot connect to {host}: use one address of this host")
    if found.is_loopback:
        what = "a loopback address of this host" if host == location else f"{location} on this host (/etc/hosts)"
        raise Refused("BadAddress", f"{host} is {what}, which others cannot reach: use its address in the network")


def own_ipv4_addresses() -> list[str]:
    """Return the IPv4 addresses of this machine. The loopback address is included only if there is no other."""
    try:
        found = _LOCAL_ROUTE.findall(Path("/proc/net/fib_trie").read_text())
    except OSError:
        found = []
    return [host for host in found if not is_loopback(host)] or ["127.0.0.1"]


def wildcard_address(host: str) -> str:
    """Return the wildcard address of the same family as a host's address. A host name gets the IPv4 wildcard."""
    return "::" if ":" in host else "0.0.0.0"  # noqa: S104


def local_dial_address(listen: str) -> str:
    """Return the `HOST:PORT` at which a local client reaches a listen address. A wildcard becomes 127.0.0.1."""
    host, port = parse_listen_address(listen)
    # Many hosts lack ::1.
    return format_listen_address("127.0.0.1" if host in ("0.0.0.0", "::") else host, port)  # noqa: S104


def listens_on_all_addresses(port: int) -> bool:
    """Return whether a socket listens on this port of 0.0.0.0 or ::, according to proc_net(5).

    No file records this: `trilith up --admin-listen` is not stored, and endpoints.json has a loopback address instead.
    """
    for table in ("tcp", "tcp6"):
        with contextlib.suppress(FileNotFoundError):  # the kernel may have no IPv6
            for line in Path("/proc/net", table).read_text("ascii").splitlines()[1:]:
                _, local, _, state, *_ = line.split()
                if state == _LISTEN and local.lstrip("0") == f":{port:04X}":
                    return True
    return False


class StartupListenSocket:
    """A socket on the object port that listens from the very beginning of startup, until the first API process inherits
    it.

    Meanwhile, connections wait in the socket's backlog. A health check that gives up after three refused connections
    therefore does not fail a start that takes a few seconds. `listen` is empty unless this process has the socket.
    """

    def __init__(self, host: str = "", port: int = 0) -> None:
        """Start listening if possible. A failure is ignored here, because `reserved_ports` reports it later."""
        self.listen, self.socket = "", None
        if port and _bind_error(host, port) is None:
            self.socket, address = make_listen_socket(host, port)
            try:
                for option in (socket.SO_REUSEADDR, socket.SO_REUSEPORT):
                    self.socket.setsockopt(socket.SOL_SOCKET, option, 1)
                self.socket.bind(address)
                self.socket.listen(BACKLOG)
                self.listen = format_listen_address(host, port)
            except OSError:
                self.close()

    def close(self) -> None:
        """Close this process's descriptor of the socket."""
        if self.socket is not None:
            self.socket.close()
        self.listen, self.socket = "", None


@contextlib.contextmanager
def reserved_ports(
    apis: Sequence[ApiConfig], early: StartupListenSocket | None = None
) -> Iterator[dict[str, tuple[str, str]]]:
    """Reserve the object and operator ports of the API processes, and yield their actual `host:port` addresses.

    Port 0 is replaced by a free port. A socket that is bound (SO_REUSEPORT) but does not listen gets no connections,
    and keeps the port reserved while the API process restarts. Processes with the same configured address share the
    port. The `early` port is closed unless it is the object port of the first API process.

    Raises Refused (InsecureListen, BadAddress, PortInUse, CannotListen).
    """
    for api in apis:
        for listen in (api.object_listen, api.operator_listen):
            refuse_insecure_listen(api, listen)
    if early is not None and early.listen not in [api.object_listen for api in apis[:1]]:
        early.close()
    with contextlib.ExitStack() as stack:

        @functools.cache
        def reserve(purpose: str, listen: str) -> str:
            return _reserve_port(
                listen, stack, is_own=purpose == "object" and early is not None and listen == early.listen
            )

        yield {
            api.name: (reserve("object", api.object_listen), reserve("operator", api.operator_listen)) for api in apis
        }


def _reserve_port(listen: str, stack: contextlib.ExitStack, *, is_own: bool) -> str:
    host, port = parse_listen_address(listen)
    try:
        # Test without SO_REUSEPORT first, because that option would hide another listener on the port.
        if port and not is_own and (error := _bind_error(host, port)):
            raise error
        held, address = make_listen_socket(host, port)
        stack.enter_context(held)
        held.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        try:
            held.bind(address)
        except OSError:  # the closed connections of a previous listener keep the port for a minute
            held.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            held.bind(address)
    except OSError as error:
        if error.errno == errno.EADDRINUSE:
            hint = (
                "stop the program that uses it, or choose another port: with --port or --admin-port for `up` (0: "
                "any free one), with --address or --console-address for `server`, or else in cluster.toml"
            )
            raise Refused("PortInUse", f"cannot listen on {listen}: the port is in use; {hint}") from error
        raise Refused("CannotListen", f"cannot listen on {listen}: {error.strerror}") from error
    return format_listen_address(host, held.getsockname()[1])


def free_loopback_ports(count: int) -> list[int]:
    """Return free loopback ports below the ephemeral range, so that no outgoing connection takes them later.

    Raises Refused (NoFreePorts) if there are not enough.
    """
    top = int(_EPHEMERAL_FILE.read_text().split()[0])
    candidates = range(_LOWEST, top) if top - _LOWEST >= 4 * count else range(_LOWEST, 65536)
    found: set[int] = set()
    for _ in range(_TRIES):
        port = random.choice(candidates)  # noqa: S311 - random only so that concurrently created clusters differ
        if port not in found and _bind_error("127.0.0.1", port) is None:
            found.add(port)
        if len(found) == count:
            return sorted(found)
    raise Refused("NoFreePorts", f"fewer than {count} free ports were found from {candidates[0]} to {candidates[-1]}")


def free_node_ports(host: str, count: int, reserved: Collection[int] = (), *, invites: bool = False) -> list[int]:
    """Return the first `count` free ports from `FIRST_NODE_PORT` on at an address of this host, skipping `reserved`
    ports.

    Raises Refused (BadAddress) if this host cannot listen on that address, and Refused (NoFreePorts) if too few are
    free.
    """
    found: list[int] = []
    for port in range(FIRST_NODE_PORT, FIRST_NODE_PORT + NODE_PORT_COUNT):
        if port in reserved or (port == INVITATION_PORT and not invites):
            continue
        error = _bind_error(host, port)
        if error is None:
            found.append(port)
        elif error.errno != errno.EADDRINUSE:
            raise Refused("BadAddress", f"this host cannot listen on {host}: {error.strerror}")
        if len(found) == count:
            return found
    raise Refused(
        "NoFreePorts",
        f"fewer than {count} ports of {host} are free from {FIRST_NODE_PORT} to "
        f"{FIRST_NODE_PORT + NODE_PORT_COUNT - 1}",
    )


def is_address_in_use(location: Address) -> bool:
    """Return whether a process is listening at this local address."""
    if isinstance(location, TcpAddress):
        error = _bind_error(location.host, location.port)
        return error is not None and error.errno == errno.EADDRINUSE
    with socket.socket(socket.AF_UNIX) as probe:
        return len(location.path.encode()) <= UNIX_PATH_BYTES_MAX and probe.connect_ex(location.path) == 0


def _bind_error(host: str, port: int) -> OSError | None:
    """Return the error that binding this address would cause, or None.

    The probe omits SO_REUSEPORT, so a shared port also counts as in use.
    """
    try:
        probe, address = make_listen_socket(host, port)
        with probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.bind(address)
    except OSError as error:
        return error
    return None
