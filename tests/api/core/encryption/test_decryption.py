"""The decryption of pieces that follow each other, repeat bytes, or span parts."""

from types import SimpleNamespace

from api.core.encryption.cipher import ObjectKey, PartWriteAttempt
from api.core.encryption.decryption import ReadDecryptor
from metaraft.protocol.model import ChunkRef
from tests.seeded import random_bytes


def test_a_piece_may_begin_and_end_anywhere():
    key, content, stored = ObjectKey(), random_bytes(300), b""
    decryption = ReadDecryptor(SimpleNamespace(encryption=True), key)
    for number, size in enumerate([100, 0, 37, 163], 1):
        attempt, start = PartWriteAttempt(key, number), len(stored)
        chunks = [ChunkRef(chunk_id=bytes(32), offset=0, length=size, stored=size)]
        _, _, seal = attempt.finish(size, chunks, bytes(16), {})
        decryption.load_part_key(start, number, size, chunks, seal)
        stored += attempt.key.apply_keystream(0, content[start : start + size])

    for start, stop in [(3, 21), (21, 50), (41, 100), (100, 110), (90, 200), (200, 205), (250, 300), (0, 300)]:
        assert decryption.decrypt_piece(start, memoryview(stored)[start:stop]) == content[start:stop]
