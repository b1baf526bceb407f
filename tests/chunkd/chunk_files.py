"""Helpers to put and read chunks in a store, and to corrupt their files."""

from pathlib import Path

from chunkd.protocol.chunk_format import PIECE_BYTES, compute_id_and_hashes
from chunkd.store.seen_revisions import ChunkName
from chunkd.store.store import Store
from chunkd.store.writer import UnverifiedChunk


def put(store: Store, data: bytes, *, seen: int = 1, space: int = 1) -> ChunkName:
    chunk_id, hashes = compute_id_and_hashes(data)
    writer = store.begin_put((space, chunk_id), len(data), hashes, seen)
    if writer is not None:
        try:
            for start in range(0, len(data), PIECE_BYTES):
                writer.write(memoryview(data)[start : start + PIECE_BYTES])
            store.finish_put(writer, seen)
        finally:
            store.discard_writer(writer)
    return space, chunk_id


def read(store: Store, name: ChunkName) -> bytes:
    chunk = store.open_chunk(name)
    data = bytearray(chunk.length)
    chunk.read_into(memoryview(data), 0)
    chunk.close()
    return bytes(data)


def file_of(tmp_path: Path, name: ChunkName) -> Path:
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


def as_chunk(data: bytes) -> UnverifiedChunk:
    """An entry for `Store.put_many`."""
    chunk_id, hashes = compute_id_and_hashes(data)
    return UnverifiedChunk((1, chunk_id), memoryview(data), hashes)


def compact(store: Store) -> None:
    """Do all compaction that is due."""
    assert not all(store.compact() for _ in range(10_000))
