"""`python -P -m chunkd --config FILE --node NAME [--prepare]`: one chunk daemon.

Exit codes: 0 ended by SIGTERM or SIGINT (or the disk is prepared), 70 internal failure, 74 the disk cannot be read, 75
the disk was lost while the daemon ran, 78 wrong configuration or folder (also: a folder without its disk id, an
unmounted disk).
"""

import argparse
import signal
import sys
from pathlib import Path

import trio

from chunkd.prepare import prepare_replacement
from chunkd.protocol.messages import DiskState
from chunkd.server import ChunkServer, DiskGone
from chunkd.store import layout
from chunkd.store.health import Health
from chunkd.store.store import Store
from cluster.config import FILE_NAME, ChunkdConfig, Config, load, refuse_missing
from cluster.errors import Refused, TrilithError, Unavailable
from cluster.exit_codes import RoleExit
from cluster.identity import load_identity
from cluster.idle import allow_idling
from cluster.local.hints import replace_disk
from cluster.log import get_logger
from cluster.outside_proxy import set_proxy
from cluster.process import keep_freed_memory, notify_ready, start_role, use_one_heap
from cluster.rpc.catch_up import catch_up
from cluster.tasks import leaves

LISTED_S = 0.05
"""A start waits this long for the list of the chunks, so that a small disk reports their number at once."""

_log = get_logger("chunkd")


def main() -> int:
    """Run the chunk daemon named on the command line; returns the exit code."""
    parser = argparse.ArgumentParser(prog="python -m chunkd", description="One chunk daemon of a Trilith cluster.")
    parser.add_argument("--prepare", action="store_true", help="format an empty folder as a disk, and exit")
    options = start_role("chunkd", parser)
    try:
        config = load(options.config)
        set_proxy(config.outbound)
        node = config.role(options.node)
        if not isinstance(node, ChunkdConfig):
            raise Refused("WrongRole", f"{options.node} is not a chunk daemon in {options.config}")
        refuse_missing(node)
        if options.prepare:
            _prepare(node, config)
        else:
            keep_memory()
            trio.run(run, node, config)
    except Exception as error:  # noqa: BLE001 - each error becomes an exit code and a log line
        return _explain(error)
    return RoleExit.DONE


def _prepare(node: ChunkdConfig, config: Config) -> None:
    """Format the node's first disk, or a replacement disk, which gets a new id. For a replacement, also ask the
    supervisor to start the node, in case it has stopped restarting the node. Raises as `layout.prepare`."""
    from cluster.local.supervisor import RUN_NAME, ask_to_start  # 20 ms, not needed to start a daemon

    directory = config.path(node.directory)
    if not Path(config.base, FILE_NAME).exists():  # while a cluster is being created, its file has another name
        layout.prepare(directory, config.cluster_id, node.disk_id)
        return
    disk_id = prepare_replacement(config, node)
    _log.info("prepared", folder=str(directory), disk=disk_id, next=replace_disk(node.name, config.base))
    ask_to_start(Path(config.base, RUN_NAME), node.name)


async def run(node: ChunkdConfig, config: Config) -> None:
    """Serve until SIGTERM or SIGINT."""
    me = load_identity(config, node.name)
    await catch_up(config, me)
    store = await trio.to_thread.run_sync(open_store, node, config)
    try:
        with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
            async with trio.open_nursery() as nursery:
                server = ChunkServer(store, node, config, me)
                await trio.to_thread.run_sync(store.wait_loaded, LISTED_S)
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
                notify_ready()
                nursery.start_soon(allow_idling, config)
                async for number in signals:
                    _log.info("ending", signal=signal.Signals(number).name)
                    break
                await server.drain()
                nursery.cancel_scope.cancel()
    finally:
        store.close()


def open_store(node: ChunkdConfig, config: Config) -> Store:
    """Open the node's disk. Raises as Store does. The message of Refused (NoDisk) names the command that puts a new
    disk into use."""

    def changed(state: DiskState, reason: str) -> None:
        (_log.info if state == "ok" else _log.error)("disk_state", state=state, reason=reason)

    try:
        return Store(
            config.path(node.directory),
            cluster_id=config.cluster_id,
            disk_id=node.disk_id,
            node=node.name,
            limits=config.limits,
            timings=config.timings,
            health=Health(changed),
        )
    except Refused as error:
        if error.code != "NoDisk":
            raise
        raise Refused(
            error.code, f"{error.message} A new, empty disk takes its place by {replace_disk(node.name, config.base)}"
        ) from error


def keep_memory() -> None:
    """Make malloc keep freed buffers, in one heap."""
    keep_freed_memory()
    use_one_heap()  # otherwise each thread that has compacted keeps its own 4 MiB


def _explain(error: Exception) -> int:
    """Log an error that ended the process, and return its exit code."""
    errors = list(leaves(error))
    for kind, event, code in (
        (Refused, "refused", RoleExit.CONFIG),
        (DiskGone, "disk_gone", RoleExit.AGAIN),
        (Unavailable, "not_started", RoleExit.INTERNAL),  # perhaps the host lacks the listen address for now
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
