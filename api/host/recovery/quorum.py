"""Finds the members of the old cluster that are still running. All functions block.

This needs no keys, which may have been lost with the system drive: a TLS server presents its certificate before it
checks the client's, and the certificate's issuer identifies the cluster.
"""

from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial

from api.host.recovery.surviving_files import SurvivingFiles
from cluster.config import Address, Config, UnixAddress
from cluster.identity import CA_NAME_PREFIX
from cluster.ports import is_address_in_use, routable_host_of
from cluster.successors import read_certificate_issuer
from metaraft.protocol.addresses import config_with_membership, dial_address, load_cached_membership
from metaraft.storage.member_folder import initial_membership


@dataclass(frozen=True)
class Voters:
    """The state of the old cluster's voting members.

    `hosts` maps their names to their hosts, and `needed` of them are a majority. The `intact` members are on this host,
    and `trilith up` can start them. At the addresses of the `foreign` members, another cluster responds.
    """

    hosts: dict[str, str]
    needed: int
    running: set[str]
    intact: set[str]
    foreign: set[str]


def find_voters(found: SurvivingFiles, config: Config) -> Voters:
    """Return the voting members of the cluster that had this configuration, and check which of them are running."""
    sources = [one for one in found.sources if one.cluster_id == config.cluster_id]
    known = (initial_membership(config), load_cached_membership(config), *(one.members for one in sources))
    members = max(known, key=lambda one: one.index)
    nodes = [node for node in config_with_membership(config, members).member if node.slot in members.voters]
    addresses = {node.name: dial_address(config, node, members) for node in nodes}
    with ThreadPoolExecutor() as threads:
        own = dict(
            zip(
                addresses,
                threads.map(partial(_node_belongs_to_cluster, config.cluster_id), addresses.values()),
                strict=True,
            )
        )
    intact: set[str] = set()
    if (current := found.config) is not None and current.cluster_id == config.cluster_id:
        good = {one.path for one in sources if one.owner and not one.damage and members.is_voter(*one.owner[1:])}
        intact = {node.name for node in current.member if current.path(node.directory) in good}
    hosts = {name: routable_host_of(endpoint) for name, endpoint in addresses.items()}
    running, foreign = ({name for name in own if own[name] is answer} for answer in (True, False))
    return Voters(hosts, members.majority, running, intact, foreign)


def _node_belongs_to_cluster(cluster_id: str, endpoint: Address) -> bool | None:
    """Return whether the node at an address belongs to the cluster, or None if no node responds."""
    if isinstance(endpoint, UnixAddress):
        return is_address_in_use(endpoint) or None
    if (issuer := read_certificate_issuer(endpoint)) is None:
        return None
    # A CA supplied by the operator does not include the cluster id in its name, so assume that the node belongs to this
    # cluster.
    return cluster_id in issuer or CA_NAME_PREFIX not in issuer
