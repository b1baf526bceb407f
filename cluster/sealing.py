"""Encrypts users' secrets at rest: AES-256-GCM with the cluster key (NIST SP 800-38D) and a random 96-bit nonce.

SigV4 needs the secret itself, so a hash is not enough. A secret can be decrypted only with the cluster key that
encrypted it, and only for its own access key, which is the associated data. Swapped rows therefore do not decrypt. The
format is

    version (1 byte) | id of the cluster key (4) | nonce (12) | ciphertext and tag (16)

The id distinguishes a secret of another cluster key from a corrupt secret. It is a hash of the key and does not reveal
the key. No repr and no error shows a secret or a key.

During a rotation of the cluster key there are several keys (`ClusterKeys`). One key encrypts, and all keys decrypt.
"""

import contextlib
import hmac
import os
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from functools import cached_property

from blake3 import blake3
lazy from cryptography import exceptions
lazy from cryptography.hazmat.primitives.ciphers import aead

from cluster.errors import Corrupt

CLUSTER_KEY_BYTES = 32
VERSION = b"\x01"
NONCE_BYTES = 12
_ID_BYTES = 4
_TAG_BYTES = 16
_NONCE_AT = len(VERSION) + _ID_BYTES
_TEXT_AT = _NONCE_AT + NONCE_BYTES
_ID_CONTEXT = "trilith 2026 cluster key id v1"
_MARK_CONTEXT = "trilith 2026 secret mark v1"


@dataclass(frozen=True, slots=True)
class PreviousKey:
    """A cluster key that stopped encrypting at the time `since`, but still decrypts."""

    key: bytes = field(repr=False)
    since: datetime


@dataclass(frozen=True, slots=True)
class ClusterKeys:
    """The content of `cluster.key`, which has one hexadecimal key per line:

    * `KEY` is the current key, which encrypts.
    * `KEY next` replaces the current key once all API processes have loaded it.
    * `KEY former 2026-12-20T16:40:00+00:00` stopped encrypting at that time, and only decrypts.
    """

    current: bytes = field(repr=False)
    next: bytes | None = field(default=None, repr=False)
    previous: tuple[PreviousKey, ...] = ()

    @property
    def all(self) -> tuple[bytes, ...]:
        """All keys, starting with the current key."""
        return (
            self.current,
            *(() if self.next is None else (self.next,)),
            *(previous.key for previous in self.previous),
        )

    def with_next_key_activated(self, now: datetime) -> ClusterKeys:
        """Return the keys after the next key has replaced the current key."""
        assert self.next is not None, "there must be a next key to switch to"
        return ClusterKeys(self.next, None, (PreviousKey(self.current, now), *self.previous))

    def encode(self) -> bytes:
        """Return the keys in the format of `cluster.key`."""
        lines = [self.current.hex()]
        if self.next is not None:
            lines.append(f"{self.next.hex()} next")
        lines += [
            f"{previous.key.hex()} former {previous.since.isoformat(timespec='seconds')}" for previous in self.previous
        ]
        return "".join(f"{line}\n" for line in lines).encode()

    @classmethod
    def decode(cls, text: str) -> ClusterKeys:
        """Parse the content of `cluster.key`. Raises ValueError if it is invalid; the message never includes a key."""
        with contextlib.suppress(ValueError):
            return cls(_parse_key(text))  # a file with a single key may have white space within the key
        first, *others = text.splitlines()
        found = cls(_parse_key(first))
        for line in others:
            match line.split():
                case []:
                    pass
                case [key, "next"] if found.next is None:
                    found = replace(found, next=_parse_key(key))
                case [key, "former", since]:
                    previous = PreviousKey(_parse_key(key), datetime.fromisoformat(since).astimezone(UTC))
                    found = replace(found, previous=(*found.previous, previous))
                case _:
                    raise ValueError("each additional line of cluster.key must be a key marked `next` or `former`")
        return found


def _parse_key(text: str) -> bytes:
    try:
        key = bytes.fromhex(text)
    except ValueError:
        key = b""
    if len(key) != CLUSTER_KEY_BYTES:
        raise ValueError(f"a cluster key must have {2 * CLUSTER_KEY_BYTES} hex digits")
    return key


