"""Decides which addresses count as one client, and which are public."""

import ipaddress
from functools import lru_cache

CLIENT_HEADERS = ("x-forwarded-for", "x-real-ip", "forwarded")
"""The headers in which proxies name their client, the most usual first."""

_INNER = "10.0.0.0/8 100.64.0.0/10 127.0.0.0/8 169.254.0.0/16 172.16.0.0/12 192.168.0.0/16 ::1 fc00::/7 fe80::/10"
_INNER_NETWORKS = tuple(map(ipaddress.ip_network, _INNER.split()))


@lru_cache(maxsize=64)
def is_public(client: str) -> bool:
    """Whether this is an address outside the loopback, private, shared and link-local networks."""
    try:
        address = ipaddress.ip_address(client)
    except ValueError:
        return False
    return not any(address in network for network in _INNER_NETWORKS)


@lru_cache(maxsize=1024)
def network_of(client: str) -> str:
    """The address, or for IPv6 the network of 64 bits that a single client usually has. Never empty."""
    try:
        address = ipaddress.IPv6Address(client.partition("%")[0])
    except ValueError:
        return client or "unknown"
    return str(address.ipv4_mapped or ipaddress.ip_network((address, 64), strict=False))
