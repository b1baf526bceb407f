"""Decrypts data that MinIO has encrypted with the key in MINIO_KMS_SECRET_KEY. Does no I/O.

That master key encrypts a data key, which encrypts an object's key, which encrypts the content in the format DARE 2.0.
All functions raise ValueError if decryption fails. The message never contains a secret.

DARE 2.0 has packages of up to 64 KiB, encrypted with AES-GCM or ChaCha20-Poly1305. Each value has its own key:

* data key: HMAC-SHA256 or HChaCha20 of `MINIO_KMS_SECRET_KEY` and an IV; the object's path is the associated data
* object key: HMAC with the data key over an IV, the mode and the path
* content: the object key; for a multipart upload, HMAC with the object key over the part number
* ETag: HMAC with the object key over `SSE-etag`
* checksum: HMAC with the object key over `object-checksum`
* users and configuration: a data key; in releases until 2021, the root user's `USER:PASSWORD`
"""

import hmac
import json
import struct
from base64 import b64decode
from collections.abc import Iterable, Iterator, Mapping

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms
from cryptography.hazmat.primitives.ciphers.aead import AESGCM, ChaCha20Poly1305

from api.migration.minio.drives.frames import split_into_frames
from api.operator.minio.admin.encryption import encrypt_or_decrypt_pieces
from cluster.errors import UNDECODABLE

PACKAGE_BYTES, PACKAGE_OVERHEAD = 65536, 32

SSE_ENTRY_PREFIX = "server-side-encryption-"
"""The name prefix of MinIO's internal metadata entries about encryption."""

_SEAL_ALGORITHM = b"DAREv2-HMAC-SHA256"
_AES = "AES-256-GCM"
_ESCAPES = {code: f"\\u{code:04x}" for code in (*range(32), *b"<>&", 0x2028, 0x2029)}
_ESCAPES |= {ord(character): json.dumps(character)[1:-1] for character in '"\\\n\r\t'}
"""The character escapes of MinIO's JSON encoder. They must match exactly, because that JSON is the associated data of
an encrypted key."""


class _SealedKey(msgspec.Struct):
    aead: str
    iv: bytes
    nonce: bytes
    sealed: bytes = msgspec.field(name="bytes")


class _EncryptedFileHeader(msgspec.Struct):
    keyid: str
    kmskey: bytes
    algorithm: str
    nonce: bytes


class MasterKey:
    """MinIO's master key, parsed from MINIO_KMS_SECRET_KEY. The variable may be empty."""

    def __init__(self, text: str) -> None:
        self.name, _, encoded = text.partition(":")
        self._key = b64decode(encoded)
        if text and len(self._key) != 32:
            raise ValueError("the master key is not 32 bytes long")

    def decrypt_object_key(self, bucket: str, key: str, internal: Mapping[str, bytes]) -> bytes:
        """Decrypt and return the encryption key of an object, given MinIO's internal metadata entries for the
        object."""

        def entry(name: str) -> bytes:
            return b64decode(internal.get(SSE_ENTRY_PREFIX + name, b""))

        if (algorithm := internal.get(f"{SSE_ENTRY_PREFIX}seal-algorithm", b"")) != _SEAL_ALGORITHM:
            raise ValueError(f"the object's encryption key is sealed with the unknown algorithm {algorithm[:40]!r}")
        path = f"{bucket}/{key}".rstrip("/")
        context = {bucket: path} | _decode_json(entry("context") or b"{}", dict[str, str])
        name = internal.get(f"{SSE_ENTRY_PREFIX}s3-kms-key-id", b"").decode()
        data_key = self._decrypt_data_key(name, entry("s3-kms-sealed-key"), context)
        mode = b"SSE-KMS" if (sealed := entry("kms-sealed-key")) else b"SSE-S3"
        return unseal(data_key, entry("iv") + mode + _SEAL_ALGORITHM + path.encode(), sealed or entry("s3-sealed-key"))

    def decrypt_file(self, bucket: str, key: str, raw: bytes) -> bytes:
        """Decrypt one of MinIO's own configuration files, and return its content."""
        end = 5 + int.from_bytes(raw[1:5], "little")
        head = _decode_json(raw[5:end], _EncryptedFileHeader)
        data_key = self._decrypt_data_key(head.keyid, head.kmskey, {bucket: f"{bucket}/{key}"})
        aead = AESGCM(data_key) if _is_aes(head.algorithm) else ChaCha20Poly1305(data_key)
        try:
            return encrypt_or_decrypt_pieces(aead, head.nonce, raw[end:], encrypts=False)
        except InvalidTag:
            raise ValueError("the file's encrypted content is damaged") from None

    def _decrypt_data_key(self, name: str, raw: bytes, context: Mapping[str, str]) -> bytes:
        lack = f"it is encrypted with the key {name[:80]!r}, and MINIO_KMS_SECRET_KEY "
        if not self._key:
            raise ValueError(lack + "is not set")
        is_json = raw.startswith(b'{"aead"')
        found = _decode_json(raw, _SealedKey) if is_json else _SealedKey(_AES, raw[-28:-12], raw[-12:], raw[:-28])
        is_aes = _is_aes(found.aead)
        aead = (
            AESGCM(derive_subkey(self._key, found.iv)) if is_aes else ChaCha20Poly1305(_hchacha20(self._key, found.iv))
        )
        associated = ",".join(
            f"{_quote_json_string(name)}:{_quote_json_string(value)}" for name, value in sorted(context.items())
        )
        try:
            return aead.decrypt(found.nonce, found.sealed, f"{{{associated}}}".encode())
        except InvalidTag:
            raise ValueError(lack + "contains a different key") from None


