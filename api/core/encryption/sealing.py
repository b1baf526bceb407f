"""Encrypts keys and digests with authenticated encryption, and encodes the inputs for that encryption
(docs/internals/formats.md). The encrypted result is called a seal.

Every seal has its own AES-256-GCM key, which HKDF derives from a random salt. So no pair of key and nonce repeats,
however many seals one key makes. A seal also contains a commitment to its key, so a wrong key can be distinguished from
a corrupt seal.
"""

import hmac
import os
from collections.abc import Mapping

lazy from cryptography import exceptions
lazy from cryptography.hazmat.primitives import hashes
lazy from cryptography.hazmat.primitives.ciphers import aead
lazy from cryptography.hazmat.primitives.kdf import hkdf

from cluster.errors import Corrupt
from metaraft.protocol.encryption import MODE_NAMES, EncryptionMode

KEY_BYTES = 32

_FORMAT = b"\x01"
_NONCE = bytes(12)
_SEAL_BYTES_MIN = 81


def seal(key: bytes, purpose: str, plain: bytes, associated: bytes) -> bytes:
    """Encrypt `plain`, and authenticate it together with `associated`. Each call returns a different result, even for
    the same input."""
    salt = os.urandom(KEY_BYTES)
    derived = _kdf(key, salt, purpose, 2 * KEY_BYTES)
    return _FORMAT + salt + derived[KEY_BYTES:] + aead.AESGCM(derived[:KEY_BYTES]).encrypt(_NONCE, plain, associated)


def unseal(key: bytes, purpose: str, sealed: bytes, associated: bytes) -> bytes:
    """Verify and decrypt a seal, which is the authenticated ciphertext that `seal` returns.

    Raises Corrupt (WrongKey) if the seal was made with another key, and Corrupt (BadSeal) if the seal or `associated`
    was modified.
    """
    if len(sealed) < _SEAL_BYTES_MIN or not sealed.startswith(_FORMAT):
        raise bad_seal_error(f"the encrypted value of the {purpose} is missing or has an unknown format")
    derived = _kdf(key, sealed[1:33], purpose, 2 * KEY_BYTES)
    if not hmac.compare_digest(derived[KEY_BYTES:], sealed[33:65]):
        raise Corrupt(
            "WrongKey",
            f"the {purpose} of an encrypted object cannot be decrypted, because a different key was used to encrypt it",
        )
    try:
        return aead.AESGCM(derived[:KEY_BYTES]).decrypt(_NONCE, sealed[65:], associated)
    except exceptions.InvalidTag:
        raise bad_seal_error(f"the encrypted value of the {purpose} fails its integrity check") from None


def derive_subkey(key: bytes, purpose: str) -> bytes:
    """Derive a subkey for one purpose. The subkey reveals nothing about `key`."""
    return _kdf(key, bytes(KEY_BYTES), purpose, KEY_BYTES)


def wrapped_key_associated_data(mode: EncryptionMode, key_id: str, context: Mapping[str, str]) -> bytes:
    """Return the associated data that binds a wrapped object key to its encryption mode, key id and context."""
    entries = encode_name_value_pairs({name: value.encode() for name, value in context.items()}) if context else b""
    return _MODE_FIELDS[mode] + _length_prefixed(key_id.encode()) + len(context).to_bytes(4) + entries


def encode_name_value_pairs(entries: Mapping[str, bytes]) -> bytes:
    """Serialize a mapping canonically, so that equal mappings produce equal bytes."""
    # UTF-8 preserves the order of code points, so this also sorts the names by their bytes.
    return b"".join([_length_prefixed(name.encode()) + _length_prefixed(entries[name]) for name in sorted(entries)])


def parse_name_value_pairs(data: bytes) -> dict[str, bytes]:
    """Parse the output of `encode_name_value_pairs` into a dictionary. The input must be trusted, such as data that was
    decrypted and authenticated."""
    fields, at = [], 0
    while at < len(data):
        start = at + 4
        at = start + int.from_bytes(data[at:start])
        fields.append(data[start:at])
    return {name.decode(): value for name, value in zip(fields[::2], fields[1::2], strict=True)}


def bad_seal_error(why: str) -> Corrupt:
    """Return the error for an encrypted object whose metadata was modified after it was written."""
    return Corrupt("BadSeal", f"the metadata of an encrypted object was changed: {why}")


def _length_prefixed(value: bytes) -> bytes:
    return len(value).to_bytes(4) + value


_MODE_FIELDS = {mode: _length_prefixed(name.encode()) for mode, name in MODE_NAMES.items()}


def _kdf(key: bytes, salt: bytes, purpose: str, size: int) -> bytes:
    return hkdf.HKDF(hashes.SHA256(), size, salt, b"trilith 1 " + purpose.encode()).derive(key)
