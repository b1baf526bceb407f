"""The address of a client behind a proxy, and whether it used TLS.

* The headers of a proxy name the client only if the connection comes from a configured proxy (`s3.trusted_proxies`):
  anybody else could choose the address that policies and logs see.
* Each proxy appends the address that it was called from, so the client is the last address that is not a proxy's.
* The other addresses in these headers are **claimed**. They can take permissions away, and never give any. Otherwise a
  proxy that nobody has configured would lend its own address to the whole world.
* What a public address claims is ignored, as in Amazon S3: the proxy of an office names the office's workstations.
"""

import ipaddress
import re
from collections.abc import Iterable, Mapping
from functools import lru_cache
from typing import NamedTuple

from api.runtime.http.networks import CLIENT_HEADERS, is_public

_HOPS_MAX = 16
"""Addresses that are read from the end of one header."""

_ADDRESS_CHARACTERS_MAX = 64
_UNKNOWN = "unknown"
"""Stands for text that is no address. It is in no network of a policy."""

_FOR, _PROTO = (re.compile(rf'\b{name}="?([^\s",;]*)', re.IGNORECASE) for name in ("for", "proto"))  # RFC 7239

type Origin = tuple[str, str, tuple[str, ...]]
"""The address of a client, the scheme that it used, and the claimed addresses."""


class _Hop(NamedTuple):
    address: str
    is_trusted: bool
    is_public: bool


class TrustedProxies:
    """The proxies, as addresses and networks (`10.0.0.0/8`). With `like_minio`, a connection from a public address can
    claim another public address."""

    def __init__(self, networks: Iterable[str], *, like_minio: bool = False) -> None:
        self._networks = [ipaddress.ip_network(text, strict=False) for text in networks]
        self._like_minio = like_minio
        self._hop = lru_cache(maxsize=256)(self._read_hop)

    def origin(self, peer: str, scheme: str, headers: Mapping[str, str]) -> Origin:
        """The origin of a request that came from `peer`."""
        if not self._networks and headers.keys().isdisjoint(CLIENT_HEADERS):
            return peer, scheme, ()
        sender, client = self._hop(peer), peer
        chains = [self._chain(name, headers[name]) for name in CLIENT_HEADERS if headers.get(name)]
        claims = [hop for chain in chains for hop in chain if not hop.is_trusted]
        if sender.is_trusted:
            client, scheme = _client(peer, chains[0] if chains else []), _scheme(headers) or scheme
        elif sender.is_public:
            claims = [hop for hop in claims if hop.is_public and self._like_minio]
        return client, scheme, tuple({hop.address: None for hop in claims if hop.address != client})

    def _chain(self, name: str, value: str) -> list[_Hop]:
        """The addresses in a header, from the last one back to the first public client."""
        chain = []
        for text in reversed((_FOR.findall(value) if name == "forwarded" else value.split(","))[-_HOPS_MAX:]):
            chain.append(hop := self._hop(text.strip()[:_ADDRESS_CHARACTERS_MAX]))
            if hop.is_public and not hop.is_trusted:
                break
        return chain

    def _read_hop(self, text: str) -> _Hop:
        """The address loses its port, brackets and zone."""
        if text.startswith("["):
            text = text[1:].partition("]")[0]
        elif text.count(":") == 1:
            text = text.partition(":")[0]
        try:
            address = ipaddress.ip_address(text.partition("%")[0])
        except ValueError:
            return _Hop(_UNKNOWN, is_trusted=False, is_public=False)
        if isinstance(address, ipaddress.IPv6Address):
            address = address.ipv4_mapped or address
        return _Hop(str(address), any(address in network for network in self._networks), is_public(str(address)))


def _client(peer: str, chain: list[_Hop]) -> str:
    client = peer
    for hop in chain:
        if hop.address == _UNKNOWN:  # entries before an invalid one cannot be trusted
            break
        client = hop.address
        if not hop.is_trusted:
            break
    return client


def _scheme(headers: Mapping[str, str]) -> str:
    named = headers.get("x-forwarded-proto") or ",".join(_PROTO.findall(headers.get("forwarded", "")))
    last = named.rpartition(",")[2].strip().lower()
    return last if last in ("http", "https") else ""
