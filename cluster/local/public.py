"""The TLS certificate that hosts present to clients, and the CA that issues it unless the operator provides one.

This client-facing CA is separate from the CA of the nodes, and nodes do not trust it. A client-facing certificate can
therefore never pass as a node's, and this CA can be replaced without affecting the connections between hosts.

The CA has name constraints (RFC 5280 4.2.1.10), so its key cannot be used to impersonate other sites. The constraints
are wide enough for hosts that join later. A client rejects the entire certificate if one name violates them, so such a
name is left out. A CA created by an earlier release has no constraints.

Each host renews its own copy of the certificate. Renewal therefore needs no quorum, and a wrong clock harms only one
host.

All functions accept the `tls` folder of a host, and block.
"""

import base64
import hashlib
import ipaddress
import re
import shlex
import ssl
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from urllib.parse import urlsplit

lazy from cryptography import x509
lazy from cryptography.hazmat.primitives import serialization
lazy from cryptography.hazmat.primitives.asymmetric import ec
lazy from cryptography.x509 import oid

from cluster.disk import write_file
from cluster.errors import Refused
from cluster.identity import make_key_pair, sign_certificate
from cluster.ports import is_loopback
from cluster.wall_clock import EARLIEST_S

CERTIFICATE, KEY = "public.pem", "public.key"
CA_CERTIFICATE, CA_KEY = "public-ca.pem", "public-ca.key"
KEY_PASSWORD_VARIABLE = "TRILITH_TLS_KEY_PASSWORD"  # noqa: S105 - a variable name, not a secret
"""The environment variable in which `trilith server` passes the password of an encrypted private key."""

PUBLIC_FILES = (CA_KEY, CA_CERTIFICATE, KEY, CERTIFICATE)

CA_URL_PATH = "/.well-known/trilith/ca.pem"
"""The URL path at which both HTTP ports serve the CA certificate without authentication.

It cannot collide with a bucket, because bucket names never begin with a dot.
"""

LIFETIME_MAX = timedelta(days=397)
"""The maximum lifetime of the certificate. Apple's systems reject long-lived certificates, even from a private CA."""

RENEW_BEFORE_EXPIRY = timedelta(days=130)
"""The remaining lifetime at which the certificate is renewed: about a third of the total."""

_DNS_NAME = re.compile(r"(\*\.)?[A-Za-z0-9_]([A-Za-z0-9_.-]{0,249}[A-Za-z0-9])?")

_PRIVATE_NETWORKS = (
    *("10.0.0.0/8", "100.64.0.0/10", "127.0.0.0/8", "169.254.0.0/16", "172.16.0.0/12", "192.168.0.0/16"),
    *("192.0.2.0/24", "198.18.0.0/15", "198.51.100.0/24", "203.0.113.0/24", "::1/128", "fc00::/7", "fe80::/10"),
)
"""The address ranges that are not routed on the Internet (RFC 6890), which the CA may therefore always certify."""


@dataclass(frozen=True)
class PublicAccess:
    """How clients reach a cluster: its `url`, and either the operator's `certificate` and `key`, or additional `names`
    for a certificate that the cluster issues."""

    url: str
    names: tuple[str, ...] = ()
    certificate: Path | None = None
    key: Path | None = None

    @property
    def loopback(self) -> str:
        """The loopback address that the URL refers to, or the empty string if the URL is not a loopback URL."""
        host = urlsplit(self.url).hostname or ""
        return "127.0.0.1" if host.rpartition(".")[2] == "localhost" else host if is_loopback(host) else ""


def install_or_issue_certificate(folder: Path, access: PublicAccess, hosts: Iterable[str]) -> None:
    """Install the operator's certificate, or issue one that is also valid for the addresses of these `hosts`.

    Raises Refused (BadKeys) for an unusable certificate or key, and Refused (BadName) for a name that the CA may not
    certify.
    """
    folder.mkdir(mode=0o700, exist_ok=True)
    if access.certificate is not None:
        install_certificate(folder, access.certificate, access.key or access.certificate)
    else:
        hosts, names = [*hosts], [urlsplit(access.url).hostname or "", *access.names]
        require_permitted_names(folder, names)
        add_certificate_names(folder, [*names, *hosts], hosts)


