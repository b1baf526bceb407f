"""What a member's process does after its drive has refused a write: it serves reads until the drive takes writes.

The failed write is never retried. The process ends when a trial write succeeds, and the next one recovers the journal.
A member with peers still ends for good after an I/O error of a drive that stays writable: they can replace it.
"""

import errno
import signal
from contextlib import closing, suppress
from pathlib import Path

import trio

from cluster.config import Config, MemberConfig
from cluster.disk import FULL, Disk, write_all
from cluster.exit_codes import RoleExit
from cluster.identity import NodeIdentity, load_identity
from cluster.idle import allow_idling
from cluster.limits import KIB
from cluster.log import get_logger
from cluster.process import notify_ready
from cluster.tasks import in_thread, leaves
from metaraft.journal.segments import ALLOCATE_BYTES, NEW, SUFFIX
from metaraft.server.read_only import ReadOnlyMember
from metaraft.storage.applier import DiskFailed, failing_disk
from metaraft.storage.member_folder import journal_directory

TRIAL_S = 2.0
"""Interval of the trial writes."""

UNREADABLE_S_MAX = 60.0
"""How long a member waits for a drive that it cannot read either (a bus resets within that time)."""

_log = get_logger("metaraft")


def passing_fault(error: BaseException, config: Config, node: MemberConfig, *, is_lone: bool) -> OSError | None:
    """The cause of a member's failure, if the member should wait for its drive. Blocking."""
    causes = [one.__cause__ if isinstance(one, DiskFailed) else one for one in leaves(error)]
    faults = [one for one in causes if isinstance(one, OSError) and one.errno in (*FULL, errno.EROFS, errno.EIO)]
    if len(faults) < len(causes):
        return None
    if faults[0].errno != errno.EIO:
        return faults[0]
    fault = _try_write(journal_directory(config, node), 0)
    if fault is not None and fault.errno == errno.EROFS:  # the file system has aborted
        return fault
    return faults[0] if is_lone else None


async def serve_reads(node: MemberConfig, config: Config, cause: OSError) -> RoleExit:
    """Serve until SIGTERM or SIGINT, or until the drive takes writes. Raises (in groups) DiskFailed, Refused."""
    code = RoleExit.DONE

    async def serve() -> None:
        nonlocal code
        with closing(await _open(config, node, load_identity(config, node.name), cause)) as member:
            async with trio.open_nursery() as serving:
                listening = await serving.start(member.run)
                _log.error("read_only", listen=str(listening), reason=member.refusal.message, error=str(cause))
                notify_ready()
                serving.start_soon(allow_idling, config)
                room_bytes = 2 * ALLOCATE_BYTES if cause.errno in FULL else 0
                await trio.sleep(TRIAL_S)
                while fault := await in_thread(_try_write, journal_directory(config, node), room_bytes):
                    if fault.errno == errno.ENOENT:  # another drive is mounted there, which the next start examines
                        break
                    await trio.sleep(TRIAL_S)
                _log.info("ending", reason="its folder is gone" if fault else "the drive takes writes again")
                code = RoleExit.AGAIN
                nursery.cancel_scope.cancel()

    with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(serve)
            _log.info("ending", signal=signal.Signals(await anext(signals)).name)
            nursery.cancel_scope.cancel()
    return code


async def _open(config: Config, node: MemberConfig, me: NodeIdentity, cause: OSError) -> ReadOnlyMember:
    until = trio.current_time() + UNREADABLE_S_MAX
    with failing_disk():
        while True:
            try:
                return await in_thread(ReadOnlyMember, config, node, me, cause)
            except OSError as error:
                if cause.errno != errno.EIO or trio.current_time() >= until:
                    raise
                _log.error("drive_unreadable", reason=str(error))
            await trio.sleep(TRIAL_S)


def _try_write(journal: Path, room_bytes: int) -> OSError | None:
    """Why no file of that size can be written and synced, or None. A start removes a file that is left."""
    disk, trial = Disk(), journal / f"room{SUFFIX}{NEW}"
    try:
        if disk.free(journal) < room_bytes:  # the trial must not take the last bytes from others
            return OSError(errno.ENOSPC, "too little space is free")
        fd = disk.create(trial)
        try:
            disk.allocate(fd, 0, room_bytes + 4 * KIB)
            write_all(disk, fd, bytes(4 * KIB), 0)
            disk.fdatasync(fd)
        finally:
            disk.close(fd)
            with suppress(OSError):
                disk.unlink(trial)
    except OSError as error:
        return error
    return None
