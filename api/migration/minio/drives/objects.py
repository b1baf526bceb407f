"""Presents a version on MinIO's drives as a client would see it, with its size, ETag, headers and content."""

import hashlib
import re
from base64 import b64decode, b64encode
from collections.abc import Iterator
from urllib.parse import parse_qsl

from api.migration.importing.metadata import MINIO_METADATA_PREFIX
from api.migration.minio.drives.encryption import (
    PACKAGE_BYTES,
    PACKAGE_OVERHEAD,
    SSE_ENTRY_PREFIX,
    MasterKey,
    decrypt,
    derive_subkey,
    unseal,
)
from api.migration.minio.drives.frames import RangeReader, split_into_frames
from api.migration.minio.drives.shards import ShardCheck, read_part_as_stored
from api.migration.minio.drives.stored import Part, StoredVersion
from api.protocols.s3.minio import s2
from cluster.errors import Corrupt

_ENCRYPTION = "x-amz-server-side-encryption"
_ENCRYPTION_ENTRIES = {
    SSE_ENTRY_PREFIX + name
    for name in ("iv", "seal-algorithm", "s3-sealed-key", "kms-sealed-key", "s3-kms-key-id", "s3-kms-sealed-key")
}
_TIERING_ENTRIES = ("transition-status", "transition-tier", "transitioned-object", "transitioned-versionid")
_KNOWN_INTERNAL_ENTRIES = {
    *_ENCRYPTION_ENTRIES,
    *_TIERING_ENTRIES,
    f"{SSE_ENTRY_PREFIX}context",
    "encrypted-multipart",
    "compression",
    "actual-size",
    "crc",
    "purgestatus",
}
_COMPRESSIONS = (b"klauspost/compress/s2", b"golang/snappy/LZ77")

_CHECKSUMS = {2: ("sha256", 32), 4: ("sha1", 20), 8: ("crc32", 4), 16: ("crc32c", 4), 256: ("crc64nvme", 8)}
_IN_TRAILER, _OF_UPLOAD, _WITH_PARTS, _FULL_OBJECT = 1, 64, 128, 512
"""The flag bits in the type field of a checksum that MinIO has stored."""

_ENCRYPTED_CHECKSUM_MARKER = 0x20
"""The first byte of a checksum that MinIO has encrypted."""

_COPIED_HEADER_PREFIXES = (
    *("content-type", "content-language", "content-encoding", "content-disposition", "cache-control", "expires"),
    *(
        "x-amz-meta-",
        "x-amz-object-lock-",
        "x-amz-storage-class",
        "x-amz-website-redirect-location",
        MINIO_METADATA_PREFIX,
    ),
)
_IGNORED_HEADER_PREFIXES = (
    *("etag", "md5sum", "x-amz-tagging", "x-amz-restore", "x-amz-server-side-encryption", "x-amz-checksum-"),
    *("x-minio-multipart-checksum", "x-minio-replication-"),
)
"""The prefixes of stored headers that are not copied as headers, because they are copied in another way or are internal
to MinIO."""
_HEADER_NAME, _ETAG = re.compile(r"[\w!#$%&'*+.^`|~-]+", re.ASCII), re.compile(r"[\w.-]{0,128}", re.ASCII)
_MD5 = re.compile(r"[0-9a-f]{32}(?:-([0-9]{1,5}))?")
_LINE_ENDS = str.maketrans("\r\n\0", "   ")
_OBJECT_BYTES_MAX = 50 * 2**40


