"""Finds the URLs and the certificates with which an edge on another host reaches the object port."""

import ssl
from collections.abc import Collection, Iterable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

lazy from cryptography import x509
lazy from cryptography.hazmat.primitives.serialization import Encoding

from api.protocols.origin.token import EdgeToken
from cluster.config import FILE_NAME, Config, load
from cluster.errors import Refused
from cluster.local.public import CA_CERTIFICATE, CERTIFICATE, has_own_client_facing_ca
from cluster.outside_tls import outbound_tls_context
from cluster.ports import format_listen_address, is_loopback, own_ipv4_addresses, parse_listen_address

ORIGINS_MAX = 16


class ObjectPortListener(NamedTuple):
    """The address and TLS files of this host's object port.

    `chain` is the certificate chain file, if the port uses TLS. `ca_certificate` is the certificate file of the
    cluster's own CA, if that CA issued the chain. `public_url` is the setting `s3.public_url`.
    """

    address: str
    port: int
    chain: Path | None
    ca_certificate: Path | None = None
    public_url: str = ""


def public_listener(config: Config, name: str, port: int, bound: str = "") -> ObjectPortListener:
    """Return the listener through which other machines reach an API process.

    It reads the configuration file again, because a public listener may have been opened since the process started.
    `bound` is the address of the open port, which the command line may have chosen.
    """
    own, folder = next(api for api in config.api if api.name == name), config.path(config.identity.tls)
    address, s3 = bound or parse_listen_address(own.object_listen)[0], config.s3
    with suppress(OSError, Refused):
        s3 = load(config.path(FILE_NAME)).s3
    chain = config.path(own.tls_cert) if own.tls_cert else None
    if s3.public_listen and is_loopback(address):
        address, chain = s3.public_listen, folder / CERTIFICATE
    is_own = chain == folder / CERTIFICATE and has_own_client_facing_ca(folder)
    return ObjectPortListener(
        address, port, chain, folder / CA_CERTIFICATE if is_own else None, s3.public_url.rstrip("/")
    )


def validate_origin_url(url: str) -> str:
    """Validate an origin URL, and return it without a trailing slash.

    Raises Refused (InvalidArgument) unless the URL has only a scheme, a host and optionally a port.
    """
    with suppress(ValueError):
        parts = urlsplit(url)
        is_bare = url.removesuffix("/") == f"{parts.scheme}://{parts.netloc}" and parts.username is None
        if is_bare and parts.scheme in ("http", "https") and parts.hostname and parts.port != 0 and len(url) < 300:
            return url.removesuffix("/")
    raise Refused("InvalidArgument", f"the origin {url[:80]!r} is not http://HOST:PORT or https://HOST:PORT")


def origin_urls_for_token(listener: ObjectPortListener, hosts: Collection[str]) -> tuple[tuple[str, ...], bool]:
    """Return the origin URLs for a new edge token, and whether the edge must use only those URLs. Reads files.

    A public URL that is just the object port of one host is ignored, because the edge would fail when that host fails.
    """
    public, found = listener.public_url, default_origin_urls(listener, hosts)
    is_one_host = public in found and urlsplit(public).hostname in hosts
    return ((public,), True) if public and not is_one_host else (found, False)


def default_origin_urls(listener: ObjectPortListener, hosts: Iterable[str]) -> tuple[str, ...]:
    """Return the URLs of the object port on each of the `hosts`, or on this machine's addresses if there are none.

    A cluster on one machine has no host addresses. If the certificate is not valid for any of the hosts, the URLs use
    the certificate's names instead. Reads files.
    """
    found = [listener.address]
    if not is_loopback(listener.address):
        is_any = listener.address in ("0.0.0.0", "::")  # noqa: S104 - binds nothing
        found = [host for host in hosts if host] or (own_ipv4_addresses() if is_any else found)
    if listener.chain is not None:
        names = _certificate_host_names(listener.chain)
        found = [host for host in found if host in names] or names or found
    scheme = "http" if listener.chain is None else "https"
    urls = (f"{scheme}://{format_listen_address(host, listener.port)}" for host in dict.fromkeys(found))
    return tuple(urls)[:ORIGINS_MAX]


def certificate_for_edge_to_trust(chain: Path | None) -> str:
    """Return the certificate that an edge must trust, as PEM. Reads the chain file, which may also contain a private
    key.

    The result is the last certificate of the chain, because it is the closest to the CA and stays valid after a
    renewal.
    """
    if chain is None:
        return ""
    return x509.load_pem_x509_certificates(chain.read_bytes())[-1].public_bytes(Encoding.PEM).decode()


def _certificate_host_names(chain: Path) -> list[str]:
    certificate = x509.load_pem_x509_certificates(chain.read_bytes())[0]
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return []
    found = (*names.get_values_for_type(x509.DNSName), *map(str, names.get_values_for_type(x509.IPAddress)))
    return [name for name in found if "*" not in name]


def origin_tls_context(token: EdgeToken) -> ssl.SSLContext:
    """Return the TLS context for connections to the origin, which trusts the token's certificates and the system's CAs.

    Raises Refused (BadEdgeToken) if the token's certificates are invalid.
    """
    if not any(url.startswith("https:") for url in token.origins):
        return ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # never used; avoids the slow loading of the system's CAs
    context = outbound_tls_context()
    if token.certificates:
        try:
            context.load_verify_locations(cadata=token.certificates)
        except (ssl.SSLError, TypeError) as error:
            raise Refused("BadEdgeToken", f"the certificates in the edge token cannot be used: {error}") from error
    return context
