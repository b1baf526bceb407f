"""The backup password, with which a backup stores the cluster keys.

* The password is always one that the owner chose: the one of `trilith backup password`, or else the root password. A
  root password that is generated or well known is not used.
* scrypt turns the password into an X25519 key pair. The cluster keeps only the public key, so it can wrap a new cluster
  key without the owner, and a stolen host cannot open later backups.

The wrapped keys are the version 1 (a byte), a salt of 16 bytes, and the text of `cluster.key` encrypted with HPKE
(RFC 9180). `_derive_key` and `_suite` have the parameters, and `_CONTEXT` is HPKE's `info`. A full backup stores these
bytes as an unencrypted blob, and a metadata backup has them in front of the host's settings.

All functions block.
"""

import hashlib
import os
import re
from contextlib import suppress
from dataclasses import dataclass, field
from functools import lru_cache
from pathlib import Path
from typing import Literal, Self

import msgspec
lazy from cryptography import exceptions
lazy from cryptography.hazmat.primitives import hpke
lazy from cryptography.hazmat.primitives.asymmetric import x25519

from cluster.config import Config
from cluster.disk import write_file
from cluster.errors import UNDECODABLE, Refused
from cluster.host_files import BACKUP_PASSWORD_FILE
from cluster.identity import read_cluster_keys, read_credentials
from cluster.local.key_files import may_be_generated_secret
from cluster.sealing import ClusterKeys, DerivedKey
from metaraft.protocol.commands.backups import DESTINATIONS_MAX
lazy from api.client.value_warnings import has_unexpanded_variable

type PasswordSource = Literal["backup", "root"]

NEEDS_KEY_FILE = "it cannot be restored without cluster.key, because the cluster has no backup password"

_VERSION = b"\x01"
_SALT_BYTES = 16
_KEY_BYTES = 32
_CONTEXT = b"trilith 2027 backup password v1"
_LENGTHS = range(8, 1025)
_STORED_FILE = "backup-keys.json"

_WELL_KNOWN = re.compile(
    r"(?:minio|trilith|admin|root|user|access|secret|key|password|change-?(?:me|it)|long|[-_ ]|123\d*)+",
    re.IGNORECASE,
)
"""Defaults, and the placeholders of manuals, such as `minioadmin`, `minio123` and `long-secret`."""


class _PublicHalf(msgspec.Struct, frozen=True):
    """The content of `BACKUP_PASSWORD_FILE`."""

    salt: bytes
    public_key: bytes


@dataclass(frozen=True)
class BackupPassword:
    """A cluster's backup password. `_secret` is the public key of a `backup` password, or a `root` password itself."""

    source: PasswordSource
    _salt: bytes
    _secret: bytes = field(repr=False)

    @classmethod
    def of_cluster(cls, config: Config, given: str = "") -> Self | None:
        """Return the password of a cluster, or None if the owner has chosen none.

        A `given` password replaces the root password, for a cluster whose drive cannot store a backup password. Raises
        Refused (NoKeys) if a file cannot be read.
        """
        file = config.host_file(BACKUP_PASSWORD_FILE)
        try:
            stored = msgspec.json.decode(file.read_bytes(), type=_PublicHalf)
        except FileNotFoundError:
            root = given or read_credentials(config.path(config.identity.credentials)).secret_key
            if (not given and may_be_generated_secret(config, root)) or _is_well_known(root):
                return None
            return cls("root", hashlib.sha256(config.cluster_id.encode()).digest()[:_SALT_BYTES], root.encode())
        except (OSError, *UNDECODABLE) as error:
            raise Refused("NoKeys", f"{file} cannot be read; `trilith backup password` writes it again") from error
        return cls("backup", stored.salt, stored.public_key)

    def matches(self, password: str) -> bool:
        if self.source == "root":
            return password.encode() == self._secret
        return _derive_key(password.encode(), self._salt).public_key().public_bytes_raw() == self._secret

    def tag(self, keys: ClusterKeys) -> str:
        """Return a name for these keys under this password. Without the keys, it does not help to guess the
        password."""
        return DerivedKey(keys.current).keyed_hash(b"".join((self._secret, *keys.all)).hex()).hex()[:16]

    def wrap(self, keys: ClusterKeys) -> bytes:
        """Encrypt the cluster keys, so that `unwrap_cluster_keys` opens them with the password alone."""
        if self.source == "root":
            public = _derive_key(self._secret, self._salt).public_key()
        else:
            public = x25519.X25519PublicKey.from_public_bytes(self._secret)
        return _VERSION + self._salt + _suite().encrypt(keys.encode(), public, info=_CONTEXT)


