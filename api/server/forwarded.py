"""The address of a client behind a proxy, and whether it used TLS.

`X-Forwarded-For` and `X-Forwarded-Proto` count only if the connection comes from a configured proxy
(`s3.trusted_proxies`): anybody else could choose the address that policies and logs see. Each proxy appends the address
that it was called from, so the client is the last address that is not a proxy's.
"""

import ipaddress
from collections.abc import Iterable, Mapping

_CLIENT = "x-forwarded-for"
_SCHEME = "x-forwarded-proto"


class TrustedProxies:
    """The proxies, as addresses and networks (`10.0.0.0/8`)."""

    def __init__(self, networks: Iterable[str]) -> None:
        self._networks = [ipaddress.ip_network(text, strict=False) for text in networks]

    def origin(self, peer: str, scheme: str, headers: Mapping[str, str]) -> tuple[str, str]:
        """The address of the client, and the scheme that it used, of a request that came from `peer`."""
        if not self._networks or not self._has(peer):
            return peer, scheme
        forwarded = headers.get(_SCHEME, "").rpartition(",")[2].strip().lower()
        return self._client(peer, headers.get(_CLIENT, "")), forwarded if forwarded in ("http", "https") else scheme

    def _client(self, peer: str, forwarded: str) -> str:
        client = peer
        for text in reversed(forwarded.split(",")):
            address = _address(text.strip())
            if address is None:  # entries before an invalid one cannot be trusted
                break
            client = address
            if not self._has(client):
                break
        return client

    def _has(self, text: str) -> bool:
        address = _address(text)
        return address is not None and any(ipaddress.ip_address(address) in network for network in self._networks)


def _address(text: str) -> str | None:
    """An address without port, brackets and zone, in its usual form; None for other text."""
    if text.startswith("["):
        text = text[1:].partition("]")[0]
    elif text.count(":") == 1:
        text = text.partition(":")[0]
    try:
        address = ipaddress.ip_address(text.partition("%")[0])
    except ValueError:
        return None
    mapped = address.ipv4_mapped if isinstance(address, ipaddress.IPv6Address) else None
    return str(mapped or address)
