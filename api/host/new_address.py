"""Validates, records and publishes a change of a host's address, for `trilith up --address NEW --peer ADDRESS`."""

import ipaddress
import shlex
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace

import msgspec
import trio

from api.steward.host_sync.new_address import publish_address_change
from api.steward.host_sync.registration import own_peer_check
from cluster.config import ChunkdConfig, Config, TcpAddress, parse_address
from cluster.errors import Refused, TrilithError
from cluster.identity import choose_node_identity_to_borrow, operator_identity
from cluster.local.address import (
    Server,
    apply_address_change,
    find_local_address_and_nodes,
    guess_new_address,
    local_node_address,
)
from cluster.local.hints import trilith_executable
from cluster.local.hosts import AddressChange, is_this_host, read_address_change, write_address_change
from cluster.local.sections import set_member_address
from cluster.node_keys.peer_check import read_node_key
from cluster.ports import require_reachable_name, resolve_listen_address, routable_host_of
from cluster.rpc.sockets import dial
from metaraft.members.operator import MembershipClient, connect_to_members
from metaraft.members.resize import commit_member_address
from metaraft.protocol.addresses import dial_address, load_cached_membership

_RETRY_S = 1.0


def record_address_change(config: Config, new: str | None, peers: tuple[str, ...]) -> bool:
    """Record this host's `new` address, and the `peers` at which to look for the members.

    Returns whether anything differs from the last record. Raises Refused (ShapeFixed, BadAddress, HostKnown,
    HostResponds, LevelTooLow), without changing anything, if the change is not allowed.
    """
    before = read_address_change(config) or AddressChange(config.cluster_id, is_published=True)
    if not before.is_published:
        config = apply_address_change(config, before)
    old, servers = find_local_address_and_nodes(config)
    if (new := old if new is None else _normalize_host(new)) == _normalize_host(old):
        if {*peers} <= {*before.peers}:
            return False
        new = old
    if not any(routable_host_of(parse_address(node.dial or node.listen, config.base)) for node in config.member):
        raise Refused(
            "ShapeFixed",
            "this cluster runs on one machine, and needs no address. To let other hosts join, start it without this "
            f"option, and run `{trilith_executable()} host add --address {new or 'ADDRESS'} --dir "
            f"{shlex.quote(config.home)}`",
        )
    for peer in peers:
        try:
            resolve_listen_address(peer, 0)
        except OSError, UnicodeError:
            raise Refused(
                "BadAddress", f"--peer {peer!r} is neither an IP address nor a host name that resolves"
            ) from None
    leaving = {old, *before.leaving} - {new, ""}
    if new != old:
        _validate_new_address(config, old, new, servers)
        _update_remote_member_addresses(config, servers)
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
    write_address_change(config, change)
    return True


def _normalize_host(host: str) -> str:
    with suppress(ValueError):
        return str(ipaddress.ip_address(host))
    return host.lower()


def _validate_new_address(config: Config, old: str, new: str, servers: list[Server]) -> None:
    if not old:
        raise Refused(
            "BadAddress",
            "no member or disk in this folder has run on this host, so there is no address to change; "
            "leave out --address",
        )
    if not is_this_host(new):
        raise Refused(
            "BadAddress", f"this host does not have the address {new!r}; try --address {guess_new_address(old)}"
        )
    require_reachable_name(new)
    entries, names, membership = (
        own_peer_check(config).current_registry().active,
        {node.name for node in servers},
        load_cached_membership(config),
    )
    tls = config.path(config.identity.tls)
    own = {one.host for one in entries if one.key.name in names and one.key == read_node_key(tls, one.key.name)}
    taken = {entry.host for entry in entries} - own
    taken |= {
        routable_host_of(dial_address(config, node, membership)) for node in config.member if node.name not in names
    }
    taken |= {
        routable_host_of(parse_address(node.dial or node.listen, config.base))
        for node in config.chunkd
        if node.name not in names
    }
    if new in taken:
        raise Refused(
            "HostKnown",
            f"the cluster has another host at {new}. Give this host an unused address. Or first change the address of "
            "the other host, and start this host once without --address, so that it receives that change",
        )
    if isinstance(config.node_named(choose_node_identity_to_borrow(config)), ChunkdConfig):
        raise Refused(
            "BadAddress",
            "this host runs only chunk daemons, whose keys are not allowed to change addresses; "
            "add a steward to this host first",
        )
    if not is_this_host(old) and trio.run(_node_responds, config, servers[0]):
        raise Refused(
            "HostResponds",
            f"{servers[0].name} still runs at {old}, so this folder must be a copy of that host's folder",
        )


async def _node_responds(config: Config, node: Server) -> bool:
    with trio.move_on_after(config.timings.connect_s), suppress(TrilithError):
        me = replace(operator_identity(config), run=None)  # connect over TCP, bypassing the local Unix sockets
        (await dial(parse_address(local_node_address(config, node)), node.name, me)).close()
        return True
    return False


def _update_remote_member_addresses(config: Config, servers: list[Server]) -> None:
    """Write the current addresses of other hosts' members to the configuration.

    Otherwise the configuration might still list one of them at the address that this host takes over.
    """
    for node in config.member:
        endpoint = dial_address(config, node, load_cached_membership(config))
        if node not in servers and isinstance(endpoint, TcpAddress) and str(endpoint) != (node.dial or node.listen):
            set_member_address(config.base, node.name, endpoint)


async def finish_address_change(config: Config, change: AddressChange, report: Callable[[str], None]) -> None:
    """Publish this host's new address to the cluster, retrying until it succeeds.

    `report` is called with the cause of each failure.
    """
    async with connect_to_members(config, operator_identity(config)) as operator:
        while True:
            try:
                await _publish_member_addresses(config, operator, change)
                await publish_address_change(config, operator.client, change)
                if read_address_change(config) == change:  # a command may have recorded a newer change in the meantime
                    write_address_change(config, msgspec.structs.replace(change, is_published=True, leaving=()))
            except (TrilithError, OSError) as error:
                report(str(error))
                await trio.sleep(_RETRY_S)
            else:
                return


async def _publish_member_addresses(config: Config, operator: MembershipClient, change: AddressChange) -> None:
    leader = await operator.wait_for_leader()
    for member in config.member:
        assigned = leader.in_force.assignments.get(member.slot)
        if member.name in change.nodes and assigned is not None:
            new_address = local_node_address(config, member)
            # Skip a member that is registered at another address, because it has moved to another host.
            if change.with_new_address(assigned.address or new_address) == new_address:
                await commit_member_address(operator, member.slot, new_address)
