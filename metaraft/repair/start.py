"""How a member's process handles damage: before it opens its files, when it finds damage, and when it stops.

* A cluster's only member repairs any damage.
* Several members are repaired only together. That requires that all are on this host, that none is running, and that
  their folders are a copy or are from different times. Each running member holds a shared host-wide lock, and a member
  that repairs holds that lock exclusively.
* Otherwise, one of several members only rewrites a database whose rows are valid. After other damage, it must be
  replaced.
* A folder with neither journal nor database is left alone, because its drive may not be mounted. So are the files of
  another cluster or of a later release.

All functions block. Files are examined in a forked process.
"""

import errno
import math
import os
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from cluster.config import Config, MemberConfig
from cluster.disk import FULL, lock_file, sync_file
from cluster.errors import Corrupt, Refused, TrilithError, Unavailable
from cluster.linux import fcntl
from cluster.log import get_logger
from metaraft.mirror.drive import HANG_S
from metaraft.protocol.addresses import local_slots, remembered, with_members
from metaraft.protocol.messages import Mended
from metaraft.rebuild.isolation import isolated
from metaraft.rebuild.logs import LogPosition
from metaraft.repair.diagnosis import (
    NO_DAMAGE,
    JournalFacts,
    examine_database,
    examine_journal,
    mirror_ends,
    mismatch,
    verify_small_mirrors,
)
from metaraft.repair.install import READY, finish
from metaraft.repair.repair import Examined, mend, rewrite_database
from metaraft.repair.surviving_files import UNWRITABLE
from metaraft.snapshot.install import MARKER_FILE
from metaraft.storage.quarantine import is_quarantined, quarantine, quarantine_reason
from metaraft.storage.stamp import Stop, database_of, digest_of, inode_of, read_stamp, write_stamp

LOOK_S = 5.0
"""The timeout for checking drives other than the member's own, such as those with mirrors, during a normal start."""

RESTARTS_MAX, RESTARTS_S = 5, 3600.0
"""The limit on repair restarts: at most `RESTARTS_MAX` within `RESTARTS_S`. A member that finds damage more often has a
bad drive or a bug that a repair cannot fix."""

_HOST_LOCK = "members.lock"
_COPIED = "its folder was copied while it was running"
_CHANGED = "its database file was modified after it last stopped"

_log = get_logger("metaraft")


def is_lone(config: Config) -> bool:
    """Return whether the cluster has only one member, as far as this host knows."""
    return len(with_members(config, remembered(config)).member) == 1


@contextmanager
def mended_files(config: Config, node: MemberConfig) -> Iterator[None]:
    """Repair the member's files if they are damaged and can be repaired. The member then runs inside this context.

    Raises Corrupt if the damage cannot be repaired, Unavailable if a check cannot run or space is lacking,
    UnknownMeaning if a later release wrote the log, and OSError if the drive fails.
    """
    folder, is_alone = config.path(node.directory), is_lone(config)
    with ExitStack() as held:
        if _has_member(folder):
            if not is_alone:
                _join_host(config, folder, held)
            # These errors are suppressed because the member reports them itself when it opens its files.
            with suppress(Refused, BlockingIOError), _unless_denied(), _locked(folder):
                (_mend_alone if is_alone else _check_among_others)(config, node, folder)
        yield


def note_start(folder: Path) -> Mended | None:
    """Record in the stamp file that the member has opened its files, and return the record of its last repair, if
    any."""
    stamp = read_stamp(folder)
    with suppress(OSError):
        write_stamp(folder, replace(stamp, inode=inode_of(database_of(folder)), stop=None))
    return stamp.mended


def note_stop(folder: Path, *, last_index: int, applied: int, used_bytes: int) -> None:
    """Record a clean stop in the stamp file, after the member's files are closed. `last_index` is the last synced
    entry."""
    with suppress(OSError), (file := database_of(folder)).open("rb") as opened:
        sync_file(opened)
        stop = Stop(last_index, applied, used_bytes, int(file.stat().st_mtime), digest_of(file, used_bytes))
        write_stamp(folder, replace(read_stamp(folder), stop=stop, restarts_s=()))


def request_mending(folder: Path, damage: str) -> bool:
    """Record damage so that the next start of a cluster's only member repairs it. Return whether to restart
    immediately."""
    stamp, now = read_stamp(folder), time.time()
    recent = [one for one in stamp.restarts_s if abs(now - one) < RESTARTS_S][-RESTARTS_MAX:]
    with suppress(OSError):
        if not _has_member(folder):  # avoids writing into an empty mount point
            return False
        write_stamp(folder, replace(stamp, damage=damage, restarts_s=(*recent, now)))
        return len(recent) < RESTARTS_MAX
    return False


# ---- one member


def _mend_alone(config: Config, node: MemberConfig, folder: Path) -> None:
    member, stamp = _examine(config, node, folder), read_stamp(folder)
    database, journal = member.database, member.journal
    damage = stamp.damage or quarantine_reason(folder / "store") or mismatch(database, journal, stamp)
    if cause := _COPIED if database.is_copy else damage or _CHANGED * database.has_changed:
        with _unless_unwritable(config, folder, damage):
            mend(config, [member], cause)
    elif _look_at_mirrors(config) > (journal.end or LogPosition()):
        with _unless_unwritable(config, folder, cause := "its journal lacks entries that its mirror has"):
            mend(config, [member], cause, only_extends=True)


def _look_at_mirrors(config: Config) -> LogPosition:
    def look() -> LogPosition:
        verify_small_mirrors(config)
        return max(mirror_ends(config).values(), default=LogPosition())

    with suppress(TrilithError, OSError):  # safe to skip: the running member reports a mirror that is ahead
        return isolated(look, LogPosition, LOOK_S)
    return LogPosition()


