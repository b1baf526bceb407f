"""Records and segment headers: they are read as written, and nothing else passes for one."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from metaraft.journal.records import (
    FORMAT,
    HEADER_BYTES,
    RECORD_BYTES,
    Read,
    RecordCodec,
    RecordKind,
    SegmentHeader,
    decode_header,
)

HEADER = SegmentHeader("a-cluster", 3, "ab" * 16, 7, 2**40, 2**41, b"saltsalt")
U64 = st.integers(0, 2**64 - 1)


def reader(data: bytes, base: int = 0) -> Read:
    """Read bytes that begin at `base` of a file."""
    return lambda length, offset: data[offset - base : offset - base + length]


@given(
    kind=st.sampled_from(RecordKind), position=st.integers(512, 2**62), back=st.integers(0, 400), index=U64, term=U64
)
def test_a_record_is_read_as_it_was_written(kind: RecordKind, position: int, back: int, index: int, term: int) -> None:
    codec, data = HEADER.codec, b"some data" * (index % 3)
    raw = codec.encode(kind, position, position - back, index, term, data) + data
    record = codec.decode(b"before" + raw + b"after", 6, position)
    assert record is not None
    assert (record.kind, record.position, record.synced) == (kind, position, position - back)
    assert (record.index, record.term, record.data, record.end) == (index, term, data, position + len(raw))


def test_a_record_of_another_position_segment_or_length_is_invalid() -> None:
    codec = HEADER.codec
    raw = codec.encode(RecordKind.ENTRY, 600, 512, 9, 2, b"data") + b"data"
    other = SegmentHeader("a-cluster", 3, "ab" * 16, 7, 2**40, 2**41, b"tlas4321").codec
    assert codec.decode(raw, 0, 600) is not None
    assert codec.decode(raw, 0, 608) is None
    assert other.decode(raw, 0, 600) is None
    assert codec._replace(seed=codec.seed ^ 1).decode(raw, 0, 600) is None
    for short in range(len(raw)):
        assert codec.decode(raw[:short], 0, 600) is None


def written(codec: RecordCodec, base: int, sizes: list[int], batch: int = 1) -> tuple[bytes, list[int]]:
    """Encode entries of these sizes from `base` on, `batch` to a sync; returns their bytes and positions."""
    raw, positions, synced = b"", [], base
    for at, size in enumerate(sizes):
        position = base + len(raw)
        if at % batch == 0:
            synced = position
        data = bytes([at % 251]) * size
        raw += codec.encode(RecordKind.ENTRY, position, synced, at + 1, 1, data) + data
        positions.append(position)
    return raw, positions


@pytest.mark.parametrize("base", [HEADER_BYTES, 5 * 2**30])
def test_a_walk_finds_records_larger_than_its_window_and_across_its_end(base: int) -> None:
    sizes = [0, 700_000, 3 << 20, 1, 0, (1 << 20) - RECORD_BYTES, (1 << 20) - RECORD_BYTES - 1, 500, 1 << 20]
    codec = HEADER.codec
    raw, positions = written(codec, base, sizes)
    found = [
        (record.position, len(record.data)) for record in codec.iter_records(reader(raw, base), base, base + len(raw))
    ]
    assert found == list(zip(positions, sizes, strict=True))
    assert [record.index for record in codec.iter_records(reader(raw, base), positions[3], base + len(raw))] == [
        4,
        5,
        6,
        7,
        8,
        9,
    ]


def test_a_walk_ends_before_an_invalid_record_and_at_zeros() -> None:
    codec = HEADER.codec
    raw, positions = written(codec, 0, [100] * 5)
    padded = raw + bytes(5000)
    assert len(list(codec.iter_records(reader(padded), 0, len(padded)))) == 5
    broken = bytearray(padded)
    broken[positions[3] + 50] ^= 4
    assert len(list(codec.iter_records(reader(bytes(broken)), 0, len(padded)))) == 3


def test_only_a_record_of_a_later_batch_proves_that_an_invalid_one_was_synced() -> None:
    codec = HEADER.codec
    raw, positions = written(codec, 0, [400_000] * 9, batch=3)
    read = reader(raw)
    # The last batch proves nothing about itself.
    assert codec.find_record_proving_sync(read, positions[6], len(raw)) is None
    assert codec.find_record_proving_sync(read, positions[8], len(raw)) is None
    proof = codec.find_record_proving_sync(read, positions[5], len(raw))
    assert proof is not None
    assert proof.synced == positions[6]
    assert codec.find_record_proving_sync(reader(raw[: positions[6]]), positions[4], positions[6]) is None


def test_records_inside_an_entrys_data_prove_nothing() -> None:
    codec = HEADER.codec
    other = SegmentHeader("a-cluster", 3, "ab" * 16, 7, 2**40, 2**41, b"a guess!").codec
    forged = b"".join(other.encode(RecordKind.MARK, at, at, 0, 0) for at in range(40, 40_000, RECORD_BYTES))
    raw = codec.encode(RecordKind.ENTRY, 0, 0, 1, 1, forged) + forged
    assert codec.find_record_proving_sync(reader(raw), 0, len(raw)) is None


def test_a_header_is_read_as_written_and_any_flipped_bit_is_detected() -> None:
    raw = HEADER.encode()
    assert len(raw) == HEADER_BYTES
    assert decode_header(raw) == HEADER
    for bit in range(HEADER_BYTES * 8):
        bad = bytearray(raw)
        bad[bit // 8] ^= 1 << bit % 8
        assert decode_header(bytes(bad)) is None
    assert decode_header(raw[:-1]) is None
    assert decode_header(b"") is None


def test_a_header_of_another_format_returns_its_version(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("metaraft.journal.records.FORMAT", FORMAT + 1)
    raw = HEADER.encode()
    monkeypatch.undo()
    assert decode_header(raw) == FORMAT + 1


def test_names_that_do_not_fit_are_refused() -> None:
    with pytest.raises(ValueError, match="holds at most"):
        SegmentHeader("x" * 500, 1, "ab" * 16, 1, 1, 0, b"saltsalt").encode()
