"""Encrypts (seals) the shared files for the hosts in the registry, and decrypts them on a host.

Each host has an X25519 key, `recipient.secret`, which never leaves it. Each revision of the files is encrypted with a
new random key (AES-256-GCM). That key is wrapped for each recipient, under a key that HKDF-SHA256 derives from an
exchange with an ephemeral key. So nothing that a host had before it was revoked helps it to decrypt a later revision,
and the copies in the log and in backups can be decrypted only with a host's own key.
"""

import os
from collections.abc import Iterable, Mapping
from pathlib import Path

import msgspec
lazy from cryptography import exceptions
lazy from cryptography.hazmat.primitives import hashes, serialization
lazy from cryptography.hazmat.primitives.asymmetric import x25519
lazy from cryptography.hazmat.primitives.ciphers import aead
lazy from cryptography.hazmat.primitives.kdf import hkdf

from cluster.config import Config
from cluster.disk import write_file
from cluster.errors import Corrupt, Refused
from cluster.limits import SHARED_BYTES_MAX
from cluster.master_key import master_key_for, read_secret_file, wrap_content
from cluster.node_keys.registry import public_bytes
from metaraft.protocol.node_keys import SharedFiles

KEY_FILE = "recipient.secret"

_KEY_BYTES = 32
_NONCE = bytes(12)  # a fixed nonce is safe, because each key encrypts only one message


class Recipient:
    """This host's private key for decrypting the shared files.

    The constructor creates the key file if it is missing, wrapped like the keys of `host`. It blocks, and raises
    OSError, Refused (NoMasterKey), or Refused (BadKeys) if the file is corrupt.
    """

    def __init__(self, folder: Path, host: Config | None = None) -> None:
        file = folder / KEY_FILE
        if not file.exists():
            key = host.master_key if host else master_key_for(file)
            write_file(file, wrap_content(os.urandom(_KEY_BYTES), key), 0o600)
        try:
            self._key = x25519.X25519PrivateKey.from_private_bytes(read_secret_file(file))
        except ValueError:
            raise Refused("BadKeys", f"{file} is corrupt; delete it, and this host creates a new one") from None
        self.public = public_bytes(self._key.public_key())

    def open(self, files: SharedFiles) -> dict[str, bytes] | None:
        """Decrypt the shared files, and return the items by name, or None if they were not encrypted for this host.

        Raises Corrupt (BadSeal) if decryption fails.
        """
        wrapped = files.wrapped.get(self.public)
        if wrapped is None:
            return None
        ephemeral = wrapped[:_KEY_BYTES]
        try:
            secret = self._key.exchange(x25519.X25519PublicKey.from_public_bytes(ephemeral))
            key = _wrapping_cipher(secret, ephemeral, self.public).decrypt(_NONCE, wrapped[_KEY_BYTES:], None)
            plain = aead.AESGCM(key).decrypt(_NONCE, files.sealed, _associated_data(files.revision, files.versions))
        except ValueError, exceptions.InvalidTag:
            raise Corrupt(
                "BadSeal", f"revision {files.revision} of the shared keys and settings cannot be decrypted"
            ) from None
        return msgspec.msgpack.decode(plain, type=dict[str, bytes])


def seal_shared_files(
    items: Mapping[str, bytes], revision: int, versions: dict[str, int], recipients: Iterable[bytes]
) -> SharedFiles:
    """Encrypt the items for the hosts with these public keys. Raises Refused (TooLarge) if the items exceed the size
    limit."""
    key, plain = os.urandom(_KEY_BYTES), msgspec.msgpack.encode(items)
    if len(plain) > SHARED_BYTES_MAX:
        message = f"the shared keys and settings would have {len(plain)} bytes; at most {SHARED_BYTES_MAX} are allowed"
        raise Refused("TooLarge", message)
    sealed = aead.AESGCM(key).encrypt(_NONCE, plain, _associated_data(revision, versions))
    return SharedFiles(revision, versions, sealed, {public: _wrap_key(key, public) for public in recipients})


def _wrap_key(key: bytes, public: bytes) -> bytes:
    theirs, own = serialization.load_der_public_key(public), x25519.X25519PrivateKey.generate()
    if not isinstance(theirs, x25519.X25519PublicKey):
        raise Refused("BadKeys", "a host in the key registry has an encryption key that is not an X25519 key")
    ephemeral = own.public_key().public_bytes_raw()
    return ephemeral + _wrapping_cipher(own.exchange(theirs), ephemeral, public).encrypt(_NONCE, key, None)


def _wrapping_cipher(secret: bytes, ephemeral: bytes, public: bytes) -> aead.AESGCM:
    info = b"trilith 1 shared files" + ephemeral + public
    return aead.AESGCM(hkdf.HKDF(hashes.SHA256(), _KEY_BYTES, None, info).derive(secret))


def _associated_data(revision: int, versions: dict[str, int]) -> bytes:
    return msgspec.msgpack.encode((revision, sorted(versions.items())))
