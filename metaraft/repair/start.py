"""How a member's process handles damage: before it opens its files, when it finds damage, and when it stops.

* A cluster's only member repairs any damage. If it finds damage while it runs, it records that and exits with 75, so
  that the supervisor restarts it. At the sixth damage within an hour, or if it cannot repair, it exits with 74.
* Several members are repaired only together. That requires that all are on this host, that none is running, and that
  their folders are a copy or are from different times. Each running member holds a shared host-wide lock, and a member
  that repairs holds that lock exclusively.
* Otherwise, one of several members only rewrites a database whose rows are valid. After other damage, it must be
  replaced.
* A folder with neither journal nor database is left alone, because its drive may not be mounted, unless a complete
  mirror is beside it (`metaraft.repair.failover`). The files of another cluster or of a later release are left alone.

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
from cluster.disk import DISK_FULL_ERRNOS, lock_file, sync_file
from cluster.errors import Corrupt, Refused, TrilithError, Unavailable
from cluster.linux import fcntl
from cluster.log import get_logger
from metaraft.mirror.drive import DRIVE_TIMEOUT_S
from metaraft.protocol.addresses import config_with_membership, load_cached_membership, local_member_slots
from metaraft.protocol.messages import Mended
from metaraft.rebuild.isolation import run_in_child_process
from metaraft.rebuild.logs import LogPosition
from metaraft.repair.copies import mark_server_if_copied
from metaraft.repair.diagnosis import (
    NON_DAMAGE_ERRNOS,
    JournalDiagnosis,
    describe_file_problem,
    examine_database,
    examine_journal,
    read_mirror_end_positions,
    verify_small_mirrors,
)
from metaraft.repair.errors import not_repaired_error
from metaraft.repair.failover import maybe_fail_over
from metaraft.repair.install import READY_FOLDER, finish_interrupted_install
from metaraft.repair.last_write import adopt_last_mirror_write
from metaraft.repair.repair import ExaminedMember, repair_members, rewrite_database
from metaraft.repair.surviving_files import UNWRITABLE_ERRNOS
from metaraft.snapshot.install import MARKER_FILE
from metaraft.storage.inodes import read_inode_id, read_volume_id
from metaraft.storage.quarantine import is_quarantined, quarantine, quarantine_reason
from metaraft.storage.stamp import (
    CleanStop,
    database_file_path,
    hash_small_database,
    read_stamp,
    write_stamp,
)

OTHER_DRIVES_TIMEOUT_S = 5.0
"""The timeout for checking drives other than the member's own, such as those with mirrors, during a normal start."""

RESTARTS_MAX, RESTARTS_WINDOW_S = 5, 3600.0
"""The limit on repair restarts: at most `RESTARTS_MAX` within `RESTARTS_WINDOW_S`. A member that finds damage more
often has a bad drive or a bug that a repair cannot fix."""

_HOST_LOCK = "members.lock"
_COPIED_CAUSE = "its folder was copied while it was running"
_MODIFIED_CAUSE = "its database file was modified after it last stopped"

_log = get_logger("metaraft")


def has_single_member(config: Config) -> bool:
    """Return whether the cluster has only one member, as far as this host knows."""
    return len(config_with_membership(config, load_cached_membership(config)).member) == 1


@contextmanager
def repair_files_before_start(config: Config, node: MemberConfig) -> Iterator[None]:
    """Repair the member's files if they are damaged and can be repaired. The member then runs inside this context.

    Raises Corrupt if the damage cannot be repaired, Unavailable if a check cannot run or space is lacking,
    UnknownMeaning if a later release wrote the log, and OSError if the drive fails.
    """
    folder, is_alone = config.path(node.directory), has_single_member(config)
    with ExitStack() as held:
        if is_alone:
            maybe_fail_over(config, node)
        if _has_member_files(folder):
            mark_server_if_copied(config, folder)
            if not is_alone:
                _acquire_host_lock(config, folder, held)
            # These errors are suppressed because the member reports them itself when it opens its files.
            with suppress(Refused, BlockingIOError), _ignore_non_damage_errors(), _lock_member_files(folder):
                (_repair_single_member if is_alone else _check_database_of_one_of_several_members)(config, node, folder)
        yield


