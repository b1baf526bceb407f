"""The addresses at which a member or a chunk daemon listens.

A node always listens at its `listen` address. If only its own machine can reach that address, and its `dial` address is
reachable by other hosts, the node listens there too. It detects such a `dial` while it runs. A single-machine cluster
can therefore open to other hosts without a restart, and existing connections stay open. In addition to an address for
other hosts, a node listens on a Unix socket for its own host, the shortcut (`cluster.rpc.sockets`).
"""

from functools import partial

import trio

from cluster.config import Address, ChunkdConfig, Config, MemberConfig, parse_address
from cluster.errors import Refused, Unavailable
from cluster.identity import NodeIdentity
from cluster.local.changes import POLL_S, wait_for_config_value
from cluster.log import get_logger
from cluster.ports import routable_host_of
from cluster.rpc.server import Service, serve
from cluster.rpc.sockets import unix_socket_for_tcp_address
from cluster.tasks import open_unwrapping_nursery

_WILDCARDS = ("0.0.0.0", "::")  # noqa: S104 - only compared, never bound here

_log = get_logger("rpc")


async def serve_node(
    service: Service,
    listen: Address,
    me: NodeIdentity,
    config: Config,
    *,
    task_status: trio.TaskStatus[Address] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Serve RPC at all of a node's addresses until cancelled. `task_status` and errors are as in `serve` for
    `listen`."""
    async with open_unwrapping_nursery() as nursery:
        if host := routable_host_of(listen):  # open the Unix socket first, or local clients might stay on TCP
            dialled = _external_dial_address(me.name, config) if host in _WILDCARDS else None
            await _start_local_socket(nursery, service, dialled or listen, me, config)
        else:
            nursery.start_soon(_serve_other_hosts, nursery, service, me, config)
        await serve(service, listen, me, config.limits, config.timings, task_status=task_status)


async def _start_local_socket(
    nursery: trio.Nursery, service: Service, dialled: Address, me: NodeIdentity, config: Config
) -> None:
    if (location := unix_socket_for_tcp_address(dialled, me)) is not None:
        try:
            await nursery.start(serve, service, location, me, config.limits, config.timings)
        except (Refused, OSError) as error:  # without the Unix socket, processes on this host connect over TCP
            _log.warning("no_shortcut", address=str(location), reason=str(error))


async def _serve_other_hosts(nursery: trio.Nursery, service: Service, me: NodeIdentity, config: Config) -> None:
    location: Address = await wait_for_config_value(config, partial(_external_dial_address, me.name))
    await _start_local_socket(nursery, service, location, me, config)
    logged = ""
    while True:
        try:
            await serve(service, location, me.with_current_keys(), config.limits, config.timings)
        # If listening for other hosts fails, the node keeps serving its own host.
        except (Refused, Unavailable) as error:
            if error.code != logged:
                _log.error("not_listening", address=str(location), code=error.code, reason=error.message)
            logged = error.code
        await trio.sleep(POLL_S)


def _external_dial_address(name: str, config: Config) -> Address | None:
    for node in config.nodes:
        if node.name == name and isinstance(node, MemberConfig | ChunkdConfig) and node.dial:
            location = parse_address(node.dial, config.base)
            return location if routable_host_of(location) else None
    return None
