"""Identities and keys: node certificates, the root key, and the cluster key, which encrypts users' secrets.

The cluster has its own CA. Each node has a certificate with its name as the only DNS name; on TCP both ends
authenticate with theirs (TLS 1.3), and a peer's name is always that of its certificate. Python checks strictly
(RFC 5280), so certificates have key identifiers and usages. Key files have mode 0600 and are written atomically.
"""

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
lazy import tempfile

import msgspec
lazy from cryptography import exceptions, x509
lazy from cryptography.hazmat.primitives import hashes, serialization
lazy from cryptography.hazmat.primitives.asymmetric import ec
lazy from cryptography.x509 import oid

from cluster.config import Config, NodeConfig, TcpAddress, parse_address, role_of
from cluster.disk import is_read_only, write_file
from cluster.errors import Refused
from cluster.master_key import read_secret_file, scratch_key, wrap_content, write_secret_file
from cluster.sealing import CLUSTER_KEY_BYTES, ClusterKeys
from cluster.text import NotJson, decode_json, decode_text
lazy from cluster.log import get_logger

_ALWAYS_VALID = datetime(1970, 1, 1, tzinfo=UTC), datetime(2199, 12, 31, tzinfo=UTC)
"""The validity of the certificates of CAs and nodes. Nothing renews these certificates automatically, so their dates
must not depend on what the clock showed when they were issued."""

CA_NAME_PREFIX = "Trilith cluster"
"""The prefix of the common name of a cluster's CA. The cluster id follows it."""

OPERATOR_NAME = "operator"
"""The peer name that an operator's command uses on Unix sockets, where there is no certificate to provide a name."""

TOKEN_LENGTH_MIN = 32
_TOKEN = re.compile(rf"[A-Za-z0-9_-]{{{TOKEN_LENGTH_MIN},}}")

_ACCESS_ALPHABET = "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567"
_SECRET_ALPHABET = string.ascii_letters + string.digits

ACCESS_KEY = re.compile(r"[A-Za-z0-9_.@+-]{3,128}")
"""The syntax of a user's access key.

It is wider than IAM's AccessKeyId (16 to 128 letters, digits and underscores), because MinIO uses the user's name as
the access key.
"""

_SECRET_KEY = re.compile(r"\S.{6,}\S")


@dataclass(frozen=True, slots=True)
class NodeIdentity:
    """The identity of a node: its cluster, name, role and TLS contexts.

    The contexts are None if the node uses only Unix sockets. `run` is the folder with the Unix sockets through which
    the nodes of this host reach each other without TCP (`cluster.rpc.sockets`).
    """

    cluster_id: str
    name: str
    server_context: ssl.SSLContext | None = None
    client_context: ssl.SSLContext | None = None
    role: str = ""
    files: TlsKeyFileWatcher | None = None
    run: Path | None = None

    def with_current_keys(self) -> NodeIdentity:
        """Return the identity to use for a new connection, with new TLS contexts if the key files have changed."""
        return self if self.files is None else self.files.reload_if_changed(self)


class TlsKeyFileWatcher:
    """Watches a node's certificate, private key and CA certificate in a folder for changes.

    Changed files are used as soon as they match each other. Until then the previous files stay in use. Open connections
    always keep the previous files.
    """

    def __init__(self, folder: Path, name: str, *, seen: bool = True) -> None:
        self.folder = folder
        self._name = name
        self._seen = self._file_versions() if seen else [None, None, None]
        self._renewed: NodeIdentity | None = None

    def reload_if_changed(self, identity: NodeIdentity) -> NodeIdentity:
        """Return `identity` with TLS contexts that are built from the current key files."""
        seen = self._file_versions()
        if seen != self._seen:
            log = get_logger("identity")
            self._seen = seen
            try:
                found = load_tls_identity(self.folder, identity.cluster_id, self._name)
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

    def _file_versions(self) -> list[tuple[int, int] | None]:
        return [file_version(self.folder / file) for file in ("ca.pem", f"{self._name}.pem", f"{self._name}.key")]


def file_version(file: Path) -> tuple[int, int] | None:
    """Return a value that changes whenever the file is replaced or written, or None if the file cannot be found."""
    try:
        found = file.stat()
    except OSError:
        return None
    return found.st_ino, found.st_mtime_ns


