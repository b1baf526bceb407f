"""Opens a running single-machine cluster to other hosts and to remote clients, without restarting any process.

Steps, each of which is safe to repeat:

1. Create the CA, and a certificate for each node.
2. Give each member and chunk daemon a `dial` address in `cluster.toml`. The running nodes then listen there too
   (`cluster.rpc.listening`).
3. Once the nodes listen there, write these addresses into the metadata, where other hosts find them.

The steward later merges the disks of this host into one zone (`api.steward.host_zones`).
"""

import socket
import time

from api.client.terminal import print_message
from api.core.data.space import disks_in_use, host_of_disk
from api.host.first_start import https_settings, plain_http_warning
from api.host.joining.copies import MANUAL_COPIES_ADVICE, should_raise_copies
from api.host.session import run_with_admin, run_with_members
from api.operator.admin.action import Admin
from api.operator.admin.hosts.locations import publish_chunk_daemon_addresses
from cluster.config import ChunkdConfig, Config, MemberConfig, TcpAddress, parse_address, role_of
from cluster.errors import Refused, Unavailable
from cluster.identity import make_ca, make_node_certificate
from cluster.local.address import address_change_advice
from cluster.local.hosts import is_reachable_by_other_hosts, local_nodes_only, own_host_address
from cluster.local.public import PublicAccess, install_or_issue_certificate, validate_public_access
from cluster.local.sections import set_dial_addresses
from cluster.local.server_layout import COPIES
from cluster.local.settings import change_settings
from cluster.local.standby import refuse_on_standby
from cluster.ports import (
    free_node_ports,
    is_address_in_use,
    is_loopback,
    listens_on_all_addresses,
    parse_listen_address,
    require_reachable_name,
    routable_host_of,
)
from metaraft.members.operator import MembershipClient
from metaraft.members.resize import commit_member_address

LISTEN_TIMEOUT_S = 60.0
"""How long a running node may take to listen at its new address. It normally takes a second."""

_POLL_S = 0.1


def open_cluster_to_other_hosts(config: Config, host: str | None) -> Config:
    """Make this host's nodes reachable at the address `host`, or complete an interrupted attempt.

    Returns the new configuration. Raises Refused (OneMachine, BadAddress, NoFreePorts, LevelTooLow, BadConfig) if the
    cluster cannot be opened at that address, and Unavailable if a node does not respond.
    """
    refuse_on_standby(config.base, "add hosts after its promotion")
    current = own_host_address(config)
    if current and host not in (None, current):
        raise Refused(
            "BadAddress",
            f"other hosts reach this one at {current}, not at {host}; use `trilith up --address` to change the address",
        )
    if not current:
        if is_reachable_by_other_hosts(config):
            raise Refused(
                "BadAddress",
                "the cluster is open to other hosts already, and "
                + (address_change_advice(config) or "no member or disk has an address of this host"),
            )
        if host is None:
            raise single_machine_error()
        config = _add_node_dial_addresses(config, host)
    local = local_nodes_only(config)
    nodes: list[MemberConfig | ChunkdConfig] = [*local.member, *local.chunkd]
    opened = [node for node in nodes if node.dial and not routable_host_of(parse_address(node.listen, config.base))]
    for node in opened:
        _wait_until_node_listens(config, node)
    if members := [node for node in opened if isinstance(node, MemberConfig)]:
        run_with_members(config, lambda operator: _publish_member_addresses(operator, members))
    if opened:
        run_with_admin(config, _publish_disk_addresses, quiet=True)
    return config


def single_machine_error() -> Refused:
    """Return the error for inviting hosts to a single-machine cluster, which has no address that they could reach."""
    return Refused(
        "OneMachine",
        "this cluster runs on one machine; to open it to other hosts, run `trilith host add --address ADDRESS`, "
        "with the address at which they reach this host",
    )


def _add_node_dial_addresses(config: Config, host: str) -> Config:
    require_reachable_name(host)
    nodes: list[MemberConfig | ChunkdConfig] = [*config.member, *config.chunkd]
    ports = free_node_ports(host, len(nodes))
    run_with_members(config, lambda operator: operator.wait_for_leader())  # a stopped cluster is left unchanged
    print_message(f"opening the cluster to other hosts, at {host}")
    if config.copies < COPIES:
        then = (
            "They get three copies when the third host joins"
            if should_raise_copies(config)
            else f"After the hosts have joined, {MANUAL_COPIES_ADVICE}"
        )
        print_message(
            f"the buckets keep copies = {config.copies}, but three are needed to survive the loss of a host. {then}"
        )
    folder = config.path(config.identity.tls)
    make_ca(folder, config.cluster_id)
    for node in config.nodes:
        make_node_certificate(folder, node.name, role_of(node))
    return set_dial_addresses(
        config.base, {node.name: TcpAddress(host, port) for node, port in zip(nodes, ports, strict=True)}
    )


