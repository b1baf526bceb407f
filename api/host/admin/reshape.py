"""Adapts a running `trilith server` to its drives: adds new folders, and permanently removes a folder.

Rules:

* `cluster.planner` decides the layout, and `api.host.admin.layout` stores it as the target of the change.
* `reshape_server` compares the current state with that target, so it resumes after any interruption. The supervisor
  repeats it while `is_changing` is set in the layout. That flag is stored before anything else changes.
* A new disk has weight 0 until the plan gives it objects. A disk loses its weight only after the buckets that need it
  are converted.
* A drive that works is not removed while another drive is lost. Lost drives can be removed together.
* A cancelled growth is a removal of the added folders. A removal can be cancelled until a disk has left the cluster.
* A new member has caught up before an old member leaves.
* In a cluster that is open to other hosts, only the disks are added, because its members and settings belong to all
  hosts.
"""

import os
import shutil
import time
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from copy import replace
from functools import partial
from itertools import count
from pathlib import Path

import msgspec

from api.client.endpoint import local_root_connection_settings
from api.client.progress import escape_for_terminal
from api.core.data.coding.bucket_schemes import (
    buckets_by_scheme,
    has_owner_chosen_scheme,
    parse_storage_scheme,
)
from api.core.data.space import disks_in_use
from api.host.admin.disks import NewDiskOptions, add_daemon, adopt_old_cluster_disk, change_disk
from api.host.admin.layout import ensure_target, plan_without_nodes, record_new_drive
from api.host.admin.reshape_waits import find_conversion_wait, find_drain_wait, find_upload_wait
from api.host.admin.voters import add_member, remove_member
from api.host.background import wait_until
from api.host.folders.folder import CANCELLED_FILE
from api.host.new_node import choose_free_node_addresses
from api.host.restarts import RestartWaiter
from api.host.session import run_with_admin, run_with_members
from api.host.sharing import ChangePublisher, create_node_certificate
from api.operator.admin.action import SILENT_OBSERVER, ActionObserver, Admin
from api.operator.admin.disks.remove import DiskRemovalPlan, plan_removal
from api.operator.admin.schema import DiskDrain, DiskRemoval
from api.operator.schema import StatusFacts
from api.steward.host_sync.items import SETTING_PREFIX
from cluster.config import FILE_NAME, MEMBER, PLAN_SUFFIX, Config, load
from cluster.disk import write_file
from cluster.errors import Refused, TrilithError, Unavailable, suppress_refused
from cluster.host_files import COPY_FILE
from cluster.identity import any_node_uses_tcp
from cluster.local.change_waits import ChangeWait, record_change_wait
from cluster.local.endpoints import read_endpoints
from cluster.local.hints import status_command
from cluster.local.hosts import is_reachable_by_other_hosts
from cluster.local.server_drives import disk_of_folder
from cluster.local.server_layout import (
    LayoutTarget,
    ServerLayout,
    change_layout,
    configured_redundancy_scheme,
    read_layout,
    settings_for_redundancy,
)
from cluster.local.standby import is_standby, refuse_on_standby
from cluster.local.supervisor import RUN_NAME, request_node_removal, supervisor_pid, wait_until_host_files_saved
from cluster.local.takeover import cluster_folder, enclosing_minio_folder
from cluster.planner.model import MEMBERS, Redundancy
from cluster.planner.text import describe_plan
from cluster.text import plural
from cluster.work_folder import ServerFolder, server_folders
from metaraft.members.folders import lock_journal
from metaraft.members.operator import MembershipClient
from metaraft.members.resize import next_member_name
from metaraft.protocol.addresses import config_with_membership
from metaraft.protocol.commands.buckets import SetScheme
from metaraft.protocol.commands.disks import ChangeDisk
from metaraft.raft.membership import SLOTS_MAX
from trilith._client.http import HttpClient, decode

