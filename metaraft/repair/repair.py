"""Rebuilds the files of a cluster's only member, or of all members of a host together. All functions block.

* No member runs meanwhile, and all members get the same rows and a new term. So no lost vote or entry can matter.
* A state that is known to lack changes is accepted only if it continues a member's own database, or if the folders are
  a copy. Otherwise nothing is changed, because `trilith recover` may be able to save more.
* A member or a mirror whose history conflicts with most others is neither used nor changed (`metaraft.raft.history`).

A repair needs free space for a second database, and the next start finishes an interrupted one. The result is known to
be complete if the end of the journal is intact, or if it reaches the last index that a clean stop has recorded. The log
and the status report the cause, the sources and whether it is complete.

A copy that is made file by file relies on the log to make its database consistent. If more than the log's tail
(`limits.journal_tail_bytes`) was written meanwhile, the copy may lack the last second before it began, and the status
shows up to which time it is complete.
"""

import shutil
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from cluster.config import Config, MemberConfig
from cluster.log import get_logger
from metaraft.protocol.addresses import local_member_slots
from metaraft.protocol.messages import Mended
from metaraft.raft.history import find_copies_with_minority_history
from metaraft.rebuild.logs import LogPosition, RaftHistoryEvidence, ScannedLog, join_spans_into_continuous_log
from metaraft.rebuild.routes import ReplayableLogRange
from metaraft.repair.diagnosis import DatabaseDiagnosis, JournalDiagnosis
from metaraft.repair.errors import not_repaired_error
from metaraft.repair.install import DRAFT_FOLDER, create_rebuilt_journal, install_rebuilt_files
from metaraft.repair.surviving_files import (
    RebuildCandidate,
    RebuiltDatabase,
    SourceDatabase,
    SurvivingFiles,
    conflicting_histories_error,
)
from metaraft.storage.database import ORIGIN_INDEX
from metaraft.storage.inodes import read_inode_id
from metaraft.storage.quarantine import is_quarantined
from metaraft.storage.stamp import Stamp, database_file_path, read_stamp, write_stamp

_log = get_logger("metaraft")


class ExaminedMember(NamedTuple):
    """A member whose journal this process has locked, with the results of examining its database and journal."""

    node: MemberConfig
    folder: Path
    database: DatabaseDiagnosis
    journal: JournalDiagnosis


def repair_members(
    config: Config, members: Sequence[ExaminedMember], cause: str, *, only_extends: bool = False
) -> None:
    """Rebuild the members' files with the newest state that the surviving files can produce.

    With `only_extends`, nothing changes unless the surviving files have later log entries that continue the first
    member's journal. Raises Corrupt (`NOT_REPAIRED`) if no acceptable state exists, Unavailable if a check cannot run,
    UnknownMeaning if a later release wrote the log, and OSError if a drive fails.
    """
    surviving, members = _collect_surviving_files(config, members)
    first = members[0]
    is_copy = any(one.database.is_copy for one in members)
    found = [
        one
        for one in surviving.list_rebuild_candidates()
        if _is_acceptable_candidate(one, surviving, members, is_copy=is_copy)
    ]
    if only_extends:
        found = [
            one
            for one in found
            if join_spans_into_continuous_log(
                surviving.log_entry_spans, first.journal.end or one.route.end, one.route.end
            )
        ]
        if not found:
            return
    with _create_rebuild_work_folders(members, cause):
        best, built = _build_first_usable_candidate(surviving, found, first.folder, cause)
        route, assigned = best.route, built.membership.assignments
        local_voters = built.membership.voters & {one.node.slot for one in members}
        if len(local_voters) < built.membership.majority or assigned.keys() - local_member_slots(
            config, built.membership
        ):
            raise not_repaired_error(f"{cause}; the metadata lists other members, which may have newer changes")
        repaired = Mended(
            _now_ms(), cause, best.sources, _describe_missing_changes(route, built, surviving, members), is_copy
        )
        incarnations = {slot: one.incarnation for slot, one in assigned.items()}
        current = [
            one
            for one in members
            if (slot := one.node.slot) in assigned and surviving.journals[slot].incarnation in ("", incarnations[slot])
        ]
        for node, folder, _, journal in current:
            if folder != first.folder:
                _copy_database_file(
                    database_file_path(first.folder / DRAFT_FOLDER), database_file_path(folder / DRAFT_FOLDER)
                )
            if len(members) > 1 or not _is_journal_intact(journal, surviving, node.slot, route.end):
                create_rebuilt_journal(
                    folder / DRAFT_FOLDER,
                    config,
                    node.slot,
                    incarnations[node.slot],
                    route.end,
                    surviving.highest_term + 1,
                )
        for member in current:
            _install_repaired_files(member, repaired)


