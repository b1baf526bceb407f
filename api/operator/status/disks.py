"""The status section for chunk daemons and disks: their state, their scrub, and whether writes have enough disks."""

import math
import os
from functools import partial

import trio

from api.core.data.layout import natural_sort_key
from api.core.data.nodes import Nodes, NodeState
from api.core.data.space import (
    disks_in_use,
    disks_missing_after_restore,
    host_of_disk,
    is_disk_down_too_long,
    was_removed,
)
from api.operator.admin.disks.server_state import find_removable_folder
from api.operator.schema import BacklogFacts, ChunkdFacts, Severity
from api.operator.status.hosts import tcp_host
from api.operator.status.report import RootCause, SectionReport, StatusInputs, StatusPollState, join_names
from api.runtime.http.counters import MetricDefinition
from chunkd.protocol.messages import NodeStatus, VerifierStatus
from cluster.config import MISSING_FOLDER, ChunkdConfig, Config, parse_address
from cluster.local.hints import replace_disk_command
from cluster.ports import routable_host_of
from cluster.text import human_seconds, plural
from cluster.twin_files import has_format_file
from cluster.volumes import Capacity
from cluster.work_folder import STALLED_DRIVE_REMEDY, is_work_folder
from metaraft.protocol.model import Disk, Replicated, SpaceInfo
from metaraft.protocol.zones import Zones

_FOLDER_PROBE_TIMEOUT_S = 1.0
"""The timeout for inspecting the folder of a daemon that is down."""

_STATES = ("ok", "starting", "down", "new_disk", "full", "failed", "read_only")

_CAPACITY: tuple[MetricDefinition[Capacity], ...] = (
    (
        "trilith_size_bytes",
        "Size of all disks that respond, counting each file system once.",
        lambda one: one.bytes_total,
    ),
    ("trilith_free_bytes", "Free space on all disks that respond.", lambda one: one.bytes_free),
)
_UP: MetricDefinition[ChunkdFacts] = ("trilith_disk_up", "Whether the chunk daemon responds.", lambda disk: disk.up)
_DRAINING: MetricDefinition[ChunkdFacts] = (
    "trilith_disk_draining",
    "Whether the disk is being drained.",
    lambda disk: disk.is_draining,
)
_RUNNING_DISKS: tuple[MetricDefinition[ChunkdFacts], ...] = (
    ("trilith_disk_size_bytes", "Size of the disk.", lambda disk: disk.bytes_total),
    ("trilith_disk_free_bytes", "Free space on the disk.", lambda disk: disk.bytes_free),
    ("trilith_disk_chunks", "Replicas on the disk.", lambda disk: None if disk.loading else disk.chunks),
    ("trilith_disk_corrupt_replicas", "Corrupt replicas that are not repaired yet.", lambda disk: disk.bad),
    (
        "trilith_disk_scrub_progress_ratio",
        "Share of the current scrub that is done.",
        lambda disk: disk.scrub_percent / 100,
    ),
    (
        "trilith_disk_scrubbed_timestamp_seconds",
        "End of the last complete scrub, Unix time.",
        lambda disk: disk.scrubbed_ms / 1000 or None,
    ),
)
_VERIFIER: tuple[MetricDefinition[VerifierStatus], ...] = (
    (
        "trilith_disk_verified_replicas_total",
        "Replicas verified by a scrub, by a check or after a read.",
        lambda one: one.verified,
    ),
    (
        "trilith_disk_verified_corrupt_replicas_total",
        "Verified replicas that were found corrupt.",
        lambda one: one.corrupt,
    ),
    (
        "trilith_disk_read_verified_replicas_total",
        "Replicas verified after a read of their chunk.",
        lambda one: one.after_read,
    ),
    (
        "trilith_disk_read_waiting_replicas",
        "Replicas waiting to be verified after a read of their chunk.",
        lambda one: one.waiting,
    ),
    (
        "trilith_disk_read_skipped_replicas_total",
        "Replicas without a routine verification after a read, because of the daily limit.",
        lambda one: one.skipped,
    ),
)

_FSCK_ADVICE = "unmount the drive, repair it with fsck, mount it again"
"""The advice for a failed file system. `mount -o remount` does not bring back a file system that has shut down."""

LATE_SHARE = 0.1
"""The fraction of the scrub period by which a disk's scrub must be behind before it is reported as late.

A smaller delay comes from a busy day or from a repair.
"""

