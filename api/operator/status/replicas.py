"""Detects under-replicated chunks for the status, at a cost that does not grow with the number of chunks.

The steward's replica scan is exact but late. It takes time, and it counts the replicas of a disk that is down until
that disk is declared absent. So the status adds what can be determined immediately:

* It reads the rows of the chunks that daemons report as corrupt or missing.
* It reads the first chunk rows of each scheme while replicas are in doubt, or while several disks share a host or a
  drive. Replicas are in doubt if a disk has failed or cannot be reached, or if writers have reported chunks that the
  steward has yet to handle. In a small cluster, these rows cover all chunks.

If replicas are in doubt and some rows were not read, the number of under-replicated chunks is only a lower bound. The
same holds after a writer has crashed or reports have overflowed, until the steward has scanned all chunks.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Set
from functools import partial
from itertools import islice
from pathlib import Path

from msgspec.structs import replace

from api.core.data.chunk_rows import find_chunks_by_id
from api.core.data.layout import HardwareLayout
from api.core.data.space import disks_in_use, is_disk_down_too_long
from api.operator.schema import LostObjectsFacts, UnderReplicatedFacts
from api.operator.status.backups import host_with_backup
from api.operator.status.codings import read_erasure_schemes_in_use
from api.operator.status.repair import repair_command, report_repair
from api.operator.status.report import SectionReport, StatusInputs, join_names
from api.operator.status.risk import (
    FirstChunks,
    assess_data_risk,
    is_converting,
    read_first_chunks,
    read_schemes_without_chunks,
    working_disks,
)
from api.runtime.http.counters import MetricDefinition
from api.runtime.http.timestamps import iso_time_in_seconds
from api.runtime.workers.states import LostObjects
from cluster.local.restored import unfinished_restore_source
from cluster.text import plural
from metaraft.protocol.commands.backups import BackupRun
from metaraft.protocol.model import SpaceInfo, UnderReplicated
from metaraft.protocol.queries.backups import ListBackups
from metaraft.protocol.queries.chunks import ListedChunk
from metaraft.protocol.redundancy import chunk_redundancy

DAMAGED_MAX = 1000
"""The maximum number of chunks reported as corrupt or missing whose rows the status reads. They fit in one page."""

_UNDER_REPLICATED_METRICS: tuple[MetricDefinition[UnderReplicatedFacts], ...] = (
    ("trilith_under_replicated_chunks", "Chunks with too few reachable replicas.", lambda one: one.chunks),
    ("trilith_lost_chunks", "Chunks without any replica.", lambda one: None if one.chunks is None else one.lost),
)


async def read(survey: StatusInputs, space: SpaceInfo, report: SectionReport) -> None:
    """Report lost and under-replicated chunks, and the progress of the steward's repair."""
    facts, has_codings = survey.facts, bool(await read_erasure_schemes_in_use(survey))
    if source := unfinished_restore_source(Path(survey.config.base)):
        report.add(
            "degraded",
            "the restore from a backup has not finished writing the object data",
            "backup",
            "restore",
            source,
        )
    facts.under_replicated = under_replicated = await _find_under_replicated_chunks(survey, space)
    if under_replicated is not None and under_replicated.lost:
        if (lost := survey.workers.lost) and lost.count:
            facts.lost_objects = LostObjectsFacts(lost.count, lost.names, at_least=not lost.is_complete)
        lack = "no replica, or too few fragments to be read" if has_codings else "no replica"
        text = f"{phrase_chunks_have(under_replicated.lost)} {lack}; {_describe_lost_objects(facts.lost_objects)}"
        recorded = (await survey.calls.read(ListBackups())).full_backups
        if backups := _backups_to_search_for_lost_objects(lost or LostObjects(), recorded):
            (name, run), *other_backups = backups
            saved = f"The backup in {name} has the objects up to {iso_time_in_seconds(run.began_ms)}"
            others = "`trilith check` shows what that backup lacks" + ", and what the other backups have" * bool(
                other_backups
            )
            words = ("backup", "check", "--repair", "--from", name)
            report.add("degraded", f"{text}. {saved}; {others}", *words, host=host_with_backup(survey, run))
        else:
            which = "it" if facts.lost_objects and facts.lost_objects.count == 1 else "them"
            advice = f"Upload {which} again, or delete {which}"
            if recorded:  # a renamed or copied object shares its chunks with an older object
                advice += (
                    ". The backups are older than the loss, but first run the check, "
                    "which may find the same content in one of them"
                )
            if stuck := [one.name for one in survey.statuses if one.bad and one.state in ("full", "read_only")]:
                advice = f"Keep {which}: a repair may succeed once {join_names(stuck)} can be written to"
            report.add("degraded", f"{text}. {advice}", "check")
    if under_replicated is not None:
        # If a disk is down, the status entry about that disk already says what to do.
        are_disks_up = len(survey.serving_disks) == len(survey.daemons)
        has_remedy = are_disks_up and not (under_replicated.chunks is None and _awaits_replica_scan(survey, space))
        repair = repair_command(survey, report) if has_remedy else ()
        is_progress = not repair and all(one.state == "ok" for one in facts.chunkds)
        _report_under_replicated_chunks(
            under_replicated, report, repair, has_codings=has_codings, is_progress=is_progress
        )
    report.add_metrics(_UNDER_REPLICATED_METRICS, [under_replicated or UnderReplicatedFacts(0, 0)])
    report_repair(survey, space, report)