def record_member_start(folder: Path) -> Mended | None:
    """Record in the member's state file (`stamp`) that the member has opened its files, and return the record of its
    last repair, if any."""
    stamp = read_stamp(folder)
    with suppress(OSError):
        inode = read_inode_id(database_file_path(folder))
        write_stamp(folder, replace(stamp, inode=inode, volume=read_volume_id(folder), stop=None))
    return stamp.mended


def record_clean_stop(folder: Path, *, last_index: int, applied: int, used_bytes: int) -> None:
    """Record a clean stop in the member's state file (`stamp`), after its files are closed. `last_index` is the last
    synced entry."""
    with suppress(OSError), (file := database_file_path(folder)).open("rb") as opened:
        sync_file(opened)
        stop = CleanStop(
            last_index, applied, used_bytes, int(file.stat().st_mtime), hash_small_database(file, used_bytes)
        )
        write_stamp(folder, replace(read_stamp(folder), stop=stop, restarts_s=()))


def request_repair(folder: Path, damage: str) -> bool:
    """Record damage so that the next start of a cluster's only member repairs it. Return whether to restart
    immediately."""
    stamp, now = read_stamp(folder), time.time()
    recent = [one for one in stamp.restarts_s if abs(now - one) < RESTARTS_WINDOW_S][-RESTARTS_MAX:]
    with suppress(OSError):
        if not _has_member_files(folder):  # avoids writing into an empty mount point
            return False
        write_stamp(folder, replace(stamp, damage=damage, restarts_s=(*recent, now)))
        return len(recent) < RESTARTS_MAX
    return False


# ---- one member


def _repair_single_member(config: Config, node: MemberConfig, folder: Path) -> None:
    member, stamp = _examine_member(config, node, folder), read_stamp(folder)
    database, journal = member.database, member.journal
    damage = stamp.damage or quarantine_reason(folder / "store") or describe_file_problem(database, journal, stamp)
    if cause := _COPIED_CAUSE if database.is_copy else damage or _MODIFIED_CAUSE * database.has_changed:
        with _handle_unwritable_drive(config, folder, damage):
            repair_members(config, [member], cause)
    elif (newest := _find_newest_mirror_position(config)) > (journal.end or LogPosition()):
        with _handle_unwritable_drive(config, folder, cause := "its journal lacks entries that its mirror has"):
            if not adopt_last_mirror_write(config, node, newest, OTHER_DRIVES_TIMEOUT_S):
                repair_members(config, [member], cause, only_extends=True)


def _find_newest_mirror_position(config: Config) -> LogPosition:
    def check_mirrors() -> LogPosition:
        verify_small_mirrors(config)
        return max(read_mirror_end_positions(config).values(), default=LogPosition())

    # Safe to ignore: the running member later reports any mirror that is newer than its journal.
    with suppress(TrilithError, OSError):
        return run_in_child_process(check_mirrors, LogPosition, OTHER_DRIVES_TIMEOUT_S)
    return LogPosition()


def _check_database_of_one_of_several_members(config: Config, node: MemberConfig, folder: Path) -> None:
    if is_quarantined(folder / "store") or (folder / MARKER_FILE).exists():
        return
    database = examine_database(folder, config.cluster_id)
    if database.is_corrupt:
        quarantine(folder / "store", database.damage)
        raise Corrupt("StoreRot", database.damage)
    if not database.damage and (database.is_copy or database.has_changed):
        with _handle_unwritable_drive(config, folder, ""):
            member = ExaminedMember(node, folder, database, JournalDiagnosis())
            rewrite_database(config, member, _COPIED_CAUSE if database.is_copy else _MODIFIED_CAUSE)


def _examine_member(config: Config, node: MemberConfig, folder: Path, bytes_max: int | None = None) -> ExaminedMember:
    journal = run_in_child_process(partial(examine_journal, folder, config.cluster_id, node.slot), JournalDiagnosis)
    return ExaminedMember(node, folder, examine_database(folder, config.cluster_id, bytes_max=bytes_max), journal)


def _has_member_files(folder: Path) -> bool:
    return (
        os.path.exists(database_file_path(folder))
        or any(folder.glob("journal/*.segment"))
        or (folder / READY_FOLDER).exists()
    )


@contextmanager
def _lock_member_files(folder: Path) -> Iterator[None]:
    """Lock a member's journal, and finish an interrupted repair. Raises BlockingIOError if the member is running."""
    with ExitStack() as held:
        try:
            (folder / "journal").mkdir(mode=0o700, exist_ok=True)
            held.callback(os.close, lock_file(folder / "journal" / "lock"))
        except OSError as error:
            if error.errno not in UNWRITABLE_ERRNOS:
                raise
        finish_interrupted_install(folder)
        yield


