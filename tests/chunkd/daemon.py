"""A store, a daemon and a client in one trio run, on a temporary folder."""

import itertools
import os
import tempfile
import time
from collections.abc import AsyncGenerator, Generator
from contextlib import asynccontextmanager, contextmanager, suppress
from pathlib import Path

import trio

from chunkd.protocol.client import ChunkClient
from chunkd.server import ChunkServer
from chunkd.store.layout import format_disk
from chunkd.store.store import Store
from cluster.config import ChunkdConfig, Config, MemberConfig
from cluster.disk import Disk
from cluster.identity import NodeIdentity
from cluster.limits import Limits, Timings
from tests.chunkd.sparse_disk import SparseDisk
from tests.replicas import OPEN_STORES

CLUSTER = "test-cluster"

_numbers = itertools.count()


def make_config(root: Path, *, nodes: int = 1, limits: Limits | None = None, zones: str = "") -> Config:
    """A configuration with chunk daemons n1, n2, ... under a folder, and their sockets in one with a short path.
    `zones` has a letter for the zone of each daemon."""
    sockets = Path(tempfile.gettempdir(), f"ck-{os.getpid()}-{next(_numbers)}")
    return Config(
        format=1,
        cluster_id=CLUSTER,
        member=(MemberConfig(name="m1", slot=1, incarnation="00" * 16, listen="unix:m1", directory="m1"),),
        chunkd=tuple(
            ChunkdConfig(
                name=f"n{number}",
                disk_id=f"{number:032x}",
                listen=f"unix:{sockets}/n{number}",
                directory=f"n{number}",
                zone=zones[number - 1 : number],
            )
            for number in range(1, nodes + 1)
        ),
        limits=limits or Limits(disk_reserve_bytes=0),
        timings=Timings(),
        base=str(root),
    )


def use_packs(store: Store, packs: bool = True) -> None:
    """Without `packs`, each new chunk gets a file, as large chunks do and as the small chunks on old disks have."""
    vars(store.packs).pop("should_pack_chunk", None)
    if not packs:
        store.packs.should_pack_chunk = lambda *_, **__: False


def open_disk(
    root: Path,
    disk: Disk | None = None,
    *,
    limits: Limits | None = None,
    timings: Timings | None = None,
    name: str = "disk",
    packs: bool = False,
    loaded: bool = True,
    wall=time.time,
) -> Store:
    """A store on a folder, prepared if it is not there."""
    if not (root / name).exists():
        format_disk(root / name, CLUSTER, "0" * 32, disk=SparseDisk() if isinstance(disk, SparseDisk) else None)
    store = Store(
        root / name,
        cluster_id=CLUSTER,
        disk_id="0" * 32,
        limits=limits or Limits(disk_reserve_bytes=0),
        timings=timings or Timings(),
        disk=disk,
        wall=wall,
    )
    use_packs(store, packs or (root / name / "packs").exists())
    if loaded:
        store.wait_until_chunks_listed()
    return store


@contextmanager
def node_store(config: Config, node: ChunkdConfig, disk: Disk | None = None) -> Generator[Store]:
    """A node's store, prepared if needed, closed at the end."""
    directory = config.path(node.directory)
    if not directory.exists():
        format_disk(
            directory, config.cluster_id, node.disk_id, disk=SparseDisk() if isinstance(disk, SparseDisk) else None
        )
    store = Store(
        directory,
        cluster_id=config.cluster_id,
        disk_id=node.disk_id,
        node=node.name,
        limits=config.limits,
        timings=config.timings,
        disk=disk,
    )
    store.wait_until_chunks_listed()
    sockets = Path(node.listen.removeprefix("unix:")).parent
    sockets.mkdir(mode=0o700, exist_ok=True)
    OPEN_STORES[directory] = store
    try:
        yield store
    finally:
        del OPEN_STORES[directory]
        store.close()
        with suppress(OSError):  # it still has the socket of another daemon
            sockets.rmdir()


@asynccontextmanager
async def daemon(
    config: Config, disk: Disk | None = None, *, number: int = 1, packs: bool = False
) -> AsyncGenerator[tuple[ChunkClient, Store]]:
    """A running daemon over its real socket, and a connected client."""
    node = config.chunkd[number - 1]
    with node_store(config, node, disk) as store:
        use_packs(store, packs or (config.path(node.directory) / "packs").exists())
        async with trio.open_nursery() as nursery:
            server = ChunkServer(store, node, config, NodeIdentity(config.cluster_id, node.name))
            await nursery.start(server.run)
            client = ChunkClient(node, config, NodeIdentity(config.cluster_id, "tester"))
            await nursery.start(client.run)
            with trio.fail_after(60):
                await client.wait_connected()
            yield client, store
            nursery.cancel_scope.cancel()


def soon(seconds: float = 30.0) -> float:
    """A deadline this many seconds from now."""
    return trio.current_time() + seconds
