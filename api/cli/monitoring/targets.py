"""The operator ports of all hosts, as Prometheus reaches them.

`trilith join` gives each host an API with the same ports as the inviting host, and a cluster.toml that omits the other
APIs. So the hosts are taken from the members and disks in `GET /status`, and the port is taken from this host.
"""

import socket
from collections.abc import Collection
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from api.operator.schema import ChunkdFacts, MemberFacts
from cluster.config import Config
from cluster.local.hosts import is_this_host, local_nodes_only
from cluster.ports import is_loopback, join_listen, parse_listen

_ANY = ("0.0.0.0", "::")  # noqa: S104 - compared, not listened on

_REACH_S = 3.0
"""Timeout of a connection to an operator port (chosen)."""

type Node = MemberFacts | ChunkdFacts


def hosts_of(nodes: Collection[Node]) -> list[str]:
    """Each host of these nodes once, without loopback addresses."""
    return sorted({node.host for node in nodes if node.host and not is_loopback(node.host)})


def find_targets(config: Config, nodes: Collection[Node], running: str, *, is_open: bool) -> list[str]:
    """Return `HOST:PORT` of each operator port, without duplicates and with this host first.

    `running` is the address at which this host reaches its own operator port. `is_open` means that this port listens on
    all addresses.
    """
    host, port = parse_listen(running)
    own = [name for name in hosts_of(nodes) if is_this_host(name)]
    others = _other_ports(config, nodes, own, port)
    if is_loopback(host) and (is_open or others):
        host = own[0] if own else _host_name() if is_open else host
    return list(dict.fromkeys([join_listen(host, port), *others]))


def _other_ports(config: Config, nodes: Collection[Node], own: Collection[str], port: int) -> list[str]:
    local = local_nodes_only(config)
    found, is_complete = [], True
    for api in config.api:
        if api in local.api and api.operator_listen == local.api[0].operator_listen:
            continue  # this is the running API, whose port may have been chosen at its start
        host, its_port = parse_listen(api.operator_listen)
        if host in _ANY or (is_loopback(host) and api not in local.api):
            host = next(iter(own), api.host) if api in local.api else api.host
        if is_loopback(host) and api not in local.api:
            is_complete = False  # the file does not name this API's host: the API runs on the host that has its key
        else:
            found.append(join_listen(host, its_port))
    hosts = set(hosts_of(nodes))
    if is_complete and (local.api, local.chunkd) != (config.api, config.chunkd):
        # The cluster was set up by hand, so the file lists all APIs. Another host has an API only if that host joined
        # later.
        chunkds = [node for node in nodes if isinstance(node, ChunkdFacts)]
        configured = {node.name for node in config.chunkd}
        hosts &= {node.host for node in chunkds if node.name not in configured}
        hosts -= {node.host for node in chunkds if node.name in configured}
    named = {parse_listen(target)[0] for target in found}
    return found + [join_listen(host, port) for host in sorted(hosts.difference(own, named))]


def _host_name() -> str:
    """For a cluster whose nodes have no address: the name of this machine, if it resolves."""
    name = socket.gethostname()
    with suppress(OSError, UnicodeError):
        socket.getaddrinfo(name, 0)
        return name
    return "127.0.0.1"


def unreachable(targets: list[str]) -> list[str]:
    """The targets that accept no connection from this host."""
    with ThreadPoolExecutor(32) as pool:
        return [target for target, accepts in zip(targets, pool.map(_accepts, targets), strict=True) if not accepts]


def _accepts(target: str) -> bool:
    try:
        socket.create_connection(parse_listen(target), _REACH_S).close()
    except (OSError, UnicodeError):
        return False
    return True
