"""Fetches the authority of a cluster that has issued its own certificate, for a client that does not trust it yet."""

import http.client
import ssl
from collections.abc import Sequence
from dataclasses import dataclass

from api.client.endpoint import Access
from api.client.http import Client, unverified_context
from cluster.errors import Refused
from cluster.local.public import AUTHORITY_PATH, pin_of

_AUTHORITY_BYTES_MAX = 64 * 1024


@dataclass(frozen=True)
class Offer:
    """An `authority` as PEM. It is the cluster's if the `pin` of the server that sent it is the cluster's."""

    authority: bytes
    pin: str


def fetch_authority(endpoints: Sequence[str]) -> Offer | None:
    """The authority that the server offers, or None. Raises Unavailable."""
    with _Unverified(Access(endpoints[0], "", "", fallbacks=tuple(endpoints[1:]))) as client:
        try:
            response = client.call("GET", AUTHORITY_PATH, presigned=True)
        except Refused:
            return None
        response.body_bytes_max = _AUTHORITY_BYTES_MAX
        return Offer(response.body(), pin_of(client.certificate))


class _Unverified(Client):
    """Accepts any server, and keeps the certificate (DER) of its latest connection."""

    certificate = b""

    def tls_context(self) -> ssl.SSLContext:
        return unverified_context()

    def _connected(self) -> http.client.HTTPConnection:
        connection = super()._connected()
        assert isinstance(connection.sock, ssl.SSLSocket), "only an endpoint with HTTPS has an authority"
        self.certificate = connection.sock.getpeercert(True) or b""
        return connection
