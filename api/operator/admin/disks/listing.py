"""Lists the disks, with what their daemons report."""

from collections.abc import Iterator

import trio

from api.core.data.layout import capacity_of_responding_disks
from api.core.data.nodes import Nodes, NodeState
from api.core.data.space import disks_in_use, host_of_disk
from api.operator.admin.schema import DiskList, ListedDisk
from metaraft.protocol.client import MetaClient
from metaraft.protocol.model import Disk, SpaceInfo


async def list_disks(meta: MetaClient, nodes: Nodes) -> DiskList:
    """List all disks in use, with their total capacity."""
    info = await nodes.space.read(since=trio.current_time())
    return DiskList(list(describe_disks(info, nodes.status(), meta.state_time_ms)), capacity_of_responding_disks(nodes))


def describe_disks(info: SpaceInfo, states: list[NodeState], now_ms: int) -> Iterator[ListedDisk]:
    """Yield every disk in use, sorted by name. `now_ms` is the current time according to the metadata's clock (the
    state time)."""
    by_disk = {state.disk_id: state for state in states if state.connected and not (state.unused or state.silent)}
    draining = {} if info.repair is None else info.repair.draining
    for disk in sorted(disks_in_use(info), key=lambda disk: (disk.node, disk.disk_id)):
        state = by_disk.get(disk.disk_id)
        status = None if state is None else state.status
        yield ListedDisk(
            name=disk.node if state is None else state.name,
            disk_id=disk.disk_id.hex(),
            zone=disk.zone,
            weight=disk.weight,
            state=disk.state,
            disk_state=None if status is None else status.state,
            up=state is not None,
            down_s=_seconds_down(disk, now_ms) if state is None else None,
            chunks_left=draining.get(disk.disk_id) if disk.state == "draining" else None,
            chunks=None if status is None or status.loading else status.chunks,
            bytes_total=None if status is None else status.bytes_total,
            bytes_free=None if status is None else status.bytes_free,
            host=host_of_disk(disk),
            folder=None if status is None else status.pollers.folders.get(status.name),
            drive=None if status is None else status.volume.drive_name or None,
        )


def _seconds_down(disk: Disk, now_ms: int) -> int | None:
    return None if disk.down_since_ms is None else max(0, now_ms - disk.down_since_ms) // 1000
