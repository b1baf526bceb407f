"""Tasks: work on this host's folders that a supervisor or a steward hands to a process of its own.

The caller so keeps neither the modules nor the memory of that work. `api.host.admin.__main__` carries a task out.
"""

import sys

import msgspec
import trio

from cluster.config import Config
from cluster.errors import UNDECODABLE, Unavailable, WireError, from_wire


class ReplaceNode(msgspec.Struct, frozen=True, tag="replace_node"):
    """Replace a member or a disk with an empty one, as `trilith member replace` and `disk replace` do."""

    name: str


class PrepareMember(msgspec.Struct, frozen=True, tag="prepare_member"):
    """Create the folder of a new member, as `trilith member prepare` does."""

    name: str
    incarnation: str


class Reshape(msgspec.Struct, frozen=True, tag="reshape"):
    """Give a server disks in the `new` folders, and continue to fit it to its drives (`api.host.admin.reshape`)."""

    new: tuple[str, ...]


type Task = ReplaceNode | PrepareMember | Reshape


async def run_task(config: Config, task: Task) -> None:
    """Wait for the end of a task. A cancel terminates its process. Raises the task's own error, Unavailable
    (TaskFailed) if the process has crashed, and OSError if it cannot start."""
    line = [sys.executable, "-P", "-m", "api.host.admin", config.base, msgspec.json.encode(task).decode()]
    done = await trio.run_process(line, capture_stdout=True, capture_stderr=True, check=False)
    if done.returncode:
        try:
            error = msgspec.json.decode(done.stdout, type=WireError)
        except UNDECODABLE:
            output = done.stderr.decode(errors="replace").strip()[-500:]
            raise Unavailable("TaskFailed", f"its process has ended with code {done.returncode}: {output}") from None
        raise from_wire(error)
