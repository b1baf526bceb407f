"""Verifies an entire mirror by reading it back from its drive, in a child process of the member.

The rows are read through a memory map, which a member must not have on a data drive (`metaraft.mirror.drive`). Reading
them in the member would also compete with requests for its interpreter lock.
"""

import os
import signal
import subprocess
import sys
import threading
from collections import deque
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager, suppress
from pathlib import Path

import msgspec
import trio

from cluster.config import Config
from cluster.disk import lock_file
from cluster.errors import Corrupt, TrilithError, Unavailable
from cluster.exit_codes import RoleExit
from cluster.limits import MIB
from cluster.local.setup import decode_host_config_backup
from cluster.memory import memory_budget
from metaraft.backup import backup_file
from metaraft.mirror.drive import error_message
from metaraft.mirror.reader import Mirror
from metaraft.snapshot.row_sums import ProgressCallback
from metaraft.snapshot.snapshot_file import SnapshotInfo
from trilith import __version__

_CHILD_EXIT_TIMEOUT_S = 1.0  # timeout for the child's exit; a process that waits for a drive cannot be killed
_PROGRESS_BYTE = b"\0"  # the byte that the child writes to stdout for each MiB of progress
_NICENESS = 10
_CHILD_BYTES = 24 * MIB
_LOCK_TIMEOUT_S = 60.0  # timeout for the host-wide lock, whose holder may be stuck on a hung mirror drive
_LOCK_POLL_S = 0.2


def verify_mirror(mirror: Mirror, snapshot: SnapshotInfo | None = None, on_bytes: ProgressCallback = int) -> None:
    """Verify every byte, row and log entry of a mirror, and raise Corrupt (MirrorDamaged) if any is wrong. Blocks.

    For a new mirror, pass the `snapshot` that describes its copy of the database, which then gets its footer here.
    `on_bytes` gets the progress of checking that copy's rows.
    """
    try:
        if snapshot is None:
            backup_file.verify_backup_file(mirror.base_file)
        else:
            manifest = backup_file.finalize_backup_file(mirror.base_file, snapshot, __version__, on_bytes)
            backup_file.verify_database_hash(mirror.base_file, manifest, lambda _count: None, lambda _piece: None)
        deque(mirror.entries(), maxlen=0)
        if (packed := mirror.read_host_settings()) and decode_host_config_backup(packed) is None:
            raise Corrupt("MirrorDamaged", f"the settings in {mirror.folder} are damaged")
    except (TrilithError, OSError) as error:
        raise Corrupt("MirrorDamaged", error_message(error)) from error


@asynccontextmanager
async def limit_child_processes(config: Config) -> AsyncIterator[None]:
    """Take a host-wide lock so that only one member at a time runs a child process for its metadata mirror, which
    limits memory use.

    The lock is skipped if each member's memory budget is large enough for a child.
    """
    with ExitStack() as held:
        with trio.move_on_after(_LOCK_TIMEOUT_S), suppress(OSError):
            while memory_budget.own_bytes < _CHILD_BYTES:
                with suppress(BlockingIOError):
                    held.callback(os.close, lock_file(config.unresolved_path(config.run) / "mirror-verification.lock"))
                    break
                await trio.sleep(_LOCK_POLL_S)
        yield


async def verify_mirror_in_child(
    mirror: Mirror, snapshot: SnapshotInfo | None = None, on_bytes: ProgressCallback = int
) -> None:
    """Run `verify_mirror` in a child process.

    Raises Corrupt (MirrorDamaged) if the mirror is damaged, Unavailable (NotVerified) if the child fails for another
    reason, and OSError if it cannot be started.
    """
    request = msgspec.json.encode((mirror.cluster_id, mirror.slot, snapshot))
    command = [sys.executable, "-P", "-m", __name__, str(mirror.folder), request.decode()]
    child = await trio.lowlevel.open_process(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    assert child.stdio is not None, "the child process must have pipes for stdin and stdout"
    try:
        async with child.stdio:
            output = b""
            async for piece in child.stdio:
                on_bytes(MIB * piece.count(_PROGRESS_BYTE))
                output += piece.replace(_PROGRESS_BYTE, b"")
            reason = output.decode(errors="replace")
            code = await child.wait()
    finally:
        child.kill()
        with trio.move_on_after(_CHILD_EXIT_TIMEOUT_S, shield=True):
            await child.wait()
    if code in (RoleExit.DISK, -signal.SIGBUS, -signal.SIGSEGV):
        raise Corrupt("MirrorDamaged", reason or f"{mirror.base_file} cannot be read")
    if code != RoleExit.DONE:
        raise Unavailable(
            "NotVerified", f"the process that verifies the mirror {mirror.folder} exited with code {code}"
        )


def _exit_when_parent_exits() -> None:
    os.read(sys.stdin.fileno(), 1)
    os._exit(RoleExit.INTERNAL)


def _main(folder: str, request: str) -> int:
    cluster_id, slot, snapshot = msgspec.json.decode(request, type=tuple[str, int, SnapshotInfo | None])
    threading.Thread(target=_exit_when_parent_exits, daemon=True).start()
    os.nice(_NICENESS)
    done = 0

    def report_progress(count: int) -> None:
        nonlocal done
        before, done = done, done + count
        os.write(1, _PROGRESS_BYTE * (done // MIB - before // MIB))

    try:
        verify_mirror(Mirror(Path(folder), cluster_id, slot), snapshot, report_progress)
    except Corrupt as error:
        sys.stdout.write(error.message)
        return RoleExit.DISK
    return RoleExit.DONE


if __name__ == "__main__":
    sys.exit(_main(*sys.argv[1:]))
