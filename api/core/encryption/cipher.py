"""Encrypts and authenticates an object's content (docs/internals/formats.md). Does no I/O, but generates
random keys.

* Each attempt to write a part has its own random key, and is encrypted with AES-256-CTR. Sizes and offsets do not
  change.
* A compressed chunk uses the keystream from the offset of its content on. The compressed chunk is shorter than that
  content, so no keystream position is used twice.
* CTR provides no authentication. Instead, the part's seal (its key, encrypted with authentication) covers the part's
  chunk ids, and a reader verifies each block against these ids before decrypting the block.
* A seal cannot reveal that a part is missing or repeated. So an authentication tag covers the list of all parts.
* That tag does not tell attempts apart. Somebody who can write the metadata can replace a part of a multipart upload
  with an earlier upload of that part that has the same size.
"""

import hmac
import os
import struct
from collections.abc import Mapping, Sequence
from typing import NamedTuple

lazy from cryptography.hazmat.primitives import ciphers, hashes
lazy from cryptography.hazmat.primitives import hmac as macs
lazy from cryptography.hazmat.primitives.ciphers import algorithms, modes

from api.core.encryption.sealing import (
    KEY_BYTES,
    bad_seal_error,
    derive_subkey,
    encode_name_value_pairs,
    parse_name_value_pairs,
    seal,
    unseal,
)
from cluster.limits import KIB
from metaraft.protocol.model import (
    AssembledBody,
    Body,
    Checksum,
    ChecksumAlgorithm,
    ChunkRef,
    Inline,
    Parts,
    Version,
    pack_part_numbers_and_sizes,
)

type Checksums = dict[ChecksumAlgorithm, Checksum]

type PartList = Sequence[tuple[int, int]]
"""The number and size of each part of an object, in order."""

type StoredContent = bytes | Sequence[ChunkRef]
"""The stored content that is authenticated together with a part's encrypted key: the ciphertext of an inline body, or
the part's chunk references."""

_IN_PLACE_STEP_BYTES = 64 * KIB
"""Measured: steps of this size stay in the processor's cache, so copying them back costs about a tenth more."""

_AES_BLOCK_BYTES = 16
_MD5_BYTES = 16
_NUMBER = struct.Struct(">I")
_PART = struct.Struct(">IQ")
_REFERENCE = struct.Struct(">QQQ")
_FRAMES = struct.Struct(">QI")


class PartKey:
    """The AES-CTR key of one attempt to write a part. Encrypting and decrypting are the same operation."""

    __slots__ = ("secret",)

    def __init__(self, secret: bytes | None = None) -> None:
        self.secret = secret or os.urandom(KEY_BYTES)

    def apply_keystream(self, offset: int, data: bytes) -> bytes:
        """Encrypt or decrypt the bytes that begin at `offset` in the part."""
        return self.cipher_stream_at_offset(offset).update(data)

    def apply_keystream_into(self, offset: int, data: memoryview, into: memoryview) -> None:
        """Encrypt or decrypt the bytes that begin at `offset` into `into`, which has the same length and may be `data`
        itself."""
        apply_stream_into(self.cipher_stream_at_offset(offset), data, into)

    def cipher_stream_at_offset(self, offset: int) -> ciphers.CipherContext:
        """Return a cipher context that encrypts or decrypts the part's bytes sequentially from `offset` on."""
        block, skipped = divmod(offset, _AES_BLOCK_BYTES)
        counter = modes.CTR(block.to_bytes(_AES_BLOCK_BYTES))
        stream = ciphers.Cipher(algorithms.AES(self.secret), counter).encryptor()
        if skipped:
            stream.update(bytes(skipped))
        return stream


def apply_stream_into(stream: ciphers.CipherContext, data: memoryview, into: memoryview) -> None:
    """Write `data`, encrypted or decrypted, to `into`, which has the same length and may be `data` itself."""
    if data.obj is not into.obj:
        stream.update_into(data, into)
        return
    for at in range(0, len(data), _IN_PLACE_STEP_BYTES):  # cryptography rejects an output that overlaps the input
        into[at : at + _IN_PLACE_STEP_BYTES] = stream.update(data[at : at + _IN_PLACE_STEP_BYTES])


class PartSecret(NamedTuple):
    """The secrets that are stored encrypted with each part of an object: the part's key, and the digests of its
    plaintext."""

    key: PartKey
    md5: bytes
    checksum_pairs: bytes

    @property
    def checksums(self) -> Mapping[str, bytes]:
        """The part's checksum values, keyed by algorithm. They are parsed on demand, because few reads need them."""
        return parse_name_value_pairs(self.checksum_pairs)


