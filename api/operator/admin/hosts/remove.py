"""Removes a running or lost host from the cluster.

Each run plans again from the current metadata, so repeating the command resumes an interrupted removal. The steps:

1. Start to drain the host's disks.
2. Add a member on another host, which the steward of that host creates (`api.steward.new_members`). Then remove the
   host's member.
3. Remove each disk when it is drained or does not respond, with the checks of `trilith disk remove`.
4. Revoke the host's keys.
"""

from collections.abc import Awaitable, Callable, Sequence

import msgspec
import trio

from api.core.data.nodes import NodeState
from api.operator.admin.action import Admin
from api.operator.admin.disks.last_replicas import undo_disk_removal_if_unsafe
from api.operator.admin.disks.movement import estimate_drain_movement, highest_copy_count, why_disks_cannot_hold_schemes
from api.operator.admin.disks.remove import apply_disk_removal, last_replicas_error, plan_removal_of_disk
from api.operator.admin.hosts.locations import MemberLocation
from api.operator.admin.hosts.removal_plan import HostRemovalPlan, plan_removal
from api.steward.host_sync.registration import read_registry, revoke_host_keys
from cluster.config import TcpAddress
from cluster.errors import Refused
from cluster.text import human_bytes, plural
from metaraft.protocol.classes import writable_disks
from metaraft.protocol.commands.disks import ChangeDisk
from metaraft.protocol.model import Disk

POLL_S = 1.0
"""The interval at which the progress of a drain is polled."""

REPORT_S = 10.0
"""The interval between two progress lines about a drain."""


type HandOver = Callable[[str, TcpAddress | None], Awaitable[None]]
"""A function that removes the named metadata member, once its replacement at the given address has caught up with the
Raft log."""


async def plan_host_removal(admin: Admin, host: str, members: Sequence[MemberLocation]) -> HostRemovalPlan:
    """Plan the removal of the host whose address or zone is `host`.

    Raises Refused if there is no such host (UnknownHost), or if the cluster needs it (HostNeeded).
    """
    info = await admin.read_space()
    free = {
        state.disk_id: max(0, state.status.bytes_free - admin.config.limits.disk_reserve_bytes)
        for state in admin.nodes.status()
        if state.status is not None and _is_node_working(state)
    }
    copies, _ = await highest_copy_count(admin)
    registry = await read_registry(admin.config, admin.meta.client)
    plan = plan_removal(host, members, info.disks, free.keys(), copies, registry)
    disks = list(info.disks)
    for disk in plan.disks:
        closed = msgspec.structs.replace(disk, weight=0)
        if reason := await why_disks_cannot_hold_schemes(admin, disks, closed):
            raise Refused("HostNeeded", f"without {plan.host}, {reason}. Add a host first, or replace this one")
        disks[disks.index(disk)] = closed
    for pool in {disk.pool for disk in plan.disks}:
        own = [disk for disk in plan.disks if disk.pool == pool]
        size = sum([(await estimate_drain_movement(admin, disk.disk_id)).bytes for disk in own])
        if (free_bytes := sum(free.get(disk.disk_id, 0) for disk in writable_disks(disks, pool))) < size:
            reason = (
                f"the other disks would have to store {human_bytes(size)} more, "
                f"but have only {human_bytes(free_bytes)} free"
            )
            raise Refused("HostNeeded", f"without {plan.host}, {reason}. Add a disk or a host first")
    return plan


async def apply_host_removal(
    admin: Admin,
    plan: HostRemovalPlan,
    hand_over: HandOver,
    report: Callable[[str], object],
    *,
    lose_chunks: bool = False,
) -> bool:
    """Remove the host, and return whether its keys were revoked. `report` receives the progress lines of the drains.

    Raises Refused if a disk has the last replica of a chunk, Unavailable without a quorum, and the errors of
    `hand_over`.
    """
    for disk in plan.disks:
        if not _is_disk_working(admin, disk):
            # If a disk cannot be removed safely, fail now, before anything is changed.
            (await plan_removal_of_disk(admin, disk)).raise_if_risky(accepted=lose_chunks)
    for disk in plan.disks:
        if disk.state == "active":
            await admin.meta.commit(ChangeDisk(disk.disk_id, state="draining"))
    for name, successor_address in plan.members.items():
        await hand_over(name, successor_address)
    for disk in plan.disks:
        await _remove_disk_when_drained(admin, disk, report, lose_chunks=lose_chunks)
    # An earlier run may have been interrupted between the removal of a disk and this check whether that disk has the
    # last replica of a chunk.
    removed = {disk.disk_id: disk.node for disk in (await admin.read_space()).disks if disk.node in plan.chunkds}
    earlier = removed.keys() - {disk.disk_id for disk in plan.disks}
    if not lose_chunks and (restored := await undo_disk_removal_if_unsafe(admin.meta, sorted(earlier))) is not None:
        raise last_replicas_error(removed[restored])
    # Pass only the chunk daemons whose keys are still active. That way, the keys of a successor member that never
    # finished joining are revoked too.
    counting = {entry.key.name for entry in (await read_registry(admin.config, admin.meta.client)).active}
    return await revoke_host_keys(
        admin.config, admin.meta.client, [plan.host, *plan.members], counting.intersection(plan.chunkds)
    )


async def _remove_disk_when_drained(
    admin: Admin, disk: Disk, report: Callable[[str], object], *, lose_chunks: bool
) -> None:
    """Wait until a disk is drained or does not respond, and remove it."""
    report_at = 0.0
    while True:
        info = await admin.read_space()
        left = None if info.repair is None else info.repair.draining.get(disk.disk_id)
        serves = _is_disk_working(admin, disk)
        if left == 0 or not serves:
            try:
                removal = await plan_removal_of_disk(admin, msgspec.structs.replace(disk, state="draining"))
                await apply_disk_removal(admin, removal, lose_chunks=lose_chunks and not serves)
            except Refused:
                if not serves:  # on a working disk, a late upload has added a chunk; keep draining
                    raise
            else:
                report(f"{disk.node} was removed")
                return
        if trio.current_time() >= report_at:
            report_at = trio.current_time() + REPORT_S
            report(f"draining {disk.node}{f': {plural(left, "chunk")} left' if left else ''}")
        await trio.sleep(POLL_S)


def _is_disk_working(admin: Admin, disk: Disk) -> bool:
    return any(state.disk_id == disk.disk_id and _is_node_working(state) for state in admin.nodes.status())


def _is_node_working(state: NodeState) -> bool:
    return state.connected and not state.silent and state.status is not None and state.status.state != "failed"
