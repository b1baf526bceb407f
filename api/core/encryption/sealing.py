"""Authenticated encryption of keys and digests, and the encoding of its inputs (docs/internals/encryption-format.md).

Every seal has its own AES-256-GCM key, which HKDF derives from a random salt. So no pair of key and nonce repeats,
however much one key seals. A seal also commits to its key, which tells a wrong key from a damaged seal.
"""

import hmac
import os
from collections.abc import Mapping
from typing import TYPE_CHECKING

from cluster import import_lazily
from cluster.errors import Corrupt
from metaraft.protocol.encryption import MODE_NAMES, EncryptionMode

if TYPE_CHECKING:
    from cryptography import exceptions
    from cryptography.hazmat.primitives import hashes
    from cryptography.hazmat.primitives.ciphers import aead
    from cryptography.hazmat.primitives.kdf import hkdf
else:  # many clusters encrypt nothing
    exceptions = import_lazily("cryptography.exceptions")
    hashes = import_lazily("cryptography.hazmat.primitives.hashes")
    aead = import_lazily("cryptography.hazmat.primitives.ciphers.aead")
    hkdf = import_lazily("cryptography.hazmat.primitives.kdf.hkdf")

KEY_BYTES = 32

_FORMAT = b"\x01"
_NONCE = bytes(12)
_SEAL_BYTES_MIN = 81


def seal(key: bytes, purpose: str, plain: bytes, associated: bytes) -> bytes:
    """Encrypt `plain`, and authenticate it together with `associated`. The result differs at each call."""
    salt = os.urandom(KEY_BYTES)
    derived = _kdf(key, salt, purpose, 2 * KEY_BYTES)
    return _FORMAT + salt + derived[KEY_BYTES:] + aead.AESGCM(derived[:KEY_BYTES]).encrypt(_NONCE, plain, associated)


def unseal(key: bytes, purpose: str, sealed: bytes, associated: bytes) -> bytes:
    """The inverse of `seal`. Raises Corrupt: WrongKey if another key made the seal, else BadSeal."""
    if len(sealed) < _SEAL_BYTES_MIN or not sealed.startswith(_FORMAT):
        raise bad_seal(f"the seal of the {purpose} is missing or has an unknown format")
    derived = _kdf(key, sealed[1:33], purpose, 2 * KEY_BYTES)
    if not hmac.compare_digest(derived[KEY_BYTES:], sealed[33:65]):
        raise Corrupt("WrongKey", f"the {purpose} of an encrypted object was sealed with another key")
    try:
        return aead.AESGCM(derived[:KEY_BYTES]).decrypt(_NONCE, sealed[65:], associated)
    except exceptions.InvalidTag:
        raise bad_seal(f"the seal of the {purpose} does not match") from None


def derive(key: bytes, purpose: str) -> bytes:
    """A key for one purpose, which reveals nothing about `key`."""
    return _kdf(key, bytes(KEY_BYTES), purpose, KEY_BYTES)


def binding(mode: EncryptionMode, key_id: str, context: Mapping[str, str]) -> bytes:
    """The associated data of a wrapped object key."""
    entries = pairs({name: value.encode() for name, value in context.items()}) if context else b""
    return _MODE_FIELDS[mode] + _field(key_id.encode()) + len(context).to_bytes(4) + entries


def pairs(entries: Mapping[str, bytes]) -> bytes:
    """A map as bytes, which are equal for equal maps."""
    # UTF-8 keeps the order of code points, so the names are sorted by their bytes.
    return b"".join([_field(name.encode()) + _field(entries[name]) for name in sorted(entries)])


def parse_pairs(data: bytes) -> dict[str, bytes]:
    """The inverse of `pairs`, for bytes from an opened seal."""
    fields, at = [], 0
    while at < len(data):
        start = at + 4
        at = start + int.from_bytes(data[at:start])
        fields.append(data[start:at])
    return {name.decode(): value for name, value in zip(fields[::2], fields[1::2], strict=True)}


def bad_seal(why: str) -> Corrupt:
    """The error for metadata of an encrypted object that is not as it was written."""
    return Corrupt("BadSeal", f"the metadata of an encrypted object was changed: {why}")


def _field(value: bytes) -> bytes:
    return len(value).to_bytes(4) + value


_MODE_FIELDS = {mode: _field(name.encode()) for mode, name in MODE_NAMES.items()}


def _kdf(key: bytes, salt: bytes, purpose: str, size: int) -> bytes:
    return hkdf.HKDF(hashes.SHA256(), size, salt, b"trilith 1 " + purpose.encode()).derive(key)
