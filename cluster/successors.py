"""Lets the hosts of a lost cluster recognize the cluster that `trilith recover` has made from it, its **successor**.

The successor's id is a random number and a keyed hash of that number and the old id, under the cluster key. Each node
shows its cluster's id before any authentication, in the issuer of its certificate. So the old hosts need no message
from the successor, and no other cluster, such as a restored backup, can be mistaken for it.
"""

import hmac
import secrets
import socket
import ssl

lazy from cryptography import x509

from cluster.config import TcpAddress
from cluster.identity import CA_NAME_PREFIX
from cluster.sealing import ClusterKeys, DerivedKey

_CONNECT_TIMEOUT_S = 5.0
_HALF = 16  # hex digits of each half of an id


def make_successor_id(old_id: str, keys: ClusterKeys) -> str:
    """Return a new cluster id which proves that its cluster replaces the cluster `old_id`."""
    return _successor_id(old_id, secrets.token_hex(_HALF // 2), keys.current)


def is_issuer_of_successor(issuer: str, old_id: str, keys: ClusterKeys) -> bool:
    """Return whether the issuer of a node's certificate is the CA of a successor of the cluster `old_id`."""
    found = issuer.rpartition(f"{CA_NAME_PREFIX} ")[2]
    return any(
        hmac.compare_digest(found.encode(), _successor_id(old_id, found[:_HALF], key).encode()) for key in keys.all
    )


def read_certificate_issuer(address: TcpAddress) -> str | None:
    """Return the issuer of the certificate of the node at an address, or None if no node responds. Blocks."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE  # safe, because no data is sent
    try:
        with (
            socket.create_connection((address.host, address.port), _CONNECT_TIMEOUT_S) as plain,
            context.wrap_socket(plain) as tls,
        ):
            return x509.load_der_x509_certificate(tls.getpeercert(binary_form=True) or b"").issuer.rfc4514_string()
    except OSError, ValueError:
        return None


def _successor_id(old_id: str, random: str, key: bytes) -> str:
    return random + DerivedKey(key).keyed_hash(f"successor of {old_id} {random}").hex()[:_HALF]
