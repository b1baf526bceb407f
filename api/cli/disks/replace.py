"""`trilith disk replace`: replaces the disk of a chunk daemon.

Rules:
* The new disk is either empty, or a disk that was replaced earlier and has returned. The command formats an empty
  folder of this host as a disk. On another host, `python -P -m chunkd --prepare` does that.
* The replacement is refused if a chunk would lose its last good replica. A replica on another disk counts if that
  disk's daemon confirms it during the check. The replacement is also refused if one of those disks is replaced after
  the check.
* The old disk is restored if a chunk has no other replica after the replacement (`api.admin.disks.last_replicas`). The
  new disk stays in use, because it may already have chunks. Repeating the command then removes the old disk.
"""

from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path

import click
import msgspec
import trio

from api.admin.check.consistency import ConsistencyCheck, Report
from api.admin.disks.last_replicas import removed_disks, restore_if_needed
from api.admin.disks.movement import Movement, deadline, leaving
from api.cli.grammar import Renamed
from api.cli.options import config_of, dir_option
from api.cli.output import command, meter, say
from api.cli.session import operate
from api.data.nodes import Nodes, NodeState
from api.data.space import disks_in_use, disks_of_node
from chunkd.prepare import prepare_replacement
from cluster.config import ChunkdConfig, Config
from cluster.errors import Refused, Unavailable
from cluster.local.hints import make_copies, status
from cluster.local.hosts import local_nodes_only
from cluster.local.supervisor import RUN_NAME, ask_to_start
from cluster.process import read_pid
from metaraft.protocol.client import MetaClient, Metadata
from metaraft.protocol.commands.disks import RemoveDisk, ReplaceDisk
from metaraft.protocol.model import Disk
from metaraft.protocol.queries.chunks import GetSpace

START_S = 60.0
"""How long a daemon may take to start on its new disk (chosen)."""


APPEAR_S = 5.0
"""How long the supervisor may take to start the process (chosen)."""

POLL_S = 0.05


class Plan(msgspec.Struct, frozen=True):
    """The plan to replace the `old` disk.

    `found` is the id of the disk that the daemon runs on, or None if the daemon is not running. `report` is the result
    of looking for the old disk's chunks on the `others`.
    """

    old: Disk
    found: bytes | None
    report: Report
    others: tuple[bytes, ...]


@click.command(short_help="Replace a lost disk by a new one in the same place.")
@click.argument("name")
@dir_option()
@click.option(
    "--disk-id", cls=Renamed, formerly="--disk", help="Id of the disk to replace, if several are registered under NAME."
)
@click.option("--lose-chunks", is_flag=True, help="Replace it even if chunks are lost that are on no other disk.")
@click.option("--plan", "plan_only", is_flag=True, help="Print what would happen, and change nothing.")
@command
def replace(name: str, directory: str | None, disk_id: str | None, lose_chunks: bool, plan_only: bool) -> None:
    """Replace the disk NAME with a new, empty one.

    Mount the new disk at the folder of NAME first. An old disk that is mounted there again is taken back in the same
    way, with all its chunks.
    """
    config = config_of(directory)
    node = config.role(name)
    if not isinstance(node, ChunkdConfig):
        raise Refused("WrongRole", f"{name} is not a chunk daemon; `trilith member replace` is for members")
    started = not plan_only and _start(config, node)
    with meter(in_bytes=False) as progress:
        progress.start("chunks", None)

        async def plan_replacement(meta: MetaClient, nodes: Nodes) -> Plan:
            if started or read_pid(pid_file(config, node)) is not None:  # an interrupted command may have started it
                await wait_started(partial(nodes.wait_answered, node.name), pid_file(config, node))
            plan = await make_plan(meta, nodes, config, node, disk_id, progress.add)
            if plan.found == plan.old.disk_id and not (plan_only or started or lose_chunks):
                # The disk may already have been replaced, by a command that was interrupted.
                info = await nodes.space.read()
                await refuse_last_replicas(meta, config, node, removed_disks(info, name, bytes.fromhex(node.disk_id)))
            return plan

        plan = operate(config, plan_replacement)
        if plan_only:
            click.echo(_describe(plan, config, progress.add))
            return
    if plan.found == plan.old.disk_id:
        if not started:
            raise Refused(
                "DiskInUse",
                f"{name} runs on its disk {plan.old.disk_id.hex()}. To replace it, mount an empty one at "
                f"{config.path(node.directory)}, end process {read_pid(pid_file(config, node))}, and run this again",
            )
        click.echo(f"{name} runs again, on the disk that it had")
        return
    _refuse_loss(plan, node, config.base, lose_chunks=lose_chunks)
    if plan.found is None:
        _prepare(config, node)

    async def act(meta: MetaClient, nodes: Nodes) -> bytes:
        found = await _wait_for_disk(nodes, node)
        await take_into_use(meta, config, node, found, plan, lose_chunks=lose_chunks)
        return found

    click.echo(f"{name} is on disk {operate(config, act).hex()}, in place of {plan.old.disk_id.hex()}")
    left = plan.report.chunks - plan.report.missing
    if left:
        say(f"{left} chunks had a replica on the old one; the steward makes new ones, see {status(config.base)}")
        say("keep the old disk until that reports ok: the other replicas are verified as they are copied")


