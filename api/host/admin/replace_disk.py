"""Starts a chunk daemon of this host on a new drive, and registers the new disk in place of the old disk.

The rules of a replacement are in `api.operator.admin.disks.replace`. A host that runs only chunk daemons formats its
folder with `chunkd --prepare` instead.
"""

from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path

import trio

from api.host.admin.layout import require_space_on_new_drive
from api.host.session import run_with_admin
from api.operator.admin.action import SILENT_OBSERVER, ActionObserver, Admin
from api.operator.admin.disks.movement import estimate_drain_movement
from api.operator.admin.disks.replace import (
    DiskReplacementPlan,
    apply_disk_replacement,
    current_disk_id,
    describe_objects_at_risk,
    finish_interrupted_replacement,
    plan_disk_replacement,
)
from chunkd.prepare import prepare_replacement
from cluster.config import ChunkdConfig, Config, check_folder_available
from cluster.errors import Refused, Unavailable
from cluster.local.hints import status_command, stop_process_command
from cluster.local.hosts import local_nodes_only
from cluster.local.sudo import give_drive_to_owner
from cluster.local.supervisor import RUN_NAME, request_node_start
from cluster.process import read_pid
from cluster.text import plural

START_TIMEOUT_S = 60.0
"""How long a daemon may take to start on its new disk."""

SPAWN_TIMEOUT_S = 5.0
"""How long the supervisor may take to start the process."""

POLL_S = 0.05


def replace_disk(
    config: Config,
    name: str,
    observer: ActionObserver = SILENT_OBSERVER,
    *,
    disk_id: str | None = None,
    lose_chunks: bool = False,
    plan: bool = False,
) -> None:
    """Start the daemon `name` on the drive that is mounted at its folder, and register that disk in place of the old
    disk.

    With `plan`, only print what would happen. Raises Refused: DiskInUse if the old disk still works, LastCopies if the
    old disk has the last replica of a chunk and `lose_chunks` is not set, NoRoom if a server's new drive is too small,
    and PrepareFailed if the folder cannot be formatted.
    """
    node = config.node_named(name)
    if not isinstance(node, ChunkdConfig):
        raise Refused("WrongRole", f"{name} is not a chunk daemon; `trilith member replace` is for members")
    check_folder_available(node)
    require_space_on_new_drive(config, name)
    if not plan and node in local_nodes_only(config).chunkd and read_pid(pid_file(config, node)) is None:
        give_drive_to_owner(config.path(node.directory))
    started = not plan and _start_daemon_if_stopped(config, node)

    async def make_plan(admin: Admin) -> DiskReplacementPlan:
        # An interrupted earlier command may have started the daemon.
        if started or read_pid(pid_file(config, node)) is not None:
            await wait_for_daemon_start(partial(admin.nodes.wait_for_first_status, name), pid_file(config, node))
        planned = await plan_disk_replacement(admin, node, disk_id)
        if planned.found == planned.old.disk_id and not (plan or started or lose_chunks):
            await finish_interrupted_replacement(admin, node)
        return planned

    planned = run_with_admin(config, make_plan)
    observer.warn_about_plan(planned)
    if plan:
        for line in _describe_replacement(planned, config).splitlines():
            observer.result_line(line)
        return
    if planned.found == planned.old.disk_id:
        if not started:
            raise Refused(
                "DiskInUse",
                f"{name} runs on its disk {planned.old.disk_id.hex()}. To replace it, run "
                f"{stop_process_command(name, config.base)}, mount an empty disk at {config.path(node.directory)}, "
                "and run this again",
            )
        observer.result_line(f"{name} is running again on its previous disk")
        return
    # The risk of losing chunks must be checked before the folder is formatted.
    planned.raise_if_risky(accepted=lose_chunks)
    if planned.risk is not None:
        observer.notice(f"{describe_objects_at_risk(planned.report)}; they are lost together with the old disk")
    if planned.found is None:
        _format_disk_and_start_daemon(config, node)

    async def act(admin: Admin) -> bytes:
        with trio.move_on_after(START_TIMEOUT_S):
            await admin.nodes.wait_for_first_status(name)
        if (found := current_disk_id(admin, name)) is None:
            raise Unavailable("NotStarted", f"the new disk was created; start {name}, and run this command again")
        await _retry_while_read_only(partial(apply_disk_replacement, admin, planned, found, lose_chunks=lose_chunks))
        return found

    observer.result_line(
        f"{name} is on disk {run_with_admin(config, act, quiet=True).hex()}, in place of {planned.old.disk_id.hex()}"
    )
    left = planned.report.chunks - planned.report.missing
    if left:
        chunks = plural(left, "chunk")
        observer.notice(
            f"{chunks} had a replica on the old disk; the steward is creating new replicas, "
            f"see {status_command(config.base)}"
        )
        observer.notice(
            "keep the old disk until the status is ok, because the other replicas are verified only when they are "
            "copied"
        )


