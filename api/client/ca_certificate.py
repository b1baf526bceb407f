"""Fetches the CA certificate of a cluster that issues its own certificates, for a client that does not trust it yet."""

import http.client
import ssl
from collections.abc import Sequence
from dataclasses import dataclass

from cluster.errors import Refused
from cluster.local.public import CA_URL_PATH, certificate_key_pin
from trilith._client.http import HttpClient, unverified_tls_context
from trilith._client.settings import ConnectionSettings

_CA_BYTES_MAX = 64 * 1024


@dataclass(frozen=True)
class OfferedCaCertificate:
    """A CA certificate (PEM) that a server offered, with its `pin` (a hash of the public key). The certificate is
    authentic if `pin` equals the pin that a host of the cluster prints."""

    certificate: bytes
    pin: str


def fetch_ca_certificate(endpoints: Sequence[str]) -> OfferedCaCertificate | None:
    """Download the CA certificate that the server offers, without verifying the server, or return None if it has none.

    Raises Unavailable if the server cannot be reached.
    """
    with _UnverifiedClient(ConnectionSettings(endpoints[0], "", "", fallbacks=tuple(endpoints[1:]))) as client:
        try:
            response = client.call("GET", CA_URL_PATH, presigned=True)
        except Refused:
            return None
        response.body_bytes_max = _CA_BYTES_MAX
        return OfferedCaCertificate(response.body(), certificate_key_pin(client.certificate))


class _UnverifiedClient(HttpClient):
    """A client that accepts any server certificate, and keeps the certificate (DER) of its latest connection."""

    certificate = b""

    def tls_context(self) -> ssl.SSLContext:
        return unverified_tls_context()

    def _ensure_connected(self) -> http.client.HTTPConnection:
        connection = super()._ensure_connected()
        assert isinstance(connection.sock, ssl.SSLSocket), "a CA certificate can be fetched only from an HTTPS endpoint"
        self.certificate = connection.sock.getpeercert(True) or b""
        return connection
