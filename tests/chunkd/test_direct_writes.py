"""Replicas that are written past the page cache are the same files as others, on any file system."""

import ctypes
import errno
from pathlib import Path

import pytest
import trio

from chunkd.protocol.chunk_format import PIECE_BYTES, compute_id_and_hashes, encode_header
from cluster.errors import Unavailable
from cluster.limits import BLOCK_BYTES, CHUNK_BYTES
from cluster.rpc.shared_memory import SharedMemory
from tests.chunkd.daemon import daemon, make_config, soon
from tests.disk import FaultyDisk
from tests.seeded import random_bytes

SECTOR_BYTES = 4096


class DirectDisk(FaultyDisk):
    """Counts the bytes of direct writes, and fails them after `bytes_max`. None: the file system has no O_DIRECT."""

    def __init__(self, bytes_max: int | None = CHUNK_BYTES, code: int = errno.EINVAL) -> None:
        super().__init__()
        self.direct_bytes = 0
        self._bytes_max, self._code, self._direct = bytes_max, code, False

    def set_direct_io(self, fd, bypass):
        if bypass and self._bytes_max is None:
            raise OSError(errno.EINVAL, "no O_DIRECT")
        self._direct = bypass

    def write(self, fd, buffers, offset):
        if not self._direct:
            return super().write(fd, buffers, offset)
        (view,) = buffers
        assert offset % SECTOR_BYTES == len(view) % SECTOR_BYTES == 0
        assert view.readonly or ctypes.addressof(ctypes.c_char.from_buffer(view)) % SECTOR_BYTES == 0
        if self.direct_bytes == self._bytes_max:
            raise OSError(self._code, "injected")
        written = super().write(fd, [view[: self._bytes_max - self.direct_bytes]], offset)
        self.direct_bytes += written
        return written


async def put(client, data: bytes, *, shared: bool, cached: bool = False) -> tuple[bytes, bytes]:
    memory = SharedMemory(CHUNK_BYTES)
    memory[: len(data)] = data
    chunk_id, hashes = compute_id_and_hashes(data)
    file = memory.file if shared else None
    await client.put(chunk_id, hashes, data, seen=1, deadline=soon(), file=file, cached=cached)
    return chunk_id, hashes


@pytest.mark.sample(every=5)
@pytest.mark.parametrize("shared", [True, False])
@pytest.mark.parametrize("bytes_max", [None, 0, PIECE_BYTES + SECTOR_BYTES, CHUNK_BYTES])
@pytest.mark.parametrize("size", [PIECE_BYTES, PIECE_BYTES + 1, 3 * PIECE_BYTES - 1])
async def test_the_file_is_whole_and_synced_wherever_direct_writes_are_refused(
    tmp_path: Path, size: int, bytes_max: int | None, shared: bool
) -> None:
    data, disk = random_bytes(size), DirectDisk(bytes_max)
    async with daemon(make_config(tmp_path), disk) as (client, _):
        chunk_id, hashes = await put(client, data, shared=shared)
    disk.cut_power(lose_renames=True)
    (file,) = await trio.Path(tmp_path).rglob(chunk_id.hex())
    assert await file.read_bytes() == encode_header(size, hashes) + data
    assert disk.direct_bytes == min(bytes_max or 0, size - size % BLOCK_BYTES)


async def test_a_cached_replica_is_not_written_directly(tmp_path: Path) -> None:
    disk = DirectDisk()
    async with daemon(make_config(tmp_path), disk) as (client, store):
        await put(client, random_bytes(PIECE_BYTES), shared=True, cached=True)
        assert (store.count, disk.direct_bytes) == (1, 0)


@pytest.mark.parametrize(("number", "code"), [(errno.EIO, "DiskFailed"), (errno.ENOSPC, "DiskFull")])
async def test_a_direct_write_that_fails_is_not_repeated(tmp_path: Path, number: int, code: str) -> None:
    async with daemon(make_config(tmp_path), DirectDisk(0, number)) as (client, store):
        with pytest.raises(Unavailable) as raised:
            await put(client, random_bytes(PIECE_BYTES), shared=True)
        assert (raised.value.code, store.count) == (code, 0)