STEWARD_TIMEOUT_S = 120.0
"""How long one call of `reshape_server` waits for the steward. The supervisor does not replace any node during that
time."""

POLL_S = 2.0

PROGRESS_INTERVAL_S = 10.0
"""The interval between progress reports while a folder is being removed from the server."""


def reshape_server(config: Config, new: Sequence[Path]) -> None:
    """Add the `new` folders to the server, and carry out the remaining steps of a change to its set of drives (its
    layout).

    `is_changing` stays set in the layout if the steward needs more time. Errors of the disk and member operations
    propagate.
    """
    layout = change_layout(config, lambda old: replace(old, previous_disks=_previous_disks(config, old)))
    if layout.cancel:
        record_change_wait(config.base, ChangeWait())
    if layout.cancel == "growth":
        _reverse_growth(config, new)
        new = ()
    elif layout.cancel:
        _reverse_removal(config)
    layout = change_layout(
        config,
        lambda old: replace(old, is_changing=True, retired=tuple(one for one in old.retired if Path(one) not in new)),
    )
    wait_until_host_files_saved(Path(config.base))
    weight = None if is_reachable_by_other_hosts(config) else 0
    for folder in new:
        record_change_wait(config.base, ChangeWait(f"the new disk in {enclosing_minio_folder(folder)} to start"))
        add_server_folder(_reload_config(config), folder, SILENT_OBSERVER, weight)
    _register_pending_disks(_reload_config(config), layout.leaving)
    # Once the configuration is stored, the supervisor includes the new folders in its list of the server's folders.
    wait_until_host_files_saved(Path(config.base))
    staying = _remaining_folders(config := _reload_config(config), layout.leaving)
    if is_reachable_by_other_hosts(config):
        target = None
    else:
        target = ensure_target(config, layout.previous_disks)
        if not is_standby(config.base):  # a standby gets its other members after its promotion
            _adjust_member_count(config, staying, target)
        _run_admin_action_quietly(config, partial(_set_weights, {n: one for n, one in target.weights.items() if one}))
        _update_default_scheme(_reload_config(config), target)
    config = _reload_config(config)

    def is_superseded(now: ServerLayout) -> bool:
        """Return whether the operator has made another request, which the next call handles."""
        is_replanned = target is not None and (
            now.target != target or not target.is_allowed(_reload_config(config), now)
        )
        return now.leaving != layout.leaving or bool(now.cancel) or is_replanned

    def advance() -> bool:
        if is_superseded(read_layout(config)):
            return True
        wait = _advance_conversion_and_drain(config, target, len(staying), layout.leaving)
        record_change_wait(config.base, wait or ChangeWait())
        if wait is not None and wait.needs_operator:  # such a wait may last for days, and finding it takes a scan
            time.sleep(PROGRESS_INTERVAL_S)
        return wait is None

    def finish(now: ServerLayout) -> ServerLayout:
        if is_superseded(now):
            return now
        return (
            now.with_target_reached() if target else ServerLayout(len(staying), now.automatic[-1:], retired=now.retired)
        )

    if wait_until(advance, STEWARD_TIMEOUT_S, pause_s=POLL_S):
        change_layout(config, finish)


def convert_restored_buckets(config: Config) -> str:
    """Give the buckets of a restored server the schemes that the plan for its drives has chosen.

    The steward rewrites the objects afterwards. Returns a description of the default if any bucket gets it, or else "".
    """
    if (target := read_layout(config).target) is None:
        return ""
    _run_admin_action_quietly(config, partial(_convert_buckets, target))
    change_layout(config, ServerLayout.with_target_reached)
    return Redundancy.parse(target.default).describe() if target.replaced else ""