class Credentials(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """An access key and its secret. For a root key that was renamed, `account` holds the original access key."""

    access_key: str
    secret_key: str
    account: str = ""

    @property
    def account_id(self) -> str:
        """The canonical id of the root key's account. It never changes, because the account owns buckets and users."""
        return self.account or self.access_key

    def __repr__(self) -> str:
        return f"Credentials({self.access_key!r}, [hidden])"


def load_identity(config: Config, name: str) -> NodeIdentity:
    """Load the identity of a configured node.

    The TLS files are read if any node uses TCP. Otherwise `with_current_keys` reads them once they exist, because a
    single-machine cluster can get certificates while it runs.

    Raises Refused (BadKeys) if a file is missing or invalid.
    """
    if not any_node_uses_tcp(config):
        found = NodeIdentity(
            config.cluster_id,
            name,
            files=TlsKeyFileWatcher(config.unresolved_path(config.identity.tls), name, seen=False),
        )
    else:
        found = load_tls_identity(config.unresolved_path(config.identity.tls), config.cluster_id, name)
    role = next((role_of(node) for node in config.nodes if node.name == name), "")
    return replace(found, role=role, run=config.path(config.run))


def operator_identity(config: Config) -> NodeIdentity:
    """Return the identity for a command that an operator runs on a host of the cluster.

    With TCP, the command borrows the identity of the node that `choose_node_identity_to_borrow` selects. Raises Refused
    (BadKeys) if this host has no usable node keys.
    """
    if not any_node_uses_tcp(config):
        return NodeIdentity(config.cluster_id, OPERATOR_NAME)
    return load_tls_identity(
        config.unresolved_path(config.identity.tls), config.cluster_id, choose_node_identity_to_borrow(config)
    )


def choose_node_identity_to_borrow(config: Config) -> str:
    """Return the name of a node whose keys are on this host, for an operator's command to use.

    Members and stewards are preferred, because some RPC methods accept only them. Chunk daemons come last, because most
    methods refuse them. A member without a folder has moved to another host, and its key may not be registered.

    Raises Refused (BadKeys) if this host has no node keys.
    """
    folder = config.unresolved_path(config.identity.tls)
    members = [node for node in config.member if os.path.exists(config.path(node.directory))]
    nodes: list[NodeConfig] = [*members, *config.steward, *config.member, *config.api, *config.chunkd]
    for node in nodes:
        if (folder / f"{node.name}.key").exists():
            return node.name
    raise Refused("BadKeys", f"{folder} contains no node keys; run this command on a host of the cluster")


def any_node_uses_tcp(config: Config) -> bool:
    """Return whether any node uses TCP, in which case all nodes have TLS keys."""
    texts = [text for member in config.member for text in (member.listen, member.dial or member.listen)]
    texts += [text for node in config.chunkd for text in (node.listen, node.dial or node.listen)]
    return any(isinstance(parse_address(text, config.base), TcpAddress) for text in texts)


def load_tls_identity(folder: Path, cluster_id: str, name: str) -> NodeIdentity:
    """Load a node's identity from `NAME.pem`, `NAME.key` and `ca.pem` in a folder.

    Raises Refused (BadKeys) if a file is unusable, or if other users can read the key.
    """
    key = folder / f"{name}.key"
    try:
        if _has_loose_permissions(key, 0o077):
            raise Refused("BadKeys", f"{key} can be read by others; its mode must be 0600")
        server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # this mode verifies the server's name
        for context in (server, client):
            context.minimum_version = ssl.TLSVersion.TLSv1_3
            context.verify_mode = ssl.CERT_REQUIRED
            context.verify_flags |= ssl.VERIFY_X509_STRICT
            context.load_verify_locations(folder / "ca.pem")
            context.load_cert_chain(folder / f"{name}.pem", key)
        server.num_tickets = 0  # connections are long-lived, and a resumed session has no certificate chain
    except (OSError, ssl.SSLError) as error:
        raise Refused("BadKeys", f"the keys of {name} in {folder} cannot be used: {error}") from error
    return NodeIdentity(cluster_id, name, server, client, files=TlsKeyFileWatcher(folder, name))


def peer_role(certificate: bytes) -> str:
    """Return the role in a verified DER certificate. It is empty if an earlier release issued the certificate."""
    subject = x509.load_der_x509_certificate(certificate).subject
    units = subject.get_attributes_for_oid(oid.NameOID.ORGANIZATIONAL_UNIT_NAME)
    return str(units[0].value) if units else ""


def peer_name(certificate: bytes | None) -> str:
    """Return the node name in a verified DER certificate.

    Raises Refused (BadCertificate) unless there is a certificate with exactly one DNS name.
    """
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
    name = x509.Name([x509.NameAttribute(oid.NameOID.COMMON_NAME, f"{CA_NAME_PREFIX} {cluster_id}"[:64])])
    certificate = sign_certificate(name, name, key.public_key(), key, is_ca=True)
    write_file(folder / "ca.pem", certificate.public_bytes(serialization.Encoding.PEM), 0o644)
    write_file(folder / "ca.key", _private_key_pem(key), 0o600)


def make_node_certificate(
    folder: Path, name: str, role: str = "", *, renew: bool = False, announce: Callable[[bytes], None] | None = None
) -> None:
    """Create a node's `NAME.pem` and `NAME.key`, signed by the folder's CA.

    Existing files are replaced only with `renew`. The role is stored as the organizational unit. `announce` is called
    with the certificate before the files are written.

    Raises Refused (BadName) for an invalid name, and Refused (NoAuthority) if the folder has no usable CA.
    """
    if not renew and (folder / f"{name}.pem").exists() and (folder / f"{name}.key").exists():
        return
    key = ec.generate_private_key(ec.SECP256R1())
    certificate = issue_node_certificate(folder, name, role, key.public_key())
    if announce is not None:
        announce(certificate)
    write_file(folder / f"{name}.key", _private_key_pem(key), 0o600)
    write_file(folder / f"{name}.pem", certificate, 0o644)


def issue_node_certificate(folder: Path, name: str, role: str, key: ec.EllipticCurvePublicKey) -> bytes:
    """Return a PEM certificate for a node's public key, signed by the folder's CA.

    Raises Refused (BadName) for an invalid name, and Refused (NoAuthority) if the folder has no usable CA.
    """
    if not name.isascii() or not name.replace("-", "").isalnum() or len(name) > 63:
        raise Refused(
            "BadName", f"cannot issue a certificate for node name {name!r}: use 1 to 63 letters, digits and hyphens"
        )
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


def has_ca_key(folder: Path) -> bool:
    """Return whether a folder contains the private key that matches its `ca.pem`."""
    try:
        key = serialization.load_pem_private_key((folder / "ca.key").read_bytes(), None)
        return key.public_key() == x509.load_pem_x509_certificate((folder / "ca.pem").read_bytes()).public_key()
    except OSError, ValueError, TypeError:
        return False


def make_key_pair() -> tuple[bytes, bytes]:
    """Generate a key pair for a certificate, and return the private and the public key in PEM format."""
    key = ec.generate_private_key(ec.SECP256R1())
    return _private_key_pem(key), key.public_key().public_bytes(
        serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
    )


def read_public_key(pem: bytes) -> ec.EllipticCurvePublicKey:
    """Parse a PEM public key that `make_key_pair` generated. Raises Refused (BadKeys) unless it is a P-256 key."""
    try:
        key = serialization.load_pem_public_key(pem)
    except (ValueError, exceptions.UnsupportedAlgorithm) as error:
        raise Refused("BadKeys", f"this is not a valid public key: {error}") from error
    if not isinstance(key, ec.EllipticCurvePublicKey) or not isinstance(key.curve, ec.SECP256R1):
        raise Refused("BadKeys", "the public key does not use the elliptic curve P-256")
    return key


def make_self_signed_certificate(name: str, *extensions: x509.ExtensionType) -> tuple[bytes, bytes]:
    """Return a new self-signed certificate and its private key, both PEM. Clients must know the certificate in
    advance."""
    key = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(oid.NameOID.COMMON_NAME, name)])
    certificate = sign_certificate(subject, subject, key.public_key(), key, *extensions)
    return certificate.public_bytes(serialization.Encoding.PEM), _private_key_pem(key)


