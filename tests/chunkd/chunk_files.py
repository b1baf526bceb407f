"""Helpers to put and read chunks in a store, and to corrupt their files."""

from pathlib import Path

from chunkd.protocol.chunk_format import PIECE_BYTES, name_chunk
from chunkd.store.seen_revisions import Name
from chunkd.store.store import Store
from chunkd.store.writer import NewChunk


def put(store: Store, data: bytes, *, seen: int = 1, space: int = 1) -> Name:
    chunk_id, hashes = name_chunk(data)
    writer = store.begin((space, chunk_id), len(data), hashes, seen)
    if writer is not None:
        try:
            for start in range(0, len(data), PIECE_BYTES):
                writer.write(memoryview(data)[start : start + PIECE_BYTES])
            store.finish(writer, seen)
        finally:
            store.discard(writer)
    return space, chunk_id


def read(store: Store, name: Name) -> bytes:
    chunk = store.open_chunk(name)
    data = bytearray(chunk.length)
    chunk.read_into(memoryview(data), 0)
    chunk.close()
    return bytes(data)


def file_of(tmp_path: Path, name: Name) -> Path:
    return tmp_path / "disk" / f"space-{name[0]}" / f"{name[1][0]:02x}" / name[1].hex()


def flip(path: Path, offset: int) -> None:
    data = bytearray(path.read_bytes())
    data[offset] ^= 1
    path.write_bytes(data)


def corrupt(path: Path, damage: str) -> None:
    content = path.read_bytes()
    match damage:
        case "flip":
            flip(path, len(content) - 1)
        case "header":
            flip(path, 30)
            flip(path, len(content) - 1)  # otherwise the header is derived from the data
        case "short":
            path.write_bytes(content[:-1])
        case "long":
            path.write_bytes(content + b"x")
        case "empty":
            path.write_bytes(b"")


def set_revision(store: Store, revision: int) -> None:
    store.seen.set_current_revision(1, store.seen.boot, revision)


def as_chunk(data: bytes) -> NewChunk:
    """An entry for `Store.put_many`."""
    chunk_id, hashes = name_chunk(data)
    return NewChunk((1, chunk_id), memoryview(data), hashes)


def compact(store: Store) -> None:
    """Do all compaction that is due."""
    assert not all(store.compact() for _ in range(10_000))
