"""Frames give back exactly their content, or an error."""

from compression import zstd
from random import Random

import pytest

from api.core.data.frame_sink import DecompressingSink
from api.core.data.frames import FrameReader, compress, may_be_compressible
from chaos.fuzz.mutations import mutate_bytes, split_bytes_randomly
from cluster.errors import Corrupt
from cluster.limits import CHUNK_BYTES, MIB
from metaraft.protocol.compression import FRAME_BYTES, Frames
from tests.api.core.compression.compressing import LOGS, MIXED, NOISE


def compressed(content):
    memory = memoryview(bytearray(content))
    frames = compress(memory, memory)
    return frames, bytes(memory[: frames.chunk_bytes] if frames else memory)


def read(frames, stored, start, stop, random):
    reader, pieces = FrameReader(frames, start, stop), []
    for piece in split_bytes_randomly(random, stored[slice(*frames.stored_byte_range(start, stop))]):
        reader.feed(piece)
        while reader.has_content_to_read:
            pieces.append(reader.read_nowait())
    return b"".join(pieces)


@pytest.mark.parametrize("size", [5000, FRAME_BYTES, FRAME_BYTES + 1, len(MIXED)])
def test_each_range_comes_back_from_its_frames_in_any_pieces(size):
    (frames, stored), random = compressed(MIXED[:size]), Random(size)
    assert frames.invalid() is None
    places = [*range(0, size, FRAME_BYTES), size, size - 1, *random.sample(range(size), 5)]
    for _ in range(30):
        start, stop = sorted(random.sample(sorted({*places}), 2))
        assert read(frames, stored, start, stop, random) == MIXED[start:stop]


def test_what_does_not_shrink_enough_is_stored_as_it_is():
    frames, stored = compressed(MIXED)
    assert stored[frames.frame_start(2) : frames.frame_start(3)] == MIXED[2 * FRAME_BYTES : 3 * FRAME_BYTES]
    for content in (b"x", NOISE, bytes(12_000) + NOISE[:88_000]):
        assert compressed(content) == (None, content)
    assert compressed(bytes(13_000) + NOISE[:87_000])[0] is not None


def test_the_sample_finds_each_run_of_text_that_could_save_enough():
    noise = NOISE * (CHUNK_BYTES // len(NOISE))
    assert not may_be_compressible(memoryview(noise))
    for at in (*range(0, MIB, FRAME_BYTES), CHUNK_BYTES - MIB):
        assert may_be_compressible(memoryview(noise[:at] + bytes(MIB) + noise[at + MIB :]))


def test_a_compressor_that_changes_a_byte_is_caught(monkeypatch):
    real = zstd.ZstdCompressor(options={zstd.CompressionParameter.checksum_flag: True})

    class Faulty:
        FLUSH_FRAME = real.FLUSH_FRAME

        def compress(self, frame, mode):
            return real.compress(bytes(frame[:-1]) + b"\xff", mode)

    monkeypatch.setattr(zstd, "ZstdCompressor", lambda **_: Faulty())
    with pytest.raises(Corrupt, match="does not decompress to its original content"):
        compressed(LOGS)


@pytest.mark.parametrize(
    ("size", "options"),
    [(MIB, {}), (4999, {}), (5000, {"checksum_flag": False}), (MIB, {"content_size_flag": False})],
)
def test_a_frame_with_another_size_or_without_a_checksum_is_not_decompressed(size, options):
    options = {zstd.CompressionParameter[name]: value for name, value in ({"checksum_flag": True} | options).items()}
    stored = zstd.compress(bytes(size), options=options)
    with pytest.raises(Corrupt, match="does not declare"):
        read(Frames.from_frame_lengths(5000, [len(stored)]), stored, 0, 5000, Random(1))


@pytest.mark.parametrize("rounds", [500, pytest.param(100_000, marks=pytest.mark.soak)])
def test_damaged_frames_and_lengths_give_the_content_or_an_error(rounds):
    content = (LOGS[:900] * 300)[: FRAME_BYTES + 5000]
    (frames, stored), random, refused = compressed(content), Random(rounds), 0
    tokens = (stored[:4], b"\x50\x2a\x4d\x18", b"\xff" * 8, bytes(3), stored)
    for _ in range(rounds):
        pieces = [stored[: frames.frame_start(1)], stored[frames.frame_start(1) :], frames.ends]
        which = random.randrange(3)
        pieces[which] = mutate_bytes(random, pieces[which], tokens)
        changed = (
            Frames(len(content), pieces[2])
            if which == 2
            else Frames.from_frame_lengths(len(content), map(len, pieces[:2]))
        )
        chunk = pieces[0] + pieces[1]
        # A frame of full length is content, and only the hashes of its blocks protect it.
        if changed.invalid() is None and changed.chunk_bytes == len(chunk) and len(pieces[1]) != 5000:
            try:
                assert read(changed, chunk, 0, len(content), random) == content
            except Corrupt:
                refused += 1
    assert refused > rounds // 4


class Hesitant:
    """A sink that lets each limited wait run out."""

    def __init__(self):
        self.pieces = []

    async def ready(self, _linger_s=None):
        return True

    async def take(self, piece, linger_s):
        self.pieces += [bytes(piece)] * (linger_s > 1)
        return linger_s > 1


async def test_a_slow_sink_gets_each_byte_once_in_bounded_pieces_and_nothing_of_a_bad_frame():
    (frames, stored), slow = compressed(MIXED), Hesitant()
    first, rest = memoryview(stored[:-5]), memoryview(bytes(5))
    sink = DecompressingSink(FrameReader(frames, 0, len(MIXED)), slow, MIB, None)
    assert [await sink.take(first, 1), await sink.ready(1), await sink.take(rest, 1)] == [True, False, False]
    assert [await sink.take(rest), await sink.ready()] == [True, True]
    with pytest.raises(Corrupt):
        await sink.finish()
    assert slow.pieces == [MIXED[:MIB], MIXED[MIB : 6 * FRAME_BYTES]]