def why_credentials_invalid(key: Credentials) -> str | None:
    """Return the reason why the credentials are invalid, or None. The reason never includes any part of the secret."""
    if not ACCESS_KEY.fullmatch(key.access_key):
        return (
            f"access key {key.access_key[:140]!r} is not valid: it must have 3 to 128 letters, digits and any of _.@+-"
        )
    if (
        not (_SECRET_KEY.fullmatch(key.secret_key) and key.secret_key.isprintable())
        or len(key.secret_key.encode()) > 512
    ):
        return (
            "the secret key is not valid: it must have at least 8 printable characters and at most 512 bytes, "
            "without a space at either end"
        )
    return None


def random_credentials() -> Credentials:
    """Return a random access key of 20 characters with a secret of 40 characters, like Amazon's.

    The secret has only letters and digits, because a command would mistake a secret that begins with `-` for an option.
    """
    access = "".join(secrets.choice(_ACCESS_ALPHABET) for _ in range(20))
    return Credentials(access, "".join(secrets.choice(_SECRET_ALPHABET) for _ in range(40)))


def make_root_key_file(path: Path) -> Credentials:
    """Generate a random root key and write it to a new file. Raises Refused (CredentialsExist) if the file exists."""
    if path.exists():
        raise Refused("CredentialsExist", f"{path} already exists")
    credentials = random_credentials()
    write_credentials(path, credentials)
    return credentials