class ObjectKey:
    """The encryption key of one object or multipart upload. It is random unless `secret` is given.

    If `hides_digests` is true, metadata rows get a keyed hash instead of the MD5, and checksums without their values.
    The methods that decrypt a seal (a value with authenticated encryption) raise Corrupt (BadSeal) if the seal was
    modified, and Corrupt (WrongKey) if another key made it.
    """

    __slots__ = ("_unseal_cache", "hides_digests", "secret")

    def __init__(self, secret: bytes | None = None, *, hides_digests: bool = False) -> None:
        self.secret = secret or os.urandom(KEY_BYTES)
        self.hides_digests = hides_digests
        self._unseal_cache: dict[str, tuple[bytes, bytes, bytes]] = {}

    def _unseal(self, purpose: str, sealed: bytes, associated: bytes) -> bytes:
        """Decrypt and authenticate a value that was encrypted with this object's encryption key. The last result for
        each `purpose` is cached, and reused if the inputs are the same."""
        last = self._unseal_cache.get(purpose)
        if last is None or last[0] != sealed or last[1] != associated:
            last = self._unseal_cache[purpose] = sealed, associated, unseal(self.secret, purpose, sealed, associated)
        return last[2]

    # ---- parts

    def encrypt_part_secret(self, number: int, size: int, stored_content: StoredContent, part: PartSecret) -> bytes:
        """Encrypt a part's key and digests. The result can only be decrypted with the same part number, size and stored
        content."""
        plain = part.key.secret + part.md5 + part.checksum_pairs
        return _NUMBER.pack(number) + seal(
            self.secret, "part key", plain, _part_associated_data(number, size, stored_content)
        )

    def decrypt_part_secret(self, number: int, size: int, stored_content: StoredContent, sealed: bytes) -> PartSecret:
        """Decrypt the output of `encrypt_part_secret`, and return the part's key and digests.

        `number` and `size` must come from a list of parts whose authentication tag has been verified.
        """
        stored = len(stored_content) if isinstance(stored_content, bytes) else sum(ref.length for ref in stored_content)
        if not sealed.startswith(_NUMBER.pack(number)) or stored != size:
            raise bad_seal_error(f"the number or the size of part {number} does not match its authenticated key")
        plain = self._unseal("part key", sealed[_NUMBER.size :], _part_associated_data(number, size, stored_content))
        digests = plain[KEY_BYTES:]
        return PartSecret(PartKey(plain[:KEY_BYTES]), digests[:_MD5_BYTES], digests[_MD5_BYTES:])

    # ---- the list of parts

    @property
    def list_key(self) -> bytes:
        """The key that authenticates the object's list of parts (`part_list_authentication_tag`). It cannot decrypt any
        content or digest."""
        return derive_subkey(self.secret, "list")

    def verify_part_list(self, version: Version) -> None:
        """Check that an encrypted object version still has the parts that it was written with. Raises Corrupt (BadSeal)
        otherwise."""
        assert version.encryption is not None
        parts, size = _pack_part_list(version.body)
        is_tagged = hmac.compare_digest(mac(self.list_key, parts), version.encryption.list_tag)
        if not is_tagged or size != version.size:
            raise bad_seal_error("the object's list of parts does not match its authentication tag")

    # ---- digests

    def md5_for_metadata_row(self, number: int, md5: bytes) -> bytes:
        """Return the value that a part's metadata row and ETag contain: the MD5 of the plaintext, or a keyed hash if
        the object's plaintext digests must be kept secret."""
        return self.keyed_hash("etag", _NUMBER.pack(number) + md5)[:_MD5_BYTES] if self.hides_digests else md5

    def checksums_for_metadata_row(self, checksums: Checksums) -> Checksums:
        """Return the checksums to store in a metadata row. Their values are left out if the object's plaintext digests
        may only be stored encrypted."""
        if not self.hides_digests:
            return checksums
        return {algorithm: Checksum(b"", checksum.type) for algorithm, checksum in checksums.items()}

    def keyed_hash(self, purpose: str, data: bytes) -> bytes:
        """Return a hash of the data that can only be computed with this key."""
        return mac(derive_subkey(self.secret, purpose), data)

    def encrypt_checksums(self, checksums: Checksums, parts: PartList) -> bytes:
        """Encrypt the checksum values that must not appear in plain text in an object's metadata row. Return empty
        bytes if there are no such values."""
        if not (self.hides_digests and checksums):
            return b""
        return seal(
            self.secret,
            "checksums",
            encode_name_value_pairs(checksum_values(checksums)),
            pack_part_numbers_and_sizes(parts),
        )

    def decrypt_checksums(self, version: Version) -> Checksums:
        """Return the checksums of an encrypted object version, after decrypting any values that are stored
        encrypted."""
        assert version.encryption is not None
        if not has_hidden_checksums(version.checksums):
            return version.checksums
        parts, _ = _pack_part_list(version.body)
        values = parse_name_value_pairs(self._unseal("checksums", version.encryption.checksums, parts))
        return with_checksum_values(version.checksums, values)