_LATE: MetricDefinition[NodeStatus] = (
    "trilith_disk_scrub_late_seconds",
    "How far the scrub is behind its schedule.",
    lambda status: status.verifier.scrub_late_s,
)


def read(survey: StatusInputs, report: SectionReport) -> None:
    """Report each faulty disk, a shortage of disks for writes, the scrub, and the disk metrics."""
    facts, space, disks = survey.facts, survey.space, survey.facts.chunkds
    of_classes = {disk.disk_id.hex() for disk in (() if space is None else space.disks) if disk.pool}
    lack = disk_shortage_finding([one for one in disks if one.disk_id not in of_classes], space, survey.config.copies)
    if lack and not survey.is_upgrading:  # the disks of other hosts are only known from the metadata
        report.add(*lack, is_effect=True)
    awaited = (
        sorted((one.node for one in disks_missing_after_restore(space, survey.config)), key=natural_sort_key)
        if space
        else []
    )
    for name in awaited:
        text = (
            f"{name} has been missing since the restore. Bring it back with `trilith disk add /FOLDER`, "
            "or together with its host with `trilith host add`. If it is lost, remove it"
        )
        report.add("degraded", text, "disk", "remove", name)
    covered, before = survey.covered.union(awaited), survey.memory.disks_when_full
    survey.memory.disks_when_full = {
        one.name: before.get(one.name, {other.name for other in disks}) for one in disks if one.state == "full"
    }
    for disk in disks:
        if (disk.state != "ok" or disk.drive_fault) and disk.name not in covered:
            _report_disk_fault(survey, disk, report, writes_fail=lack is not None and lack[0] == "unavailable")
        if disk.loading and report.is_work_failing_persistently("loading", disk.name, age_s=0):
            report.add("advice", f"{disk.name} is still loading the list of its chunks", host=disk.host, node=disk.name)
    for name, steward in sorted(survey.workers.removed_disks.items()):
        if all(disk.name != name for disk in disks):  # the disk may have been added again since the steward's report
            host = next((one.host for one in facts.services if one.name == steward), "")
            text = (
                f"{name} was removed, but its chunk daemon is still set up on its host; "
                "remove the daemon before you unmount the drive"
            )
            report.add("advice", text, "disk", "remove", name, host=host)
    current = [(disk.name, disk.state) for disk in disks]
    report.add_state_metric(
        "trilith_disk_state", "State of the daemon and its disk.", ("disk", "state"), _STATES, current
    )
    report.add_metrics(_CAPACITY, [facts.capacity] if facts.capacity and facts.capacity.file_systems else [])
    report.add_metrics([_UP] if space is None else [_UP, _DRAINING], disks, disk="name")
    report.add_metrics(_RUNNING_DISKS, [disk for disk in disks if disk.bytes_total], disk="name")
    report.tables.append((("disk",), _VERIFIER, [((disk.name,), disk.verifier) for disk in disks if disk.verifier]))
    report_scrub(survey, report)


