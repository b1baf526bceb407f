"""`trilith disk remove`: takes a drained or lost chunk daemon out of the cluster.

Rules:
* The removal is refused if a chunk would lose its last good replica, as in `trilith disk replace`. It is also refused
  if a drain of the node would be refused.
* The disk is restored if a chunk turns out to need it after the removal (`api.admin.disks.last_replicas`).
* The disk's folder is left unchanged, so `trilith disk add` can bring the node back.
"""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import click
import msgspec
import trio

from api.admin.check.consistency import ConsistencyCheck, Report
from api.admin.disks.last_replicas import has_replica, removed_disks, restore_if_needed
from api.admin.disks.movement import deadline, leaving, loses_coding, loses_zone, why_needed
from api.cli.disks.change import find_disk, first_disk
from api.cli.disks.replace import pid_file
from api.cli.options import config_of, dir_option, plan_option
from api.cli.output import command, meter, say
from api.cli.session import operate
from api.data.nodes import Nodes
from api.data.space import disks_of_node
from cluster.config import FILE_NAME, ChunkdConfig, Config
from cluster.errors import Refused
from cluster.local.hints import status
from cluster.local.hosts import local_nodes_only
from cluster.local.sections import remove_section
from cluster.local.supervisor import RUN_NAME, ask_to_end
from cluster.process import read_pid
from metaraft.protocol.client import MetaClient, Metadata
from metaraft.protocol.commands.disks import RemoveDisk
from metaraft.protocol.model import Disk, SpaceInfo
from metaraft.protocol.queries.chunks import ListedChunk
from metaraft.protocol.zones import Zones

_POLL_S = 0.05


@click.command(short_help="Remove a disk that is drained or lost.")
@click.argument("name")
@click.option("--lose-chunks", is_flag=True, help="Remove it even if chunks are lost that are on no other disk.")
@plan_option
@dir_option()
@command
def remove(name: str, lose_chunks: bool, plan: bool, directory: str | None) -> None:
    """Remove the disk NAME, which is lost, or which `trilith disk drain` has emptied.

    Its process ends, and its section leaves cluster.toml. Its folder stays.
    """
    remove_daemon(config_of(directory), name, lose_chunks=lose_chunks, plan=plan)


def remove_daemon(config: Config, name: str, *, lose_chunks: bool = False, plan: bool = False) -> None:
    """Remove a chunk daemon, as `trilith disk remove` does."""
    node = next((node for node in config.chunkd if node.name == name), None)
    with meter(in_bytes=False) as progress:

        async def act(meta: MetaClient, nodes: Nodes) -> str:
            info = await nodes.space.read(since=trio.current_time())
            if was_removed(info, config, name):
                if not plan and not lose_chunks:
                    await complete_removal(meta, info, config, name)
                return f"{name} was removed before"
            progress.start("chunks", None)
            disk = find_disk(info, name, config)
            removal = DiskRemoval(meta, nodes, config, disk, progress.add)
            await removal.check()
            gone = msgspec.structs.replace(disk, state="removed")
            if risk := loses_zone(info, disk) or await loses_coding(meta, config, info.disks, gone):
                say(f"at risk: {risk}")
            if plan:
                if not removal.chunks:
                    return removal.describe()
                moved = await leaving(meta, config, disk.disk_id, progress.add)
                return f"{removal.describe()}\n{moved.describe(config)}"
            removal.refuse_loss(lose_chunks=lose_chunks)
            await removal.run(lose_chunks=lose_chunks)
            return f"{name} was removed"

        text = operate(config, act)
    click.echo(text)
    if node is not None and not plan:
        _forget(config, node)


def was_removed(info: SpaceInfo, config: Config, name: str) -> bool:
    """Whether a node has no disk in use, but is configured or had one."""
    first = first_disk(config, name)
    return not disks_of_node(info, name, first) and bool(first or removed_disks(info, name, first))


async def complete_removal(meta: Metadata, info: SpaceInfo, config: Config, name: str) -> None:
    """Complete a removal that may have been interrupted. Raises Refused (LastCopies)."""
    if await restore_if_needed(meta, config, removed_disks(info, name, first_disk(config, name))):
        raise last_replicas(name)