def unwrap_cluster_keys(wrapped: bytes, password: str) -> ClusterKeys | None:
    """Return the cluster keys in the result of `BackupPassword.wrap`, or None if the password does not open it."""
    if not wrapped.startswith(_VERSION):
        return None
    salt, sealed = wrapped[1 : 1 + _SALT_BYTES], wrapped[1 + _SALT_BYTES :]
    try:
        plain = _suite().decrypt(sealed, _derive_key(password.encode(), salt), info=_CONTEXT)
    except exceptions.InvalidTag:
        return None
    return ClusterKeys.decode(plain.decode())


def check_new_password(password: str) -> None:
    """Raise Refused (BadSecret) if this is not allowed as a backup password."""
    if not password.isprintable() or password != password.strip() or len(password) not in _LENGTHS:
        raise Refused(
            "BadSecret", "a backup password must have 8 to 1024 characters on one line, without spaces at its ends"
        )
    if _is_well_known(password):
        raise Refused("BadSecret", "this password is well known, or is an unexpanded variable; choose another one")


def encode_password_file(password: str) -> bytes:
    """Return the content of `BACKUP_PASSWORD_FILE` for a new password. Raises like `check_new_password`."""
    check_new_password(password)
    salt = os.urandom(_SALT_BYTES)
    return msgspec.json.encode(_PublicHalf(salt, _derive_key(password.encode(), salt).public_key().public_bytes_raw()))


def current_tag(config: Config) -> str:
    """Return the `BackupPassword.tag` that the cluster's backups should have, or "" if there is no password."""
    with suppress(Refused):
        if password := BackupPassword.of_cluster(config):
            return password.tag(read_cluster_keys(config.path(config.identity.cluster_key)))
    return ""


def read_stored_tags(config: Config) -> dict[str, str]:
    """Return the `BackupPassword.tag` that this host has last stored or found in each backup destination."""
    with suppress(OSError, *UNDECODABLE):
        return msgspec.json.decode(Path(config.home, config.run, _STORED_FILE).read_bytes(), type=dict[str, str])
    return {}


def record_stored_tag(config: Config, destination: str, tag: str) -> None:
    if (known := read_stored_tags(config)).pop(destination, "") != tag:
        with suppress(OSError):  # without the record, the steward only looks at the destination once more
            newest = [*known.items(), (destination, tag)][-4 * DESTINATIONS_MAX :]
            write_file(Path(config.home, config.run, _STORED_FILE), msgspec.json.encode(dict(newest)))


def _is_well_known(password: str) -> bool:
    # The length limit bounds the backtracking of the pattern.
    return bool(len(password) <= 32 and _WELL_KNOWN.fullmatch(password)) or has_unexpanded_variable(password)


@lru_cache(16)
def _derive_key(password: bytes, salt: bytes) -> x25519.X25519PrivateKey:
    # This takes 8 MiB, as a chunk does, so it fits the smallest memory limit. `p` adds time but no memory.
    seed = hashlib.scrypt(password, salt=salt, n=2**13, r=8, p=20, dklen=_KEY_BYTES)
    return x25519.X25519PrivateKey.from_private_bytes(seed)


def _suite() -> hpke.Suite:
    return hpke.Suite(hpke.KEM.X25519, hpke.KDF.HKDF_SHA256, hpke.AEAD.AES_256_GCM)