def add_server_folder(
    config: Config, folder: Path, observer: ActionObserver = SILENT_OBSERVER, weight: int | None = None
) -> None:
    """Add a disk in one of the server's folders. If the folder already contains a disk, that disk is reused. By
    default, the weight follows the size of the drive."""
    adopt_old_cluster_disk(config, folder, observer, plan=False, discard_newer=False)
    taken = {node.name for node in config.nodes} | {
        disk.node for disk in _run_admin_action_quietly(config, Admin.read_space).disks
    }
    fresh = (name for number in count(1) if (name := f"chunk-{number}") not in taken)
    name = next((one.name for one in sorted(folder.glob("chunk-*/")) if not one.suffix), None) or next(fresh)
    if not (folder / name).exists():
        record_new_drive(config, name, folder)
    add_daemon(config, NewDiskOptions(name, str(folder / name), weight=weight), observer)


def remove_server_folder(config: Config, folder: Path, observer: ActionObserver, request: DiskRemoval) -> None:
    """Ask the supervisor to remove a folder from its server, and wait until the removal is complete.

    Raises Refused: UnknownNode if no running server has the folder, and CannotDrain or LastCopies if the other drives
    cannot do without it. Raises Unavailable (NotRunning) if the server stops in the meantime.
    """
    layout, folders, found = read_layout(config), server_folders(config.base), find_server_folder(config, folder)
    if found is None and not {str(folder), *map(str, folder.glob(".trilith"))} & {*layout.retired}:
        known = ", ".join(one.path for one in folders)
        advice = (
            f"the server's folders are {known}"
            if known
            else "this needs a running `trilith server` with several folders"
        )
        raise Refused("UnknownNode", f"{folder} is not a directory that can be removed from the server: {advice}")
    if found is not None and not {*found.nodes} & {*layout.leaving}:
        begin_folder_removal(config, found, observer, request)
    if request.plan:
        return
    if read_layout(config).leaving:
        observer.notice(
            "the removal continues if you interrupt this command. To cancel it, run the command again with --cancel. "
            f"{status_command(config.base)} also shows the progress"
        )
    wait_for_drive_change(config, observer, lambda layout: not layout.leaving)
    if find_server_folder(config, folder) is not None:
        raise Refused("Cancelled", f"the removal was cancelled, so {folder} stays in the server")
    observer.result_line(
        f"{folder} is taken out of the server: unmount it, and remove it from the command line. "
        f"Keep its files until {status_command(config.base)} reports ok, because objects may need them until then. "
        + describe_keys_in_released_folders(
            config, [found or ServerFolder(str(cluster_folder(folder)), (), works=True)]
        )
    )


def describe_keys_in_released_folders(config: Config, folders: Sequence[ServerFolder]) -> str:
    """Wait until the supervisor has handled the folders that have left the server, and say whether they have keys."""
    wait_until_host_files_saved(Path(config.base))
    if left := [one for one in folders if not one.works or _may_have_keys(Path(one.path))]:
        return f"The server's keys may remain in {_folder_names(left)}, so wipe that drive or rotate the keys"
    return "The server's keys are deleted from the drive" + "s" * (len(folders) > 1)


def _may_have_keys(folder: Path) -> bool:
    try:
        return not (names := os.listdir(folder)) or not {COPY_FILE, FILE_NAME}.isdisjoint(names)
    except OSError:
        return True


def find_server_folder(config: Config, folder: Path) -> ServerFolder | None:
    """Return the folder of the running server that the operator calls `folder`, or None."""
    folders = server_folders(config.base)
    return next((one for one in folders if folder in (Path(one.path), enclosing_minio_folder(Path(one.path)))), None)


def added_folders(config: Config) -> list[ServerFolder]:
    """Return the folders that have got a disk since the server last finished a change of its drives."""
    previous = {*_previous_disks(config, read_layout(config))}
    return [one for one in _remaining_folders(config, ()) if previous.isdisjoint(one.nodes)]


def _previous_disks(config: Config, layout: ServerLayout) -> tuple[str, ...]:
    """Return one disk of each folder that the server had before the change in progress, or before its next change."""
    folders = server_folders(config.base)
    # The configuration lists the disks in the order of their addition.
    disks = {one.path: node.name for node in config.chunkd for one in folders if node.name in one.nodes}
    return layout.previous_disks or tuple(disks.values())[: layout.drives]


