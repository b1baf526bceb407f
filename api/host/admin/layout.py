"""Asks the planner (`cluster.planner`) about an existing server, and stores the plan as the target of a change.

`api.host.admin.reshape` carries out that change. All functions block.
"""

from collections.abc import Collection, Mapping
from copy import replace
from pathlib import Path

from api.host.session import run_with_admin
from api.operator.admin.action import ActionObserver, Admin
from api.operator.admin.disks.server_state import read_bucket_usage, read_server_drives
from cluster.config import Config
from cluster.errors import Refused, Unavailable
from cluster.local.hints import status_command
from cluster.local.hosts import is_reachable_by_other_hosts
from cluster.local.server_drives import disk_of_folder, measure_new_drive
from cluster.local.server_layout import (
    LayoutTarget,
    ServerLayout,
    change_layout,
    default_redundancy,
    read_layout,
)
from cluster.local.supervisor import supervisor_pid, wait_until_host_files_saved
from cluster.planner.model import Plan, Redundancy, Server
from cluster.planner.plan import (
    check_replacement,
    is_noticeably_better,
    plan_growth,
    plan_improvement,
    plan_removal_of_drives,
)
from cluster.planner.text import describe_gain, describe_layout, describe_plan
from cluster.work_folder import server_folders

_SAME_SIZE = 0.02
"""The difference in size up to which a replacement counts as the same kind of drive."""


def read_server(config: Config) -> Server:
    """Return the state of a running server. Raises the errors of the metadata client."""

    async def read(admin: Admin) -> Server:
        statuses = [one.status for one in admin.nodes.status() if one.connected and one.status]
        server = read_server_drives(config, await admin.read_space(), statuses)
        return replace(server, buckets=await read_bucket_usage(admin.meta))

    return run_with_admin(config, read, quiet=True)


def plan_without_nodes(config: Config, nodes: Collection[str], *, is_reverting: bool = False) -> Plan:
    """Plan the removal of the folders that have any of the `nodes`. With `is_reverting`, the server gets the default
    back that it had before its current change.

    Raises Refused (CannotDrain) if the other drives cannot do without these folders.
    """
    server = read_server(config)
    leaving = [one.path for one in server_folders(config.base) if not {*one.nodes}.isdisjoint(nodes)]
    if is_reverting:
        server = _with_previous_default(server, read_layout(config))
    return plan_removal_of_drives(server, leaving)


def ensure_target(config: Config, previous_disks: Collection[str]) -> LayoutTarget:
    """Return the target of the change in progress. Make a new plan if the drives or the owner's default have changed.

    `previous_disks` are the disks that the server had before the change. Raises Refused (CannotDrain) if a removal is
    not possible, and Unavailable (NotStarted) if a new disk does not respond.
    """
    layout, disks = read_layout(config), _disks_by_folder(config)
    old, staying = layout.target, {*disks.values()} - {*layout.leaving}
    is_automatic = layout.has_automatic_redundancy(config)
    if old and old.members.keys() == staying and old.is_allowed(config, layout):
        return old
    if layout.leaving:
        plan = plan_without_nodes(config, layout.leaving, is_reverting=layout.is_reverting)
    elif layout.is_reverting:
        plan = plan_growth(_with_previous_default(read_server(config), layout))
    else:
        server = read_server(config)
        working = {one.path for one in server_folders(config.base) if one.works}
        for one in server.drives:
            if one.folder in working and not one.works and disks[one.folder] not in previous_disks:
                raise Unavailable("NotStarted", f"the new disk in {one.folder} does not respond")
        plan = plan_growth(server_as_last_planned(server, config, layout, disks, previous_disks))
    if layout.is_reverting:
        cancelled = {*map(Redundancy.parse, layout.automatic[1:])} - {plan.after.default}
        plan = replace(plan, replaced=plan.replaced | cancelled)
    target = LayoutTarget.from_plan(plan, disks)
    change_layout(config, lambda old: replace(old.with_target(target, is_automatic=is_automatic), undo=None))
    wait_until_host_files_saved(Path(config.base))
    return target


def server_as_last_planned(
    server: Server, config: Config, layout: ServerLayout, disks: Mapping[str, str], previous_disks: Collection[str]
) -> Server:
    """Return a server in the middle of a change, with the default and the drives for objects of its last plan.

    A new plan must be no worse than that one, which new disks are not part of. `disks` has the disk of each folder.
    """
    old = layout.target
    drives = tuple(
        replace(one, has_objects=bool(old.weights.get(disks[one.folder])) and not one.is_reserved)
        if old
        else replace(one, has_objects=one.has_objects and disks[one.folder] in previous_disks)
        for one in server.drives
    )
    if old and layout.has_automatic_redundancy(config):
        return replace(server, drives=drives, default=Redundancy.parse(old.default))
    return replace(server, drives=drives, default=default_redundancy(config, sum(one.has_objects for one in drives)))


def _with_previous_default(server: Server, layout: ServerLayout) -> Server:
    if server.choices.fixed_scheme or not layout.automatic:
        return server
    default = Redundancy.parse(layout.automatic[0])
    # As a choice, a single copy would be spread over all drives.
    return replace(server, default=default, choices=replace(server.choices, scheme=str(default) * bool(default.parity)))


