"""The daemon as a process on real file systems that are read-only, full or frozen, or that die at rest."""

import subprocess
import sys
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import pytest
import trio
from msgspec.structs import replace

from chunkd.protocol.client import ChunkClient
from chunkd.store.layout import format_disk
from cluster.config import dump
from cluster.errors import TrilithError
from cluster.identity import NodeIdentity
from cluster.limits import MIB, Limits
from tests.chunkd.daemon import make_config, soon
from tests.chunkd.transfers import get, put
from tests.polling import TIMEOUT_S, until
from tests.probe.mounted_drives import Drives
from tests.seeded import random_bytes

pytestmark = pytest.mark.probe

LIMITS = Limits(disk_reserve_bytes=0, free_bytes_min=0, free_percent_min=0, transfers_max=8)


class OnDrive:
    """A daemon whose disk has a file system of its own."""

    def __init__(self, drives, folder, kind):
        self.drives, self.drive, self.chunks = drives, drives.mount("drive", kind, 320 * MIB), {}
        config = make_config(folder, limits=LIMITS)
        node = replace(config.chunkd[0], directory="drive", listen=f"unix:{folder}/n1")
        self.config = replace(config, chunkd=(node,))
        format_disk(drives.seen(self.drive), config.cluster_id, node.disk_id)
        (folder / "cluster.toml").write_text(dump(self.config))

    @asynccontextmanager
    async def running(self, program=("-m", "chunkd")):
        """The daemon is killed at the end, so its pack has no index."""
        config = self.config
        line = [sys.executable, *program, "--config", Path(config.base, "cluster.toml"), "--node", "n1"]
        with subprocess.Popen([*self.drives.enter, *line]) as self.process:  # noqa: ASYNC220
            try:
                async with trio.open_nursery() as nursery:
                    self.client = ChunkClient(config.chunkd[0], config, NodeIdentity(config.cluster_id, "tester"))
                    await nursery.start(self.client.run)
                    with trio.fail_after(TIMEOUT_S):
                        await self.client.wait_connected()
                    await self.client.send_current_revision((await self.status()).boot, 1, deadline=soon())
                    yield self.client
                    nursery.cancel_scope.cancel()
            finally:
                self.process.kill()

    async def status(self):
        return await self.client.status(deadline=soon())

    async def put(self, *sizes):
        for data in map(random_bytes, sizes):
            self.chunks[await put(self.client, data)] = data

    async def serves(self, state):
        await until(self.status, lambda status: status.state == state and not status.loading)
        for chunk_id, data in self.chunks.copy().items():
            assert await get(self.client, chunk_id, 0, len(data)) == data


@pytest.fixture
def disk(tmp_path, kind):
    with Drives(tmp_path) as drives:
        yield OnDrive(drives, tmp_path, kind)


@pytest.mark.parametrize("kind", ["ext4", "xfs", "btrfs", "tmpfs"])
async def test_a_read_only_or_full_drive_is_read_until_writes_return(disk):
    async with disk.running():
        await disk.put(*[50_000] * 40, 300_000)
    disk.drives.run("find", disk.drive, "-type", "d", "-empty", "-delete")
    disk.drives.remount("ro", disk.drive)
    async with disk.running():
        await disk.serves("read_only")
        disk.drives.remount("rw", disk.drive)
        await disk.serves("ok")
        await disk.put(5000, 300_000)
    disk.drives.run("find", disk.drive, "(", "-empty", "-o", "-name", "format.copy", ")", "-delete")
    filler = disk.drives.fill(disk.drive)
    async with disk.running() as client:
        await disk.serves("full")
        before, deleted = (await disk.status()).packs.bytes, [*disk.chunks][:40:2]
        assert all(await client.delete(deleted, 9, deadline=soon()))
        disk.chunks = {one: data for one, data in disk.chunks.items() if one not in deleted}
        await until(disk.status, lambda status: status.packs.bytes < 0.6 * before)
        filler.unlink()
        await disk.serves("ok")
        await disk.put(5000, 300_000)


@pytest.mark.parametrize("kind", ["ext4", "xfs"])
async def test_a_frozen_drive_is_read_while_writes_pile_up(disk):
    async def attempt(call):
        with suppress(TrilithError):
            await call()

    async with disk.running() as client, trio.open_nursery() as nursery:
        deleted = await put(client, bytes(300_000))
        await disk.put(5000, 300_000)
        with disk.drives.frozen(disk.drive):
            nursery.start_soon(attempt, lambda: client.delete([deleted], 9, deadline=soon()))
            for size in (5000, 300_000) * 40:
                nursery.start_soon(attempt, lambda size=size: disk.put(size))
            await until(disk.status, lambda status: status.transfers == LIMITS.transfers_max)
            for _ in range(20):
                nursery.start_soon(attempt, lambda: client.has_chunks([deleted], deadline=soon()))
            await disk.serves("ok")


@pytest.mark.parametrize("kind", ["ext4"])
async def test_a_frozen_drive_is_noticed_without_a_write(disk):
    short = "server.DRIVE_PROBE_INTERVAL_S, server.DRIVE_WAIT_S = 0.1, 1"
    async with disk.running(("-c", f"from chunkd import __main__, server; {short}; __main__.main()")):
        await disk.serves("ok")
        with disk.drives.frozen(disk.drive):
            await until(disk.status, lambda status: "frozen" in status.reason)
        await disk.serves("ok")


@pytest.mark.parametrize("kind", ["ext4", "xfs"])
async def test_a_drive_that_dies_at_rest_is_noticed(disk, kind):
    async def is_noticed():
        with suppress(TrilithError):
            return (await disk.status()).state != "ok"
        return disk.process.poll() is not None

    async with disk.running():
        if kind == "ext4":
            disk.drives.remount("abort", disk.drive)
            await until(is_noticed)
        else:
            disk.drives.run("xfs_io", "-x", "-c", "shutdown", disk.drive)
            assert await trio.to_thread.run_sync(disk.process.wait, TIMEOUT_S) == 75
