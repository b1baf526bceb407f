"""Runs one chunk daemon: `python -P -m chunkd --config FILE --node NAME [--prepare]`.

Exit codes:
* 0: stopped by SIGTERM or SIGINT, or the disk was prepared.
* 70: internal failure.
* 74: the disk cannot be read.
* 75: the disk was lost while the daemon ran.
* 78: wrong configuration or folder. This includes a folder without its disk id, and an unmounted disk.
"""

import argparse
import shutil
import signal
import sys
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import cache, lru_cache
from pathlib import Path

import trio
from msgspec.structs import replace

from chunkd.prepare import prepare_replacement
from chunkd.protocol.messages import DiskState
from chunkd.server import ChunkServer, DiskGone
from chunkd.store import layout
from chunkd.store.health import DiskHealth
from chunkd.store.store import Store
from cluster.config import FILE_NAME, ChunkdConfig, Config, check_folder_available, load
from cluster.errors import Refused, TrilithError, Unavailable
from cluster.exit_codes import RoleExit
from cluster.identity import load_identity
from cluster.idle import run_idle_tracker
from cluster.limits import CHUNK_BYTES
from cluster.local.hints import replace_disk_command
from cluster.log import get_logger
from cluster.outside_proxy import apply_outbound_config
from cluster.process import (
    initialize_node,
    make_malloc_retain_freed_memory,
    notify_supervisor_ready,
    use_single_malloc_arena,
)
from cluster.rpc.catch_up import catch_up_key_registry
from cluster.tasks import leaf_exceptions
lazy from cluster.local.supervisor import RUN_NAME, request_node_start

CHUNK_LISTING_WAIT_S = 0.05
"""How long the daemon waits at startup for its chunks to be listed, so that a small disk reports the right chunk count
from the start."""

_log = get_logger("chunkd")


def main() -> int:
    """Run the chunk daemon named on the command line, and return the exit code."""
    parser = argparse.ArgumentParser(prog="python -m chunkd", description="Run one chunk daemon of a Trilith cluster.")
    parser.add_argument("--prepare", action="store_true", help="format an empty folder as a disk, and exit")
    options = initialize_node("chunkd", parser)
    try:
        config = load(options.config)
        apply_outbound_config(config.outbound)
        node = config.node_named(options.node)
        if not isinstance(node, ChunkdConfig):
            raise Refused("WrongRole", f"{options.node} is not a chunk daemon in {options.config}")
        check_folder_available(node)
        if options.prepare:
            _prepare_disk(node, config)
        else:
            configure_malloc()
            trio.run(run, node, config)
    except Exception as error:  # noqa: BLE001 - each error becomes an exit code and a log line
        return _log_fatal_error(error)
    return RoleExit.DONE


def _prepare_disk(node: ChunkdConfig, config: Config) -> None:
    """Format the node's first disk, or a replacement disk, which gets a new id.

    For a replacement, also ask the supervisor to start the node, in case the supervisor has stopped restarting it.
    Raises the same errors as `layout.format_disk`.
    """
    directory = config.path(node.directory)
    # The config file has a temporary name while the cluster is being created.
    if not Path(config.base, FILE_NAME).exists():
        layout.format_disk(directory, config.cluster_id, node.disk_id)
        return
    disk_id = prepare_replacement(config, node)
    _log.info("prepared", folder=str(directory), disk=disk_id, next=replace_disk_command(node.name, config.base))
    request_node_start(Path(config.base, RUN_NAME), node.name)


async def run(node: ChunkdConfig, config: Config) -> None:
    """Serve until SIGTERM or SIGINT."""
    me = load_identity(config, node.name)
    await catch_up_key_registry(config, me)
    store = await trio.to_thread.run_sync(open_store, node, config)
    try:
        with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
            async with trio.open_nursery() as nursery:
                server = ChunkServer(store, node, config, me)
                await trio.to_thread.run_sync(store.wait_until_chunks_listed, CHUNK_LISTING_WAIT_S)
                listening = await nursery.start(server.run)
                state, reason, total, free = store.state()
                _log.info(
                    "ready",
                    listen=str(listening),
                    disk=store.disk_id.hex(),
                    state=state,
                    reason=reason,
                    loading=store.is_loading,
                    chunks=store.count,
                    bytes_total=total,
                    bytes_free=free,
                )
                notify_supervisor_ready()
                nursery.start_soon(run_idle_tracker, config)
                async for number in signals:
                    _log.info("ending", signal=signal.Signals(number).name)
                    break
                await server.drain()
                nursery.cancel_scope.cancel()
    finally:
        store.close()


def _member_drive_check(folder: Path, config: Config) -> Callable[[], bool]:
    """Return a function that finds out whether a metadata member uses the file system of a disk's folder."""

    def shares_drive(members: Iterable[Path]) -> bool:
        for member in members:
            with suppress(OSError):
                if member.stat().st_dev == folder.stat().st_dev:
                    return True
        return False

    if not config.is_server:
        return cache(lambda: shares_drive(config.path(one.directory) for one in config.member if one.directory))
    # A server moves its members between its drives while it runs. Without writes, the drive must be able to sleep.
    at_fill_level = lru_cache(1)(lambda _free: shares_drive(folder.parent.glob("meta-*/store")))
    return lambda: at_fill_level(shutil.disk_usage(folder).free // CHUNK_BYTES)


def open_store(node: ChunkdConfig, config: Config) -> Store:
    """Open the node's disk.

    Raises the same errors as `Store`. If the folder is not a disk (Refused, NoDisk), the message includes the command
    that replaces the disk.
    """

    def log_state_change(state: DiskState, reason: str) -> None:
        (_log.info if state == "ok" else _log.error)("disk_state", state=state, reason=reason)

    # A takeover of MinIO's drives deletes only failed copies, and needs their space immediately.
    timings = replace(config.timings, trash_s=0.0) if config.is_minio_takeover_unfinished else config.timings
    try:
        store = Store(
            config.path(node.directory),
            cluster_id=config.cluster_id,
            disk_id=node.disk_id,
            node=node.name,
            limits=config.limits,
            timings=timings,
            health=DiskHealth(log_state_change),
        )
    except Refused as error:
        if error.code != "NoDisk":
            raise
        raise Refused(
            error.code,
            f"{error.message} To replace the disk with a new, empty one, run "
            f"{replace_disk_command(node.name, config.base)}",
        ) from error
    store.capacity.shares_drive_with_member = _member_drive_check(config.path(node.directory), config)
    return store


def configure_malloc() -> None:
    """Configure malloc to keep freed buffers for reuse, and to use one heap for all threads."""
    make_malloc_retain_freed_memory()
    use_single_malloc_arena()  # otherwise each thread that has run a compaction keeps its own 4 MiB


def _log_fatal_error(error: Exception) -> int:
    """Log the error that stopped the process, and return the matching exit code."""
    errors = list(leaf_exceptions(error))
    for kind, event, code in (
        (Refused, "refused", RoleExit.CONFIG),
        (DiskGone, "disk_gone", RoleExit.AGAIN),
        (Unavailable, "not_started", RoleExit.INTERNAL),  # the listen address may not be assigned to this host yet
        (OSError, "disk_unreadable", RoleExit.DISK),
    ):
        if all(isinstance(one, kind) for one in errors):
            for one in errors:
                _log.error(event, reason=str(one), **({"code": one.code} if isinstance(one, TrilithError) else {}))
            return code
    _log.error("failed", exc_info=error)
    return RoleExit.INTERNAL


if __name__ == "__main__":
    sys.exit(main())