def _backups_to_search_for_lost_objects(
    lost: LostObjects, backups: Iterable[tuple[str, BackupRun]]
) -> list[tuple[str, BackupRun]]:
    """Return the backups that may contain the lost objects, the most likely first. `backups` is sorted newest first.

    A backup that began before an object was written does not have that object. A backup that lacks chunks may have
    begun after the loss.
    """
    later = [(name, run) for name, run in backups if not lost.is_complete or run.revision >= lost.oldest]
    return sorted(later, key=lambda one: (one[1].revision < lost.newest, one[1].progress.lost_chunks > 0))


async def read_damaged_chunks(survey: StatusInputs) -> list[ListedChunk]:
    """Read the metadata rows of the chunks that have a replica or fragment reported as corrupt or missing. The disks
    with the damaged files are removed from the returned rows."""
    damaged = _damaged_files(survey)
    return [
        _chunk_without_damaged_replicas(one, damaged)
        for one in await find_chunks_by_id(survey.calls, tuple(islice(damaged, DAMAGED_MAX)))
    ]


def _chunk_without_damaged_replicas(chunk: ListedChunk, damaged: Mapping[bytes, Set[bytes]]) -> ListedChunk:
    """Return a chunk's row without the disks whose replica or fragment is damaged."""
    holders = tuple(one for one in chunk.holders if one not in damaged.get(chunk.chunk_id, ()))
    return replace(
        chunk,
        holders=holders,
        fragments=tuple(_chunk_without_damaged_replicas(one, damaged) for one in chunk.fragments),
    )


def _damaged_files(survey: StatusInputs) -> Mapping[bytes, Set[bytes]]:
    """Map the id of each file that is reported as corrupt or missing to the disks that report it."""
    damaged = defaultdict[bytes, set[bytes]](set)
    for status in survey.statuses:
        for replica in (*status.bad, *status.missing):
            damaged[replica.chunk_id].add(status.disk_id)
    return damaged


def phrase_chunks_have(count: int) -> str:
    """Return the start of a sentence about `count` chunks, such as "1 chunk has" or "2 chunks have"."""
    return plural(count, "chunk has", "chunks have")


def _describe_lost_objects(lost: LostObjectsFacts | None) -> str:
    if lost is None:
        return "`trilith check` lists the affected objects"
    names = ", ".join(name if name.isprintable() else repr(name) for name in lost.names)
    more = f" and {lost.count - len(lost.names):,} more" if lost.count > len(lost.names) else ""
    count = "at least " * lost.at_least + plural(lost.count, "object is", "objects are")
    return f"{count} lost: {names}{more}"


def _report_under_replicated_chunks(
    under_replicated: UnderReplicatedFacts,
    report: SectionReport,
    repair: tuple[str, ...],
    *,
    has_codings: bool,
    is_progress: bool,
) -> None:
    add = partial(report.add, "degraded", passing=True, progress=is_progress, is_effect=True)
    files, about = (
        "replicas or fragments" if has_codings else "replicas",
        "at least " if under_replicated.at_least else "",
    )
    if under_replicated.unreachable:
        chunks, which = (
            plural(under_replicated.unreachable, "chunk"),
            "it" if under_replicated.unreachable == 1 else "them",
        )
        report.add("degraded", f"{about}{chunks} cannot be read until a disk that has {which} is back", is_effect=True)
    if under_replicated.chunks is None:
        add(f"chunks may have too few {files}; the steward has not scanned them yet", *repair)
    elif under_replicated.chunks > under_replicated.lost:
        add(f"{about}{phrase_chunks_have(under_replicated.chunks - under_replicated.lost)} too few {files}", *repair)


