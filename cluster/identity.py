"""Identities and keys: node certificates, the root key, and the cluster key, which encrypts users' secrets.

The cluster has its own CA. Each node has a certificate with its name as the only DNS name; on TCP both ends
authenticate with theirs (TLS 1.3), and a peer's name is always that of its certificate. Python 3.13 checks strictly
(RFC 5280), so certificates have key identifiers and usages. Key files have mode 0600 and are written atomically.
"""

from __future__ import annotations

import os
import re
import secrets
import shlex
import ssl
import string
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from cluster import import_lazily
from cluster.config import Config, NodeConfig, TcpAddress, address, role_of
from cluster.disk import is_read_only, write_file
from cluster.errors import Refused
from cluster.sealing import CLUSTER_KEY_BYTES, ClusterKeys
from cluster.text import NotJson, decode_json, decode_text

if TYPE_CHECKING:
    from cryptography import exceptions, x509
    from cryptography.hazmat.primitives import hashes, serialization
    from cryptography.hazmat.primitives.asymmetric import ec
    from cryptography.x509 import oid
else:  # nodes on Unix sockets have no certificates
    exceptions = import_lazily("cryptography.exceptions")
    x509 = import_lazily("cryptography.x509")
    oid = import_lazily("cryptography.x509.oid")
    hashes = import_lazily("cryptography.hazmat.primitives.hashes")
    serialization = import_lazily("cryptography.hazmat.primitives.serialization")
    ec = import_lazily("cryptography.hazmat.primitives.asymmetric.ec")

_VALID = timedelta(days=20 * 365)
"""Lifetime of certificates (nodes run for years, and nobody remembers to renew certificates)."""

AUTHORITY_NAME = "Trilith cluster"
"""Begins the name of a cluster's CA, which ends with the id of the cluster."""

OPERATOR_NAME = "operator"
"""The peer name of an operator's command on Unix sockets, where no certificate proves a name."""

TOKEN_LENGTH_MIN = 32
_TOKEN = re.compile(rf"[A-Za-z0-9_-]{{{TOKEN_LENGTH_MIN},}}")

_ACCESS_ALPHABET = "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567"
_SECRET_ALPHABET = string.ascii_letters + string.digits

ACCESS_KEY = re.compile(r"[A-Za-z0-9_.@+-]{3,128}")
"""What a user's access key may be. IAM's AccessKeyId has 16 to 128 letters, digits and underscores; in MinIO it is the
name of the user."""

_SECRET_KEY = re.compile(r"\S.{6,126}\S")


@dataclass(frozen=True, slots=True)
class NodeIdentity:
    """Cluster, own name and role, and the TLS contexts for TCP (None: this node uses Unix sockets only).

    `run` is the folder in which the nodes of this host have their shortcuts (`cluster.rpc.sockets`).
    """

    cluster_id: str
    name: str
    server_context: ssl.SSLContext | None = None
    client_context: ssl.SSLContext | None = None
    role: str = ""
    files: KeyFiles | None = None
    run: Path | None = None

    def renewed(self) -> NodeIdentity:
        """The identity to use for a new connection. It has new TLS contexts if the key files have changed."""
        return self if self.files is None else self.files.renew(self)


class KeyFiles:
    """The certificate, key and CA of a node in a folder. Changed files are used as soon as they match each other. Until
    then the previous files stay in use. Open connections always keep the previous files."""

    def __init__(self, folder: Path, name: str, *, seen: bool = True) -> None:
        self.folder = folder
        self._name = name
        self._seen = self._versions() if seen else [None, None, None]
        self._renewed: NodeIdentity | None = None

    def renew(self, identity: NodeIdentity) -> NodeIdentity:
        """The identity with contexts from the present files."""
        seen = self._versions()
        if seen != self._seen:
            # Imported late: it is half the start time of a command, and commands write no log.
            from cluster.log import get_logger

            log = get_logger("identity")
            self._seen = seen
            try:
                found = tls_identity(self.folder, identity.cluster_id, self._name)
            except Refused as error:
                log.warning("certificate_not_renewed", reason=error.message)
            else:
                log.info("certificate_renewed", file=f"{self._name}.pem")
                self._renewed = found
        if self._renewed is None:
            return identity
        return replace(
            identity, server_context=self._renewed.server_context, client_context=self._renewed.client_context
        )

    def _versions(self) -> list[tuple[int, int] | None]:
        return [file_version(self.folder / file) for file in ("ca.pem", f"{self._name}.pem", f"{self._name}.key")]


