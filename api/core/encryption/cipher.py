"""The cipher of an object's content (docs/internals/encryption-format.md). Pure, except that it draws random keys.

* Each attempt to write a part has a random key, which encrypts with AES-256-CTR. Sizes and offsets do not change.
* A compressed chunk is encrypted from the offset of its content on. It is shorter than that content, so no position of
  the cipher is used twice.
* CTR authenticates nothing. The part's seal covers its chunk ids, and a reader verifies each block against these ids
  before it decrypts the block.
* A seal does not show that a part is missing or repeated. So a tag covers the list of all parts.
"""

import hmac
import os
import struct
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, NamedTuple

from api.core.encryption.sealing import KEY_BYTES, bad_seal, derive, pairs, parse_pairs, seal, unseal
from cluster import import_lazily
from metaraft.protocol.model import (
    Assembled,
    Body,
    Checksum,
    ChecksumAlgorithm,
    ChunkRef,
    Inline,
    Parts,
    Version,
    pack_parts,
)

if TYPE_CHECKING:
    from cryptography.hazmat.primitives import ciphers, hashes
    from cryptography.hazmat.primitives import hmac as macs
else:  # many clusters encrypt nothing
    ciphers = import_lazily("cryptography.hazmat.primitives.ciphers")
    hashes = import_lazily("cryptography.hazmat.primitives.hashes")
    macs = import_lazily("cryptography.hazmat.primitives.hmac")

type Checksums = dict[ChecksumAlgorithm, Checksum]

type PartList = Sequence[tuple[int, int]]
"""The number and size of each part of an object, in order."""

type Where = bytes | Sequence[ChunkRef]
"""The ciphertext of an inline body, or the chunks of a part."""

_AES_BLOCK_BYTES = 16
_MD5_BYTES = 16
_NUMBER = struct.Struct(">I")
_PART = struct.Struct(">IQ")
_REFERENCE = struct.Struct(">QQQ")
_FRAMES = struct.Struct(">QI")


class PartKey:
    """The key of one attempt to write a part. Encrypting and decrypting are the same operation."""

    __slots__ = ("secret",)

    def __init__(self, secret: bytes | None = None) -> None:
        self.secret = secret or os.urandom(KEY_BYTES)

    def apply(self, offset: int, data: bytes) -> bytes:
        """Encrypt or decrypt the bytes that begin at `offset` in the part."""
        return self.stream_at(offset).update(data)

    def apply_into(self, offset: int, data: memoryview, into: memoryview) -> None:
        """As `apply`, into memory of the same length, which may be `data` itself."""
        self.stream_at(offset).update_into(data, into)

    def stream_at(self, offset: int) -> "ciphers.CipherContext":
        """The cipher for the bytes from `offset` on, in order."""
        block, skipped = divmod(offset, _AES_BLOCK_BYTES)
        counter = ciphers.modes.CTR(block.to_bytes(_AES_BLOCK_BYTES))
        stream = ciphers.Cipher(ciphers.algorithms.AES(self.secret), counter).encryptor()
        if skipped:
            stream.update(bytes(skipped))
        return stream


class PartSecret(NamedTuple):
    """What the seal of a part contains: its key, and the digests of its plain content."""

    key: PartKey
    md5: bytes
    checksum_pairs: bytes

    @property
    def checksums(self) -> Mapping[str, bytes]:
        """The values by algorithm. Few reads need them."""
        return parse_pairs(self.checksum_pairs)


