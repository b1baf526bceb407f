"""Decrypts the verified bytes of a version. A seal that is missing or unexpected is an error, so that a reader never
returns ciphertext as content."""

from bisect import bisect_right
from collections.abc import Callable, Sequence
from itertools import groupby
from typing import TYPE_CHECKING, NamedTuple

from msgspec.structs import replace

from api.core.encryption.cipher import ObjectKey, PartKey, has_sealed, parts_of, with_values
from api.core.encryption.sealing import bad_seal
from metaraft.protocol.model import ChunkRef, Inline, PartHead, UploadedPart, Version
from metaraft.protocol.queries.uploads import PartsListed

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.ciphers import CipherContext


class _Run(NamedTuple):
    """The bytes of the object up to `stop`, in chunks of one part that all have frames or all have none."""

    stop: int
    part_start: int
    key: PartKey
    has_frames: bool


class Decryption:
    """The keys of the parts that one read has reached. `key` is None for a plain version, and otherwise has checked the
    version's list of parts."""

    def __init__(self, version: Version, key: ObjectKey | None) -> None:
        assert (key is None) == (version.encryption is None), "an encrypted version is read with its key"
        self._key = key
        self._runs: list[_Run] = []
        # The cipher of the last piece is kept for the next, because making one is slow in a cold CPU cache.
        self._stream: CipherContext | None = None
        self._at = self._stop = 0  # the bytes of the object that it can still decrypt

    def open_part(self, start: int, number: int, size: int, chunks: Sequence[ChunkRef], seal: bytes) -> None:
        """Open the next part, which begins at the byte `start` of the object. Raises Corrupt."""
        if self._key is not None:
            key, stop = self._key.open_part(number, size, chunks, seal).key, start
            for has_frames, refs in groupby(chunks, lambda ref: ref.frames is not None):
                stop += sum(ref.length for ref in refs)
                self._runs.append(_Run(stop, start, key, has_frames))
        elif seal:
            raise bad_seal(f"part {number} has a seal, but its object has no key")

    def of_frames(self, start: int, offset: int) -> Callable[[memoryview], bytes] | None:
        """The function that decrypts a compressed chunk in order from its stored byte `offset` on, or None for a plain
        version. The content of the chunk begins at the byte `start` of the object."""
        if self._key is None:
            return None
        run = self._run_at(start)
        return run.key.stream_at(start - run.part_start + offset).update

    def plain(self, offset: int, piece: memoryview) -> memoryview:
        """The content for bytes that begin at `offset` in the object. A writable piece is decrypted in place. Bytes
        from compressed chunks stay as they are, because they were decrypted before they were decompressed."""
        if self._key is None:
            return piece
        if piece.readonly:
            piece = memoryview(bytearray(piece))
        rest = piece
        while rest:
            if offset != self._at or offset == self._stop:
                run = self._run_at(offset)
                self._stream = None if run.has_frames else run.key.stream_at(offset - run.part_start)
                self._stop = run.stop
            some, rest = rest[: self._stop - offset], rest[self._stop - offset :]
            if self._stream is not None:
                self._stream.update_into(some, some)
            self._at = offset = offset + len(some)
        return piece

    def _run_at(self, offset: int) -> _Run:
        run = self._runs[bisect_right(self._runs, offset, key=lambda run: run.stop)]
        assert run.part_start <= offset, "a part is opened before its bytes are read"
        return run


def inline_content(version: Version, body: Inline, key: ObjectKey | None) -> bytes:
    """The content of an inline body. `key` is as in `Decryption`. Raises Corrupt."""
    assert (key is None) == (version.encryption is None), "an encrypted version is read with its key"
    if key is None:
        if body.seal:
            raise bad_seal("its content has a seal, but it has no key")
        return body.data
    ((number, size),) = parts_of(body)
    return key.open_part(number, size, body.data, body.seal).key.apply(0, body.data)


def opened_head(part: UploadedPart, key: ObjectKey | None) -> PartHead:
    """The head of a part. With a `key` its checksums have their values. Raises Corrupt."""
    head = part.head
    if key is None or not has_sealed(head.checksums):
        return head
    secret = key.open_part(head.number, head.size, part.chunks, head.seal)
    return replace(head, checksums=with_values(head.checksums, secret.checksums))


def opened_heads(listed: PartsListed, key: ObjectKey | None) -> tuple[PartHead, ...]:
    """`opened_head` for a page of the parts of an upload."""
    if key is None:
        return listed.parts
    return tuple(opened_head(UploadedPart(head, listed.chunks.get(head.number, ())), key) for head in listed.parts)
