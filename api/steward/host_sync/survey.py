"""Fills a new registry of node keys, and starts accepting only registered keys once it has the keys of every process.

Each member and each disk is queried for the keys of its host, at the address stored in the Raft log. So a host that was
replaced before the registry existed is not registered, and a host that is down only delays the enforcement. The disks
of a new cluster may not be in the log yet, so they are queried at their configured addresses.
"""

from contextlib import suppress

import trio
from msgspec.structs import replace

from api.core.data.space import disks_in_use, disks_missing_after_restore
from api.steward.host_sync.registration import change_registry
from chunkd.protocol.messages import Method as DiskMethod
from cluster.config import CHUNK_DAEMON, MEMBER, Config, parse_address
from cluster.errors import UNDECODABLE, TrilithError
from cluster.identity import NodeIdentity
from cluster.node_keys.host_keys import HostKeys, decode_host_keys
from cluster.node_keys.registry import Registry, RegistrySigner, registry_with_keys_added
from cluster.rpc.client import Channel
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import MetaClient
from metaraft.protocol.messages import Method as MemberMethod
from metaraft.protocol.queries.chunks import GetSpace

SERVER_ROLES = (MEMBER, CHUNK_DAEMON)
"""The node roles whose addresses are stored in the metadata."""


async def collect_node_keys(config: Config, meta: MetaClient, me: NodeIdentity, sponsor: RegistrySigner) -> None:
    """Collect the keys of all hosts from the members and disks, and register them. If no key is missing, start
    enforcing the registry, so that only registered keys are accepted. Raises TrilithError."""
    calls = MetaCalls(meta, config.timings)
    space = (await calls.read(GetSpace())).space
    addresses = {node.name: node.dial or node.listen for node in config.chunkd}
    awaited = disks_missing_after_restore(space, config)  # skip these disks; their keys are registered when they return
    disks = {
        disk.node: disk.address or addresses.get(disk.node, "") for disk in disks_in_use(space) if disk not in awaited
    }
    logged = {disk.node for disk in space.disks} | {disk.disk_id.hex() for disk in space.disks}
    disks |= {node.name: addresses[node.name] for node in config.chunkd if logged.isdisjoint((node.name, node.disk_id))}
    members = {member.name: meta.channel(member.slot) for member in await meta.status()}
    reports: dict[str, HostKeys] = {}

    async def query_keys(channel: Channel, method: int) -> None:
        with trio.move_on_after(2 * config.timings.connect_s), suppress(TrilithError, *UNDECODABLE):
            await channel.wait_connected()
            reports[channel.peer] = decode_host_keys(await channel.call(method, b"", deadline=calls.deadline()))

    async with trio.open_nursery() as connections:
        async with trio.open_nursery() as asking:
            for channel in members.values():
                asking.start_soon(query_keys, channel, MemberMethod.HOST_KEYS)
            for name, node_address in disks.items():
                if node_address:
                    dial = parse_address(node_address, config.base)
                    channel = Channel(dial, name, CHUNK_DAEMON, me, config.limits, config.timings)
                    connections.start_soon(channel.run)
                    asking.start_soon(query_keys, channel, DiskMethod.HOST_KEYS)
        connections.cancel_scope.cancel()
    await change_registry(
        config, meta, lambda before: registry_with_reported_keys(before, reports, {*members, *disks}, sponsor)
    )


def registry_with_reported_keys(
    registry: Registry, reports: dict[str, HostKeys], asked: set[str], sponsor: RegistrySigner
) -> Registry:
    """Return the key registry, extended by the keys that the nodes in `reports` have reported. Does no I/O.

    A node's report is not trusted for the key of another member or disk, because the reporting host may still have the
    key of a node that has moved to another host.
    """
    if registry.enforced:
        return registry
    needed = set(asked)
    for name, report in sorted(reports.items()):
        keys = [
            key for key in report.keys if key.name == name or (key.name not in asked and key.role not in SERVER_ROLES)
        ]
        registry = registry_with_keys_added(registry, report.address, keys, sponsor)
        needed |= {*report.clients}
    known = {entry.key.name for entry in registry.entries}
    return replace(registry, enforced=reports.keys() == asked and needed <= known)
