"""Decrypts the verified bytes of an object version.

A missing or unexpected seal (the encrypted key of a part) is an error, so that a reader never returns ciphertext as
content.
"""

from bisect import bisect_right
from collections.abc import Callable, Sequence
from itertools import groupby
from typing import NamedTuple

from msgspec.structs import replace
lazy from cryptography.hazmat.primitives.ciphers import CipherContext

from api.core.encryption.cipher import (
    ObjectKey,
    PartKey,
    apply_stream_into,
    has_hidden_checksums,
    part_numbers_and_sizes,
    with_checksum_values,
)
from api.core.encryption.sealing import bad_seal_error
from metaraft.protocol.model import ChunkRef, Inline, PartHead, UploadedPart, Version
from metaraft.protocol.queries.uploads import PartsListed


class _RangeWithPartKey(NamedTuple):
    """A range of the object, ending at `stop`, whose chunks belong to one part and are either all compressed or all
    uncompressed."""

    stop: int
    part_start: int
    key: PartKey
    has_frames: bool


class ReadDecryptor:
    """Decrypts the data of one read, and holds the keys of the parts that the read has reached.

    `key` is None for an unencrypted version. Otherwise, the version's list of parts must already have been verified
    with `key`.
    """

    def __init__(self, version: Version, key: ObjectKey | None) -> None:
        assert (key is None) == (version.encryption is None), (
            "a key must be given if and only if the version is encrypted"
        )
        self._key = key
        self._ranges: list[_RangeWithPartKey] = []
        # The cipher context of the last piece is reused for the next piece, because creating one is slow with a cold
        # CPU cache.
        self._stream: CipherContext | None = None
        self._at = self._stop = 0  # the range of the object that `_stream` can still decrypt

    def load_part_key(self, start: int, number: int, size: int, chunks: Sequence[ChunkRef], seal: bytes) -> None:
        """Decrypt and store the key of the next part, which begins at byte `start` of the object.

        Raises Corrupt if the part's seal (its encrypted key and digests) is invalid, or is present although the object
        is unencrypted.
        """
        if self._key is not None:
            key, stop = self._key.decrypt_part_secret(number, size, chunks, seal).key, start
            for has_frames, refs in groupby(chunks, lambda ref: ref.frames is not None):
                stop += sum(ref.length for ref in refs)
                self._ranges.append(_RangeWithPartKey(stop, start, key, has_frames))
        elif seal:
            raise bad_seal_error(f"part {number} has an encryption key, but its object has none")

    def compressed_chunk_decryptor(self, start: int, offset: int) -> Callable[[memoryview], bytes] | None:
        """Return a function that decrypts a compressed chunk sequentially from its stored byte `offset` on, or None if
        the version is unencrypted.

        The chunk's content begins at byte `start` of the object.
        """
        if self._key is None:
            return None
        run = self._range_containing_offset(start)
        return run.key.cipher_stream_at_offset(start - run.part_start + offset).update

    def decrypt_piece(self, offset: int, piece: memoryview) -> memoryview:
        """Return the plaintext of a piece that begins at `offset` in the object. A writable piece is decrypted in
        place.

        Bytes from compressed chunks are returned unchanged, because they were decrypted before they were decompressed.
        """
        if self._key is None:
            return piece
        if piece.readonly:
            piece = memoryview(bytearray(piece))
        rest = piece
        while rest:
            if offset != self._at or offset == self._stop:
                run = self._range_containing_offset(offset)
                self._stream = None if run.has_frames else run.key.cipher_stream_at_offset(offset - run.part_start)
                self._stop = run.stop
            some, rest = rest[: self._stop - offset], rest[self._stop - offset :]
            if self._stream is not None:
                apply_stream_into(self._stream, some, some)
            self._at = offset = offset + len(some)
        return piece

    def _range_containing_offset(self, offset: int) -> _RangeWithPartKey:
        run = self._ranges[bisect_right(self._ranges, offset, key=lambda run: run.stop)]
        assert run.part_start <= offset, "open_part() must be called before the part's bytes are decrypted"
        return run


def inline_body_plaintext(version: Version, body: Inline, key: ObjectKey | None) -> bytes:
    """Return the plaintext of an inline body (one stored in the metadata). `key` is the object's key, or None if the
    version is unencrypted.

    Raises Corrupt if the body's seal (its encrypted key and authentication data) is invalid, or is present although
    none is expected.
    """
    assert (key is None) == (version.encryption is None), "a key must be given if and only if the version is encrypted"
    if key is None:
        if body.seal:
            raise bad_seal_error("the object's content has an encryption key, but the object has none")
        return body.data
    ((number, size),) = part_numbers_and_sizes(body)
    return key.decrypt_part_secret(number, size, body.data, body.seal).key.apply_keystream(0, body.data)


def decrypt_part_head(part: UploadedPart, key: ObjectKey | None) -> PartHead:
    """Return the metadata of a part. If `key` is given, the checksum values that are stored encrypted are decrypted.

    Raises Corrupt if the part's seal (its encrypted key and digests) is invalid.
    """
    head = part.head
    if key is None or not has_hidden_checksums(head.checksums):
        return head
    secret = key.decrypt_part_secret(head.number, head.size, part.chunks, head.seal)
    return replace(head, checksums=with_checksum_values(head.checksums, secret.checksums))


def decrypt_part_heads(listed: PartsListed, key: ObjectKey | None) -> tuple[PartHead, ...]:
    """Return the metadata of each part in one page of a multipart upload's part list. Checksum values that are stored
    encrypted are decrypted if `key` is given."""
    if key is None:
        return listed.parts
    return tuple(
        decrypt_part_head(UploadedPart(head, listed.chunks.get(head.number, ())), key) for head in listed.parts
    )