def pid_file(config: Config, node: ChunkdConfig) -> Path:
    return config.path(config.run) / f"{node.name}.pid"


def _start(config: Config, node: ChunkdConfig) -> bool:
    """Request a start of the daemon if it is not running, because the old disk may be mounted again. Returns whether a
    supervisor got the request."""
    if read_pid(pid_file(config, node)) is not None:
        return False
    return ask_to_start(Path(config.base, RUN_NAME), node.name)


async def wait_started(answer: Callable[[], Awaitable[object]], pid: Path) -> None:
    """Wait until a starting daemon responds or exits. It exits if its disk is missing, for example."""
    async with trio.open_nursery() as nursery:

        async def watch() -> None:
            with trio.move_on_after(APPEAR_S):
                while read_pid(pid) is None:  # noqa: ASYNC110 - another process writes it
                    await trio.sleep(POLL_S)
            while read_pid(pid) is not None:  # noqa: ASYNC110 - as above
                await trio.sleep(POLL_S)
            nursery.cancel_scope.cancel()

        nursery.start_soon(watch)
        with trio.move_on_after(START_S):
            await answer()
        nursery.cancel_scope.cancel()


async def make_plan(
    meta: Metadata,
    nodes: Nodes,
    config: Config,
    node: ChunkdConfig,
    disk_id: str | None,
    on_chunks: Callable[[int], object],
) -> Plan:
    """Compare the disk that a daemon runs on with its registered disk. Raises Refused (NoSuchDisk, WhichDisk) and the
    errors of the metadata client."""
    info = await nodes.space.read(since=trio.current_time())
    state = _state(nodes, node.name)
    known = disks_of_node(info, node.name, bytes.fromhex(node.disk_id))
    if disk_id is not None:
        known = [disk for disk in known if disk.disk_id.hex() == disk_id.lower()]
    if not known:
        raise Refused("NoSuchDisk", f"{node.name} has no such disk; its first one is registered without this command")
    if len(known) > 1:
        several = ", ".join(disk.disk_id.hex() for disk in known)
        message = f"several disks are registered under {node.name}: {several}; choose one with --disk-id"
        raise Refused("WhichDisk", message)
    (old,) = known
    found = state.status.disk_id if state.connected and state.status is not None else None
    if found == old.disk_id:
        return Plan(old, found, Report(), ())
    others = [other for other in nodes.up() if other.disk_id != old.disk_id]
    quiet = [name for name in nodes.not_up() if name != node.name]
    check = ConsistencyCheck(
        meta, others, quiet, config.timings, repair=False, on_chunks=on_chunks, held_by=old.disk_id
    )
    return Plan(old, found, await check.run(), tuple(other.disk_id for other in others))


def _state(nodes: Nodes, name: str) -> NodeState:
    return next(state for state in nodes.status() if state.name == name)