def file_version(file: Path) -> tuple[int, int] | None:
    """A value that changes when a file is replaced or written. None if the file cannot be found."""
    try:
        found = file.stat()
    except OSError:
        return None
    return found.st_ino, found.st_mtime_ns


class Credentials(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """An access key and its secret. A root key that was renamed has its first name in `account`."""

    access_key: str
    secret_key: str
    account: str = ""

    @property
    def account_id(self) -> str:
        """For the root key, the canonical id of its account, which owns buckets and users and so never changes."""
        return self.account or self.access_key

    def __repr__(self) -> str:
        return f"Credentials({self.access_key!r}, [hidden])"


def load_identity(config: Config, name: str) -> NodeIdentity:
    """The identity of a node of the configuration; TLS files are read if any node uses TCP. Otherwise `renewed` reads
    them once they exist, because a cluster on one machine gets certificates while it runs.

    Raises Refused (BadKeys) with the file that is missing or wrong.
    """
    if not speaks_tcp(config):
        found = NodeIdentity(
            config.cluster_id, name, files=KeyFiles(config.path(config.identity.tls), name, seen=False)
        )
    else:
        found = tls_identity(config.path(config.identity.tls), config.cluster_id, name)
    role = next((role_of(node) for node in config.nodes if node.name == name), "")
    return replace(found, role=role, run=config.path(config.run))


def operator_identity(config: Config) -> NodeIdentity:
    """The identity of a command that an operator runs on a host of the cluster.

    With TCP, this is the identity of the node `operator_name`. Raises Refused (BadKeys).
    """
    if not speaks_tcp(config):
        return NodeIdentity(config.cluster_id, OPERATOR_NAME)
    return tls_identity(config.path(config.identity.tls), config.cluster_id, operator_name(config))


def operator_name(config: Config) -> str:
    """The first node whose keys are on this host. Raises Refused (BadKeys).

    Members and stewards come first, because some RPC methods accept only them. Chunk daemons come last, because most
    methods refuse them. A member without a folder has moved away, and its key may not be registered.
    """
    folder = config.path(config.identity.tls)
    members = [node for node in config.member if os.path.exists(config.path(node.directory))]
    nodes: list[NodeConfig] = [*members, *config.steward, *config.member, *config.api, *config.chunkd]
    for node in nodes:
        if (folder / f"{node.name}.key").exists():
            return node.name
    raise Refused("BadKeys", f"{folder} has the keys of no node; run this on a host of the cluster")


def speaks_tcp(config: Config) -> bool:
    """Whether any node uses TCP. In that case all nodes have keys."""
    texts = [text for member in config.member for text in (member.listen, member.dial or member.listen)]
    texts += [text for node in config.chunkd for text in (node.listen, node.dial or node.listen)]
    return any(isinstance(address(text, config.base), TcpAddress) for text in texts)


def tls_identity(folder: Path, cluster_id: str, name: str) -> NodeIdentity:
    """The identity from `NAME.pem`, `NAME.key` and `ca.pem` in a folder. Raises Refused (BadKeys)."""
    key = folder / f"{name}.key"
    try:
        if _is_exposed(key, 0o077):
            raise Refused("BadKeys", f"{key} can be read by others; its mode must be 0600")
        server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # checks the name
        for context in (server, client):
            context.minimum_version = ssl.TLSVersion.TLSv1_3
            context.verify_mode = ssl.CERT_REQUIRED
            context.verify_flags |= ssl.VERIFY_X509_STRICT
            context.load_verify_locations(folder / "ca.pem")
            context.load_cert_chain(folder / f"{name}.pem", key)
        server.num_tickets = 0  # connections are long-lived, and a resumed session has no certificate chain
    except (OSError, ssl.SSLError) as error:
        raise Refused("BadKeys", f"the keys of {name} in {folder} cannot be used: {error}") from error
    return NodeIdentity(cluster_id, name, server, client, files=KeyFiles(folder, name))


def peer_role(certificate: bytes) -> str:
    """The role in a verified certificate (DER). Empty if an earlier version of the program issued the certificate."""
    subject = x509.load_der_x509_certificate(certificate).subject
    units = subject.get_attributes_for_oid(oid.NameOID.ORGANIZATIONAL_UNIT_NAME)
    return str(units[0].value) if units else ""


def peer_name(certificate: bytes | None) -> str:
    """The node name in a verified certificate (DER). Raises Refused (BadCertificate)."""
    if certificate is None:
        raise Refused("BadCertificate", "the peer sent no certificate")
    found = x509.load_der_x509_certificate(certificate)
    try:
        names = found.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound as error:
        raise Refused("BadCertificate", "the peer's certificate has no name") from error
    if len(names) != 1 or not isinstance(names[0], x509.DNSName):
        raise Refused("BadCertificate", f"the peer's certificate has {len(names)} names; it must have one DNS name")
    return str(names[0].value)


def make_ca(folder: Path, cluster_id: str) -> None:
    """Create the cluster's CA, `ca.pem` and `ca.key`, unless it exists."""
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    if (folder / "ca.key").exists():
        return
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(oid.NameOID.COMMON_NAME, f"{AUTHORITY_NAME} {cluster_id}"[:64])])
    certificate = sign_certificate(name, name, key.public_key(), key, is_ca=True)
    write_file(folder / "ca.pem", certificate.public_bytes(serialization.Encoding.PEM), 0o644)
    write_file(folder / "ca.key", _pem(key), 0o600)