def wait_for_drive_change(config: Config, observer: ActionObserver, is_done: Callable[[ServerLayout], bool]) -> None:
    """Report the progress of a change of the drives until `is_done` accepts the layout.

    Raises Unavailable (NotRunning) if the server stops in the meantime.
    """

    def is_finished() -> bool:
        return is_done(read_layout(config)) or supervisor_pid(Path(config.base)) is None

    shown: list[str] = []
    while not wait_until(is_finished, PROGRESS_INTERVAL_S if shown else POLL_S, pause_s=POLL_S / 4):
        before, shown = shown, _read_change_progress(config) or shown
        for line in (line for line in shown if line not in before):
            observer.notice(line)
    if supervisor_pid(Path(config.base)) is None:
        raise Unavailable(
            "NotRunning", "the server has stopped; start it again with the same folders, and the change continues"
        )
    wait_until_host_files_saved(Path(config.base))


def _read_change_progress(config: Config) -> list[str]:
    """Return the status lines about a change of the drives, including any problem that blocks it.

    The list is empty if the status is unavailable.
    """
    try:
        with HttpClient(
            local_root_connection_settings(config, read_endpoints(Path(config.base)).operator), attempts=1
        ) as client:
            facts = decode(client.call("GET", "/status"), StatusFacts)
    except TrilithError:
        return []
    return [
        escape_for_terminal(line)
        for one in facts.findings
        if one.subject == "folders" and one.is_problem
        for line in (one.text_with_command, *one.details, *(f"waiting for {wait}" for wait in one.waits_for))
    ]


def check_folder_removal(
    config: Config, folders: Sequence[ServerFolder], observer: ActionObserver, request: DiskRemoval
) -> list[DiskRemovalPlan]:
    """Describe the removal of the `folders`, and return the plans for their disks. Changes nothing.

    Raises Refused (CannotDrain, LastCopies) if the other drives cannot do without these folders.
    """
    refuse_on_standby(config.base, "to give up a drive, start it with a new token and without that folder")
    layout, nodes = read_layout(config), [name for one in folders for name in one.nodes]
    staying = _remaining_folders(config, [*nodes, *layout.leaving])
    if is_reachable_by_other_hosts(config):
        raise Refused("CannotDrain", "this cluster is open to other hosts, so drain and remove its disks by name")
    if not staying:
        raise Refused("CannotDrain", "the server would have no other folder left")
    disks = [node.name for node in config.chunkd if node.name in nodes]
    removals = [_run_admin_action_quietly(config, partial(plan_removal, name=name)) for name in disks]
    lost = ", ".join(_run_admin_action_quietly(config, partial(_find_lost_folders, staying)))
    if any(one.serves for one in removals) and (lost or layout.leaving):
        raise Refused(
            "CannotDrain",
            f"{_folder_names(folders)} works, but {lost} does not. Remove or replace the drive that does not work first"
            if lost
            else "another folder is already being removed from the server; wait for that removal, or cancel it",
        )
    plan = plan_without_nodes(config, [*nodes, *layout.leaving])
    for line in (plural(len(staying), "drive remains", "drives remain"), *describe_plan(plan).splitlines()):
        observer.result_line(line)
    if lost:
        observer.result_line(f"{lost} does not work either, and the removal may wait until it is replaced or removed")
    if any(one.serves for one in removals) and (
        wait := _run_admin_action_quietly(config, partial(find_upload_wait, drives=len(staying)))
    ):
        observer.result_line(f"the removal will wait for {wait.text}")
    for one in (one for one in removals if not one.serves):
        one.raise_if_risky(accepted=request.lose_chunks)
    return removals