def validate_public_access(folder: Path, access: PublicAccess) -> None:
    """Validate the certificate or names in `access` without changing anything. Raises the same errors as
    `install_or_issue_certificate`."""
    if access.certificate is not None:
        _load_certificate_chain(access.certificate, access.key or access.certificate)
    else:
        require_permitted_names(folder, [urlsplit(access.url).hostname or "", *access.names])


def install_certificate(folder: Path, certificate: Path, key: Path) -> None:
    """Install a certificate from an external CA. Raises Refused (BadKeys) if the certificate or key is unusable."""
    chain = _load_certificate_chain(certificate, key)
    write_client_facing_tls_file(folder, KEY, key.read_bytes())
    write_client_facing_tls_file(
        folder, CERTIFICATE, b"".join(one.public_bytes(serialization.Encoding.PEM) for one in chain)
    )
    for name in (CA_KEY, CA_CERTIFICATE):
        (folder / name).unlink(missing_ok=True)


def _load_certificate_chain(certificate: Path, key: Path) -> list[x509.Certificate]:
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(certificate, key, password="")
        # Parse only the certificates, which drops any private key that is in the same file.
        return x509.load_pem_x509_certificates(certificate.read_bytes())
    except (OSError, ValueError) as error:
        raise Refused("BadKeys", f"the certificate {certificate} and the key {key} cannot be used: {error}") from error


def has_own_client_facing_ca(folder: Path) -> bool:
    """Return whether the cluster issued the client-facing certificate itself, and so can issue another one."""
    if not all((folder / name).exists() for name in PUBLIC_FILES):
        return False
    return _read_certificate(folder, CERTIFICATE).issuer == _read_certificate(folder, CA_CERTIFICATE).subject


def add_certificate_names(folder: Path, names: Iterable[str], hosts: Iterable[str] = ()) -> list[str]:
    """Add these host names and addresses to the certificate that clients see, and return those that the CA may not
    certify.

    The first call creates the CA and the key, as `replace_ca_and_certificate` does. Raises Refused (BadName) for an
    invalid name.
    """
    names = [*names]
    if not has_own_client_facing_ca(folder):
        replace_ca_and_certificate(folder, names, hosts)
    left_out = _names_not_permitted_by_ca(folder, names)
    wanted = [_parse_general_name(name) for name in names if name not in left_out]
    if not {*(current := _subject_alt_names(folder))}.issuperset(wanted):
        _write_certificate(folder, [*current, *wanted])
    return left_out


def replace_ca_and_certificate(folder: Path, names: Iterable[str], hosts: Iterable[str] = ()) -> None:
    """Replace the CA, the key and the certificate, which is then valid for exactly these names and addresses.

    The new CA may also certify the subnets and parent domains of the `hosts`. Raises Refused (BadName) for an invalid
    name.
    """
    wanted = [*map(_parse_general_name, names)]
    _create_ca_and_certificate(
        folder, wanted, _build_name_constraints(wanted, [_parse_general_name(host) for host in hosts if host])
    )


def renew_certificate_dates(folder: Path) -> None:
    """Reissue the certificate with new validity dates. Its names, key and CA do not change, so key pins stay valid."""
    _write_certificate(folder, _subject_alt_names(folder))


def renew_certificate_if_due(folder: Path) -> None:
    """Reissue a cluster-issued certificate if it expires soon, has too long a lifetime, or is not valid yet.

    Raises OSError or Refused (BadKeys) if its files are unusable.
    """
    try:
        if has_own_client_facing_ca(folder):
            found, now = _read_certificate(folder, CERTIFICATE), datetime.now(UTC)
            begins, ends = found.not_valid_before_utc, found.not_valid_after_utc
            if now.timestamp() < EARLIEST_S:  # the clock was never set
                return
            if not begins <= now < ends - RENEW_BEFORE_EXPIRY or ends - begins > LIFETIME_MAX:
                renew_certificate_dates(folder)
    except ValueError as error:
        raise Refused("BadKeys", f"the certificate for clients in {folder} cannot be renewed: {error}") from error