class DiskRemoval:
    """The removal of one disk."""

    def __init__(
        self, meta: Metadata, nodes: Nodes, config: Config, disk: Disk, on_chunks: Callable[[int], Any]
    ) -> None:
        self._meta = meta
        self._nodes = nodes
        self._config = config
        self._disk = disk
        self._on_chunks = on_chunks
        self._others = [other for other in nodes.up() if other.disk_id != disk.disk_id]
        self._report = Report()
        self._needed: str | None = None

    @property
    def _serves(self) -> bool:
        """Whether the daemon responds and its disk has not failed, so that the disk can be drained."""
        return any(
            state.disk_id == self._disk.disk_id
            and state.connected
            and state.status is not None
            and state.status.state != "failed"
            for state in self._nodes.status()
        )

    async def check(self) -> None:
        """Look for the disk's chunks on the other disks."""
        quiet = [name for name in self._nodes.not_up() if name != self._disk.node]
        check = ConsistencyCheck(
            self._meta,
            self._others,
            quiet,
            self._config.timings,
            repair=False,
            on_chunks=self._on_chunks,
            held_by=self._disk.disk_id,
        )
        self._report = await check.run()
        # For a draining disk or one with weight 0, the command that drained it has already checked the other disks.
        if self._serves and self._disk.state == "active" and self._disk.weight:
            self._needed = await why_needed(self._meta, self._nodes, self._config, self._disk, 0)

    @property
    def chunks(self) -> int:
        """How many chunks the disk has, as `check` has found."""
        return self._report.chunks

    def describe(self) -> str:
        """What a removal would do."""
        report, name = self._report, self._disk.node
        if not report.chunks:
            return f"{name} has no chunks left, {f'but {self._needed}' if self._needed else 'and can be removed'}"
        risk = f"{report.missing} of them are on no other disk that responds"
        if self._serves:
            return f"{name} has {report.chunks} chunks, and must be drained first; {risk}"
        return f"{report.chunks} chunks would lose the replica on {name}; {risk}"

    def refuse_loss(self, *, lose_chunks: bool) -> None:
        """Raises Refused (NotDrained, LastCopies) unless chunks may be lost."""
        report, name = self._report, self._disk.node
        if lose_chunks:
            return
        if not report.chunks:
            if self._needed is not None:
                advice = f"Add a node first, or use `trilith disk drain {name} --force`"
                raise Refused("NotDrained", f"{name} is needed: {self._needed}. {advice}")
            return
        if self._serves:
            raise Refused(
                "NotDrained",
                f"{name} has {report.chunks} chunks. `trilith disk drain {name}` moves them to other nodes, and "
                "`trilith disk list` shows when that is done",
            )
        if report.objects_missing or report.untraced:
            down = f"; {', '.join(report.silent)} did not respond, and may have some" if report.silent else ""
            raise Refused(
                "LastCopies",
                f"{report.objects_missing} objects or uploads have chunks whose last good replica is on {name}{down}. "
                "Start it again and drain it, or accept the loss with --lose-chunks",
            )

    async def run(self, *, lose_chunks: bool) -> None:
        """Remove the disk. Raises Refused (DisksChanged; LastCopies if the disk had to be restored)."""
        disk_id = self._disk.disk_id
        others = tuple(other.disk_id for other in self._others)
        info = await self._nodes.space.read(since=trio.current_time())
        zones = Zones.of(disk for disk in info.disks if disk.disk_id != disk_id)

        def is_durable(chunk: ListedChunk) -> bool:
            return zones.keeps(chunk.scheme, chunk.file_holders)

        is_safe = is_durable if self._serves else has_replica
        await self._meta.commit(RemoveDisk(disk_id, others), deadline=deadline(self._config))
        if lose_chunks:
            return
        if await restore_if_needed(self._meta, self._config, [disk_id], others, is_safe):
            raise last_replicas(self._disk.node)


def last_replicas(name: str) -> Refused:
    """The error for a disk that had to be restored."""
    return Refused(
        "LastCopies",
        f"an upload ended meanwhile whose chunks are on {name} alone, or on too few other disks. It is part of the "
        "cluster again, and the steward moves them; run this again later, or accept the loss with --lose-chunks",
    )


def _forget(config: Config, node: ChunkdConfig) -> None:
    """End the node's process, and remove its section."""
    is_here = node in local_nodes_only(config).chunkd
    if is_here and read_pid(pid_file(config, node)) is not None:
        if ask_to_end(Path(config.base, RUN_NAME), node.name):
            trio.run(_wait_until_ended, pid_file(config, node), 2 * config.timings.shutdown_s)
        if (pid := read_pid(pid_file(config, node))) is not None:
            say(f"process {pid} of {node.name} still runs; end it")
    remove_section(config.base, node.name)
    if is_here:
        click.echo(f"its folder {config.path(node.directory)} stays; keep it until {status(config.base)} reports ok")
    else:
        say(f"{node.name} runs on another host: stop it there, and remove its section from {FILE_NAME}")


async def _wait_until_ended(pid: Path, patience_s: float) -> None:
    with trio.move_on_after(patience_s):
        while read_pid(pid) is not None:  # noqa: ASYNC110 - another process removes it
            await trio.sleep(_POLL_S)