class ObjectKey:
    """The key of one object or upload; a random one by default. With `hides_digests`, rows get a keyed hash instead of
    the MD5, and checksums without their values. Methods that open a seal raise Corrupt (BadSeal, WrongKey)."""

    __slots__ = ("_opened", "hides_digests", "secret")

    def __init__(self, secret: bytes | None = None, *, hides_digests: bool = False) -> None:
        self.secret = secret or os.urandom(KEY_BYTES)
        self.hides_digests = hides_digests
        self._opened: dict[str, tuple[bytes, bytes, bytes]] = {}

    def _unseal(self, purpose: str, sealed: bytes, associated: bytes) -> bytes:
        """`unseal`. The last result for each purpose serves again if all inputs are equal."""
        last = self._opened.get(purpose)
        if last is None or last[0] != sealed or last[1] != associated:
            last = self._opened[purpose] = sealed, associated, unseal(self.secret, purpose, sealed, associated)
        return last[2]

    # ---- parts

    def seal_part(self, number: int, size: int, where: Where, part: PartSecret) -> bytes:
        """The seal of a part, which opens only for this number and size, and these bytes."""
        plain = part.key.secret + part.md5 + part.checksum_pairs
        return _NUMBER.pack(number) + seal(self.secret, "part key", plain, _associated(number, size, where))

    def open_part(self, number: int, size: int, where: Where, sealed: bytes) -> PartSecret:
        """The inverse of `seal_part`. `number` and `size` must come from a list of parts whose tag was checked."""
        stored = len(where) if isinstance(where, bytes) else sum(ref.length for ref in where)
        if not sealed.startswith(_NUMBER.pack(number)) or stored != size:
            raise bad_seal(f"part {number} has another number or size")
        plain = self._unseal("part key", sealed[_NUMBER.size :], _associated(number, size, where))
        digests = plain[KEY_BYTES:]
        return PartSecret(PartKey(plain[:KEY_BYTES]), digests[:_MD5_BYTES], digests[_MD5_BYTES:])

    # ---- the list of parts

    @property
    def list_key(self) -> bytes:
        """The key of `list_tag`. It opens no content and no digest."""
        return derive(self.secret, "list")

    def check_list(self, version: Version) -> None:
        """Raises Corrupt (BadSeal) unless an encrypted version has the parts that it was written with."""
        assert version.encryption is not None
        parts, size = _packed_list(version.body)
        is_tagged = hmac.compare_digest(mac(self.list_key, parts), version.encryption.list_tag)
        if not is_tagged or size != version.size:
            raise bad_seal("its list of parts does not match")

    # ---- digests

    def shown_md5(self, number: int, md5: bytes) -> bytes:
        """What a part's row and ETag have for the MD5 of its plain content."""
        return self.keyed("etag", _NUMBER.pack(number) + md5)[:_MD5_BYTES] if self.hides_digests else md5

    def shown_checksums(self, checksums: Checksums) -> Checksums:
        """What a row has for these checksums."""
        if not self.hides_digests:
            return checksums
        return {algorithm: Checksum(b"", checksum.type) for algorithm, checksum in checksums.items()}

    def keyed(self, purpose: str, data: bytes) -> bytes:
        """A hash of the data that only a holder of this key can compute."""
        return mac(derive(self.secret, purpose), data)

    def seal_checksums(self, checksums: Checksums, parts: PartList) -> bytes:
        """The seal with the values that `shown_checksums` leaves out of an object's row; empty if there are none."""
        if not (self.hides_digests and checksums):
            return b""
        return seal(self.secret, "checksums", pairs(values_of(checksums)), pack_parts(parts))

    def open_checksums(self, version: Version) -> Checksums:
        """The checksums of an encrypted version, with their values."""
        assert version.encryption is not None
        if not has_sealed(version.checksums):
            return version.checksums
        parts, _ = _packed_list(version.body)
        values = parse_pairs(self._unseal("checksums", version.encryption.checksums, parts))
        return with_values(version.checksums, values)


class PartAttempt:
    """One attempt to write the part `number` of an object. `key` is new, and encrypts one content only."""

    def __init__(self, object_key: ObjectKey, number: int) -> None:
        self._object_key = object_key
        self._number = number
        self.key = PartKey()

    def finish(self, size: int, where: Where, md5: bytes, checksums: Checksums) -> tuple[bytes, Checksums, bytes]:
        """The MD5, the checksums and the seal for the part's row, from the digests of its plain content."""
        key = self._object_key
        sealed = key.seal_part(self._number, size, where, PartSecret(self.key, md5, pairs(values_of(checksums))))
        return key.shown_md5(self._number, md5), key.shown_checksums(checksums), sealed


def list_tag(list_key: bytes, parts: PartList) -> bytes:
    """The tag that shows that an object has these parts and no others."""
    return mac(list_key, pack_parts(parts))


def parts_of(body: Body) -> PartList:
    """The list of parts that an encrypted body claims to have."""
    match body:
        case Inline():
            return ((int.from_bytes(body.seal[: _NUMBER.size]), len(body.data)),)
        case Parts():
            return [(int.from_bytes(part.seal[: _NUMBER.size]), part.size) for part in body.parts]
        case Assembled():
            return body.parts
        case _:
            return ()


def has_sealed(checksums: Checksums) -> bool:
    """Whether the value of a checksum is stored only in a seal."""
    return not all(checksum.value for checksum in checksums.values())


def values_of(checksums: Checksums) -> dict[str, bytes]:
    """The values by algorithm, as a seal has them."""
    return {algorithm: checksum.value for algorithm, checksum in checksums.items()}


def with_values(checksums: Checksums, values: Mapping[str, bytes]) -> Checksums:
    """The checksums of a row, with the values from its seal."""
    return {name: Checksum(values[name], checksum.type) for name, checksum in checksums.items() if name in values}


def mac(key: bytes, data: bytes) -> bytes:
    """HMAC-SHA256."""
    running = macs.HMAC(key, hashes.SHA256())
    running.update(data)
    return running.finalize()


def _associated(number: int, size: int, where: Where) -> bytes:
    if isinstance(where, bytes):
        return _PART.pack(number, size) + b"\x00" + where
    references = [ref.chunk_id + _REFERENCE.pack(ref.offset, ref.length, ref.chunk_bytes) for ref in where]
    if not any(ref.frames for ref in where):
        return _PART.pack(number, size) + b"\x01" + b"".join(references)
    references = [one + _encode_frames(ref) for one, ref in zip(references, where, strict=True)]
    return _PART.pack(number, size) + b"\x02" + b"".join(references)


def _encode_frames(ref: ChunkRef) -> bytes:
    ends = b"" if ref.frames is None else ref.frames.ends
    return _FRAMES.pack(ref.content_bytes, len(ends)) + ends


def _packed_list(body: Body) -> tuple[bytes, int]:
    """The packed list of a body's parts, and the sum of their sizes."""
    if isinstance(body, Assembled):
        return body.packed_parts, body.starts[-1]
    parts = parts_of(body)
    return pack_parts(parts), sum([size for _, size in parts])
