"""Rebuilds the files of a cluster's only member, or of all members of a host together. All functions block.

* No member runs meanwhile, and all members get the same rows and a new term. So no lost vote or entry can matter.
* A state that is known to lack changes is accepted only if it continues a member's own database, or if the folders are
  a copy. Otherwise nothing is changed, because `trilith recover` may be able to save more.
* A member or a mirror whose history conflicts with most others is neither used nor changed (`metaraft.raft.history`).
"""

import shutil
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from cluster.config import Config, MemberConfig
from cluster.errors import Corrupt
from cluster.log import get_logger
from metaraft.protocol.addresses import local_slots
from metaraft.protocol.messages import Mended
from metaraft.raft.history import outvoted
from metaraft.rebuild.logs import Log, LogPosition, Trace, join
from metaraft.rebuild.routes import Route
from metaraft.repair.diagnosis import DatabaseFacts, JournalFacts
from metaraft.repair.install import DRAFT, commit, write_journal
from metaraft.repair.surviving_files import Built, Candidate, Database, Remains, undecided
from metaraft.storage.database import ORIGIN_INDEX
from metaraft.storage.quarantine import is_quarantined
from metaraft.storage.stamp import Stamp, database_of, inode_of, read_stamp, write_stamp

_log = get_logger("metaraft")


class Examined(NamedTuple):
    """A member whose journal this process has locked, with the results of examining its database and journal."""

    node: MemberConfig
    folder: Path
    database: DatabaseFacts
    journal: JournalFacts


def mend(config: Config, members: Sequence[Examined], cause: str, *, only_extends: bool = False) -> None:
    """Rebuild the members' files with the newest state that the surviving files can produce.

    With `only_extends`, nothing changes unless there are later entries that continue the first member's journal. Raises
    Corrupt (NotMended) if no acceptable state exists, Unavailable if a check cannot run, UnknownMeaning if a later
    release wrote the log, and OSError if a drive fails.
    """
    remains, members = _gather(config, members)
    first = members[0]
    is_copy = any(one.database.is_copy for one in members)
    found = [one for one in remains.candidates() if _is_acceptable(one, remains, members, is_copy=is_copy)]
    if only_extends:
        found = [one for one in found if join(remains.spans, first.journal.end or one.route.end, one.route.end)]
        if not found:
            return
    with _drafts(members, cause):
        best, built = _build_best(remains, found, first.folder, cause)
        route, assigned = best.route, built.membership.assignments
        present = built.membership.voters & {one.node.slot for one in members}
        if len(present) < built.membership.majority or assigned.keys() - local_slots(config, built.membership):
            raise Corrupt("NotMended", f"{cause}; the metadata lists other members, which may have newer changes")
        mended = Mended(_now_ms(), cause, best.sources, _missing_changes(route, built, remains, members), is_copy)
        incarnations = {slot: one.incarnation for slot, one in assigned.items()}
        current = [
            one
            for one in members
            if (slot := one.node.slot) in assigned and remains.journals[slot].incarnation in ("", incarnations[slot])
        ]
        for node, folder, _, journal in current:
            if folder != first.folder:
                _copy(database_of(first.folder / DRAFT), database_of(folder / DRAFT))
            if len(members) > 1 or not _is_whole(journal, remains, node.slot, route.end):
                write_journal(folder / DRAFT, config, node.slot, incarnations[node.slot], route.end, remains.term + 1)
        for member in current:
            _commit(member, mended)


def rewrite_database(config: Config, member: Examined, cause: str) -> None:
    """Copy the valid rows of a member's database into a new file, and keep its journal. Raises the same errors as
    `mend`."""
    start = member.database.applied or LogPosition()
    own = Candidate(Database("the rows of its database", start, database_of(member.folder)), Route(start, (), start))
    with _drafts([member], cause):
        _build_best(Remains(config), [own], member.folder, cause)
        _commit(member, Mended(_now_ms(), cause, own.sources, is_copy=member.database.is_copy))


def _gather(config: Config, members: Sequence[Examined]) -> tuple[Remains, list[Examined]]:
    """Collect the members' databases, journals and mirrors. Return those files, and the members that are not from a
    fork."""
    remains, is_lone = Remains(config, [Database("", LogPosition())]), len(members) == 1
    names = {one.node.slot: "its {}" if is_lone else f"the {{}} of {one.node.name}" for one in members}
    traces = {one.node.slot: _trace(config, one, names[one.node.slot], is_lone=is_lone) for one in members}
    forks, is_decided = outvoted([*traces], lambda one, other: traces[one].differs(traces[other]))
    if not is_decided:
        raise undecided([traces[slot] for slot in forks])
    members = [one for one in members if one.node.slot not in forks]
    for node, folder, database, _ in members:
        name, remains.journals[node.slot] = names[node.slot], traces[node.slot].log
        if database.applied is not None:
            remains.committed.append(database.applied)
            # If there are several members, a quarantined database is not used, because its rows may be valid but differ
            # from the other members' rows.
            if not database.is_corrupt and (is_lone or not is_quarantined(folder / "store")):
                remains.databases.append(Database(name.format("database"), database.applied, database_of(folder)))
    remains.add_mirrors([traces[one.node.slot] for one in members])
    return remains, members