def _wait_until_node_listens(config: Config, node: MemberConfig | ChunkdConfig) -> None:
    """Wait until a node listens at its `dial` address, unless the node is stopped.

    Raises Unavailable (NotReachable) on a timeout.
    """
    endpoint, until = parse_address(node.dial, config.base), time.monotonic() + LISTEN_TIMEOUT_S
    while isinstance(endpoint, TcpAddress):
        try:
            socket.create_connection((endpoint.host, endpoint.port), LISTEN_TIMEOUT_S).close()
        except OSError as error:
            if not is_address_in_use(parse_address(node.listen, config.base)):
                return
            if time.monotonic() > until:
                raise Unavailable(
                    "NotReachable",
                    f"{node.name} does not listen at {endpoint}: {error}. Its log has the reason",
                ) from error
            time.sleep(_POLL_S)
        else:
            return


async def _publish_member_addresses(operator: MembershipClient, members: list[MemberConfig]) -> None:
    assignments = (await operator.wait_for_leader()).in_force.assignments
    for node in members:
        assigned = assignments.get(node.slot)
        # A member that has moved away keeps its address, although cluster.toml here may still have the old one.
        if assigned is not None and not (
            assigned.address and routable_host_of(parse_address(assigned.address, operator.config.base))
        ):
            await commit_member_address(operator, node.slot, node.dial)


async def _publish_disk_addresses(admin: Admin) -> None:
    await publish_chunk_daemon_addresses(admin.meta.client, admin.config, await admin.read_space())


def other_host_addresses(config: Config) -> set[str]:
    """Return the addresses of the other hosts that have a disk. Raises Unavailable if the metadata cannot be read."""
    disks = disks_in_use(run_with_admin(config, Admin.read_space, quiet=True))
    return {*map(host_of_disk, disks)} - {"", own_host_address(config)}


def check_options_for_remote_clients(config: Config, access: PublicAccess) -> None:
    """Check that this host can serve remote clients with the URL and certificate in `access`.

    Raises Refused (BadConfig, BadKeys, BadName) otherwise.
    """
    if access.loopback:
        raise Refused(
            "BadConfig", f"other machines cannot reach {access.url}; use the name or address of a host in --public-url"
        )
    validate_public_access(config.path(config.identity.tls), access)
    warning = plain_http_warning(config)
    for api in local_nodes_only(config).api:
        listen, port = parse_listen_address(api.object_listen)
        if not is_loopback(listen):
            raise Refused(
                "BadConfig",
                "the `object_listen` setting already opens the object port to other machines; leave out --public-url",
            )
        if not (config.s3.public_listen or warning) and listens_on_all_addresses(port):
            advice = "start this host with a plain `trilith up`, or leave out --public-url"
            if api.tls_cert:
                advice = (
                    "this host has its own certificate, so leave out --public-url. When the hosts have joined, run "
                    "`trilith certificate set CERTIFICATE KEY` and "
                    f"`trilith settings set s3.public_listen=0.0.0.0 s3.public_url={access.url}`"
                )
            raise Refused("BadConfig", f"port {port} is open on all addresses already; {advice}")


def open_cluster_to_remote_clients(config: Config, access: PublicAccess) -> Config:
    """Start serving clients on other machines, on this host and on the hosts that join. Returns the new configuration.

    Call `check_options_for_remote_clients` first. Raises Refused (OtherHosts) if the cluster already has several hosts,
    and Unavailable if the metadata cannot be reached.
    """
    host, warning = own_host_address(config), plain_http_warning(config)
    if other_host_addresses(config):
        # The command was repeated, so there is nothing to do.
        if config.s3.public_listen and config.s3.public_url == access.url:
            return config
        raise Refused(
            "OtherHosts", "the cluster has several hosts: leave out --public-url, and see `trilith certificate --help`"
        )
    install_or_issue_certificate(config.path(config.identity.tls), access, [host])
    if warning:
        print_message(warning)
    return change_settings(config, {"s3.public_url": access.url, **https_settings(config, host)}, write=True)