def _describe(plan: Plan, config: Config, on_chunks: Callable[[int], object]) -> str:
    """What a replacement would do."""
    name, old = plan.old.node, plan.old.disk_id
    if plan.found == old:
        return f"{name} runs on its disk {old.hex()}, and nothing needs to be replaced"

    async def act(meta: MetaClient, _nodes: Nodes) -> Movement:
        return await leaving(meta, config, old, on_chunks)

    text = f"{name} would get a new disk in place of {old.hex()}; {operate(config, act).describe(config)}"
    lost = plan.report.objects_missing
    return f"{text}\nat risk: the last good replicas of {lost} objects or uploads" if lost else text


def _refuse_loss(plan: Plan, node: ChunkdConfig, folder: str, *, lose_chunks: bool) -> None:
    """Raises Refused (LastCopies) unless other disks have all chunks of the old disk, or `lose_chunks` is set."""
    report = plan.report
    if not report.objects_missing and not report.untraced:
        return
    what = f"{report.objects_missing} objects or uploads have chunks whose last good replica is on the old disk"
    if lose_chunks:
        say(f"{what}; they are lost with it")
        return
    down = f"{', '.join(report.silent)} did not respond, and may have replicas: start them. " if report.silent else ""
    raise Refused(
        "LastCopies",
        f"{what} of {node.name}, {plan.old.disk_id.hex()}. {down}Mount the old disk again, or a copy of it, "
        f"and run this again to start {node.name}; then {make_copies(folder)} makes replicas of them, and the disk "
        "can be replaced. Or accept the loss with --lose-chunks",
    )


def _prepare(config: Config, node: ChunkdConfig) -> None:
    """Format the folder as a new disk, and start the daemon. Raises Refused (PrepareFailed, OtherHost)."""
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
        raise Refused("PrepareFailed", f"no disk could be made for {node.name}: {error}") from error
    ask_to_start(Path(config.base, RUN_NAME), node.name)


async def _wait_for_disk(nodes: Nodes, node: ChunkdConfig) -> bytes:
    """Wait until the daemon runs on its new disk, and return that disk's id. Raises Unavailable (NotStarted)."""
    with trio.move_on_after(START_S):
        await nodes.wait_answered(node.name)
    state = _state(nodes, node.name)
    if not state.connected or state.status is None:
        raise Unavailable("NotStarted", f"the new disk is made; start {node.name}, and run this again")
    return state.status.disk_id


async def take_into_use(
    meta: Metadata, config: Config, node: ChunkdConfig, disk_id: bytes, plan: Plan, *, lose_chunks: bool
) -> None:
    """Register a disk in place of the old one. Raises Refused (DiskExists, DisksChanged, LastCopies)."""
    old = plan.old.disk_id
    info = (await meta.read(GetSpace(), deadline=deadline(config))).space
    if any(disk.disk_id == disk_id and disk.node == node.name for disk in disks_in_use(info)):
        # The new disk is already registered, and the old disk was restored after an earlier attempt.
        await meta.commit(RemoveDisk(old, plan.others), deadline=deadline(config))
    else:
        new = msgspec.structs.replace(plan.old, disk_id=disk_id, node=node.name, state="active")
        await meta.commit(ReplaceDisk(old, new, plan.others), deadline=deadline(config))
    if not lose_chunks:
        await refuse_last_replicas(meta, config, node, [old], plan.others)


async def refuse_last_replicas(
    meta: Metadata, config: Config, node: ChunkdConfig, replaced: list[bytes], others: tuple[bytes, ...] = ()
) -> None:
    """Raises Refused (LastCopies) if a replaced disk had to be restored."""
    restored = await restore_if_needed(meta, config, replaced, others)
    if restored is not None:
        raise Refused(
            "LastCopies",
            f"the metadata names only the old disk of {node.name}, {restored.hex()}, for some chunks, so that disk "
            f"counts again. {make_copies(config.base)} looks for them on the other disks; then run this again. Or "
            "accept the loss with --lose-chunks",
        )
