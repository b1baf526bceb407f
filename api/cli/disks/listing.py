"""`trilith disk list`: the chunk daemons with their disks."""

from collections.abc import Iterator

import click
import msgspec
import trio

from api.cli.options import config_of, dir_option, json_option
from api.cli.output import describe_space, print_json, table
from api.cli.session import operate
from api.data.layout import capacity_of
from api.data.nodes import Nodes, NodeState
from api.data.space import disks_in_use
from cluster.text import human_bytes, human_seconds
from cluster.volumes import Capacity
from metaraft.protocol.client import MetaClient
from metaraft.protocol.model import Disk, SpaceInfo


class Listed(msgspec.Struct, frozen=True):
    """A disk and its daemon.

    `state` is active or draining. `disk_state` is ok, full, failed or read_only. `chunks_left` counts the chunks that a
    draining disk still has, and is None until they are counted. The fields that the daemon reports are None if it does
    not respond.
    """

    name: str
    disk_id: str
    zone: str
    weight: int
    state: str
    disk_state: str | None
    up: bool
    down_s: int | None
    chunks_left: int | None
    chunks: int | None
    bytes_total: int | None
    bytes_free: int | None


@click.command("list")
@dir_option()
@json_option
def show(directory: str | None, as_json: bool) -> None:
    """List the disks of all hosts, with their space and state."""

    async def act(meta: MetaClient, nodes: Nodes) -> tuple[list[Listed], Capacity]:
        info = await nodes.space.read(since=trio.current_time())
        return list(listed(info, nodes.status(), meta.state_time_ms)), capacity_of(nodes)

    found, space = operate(config_of(directory), act)
    if as_json:
        print_json(found)
        return
    rows = [("name", "zone", "weight", "capacity", "free", "chunks", "state"), *map(_cells, found)]
    click.echo(table(rows))
    if space.file_systems:
        click.echo(describe_space(space))


def listed(info: SpaceInfo, states: list[NodeState], now_ms: int) -> Iterator[Listed]:
    """Yield every disk in use, sorted by name. `now_ms` is the current state time."""
    by_disk = {state.disk_id: state for state in states if state.connected and not state.unused}
    draining = {} if info.repair is None else info.repair.draining
    for disk in sorted(disks_in_use(info), key=lambda disk: (disk.node, disk.disk_id)):
        state = by_disk.get(disk.disk_id)
        status = None if state is None else state.status
        yield Listed(
            name=disk.node if state is None else state.name,
            disk_id=disk.disk_id.hex(),
            zone=disk.zone,
            weight=disk.weight,
            state=disk.state,
            disk_state=None if status is None else status.state,
            up=state is not None,
            down_s=_down_s(disk, now_ms) if state is None else None,
            chunks_left=draining.get(disk.disk_id) if disk.state == "draining" else None,
            chunks=None if status is None or status.loading else status.chunks,
            bytes_total=None if status is None else status.bytes_total,
            bytes_free=None if status is None else status.bytes_free,
        )


def _down_s(disk: Disk, now_ms: int) -> int | None:
    return None if disk.down_since_ms is None else max(0, now_ms - disk.down_since_ms) // 1000


def _cells(node: Listed) -> tuple[str, ...]:
    total, free = ("-" if size is None else human_bytes(size) for size in (node.bytes_total, node.bytes_free))
    chunks = "-" if node.chunks is None else str(node.chunks)
    return node.name, node.zone, str(node.weight), total, free, chunks, describe(node)


def describe(node: Listed) -> str:
    """The state of a node as text."""
    parts = []
    if not node.up:
        parts.append("down" if node.down_s is None else f"down for {human_seconds(node.down_s)}")
    elif node.disk_state not in (None, "ok"):
        parts.append(str(node.disk_state).replace("_", "-"))
    if node.state == "draining":
        left = node.chunks_left
        if left == 0:
            parts.append("drained: it can be removed")
        else:
            parts.append("draining" if left is None else f"draining, {left} chunks left")
    return ", ".join(parts) or "up"
