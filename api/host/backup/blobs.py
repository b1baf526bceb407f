"""Encodes and decodes blobs: the checksummed or encrypted units of which all files of a backup consist.

Does no I/O, and is deterministic apart from the random salt. The authentication tag of a blob also covers its subject,
such as the name of its file, so that one blob cannot be substituted for another.

Content in a writable buffer is encrypted and decrypted in place, so that a chunk of 8 MiB is in memory only once.

    header = format number 1 u8 | is encrypted u8 | id of the cluster key (4) | random salt (16) | length u32
           | CRC-32 of these fields
    blob   = header | content | tag (16)

An unencrypted blob has zeros for the key id and the salt, and its tag is the BLAKE3 hash of header, subject and
content. An encrypted blob uses AES-256-GCM, with header and subject as associated data. Its key is the BLAKE3 hash of
the cluster key and the salt, in key derivation mode with `_KEY_CONTEXT`.
"""

import os
import struct
import zlib
from collections.abc import Buffer, Mapping

from blake3 import blake3
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers import Cipher, CipherContext, algorithms, modes

from cluster.errors import Corrupt, Refused
from cluster.sealing import key_id

FORMAT = 1

_FIELDS = struct.Struct(">B?4s16sI")  # format, is encrypted, cluster key id, salt, content length
_HEAD_BYTES = _FIELDS.size + 4
_TAG_BYTES = 16
_KEY_CONTEXT = "trilith 2026 backup blob v1"
_NONCE = bytes(12)  # a fixed nonce is safe, because each blob has its own key
_PIECE_BYTES = 256 * 1024

OVERHEAD_BYTES = _HEAD_BYTES + _TAG_BYTES


def encode(content: bytes | bytearray, subject: str, cluster_key: bytes | None) -> list[Buffer]:
    """Encode `content` as a blob, and return the buffers to write. The blob is encrypted if `cluster_key` is given,
    which overwrites a bytearray."""
    salt = os.urandom(16) if cluster_key else b""
    head = _FIELDS.pack(FORMAT, bool(cluster_key), key_id(cluster_key) if cluster_key else b"", salt, len(content))
    head += zlib.crc32(head).to_bytes(4)
    if cluster_key:
        encryptor = _cipher(cluster_key, salt, None).encryptor()
        encryptor.authenticate_additional_data(head + subject.encode())
        return [head, _transform(encryptor, memoryview(content)), encryptor.tag]
    return [head, content, _checksum(head + subject.encode(), content)]


def blob_length(data: memoryview) -> int:
    """Return the total length of the blob at the start of `data`.

    Raises Corrupt (BackupDamaged) if the header is damaged, and Refused (BackupFormat) if its format is unknown.
    """
    if zlib.crc32(data[: _FIELDS.size]).to_bytes(4) != data[_FIELDS.size : _HEAD_BYTES]:
        raise backup_damaged_error("the checksum of a header is wrong")
    version, *_, size = _FIELDS.unpack_from(data)
    if version != FORMAT:
        raise Refused(
            "BackupFormat", f"it has backup format {version}, but this version of Trilith reads format {FORMAT}"
        )
    return int(size) + OVERHEAD_BYTES


def decode(blob: memoryview, subject: str, keys: Mapping[bytes, bytes], *, may_be_plain: bool) -> memoryview:
    """Verify a blob, decrypt it if necessary, and return its content. `keys` maps key ids to cluster keys.

    The content may be a part of `blob`, which is overwritten if it is writable.

    Raises Corrupt (BackupDamaged) if the blob is damaged. Raises Refused: BackupFormat if its format is unknown or it
    must be encrypted and is not, and NoClusterKey if its key is not in `keys`.
    """
    if len(blob) != blob_length(blob):
        raise backup_damaged_error(f"the data has {len(blob)} bytes instead of the expected {blob_length(blob)}")
    _, is_encrypted, needed, salt, _ = _FIELDS.unpack_from(blob)
    covered = bytes(blob[:_HEAD_BYTES]) + subject.encode()
    content, tag = blob[_HEAD_BYTES:-_TAG_BYTES], bytes(blob[-_TAG_BYTES:])
    if not is_encrypted:
        if not may_be_plain:
            raise Refused(
                "BackupFormat",
                "it is not encrypted, as a backup in a bucket must be; if this backup was copied from a folder, "
                "copy it back to a folder",
            )
        if _checksum(covered, content) == tag:
            return content
        raise backup_damaged_error("its checksum is wrong")
    if needed not in keys:
        raise Refused(
            "NoClusterKey",
            f"it needs the cluster key {needed.hex()}; supply it with --password-file or --cluster-key-file",
        )
    decryptor = _cipher(keys[needed], salt, tag).decryptor()
    decryptor.authenticate_additional_data(covered)
    try:
        return _transform(decryptor, content)
    except InvalidTag:
        raise backup_damaged_error("its checksum is wrong") from None


def backup_damaged_error(reason: str) -> Corrupt:
    return Corrupt("BackupDamaged", reason)


def _cipher(cluster_key: bytes, salt: bytes, tag: bytes | None) -> Cipher[modes.GCM]:
    key = blake3(cluster_key + salt, derive_key_context=_KEY_CONTEXT).digest()
    return Cipher(algorithms.AES(key), modes.GCM(_NONCE, tag))


def _transform(context: CipherContext, source: memoryview) -> memoryview:
    """Encrypt or decrypt `source`, in place if it is writable. Raises InvalidTag if it fails to decrypt."""
    target = memoryview(bytearray(len(source))) if source.readonly else source
    for start in range(0, len(source), _PIECE_BYTES):
        target[start : start + _PIECE_BYTES] = context.update(source[start : start + _PIECE_BYTES])
    context.finalize()
    return target


def _checksum(covered: bytes, content: Buffer) -> bytes:
    return blake3(covered).update(content).digest(_TAG_BYTES)