async def _find_under_replicated_chunks(survey: StatusInputs, space: SpaceInfo) -> UnderReplicatedFacts | None:
    reachable, absent_after_s = survey.serving_disks, survey.config.timings.absent_after_s
    away = [disk for disk in disks_in_use(space) if disk.disk_id not in reachable]
    damaged = _damaged_files(survey)
    has_reports = bool(survey.nodes.queued_reports) or any(status.short for status in survey.statuses)
    reported = await survey.read_once_per_poll(read_damaged_chunks)
    are_rows_needed = (
        has_reports
        or len(working_disks(survey)) < len(disks_in_use(space))
        or space.under_replicated is not None
        or HardwareLayout.from_registered_disks(space, survey.nodes).may_replicas_share_hardware
        or await is_converting(survey)
    )
    first = await survey.read_once_per_poll(read_first_chunks if are_rows_needed else read_schemes_without_chunks)
    sample = [_chunk_without_damaged_replicas(chunk, damaged) for chunk in first.chunks]

    def is_suspect(chunk: ListedChunk) -> bool:
        """Return whether a chunk may be under-replicated. If the result is false and the chunk's row lists too few
        disks, the chunk is new and its last replica is still being written."""
        return has_reports or len(reachable) < chunk.scheme.disks or not reachable.keys() >= {*chunk.holders}

    suspects = {chunk.row_id: chunk for chunk in reported}
    suspects |= {chunk.row_id: intact for chunk, intact in zip(first.chunks, sample, strict=True) if is_suspect(chunk)}
    under_replicated, lost, unreachable = _count_chunks_by_redundancy(suspects.values(), reachable.keys())
    is_damage_listed = len(damaged) <= DAMAGED_MAX and all(one.bad_count <= len(one.bad) for one in survey.statuses)
    survey.facts.at_risk, survey.facts.needs_failed_disks = assess_data_risk(
        survey,
        space,
        FirstChunks((*reported, *sample), first.unread),
        are_reports_pending=has_reports or _awaits_replica_scan(survey, space),
        is_damage_listed=is_damage_listed,
    )
    repair = space.repair
    is_scanned = repair is not None and (repair.step == "done" or (repair.step != "counting" and repair.chunks > 0))
    scanned_ms = repair.changed_ms if repair and is_scanned else 0
    is_searching = repair is not None and repair.step == "restoring" and not repair.chunks
    is_unscanned = has_reports or not all(is_disk_down_too_long(disk, scanned_ms, absent_after_s) for disk in away)
    stored = space.under_replicated or UnderReplicated(0, chunks=0)
    under_replicated, lost = max(under_replicated, stored.chunks or 0), max(lost, stored.lost)
    is_unknown = stored.chunks is None or is_searching or (is_unscanned and bool(first.unread))
    is_unknown |= _awaits_replica_scan(survey, space) or not is_damage_listed
    return (
        UnderReplicatedFacts(under_replicated or None, lost, unreachable, is_unknown)
        if under_replicated or is_unknown
        else None
    )


def _awaits_replica_scan(survey: StatusInputs, space: SpaceInfo) -> bool:
    """Return whether reports of missing replicas were lost, so that a steward still has to scan all chunks.

    A cluster with one disk needs no scan, because no replica is written after the commit.
    """
    has_steward = bool(survey.config.steward or survey.workers.steward)
    # Also check each daemon's newest status, which may have arrived after this poll's data was collected.
    newest = map(survey.nodes.last_status, survey.nodes.responding_daemons())
    are_lost = survey.nodes.dropped_reports > 0 or any(one and one.awaits_count for one in (*survey.statuses, *newest))
    return are_lost and has_steward and len(disks_in_use(space)) > 1


def _count_chunks_by_redundancy(chunks: Iterable[ListedChunk], reachable: Set[bytes]) -> tuple[int, int, int]:
    """Return three counts: the chunks that are under-replicated on the reachable disks, the lost chunks, and the chunks
    that cannot be read without a disk that is down."""
    under_replicated = lost = unreachable = 0
    for chunk in chunks:
        good = [set(file.holders) for file in chunk.files]
        served = chunk_redundancy(chunk.scheme, [disks & reachable for disks in good]).state
        is_lost = chunk_redundancy(chunk.scheme, good).state == "lost"
        under_replicated += served != "whole"
        lost += is_lost
        unreachable += served == "lost" and not is_lost
    return under_replicated, lost, unreachable