def _report_disk_fault(survey: StatusInputs, disk: ChunkdFacts, report: SectionReport, *, writes_fail: bool) -> None:
    name, add = disk.name, partial(report.add, "degraded", host=disk.host, node=disk.name, since_ms=disk.down_since_ms)
    details = (disk.reason and f": {disk.reason}") + "; its replicas are being recreated on other disks" * disk.absent
    # With a single disk, there is no other replica from which to refill a replacement disk.
    is_only = len(survey.facts.chunkds) == 1
    force = ["--force"] * writes_fail  # without --force, the commands refuse because too few disks would be left
    members = _failed_members_on_drive(survey, disk) if disk.reason else []
    location = (disk.folder or name) + f" on {disk.host}" * (len(survey.facts.hosts) > 1 and bool(disk.host))

    cause = partial(RootCause, name, [name, *members])
    match disk.state:
        case "failed" if is_only or members or _supervisor_locks_drives(survey):
            if_lost = "restore a backup" if is_only else "mount an empty one"
            remedy = f"Stop Trilith on its host, {_FSCK_ADVICE}, and start Trilith. If the drive is broken, {if_lost}"
            add(f"the drive of {location} has failed ({name}{details})", cause=cause(remedy))
        case "failed":
            remedy = (
                f"Stop the daemon with the following command, then {_FSCK_ADVICE}. If the drive is broken, "
                "mount an empty one"
            )
            text = f"the drive of {location} has failed ({name}{details})"
            add(text, "process", "stop", name, *force, cause=cause(f"{remedy}. The status then shows the next step"))
        case "down" if disk.reason and is_only:
            remedy = "Mount the drive again. If it is lost, restore a backup"
            add(f"the drive of {location} is gone ({name}{details})", cause=cause(remedy))
        case "down" if disk.reason:
            remedy = "Mount the drive again, or replace it"
            add(f"the drive of {location} is gone ({name}{details})", "disk", "replace", name, cause=cause(remedy))
        case "down":
            is_passing = disk.host in survey.restarting
            add(f"{name} is down{details}", "process", "restart", name, *force, passing=is_passing, cause=cause())
        case "read_only":
            hint = (
                "The disk accepts writes again once its drive does; `dmesg` shows whether an I/O error has caused this"
            )
            add(f"the drive of {location} is read only ({name}{details})", cause=cause(hint))
        case "ok":
            text = f"the drive of {location} is spinning up, is frozen or hangs ({name}{details})"
            add(text, passing=True, cause=cause(STALLED_DRIVE_REMEDY))
        case "new_disk":
            add(f"{name} has a new disk that is not in use yet{details}", "disk", "replace", name, cause=cause())
        case "full" if added := _disks_added_since_full(survey, disk, report):
            wait = "Wait until the steward has moved chunks to the new disks and has freed their space on this disk"
            add(f"{name} is full{details}. The cluster has gained {join_names(added)} since then. {wait}", passing=True)
        case "full":
            add(f"{name} is full{details}", "disk", "add", "NEW_FOLDER")
        case state:
            add(f"{name} is {state}{details}", passing=disk.host in survey.restarting)


def _disks_added_since_full(survey: StatusInputs, full: ChunkdFacts, report: SectionReport) -> list[str]:
    """Return the disks that were added after the disk `full` became full, and that can accept its chunks.

    The list is empty once the steward has moved nothing for so long that these disks cannot be enough.
    """
    disks, earlier = survey.facts.chunkds, survey.memory.disks_when_full[full.name]
    # Exclude the zones of the other disks that existed when this disk became full: they already store the other
    # replicas of its chunks.
    other_zones = {one.zone for one in disks if one.name in earlier} - {full.zone}
    added = [one.name for one in disks if one.name not in earlier and one.state == "ok" and one.zone not in other_zones]
    moved = survey.space.repair.made if survey.space and survey.space.repair else 0
    return [] if added and report.is_work_stalled("relieved", full.name, moved, *added) else added


def _failed_members_on_drive(survey: StatusInputs, disk: ChunkdFacts) -> list[str]:
    """Return the metadata members that are on the same drive as the disk and also reject writes. They prevent
    unmounting that drive."""
    drives = {node.status.volume.drive for node in survey.daemons if node.name == disk.name and node.status}
    return [one.name for one in survey.members if one.refusal == "DriveReadOnly" and one.drive in drives]


def _supervisor_locks_drives(survey: StatusInputs) -> bool:
    """Return whether this is a `trilith server` whose supervisor holds a lock on each drive.

    The supervisor releases only a drive whose failure it has detected itself.
    """
    return is_work_folder(survey.config.base) and len(survey.facts.hosts) == 1 and survey.config.is_server


async def diagnose_down_disks(chunkds: list[ChunkdFacts], config: Config, memory: StatusPollState) -> None:
    """Set the `reason` of each daemon on this host that is down because its folder is missing or unreadable."""
    down = {disk.name: disk for disk in chunkds if disk.state == "down"}

    async def explain(node: ChunkdConfig) -> None:
        limiter = memory.folder_limiters.setdefault(node.name, trio.CapacityLimiter(1))
        fault = await trio.to_thread.run_sync(_folder_fault, config, node, abandon_on_cancel=True, limiter=limiter)
        down[node.name].reason = fault

    with trio.move_on_after(_FOLDER_PROBE_TIMEOUT_S):
        async with trio.open_nursery() as nursery:
            for node in config.chunkd:
                if node.name in down and node.directory:
                    nursery.start_soon(explain, node)