def make_node_certificate(
    folder: Path, name: str, role: str = "", *, renew: bool = False, announce: Callable[[bytes], None] | None = None
) -> None:
    """Create a node's `NAME.pem` and `NAME.key`, signed by the folder's CA, unless they exist; `renew`: replace them.
    Its role is the organizational unit. `announce` is called with the certificate before the files are written.

    Raises Refused (BadName, NoAuthority).
    """
    if not renew and (folder / f"{name}.pem").exists() and (folder / f"{name}.key").exists():
        return
    key = ec.generate_private_key(ec.SECP256R1())
    certificate = certify(folder, name, role, key.public_key())
    if announce is not None:
        announce(certificate)
    write_file(folder / f"{name}.key", _pem(key), 0o600)
    write_file(folder / f"{name}.pem", certificate, 0o644)


def certify(folder: Path, name: str, role: str, key: ec.EllipticCurvePublicKey) -> bytes:
    """A node's certificate (PEM) for its public key, signed by the folder's CA. Raises Refused (BadName,
    NoAuthority)."""
    if not name.isascii() or not name.replace("-", "").isalnum() or len(name) > 63:
        raise Refused("BadName", f"node name {name!r} cannot be certified: 1 to 63 letters, digits and hyphens")
    try:
        issuer = x509.load_pem_x509_certificate((folder / "ca.pem").read_bytes())
        issuer_key = serialization.load_pem_private_key((folder / "ca.key").read_bytes(), None)
    except (OSError, ValueError) as error:
        raise Refused("NoAuthority", f"{folder} has no usable ca.pem and ca.key: {error}") from error
    if not isinstance(issuer_key, ec.EllipticCurvePrivateKey):
        raise Refused("NoAuthority", f"{folder / 'ca.key'} is not an elliptic curve key")
    unit = [x509.NameAttribute(oid.NameOID.ORGANIZATIONAL_UNIT_NAME, role)] if role else []
    subject = x509.Name([*unit, x509.NameAttribute(oid.NameOID.COMMON_NAME, name)])
    certificate = sign_certificate(
        subject,
        issuer.subject,
        key,
        issuer_key,
        x509.ExtendedKeyUsage([oid.ExtendedKeyUsageOID.SERVER_AUTH, oid.ExtendedKeyUsageOID.CLIENT_AUTH]),
        x509.SubjectAlternativeName([x509.DNSName(name)]),
    )
    return certificate.public_bytes(serialization.Encoding.PEM)


def has_authority(folder: Path) -> bool:
    """Whether a folder has the private key that belongs to its `ca.pem`."""
    try:
        key = serialization.load_pem_private_key((folder / "ca.key").read_bytes(), None)
        return key.public_key() == x509.load_pem_x509_certificate((folder / "ca.pem").read_bytes()).public_key()
    except (OSError, ValueError, TypeError):
        return False


def make_key() -> tuple[bytes, bytes]:
    """A new private key for a certificate, and its public key; both PEM."""
    key = ec.generate_private_key(ec.SECP256R1())
    return _pem(key), key.public_key().public_bytes(
        serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
    )