async def _find_lost_folders(folders: Sequence[ServerFolder], admin: Admin) -> list[str]:
    """Return the names of the `folders` whose drive or disk does not work."""
    nodes = admin.nodes.status()
    working = {one.name for one in nodes if one.connected and one.status and one.status.state != "failed"}
    return [_folder_names([one]) for one in folders if not one.works or working.isdisjoint(one.nodes)]


def _folder_names(folders: Sequence[ServerFolder]) -> str:
    return ", ".join(str(enclosing_minio_folder(Path(one.path))) for one in folders)


def _layout_without(folders: Sequence[ServerFolder], layout: ServerLayout) -> ServerLayout:
    leaving = (*layout.leaving, *(name for one in folders for name in one.nodes))
    return replace(layout, is_changing=True, leaving=leaving, retired=(*layout.retired, *(one.path for one in folders)))


def begin_folder_removal(config: Config, folder: ServerFolder, observer: ActionObserver, request: DiskRemoval) -> None:
    """Describe the removal of a folder, and request it unless this is a dry run. Raises Refused (CannotDrain,
    LastCopies) if the server cannot do without the folder."""
    before, removals = read_layout(config), check_folder_removal(config, [folder], observer, request)
    if request.plan:
        return
    staying = _remaining_folders(config, [*folder.nodes, *before.leaving])
    if sum(one.works for one in staying) < MEMBERS:
        observer.confirm()

    def begin(layout: ServerLayout) -> ServerLayout:
        if layout.cancel or layout.leaving != before.leaving:
            raise Refused("CannotDrain", "another command is changing the server's drives; run this command again")
        # This plan replaces the return from a cancelled change, whose scheme may need the drive.
        return replace(_layout_without([folder], layout), is_reverting=False)

    change_layout(config, begin)
    wait_until_host_files_saved(Path(config.base))
    for lost in (one for one in removals if request.lose_chunks and not one.serves):
        change_disk(config, lost.name, request)


def _remaining_folders(config: Config, leaving: Collection[str]) -> list[ServerFolder]:
    disks = {node.name for node in config.chunkd}.difference(leaving)
    return [one for one in server_folders(config.base) if disks.intersection(one.nodes)]


def _register_pending_disks(config: Config, leaving: Collection[str]) -> None:
    """Register the disks whose addition was interrupted after their section was written to cluster.toml."""
    known = {disk.node for disk in _run_admin_action_quietly(config, Admin.read_space).disks}.union(leaving)
    for node in (one for one in config.chunkd if one.name not in known and not is_reachable_by_other_hosts(config)):
        record_change_wait(config.base, ChangeWait(f"the new disk {node.name} to start"))
        add_daemon(config, NewDiskOptions(node.name))


# ---- cancelled changes


def _reverse_growth(config: Config, new: Sequence[Path]) -> None:
    """Turn a cancelled growth into the removal of the added folders. The `new` folders are not added."""
    for folder in new:  # an empty folder would be added again
        folder.mkdir(exist_ok=True)
        write_file(folder / CANCELLED_FILE, b"", 0o600)
    wait_until_host_files_saved(Path(config.base))
    folders = [*(ServerFolder(str(one), (), works=True) for one in new), *added_folders(_reload_config(config))]
    change_layout(config, lambda old: replace(_layout_without(folders, old), cancel="", is_reverting=True))


def _reverse_removal(config: Config) -> None:
    """Put the folders of a cancelled removal back into use, unless one of their disks has already left the cluster."""
    leaving = read_layout(config).leaving
    folders = [one for one in server_folders(config.base) if not {*one.nodes}.isdisjoint(leaving)]
    disks = [node.name for node in config.chunkd if node.name in leaving]
    in_use = {disk.node for disk in disks_in_use(_run_admin_action_quietly(config, Admin.read_space))}
    if not disks or not in_use.issuperset(disks):
        change_layout(config, lambda old: replace(old, cancel=""))
        return
    for name in disks:
        change_disk(config, name, DiskDrain(cancel=True))
    for name in sorted({*leaving} - {node.name for node in config.nodes}):  # a member that has left cannot return
        request_node_removal(Path(config.base, RUN_NAME), name)
        for folder in (Path(one.path, name) for one in folders if one.works):
            if folder.exists():
                _delete_folder_when_unused(folder)
    retired = tuple(path for path in read_layout(config).retired if all(path != one.path for one in folders))
    change_layout(config, lambda old: replace(old, leaving=(), retired=retired, cancel="", is_reverting=True))


