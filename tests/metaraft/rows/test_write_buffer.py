"""Buffered changes and rows that were read ahead give the same answers and rows as direct writes."""

from hypothesis import given
from hypothesis import strategies as st

from metaraft.rows import write_buffer
from metaraft.rows.memory import MemoryRows
from metaraft.rows.schema import chunk_key, version_key, versions_prefix, versions_range_end
from metaraft.rows.write_buffer import WriteBuffer

PREFIXES = [versions_prefix(1, 1, key) for key in (b"a", b"ab")]
CHUNKS = [chunk_key(1, bytes(3), bytes([number]) * 32) for number in range(2)]
KEYS = [version_key(prefix, revision) for prefix in PREFIXES for revision in (1, 2)] + CHUNKS
STEPS = "put", "insert or delete", "get", "first", "scan", "read ahead", "flush"


@given(st.lists(st.tuples(st.sampled_from(STEPS), st.sampled_from(KEYS), st.sampled_from(PREFIXES)), max_size=60))
def test_the_buffer_is_invisible(steps):
    direct, buffer = MemoryRows(), WriteBuffer(MemoryRows())
    for number, (step, key, prefix) in enumerate(steps):
        span, exists = (prefix, versions_range_end(prefix)), direct.get(key) is not None
        match step:
            case "read ahead":
                buffer.read_ahead(PREFIXES + CHUNKS)
            case "flush":
                buffer.flush()
            case "get":
                assert buffer.get(key) == direct.get(key)
            case "first":
                assert buffer.first(*span) == direct.first(*span)
            case "scan":
                assert [*buffer.scan(*span)] == [*direct.scan(*span)]
            case "insert or delete" if exists:
                direct.delete(key)
                buffer.delete(key)
            case _:
                for rows in (direct, buffer):
                    (rows.put if step == "put" else rows.insert)(key, b"%d" % number)
    buffer.flush()
    assert [*buffer.stored.scan(b"\0", b"\xff")] == [*direct.scan(b"\0", b"\xff")]


def test_reading_ahead_stops_at_its_limit(monkeypatch):
    monkeypatch.setattr(write_buffer, "READ_AHEAD_BYTES_MAX", 10)
    buffer = WriteBuffer(stored := MemoryRows())
    for prefix in PREFIXES:
        stored.put(version_key(prefix, 1), bytes(11))
    buffer.read_ahead(PREFIXES)
    assert len(buffer._newest) == 1
