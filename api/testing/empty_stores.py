"""The server behind the pytest plugin. For each line on standard input, it replaces its store with an empty store.

All roles run in this process, and each store has a new folder. So nothing outlives a test, not even a locked object.
Only the ports and the root key stay the same. The next store starts while a test is running, and then waits for the
ports.
"""

import gc
import json
import os
import random
import re
import secrets
import shutil
import signal
import tempfile
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, closing
from functools import cache, partial
from itertools import count
from pathlib import Path

import lmdb
import trio

from api.app import ApiComponents, build_api_process
from api.core.access.call import Call
from api.core.access.principal import Principal
from api.process import Ports, start_services
from api.runtime.server.server import serve
from api.runtime.server.sockets import Listener, bind, socket_address_of
from chunkd.server import ChunkServer
from chunkd.store import layout
from chunkd.store.store import Store
from cluster import identity, machine
from cluster.config import (
    FILE_NAME,
    FORMAT,
    ApiConfig,
    AuditConfig,
    ChunkdConfig,
    Config,
    MemberConfig,
    MirrorConfig,
    S3Config,
    StewardConfig,
    dump,
)
from cluster.disk import Disk, StrPath
from cluster.feature_level import LEVEL
from cluster.limits import GIB, MIB, UNIX_PATH_BYTES_MAX, Limits, Timings
from cluster.local.first_layout import was_created_by_server_command
from cluster.log import configure
from cluster.process import raise_open_files_limit
from metaraft.protocol.model import DEFAULT_BUCKET
from metaraft.server.member import Member
from metaraft.storage.member_folder import create_member_files
lazy from api.steward.process import run_steward

_START_S = 120
"""The startup timeout of a store."""

_STEWARD_DELAY_S = 0.3
"""The delay before a store's steward starts. Most tests finish before they need any background work."""


def main(*, like_minio: bool) -> None:
    """Serve stores until standard input closes or contains a non-empty line. Prints the URLs and keys of each store."""
    signal.alarm(_START_S)
    _speed_up_stores()
    configure("api", "api-1")
    raise_open_files_limit()
    ports, key = (
        Ports(bind("127.0.0.1:0", shared=False), bind("127.0.0.1:0", shared=False)),
        identity.random_credentials(),
    )
    gc.freeze()
    gc.set_threshold(20_000, 20, 50)
    gc.enable()
    # Use /tmp if the default temporary directory has a long path, because the paths of the Unix sockets inside it have
    # a length limit.
    is_short = len(os.fsencode(tempfile.gettempdir())) < UNIX_PATH_BYTES_MAX - 40
    with tempfile.TemporaryDirectory(prefix="trilith-", dir=None if is_short else "/tmp") as parent:  # noqa: S108
        trio.run(
            _run_stores, (_build_config(f"{parent}/{number}", like_minio=like_minio) for number in count()), key, ports
        )


def _speed_up_stores() -> None:
    """Speed up the creation of stores by disabling fsync and caching the machine's resource limits.

    Syncing is unnecessary, because no store outlives its process.
    """
    vars(machine).update(available_cores=cache(machine.available_cores), memory_limit=cache(machine.memory_limit))
    os.fsync = os.fdatasync = lambda fd: None
    vars(lmdb).update(open=partial(lmdb.open, sync=False))


class _LazyDirectoryDisk(Disk):
    """A disk that creates each of the 256 chunk directories only when it gets its first file. Creating all of them
    takes 40 ms (measured)."""

    def make_new_directory(self, directory: StrPath) -> None:
        if not re.search(r"/[0-9a-f]{2}$", os.fspath(directory)):
            super().make_new_directory(directory)

    def rename(self, source: Path, target: Path) -> None:
        target.parent.mkdir(exist_ok=True)
        super().rename(source, target)

    def sync_filesystem(self, path: Path) -> None:
        """Do nothing, because syncing the file system would wait for the files of other programs."""


def _new_chunk_store(config: Config, node: ChunkdConfig) -> Store:
    folder, disk = config.path(node.directory), _LazyDirectoryDisk()
    layout.format_disk(folder, config.cluster_id, node.disk_id, disk=disk)
    return Store(
        folder,
        cluster_id=config.cluster_id,
        disk_id=node.disk_id,
        limits=config.limits,
        timings=config.timings,
        disk=disk,
    )


def _build_config(folder: str, *, like_minio: bool) -> Config:
    new_id = partial(secrets.token_hex, 16)
    return Config(
        format=FORMAT,
        cluster_id=new_id(),
        founding_level=LEVEL,
        copies=1,
        member=(MemberConfig(name="meta-1", slot=1, incarnation=new_id(), listen="unix:run/m", directory="meta-1"),),
        chunkd=(ChunkdConfig(name="chunk-1", disk_id=new_id(), listen="unix:run/c", directory="chunk-1", zone="a"),),
        api=(ApiConfig(name="api-1"),),
        steward=(StewardConfig(name="steward-1"),),
        s3=S3Config(like_minio=like_minio),
        audit=AuditConfig(enabled=False),
        mirror=MirrorConfig(enabled=False),
        limits=Limits(free_bytes_min=MIB, free_percent_min=0, disk_reserve_bytes=0, map_bytes=16 * GIB),
        timings=Timings(failed_login_s=0, metadata_deadline_s=30),
        base=folder,
    )