def is_installed_certificate_renewal(folder: Path, pem: bytes) -> bool:
    """Return whether the installed certificate is a cluster-issued renewal of `pem`, with the same names, key and
    CA."""
    try:
        other = x509.load_pem_x509_certificate(pem)
        return has_own_client_facing_ca(folder) and [*other.extensions] == [
            *_read_certificate(folder, CERTIFICATE).extensions
        ]
    except ValueError:
        return False


def require_permitted_names(folder: Path, names: Iterable[str]) -> None:
    """Check that the cluster's CA, if there is one, may certify all these names. Raises Refused (BadName) otherwise."""
    if advice := name_constraint_advice(folder, names):
        raise Refused("BadName", advice)


def name_constraint_advice(folder: Path, wanted: Iterable[str]) -> str | None:
    """Return advice for the operator if the cluster's CA may not certify one of these names, or else None."""
    if not has_own_client_facing_ca(folder) or not (names := _names_not_permitted_by_ca(folder, wanted)):
        return None
    command = shlex.join(["trilith", "certificate", "renew", "--new-ca", *names])
    return (
        f"the CA for clients may not certify {', '.join(names)}; if clients connect there, run `{command}`, "
        "and give them the new CA certificate"
    )


def names_permitted_by_ca(folder: Path) -> list[str] | None:
    """Return the domains and public networks that the CA may certify, or None if the CA is unconstrained."""
    subtrees = _permitted_subtrees(folder)
    return None if subtrees is None else [text for one in subtrees if (text := str(one.value)) not in _PRIVATE_NETWORKS]


def certificate_names(folder: Path) -> list[str]:
    """Return the DNS names and IP addresses in the client-facing certificate."""
    try:
        return [str(name.value) for name in _subject_alt_names(folder)]
    except x509.ExtensionNotFound:
        return []


def read_client_facing_tls_files(folder: Path) -> dict[str, bytes]:
    """Return the content of each existing file of `PUBLIC_FILES`, by name."""
    return {name: (folder / name).read_bytes() for name in PUBLIC_FILES if (folder / name).exists()}


def write_client_facing_tls_file(folder: Path, name: str, content: bytes) -> None:
    """Write one of the `PUBLIC_FILES`. Private keys get mode 0600."""
    write_file(folder / name, content, 0o600 if name in (KEY, CA_KEY) else 0o644)


def key_pin(folder: Path) -> str:
    """Return the hash of the certificate's public key, in the format of curl's --pinnedpubkey (RFC 7469 2.4)."""
    return certificate_key_pin(_read_certificate(folder, CERTIFICATE).public_bytes(serialization.Encoding.DER))


def certificate_key_pin(certificate: bytes) -> str:
    """Return the public key pin of a DER certificate, in the format of curl's --pinnedpubkey."""
    key = x509.load_der_x509_certificate(certificate).public_key()
    encoded = key.public_bytes(serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo)
    return f"sha256//{base64.b64encode(hashlib.sha256(encoded).digest()).decode()}"


def _build_name_constraints(names: list[x509.GeneralName], hosts: list[x509.GeneralName]) -> x509.NameConstraints:
    """Return the name constraints for a new CA that must cover these names and hosts.

    `localhost` is always included, because DNS names would be unconstrained if no DNS subtree were listed.
    """
    subtrees: list[x509.GeneralName] = [x509.IPAddress(ipaddress.ip_network(one)) for one in _PRIVATE_NETWORKS]
    for name in (*hosts, *names, x509.DNSName("localhost")):
        if any(_is_within_subtree(name, subtree) for subtree in subtrees):
            continue
        if isinstance(name, x509.DNSName):
            has_siblings = name.value.startswith("*.") or (name in hosts and name.value.count(".") > 1)
            subtrees.append(x509.DNSName(name.value.partition(".")[2] if has_siblings else name.value))
        else:
            bits = 24 if name.value.version == 4 else 64
            subtrees.append(x509.IPAddress(ipaddress.ip_network(f"{name.value}/{bits}", strict=False)))
    return x509.NameConstraints(subtrees, None)


