"""The status section for the progress of the steward's replica repair."""

from api.operator.schema import BacklogFacts, RepairFacts
from api.operator.status.report import SectionReport, StatusInputs, join_names
from api.runtime.http.counters import MetricDefinition
from api.runtime.workers.scan_period import PAUSE_HORIZONS_MIN, routine_scan_pause_s
from cluster.text import human_seconds, plural
from metaraft.protocol.classes import writable_disks
from metaraft.protocol.model import RepairProgress, SpaceInfo

PROGRESS_TIMEOUT_MS = 60_000
"""The time without stored progress after which a repair no longer counts as running."""

_REPAIR: tuple[MetricDefinition[RepairFacts], ...] = (
    ("trilith_repair_active", "Whether replicas are being scanned, repaired or moved.", lambda one: one.step != "done"),
    ("trilith_repair_made_replicas", "Replicas created since the repair began.", lambda repair: repair.made),
    (
        "trilith_repair_made_bytes",
        "Bytes of the replicas created since the repair began.",
        lambda repair: repair.made_bytes,
    ),
    (
        "trilith_repair_left_replicas",
        "Replicas still to be created.",
        lambda one: one.left if one.is_left_known else None,
    ),
    (
        "trilith_repair_left_bytes",
        "Bytes of the replicas still to be created.",
        lambda one: one.left_bytes if one.is_left_known else None,
    ),
    (
        "trilith_repair_count_period_seconds",
        "Period of the routine replica scans.",
        lambda repair: repair.count_period_s,
    ),
    (
        "trilith_fragile_stripes",
        "Chunks that would not survive the loss of a zone, apart from single copies.",
        lambda one: one.fragile,
    ),
    (
        "trilith_garbage_bytes",
        "Bytes in chunks of deleted objects, which will be freed.",
        lambda repair: repair.garbage_bytes,
    ),
)


def report_repair(survey: StatusInputs, space: SpaceInfo, report: SectionReport) -> None:
    """Report the progress and the backlog of the repair. `survey.facts.under_replicated` must already be set."""
    facts, under_replicated = survey.facts, survey.facts.under_replicated
    facts.repair = repair = None if space.repair is None else _build_repair_status(space.repair)
    if repair and space.repair:
        _report_replica_scans(survey, space, space.repair, repair, report)
    if repair and repair.left and repair.step != "done" and report.is_work_stalled(repair.made, repair.checked):
        left = plural(repair.left, "replica") if repair.is_left_known else "an unknown number of replicas"
        report.add_stalled(f"the repair is making no progress, with {left} left to create or move")
    if space.repair and space.repair.unanswered:
        names = ", ".join(space.repair.unanswered)
        report.add(
            "degraded",
            f"the last replica scan is incomplete: {names} did not answer in time",
            "check",
            is_effect=True,
        )
    has_work = under_replicated is not None or (space.repair is not None and any(space.repair.draining.values()))
    # List a repair backlog only if the number of replicas left to create is known.
    if repair and repair.is_left_known and (repair.left or not has_work):
        rate = repair.bytes_per_s if repair.left else 0
        per_s = rate * repair.made / max(1, repair.made_bytes)
        report.backlogs.append(
            BacklogFacts.with_time_estimate("repair", "replica", repair.left, per_s, repair.left_bytes, rate)
        )
    report.add_metrics(_REPAIR, [repair] if repair else [])


def _report_replica_scans(
    survey: StatusInputs, space: SpaceInfo, progress: RepairProgress, facts: RepairFacts, report: SectionReport
) -> None:
    """Set the period of the replica scans in `facts`. Report a scan that is limited to certain disks, and an unusually
    long period."""
    timings = survey.config.timings
    pause_s = routine_scan_pause_s(progress, timings)
    facts.count_s = progress.count_ms / 1000
    facts.count_period_s = facts.count_s + pause_s
    if pause_s > PAUSE_HORIZONS_MIN * timings.horizon_s:
        took, period = human_seconds(facts.count_s), human_seconds(facts.count_period_s)
        report.add("fact", f"all replicas are scanned every {period}, because a scan takes {took}")
    if progress.scan and progress.scan.disks:
        names = join_names([disk.node for disk in space.disks if disk.disk_id in progress.scan.disks])
        report.add("fact", f"scanning the replicas of {names} after a restart or a pause: {progress.checked:,} so far")


def repair_command(survey: StatusInputs, report: SectionReport) -> tuple[str, ...]:
    """Return the command that recreates missing replicas, or that adds a disk for them.

    The command is empty if the steward is already repairing or is about to, or if the status entry about a full or
    read-only disk already says what to do.
    """
    if survey.space is not None and len(writable_disks(survey.space.disks, 0)) < survey.config.copies:
        return ("disk", "add", "NEW_FOLDER")
    if sum(one.state not in ("full", "read_only") for one in survey.facts.chunkds) < survey.config.copies:
        return ()
    progress = None if survey.space is None else survey.space.repair
    if (
        progress is not None
        and survey.meta.state_time_ms < progress.changed_ms + PROGRESS_TIMEOUT_MS
        and (progress.step in ("restoring", "moving") or _build_repair_status(progress).is_scanning)
    ):
        return ()
    is_unscanned = (under_replicated := survey.facts.under_replicated) is not None and under_replicated.chunks is None
    if survey.workers.steward and (is_unscanned or not report.is_work_failing_persistently("repair")):
        return ()
    return ("check", "--repair")


def _build_repair_status(progress: RepairProgress) -> RepairFacts:
    seconds = (progress.changed_ms - progress.started_ms) / 1000
    rate = progress.made_bytes / seconds if seconds > 0 else 0.0
    return RepairFacts(
        step=progress.step,
        chunks=progress.chunks,
        checked=progress.checked,
        made=progress.made,
        made_bytes=progress.made_bytes,
        left=progress.left,
        left_bytes=progress.left_bytes,
        bytes_per_s=int(rate),
        seconds_left=0
        if not progress.left
        else int(progress.left_bytes / rate)
        if rate and progress.left_bytes
        else None,
        garbage_bytes=progress.garbage_bytes,
        fragile=progress.fragile,
    )