# ---- members


def _adjust_member_count(config: Config, staying: Sequence[ServerFolder], target: LayoutTarget) -> None:
    """Add and remove metadata members until each folder has the number in the target.

    Raises Unavailable (TooFewDisks) if a folder that needs a member has failed. The next call then makes a new plan.
    """
    membership = run_with_members(config, MembershipClient.wait_for_leader).in_force
    slots = {node.name: node.slot for node in config_with_membership(config, membership).member}
    current = [name for name, slot in slots.items() if slot in membership.assignments]
    kept, missing = list[str](), list[tuple[ServerFolder, str]]()
    for one in staying:
        begun = [plan_file.stem for plan_file in Path(one.path).glob(f"meta-*{PLAN_SUFFIX}")] if one.works else []
        joining = [name for name in begun if name in current and slots[name] not in membership.quorum_slots]
        wanted = target.members[disk_of_folder(config, one)]
        kept += (established := [name for name in current if name in one.nodes and name not in joining][:wanted])
        missing += [(one, name) for name in (*joining, *[""] * wanted)[: wanted - len(established)]]
    for one, name in sorted(missing, key=lambda pair: not pair[1]):
        if not one.works:
            change_layout(config, lambda old: replace(old, target=None, undo=None))
            raise Unavailable("TooFewDisks", f"{_folder_names([one])} does not work, so it cannot get a member")
        if not name and len(current) >= SLOTS_MAX:
            current.remove(next(other for other in current if other not in kept))
            _remove_members(config, current, staying)
        kept.append(added := _add_member(_reload_config(config), Path(one.path), name))
        current += [added] * (not name)
    _remove_members(config, kept, staying)


def _add_member(config: Config, folder: Path, name: str) -> str:
    """Add a member in a folder, or resume adding the member `name`. Returns the member's name."""
    record_change_wait(
        config.base, ChangeWait(f"the new metadata member in {enclosing_minio_folder(folder)} to catch up")
    )
    name = name or next_member_name(config, run_with_members(config, MembershipClient.wait_for_leader).in_force)
    if any_node_uses_tcp(config):
        create_node_certificate(config, name, MEMBER)
    listen = next((node.listen for node in config.member if node.name == name), "")
    add_member(config, name, listen or choose_free_node_addresses(config, name)[0], folder=folder)
    wait_until_host_files_saved(Path(config.base))
    return name


def _remove_members(config: Config, kept: Collection[str], staying: Sequence[ServerFolder]) -> None:
    """Remove all members except `kept`, starting with the members whose folder has failed.

    Also delete their files from the folders that stay in the server.
    """
    config = _reload_config(config)
    known = config_with_membership(config, run_with_members(config, MembershipClient.wait_for_leader).in_force).member
    working = {name for one in staying if one.works for name in one.nodes}
    for node in sorted({*config.member, *known}, key=lambda node: (node.name in working, node.slot)):
        if node.name not in kept:
            record_change_wait(config.base, ChangeWait(f"the metadata member {node.name} to leave"))
            remove_member(_reload_config(config), node.name)
            if node.name in working:
                _delete_folder_when_unused(config.path(node.directory))


def _delete_folder_when_unused(folder: Path) -> None:
    def delete() -> bool:
        if (lock := lock_journal(folder)) is not None:
            with lock:
                shutil.rmtree(folder, ignore_errors=True)
        return lock is not None

    wait_until(delete, STEWARD_TIMEOUT_S)


