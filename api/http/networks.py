"""Decides which addresses count as one client."""

import ipaddress
from functools import lru_cache


@lru_cache(maxsize=1024)
def network_of(client: str) -> str:
    """The address, or for IPv6 the network of 64 bits that a single client usually has. Never empty."""
    try:
        address = ipaddress.IPv6Address(client.partition("%")[0])
    except ValueError:
        return client or "unknown"
    return str(address.ipv4_mapped or ipaddress.ip_network((address, 64), strict=False))