def sealing_key_id(sealed: bytes) -> bytes:
    """Return the `key_id` of the cluster key that encrypted a secret."""
    return sealed[len(VERSION) : _NONCE_AT]


def key_id(key: bytes) -> bytes:
    """Return a short hash that identifies a cluster key."""
    return blake3(key, derive_key_context=_ID_CONTEXT).digest(_ID_BYTES)


class DerivedKey:
    """The values derived from one cluster key: its cipher, the header of its ciphertexts, and a key for hashing."""

    def __init__(self, key: bytes) -> None:
        self._key = key
        self.head = VERSION + key_id(key)
        self.mark_key = blake3(key, derive_key_context=_MARK_CONTEXT).digest(32)

    @cached_property
    def cipher(self) -> aead.AESGCM:
        """The AES-GCM cipher. Created on first use, so that a cluster without secrets does not load the library."""
        return aead.AESGCM(self._key)

    def keyed_hash(self, secret: str) -> bytes:
        return blake3(secret.encode(), key=self.mark_key).digest(16)


class Sealer:
    """Encrypts secrets with the first of its cluster keys, and decrypts with all of them."""

    def __init__(self, *keys: bytes) -> None:
        self.replace_cluster_keys(*keys)

    def replace_cluster_keys(self, *keys: bytes) -> None:
        """Replace the cluster keys. The first key encrypts from now on."""
        self._derived = [DerivedKey(key) for key in keys]

    @property
    def _keys(self) -> list[DerivedKey]:
        return self._derived

    def seal(self, secret: str, access_key: str) -> bytes:
        """Encrypt the secret of an access key. The result differs with each call, because the nonce is random."""
        key, nonce = self._keys[0], os.urandom(NONCE_BYTES)
        return key.head + nonce + key.cipher.encrypt(nonce, secret.encode(), access_key.encode())

    def unseal(self, sealed: bytes, access_key: str) -> str:
        """Decrypt the secret of an access key.

        Raises Corrupt (WrongClusterKey) if none of the keys encrypted it, and Corrupt (BadSeal) if it is damaged.
        """
        if len(sealed) < _TEXT_AT + _TAG_BYTES or not sealed.startswith(VERSION):
            raise _bad_seal_error(access_key, "has an unknown format")
        key = next((key for key in self._keys if sealed.startswith(key.head)), None)
        if key is None:
            raise wrong_cluster_key_error(f"the secret of access key {access_key[:128]!r}")
        try:
            secret = key.cipher.decrypt(sealed[_NONCE_AT:_TEXT_AT], sealed[_TEXT_AT:], access_key.encode())
        except exceptions.InvalidTag:
            raise _bad_seal_error(access_key, "is corrupt, or belongs to another access key") from None
        return secret.decode()

    def is_encrypted_with_current_key(self, sealed: bytes) -> bool:
        """Return whether a secret was encrypted with the current cluster key."""
        return sealed.startswith(self._keys[0].head)

    def keyed_hash(self, secret: str) -> bytes:
        """Return a keyed hash for comparing secrets. Without the cluster key, the hash does not help to guess the
        secret."""
        return self._keys[0].keyed_hash(secret)

    def matches_keyed_hash(self, secret: str, mark: bytes) -> bool:
        """Return whether `mark` is the keyed hash of the secret under any of the cluster keys."""
        return any(hmac.compare_digest(key.keyed_hash(secret), mark) for key in self._keys)


def wrong_cluster_key_error(what: str) -> Corrupt:
    """Return the error for an intact secret whose cluster key this host lacks. Clients get status 503."""
    remedy = "copy the right cluster.key to this host, from another host or from your own copy"
    return Corrupt("WrongClusterKey", f"{what} was encrypted with another cluster key than this host has; {remedy}")


def _bad_seal_error(access_key: str, why: str) -> Corrupt:
    return Corrupt("BadSeal", f"the secret of access key {access_key[:128]!r} cannot be used: it {why}")