def derive_subkey(key: bytes, purpose: bytes) -> bytes:
    """Derive a subkey for the given purpose, with HMAC-SHA256."""
    return hmac.digest(key, purpose, "sha256")


def unseal(key: bytes, purpose: bytes, sealed: bytes) -> bytes:
    """Decrypt a small value with the subkey that is derived from `key` for `purpose`."""
    if not sealed:
        raise ValueError("a sealed (encrypted) object key, ETag or checksum is missing from MinIO's metadata")
    return b"".join(decrypt(derive_subkey(key, purpose), [sealed]))


def decrypt(key: bytes, pieces: Iterable[bytes]) -> Iterator[bytes]:
    """Decrypt a DARE 2.0 stream, and yield its content package by package. Each package is authenticated before it is
    yielded."""
    ciphers: dict[bytes, AESGCM | ChaCha20Poly1305] = {b"\x20\0": AESGCM(key), b"\x20\1": ChaCha20Poly1305(key)}
    packages = split_into_frames(pieces, lambda head: int.from_bytes(head[2:], "little") + 1 + PACKAGE_OVERHEAD)
    is_last = True
    for number, package in enumerate(packages):
        if (aead := ciphers.get(package[:2])) is None:
            raise ValueError(f"a package of the encrypted data has the unknown format {package[:2].hex()}")
        nonce = package[4:12] + (int.from_bytes(package[12:16], "little") ^ number).to_bytes(4, "little")
        is_last = bool(package[4] & 0x80)
        try:
            yield aead.decrypt(nonce, package[16:], package[:4])
        except InvalidTag:
            raise ValueError(
                "a package of the encrypted data failed authentication, so it is damaged or the key is wrong"
            ) from None
    if not is_last:
        raise ValueError("the encrypted data is truncated: its last package is missing")


def _is_aes(algorithm: str) -> bool:
    if algorithm not in (_AES, f"{_AES}-HMAC-SHA-256", "ChaCha20Poly1305", "ChaCha20-Poly1305"):
        raise ValueError(f"the data is encrypted with the unknown cipher {algorithm[:40]!r}")
    return algorithm.startswith(_AES)


def _hchacha20(key: bytes, iv: bytes) -> bytes:
    """Compute HChaCha20, which is the first and last row of a ChaCha20 block before the initial state is added."""
    block = Cipher(algorithms.ChaCha20(key, iv), None).encryptor().update(bytes(64))
    sums, initial = struct.unpack("<8I", block[:16] + block[48:]), struct.unpack("<8I", b"expand 32-byte k" + iv)
    return struct.pack("<8I", *((total - added) % 2**32 for total, added in zip(sums, initial, strict=True)))


def _quote_json_string(text: str) -> str:
    return f'"{text.translate(_ESCAPES)}"'


def _decode_json[T](raw: bytes, shape: type[T]) -> T:
    try:
        return msgspec.json.decode(raw, type=shape)
    except UNDECODABLE:
        raise ValueError("the encryption metadata is damaged") from None
