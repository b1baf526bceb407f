"""Decides which addresses count as one client, and which are public."""

import ipaddress
from functools import lru_cache

CLIENT_HEADERS = ("x-forwarded-for", "x-real-ip", "forwarded")
"""The headers in which proxies pass on the client's address, with the most common header first."""

_PRIVATE_RANGES = (
    "10.0.0.0/8 100.64.0.0/10 127.0.0.0/8 169.254.0.0/16 172.16.0.0/12 192.168.0.0/16 ::1 fc00::/7 fe80::/10"
)
_PRIVATE_NETWORKS = tuple(map(ipaddress.ip_network, _PRIVATE_RANGES.split()))


@lru_cache(maxsize=64)
def is_public_address(client: str) -> bool:
    """Return whether an IP address is outside the loopback, private, shared and link-local networks."""
    try:
        address = ipaddress.ip_address(client)
    except ValueError:
        return False
    return not any(address in network for network in _PRIVATE_NETWORKS)


@lru_cache(maxsize=1024)
def client_network(client: str) -> str:
    """Return the key that identifies a client: its IPv4 address, or its IPv6 /64 network. Never returns an empty
    string.

    A single IPv6 client usually has an entire /64 network.
    """
    try:
        address = ipaddress.IPv6Address(client.partition("%")[0])
    except ValueError:
        return client or "unknown"
    return str(address.ipv4_mapped or ipaddress.ip_network((address, 64), strict=False))