class _ZeroTimeoutRandom(random.Random):
    """A random source that makes the election timeout zero, for a member that is the only candidate."""

    def uniform(self, a: float, b: float) -> float:
        return 0.0


async def _run_stores(configs: Iterator[Config], key: identity.Credentials, ports: Ports) -> None:
    """Serve one empty store after another, until standard input closes."""
    turn = trio.Lock()

    async def run_next() -> None:
        async with _new_store(config := next(configs), key) as (services, apps):
            await turn.acquire()
            await _open_ports(services, apps, ports)
            services.start_soon(_run_steward, config)
            _print_urls_and_keys(key, ports)
            stores.start_soon(run_next)
            while (goes_on := await _wait_for_empty_input_line()) and not _was_store_used(apps):
                _print_urls_and_keys(key, ports)
        if not goes_on:
            stores.cancel_scope.cancel()
        turn.release()
        await trio.to_thread.run_sync(partial(shutil.rmtree, config.base, ignore_errors=True))

    async with trio.open_nursery() as stores:
        stores.start_soon(run_next)


@asynccontextmanager
async def _new_store(config: Config, key: identity.Credentials) -> AsyncIterator[tuple[trio.Nursery, ApiComponents]]:
    """Start an empty store that accepts writes, and yield the nursery of its services and its components. The store has
    no ports yet."""
    (node,), (disk,) = config.member, config.chunkd
    me, key_file = partial(identity.NodeIdentity, config.cluster_id), config.path(config.identity.cluster_key)
    config.path(config.run).mkdir(mode=0o700, parents=True)
    config.path(FILE_NAME).write_text(dump(config))
    identity.write_credentials(config.path(config.identity.credentials), key)
    identity.make_cluster_key(key_file)
    create_member_files(config, node)
    apps = build_api_process(config, "api-1", me("api-1"), key, identity.read_cluster_key(key_file))
    with (
        closing(Member(config, node, me(node.name), random=_ZeroTimeoutRandom())) as member,
        closing(_new_chunk_store(config, disk)) as chunks,
    ):
        async with trio.open_nursery() as nursery:
            await nursery.start(member.run)
            await nursery.start(ChunkServer(chunks, disk, config, me(disk.name)).run)
            await start_services(nursery, apps, config, me("api-1"))
            await _wait_until_store_ready_and_empty(apps, config)
            yield nursery, apps
            nursery.cancel_scope.cancel()


def _print_urls_and_keys(key: identity.Credentials, ports: Ports) -> None:
    signal.alarm(0)
    urls = [f"http://{socket_address_of(one)}" for one in (ports.object, ports.operator)]
    os.write(1, json.dumps([*urls, key.access_key, key.secret_key]).encode() + b"\n")


async def _wait_for_empty_input_line() -> bool:
    """Wait for the next empty line on standard input. Return False if the input is closed or contains anything else."""
    await trio.lowlevel.wait_readable(0)
    signal.alarm(_START_S)
    return os.read(0, 1) == b"\n"


def _was_store_used(apps: ApiComponents) -> bool:
    return bool(apps.counters.requests or apps.connections.open or apps.operator_connections.open)


async def _wait_until_store_ready_and_empty(apps: ApiComponents, config: Config) -> None:
    """Wait until the store accepts writes, and delete its default bucket."""
    await apps.process.bucket_made.wait()
    # Poll, because no event signals that the disks are ready.
    while not all(one.registered and one.status for one in apps.nodes.status()):  # noqa: ASYNC110
        await trio.sleep(0.001)
    if not was_created_by_server_command(config):
        call = Call(Principal(apps.keyring.root, "root"), trio.current_time() + _START_S, next(apps.ids))
        await apps.operations.buckets.delete(DEFAULT_BUCKET, call)


async def _open_ports(nursery: trio.Nursery, apps: ApiComponents, ports: Ports) -> None:
    """Start serving on duplicates of the listening sockets. A server closes its sockets, and the next store needs the
    same ports."""
    apps.process.ports |= {"object": ports.object.getsockname()[1], "operator": ports.operator.getsockname()[1]}
    start = partial(nursery.start, partial(serve, ids=apps.ids, stopping=trio.Event(), graceful_s=0))
    await start("own", apps.object, [Listener(ports.object.dup())], apps.connections)
    await start("hypercorn", apps.operator, [Listener(ports.operator.dup())], apps.operator_connections)


async def _run_steward(config: Config) -> None:
    await trio.sleep(_STEWARD_DELAY_S)
    (node,) = config.steward
    await run_steward(config, node, identity.NodeIdentity(config.cluster_id, node.name))
