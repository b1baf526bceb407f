"""Validates, records and publishes a change of a host's address, for `trilith up --address NEW --peer ADDRESS`."""

import ipaddress
import shlex
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace

import msgspec
import trio

from api.steward.host_sync.new_address import publish
from api.steward.host_sync.registration import own_gate
from cluster.config import ChunkdConfig, Config, TcpAddress, address
from cluster.errors import Refused, TrilithError
from cluster.identity import operator_identity, operator_name
from cluster.local.address import Server, apply_change, likely_address, own_servers, place_of
from cluster.local.hints import program
from cluster.local.hosts import AddressChange, is_this_host, read_change, write_change
from cluster.local.sections import move_member
from cluster.node_keys.peer_check import stored_key
from cluster.ports import host_of, listen_address, require_reachable_name
from cluster.rpc.sockets import dial
from metaraft.members.operator import Operator, connected
from metaraft.members.resize import set_address
from metaraft.protocol.addresses import dial_address, remembered
from metaraft.raft.membership import RESIZE_LEVEL

_RETRY_S = 1.0


def record_change(config: Config, new: str | None, peers: tuple[str, ...]) -> bool:
    """Record this host's `new` address, and the `peers` at which to look for the members.

    Returns whether anything differs from the last record. Raises Refused (ShapeFixed, BadAddress, HostKnown,
    HostResponds, LevelTooLow), without changing anything, if the change is not allowed.
    """
    before = read_change(config) or AddressChange(config.cluster_id, is_published=True)
    if not before.is_published:
        config = apply_change(config, before)
    old, servers = own_servers(config)
    if (new := old if new is None else _canonical(new)) == _canonical(old):
        if {*peers} <= {*before.peers}:
            return False
        new = old
    if not any(host_of(address(node.dial or node.listen, config.base)) for node in config.member):
        raise Refused(
            "ShapeFixed",
            "this cluster runs on one machine, and needs no address. To let other hosts join, start it without this "
            f"option, and run `{program()} host add --address {new or 'ADDRESS'} --dir {shlex.quote(config.home)}`",
        )
    if config.founding_level < RESIZE_LEVEL and not own_gate(config).current().revision:
        raise Refused(
            "LevelTooLow", f"changing an address requires feature level {RESIZE_LEVEL} or higher; see `trilith level`"
        )
    for peer in peers:
        try:
            listen_address(peer, 0)
        except (OSError, UnicodeError):
            raise Refused(
                "BadAddress", f"--peer {peer!r} is neither an IP address nor a host name that resolves"
            ) from None
    leaving = {old, *before.leaving} - {new, ""}
    if new != old:
        _check(config, old, new, servers)
        _follow_members(config, servers)
    clients = [node.name for nodes in (config.api, config.steward) for node in nodes]
    keyed = [name for name in clients if config.path(f"{config.identity.tls}/{name}.key").exists()]
    change = AddressChange(
        config.cluster_id,
        address=new,
        nodes=(*(node.name for node in servers), *keyed),
        former=tuple(sorted({*before.former, *leaving} - {new})),
        leaving=tuple(sorted(leaving)),
        peers=peers or (() if before.is_published else before.peers),
    )
    write_change(config, change)
    return True


def _canonical(host: str) -> str:
    with suppress(ValueError):
        return str(ipaddress.ip_address(host))
    return host.lower()


def _check(config: Config, old: str, new: str, servers: list[Server]) -> None:
    if not old:
        raise Refused(
            "BadAddress",
            "no member or disk in this folder has run on this host, so there is no address to change; "
            "leave out --address",
        )
    if not is_this_host(new):
        raise Refused("BadAddress", f"this host does not have the address {new!r}; try --address {likely_address(old)}")
    require_reachable_name(new)
    entries, names, membership = own_gate(config).current().active, {node.name for node in servers}, remembered(config)
    tls = config.path(config.identity.tls)
    own = {one.host for one in entries if one.key.name in names and one.key == stored_key(tls, one.key.name)}
    taken = {entry.host for entry in entries} - own
    taken |= {host_of(dial_address(config, node, membership)) for node in config.member if node.name not in names}
    taken |= {
        host_of(address(node.dial or node.listen, config.base)) for node in config.chunkd if node.name not in names
    }
    if new in taken:
        raise Refused(
            "HostKnown",
            f"the cluster has another host at {new}. Give this host an unused address. Or first change the address of "
            "the other host, and start this host once without --address, so that it receives that change",
        )
    if isinstance(config.role(operator_name(config)), ChunkdConfig):
        raise Refused(
            "BadAddress",
            "this host runs only chunk daemons, whose keys are not allowed to change addresses; "
            "add a steward to this host first",
        )
    if not is_this_host(old) and trio.run(_responds, config, servers[0]):
        raise Refused(
            "HostResponds",
            f"{servers[0].name} still runs at {old}, so this folder must be a copy of that host's folder",
        )


async def _responds(config: Config, node: Server) -> bool:
    with trio.move_on_after(config.timings.connect_s), suppress(TrilithError):
        me = replace(operator_identity(config), run=None)  # connect over TCP, bypassing the local Unix sockets
        (await dial(address(place_of(config, node)), node.name, me)).close()
        return True
    return False


def _follow_members(config: Config, servers: list[Server]) -> None:
    """Write the current addresses of other hosts' members to the configuration.

    Otherwise the configuration might still list one of them at the address that this host takes over.
    """
    for node in config.member:
        place = dial_address(config, node, remembered(config))
        if node not in servers and isinstance(place, TcpAddress) and str(place) != (node.dial or node.listen):
            move_member(config.base, node.name, place)


async def complete_change(config: Config, change: AddressChange, report: Callable[[str], None]) -> None:
    """Publish this host's new address to the cluster, retrying until it succeeds.

    `report` is called with the cause of each failure.
    """
    async with connected(config, operator_identity(config)) as operator:
        while True:
            try:
                await _publish_members(config, operator, change)
                await publish(config, operator.client, change)
                if read_change(config) == change:  # a command may have recorded a newer change in the meantime
                    write_change(config, msgspec.structs.replace(change, is_published=True, leaving=()))
            except (TrilithError, OSError) as error:
                report(str(error))
                await trio.sleep(_RETRY_S)
            else:
                return


async def _publish_members(config: Config, operator: Operator, change: AddressChange) -> None:
    leader = await operator.leader()
    for member in config.member:
        assigned = leader.in_force.assignments.get(member.slot)
        if member.name in change.nodes and assigned is not None:
            place = place_of(config, member)
            if change.translated(assigned.address or place) == place:  # otherwise this member has moved to another host
                await set_address(operator, member.slot, place)