class PartWriteAttempt:
    """One attempt to write part `number` of an encrypted object. `key` is freshly generated, and must encrypt only this
    attempt's content."""

    def __init__(self, object_key: ObjectKey, number: int) -> None:
        self._object_key = object_key
        self._number = number
        self.key = PartKey()

    def finish(
        self, size: int, stored_content: StoredContent, md5: bytes, checksums: Checksums
    ) -> tuple[bytes, Checksums, bytes]:
        """Return the MD5, the checksums and the encrypted part key to store in the part's metadata row, given the
        digests of the part's plaintext."""
        key = self._object_key
        sealed = key.encrypt_part_secret(
            self._number,
            size,
            stored_content,
            PartSecret(self.key, md5, encode_name_value_pairs(checksum_values(checksums))),
        )
        return key.md5_for_metadata_row(self._number, md5), key.checksums_for_metadata_row(checksums), sealed


def part_list_authentication_tag(list_key: bytes, parts: PartList) -> bytes:
    """Return the authentication tag that proves that an object has exactly these parts."""
    return mac(list_key, pack_part_numbers_and_sizes(parts))


def part_numbers_and_sizes(body: Body) -> PartList:
    """Return the number and size of each part of an encrypted body, as the unverified metadata records them."""
    match body:
        case Inline():
            return ((int.from_bytes(body.seal[: _NUMBER.size]), len(body.data)),)
        case Parts():
            return [(int.from_bytes(part.seal[: _NUMBER.size]), part.size) for part in body.parts]
        case AssembledBody():
            return body.parts
        case _:
            return ()


def has_hidden_checksums(checksums: Checksums) -> bool:
    """Return whether any checksum's value is hidden from the metadata row and stored only in encrypted form."""
    return not all(checksum.value for checksum in checksums.values())


def checksum_values(checksums: Checksums) -> dict[str, bytes]:
    """Return the checksum values keyed by algorithm, in the form in which they are encrypted together with a part's
    key."""
    return {algorithm: checksum.value for algorithm, checksum in checksums.items()}


def with_checksum_values(checksums: Checksums, values: Mapping[str, bytes]) -> Checksums:
    """Return the checksums of a metadata row, with the values that are stored encrypted filled in from the decrypted
    `values`."""
    return {name: Checksum(values[name], checksum.type) for name, checksum in checksums.items() if name in values}


def mac(key: bytes, data: bytes) -> bytes:
    """Return the HMAC-SHA256 of the data."""
    running = macs.HMAC(key, hashes.SHA256())
    running.update(data)
    return running.finalize()


def _part_associated_data(number: int, size: int, stored_content: StoredContent) -> bytes:
    if isinstance(stored_content, bytes):
        return _PART.pack(number, size) + b"\x00" + stored_content
    references = [ref.chunk_id + _REFERENCE.pack(ref.offset, ref.length, ref.chunk_bytes) for ref in stored_content]
    if not any(ref.frames for ref in stored_content):
        return _PART.pack(number, size) + b"\x01" + b"".join(references)
    references = [one + _encode_frames(ref) for one, ref in zip(references, stored_content, strict=True)]
    return _PART.pack(number, size) + b"\x02" + b"".join(references)


def _encode_frames(ref: ChunkRef) -> bytes:
    ends = b"" if ref.frames is None else ref.frames.ends
    return _FRAMES.pack(ref.content_bytes, len(ends)) + ends


def _pack_part_list(body: Body) -> tuple[bytes, int]:
    """Return the serialized list of a body's parts, and the sum of their sizes."""
    if isinstance(body, AssembledBody):
        return body.packed_part_numbers_and_sizes, body.part_offsets[-1]
    parts = part_numbers_and_sizes(body)
    return pack_part_numbers_and_sizes(parts), sum([size for _, size in parts])