@contextmanager
def _ignore_non_damage_errors() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        if error.errno not in NON_DAMAGE_ERRNOS:
            raise


@contextmanager
def _handle_unwritable_drive(config: Config, folder: Path, damage: str) -> Iterator[None]:
    """Handle a repair that fails because the drive rejects new files, by keeping the old files if they are
    undamaged."""
    try:
        yield
    except OSError as error:
        if error.errno not in (*UNWRITABLE_ERRNOS, *NON_DAMAGE_ERRNOS):
            raise
        if damage := damage or examine_database(folder, config.cluster_id, bytes_max=math.inf).damage:
            if error.errno in DISK_FULL_ERRNOS:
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
            raise not_repaired_error(f"{damage}; the member can repair its files {remedy}") from error


# ---- all members of a host


def _acquire_host_lock(config: Config, folder: Path, held: ExitStack) -> None:
    """Acquire, in shared mode, the lock that all members on this host use. The first member to start repairs the files
    of all members on the host, if necessary."""
    stamp, run = read_stamp(folder), config.path(config.run)
    has_moved = stamp.was_database_replaced(folder)  # checked before taking the lock, because this drive may hang
    try:
        run.mkdir(mode=0o700, exist_ok=True)
        held.callback(os.close, lock := os.open(run / _HOST_LOCK, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600))
    except OSError:
        return
    if has_moved or (stamp.inode and stamp.stop is None):
        with suppress(BlockingIOError):
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            _repair_all_members(config, is_copy=has_moved and stamp.stop is None)
    fcntl.flock(lock, fcntl.LOCK_SH)


def _repair_all_members(config: Config, *, is_copy: bool) -> None:
    nodes = config_with_membership(config, membership := load_cached_membership(config)).member
    if {node.slot for node in nodes} != local_member_slots(config, membership):
        return
    cause = _COPIED_CAUSE * is_copy
    with suppress(TrilithError, OSError):
        cause = cause or run_in_child_process(
            partial(_reason_for_joint_repair, config, nodes), str, OTHER_DRIVES_TIMEOUT_S
        )
    if not cause:
        return
    try:
        with ExitStack() as locks:
            members = []
            for node in filter(partial(_has_readable_member_files, config), nodes):
                locks.enter_context(_lock_member_files(folder := config.path(node.directory)))
                members.append(_examine_member(config, node, folder, 0))
            # Require a majority of undamaged journals, because an absent member may have acknowledged entries that only
            # a damaged journal also had. In a copied folder this does not matter, because the absent member belongs to
            # the original cluster.
            reliable = [one for one in members if one.database.is_copy or not one.journal.damage]
            if 2 * len(reliable) > len(nodes):
                repair_members(config, members, cause)
    except (Refused, Corrupt, OSError) as error:  # each member then falls back to checking its own files
        _log.error("not_mended", reason=str(error))


def _has_readable_member_files(config: Config, node: MemberConfig) -> bool:
    with suppress(TrilithError, OSError):
        return run_in_child_process(lambda: _has_member_files(config.path(node.directory)), bool, DRIVE_TIMEOUT_S)
    return False


def _reason_for_joint_repair(config: Config, nodes: tuple[MemberConfig, ...]) -> str:
    """Return why the members of this host must be repaired together, or the empty string if they can start as they
    are."""
    folders = {node: folder for node in nodes if _has_member_files(folder := config.path(node.directory))}
    if all(read_stamp(folder).stop for folder in folders.values()):
        return ""
    members = [_examine_member(config, node, folder, 0) for node, folder in folders.items()]
    if any(one.database.is_copy for one in members):
        return _COPIED_CAUSE
    mirrored = read_mirror_end_positions(config)
    committed = max([*mirrored.values(), *(one.database.applied or LogPosition() for one in members)])
    ends = {one.journal.incarnation: one.journal.end for one in members if one.journal.end is not None}
    is_forgotten = 2 * sum(end < committed for end in ends.values()) > len(nodes)
    if is_forgotten or any(end < mirrored.get(incarnation, end) for incarnation, end in ends.items()):
        return "the members' folders on this host are from different points in time"
    return ""
