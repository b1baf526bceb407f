"""The state of a member's replacements, in files next to the member's folder. These files outlive the folder.

* `FOLDER.replacing` exists during a replacement, and has the slot and the incarnation of the successor.
* `FOLDER.made` lists each incarnation for which a folder was created on this host. The entry is written before the
  folder gets its final name. The file is never removed, because an incarnation whose folder is lost may have voted, and
  must never be created again.
* Each file is durable when the call returns, and is written completely or not at all.
* Only one command at a time uses these files. The command locks `FOLDER.replacing.lock` for as long as it runs. The
  lock file is never removed.

If the host loses its disk while a successor is still a learner, no record shows that the successor has run. The
operator must then run `trilith member replace --new-successor` before the next `trilith member prepare`.
"""

import contextlib
import secrets
from collections.abc import Iterator
from pathlib import Path

import msgspec

from cluster.config import PLAN_SUFFIX, Config, MemberConfig
from cluster.disk import sync_directory, sync_file, write_file
from cluster.errors import UNDECODABLE, Corrupt, Refused
from cluster.linux import fcntl

LOCK_SUFFIX = ".replacing.lock"
MADE_SUFFIX = ".made"


class ReplacementPlan(msgspec.Struct, frozen=True):
    """The saved plan of an unfinished member replacement: the Raft slot, and the new member's id (`successor`) and
    address."""

    slot: int
    successor: str
    address: str = ""
    other_host: bool = msgspec.field(default=False, name="elsewhere")


@contextlib.contextmanager
def lock_replacement(config: Config, node: MemberConfig) -> Iterator[None]:
    """Lock a member's folder and replacement files against other commands, for the duration of the context.

    Raises Refused (ReplacementUnderWay) if another command holds the lock, and OSError if the drive fails.
    """
    file = _sibling_path(config, node, LOCK_SUFFIX)
    file.parent.mkdir(parents=True, exist_ok=True)
    with file.open("a") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise Refused(
                "ReplacementUnderWay",
                f"another command is replacing {node.name}; wait until it finishes, and run this command again",
            ) from None
        yield


def plan_file_path(config: Config, node: MemberConfig) -> Path:
    return _sibling_path(config, node, PLAN_SUFFIX)


def read_replacement_plan(config: Config, node: MemberConfig) -> ReplacementPlan | None:
    """Read the plan of the member's unfinished replacement, or return None. Raises Corrupt (BadNote) if it is
    damaged."""
    file = plan_file_path(config, node)
    try:
        return msgspec.json.decode(file.read_bytes(), type=ReplacementPlan)
    except FileNotFoundError:
        return None
    except UNDECODABLE as error:
        raise Corrupt("BadNote", f"{file} cannot be decoded: {error}; remove it and start over") from error


def create_replacement_plan(config: Config, node: MemberConfig, *, address: str, other_host: bool) -> ReplacementPlan:
    """Choose a new id (incarnation) for the replacement member, and save and return the replacement plan. It overwrites
    any earlier plan."""
    plan = ReplacementPlan(node.slot, secrets.token_hex(16), address, other_host)
    file = plan_file_path(config, node)
    file.parent.mkdir(parents=True, exist_ok=True)
    write_file(file, msgspec.json.encode(plan))
    return plan


def delete_replacement_plan(config: Config, node: MemberConfig, plan: ReplacementPlan) -> None:
    """Delete the saved plan of a finished replacement, unless the file has a different plan by now.

    Raises Corrupt (BadNote) if the file is damaged.
    """
    if read_replacement_plan(config, node) == plan:
        plan_file_path(config, node).unlink()


def was_folder_created(config: Config, node: MemberConfig, incarnation: str) -> bool:
    """Return whether a folder was ever created, or was about to be created, on this host for the member with this
    incarnation (the id of its data)."""
    if incarnation == node.incarnation:  # the first incarnation's folder was created together with the cluster
        return True
    try:
        return incarnation.encode() in _sibling_path(config, node, MADE_SUFFIX).read_bytes().split()
    except FileNotFoundError:
        return False


def record_folder_created(config: Config, node: MemberConfig, incarnation: str) -> None:
    """Durably record that a folder is being created on this host for the member with this incarnation (the id of its
    data)."""
    file = _sibling_path(config, node, MADE_SUFFIX)
    with file.open("ab") as written:
        # The leading newline terminates an earlier line that a crash left incomplete.
        written.write(f"\n{incarnation}\n".encode())
        sync_file(written)
    sync_directory(file.parent)


def _sibling_path(config: Config, node: MemberConfig, suffix: str) -> Path:
    folder = config.path(node.directory)
    return folder.with_name(folder.name + suffix)