def rewrite_database(config: Config, member: ExaminedMember, cause: str) -> None:
    """Copy the valid rows of a member's database into a new file, and keep its journal. Raises the same errors as
    `repair_members`."""
    start = member.database.applied or LogPosition()
    own = RebuildCandidate(
        SourceDatabase("the rows of its database", start, database_file_path(member.folder)),
        ReplayableLogRange(start, (), start),
    )
    with _create_rebuild_work_folders([member], cause):
        _build_first_usable_candidate(SurvivingFiles(config), [own], member.folder, cause)
        _install_repaired_files(member, Mended(_now_ms(), cause, own.sources, is_copy=member.database.is_copy))


def _collect_surviving_files(
    config: Config, members: Sequence[ExaminedMember]
) -> tuple[SurvivingFiles, list[ExaminedMember]]:
    """Collect the members' databases, journals and mirrors. Return those files, and the members that are not from a
    fork (a copy of the cluster that has run on its own)."""
    surviving, is_lone = SurvivingFiles(config, [SourceDatabase("", LogPosition())]), len(members) == 1
    names = {one.node.slot: "its {}" if is_lone else f"the {{}} of {one.node.name}" for one in members}
    traces = {
        one.node.slot: _collect_history_evidence(config, one, names[one.node.slot], is_lone=is_lone) for one in members
    }
    forks, is_decided = find_copies_with_minority_history(
        [*traces], lambda one, other: traces[one].conflicts_with(traces[other])
    )
    if not is_decided:
        raise conflicting_histories_error([traces[slot] for slot in forks])
    members = [one for one in members if one.node.slot not in forks]
    for node, folder, database, _ in members:
        name, surviving.journals[node.slot] = names[node.slot], traces[node.slot].log
        if database.applied is not None:
            surviving.committed.append(database.applied)
            # If there are several members, a quarantined database is not used for the repair, because its rows may have
            # valid checksums but differ from the other members' rows.
            if not database.is_corrupt and (is_lone or not is_quarantined(folder / "store")):
                surviving.databases.append(
                    SourceDatabase(name.format("database"), database.applied, database_file_path(folder))
                )
    surviving.add_mirrors([traces[one.node.slot] for one in members])
    return surviving, members


def _collect_history_evidence(
    config: Config, member: ExaminedMember, name: str, *, is_lone: bool
) -> RaftHistoryEvidence:
    """Collect what is known about a member's Raft log history. For a cluster's only member, all entries in its journal
    count as committed."""
    (log := ScannedLog(name.format("journal"), config.cluster_id)).scan_journal(member.folder / "journal")
    committed = None if is_lone and not member.journal.damage else member.database.applied or LogPosition()
    return RaftHistoryEvidence([*member.database.landmarks, *log.landmarks(committed)], log)


def _count_missing_entries(end: LogPosition, surviving: SurvivingFiles, members: Sequence[ExaminedMember]) -> int:
    """Return how many log entries after the position `end` are known to have existed."""
    known = [one.entry for one in (*surviving.committed, *(one.end for one in surviving.log_entry_spans)) if one > end]
    if len(members) == 1:
        stop = read_stamp(members[0].folder).stop
        known += (surviving.journals[members[0].node.slot].last_index, stop.last_index if stop else 0)
    return max([end.entry, *known]) - end.entry


