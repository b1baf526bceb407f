"""A stored version as a client sees it: its size, ETag, headers and content."""

import hashlib
import re
from base64 import b64decode, b64encode
from collections.abc import Iterator
from urllib.parse import parse_qsl

from api.migration.importing.metadata import OF_MINIO
from api.migration.minio.drives.encryption import (
    PACKAGE_BYTES,
    PACKAGE_OVERHEAD,
    SSE,
    MasterKey,
    decrypt,
    derive,
    unseal,
)
from api.migration.minio.drives.frames import Cursor, frames
from api.migration.minio.drives.shards import Check, stored_bytes
from api.migration.minio.drives.stored import Part, StoredVersion
from api.protocols.s3.minio import s2
from cluster.errors import Corrupt

_ENCRYPTION = "x-amz-server-side-encryption"
_OF_ENCRYPTION = {
    SSE + name
    for name in ("iv", "seal-algorithm", "s3-sealed-key", "kms-sealed-key", "s3-kms-key-id", "s3-kms-sealed-key")
}
_OF_TIERS = ("transition-status", "transition-tier", "transitioned-object", "transitioned-versionid")
_KNOWN = {
    *_OF_ENCRYPTION,
    *_OF_TIERS,
    f"{SSE}context",
    "encrypted-multipart",
    "compression",
    "actual-size",
    "crc",
    "purgestatus",
}
_COMPRESSIONS = (b"klauspost/compress/s2", b"golang/snappy/LZ77")

_CHECKSUMS = {2: ("sha256", 32), 4: ("sha1", 20), 8: ("crc32", 4), 16: ("crc32c", 4), 256: ("crc64nvme", 8)}
_IN_TRAILER, _OF_UPLOAD, _WITH_PARTS, _FULL_OBJECT = 1, 64, 128, 512
"""The bits in the type of a checksum."""

_SEALED = 0x20
"""The first byte of a sealed checksum."""

_SHOWN = (
    *("content-type", "content-language", "content-encoding", "content-disposition", "cache-control", "expires"),
    *("x-amz-meta-", "x-amz-object-lock-", "x-amz-storage-class", "x-amz-website-redirect-location", OF_MINIO),
)
_HIDDEN = (
    *("etag", "md5sum", "x-amz-tagging", "x-amz-restore", "x-amz-server-side-encryption", "x-amz-checksum-"),
    *("x-minio-multipart-checksum", "x-minio-replication-"),
)
"""The beginnings of the stored headers that arrive in another way, or only describe MinIO's own work."""
_NAME, _ETAG = re.compile(r"[\w!#$%&'*+.^`|~-]+", re.ASCII), re.compile(r"[\w.-]{0,128}", re.ASCII)
_MD5 = re.compile(r"[0-9a-f]{32}(?:-([0-9]{1,5}))?")
_LINE_ENDS = str.maketrans("\r\n\0", "   ")
_OBJECT_BYTES_MAX = 50 * 2**40