def _folder_fault(config: Config, node: ChunkdConfig) -> str:
    if node.directory.startswith(f"{MISSING_FOLDER}/"):
        return "its folder hangs, or was not passed to `trilith server`"
    if not node.listen.startswith("unix:") and not os.path.exists(config.log_file(node.name)):
        return ""  # the daemon may run in another container, where other file systems are mounted
    folder = os.path.realpath(config.path(node.directory))
    try:
        os.listdir(folder)
    except FileNotFoundError:
        return f"{folder} is missing"
    except OSError as error:
        return f"{folder} cannot be read ({error.strerror})"
    return "" if has_format_file(folder) else f"{folder} is empty or not mounted"


def disk_shortage_finding(
    chunkds: list[ChunkdFacts], space: SpaceInfo | None, copies: int
) -> tuple[Severity, str] | None:
    """Return the severity and text of a status finding (an entry in the status report) if writes fail or get too few
    replicas for lack of disks, else None."""
    scheme = Replicated(copies)
    up, needed = sum(chunkd.up for chunkd in chunkds), scheme.write_quorum
    if up < needed:
        return "unavailable", f"{plural(up, 'chunk daemon is', 'chunk daemons are')} up; a write needs {needed}"
    working = [chunkd for chunkd in chunkds if chunkd.up and chunkd.state not in ("failed", "new_disk")]
    if len(working) < needed:
        have = plural(len(working), "chunk daemon has", "chunk daemons have")
        return "unavailable", f"{have} a working disk; a write needs {needed}"
    disks = () if space is None else disks_in_use(space)
    closed = {disk.disk_id.hex() for disk in disks if not disk.pool and (disk.state == "draining" or not disk.weight)}
    taking = [chunkd for chunkd in working if chunkd.disk_id not in closed]
    are_closed = plural(len(closed), "is draining or has", "are draining or have")
    text = f"{plural(len(taking), 'disk accepts', 'disks accept')} new chunks, and {are_closed} weight 0"
    if len(taking) < needed:
        return "unavailable", f"{text}; a write needs {needed}"
    writable = [chunkd for chunkd in taking if chunkd.state not in ("full", "read_only")]
    if len(writable) < needed:
        are = plural(len(writable), "disk is", "disks are")
        return "unavailable", f"{are} neither full nor read-only; a write needs {needed}"
    if sum(not chunkd.drive_fault for chunkd in writable) < needed:
        return "unavailable", "writes are waiting for drives that do not respond"
    zones, ids = Zones.from_disks(disks), {bytes.fromhex(chunkd.disk_id) for chunkd in writable}
    if ids <= zones.by_disk.keys() and not zones.is_durable(scheme, ids):
        return "unavailable", f"only disks of the zone {writable[0].zone} accept new chunks; a write needs two zones"
    return ("degraded", f"{text}; chunks need {plural(copies, 'replica')}") if closed and len(taking) < copies else None


def list_daemons(nodes: Nodes, space: SpaceInfo | None) -> list[NodeState]:
    """Return the chunk daemons, sorted by name. A disk in use whose daemon this process does not know counts as
    down."""
    found = [node for node in nodes.status() if space is None or not was_removed(space, node.name, node.disk_id)]
    known = {node.name for node in found} | {node.disk_id for node in found}
    found += [
        NodeState(disk.node, disk.disk_id, disk.zone, connected=False, registered=True, unused=False, status=None)
        for disk in (() if space is None else disks_in_use(space))
        if known.isdisjoint((disk.node, disk.disk_id))
    ]
    return sorted(found, key=lambda node: natural_sort_key(node.name))