def _is_proven_to_lack_no_writes(
    end: LogPosition, surviving: SurvivingFiles, members: Sequence[ExaminedMember]
) -> bool:
    """Return whether the surviving files prove that no write after the log position `end` was acknowledged. For a
    copied folder, only writes from before the copying began count."""
    if len(members) > 1 or members[0].database.is_copy:
        return 2 * sum(log.has_end for log in surviving.journals.values()) > len(members)
    log, stop = surviving.journals[members[0].node.slot], read_stamp(members[0].folder).stop
    return (log.has_end and log.last_index == end.entry) or (stop is not None and stop.last_index == end.entry)


def _is_acceptable_candidate(
    candidate: RebuildCandidate, surviving: SurvivingFiles, members: Sequence[ExaminedMember], *, is_copy: bool
) -> bool:
    database, route = candidate
    is_newest = not _count_missing_entries(route.end, surviving, members)
    # Replay the log on an empty database. This is risky, because the log of a restored cluster lacks the rows that the
    # restore created.
    if database.file is None:
        return (is_newest and _is_proven_to_lack_no_writes(route.end, surviving, members)) or (
            is_copy and route.end.entry > ORIGIN_INDEX
        )
    return is_newest or is_copy or not database.is_mirror


def _describe_missing_changes(
    route: ReplayableLogRange, built: RebuiltDatabase, surviving: SurvivingFiles, members: Sequence[ExaminedMember]
) -> str:
    """Return a sentence about the changes that the rebuilt state lacks or may lack. It is empty if none can be
    missing."""
    last = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(built.state_time_ms / 1000))
    if lacking := _count_missing_entries(route.end, surviving, members):
        return f"it has the changes up to {last}, but at least {lacking:,} of the later log entries are lost"
    if not _is_proven_to_lack_no_writes(route.end, surviving, members):
        return f"it has the changes up to {last}, but later changes may have been lost"
    return ""


def _is_journal_intact(journal: JournalDiagnosis, surviving: SurvivingFiles, slot: int, end: LogPosition) -> bool:
    """Return whether a journal ends at `end` and all its entries are valid. If such a journal is kept, the mirror needs
    no new full copy."""
    first = LogPosition(0, journal.first_index)
    return journal.end == end and join_spans_into_continuous_log(surviving.journals[slot].spans, first, end) is not None


def _build_first_usable_candidate(
    surviving: SurvivingFiles, found: Sequence[RebuildCandidate], folder: Path, cause: str
) -> tuple[RebuildCandidate, RebuiltDatabase]:
    for one in found:
        if (built := surviving.build_database(one, folder / DRAFT_FOLDER / "store")) is not None:
            return one, built
    raise not_repaired_error("; ".join([cause, "no copy of the metadata is intact and up to date", *surviving.faults]))


@contextmanager
def _create_rebuild_work_folders(members: Sequence[ExaminedMember], cause: str) -> Iterator[None]:
    _log.warning("mending", reason=cause)
    try:
        for one in members:
            (one.folder / DRAFT_FOLDER).mkdir(mode=0o700)
        yield
    finally:
        for one in members:
            shutil.rmtree(one.folder / DRAFT_FOLDER, ignore_errors=True)


def _copy_database_file(source: Path, target: Path) -> None:
    target.parent.mkdir(mode=0o700)
    target.touch(0o600)
    shutil.copyfile(source, target)


def _install_repaired_files(member: ExaminedMember, repaired: Mended) -> None:
    draft, restarts_s = member.folder / DRAFT_FOLDER, read_stamp(member.folder).restarts_s
    write_stamp(draft, Stamp(read_inode_id(database_file_path(draft)), restarts_s=restarts_s, mended=repaired))
    install_rebuilt_files(member.folder)
    _log.warning("mended", reason=repaired.describe(member.node.name))


def _now_ms() -> int:
    return time.time_ns() // 1_000_000