def _trace(config: Config, member: Examined, name: str, *, is_lone: bool) -> Trace:
    """Collect the evidence of a member's history. For a cluster's only member, all entries in its journal count as
    committed."""
    (log := Log(name.format("journal"), config.cluster_id)).read_journal(member.folder / "journal")
    committed = None if is_lone and not member.journal.damage else member.database.applied or LogPosition()
    return Trace([*member.database.landmarks, *log.landmarks(committed)], log)


def _lacking(end: LogPosition, remains: Remains, members: Sequence[Examined]) -> int:
    """Return how many entries after `end` are known to have existed."""
    known = [one.entry for one in (*remains.committed, *(one.end for one in remains.spans)) if one > end]
    if len(members) == 1:
        stop = read_stamp(members[0].folder).stop
        known += (remains.journals[members[0].node.slot].last_index, stop.last_index if stop else 0)
    return max([end.entry, *known]) - end.entry


def _is_proven(end: LogPosition, remains: Remains, members: Sequence[Examined]) -> bool:
    """Return whether the files prove that nothing was acknowledged after `end`; for a copy, up to the start of the
    copying."""
    if len(members) > 1 or members[0].database.is_copy:
        return 2 * sum(log.has_end for log in remains.journals.values()) > len(members)
    log, stop = remains.journals[members[0].node.slot], read_stamp(members[0].folder).stop
    return (log.has_end and log.last_index == end.entry) or (stop is not None and stop.last_index == end.entry)


def _is_acceptable(candidate: Candidate, remains: Remains, members: Sequence[Examined], *, is_copy: bool) -> bool:
    database, route = candidate
    is_newest = not _lacking(route.end, remains, members)
    # Replay from an empty database; risky, as a restored cluster's log lacks its initial rows.
    if database.file is None:
        return (is_newest and _is_proven(route.end, remains, members)) or (is_copy and route.end.entry > ORIGIN_INDEX)
    return is_newest or is_copy or not database.is_mirror


def _missing_changes(route: Route, built: Built, remains: Remains, members: Sequence[Examined]) -> str:
    """Return a sentence about the changes that the rebuilt state lacks or may lack. It is empty if none can be
    missing."""
    last = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(built.state_time_ms / 1000))
    if lacking := _lacking(route.end, remains, members):
        return f"it has the changes up to {last}, but at least {lacking:,} of the later log entries are lost"
    if not _is_proven(route.end, remains, members):
        return f"it has the changes up to {last}, but later changes may have been lost"
    return ""


def _is_whole(journal: JournalFacts, remains: Remains, slot: int, end: LogPosition) -> bool:
    """Return whether a journal ends at `end` and all its entries are valid. Keeping such a journal lets the mirror
    continue."""
    first = LogPosition(0, journal.first_index)
    return journal.end == end and join(remains.journals[slot].spans, first, end) is not None


def _build_best(remains: Remains, found: Sequence[Candidate], folder: Path, cause: str) -> tuple[Candidate, Built]:
    for one in found:
        if (built := remains.build(one, folder / DRAFT / "store")) is not None:
            return one, built
    raise Corrupt("NotMended", "; ".join([cause, "no copy of the metadata is intact and up to date", *remains.faults]))


@contextmanager
def _drafts(members: Sequence[Examined], cause: str) -> Iterator[None]:
    _log.warning("mending", reason=cause)
    try:
        for one in members:
            (one.folder / DRAFT).mkdir(mode=0o700)
        yield
    finally:
        for one in members:
            shutil.rmtree(one.folder / DRAFT, ignore_errors=True)


def _copy(source: Path, target: Path) -> None:
    target.parent.mkdir(mode=0o700)
    target.touch(0o600)
    shutil.copyfile(source, target)


def _commit(member: Examined, mended: Mended) -> None:
    draft, restarts_s = member.folder / DRAFT, read_stamp(member.folder).restarts_s
    write_stamp(draft, Stamp(inode_of(database_of(draft)), restarts_s=restarts_s, mended=mended))
    commit(member.folder)
    _log.warning("mended", reason=mended.describe(member.node.name))


def _now_ms() -> int:
    return time.time_ns() // 1_000_000