def write_credentials(path: Path, credentials: Credentials) -> None:
    """Write the root key to its file, replacing any previous content."""
    write_secret_file(path, msgspec.json.format(msgspec.json.encode(credentials), indent=2) + b"\n")


def _has_loose_permissions(file: Path, bits: int) -> bool:
    """Return whether a file has any of the permission `bits`, although its owner could remove them.

    Returns False on a read-only file system, or a network share with fixed modes, where the owner cannot. Raises
    OSError.
    """
    if not file.stat().st_mode & bits or is_read_only(file):
        return False
    with suppress(OSError), tempfile.NamedTemporaryFile(dir=file.parent) as trial:
        return not os.stat(trial.name).st_mode & bits
    return True


def read_credentials(path: Path) -> Credentials:
    """Read the root key.

    Raises Refused (NoKeys) if the file is unreadable, invalid or readable by other users, and Refused (NoMasterKey).
    The message never quotes the file's content.
    """
    try:
        if _has_loose_permissions(path, 0o077):
            raise Refused("NoKeys", f"{path} can be read by others; its mode must be 0600")
        found = decode_json(read_secret_file(path), Credentials)
    except OSError as error:
        raise Refused("NoKeys", f"{path} cannot be read: {error.strerror}") from error
    except NotJson as error:
        raise Refused("NoKeys", f"{path} is not JSON: {error}") from None
    except ValueError:
        raise Refused("NoKeys", f"{path} is not a JSON object with access_key and secret_key") from None
    if not found.access_key or not found.secret_key:
        raise Refused("NoKeys", f"{path} has an empty access_key or secret_key")
    return found


def read_token(path: Path) -> str:
    """Read a bearer token, such as the metrics token.

    Raises FileNotFoundError if the file is missing, and Refused (BadToken) if it is unreadable, invalid or
    world-readable. The message never quotes the file's content.
    """
    try:
        if _has_loose_permissions(path, 0o007):  # group access is allowed, for metrics scrapers
            raise Refused("BadToken", f"{path} can be read by all users; its mode must be 0600 or 0640")
        token = decode_text(path.read_bytes()).strip()
    except FileNotFoundError:
        raise
    except OSError as error:
        raise Refused("BadToken", f"{path} cannot be read: {error.strerror}") from error
    except UnicodeDecodeError:
        raise Refused("BadToken", f"{path} has an encoding that is not supported; save it as UTF-8") from None
    if not _TOKEN.fullmatch(token):
        raise Refused("BadToken", f"{path} must have one line of at least {TOKEN_LENGTH_MIN} letters, digits, - and _")
    return token


def make_token_file(path: Path) -> None:
    """Generate a random token and write it to a file."""
    write_file(path, secrets.token_hex(TOKEN_LENGTH_MIN).encode() + b"\n", 0o600)