def read_public_key(pem: bytes) -> ec.EllipticCurvePublicKey:
    """A public key as `make_key` makes it. Raises Refused (BadKeys)."""
    try:
        key = serialization.load_pem_public_key(pem)
    except (ValueError, exceptions.UnsupportedAlgorithm) as error:
        raise Refused("BadKeys", f"this is no public key: {error}") from error
    if not isinstance(key, ec.EllipticCurvePublicKey) or not isinstance(key.curve, ec.SECP256R1):
        raise Refused("BadKeys", "the public key is not one of the curve P-256")
    return key


def self_signed(name: str, *extensions: x509.ExtensionType) -> tuple[bytes, bytes]:
    """A self-signed certificate and its private key, both PEM. Clients must know the certificate in advance."""
    key = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(oid.NameOID.COMMON_NAME, name)])
    certificate = sign_certificate(subject, subject, key.public_key(), key, *extensions)
    return certificate.public_bytes(serialization.Encoding.PEM), _pem(key)


def invalid_key(key: Credentials) -> str | None:
    """Why the key is not valid, or None. Never contains a part of the secret."""
    if not ACCESS_KEY.fullmatch(key.access_key):
        return f"access key {key.access_key[:140]!r} is not valid: 3 to 128 letters, digits and any of _.@+-"
    if not (_SECRET_KEY.fullmatch(key.secret_key) and key.secret_key.isprintable()):
        return "the secret key is not valid: 8 to 128 printable characters, without a space at either end"
    return None


def random_credentials() -> Credentials:
    """A random access key of 20 letters and digits with a secret of 40 characters, like Amazon's. The secret has only
    letters and digits, because a command would mistake a secret that begins with `-` for an option."""
    access = "".join(secrets.choice(_ACCESS_ALPHABET) for _ in range(20))
    return Credentials(access, "".join(secrets.choice(_SECRET_ALPHABET) for _ in range(40)))


def make_credentials(path: Path) -> Credentials:
    """Create the file of a random root key. Raises Refused (CredentialsExist): a key is never replaced."""
    if path.exists():
        raise Refused("CredentialsExist", f"{path} is there already")
    credentials = random_credentials()
    write_credentials(path, credentials)
    return credentials


def write_credentials(path: Path, credentials: Credentials) -> None:
    """Replace the file of the root key."""
    write_file(path, msgspec.json.format(msgspec.json.encode(credentials), indent=2) + b"\n", 0o600)


def _is_exposed(file: Path, bits: int) -> bool:
    """Whether a file has any of these permissions, on a file system where its owner could remove them. A share may
    have fixed modes. Raises OSError."""
    if not file.stat().st_mode & bits or is_read_only(file):
        return False
    import tempfile  # each process would keep it in memory

    with suppress(OSError), tempfile.NamedTemporaryFile(dir=file.parent) as trial:
        return not os.stat(trial.name).st_mode & bits
    return True


def read_credentials(path: Path) -> Credentials:
    """Read the root key. Raises Refused (NoKeys), whose message never has a part of the file."""
    try:
        if _is_exposed(path, 0o077):
            raise Refused("NoKeys", f"{path} can be read by others; its mode must be 0600")
        found = decode_json(path.read_bytes(), Credentials)
    except OSError as error:
        raise Refused("NoKeys", f"{path} cannot be read: {error.strerror}") from error
    except NotJson as error:
        raise Refused("NoKeys", f"{path} is not JSON: {error}") from None
    except ValueError:
        raise Refused("NoKeys", f"{path} is not a JSON object with access_key and secret_key") from None
    if not found.access_key or not found.secret_key:
        raise Refused("NoKeys", f"{path} has an empty key")
    return found


def read_token(path: Path) -> str:
    """Read a token, such as that for the metrics. Raises Refused (BadToken), whose message never has a part of the
    file, and FileNotFoundError."""
    try:
        if _is_exposed(path, 0o007):  # a scraper may read it through the group
            raise Refused("BadToken", f"{path} can be read by all users; its mode must be 0600 or 0640")
        token = decode_text(path.read_bytes()).strip()
    except FileNotFoundError:
        raise
    except OSError as error:
        raise Refused("BadToken", f"{path} cannot be read: {error.strerror}") from error
    except UnicodeDecodeError:
        token = ""
    if not _TOKEN.fullmatch(token):
        raise Refused("BadToken", f"{path} must have one line of at least {TOKEN_LENGTH_MIN} letters, digits, - and _")
    return token