def _check_among_others(config: Config, node: MemberConfig, folder: Path) -> None:
    if is_quarantined(folder / "store") or (folder / MARKER_FILE).exists():
        return
    database = examine_database(folder, config.cluster_id)
    if database.is_corrupt:
        quarantine(folder / "store", database.damage)
        raise Corrupt("StoreRot", database.damage)
    if not database.damage and (database.is_copy or database.has_changed):
        with _unless_unwritable(config, folder, ""):
            member = Examined(node, folder, database, JournalFacts())
            rewrite_database(config, member, _COPIED if database.is_copy else _CHANGED)


def _examine(config: Config, node: MemberConfig, folder: Path, bytes_max: int | None = None) -> Examined:
    journal = isolated(partial(examine_journal, folder, config.cluster_id, node.slot), JournalFacts)
    return Examined(node, folder, examine_database(folder, config.cluster_id, bytes_max=bytes_max), journal)


def _has_member(folder: Path) -> bool:
    return os.path.exists(database_of(folder)) or any(folder.glob("journal/*.segment")) or (folder / READY).exists()


@contextmanager
def _locked(folder: Path) -> Iterator[None]:
    """Lock a member's journal, and finish an interrupted repair. Raises BlockingIOError if the member is running."""
    with ExitStack() as held:
        try:
            (folder / "journal").mkdir(mode=0o700, exist_ok=True)
            held.callback(os.close, lock_file(folder / "journal" / "lock"))
        except OSError as error:
            if error.errno not in UNWRITABLE:
                raise
        finish(folder)
        yield


@contextmanager
def _unless_denied() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        if error.errno not in NO_DAMAGE:
            raise


@contextmanager
def _unless_unwritable(config: Config, folder: Path, damage: str) -> Iterator[None]:
    """Handle a repair that fails because the drive rejects new files, by keeping the old files if they are
    undamaged."""
    try:
        yield
    except OSError as error:
        if error.errno not in (*UNWRITABLE, *NO_DAMAGE):
            raise
        if damage := damage or examine_database(folder, config.cluster_id, bytes_max=math.inf).damage:
            if error.errno in FULL:
                remedy = (
                    f"the member repairs its files automatically once the drive of {folder} has free space for a "
                    "second database"
                )
                raise Unavailable("NoSpace", f"{damage}; {remedy}") from error
            remedy = (
                "if its folder is copied to a writable drive"
                if error.errno == errno.EROFS
                else f"once this error is fixed: {error}"
            )
            raise Corrupt("NotMended", f"{damage}; the member can repair its files {remedy}") from error


# ---- all members of a host


def _join_host(config: Config, folder: Path, held: ExitStack) -> None:
    """Acquire the shared host-wide lock of the members. The first member to start repairs all of them, if necessary."""
    stamp, run = read_stamp(folder), config.path(config.run)
    has_moved = stamp.has_moved(folder)  # checked before taking the lock, because this drive may hang
    try:
        run.mkdir(mode=0o700, exist_ok=True)
        held.callback(os.close, lock := os.open(run / _HOST_LOCK, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600))
    except OSError:
        return
    if has_moved or (stamp.inode and stamp.stop is None):
        with suppress(BlockingIOError):
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            _mend_together(config, is_copy=has_moved and stamp.stop is None)
    fcntl.flock(lock, fcntl.LOCK_SH)


def _mend_together(config: Config, *, is_copy: bool) -> None:
    nodes = with_members(config, membership := remembered(config)).member
    if {node.slot for node in nodes} != local_slots(config, membership):
        return
    cause = _COPIED * is_copy
    with suppress(TrilithError, OSError):
        cause = cause or isolated(partial(_why_together, config, nodes), str, LOOK_S)
    if not cause:
        return
    try:
        with ExitStack() as locks:
            members = []
            for node in filter(partial(_responds, config), nodes):
                locks.enter_context(_locked(folder := config.path(node.directory)))
                members.append(_examine(config, node, folder, 0))
            # Require a majority of undamaged journals, because an absent member may have acknowledged entries that only
            # a damaged journal also had. In a copied folder this does not matter, because the absent member belongs to
            # the original cluster.
            reliable = [one for one in members if one.database.is_copy or not one.journal.damage]
            if 2 * len(reliable) > len(nodes):
                mend(config, members, cause)
    except (Refused, Corrupt, OSError) as error:  # each member then falls back to checking its own files
        _log.error("not_mended", reason=str(error))


def _responds(config: Config, node: MemberConfig) -> bool:
    with suppress(TrilithError, OSError):
        return isolated(lambda: _has_member(config.path(node.directory)), bool, HANG_S)
    return False


def _why_together(config: Config, nodes: tuple[MemberConfig, ...]) -> str:
    """Return why the members of this host must be repaired together, or the empty string if they can start as they
    are."""
    folders = {node: folder for node in nodes if _has_member(folder := config.path(node.directory))}
    if all(read_stamp(folder).stop for folder in folders.values()):
        return ""
    members = [_examine(config, node, folder, 0) for node, folder in folders.items()]
    if any(one.database.is_copy for one in members):
        return _COPIED
    mirrored = mirror_ends(config)
    committed = max([*mirrored.values(), *(one.database.applied or LogPosition() for one in members)])
    ends = {one.journal.incarnation: one.journal.end for one in members if one.journal.end is not None}
    is_forgotten = 2 * sum(end < committed for end in ends.values()) > len(nodes)
    if is_forgotten or any(end < mirrored.get(incarnation, end) for incarnation, end in ends.items()):
        return "the members' folders on this host are from different points in time"
    return ""
