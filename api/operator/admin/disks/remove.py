"""Removes a drained or lost disk from the cluster.

Rules:
* The removal is refused if a chunk would lose its last good replica, as in `trilith disk replace`. It is also refused
  if a drain of the node would be refused.
* The disk is restored if a chunk turns out to need it after the removal (`api.operator.admin.disks.last_replicas`).
* The disk's folder is left unchanged, so `trilith disk add` can bring the node back.
"""

from msgspec.structs import replace

from api.core.data.space import disks_of_node
from api.operator.admin.action import Admin, Plan, Risk
from api.operator.admin.check.consistency import Report
from api.operator.admin.disks.change import configured_disk_id, find_disk
from api.operator.admin.disks.last_replicas import (
    find_chunks_on_other_disks,
    has_replica,
    removed_disks,
    undo_disk_removal_if_unsafe,
)
from api.operator.admin.disks.movement import (
    why_disk_is_needed,
    why_disks_cannot_hold_schemes,
    why_zone_redundancy_is_lost,
)
from cluster.errors import Refused
from cluster.text import plural
from metaraft.protocol.commands.disks import RemoveDisk
from metaraft.protocol.model import Disk
from metaraft.protocol.queries.chunks import ListedChunk
from metaraft.protocol.zones import Zones


class DiskRemovalPlan(Plan, frozen=True):
    """A plan to remove `disk`, which is None if the disk has already been removed.

    `report` is the result of searching the disks in `others` for its chunks. `serves` means that the disk works, so it
    can be drained. `needed` is the reason why a drain would be refused.
    """

    name: str
    disk: Disk | None
    report: Report
    others: tuple[bytes, ...] = ()
    serves: bool = False
    needed: str | None = None

    def describe(self) -> str:
        """Describe in one line what the removal would do."""
        report, name = self.report, self.name
        if self.disk is None:
            return f"{name} has already been removed"
        if not report.chunks:
            return f"{name} has no chunks left, {f'but {self.needed}' if self.needed else 'and can be removed'}"
        risk = f"{report.missing} of them are not on any other disk that responds"
        if self.serves:
            return f"{name} has {plural(report.chunks, 'chunk')}, and must be drained first; {risk}"
        return f"{plural(report.chunks, 'chunk')} would lose the replica on {name}; {risk}"


async def plan_removal(admin: Admin, name: str) -> DiskRemovalPlan:
    """Plan the removal of the disk of the daemon `name`.

    Raises Refused if the name matches no disk (UnknownNode) or several (WhichDisk).
    """
    info, first = await admin.read_space(), configured_disk_id(admin.config, name)
    if not disks_of_node(info, name, first) and (first or removed_disks(info, name, first)):
        return DiskRemovalPlan(name, None, Report())
    return await plan_removal_of_disk(admin, find_disk(info, name, admin.config))


async def plan_removal_of_disk(admin: Admin, disk: Disk) -> DiskRemovalPlan:
    """Plan the removal of a disk in use."""
    report, others = await find_chunks_on_other_disks(admin, disk.disk_id, disk.node)
    info, serves = await admin.read_space(), _is_disk_working(admin, disk)
    # Check only an active disk with a weight. For a draining disk or one with weight 0, the command that drained it has
    # already checked that the other disks suffice.
    needed = await why_disk_is_needed(admin, disk, 0) if serves and disk.state == "active" and disk.weight else None
    warning = why_zone_redundancy_is_lost(info, disk) or await why_disks_cannot_hold_schemes(
        admin, info.disks, replace(disk, state="removed")
    )
    if not warning and not serves and report.chunks and (reason := await why_disk_is_needed(admin, disk, 0)):
        warning = f"its replicas cannot all be recreated until a disk is added: {reason}"
    plan = DiskRemovalPlan(disk.node, disk, report, others, serves, needed, warnings=(warning,) if warning else ())
    return replace(plan, risk=_removal_risk(plan))


async def apply_disk_removal(admin: Admin, plan: DiskRemovalPlan, *, lose_chunks: bool = False) -> None:
    """Remove the disk, or complete an interrupted removal.

    Raises Refused: DisksChanged if the other disks have changed since the plan; and, unless `lose_chunks` is set,
    NotDrained if the disk must be drained first, or LastCopies if it has the last replica of a chunk.
    """
    plan.raise_if_risky(accepted=lose_chunks)
    info, disk = await admin.read_space(), plan.disk
    removed = (
        removed_disks(info, plan.name, configured_disk_id(admin.config, plan.name)) if disk is None else [disk.disk_id]
    )
    zones = Zones.from_disks(other for other in info.disks if other.disk_id not in removed)

    def is_durable(chunk: ListedChunk) -> bool:
        return zones.is_stored_durably(chunk.scheme, chunk.file_holders)

    is_safe = is_durable if disk is not None and _is_disk_working(admin, disk) else has_replica
    if disk is not None:
        await admin.meta.commit(RemoveDisk(disk.disk_id, plan.others))
    if not lose_chunks and await undo_disk_removal_if_unsafe(admin.meta, removed, plan.others, is_safe):
        raise last_replicas_error(plan.name)


def last_replicas_error(name: str) -> Refused:
    """Return the error that reports that a disk's removal was undone, because it has the last replicas of chunks."""
    return Refused(
        "LastCopies",
        f"an upload finished during the removal, and its chunks are only on {name}, or on too few other disks. The "
        "disk is part of the cluster again, and the steward is moving the chunks; run this command again later, "
        "or accept the loss with --lose-chunks",
    )


def _is_disk_working(admin: Admin, disk: Disk) -> bool:
    """Return whether the disk's daemon responds and the disk has not failed."""
    states = [state for state in admin.nodes.status() if state.disk_id == disk.disk_id and state.connected]
    return any(state.status is not None and state.status.state != "failed" for state in states)


def _removal_risk(plan: DiskRemovalPlan) -> Risk | None:
    report, name = plan.report, plan.name
    if report.chunks and plan.serves:
        is_draining = plan.disk is not None and plan.disk.state == "draining"
        step = "It is being drained" if is_draining else f"`trilith disk drain {name}` moves them to other disks"
        advice = f"{step}, and `trilith disk list` shows when that is done"
        return Risk("NotDrained", f"{name} has {plural(report.chunks, 'chunk')}", advice)
    if plan.needed is not None:
        advice = f"Add a disk first, or use `trilith disk drain {name} --force`"
        return Risk("NotDrained", f"{name} is still needed: {plan.needed}", advice)
    if report.objects_missing or report.untraced:
        down = f"; {', '.join(report.silent)} did not respond, and may have other replicas" if report.silent else ""
        objects = plural(report.objects_missing, "object or upload has", "objects or uploads have")
        reason = f"{objects} chunks whose last good replica is on {name}{down}"
        return Risk("LastCopies", reason, "Start the disk again and drain it, or accept the loss with --lose-chunks")
    return None