def make_token(path: Path) -> None:
    """Create the file of a random token."""
    write_file(path, secrets.token_hex(TOKEN_LENGTH_MIN).encode() + b"\n", 0o600)


def import_credentials(source: Path, path: Path) -> None:
    """Copy the root key of another cluster. Raises Refused (NoKeys), or (KeyDiffers) if `path` has another one."""
    wanted = read_credentials(source)
    if not path.exists():
        write_credentials(path, wanted)
    elif read_credentials(path) != wanted:
        raise Refused("KeyDiffers", f"{path} has another root key than {source}; move one of them away")


def import_cluster_key(source: Path, path: Path) -> None:
    """Copy the cluster keys of another cluster. Raises Refused (NoClusterKey), (KeyDiffers) if `path` has other
    ones."""
    wanted = read_cluster_keys(source)
    if not path.exists():
        write_cluster_keys(path, wanted)
    elif read_cluster_keys(path) != wanted:
        raise Refused("KeyDiffers", f"{path} has another cluster key than {source}; move one of them away")


def make_cluster_key(path: Path) -> None:
    """Create the file of a random cluster key. Raises Refused (ClusterKeyExists) if the file exists, because all
    secrets are lost with their key."""
    if path.exists():
        raise Refused("ClusterKeyExists", f"{path} is there already")
    write_cluster_keys(path, ClusterKeys(secrets.token_bytes(CLUSTER_KEY_BYTES)))


def write_cluster_keys(path: Path, keys: ClusterKeys) -> None:
    """Replace the file of the cluster keys."""
    write_file(path, keys.encode(), 0o600)


def read_cluster_key(path: Path) -> bytes:
    """Read the cluster key that encrypts. Raises as `read_cluster_keys`."""
    return read_cluster_keys(path).current


def read_cluster_keys(path: Path) -> ClusterKeys:
    """Read the cluster keys. Raises Refused (NoClusterKey), whose message never has a part of the file."""
    try:
        if _is_exposed(path, 0o077):
            raise Refused("NoClusterKey", f"{path} can be read by others; its mode must be 0600")
        return ClusterKeys.decode(decode_text(path.read_bytes()))
    except FileNotFoundError as error:
        raise Refused(
            "NoClusterKey",
            f"{path} is missing. `trilith init` created it, and each host with an API has the same: copy it from there "
            "or from your backup. If it is lost, so are the users' keys and the encrypted objects; create a new one by "
            f"`(umask 077; openssl rand -hex {CLUSTER_KEY_BYTES} > {shlex.quote(str(path))})`",
        ) from error
    except OSError as error:
        raise Refused("NoClusterKey", f"{path} cannot be read: {error.strerror}") from error
    except ValueError:
        raise Refused("NoClusterKey", f"{path} is not a cluster key: {2 * CLUSTER_KEY_BYTES} hex digits") from None


def sign_certificate(
    subject: x509.Name,
    issuer: x509.Name,
    key: ec.EllipticCurvePublicKey,
    issuer_key: ec.EllipticCurvePrivateKey,
    *extensions: x509.ExtensionType,
    is_ca: bool = False,
    valid: timedelta = _VALID,
) -> x509.Certificate:
    """A certificate for `key` with these additional extensions, which passes the strict checks of RFC 5280."""
    now = datetime.now(UTC)
    unused = dict.fromkeys(
        (
            "content_commitment",
            "key_encipherment",
            "data_encipherment",
            "key_agreement",
            "encipher_only",
            "decipher_only",
        ),
        False,
    )
    usage = x509.KeyUsage(digital_signature=not is_ca, key_cert_sign=is_ca, crl_sign=is_ca, **unused)
    builder = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - timedelta(days=1))  # for hosts whose clocks differ
        .not_valid_after(now + valid)
        .add_extension(x509.BasicConstraints(ca=is_ca, path_length=0 if is_ca else None), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer_key.public_key()), critical=False)
    )
    for extension in extensions:
        builder = builder.add_extension(extension, critical=isinstance(extension, x509.NameConstraints))
    return builder.sign(issuer_key, hashes.SHA256())


def _pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