def build_chunkd_status(node: NodeState, space: SpaceInfo | None, config: Config, now_ms: int) -> ChunkdFacts:
    """Combine a daemon's own status with what the metadata records about its disk."""
    up = node.connected and not node.silent  # a stopped (SIGSTOP) process keeps its connection
    status = node.status if up else None
    state, reason = _daemon_state(node, status, config.base, up=up)
    if state == "ok" and status is not None and status.stalled_s > config.timings.transfer_idle_s:
        reason = f"a read or write has been waiting for {status.stalled_s:.0f} s"
    disk = None if space is None else next((disk for disk in space.disks if disk.disk_id == node.disk_id), None)
    repair = None if space is None else space.repair
    return ChunkdFacts(
        name=node.name,
        up=up,
        disk_id=node.disk_id.hex(),
        zone=node.zone,
        registered=node.registered,
        state=state,
        reason=reason,
        chunks=0 if status is None else status.chunks,
        bytes_total=0 if status is None else status.bytes_total,
        bytes_free=0 if status is None else status.bytes_free,
        bad=0 if status is None else status.bad_count,
        weight=0 if disk is None else disk.weight,
        down_since_ms=None if disk is None else disk.down_since_ms,
        absent=disk is not None and is_disk_down_too_long(disk, now_ms, config.timings.absent_after_s),
        is_draining=disk is not None and disk.state == "draining",
        draining=None if repair is None else repair.draining.get(node.disk_id),
        latency_ms=round(1000 * node.latency_s, 2),
        scrubbed_ms=0 if status is None else status.scrubbed_ms,
        scrub_percent=0.0 if status is None else round(100 * status.scrub_share, 1),
        scrub_seconds_left=(scrub_backlog(status, config.timings.chunk_scrub_s).seconds_left or 0) if status else 0,
        bad_bytes=0 if status is None else status.bad_bytes,
        errors=0 if status is None else status.errors,
        verifier=None if status is None else status.verifier,
        packs=None if status is None or status.loading else status.packs,
        loading=status is not None and status.loading,
        host=_chunkd_host(node.name, disk, config),
        leaves_with_folder=find_removable_folder(config, node.name) is not None,
        has_metadata=disk is not None,
    )


def _chunkd_host(name: str, disk: Disk | None, config: Config) -> str:
    configured = next((node.dial or node.listen for node in config.chunkd if node.name == name), "")
    if (
        disk is not None
        and host_of_disk(disk)
        and not (configured and routable_host_of(parse_address(configured, config.base)))
    ):
        # Prefer the daemon's address in the metadata to the configured one: the cluster may have become multi-host
        # since this process started.
        return host_of_disk(disk)
    node_address = configured or ("" if disk is None else disk.address)
    return tcp_host(parse_address(node_address)) if node_address.startswith("tcp:") else ""


def _daemon_state(node: NodeState, status: NodeStatus | None, folder: str, *, up: bool) -> tuple[str, str]:
    """Return the state of a chunk daemon, and the reason for that state."""
    if status is None:
        return ("starting" if up else "down"), ""
    if not node.unused:
        # The daemon reports a different disk id, which this process has not looked up in the metadata yet.
        if status.disk_id != node.disk_id:
            return "starting", ""
        return status.state, status.reason
    command = replace_disk_command(node.name, folder)
    return (
        "new_disk",
        f"it has the new disk {status.disk_id.hex()}; {command} registers it as the replacement of the old disk",
    )


def report_scrub(survey: StatusInputs, report: SectionReport) -> None:
    """Report the backlog of the current scrubs, and the disks whose scrub is late."""
    period_s = survey.config.timings.chunk_scrub_s
    if disks := [scrub_backlog(status, period_s) for status in survey.statuses]:
        times = [one.seconds_left for one in disks if one.seconds_left is not None]
        left, per_s = sum(one.left for one in disks), sum(one.per_s or 0 for one in disks)
        total = BacklogFacts.with_time_estimate("scrub", "replica", left, per_s)
        # The total time left is that of the slowest disk, because each disk scrubs only itself.
        total.seconds_left = max(times) if len(times) == len(disks) else None
        report.backlogs.append(total)
    behind = {one.name: one.verifier.scrub_late_s for one in survey.statuses if one.verifier.scrub_per_s is not None}
    if late := [name for name, late_s in behind.items() if late_s >= LATE_SHARE * period_s]:
        text = (
            f"the scrub of {join_names(late)} is up to {human_seconds(max(behind.values()))} behind its period of "
            f"{human_seconds(period_s)}; add disks to spread the load, or raise timings.chunk_scrub_s"
        )
        report.add("advice", text)
    report.add_metrics([_LATE], survey.statuses, disk="name")


def scrub_backlog(status: NodeStatus, period_s: float) -> BacklogFacts:
    """Return the number of replicas that the current scrub of one disk has yet to verify, with its rate."""
    left, measured = math.ceil((1 - status.scrub_share) * status.chunks), status.verifier.scrub_per_s
    return BacklogFacts.with_time_estimate(
        "scrub", "replica", left, status.chunks / max(1, period_s) if measured is None else measured
    )
