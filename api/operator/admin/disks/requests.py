"""Executes an administrator's request to change, drain or remove a disk, and describes the result."""

from collections.abc import Awaitable, Callable

import trio

from api.operator.admin.action import Admin, Plan
from api.operator.admin.disks.change import apply_disk_change, plan_disk_change, plan_drain
from api.operator.admin.disks.movement import estimate_drain_movement, estimate_rebalancing
from api.operator.admin.disks.remove import apply_disk_removal, plan_removal
from api.operator.admin.schema import DiskDrain, DiskOutcome, DiskRemoval, DiskRequest, DiskSetting
from cluster.errors import Refused
from cluster.text import human_bytes

type OnPlan = Callable[[Plan], Awaitable[None]]


async def execute_disk_request(admin: Admin, name: str, request: DiskRequest, on_plan: OnPlan) -> DiskOutcome:
    """Plan the request, pass the plan to `on_plan`, and apply the plan unless the request is a dry run.

    Raises the errors of the planning function, of `on_plan` and of the applying function.
    """
    match request:
        case DiskSetting():
            return await _change_disk_settings(admin, name, request, on_plan)
        case DiskDrain():
            return await _execute_drain(admin, name, request, on_plan)
        case DiskRemoval():
            return await _execute_removal(admin, name, request, on_plan)


async def _change_disk_settings(admin: Admin, name: str, request: DiskSetting, on_plan: OnPlan) -> DiskOutcome:
    capacity = request.capacity
    if request.weight is None and request.zone is None and capacity is None:
        raise Refused("InvalidArgument", "specify a weight, a zone or a capacity")
    planned = await plan_disk_change(admin, name, weight=request.weight, zone=request.zone, capacity=capacity)
    await on_plan(planned)
    if not request.plan:
        await apply_disk_change(admin, planned, force=request.force)
    disk, has = planned.disk, "would have" if request.plan else "has"
    what = f"a capacity of {human_bytes(capacity)}" if capacity else "the full capacity of its drive"
    lines = [] if capacity is None else [f"{name} {has} {what}"]
    if planned.command is not None:
        moved = f"; {(await estimate_rebalancing(admin, disk)).describe(admin.config)}" if request.plan else ""
        lines.append(f"{name} {has} weight {disk.weight} and zone {disk.zone}{moved}")
    return _build_disk_outcome(planned, *lines)


async def _execute_drain(admin: Admin, name: str, request: DiskDrain, on_plan: OnPlan) -> DiskOutcome:
    planned = await plan_drain(admin, name, cancel=request.cancel)
    await on_plan(planned)
    if not request.plan:
        await apply_disk_change(admin, planned, force=request.force)
    if request.cancel:
        if not request.plan:
            return _build_disk_outcome(planned, f"{name} accepts new chunks again, and gets its share back")
        moved = (await estimate_rebalancing(admin, planned.disk)).describe(admin.config)
        return _build_disk_outcome(planned, f"{name} would accept new chunks again, and get its share back; {moved}")
    moved = planned.moved.describe(admin.config)
    return _build_disk_outcome(planned, moved if request.plan else f"{name} is being drained: {moved}")


async def _execute_removal(admin: Admin, name: str, request: DiskRemoval, on_plan: OnPlan) -> DiskOutcome:
    planned = await plan_removal(admin, name)
    await on_plan(planned)
    if not request.plan:
        # A client that disconnects must not cancel the search for chunks whose last replica is on the disk, which
        # follows the commit. Shielding the search from cancellation cannot block forever, because each of its calls has
        # a deadline.
        with trio.CancelScope(shield=True):
            await apply_disk_removal(admin, planned, lose_chunks=request.lose_chunks)
        return _build_disk_outcome(planned, planned.describe() if planned.disk is None else f"{name} was removed")
    if planned.disk is None or not planned.report.chunks:
        return _build_disk_outcome(planned, planned.describe())
    return _build_disk_outcome(
        planned, planned.describe(), (await estimate_drain_movement(admin, planned.disk.disk_id)).describe(admin.config)
    )


def _build_disk_outcome(plan: Plan, *lines: str) -> DiskOutcome:
    return DiskOutcome(lines, risk=plan.risk, warnings=plan.warnings)


def report_outcome(outcome: DiskOutcome, request: DiskRequest, report: Callable[[str], None]) -> None:
    """Pass each line of an outcome to `report`, followed by the risk if the request was a dry run."""
    for line in outcome.lines:
        report(line)
    # The output of a disk removal already states the risk, so do not report the risk twice.
    if request.plan and outcome.risk and not isinstance(request, DiskRemoval):
        report(f"at risk: {outcome.risk.reason}")