# ---- buckets and chunks


async def _set_weights(weights: Mapping[str, int], admin: Admin) -> None:
    for disk in disks_in_use(await admin.read_space()):
        if weights.get(disk.node, disk.weight) != disk.weight:
            await admin.meta.commit(ChangeDisk(disk.disk_id, weight=weights[disk.node]))


def _update_default_scheme(config: Config, target: LayoutTarget) -> None:
    """Set the target's scheme for new buckets, unless the owner has chosen one, and wait until all API processes use
    it."""
    default = Redundancy.parse(target.default)
    if read_layout(config).has_automatic_redundancy(config) and target.default != configured_redundancy_scheme(config):
        record_change_wait(config.base, ChangeWait(f"the processes to restart with {default.describe()}"))
        sharing, restarts = ChangePublisher(config), RestartWaiter(config)
        settings = settings_for_redundancy(default)
        sharing.publish({SETTING_PREFIX + key: msgspec.json.encode(one) for key, one in settings.items()})
        wait_until_host_files_saved(Path(config.base))
        sharing.finish(restarts)


def _advance_conversion_and_drain(
    config: Config, target: LayoutTarget | None, drives: int, leaving: Collection[str]
) -> ChangeWait | None:
    """Do the next step in converting the buckets and draining the `leaving` disks. Returns what the change is waiting
    for, or None if everything is done."""
    wait = None
    if target is not None:
        drives = sum(map(bool, target.weights.values()))
        wait = _run_admin_action_quietly(config, partial(_convert_buckets, target))
        if wait is None:
            _run_admin_action_quietly(config, partial(_set_weights, target.weights))
    names = [node.name for node in _reload_config(config).chunkd if node.name in leaving]
    plans = [_run_admin_action_quietly(config, partial(plan_removal, name=name)) for name in names]
    # All disks drain together, so that no chunk moves from one leaving disk to another.
    left = [one for one in plans if one.serves and (wait or not _drain_disk_and_check_done(config, one))]
    for one in (one for one in plans if not (one.serves and left)):
        change_disk(_reload_config(config), one.name, DiskRemoval())
    if wait or not left:
        return wait
    disk_ids, chunks = tuple(one.disk.disk_id for one in left if one.disk), sum(one.report.chunks for one in left)
    return _run_admin_action_quietly(config, lambda admin: find_drain_wait(admin, disk_ids, chunks, drives))


async def _convert_buckets(target: LayoutTarget, admin: Admin) -> ChangeWait | None:
    """Switch the buckets whose scheme the target replaces to its default. Returns what their conversion is waiting for,
    or None if all their objects have been converted."""
    default, buckets = parse_storage_scheme(target.default), await buckets_by_scheme(admin.meta)
    fitted = [*buckets.get(default, ())]
    for name in (name for scheme in target.replaced for name in buckets.get(parse_storage_scheme(scheme), ())):
        if not await has_owner_chosen_scheme(admin.meta, name):
            fitted.append(name)
            with suppress_refused("NoSuchBucket"):
                await admin.meta.commit(SetScheme(name, default))
    return await find_conversion_wait(admin, fitted)


def _drain_disk_and_check_done(config: Config, planned: DiskRemovalPlan) -> bool:
    """Return whether a disk is drained, and start draining it if necessary.

    The drain is forced, because stripes of the previous erasure coding remain as garbage for an hour and must not block
    it.
    """
    if planned.disk is not None and planned.disk.state != "draining":
        change_disk(config, planned.name, DiskDrain(force=True))
        return False
    return planned.risk is None


def _reload_config(config: Config) -> Config:
    return load(Path(config.base, FILE_NAME))


def _run_admin_action_quietly[T](config: Config, act: Callable[[Admin], Awaitable[T]]) -> T:
    return run_with_admin(config, act, quiet=True)