class MinioObject:
    """An object version (not a delete marker) on MinIO's drives. `etag` is empty for a file in the `fs` layout that
    MinIO did not write itself."""

    def __init__(self, bucket: str, key: str, stored: StoredVersion, master: MasterKey) -> None:
        """Decode the version's encryption key, sizes, ETag and checksum. Raises Corrupt (Unreadable), with the reason,
        if the version cannot be imported."""
        self.stored, internal = stored, stored.internal
        self.is_compressed = "compression" in internal
        self.is_encrypted = not _ENCRYPTION_ENTRIES.isdisjoint(internal)
        try:
            self._key = master.decrypt_object_key(bucket, key, internal) if self.is_encrypted else b""
            self.key_name = master.name if f"{SSE_ENTRY_PREFIX}kms-sealed-key" in internal else ""
            self.part_sizes = [*map(self._plaintext_size_of_part, stored.parts)]
            self.size = sum(self.part_sizes)
            if min(self.part_sizes) < 0 or self.size > _OBJECT_BYTES_MAX:
                raise ValueError("the object's size cannot be determined from its metadata")
            self.etag = self._decode_etag()
            self.checksum = self._decode_checksum_headers()
        except ValueError as error:
            raise Corrupt("Unreadable", str(error)[:1500]) from None

    @property
    def is_verified_on_read(self) -> bool:
        """Whether reading the content also verifies it, through the cipher's authentication tags or the compression's
        checksums."""
        return self.is_encrypted or self.is_compressed

    @property
    def has_known_part_boundaries(self) -> bool:
        """Whether the boundaries of the object's parts are known."""
        return self.stored.parts[0].number > 0

    @property
    def has_md5_etag(self) -> bool:
        """Whether the ETag looks like the MD5 of the content, or like a multipart ETag that matches the number of
        parts."""
        found = None if self.is_encrypted else _MD5.fullmatch(self.etag)
        return found is not None and (
            not found[1] or (self.has_known_part_boundaries and int(found[1]) == len(self.part_sizes))
        )

    @property
    def tags(self) -> dict[str, str]:
        if not (text := self.stored.metadata.get("x-amz-tagging")):
            return {}
        return dict(parse_qsl(text.encode("latin-1").decode(errors="replace"), keep_blank_values=True))

    @property
    def headers_left_out(self) -> list[str]:
        """The names of the stored headers that are not copied: MinIO-specific user metadata, and unknown headers."""
        names = self.stored.metadata
        return [
            name
            for name in names
            if name.startswith(MINIO_METADATA_PREFIX)
            or not name.startswith(_COPIED_HEADER_PREFIXES + _IGNORED_HEADER_PREFIXES)
        ]

    def headers(self) -> dict[str, str]:
        """Return the content headers, user metadata, object lock headers and encryption headers of the version."""
        headers = {
            name: value.translate(_LINE_ENDS)
            for name, value in self.stored.metadata.items()
            if name.startswith(_COPIED_HEADER_PREFIXES)
            and _HEADER_NAME.fullmatch(name)
            and (value or name.startswith("x-amz-meta-"))
        }
        if self.is_encrypted:
            headers[_ENCRYPTION] = "aws:kms" if self.key_name else "AES256"
        if self.key_name:
            headers[f"{_ENCRYPTION}-aws-kms-key-id"] = f"arn:aws:kms:{self.key_name}"
            if context := self.stored.internal.get(f"{SSE_ENTRY_PREFIX}context"):
                headers[f"{_ENCRYPTION}-context"] = b64encode(b64decode(context)).decode()
        return headers

    def read_content(self, check: ShardCheck = ShardCheck.NONE) -> Iterator[bytes]:
        """Yield the content of all parts. Raises Corrupt (Unreadable) if a part is damaged."""
        for index in range(len(self.part_sizes)):
            yield from self.read_part(index, check)

    def compute_md5(self) -> str:
        """Read the content, and return its MD5. Raises Corrupt (Unreadable) if a part is damaged."""
        found = hashlib.md5(usedforsecurity=False)
        for piece in self.read_content():
            found.update(piece)
        return found.hexdigest()

    def read_part(self, index: int, check: ShardCheck = ShardCheck.NONE) -> Iterator[bytes]:
        """Yield the content of one part. If the part is damaged, Corrupt (Unreadable) is raised before the last piece.

        Encryption and compression verify each piece, so after a mismatch the read continues from other shards. The
        caller must verify all other content by its ETag, unless `check` is `HASHES`.
        """
        position = 0
        while True:
            try:
                for piece in RangeReader(self._read_part_checking_size(index, check)).read(
                    position, self.part_sizes[index] + 1
                ):
                    position += len(piece)
                    yield piece
                return
            except (ValueError, IndexError) as error:
                if check == ShardCheck.HASHES or not self.has_spare_shards:
                    raise Corrupt("Unreadable", f"part {index + 1} is damaged: {error}") from None
                check = ShardCheck(check + 1)

    @property
    def has_spare_shards(self) -> bool:
        """Whether more shards are available than needed, so that a damaged shard can be replaced."""
        return self.stored.coding is not None and len(self.stored.shards) > self.stored.coding.data

    def _read_part_checking_size(self, index: int, check: ShardCheck) -> Iterator[bytes]:
        """Yield the pieces of a part, and check its size. The last piece is yielded only after the stream has ended at
        the expected size."""
        pieces, left = filter(None, self._decode_part(index, check)), self.part_sizes[index]
        for piece in pieces:
            left -= len(piece)
            if left < 0 or (not left and any(pieces)):
                raise ValueError("the content is longer than its metadata states")
            yield piece
        if left:
            raise ValueError("the content is shorter than its metadata states")

    def _decode_part(self, index: int, check: ShardCheck) -> Iterator[bytes]:
        pieces = read_part_as_stored(self.stored, index, check)
        if self.is_encrypted:
            number = self.stored.parts[index].number.to_bytes(4, "little")
            is_upload = "encrypted-multipart" in self.stored.internal
            pieces = decrypt(derive_subkey(self._key, number) if is_upload else self._key, pieces)
        return _decompress_stream(pieces) if self.is_compressed else pieces

    def _plaintext_size_of_part(self, part: Part) -> int:
        if self.is_compressed:
            stated = int(self.stored.internal.get("actual-size", -1))
            return stated if len(self.stored.parts) == 1 and stated >= 0 else part.size
        packages = -(-part.stored_bytes // (PACKAGE_BYTES + PACKAGE_OVERHEAD)) if self.is_encrypted else 0
        return part.stored_bytes - packages * PACKAGE_OVERHEAD

    def _decode_etag(self) -> str:
        etag = self.stored.metadata.get("md5sum") or self.stored.metadata.get("etag", "")
        if not _ETAG.fullmatch(etag):
            raise ValueError(f"the object has the invalid ETag {etag[:140]!r}")
        if self.is_encrypted and len(etag) == 96:
            return etag[-32:] if self.key_name else unseal(self._key, b"SSE-etag", bytes.fromhex(etag)).hex()
        return etag

    def _decode_checksum_headers(self) -> dict[str, str]:
        """Return the headers for the checksum that the client sent, if there is one.

        MinIO's CopyObject keeps the stored checksum even if the encryption changes. Such a checksum cannot be
        decrypted, so it is omitted, as in MinIO.
        """
        raw = self.stored.internal.get("crc", b"")
        try:
            kind, rest = _decode_varint(
                unseal(self._key, b"object-checksum", raw) if raw and self.is_encrypted else raw
            )
        except ValueError:
            return {}
        if kind == _ENCRYPTED_CHECKSUM_MARKER:
            return {}
        if (known := _CHECKSUMS.get(kind & ~(_IN_TRAILER | _OF_UPLOAD | _WITH_PARTS | _FULL_OBJECT))) is None:
            raise ValueError(f"the object's checksum has the unknown type {kind}")
        name, size = known
        if len(rest) < size:  # a checksum that was sent as an HTTP trailer may have no stored value
            return {}
        is_composite = kind & _OF_UPLOAD and not kind & _FULL_OBJECT and name != "crc64nvme"
        value = b64encode(rest[:size]).decode() + (f"-{_decode_varint(rest[size:])[0]}" if is_composite else "")
        return {f"x-amz-checksum-{name}": value, "x-amz-checksum-type": "COMPOSITE" if is_composite else "FULL_OBJECT"}


def why_version_cannot_be_imported(internal: dict[str, bytes]) -> str | None:
    """Return the reason why a version with these internal metadata entries cannot be imported, or None."""
    if f"{SSE_ENTRY_PREFIX}sealed-key" in internal:
        return "the object is encrypted with a key that only its client has (SSE-C)"
    if internal.get("transition-status") == b"complete":
        return (
            "the object's content is in the remote tier "
            f"{internal.get('transition-tier', b'')[:80].decode('latin-1')!r}"
        )
    if unknown := internal.keys() - _KNOWN_INTERNAL_ENTRIES:
        return f"the object has the unknown metadata entry {'x-minio-internal-' + min(unknown)[:80]!r}"
    if (compression := internal.get("compression")) not in (None, *_COMPRESSIONS):
        return f"the object is compressed with the unknown algorithm {compression!r:.80}"
    return None


def _decompress_stream(pieces: Iterator[bytes]) -> Iterator[bytes]:
    """Decompress an S2 stream.

    Padding frames and index frames appear only at the end of a stream. So if content follows such a frame, the frame is
    really a data block with a damaged type byte, and ValueError is raised.
    """
    has_ended = False
    for frame in split_into_frames(pieces, lambda head: 4 + int.from_bytes(head[1:], "little")):
        if has_ended and frame[0] < 0x80:
            raise ValueError("a block of the compressed content has an unknown type")
        has_ended |= frame[0] >= 0x80 and frame not in s2.MAGIC
        yield from s2.decompress(memoryview(frame))


def _decode_varint(data: bytes) -> tuple[int, bytes]:
    """Decode a varint (seven bits per byte), and return it together with the remaining bytes."""
    number = 0
    for index, byte in enumerate(data[:4]):
        number |= (byte & 0x7F) << 7 * index
        if byte < 0x80:
            return number, data[index + 1 :]
    raise ValueError("the object's stored checksum is truncated")
