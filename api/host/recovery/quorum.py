"""Finds the members of the old cluster that are still running. All functions block.

This needs no keys, which may have been lost with the system drive: a TLS server presents its certificate before it
checks the client's, and the certificate's issuer identifies the cluster.
"""

import socket
import ssl
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial

from cryptography import x509

from api.host.recovery.surviving_files import Remains
from cluster.config import Address, Config, UnixAddress
from cluster.identity import AUTHORITY_NAME
from cluster.ports import host_of, is_taken
from metaraft.protocol.addresses import dial_address, remembered, with_members
from metaraft.storage.member_folder import initial_membership

_CONNECT_S = 5.0
"""Timeout of a connection to a member."""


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


def find_voters(found: Remains, config: Config) -> Voters:
    """Return the voting members of the cluster that had this configuration, and check which of them are running."""
    sources = [one for one in found.sources if one.cluster_id == config.cluster_id]
    known = (initial_membership(config), remembered(config), *(one.members for one in sources))
    members = max(known, key=lambda one: one.index)
    nodes = [node for node in with_members(config, members).member if node.slot in members.voters]
    places = {node.name: dial_address(config, node, members) for node in nodes}
    with ThreadPoolExecutor() as threads:
        own = dict(zip(places, threads.map(partial(_is_own, config.cluster_id), places.values()), strict=True))
    intact: set[str] = set()
    if (present := found.config) is not None and present.cluster_id == config.cluster_id:
        good = {one.path for one in sources if one.owner and not one.damage and members.votes(*one.owner[1:])}
        intact = {node.name for node in present.member if present.path(node.directory) in good}
    hosts = {name: host_of(place) for name, place in places.items()}
    running, foreign = ({name for name in own if own[name] is answer} for answer in (True, False))
    return Voters(hosts, members.majority, running, intact, foreign)


def _is_own(cluster_id: str, place: Address) -> bool | None:
    """Return whether the node at an address belongs to the cluster, or None if no node responds."""
    if isinstance(place, UnixAddress):
        return is_taken(place) or None
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE  # safe, because no data is sent
    try:
        with socket.create_connection((place.host, place.port), _CONNECT_S) as plain, context.wrap_socket(plain) as tls:
            issuer = x509.load_der_x509_certificate(tls.getpeercert(binary_form=True) or b"").issuer.rfc4514_string()
    except (OSError, ValueError):
        return None
    # A CA supplied by the operator does not name the cluster, so assume a match.
    return cluster_id in issuer or AUTHORITY_NAME not in issuer
