"""Records in the metadata since when each disk has been down.

After `timings.absent_after_s`, repair recreates the replicas of such a disk on other disks
(`api.steward.repair.replica_plan`). The metadata stores the time, so a change of steward does not restart that wait.

A disk counts as up again once its daemon is reliable (`chunkd.protocol.failure_detector`). It still counts as down if
the daemon reports a failure, or serves another disk.
"""

from functools import partial

import trio

from api.core.data.nodes import Nodes, NodeState
from api.runtime.workers.worker import Worker
from api.steward.disk_attributes import sync_disk_attributes
from chunkd.protocol.failure_detector import DOWN_S
from cluster.errors import suppress_refused
from cluster.limits import Timings
from cluster.log import get_logger
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import TimedMetadata
from metaraft.protocol.commands.disks import RecordDiskDown

_log = get_logger("steward")


class DownDiskRecorder:
    """The worker that records in the metadata when a disk goes down or comes back."""

    def __init__(self, meta: TimedMetadata, nodes: Nodes, timings: Timings) -> None:
        self._meta = MetaCalls(meta, timings)
        self._nodes = nodes
        self._timings = timings
        self._unknown: dict[bytes, float] = {}  # when each disk was first found to have no daemon

    def worker(self, epoch: int) -> Worker:
        return Worker("down_disks", partial(self._step, epoch), self._timings.reconnect_s)

    async def _step(self, epoch: int) -> float:
        await self.record_disk_state_changes(epoch)
        return self._timings.reconnect_s

    async def record_disk_state_changes(self, epoch: int) -> None:
        """Record each disk that has gone down or come back, then call `sync_disk_attributes`. Raises the errors of the
        metadata client."""
        space = await self._nodes.space.read()
        states = {state.disk_id: state for state in self._nodes.status()}
        now = trio.current_time()
        for disk in space.disks:
            if disk.state == "removed":
                continue
            state = states.get(disk.disk_id)
            if state is None:  # no configured daemon serves this disk
                since = self._unknown.setdefault(disk.disk_id, now)
                is_down = now - since >= DOWN_S
            else:
                self._unknown.pop(disk.disk_id, None)
                since, is_down = state.responded_at, state.liveness == "down"
            if is_down and disk.down_since_ms is None:
                silent_ms = int((now - since) * 1000)
                await self._commit_disk_state(
                    RecordDiskDown(disk.disk_id, self._meta.client.state_time_ms - silent_ms, epoch)
                )
                _log.warning("disk_down", node=disk.node, disk=disk.disk_id.hex())
            elif (
                state is not None
                and state.liveness == "up"
                and disk.down_since_ms is not None
                and _is_serving_disk(state)
            ):
                await self._commit_disk_state(RecordDiskDown(disk.disk_id, None, epoch))
                _log.info("disk_returned", node=disk.node, disk=disk.disk_id.hex())
        await sync_disk_attributes(self._meta, self._nodes, space)

    async def _commit_disk_state(self, command: RecordDiskDown) -> None:
        with suppress_refused("NoSuchDisk"):  # the disk was removed in the meantime
            await self._meta.commit(command)


def _is_serving_disk(state: NodeState) -> bool:
    """Return whether the daemon has reported that it serves this disk, and that the disk has not failed."""
    status = state.status
    return status is not None and status.disk_id == state.disk_id and status.state != "failed"