def import_credentials(source: Path, path: Path) -> None:
    """Copy another cluster's root key from `source` to `path`.

    Raises Refused (NoKeys) if a key file is unusable, and Refused (KeyDiffers) if `path` holds a different key.
    """
    wanted = read_credentials(source)
    if not path.exists():
        write_credentials(path, wanted)
    elif read_credentials(path) != wanted:
        raise Refused("KeyDiffers", f"{path} and {source} contain different root keys; move one of the files away")


def import_cluster_key(source: Path, path: Path) -> None:
    """Copy another cluster's cluster keys from `source` to `path`.

    Raises Refused (NoClusterKey) if a key file is unusable, and Refused (KeyDiffers) if `path` holds different keys.
    """
    wanted = read_cluster_keys(source)
    if not path.exists():
        write_cluster_keys(path, wanted)
    elif read_cluster_keys(path) != wanted:
        raise Refused("KeyDiffers", f"{path} and {source} contain different cluster keys; move one of the files away")


def make_cluster_key(path: Path) -> None:
    """Generate a random cluster key and write it to a new file.

    Raises Refused (ClusterKeyExists) if the file exists, because overwriting a key would lose all secrets that it
    encrypts.
    """
    if path.exists():
        raise Refused("ClusterKeyExists", f"{path} already exists")
    write_cluster_keys(path, ClusterKeys(secrets.token_bytes(CLUSTER_KEY_BYTES)))


def write_cluster_keys(path: Path, keys: ClusterKeys) -> None:
    """Write the cluster keys to their file, replacing any previous content."""
    write_secret_file(path, keys.encode())


def write_scratch_cluster_keys(path: Path, keys: ClusterKeys) -> None:
    """Write the cluster keys to a temporary file that only this process and its forks can decrypt."""
    write_file(path, wrap_content(keys.encode(), scratch_key()), 0o600)


def read_cluster_key(path: Path) -> bytes:
    """Return the current cluster key, which encrypts new secrets. Raises Refused (NoClusterKey) if the file is
    unusable."""
    return read_cluster_keys(path).current


def read_cluster_keys(path: Path) -> ClusterKeys:
    """Read the cluster keys.

    Raises Refused (NoClusterKey) if the file is missing, invalid or readable by other users, and Refused
    (NoMasterKey). The message never quotes the file's content.
    """
    try:
        if _has_loose_permissions(path, 0o077):
            raise Refused("NoClusterKey", f"{path} can be read by others; its mode must be 0600")
        return ClusterKeys.decode(decode_text(read_secret_file(path)))
    except FileNotFoundError as error:
        raise Refused(
            "NoClusterKey",
            f"{path} is missing. `trilith init` created it, and every host with an API process has a copy: restore it "
            "from such a host or from your backup. Without it, the users' keys and the encrypted objects are lost. "
            f"If no copy exists, create a new key with `(umask 077; openssl rand -hex {CLUSTER_KEY_BYTES} > "
            f"{shlex.quote(str(path))})`",
        ) from error
    except OSError as error:
        raise Refused("NoClusterKey", f"{path} cannot be read: {error.strerror}") from error
    except ValueError:
        raise Refused(
            "NoClusterKey", f"{path} is not a cluster key: it must contain {2 * CLUSTER_KEY_BYTES} hex digits"
        ) from None


def sign_certificate(
    subject: x509.Name,
    issuer: x509.Name,
    key: ec.EllipticCurvePublicKey,
    issuer_key: ec.EllipticCurvePrivateKey,
    *extensions: x509.ExtensionType,
    is_ca: bool = False,
    valid: timedelta | None = None,
) -> x509.Certificate:
    """Return a signed certificate for `key` with the given extensions. It passes the strict checks of RFC 5280.

    With `valid`, it expires after that time, and is backdated by a day to tolerate clock skew.
    """
    now = datetime.now(UTC)
    begins, ends = _ALWAYS_VALID if valid is None else (now - timedelta(days=1), now + valid)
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
        .not_valid_before(begins)
        .not_valid_after(ends)
        .add_extension(x509.BasicConstraints(ca=is_ca, path_length=0 if is_ca else None), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer_key.public_key()), critical=False)
    )
    for extension in extensions:
        builder = builder.add_extension(extension, critical=isinstance(extension, x509.NameConstraints))
    return builder.sign(issuer_key, hashes.SHA256())


def _private_key_pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
