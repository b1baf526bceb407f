"""Runs maintenance tasks on this host's folders in a separate process, on behalf of a long-running process.

This keeps the task's modules and memory out of the calling process. `api.host.admin.__main__` executes the task.
"""

import sys

import msgspec
import trio

from cluster.config import Config
from cluster.errors import UNDECODABLE, Unavailable, WireError, error_from_wire


class ReplaceNode(msgspec.Struct, frozen=True, tag="replace_node"):
    """Replace a member or a disk with an empty one, as `trilith member replace` and `disk replace` do."""

    name: str


class PrepareMember(msgspec.Struct, frozen=True, tag="prepare_member"):
    """Create the folder of a new member, as `trilith member prepare` does."""

    name: str
    incarnation: str


class Reshape(msgspec.Struct, frozen=True, tag="reshape"):
    """A task that creates disks in a server's `new` folders, and continues adapting the server's members and disks to
    its drives (`api.host.admin.reshape`)."""

    new: tuple[str, ...]


class CancelDriveChange(msgspec.Struct, frozen=True, tag="cancel_drive_change"):
    """Cancel the change of a server's drives that a finding of the status calls `change`, or only `plan` that. The task
    prints a `DiskOutcome`."""

    change: str
    plan: bool = False


class ScheduleBackup(msgspec.Struct, frozen=True, tag="schedule_backup"):
    """Set or remove a backup schedule. The members accept that from an operator, but not from an API process.

    `command` is a `SetBackupSchedule` as JSON, so that the supervisor need not import the metadata protocol.
    """

    command: msgspec.Raw


class ForgetDestination(msgspec.Struct, frozen=True, tag="forget_destination"):
    """Remove a backup destination from the status, as `trilith backup unschedule --forget` does."""

    destination: str


class RemoveServerDisk(msgspec.Struct, frozen=True, tag="remove_server_disk"):
    """Plan or begin the removal of the server's folder that has this disk. The task prints a `DiskOutcome`."""

    name: str
    lose_chunks: bool
    plan: bool


type Task = (
    ReplaceNode | PrepareMember | Reshape | CancelDriveChange | ScheduleBackup | ForgetDestination | RemoveServerDisk
)


async def run_task_in_subprocess(config: Config, task: Task) -> bytes:
    """Run a task in a separate process, and return its output. Cancellation terminates the process.

    Raises the task's own error if the task fails, Unavailable (TaskFailed) if the process crashes, and OSError if the
    process cannot be started.
    """
    line = [sys.executable, "-P", "-m", "api.host.admin", config.base, msgspec.json.encode(task).decode()]
    done = await trio.run_process(line, capture_stdout=True, capture_stderr=True, check=False)
    if done.returncode:
        try:
            error = msgspec.json.decode(done.stdout, type=WireError)
        except UNDECODABLE:
            output = done.stderr.decode(errors="replace").strip()[-500:]
            raise Unavailable(
                "TaskFailed", f"the task's process exited with code {done.returncode}: {output}"
            ) from None
        raise error_from_wire(error)
    return done.stdout
