"""Invitations based on a secret that all hosts are given in advance, so that nobody has to copy a token.

The key of the invitation's certificate is derived from the secret, and the certificate has no random part. So both
sides can compute the whole token. Anybody can fetch the certificate and use it to test guesses of the secret. Therefore
the secret must be long, and each guess takes a tenth of a second.
"""

import hashlib
import hmac
from datetime import UTC, datetime
from functools import lru_cache
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.x509.oid import NameOID

from api.host.joining.exchange import fingerprint
from api.host.joining.protocol import SECRET_BYTES, JoinToken
from cluster.errors import Refused
from cluster.input_files import read_text
from cluster.ports import INVITATION_PORT

SECRET_LENGTH_MIN = 32
"""The minimum length, in characters, of the shared secret with which hosts join a cluster."""

_VALID_FROM, _VALID_UNTIL = datetime(2020, 1, 1, tzinfo=UTC), datetime(9999, 12, 31, tzinfo=UTC)
"""The certificate's period of validity. A host checks only the certificate's hash, and ignores these dates."""


def read_secret(file: Path) -> bytes:
    """Read the shared secret from a file, and strip the white space around it.

    Raises Refused (BadSecret) if the file is unreadable or the secret is too short.
    """
    try:
        secret = read_text(file).strip()
    except OSError as error:
        raise Refused("BadSecret", f"{file} cannot be read: {error.strerror}") from None
    if len(secret) < SECRET_LENGTH_MIN:
        raise Refused(
            "BadSecret",
            f"the secret in {file} is shorter than {SECRET_LENGTH_MIN} characters; "
            "`openssl rand -hex 32` makes a good one",
        )
    return secret.encode()


def derive_shared_token(secret: bytes, host: str) -> tuple[JoinToken, bytes, bytes]:
    """Derive from the shared secret the token for an invitation at `host`, and its certificate and private key
    (PEM)."""
    proof, certificate, key = _derive_credentials(secret)
    return (
        JoinToken(host, INVITATION_PORT, fingerprint(certificate), proof, int(_VALID_UNTIL.timestamp())),
        certificate,
        key,
    )


@lru_cache(maxsize=1)
def _derive_credentials(secret: bytes) -> tuple[bytes, bytes, bytes]:
    root = hashlib.scrypt(secret, salt=b"trilith invitation", n=2**14, r=8, p=2, dklen=32)
    key = Ed25519PrivateKey.from_private_bytes(hmac.digest(root, b"key", "sha256"))
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "invitation")])
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, _VALID_FROM, _VALID_UNTIL)
    certificate = builder.sign(key, None).public_bytes(serialization.Encoding.PEM)
    private = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return hmac.digest(root, b"secret", "sha256")[:SECRET_BYTES], certificate, private
