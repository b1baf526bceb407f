"""What a member's process does about damage: before it opens its files, when it finds some, and when it stops.

* A lone member repairs any damage.
* Several members are repaired only together: if all are on this host, none runs, and their folders are a copy or are
  from different times. Each running member shares a lock of the host, and a member that repairs holds it alone.
* Otherwise a member among several only rewrites a database whose rows are valid. For other damage it is replaced.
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
"""How long an ordinary start waits for other drives than the member's own."""

RESTARTS_MAX, RESTARTS_S = 5, 3600.0
"""A member that finds damage more often within this time has a drive or a defect that repair cannot cure."""

_HOST_LOCK = "members.lock"
_COPIED = "its folder was copied while it ran"
_CHANGED = "the file of its database has changed since its last stop"

_log = get_logger("metaraft")


def is_lone(config: Config) -> bool:
    """Whether the cluster has one member, as far as this host knows."""
    return len(with_members(config, remembered(config)).member) == 1


@contextmanager
def mended_files(config: Config, node: MemberConfig) -> Iterator[None]:
    """Repair what can be repaired; the member runs inside the context. Raises Corrupt, Unavailable, UnknownMeaning,
    OSError."""
    folder, is_alone = config.path(node.directory), is_lone(config)
    with ExitStack() as held:
        if _has_member(folder):
            if not is_alone:
                _join_host(config, folder, held)
            # The member reports these errors itself, when it opens its files.
            with suppress(Refused, BlockingIOError), _unless_denied(), _locked(folder):
                (_mend_alone if is_alone else _check_among_others)(config, node, folder)
        yield


def note_start(folder: Path) -> Mended | None:
    """Record that the member has opened its files, and return its last repair."""
    stamp = read_stamp(folder)
    with suppress(OSError):
        write_stamp(folder, replace(stamp, inode=inode_of(database_of(folder)), stop=None))
    return stamp.mended


def note_stop(folder: Path, *, last_index: int, applied: int, used_bytes: int) -> None:
    """Record a clean stop, once the files are closed. The journal has synced the entry `last_index`."""
    with suppress(OSError), (file := database_of(folder)).open("rb") as opened:
        sync_file(opened)
        stop = Stop(last_index, applied, used_bytes, int(file.stat().st_mtime), digest_of(file, used_bytes))
        write_stamp(folder, replace(read_stamp(folder), stop=stop, restarts_s=()))


def request_mending(folder: Path, damage: str) -> bool:
    """Have the next start of a lone member repair it. Returns whether that start is to follow at once."""
    stamp, now = read_stamp(folder), time.time()
    recent = [one for one in stamp.restarts_s if abs(now - one) < RESTARTS_S][-RESTARTS_MAX:]
    with suppress(OSError):
        if not _has_member(folder):  # nothing is written to an empty mount point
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

    with suppress(TrilithError, OSError):  # the running member reports a mirror that is ahead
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
    """Lock a member's journal, and finish an interrupted repair. Raises BlockingIOError if the member runs."""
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
    """On a drive that takes no new files, the member starts with its old ones if they have no damage."""
    try:
        yield
    except OSError as error:
        if error.errno not in (*UNWRITABLE, *NO_DAMAGE):
            raise
        if damage := damage or examine_database(folder, config.cluster_id, bytes_max=math.inf).damage:
            if error.errno in FULL:
                remedy = f"it mends itself once the drive of {folder} has room for a second database"
                raise Unavailable("NoSpace", f"{damage}; {remedy}") from error
            remedy = "in a copy on a writable drive" if error.errno == errno.EROFS else f"but for this error: {error}"
            raise Corrupt("NotMended", f"{damage}; it can mend itself {remedy}") from error


# ---- all members of a host


def _join_host(config: Config, folder: Path, held: ExitStack) -> None:
    """Share the lock of the host. The first member to start repairs all, if they need it."""
    stamp, run = read_stamp(folder), config.path(config.run)
    has_moved = stamp.has_moved(folder)  # before the lock is taken: this drive may hang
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
            # An absent member may have acknowledged what only a damaged journal had. In a copy, it is of the original.
            reliable = [one for one in members if one.database.is_copy or not one.journal.damage]
            if 2 * len(reliable) > len(nodes):
                mend(config, members, cause)
    except (Refused, Corrupt, OSError) as error:  # each member then checks its own files
        _log.error("not_mended", reason=str(error))


def _responds(config: Config, node: MemberConfig) -> bool:
    with suppress(TrilithError, OSError):
        return isolated(lambda: _has_member(config.path(node.directory)), bool, HANG_S)
    return False


def _why_together(config: Config, nodes: tuple[MemberConfig, ...]) -> str:
    """Why the members cannot go on as they are; empty if they can."""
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
        return "the folders of this host are from different times"
    return ""