async def _retry_while_read_only(change: Callable[[], Awaitable[None]]) -> None:
    """Repeat a change for a moment while it is refused. The member of a two-drive server accepts changes again only
    once it has read the new disk."""
    until = trio.current_time() + SPAWN_TIMEOUT_S
    while True:
        try:
            return await change()
        except Unavailable as error:
            if error.code != "DriveReadOnly" or trio.current_time() >= until:
                raise
        await trio.sleep(POLL_S)


def pid_file(config: Config, node: ChunkdConfig) -> Path:
    return config.path(config.run) / f"{node.name}.pid"


def _start_daemon_if_stopped(config: Config, node: ChunkdConfig) -> bool:
    """Ask the supervisor to start the daemon unless it is running, because the old disk may have been mounted again.

    Returns whether a supervisor received the request.
    """
    if read_pid(pid_file(config, node)) is not None:
        return False
    return request_node_start(Path(config.base, RUN_NAME), node.name)


async def wait_for_daemon_start(wait_for_response: Callable[[], Awaitable[object]], pid: Path) -> None:
    """Wait until a starting daemon responds or exits. A daemon exits if its disk is missing, for example."""
    async with trio.open_nursery() as nursery:

        async def cancel_on_exit() -> None:
            with trio.move_on_after(SPAWN_TIMEOUT_S):
                while read_pid(pid) is None:  # noqa: ASYNC110 - another process writes the pid file
                    await trio.sleep(POLL_S)
            while read_pid(pid) is not None:  # noqa: ASYNC110 - another process writes the pid file
                await trio.sleep(POLL_S)
            nursery.cancel_scope.cancel()

        nursery.start_soon(cancel_on_exit)
        with trio.move_on_after(START_TIMEOUT_S):
            await wait_for_response()
        nursery.cancel_scope.cancel()


def _describe_replacement(plan: DiskReplacementPlan, config: Config) -> str:
    """Return a description of what the disk replacement would do."""
    name, old = plan.old.node, plan.old.disk_id
    if plan.found == old:
        return f"{name} runs on its disk {old.hex()}, and nothing needs to be replaced"
    moved = run_with_admin(config, lambda admin: estimate_drain_movement(admin, old))
    text = f"{name} would get a new disk in place of {old.hex()}; {moved.describe(config)}"
    lost = plan.report.objects_missing
    return (
        f"{text}\nat risk: the last good replicas of {plural(lost, 'object or upload', 'objects or uploads')}"
        if lost
        else text
    )


def _format_disk_and_start_daemon(config: Config, node: ChunkdConfig) -> None:
    """Format the folder as a new disk, and start the daemon.

    Raises Refused: OtherHost if the daemon belongs to another host, and PrepareFailed if the folder cannot be
    formatted.
    """
    if node not in local_nodes_only(config).chunkd:
        raise Refused(
            "OtherHost",
            f"{node.name} is on another host: run this command there. If that host has only chunk daemons, make the "
            f"new disk there with `python -P -m chunkd --config cluster.toml --node {node.name} --prepare`, "
            f"start {node.name}, and run this again",
        )
    try:
        prepare_replacement(config, node)
    except (Refused, OSError) as error:
        raise Refused("PrepareFailed", f"could not create a new disk for {node.name}: {error}") from error
    request_node_start(Path(config.base, RUN_NAME), node.name)