def _is_within_subtree(name: x509.GeneralName, subtree: x509.GeneralName) -> bool:
    if type(name) is not type(subtree):
        return False
    if isinstance(name, x509.DNSName):
        return f".{name.value}".endswith(f".{subtree.value}")
    return name.value in subtree.value


def _permitted_subtrees(folder: Path) -> list[x509.GeneralName] | None:
    values = (extension.value for extension in _read_certificate(folder, CA_CERTIFICATE).extensions)
    return next((one.permitted_subtrees for one in values if isinstance(one, x509.NameConstraints)), None)


def _names_not_permitted_by_ca(folder: Path, names: Iterable[str]) -> list[str]:
    if (subtrees := _permitted_subtrees(folder)) is None:
        return []
    return [
        name
        for name in names
        if not any(_is_within_subtree(_parse_general_name(name), subtree) for subtree in subtrees)
    ]


def _create_ca_and_certificate(folder: Path, names: list[x509.GeneralName], constraints: x509.NameConstraints) -> None:
    # The certificate file is written after the CA and key files, so an interrupted creation starts over.
    (folder / CERTIFICATE).unlink(missing_ok=True)
    write_client_facing_tls_file(folder, KEY, make_key_pair()[0])
    write_client_facing_tls_file(folder, CA_KEY, make_key_pair()[0])
    key = _read_key(folder, CA_KEY)
    digest = x509.SubjectKeyIdentifier.from_public_key(key.public_key()).digest
    subject = _certificate_subject(f"Trilith CA for clients {digest.hex()[:12]}")
    ca_certificate = sign_certificate(
        subject, subject, key.public_key(), key, _server_auth_usage(), constraints, is_ca=True
    )
    write_client_facing_tls_file(folder, CA_CERTIFICATE, ca_certificate.public_bytes(serialization.Encoding.PEM))
    _write_certificate(folder, names)


def _write_certificate(folder: Path, names: list[x509.GeneralName]) -> None:
    certificate = sign_certificate(
        _certificate_subject("Trilith"),
        _read_certificate(folder, CA_CERTIFICATE).subject,
        _read_key(folder, KEY).public_key(),
        _read_key(folder, CA_KEY),
        _server_auth_usage(),
        x509.SubjectAlternativeName(dict.fromkeys(names)),
        # Two days shorter than the maximum lifetime, because the start is backdated by a day and the end date is
        # inclusive.
        valid=LIFETIME_MAX - timedelta(days=2),
    )
    write_client_facing_tls_file(folder, CERTIFICATE, certificate.public_bytes(serialization.Encoding.PEM))


def _server_auth_usage() -> x509.ExtendedKeyUsage:
    return x509.ExtendedKeyUsage([oid.ExtendedKeyUsageOID.SERVER_AUTH])


def _certificate_subject(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(oid.NameOID.COMMON_NAME, name)])


def _parse_general_name(text: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(text.partition("%")[0]))
    except ValueError:
        if not _DNS_NAME.fullmatch(text):
            raise Refused(
                "BadName", f"{text!r} is neither an IP address nor a DNS name such as s3.example.com"
            ) from None
        return x509.DNSName(text.lower())


def _subject_alt_names(folder: Path) -> list[x509.GeneralName]:
    return [
        *_read_certificate(folder, CERTIFICATE).extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    ]


def _read_certificate(folder: Path, name: str) -> x509.Certificate:
    return x509.load_pem_x509_certificate((folder / name).read_bytes())


def _read_key(folder: Path, name: str) -> ec.EllipticCurvePrivateKey:
    key = serialization.load_pem_private_key((folder / name).read_bytes(), None)
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise Refused("BadKeys", f"{folder / name} is not an elliptic curve key")
    return key
