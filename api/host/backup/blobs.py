"""Blobs: the checksummed or encrypted pieces of which all files of a destination consist. Pure, but for the salt.

The tag of a blob also covers its subject, such as the name of its file, so that no blob can stand in for another.
"""

import os
import struct
import zlib
from collections.abc import Buffer, Mapping

from blake3 import blake3
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from cluster.errors import Corrupt, Refused
from cluster.sealing import key_id

FORMAT = 1

_FIELDS = struct.Struct(">B?4s16sI")  # format, whether encrypted, id of the cluster key, salt, length of the content
_HEAD_BYTES = _FIELDS.size + 4
_TAG_BYTES = 16
_KEY_CONTEXT = "trilith 2026 backup blob v1"
_NONCE = bytes(12)  # each blob has its own key

OVERHEAD_BYTES = _HEAD_BYTES + _TAG_BYTES


def encode(content: bytes | bytearray, subject: str, cluster_key: bytes | None) -> list[Buffer]:
    """The pieces of a blob. It is encrypted if there is a key."""
    salt = os.urandom(16) if cluster_key else b""
    head = _FIELDS.pack(FORMAT, bool(cluster_key), key_id(cluster_key) if cluster_key else b"", salt, len(content))
    head += zlib.crc32(head).to_bytes(4)
    if cluster_key:
        return [head, _cipher(cluster_key, salt).encrypt(_NONCE, content, head + subject.encode())]
    return [head, content, _checksum(head + subject.encode(), content)]


def length(data: memoryview) -> int:
    """The length of the blob at the start of `data`. Raises Corrupt (BackupDamaged), Refused (BackupFormat)."""
    if zlib.crc32(data[: _FIELDS.size]).to_bytes(4) != data[_FIELDS.size : _HEAD_BYTES]:
        raise damaged("the checksum of a header is wrong")
    version, *_, size = _FIELDS.unpack_from(data)
    if version != FORMAT:
        raise Refused("BackupFormat", f"it has format {version}; this program reads {FORMAT}")
    return int(size) + OVERHEAD_BYTES


def decode(blob: memoryview, subject: str, keys: Mapping[bytes, bytes], *, may_be_plain: bool) -> bytes:
    """The content of a blob. `keys` has cluster keys by their ids. Raises as `length`; Refused (NoClusterKey)."""
    if len(blob) != length(blob):
        raise damaged(f"it has {len(blob)} bytes, not {length(blob)}")
    _, is_encrypted, needed, salt, _ = _FIELDS.unpack_from(blob)
    covered = bytes(blob[:_HEAD_BYTES]) + subject.encode()
    if not is_encrypted:
        if not may_be_plain:
            raise Refused("BackupFormat", "it is not encrypted; if it is the copy of a folder, copy it back to one")
        if _checksum(covered, content := bytes(blob[_HEAD_BYTES:-_TAG_BYTES])) == blob[-_TAG_BYTES:]:
            return content
        raise damaged("its checksum is wrong")
    if needed not in keys:
        raise Refused("NoClusterKey", f"it needs the cluster key {needed.hex()}; give that by --cluster-key-file")
    try:
        return _cipher(keys[needed], salt).decrypt(_NONCE, blob[_HEAD_BYTES:], covered)
    except InvalidTag:
        raise damaged("its checksum is wrong") from None


def damaged(reason: str) -> Corrupt:
    return Corrupt("BackupDamaged", reason)


def _cipher(cluster_key: bytes, salt: bytes) -> AESGCM:
    return AESGCM(blake3(cluster_key + salt, derive_key_context=_KEY_CONTEXT).digest())


def _checksum(covered: bytes, content: Buffer) -> bytes:
    return blake3(covered).update(content).digest(_TAG_BYTES)
