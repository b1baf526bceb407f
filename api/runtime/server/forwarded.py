"""Determines the address of a client behind a proxy, and whether the client used TLS.

* Proxy headers determine the client's address only if the connection comes from a configured proxy
  (`s3.trusted_proxies`). Otherwise anybody could choose the address that policies and logs use.
* Each proxy appends the address of its own client, so the real client is the last address that is not a trusted proxy.
* The other addresses in these headers are **claimed** addresses. They can cause a request to be denied, but never grant
  a permission. If they were ignored, every client behind an unconfigured proxy would get the permissions of the proxy's
  address.
* Addresses claimed by a connection from a public address are ignored, as in Amazon S3, because an office proxy lists
  the office's workstations.
"""

import ipaddress
import re
from collections.abc import Iterable, Mapping
from functools import lru_cache
from typing import NamedTuple

from api.runtime.http.networks import CLIENT_HEADERS, is_public_address

_HOPS_MAX = 16
"""The maximum number of addresses that are read from a proxy header, starting at its end."""

_ADDRESS_CHARACTERS_MAX = 64
_UNKNOWN = "unknown"
"""The placeholder for a header entry that is not a valid IP address. It matches no network in a policy."""

_FOR, _PROTO = (re.compile(rf'\b{name}="?([^\s",;]*)', re.IGNORECASE) for name in ("for", "proto"))  # RFC 7239

type Origin = tuple[str, str, tuple[str, ...]]
"""Where a request came from: the client's address, the scheme that the client used, and the untrusted addresses from
proxy headers."""


class _ProxyHop(NamedTuple):
    address: str
    is_trusted: bool
    is_public: bool


class TrustedProxies:
    """The trusted proxies, given as addresses and networks (`10.0.0.0/8`).

    If `like_minio` is true, a connection from a public address may claim another public address in its proxy headers.
    """

    def __init__(self, networks: Iterable[str], *, like_minio: bool = False) -> None:
        self._networks = [ipaddress.ip_network(text, strict=False) for text in networks]
        self._like_minio = like_minio
        self._hop = lru_cache(maxsize=256)(self._parse_proxy_hop)

    def resolve_client(self, peer: str, scheme: str, headers: Mapping[str, str]) -> Origin:
        """Return the client's address, its scheme and the untrusted claimed addresses, for a request received from
        `peer`."""
        if not self._networks and headers.keys().isdisjoint(CLIENT_HEADERS):
            return peer, scheme, ()
        sender, client = self._hop(peer), peer
        chains = [self._parse_proxy_chain(name, headers[name]) for name in CLIENT_HEADERS if headers.get(name)]
        claims = [hop for chain in chains for hop in chain if not hop.is_trusted]
        if sender.is_trusted:
            client, scheme = (
                _first_untrusted_address(peer, chains[0] if chains else []),
                _forwarded_scheme(headers) or scheme,
            )
        elif sender.is_public:
            claims = [hop for hop in claims if hop.is_public and self._like_minio]
        return client, scheme, tuple({hop.address: None for hop in claims if hop.address != client})

    def _parse_proxy_chain(self, name: str, value: str) -> list[_ProxyHop]:
        """Return the addresses in a proxy header in reverse order, up to and including the first untrusted public
        address."""
        chain = []
        for text in reversed((_FOR.findall(value) if name == "forwarded" else value.split(","))[-_HOPS_MAX:]):
            chain.append(hop := self._hop(text.strip()[:_ADDRESS_CHARACTERS_MAX]))
            if hop.is_public and not hop.is_trusted:
                break
        return chain

    def _parse_proxy_hop(self, text: str) -> _ProxyHop:
        """Parse and classify one address from a proxy header, after removing its port, brackets and IPv6 zone."""
        if text.startswith("["):
            text = text[1:].partition("]")[0]
        elif text.count(":") == 1:
            text = text.partition(":")[0]
        try:
            address = ipaddress.ip_address(text.partition("%")[0])
        except ValueError:
            return _ProxyHop(_UNKNOWN, is_trusted=False, is_public=False)
        if isinstance(address, ipaddress.IPv6Address):
            address = address.ipv4_mapped or address
        return _ProxyHop(
            str(address), any(address in network for network in self._networks), is_public_address(str(address))
        )


def _first_untrusted_address(peer: str, chain: list[_ProxyHop]) -> str:
    client = peer
    for hop in chain:
        if hop.address == _UNKNOWN:  # entries before an invalid one cannot be trusted
            break
        client = hop.address
        if not hop.is_trusted:
            break
    return client


def _forwarded_scheme(headers: Mapping[str, str]) -> str:
    named = headers.get("x-forwarded-proto") or ",".join(_PROTO.findall(headers.get("forwarded", "")))
    last = named.rpartition(",")[2].strip().lower()
    return last if last in ("http", "https") else ""
