"""Handles a drive that has rejected a write: the member's process serves reads until the drive is writable again.

The failed write is never retried. The process exits when a trial write succeeds, and the next process recovers the
journal. But after an I/O error on a drive that stays writable, a member with peers stops permanently, because the peers
can replace it.
"""

import errno
import signal
from contextlib import closing, suppress
from pathlib import Path

import trio

from cluster.config import Config, MemberConfig
from cluster.disk import DISK_FULL_ERRNOS, Disk, write_all
from cluster.exit_codes import RoleExit
from cluster.identity import NodeIdentity, load_identity
from cluster.idle import run_idle_tracker
from cluster.limits import KIB
from cluster.log import get_logger
from cluster.process import notify_supervisor_ready
from cluster.tasks import in_thread, leaf_exceptions
from cluster.volumes import missing_durability_error
from metaraft.journal.segments import ALLOCATE_BYTES, SUFFIX, TEMPORARY_SUFFIX
from metaraft.server.read_only import ReadOnlyMember
from metaraft.storage.applier import DiskFailed, translate_disk_errors
from metaraft.storage.member_folder import journal_directory

TRIAL_WRITE_INTERVAL_S = 2.0
"""How often a read-only member tries a write, to find out whether its drive works again."""

UNREADABLE_S_MAX = 60.0
"""How long a member waits for a drive that is neither writable nor readable. A bus reset finishes within that time."""

_log = get_logger("metaraft")


def find_transient_drive_fault(
    error: BaseException, config: Config, node: MemberConfig, *, is_lone: bool
) -> OSError | None:
    """Return the drive error behind a member's failure if it may be temporary, so that the member should wait for its
    drive.

    Return None if the member should stop. Blocks.
    """
    causes = [one.__cause__ if isinstance(one, DiskFailed) else one for one in leaf_exceptions(error)]
    faults = [
        one for one in causes if isinstance(one, OSError) and one.errno in (*DISK_FULL_ERRNOS, errno.EROFS, errno.EIO)
    ]
    if len(faults) < len(causes):
        return None
    if faults[0].errno != errno.EIO:
        return faults[0]
    fault = _try_write(journal_directory(config, node), 0)
    if fault is not None and fault.errno == errno.EROFS:  # the file system has switched to read-only after the error
        return fault
    return faults[0] if is_lone else None


async def run_read_only_member(node: MemberConfig, config: Config, cause: OSError) -> RoleExit:
    """Run a read-only member until SIGTERM or SIGINT, or until the drive is writable again, and return the exit code.

    Raises, in exception groups, DiskFailed if the drive cannot be read, and Refused if the member's files cannot be
    used.
    """
    code = RoleExit.DONE

    async def serve() -> None:
        nonlocal code
        with closing(await _open_read_only_member(config, node, load_identity(config, node.name), cause)) as member:
            async with trio.open_nursery() as serving:
                listening = await serving.start(member.run)
                _log.error("read_only", listen=str(listening), reason=member.refusal.message, error=str(cause))
                notify_supervisor_ready()
                serving.start_soon(run_idle_tracker, config)
                needed_bytes = 2 * ALLOCATE_BYTES if cause.errno in DISK_FULL_ERRNOS else 0
                await trio.sleep(TRIAL_WRITE_INTERVAL_S)
                while fault := await in_thread(_try_write, journal_directory(config, node), needed_bytes):
                    # The folder is gone, so another drive is mounted at its path. The member's next start examines that
                    # drive.
                    if fault.errno == errno.ENOENT:
                        break
                    await trio.sleep(TRIAL_WRITE_INTERVAL_S)
                _log.info(
                    "ending", reason="the member's folder no longer exists" if fault else "the drive is writable again"
                )
                code = RoleExit.AGAIN
                nursery.cancel_scope.cancel()

    with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(serve)
            _log.info("ending", signal=signal.Signals(await anext(signals)).name)
            nursery.cancel_scope.cancel()
    return code


async def _open_read_only_member(
    config: Config, node: MemberConfig, me: NodeIdentity, cause: OSError
) -> ReadOnlyMember:
    until = trio.current_time() + UNREADABLE_S_MAX
    with translate_disk_errors():
        while True:
            try:
                return await in_thread(ReadOnlyMember, config, node, me, cause)
            except OSError as error:
                if cause.errno != errno.EIO or trio.current_time() >= until:
                    raise
                _log.error("drive_unreadable", reason=str(error))
            await trio.sleep(TRIAL_WRITE_INTERVAL_S)


def _try_write(journal: Path, needed_bytes: int) -> OSError | None:
    """Try to write and sync a file of `needed_bytes` in the journal's folder. Return the error, or None on success.

    If the trial file is left behind, the next start removes it.
    """
    if refusal := missing_durability_error(journal):
        return refusal
    disk, trial = Disk(), journal / f"room{SUFFIX}{TEMPORARY_SUFFIX}"
    try:
        # The test write must not use up the last free bytes that other files need.
        if disk.available_bytes(journal) < needed_bytes:
            return OSError(errno.ENOSPC, "too little free space")
        fd = disk.create(trial)
        try:
            disk.allocate(fd, 0, needed_bytes + 4 * KIB)
            write_all(disk, fd, bytes(4 * KIB), 0)
            disk.fdatasync(fd)
        finally:
            disk.close(fd)
            with suppress(OSError):
                disk.unlink(trial)
    except OSError as error:
        return error
    return None