class Object:
    """A version that is no delete marker. `etag` is empty for a plain file that MinIO has not written itself."""

    def __init__(self, bucket: str, key: str, stored: StoredVersion, master: MasterKey) -> None:
        """Raises Corrupt (Unreadable), with the reason why the version cannot be carried over."""
        self.stored, internal = stored, stored.internal
        self.is_compressed = "compression" in internal
        self.is_encrypted = not _OF_ENCRYPTION.isdisjoint(internal)
        try:
            self._key = master.object_key(bucket, key, internal) if self.is_encrypted else b""
            self.key_name = master.name if f"{SSE}kms-sealed-key" in internal else ""
            self.part_sizes = [*map(self._size_of, stored.parts)]
            self.size = sum(self.part_sizes)
            if min(self.part_sizes) < 0 or self.size > _OBJECT_BYTES_MAX:
                raise ValueError("its size is unknown")
            self.etag = self._etag()
            self.checksum = self._checksum()
        except ValueError as error:
            raise Corrupt("Unreadable", str(error)[:1500]) from None

    @property
    def verifies_itself(self) -> bool:
        """Whether each piece of the content has a tag of the cipher or a checksum of the compression."""
        return self.is_encrypted or self.is_compressed

    @property
    def has_parts(self) -> bool:
        """Whether the places of the parts are known."""
        return self.stored.parts[0].number > 0

    @property
    def has_md5(self) -> bool:
        """Whether the ETag looks like the MD5 of the content, or of its parts."""
        found = None if self.is_encrypted else _MD5.fullmatch(self.etag)
        return found is not None and (not found[1] or (self.has_parts and int(found[1]) == len(self.part_sizes)))

    @property
    def tags(self) -> dict[str, str]:
        if not (text := self.stored.metadata.get("x-amz-tagging")):
            return {}
        return dict(parse_qsl(text.encode("latin-1").decode(errors="replace"), keep_blank_values=True))

    @property
    def headers_left_out(self) -> list[str]:
        """The names of the stored headers that a copy lacks: MinIO's own user metadata, and unknown headers."""
        names = self.stored.metadata
        return [name for name in names if name.startswith(OF_MINIO) or not name.startswith(_SHOWN + _HIDDEN)]

    def headers(self) -> dict[str, str]:
        """The headers about content, user metadata, lock and encryption."""
        headers = {
            name: value.translate(_LINE_ENDS)
            for name, value in self.stored.metadata.items()
            if name.startswith(_SHOWN) and _NAME.fullmatch(name) and (value or name.startswith("x-amz-meta-"))
        }
        if self.is_encrypted:
            headers[_ENCRYPTION] = "aws:kms" if self.key_name else "AES256"
        if self.key_name:
            headers[f"{_ENCRYPTION}-aws-kms-key-id"] = f"arn:aws:kms:{self.key_name}"
            if context := self.stored.internal.get(f"{SSE}context"):
                headers[f"{_ENCRYPTION}-context"] = b64encode(b64decode(context)).decode()
        return headers

    def content(self, check: Check = Check.NONE) -> Iterator[bytes]:
        """The content of all parts. Raises Corrupt (Unreadable) if a part is damaged."""
        for index in range(len(self.part_sizes)):
            yield from self.part(index, check)

    def md5(self) -> str:
        """Read the content, and return its MD5. Raises Corrupt (Unreadable) if a part is damaged."""
        found = hashlib.md5(usedforsecurity=False)
        for piece in self.content():
            found.update(piece)
        return found.hexdigest()

    def part(self, index: int, check: Check = Check.NONE) -> Iterator[bytes]:
        """The content of a part. Raises Corrupt (Unreadable), before the last piece.

        Encryption and compression verify each piece, so after a mismatch the part continues from other shards. The
        caller verifies all other content by the ETag, unless `check` is `HASHES`.
        """
        position = 0
        while True:
            try:
                for piece in Cursor(self._sized(index, check)).read(position, self.part_sizes[index] + 1):
                    position += len(piece)
                    yield piece
                return
            except (ValueError, IndexError) as error:
                if check == Check.HASHES or not self.has_spare_shards:
                    raise Corrupt("Unreadable", f"part {index + 1} is damaged: {error}") from None
                check = Check(check + 1)

    @property
    def has_spare_shards(self) -> bool:
        """Whether other shards can replace a damaged one."""
        return self.stored.coding is not None and len(self.stored.shards) > self.stored.coding.data

    def _sized(self, index: int, check: Check) -> Iterator[bytes]:
        """The pieces of a part. The last one comes only after the stream has ended at the right size."""
        pieces, left = filter(None, self._decoded(index, check)), self.part_sizes[index]
        for piece in pieces:
            left -= len(piece)
            if left < 0 or (not left and any(pieces)):
                raise ValueError("it is longer than its stated size")
            yield piece
        if left:
            raise ValueError("it is shorter than its stated size")

    def _decoded(self, index: int, check: Check) -> Iterator[bytes]:
        pieces = stored_bytes(self.stored, index, check)
        if self.is_encrypted:
            number = self.stored.parts[index].number.to_bytes(4, "little")
            is_upload = "encrypted-multipart" in self.stored.internal
            pieces = decrypt(derive(self._key, number) if is_upload else self._key, pieces)
        return _decompressed(pieces) if self.is_compressed else pieces

    def _size_of(self, part: Part) -> int:
        if self.is_compressed:
            stated = int(self.stored.internal.get("actual-size", -1))
            return stated if len(self.stored.parts) == 1 and stated >= 0 else part.size
        packages = -(-part.stored_bytes // (PACKAGE_BYTES + PACKAGE_OVERHEAD)) if self.is_encrypted else 0
        return part.stored_bytes - packages * PACKAGE_OVERHEAD

    def _etag(self) -> str:
        etag = self.stored.metadata.get("md5sum") or self.stored.metadata.get("etag", "")
        if not _ETAG.fullmatch(etag):
            raise ValueError(f"it has the ETag {etag[:140]!r}")
        if self.is_encrypted and len(etag) == 96:
            return etag[-32:] if self.key_name else unseal(self._key, b"SSE-etag", bytes.fromhex(etag)).hex()
        return etag

    def _checksum(self) -> dict[str, str]:
        """The headers of the checksum that the client has sent. MinIO's CopyObject keeps the stored checksum although
        the encryption changes. Such a checksum cannot be read, and MinIO shows none either."""
        raw = self.stored.internal.get("crc", b"")
        try:
            kind, rest = _varint(unseal(self._key, b"object-checksum", raw) if raw and self.is_encrypted else raw)
        except ValueError:
            return {}
        if kind == _SEALED:
            return {}
        if (known := _CHECKSUMS.get(kind & ~(_IN_TRAILER | _OF_UPLOAD | _WITH_PARTS | _FULL_OBJECT))) is None:
            raise ValueError(f"its checksum has the unknown type {kind}")
        name, size = known
        if len(rest) < size:  # the value of a trailer may be missing
            return {}
        is_composite = kind & _OF_UPLOAD and not kind & _FULL_OBJECT and name != "crc64nvme"
        value = b64encode(rest[:size]).decode() + (f"-{_varint(rest[size:])[0]}" if is_composite else "")
        return {f"x-amz-checksum-{name}": value, "x-amz-checksum-type": "COMPOSITE" if is_composite else "FULL_OBJECT"}


def unsupported(internal: dict[str, bytes]) -> str | None:
    """Why a version with these internal entries cannot be read, or None."""
    if f"{SSE}sealed-key" in internal:
        return "it is encrypted with a key that only its client has (SSE-C)"
    if internal.get("transition-status") == b"complete":
        return f"its content is in the remote tier {internal.get('transition-tier', b'')[:80].decode('latin-1')!r}"
    if unknown := internal.keys() - _KNOWN:
        return f"it has the unknown entry {'x-minio-internal-' + min(unknown)[:80]!r}"
    if (compression := internal.get("compression")) not in (None, *_COMPRESSIONS):
        return f"it has the unknown compression {compression!r:.80}"
    return None


def _decompressed(pieces: Iterator[bytes]) -> Iterator[bytes]:
    """Decompress a stream. Frames with padding or an index come only at its end. So if content follows such a frame,
    that frame is a block whose kind is damaged."""
    has_ended = False
    for frame in frames(pieces, lambda head: 4 + int.from_bytes(head[1:], "little")):
        if has_ended and frame[0] < 0x80:
            raise ValueError("a compressed block has an unknown kind")
        has_ended |= frame[0] >= 0x80 and frame not in s2.MAGIC
        yield from s2.decompress(memoryview(frame))


def _varint(data: bytes) -> tuple[int, bytes]:
    """A number with seven bits in each byte, and the bytes after it."""
    number = 0
    for place, byte in enumerate(data[:4]):
        number |= (byte & 0x7F) << 7 * place
        if byte < 0x80:
            return number, data[place + 1 :]
    raise ValueError("its checksum is cut off")