def record_new_drive(config: Config, disk: str, folder: Path) -> None:
    """Record the size of an empty drive, before it gets the disk `disk`."""
    drive = measure_new_drive(folder)
    change_layout(config, lambda old: replace(old, sizes=old.sizes | {disk: (drive.total_bytes, drive.other_bytes)}))


def require_space_on_new_drive(config: Config, node: str) -> None:
    """Check that a server's new drive is large enough, before the disk or member `node` is rebuilt on it. Raises
    Refused (NoRoom) otherwise."""
    folder = next((one for one in server_folders(config.base) if node in one.nodes), None)
    disk = disk_of_folder(config, folder) if folder else ""
    if not folder or not disk or is_reachable_by_other_hosts(config) or any(Path(folder.path, disk).glob("*")):
        return
    new, (total, _) = measure_new_drive(Path(folder.path)), read_layout(config).sizes.get(disk, (0, 0))
    if not total or new.total_bytes < (1 - _SAME_SIZE) * total:
        check_replacement(read_server(config), new)


def adapt_to_replaced_drive(config: Config, disk: str) -> None:
    """Start a change of the layout if a disk of a server was replaced on a drive of another size."""
    folder = next((path for path, name in _disks_by_folder(config).items() if name == disk), None)
    total, _ = read_layout(config).sizes.get(disk, (0, 0))
    if folder and total and abs(measure_new_drive(Path(folder)).total_bytes - total) > _SAME_SIZE * total:
        record_new_drive(config, disk, Path(folder))
        change_layout(config, lambda old: replace(old, is_changing=True, target=None))


def show_layout(config: Config, observer: ActionObserver, *, improves: bool) -> None:
    """Print the layout of a running server, and any better one. With `improves`, start the change to the better one.

    Raises Refused (NotAServer, ChangeUnderWay) if the layout cannot be planned now, and Unavailable (NotRunning) if the
    server is stopped.
    """
    _require_running_server(config)
    if improves and len(server_folders(config.base)) < 2:
        raise Refused("NotAServer", "a server with one folder has only one layout; start it with additional folders")
    if read_layout(config).is_changing:
        raise Refused("ChangeUnderWay", f"the server is changing its layout; see {status_command(config.base)}")
    plan = plan_improvement(server := read_server(config))
    lines = describe_layout(server).splitlines()
    if failed := [one.folder for one in server.drives if not one.works]:
        if improves:
            raise Refused("ChangeUnderWay", f"{failed[0]} does not work; replace or remove it first")
    elif len(server.drives) == 1 or not is_noticeably_better(plan):
        lines.append("no better layout is available for these drives and their content")
    else:
        lines += [f"a better layout is available: {describe_gain(plan)}", *describe_plan(plan).splitlines()]
        if improves:
            _begin_improvement(config, plan)
            lines.append(f"the server is changing to this layout; {status_command(config.base)} shows the progress")
        else:
            lines.append("to change to this layout, run the command again with --improve")
    for line in lines:
        observer.result_line(line)


def _begin_improvement(config: Config, plan: Plan) -> None:
    disks, before, after = _disks_by_folder(config), plan.before, plan.after
    # After a cancellation, a bucket keeps a higher protection that it has got, if the previous drives allow that.
    is_kept = after.default.parity > before.default.parity
    is_kept &= after.default.width <= sum(one.has_objects for one in before.drives)
    reverse = Plan(after, before, frozenset(() if is_kept else {after.default} - {before.default}))
    target, undo = LayoutTarget.from_plan(plan, disks), LayoutTarget.from_plan(reverse, disks)

    def begin(layout: ServerLayout) -> ServerLayout:
        if layout.is_changing:
            raise Refused("ChangeUnderWay", "another command is changing the server's drives; run this command again")
        return replace(layout.with_target(target, is_automatic=not before.choices.fixed_scheme), undo=undo)

    change_layout(config, begin)
    wait_until_host_files_saved(Path(config.base))


def cancel_improvement(config: Config, observer: ActionObserver) -> None:
    """Return to the layout from before `trilith disk layout --improve`.

    Raises Refused (CannotCancel) if that change is not in progress, and Unavailable (NotRunning) if the server is
    stopped.
    """

    def reverse(layout: ServerLayout) -> ServerLayout:
        if layout.undo is None or layout.leaving:
            raise Refused("CannotCancel", "no change that `trilith disk layout --improve` has started is in progress")
        return replace(layout.with_target(layout.undo, is_automatic=bool(layout.automatic)), undo=None)

    _require_running_server(config)
    change_layout(config, reverse)
    wait_until_host_files_saved(Path(config.base))
    observer.result_line(f"the change is cancelled; {status_command(config.base)} reports ok when it is reversed")


def _require_running_server(config: Config) -> None:
    if not config.is_server or is_reachable_by_other_hosts(config):
        raise Refused("NotAServer", "only a `trilith server` on a single machine plans its layout")
    if supervisor_pid(Path(config.base)) is None:
        raise Unavailable("NotRunning", "the server is not running; start it, or use `trilith server --plan FOLDER...`")


def _disks_by_folder(config: Config) -> dict[str, str]:
    return {one.path: name for one in server_folders(config.base) if (name := disk_of_folder(config, one))}
