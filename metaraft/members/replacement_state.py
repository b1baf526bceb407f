"""The state of a member's replacements, in files beside the member's folder. These files outlive the folder.

* `FOLDER.replacing` exists during a replacement, and has the slot and the incarnation of the successor.
* `FOLDER.made` lists each incarnation for which a folder was created on this host. The entry is written before the
  folder gets its final name. The file is never removed: an incarnation stands for one life of a disk, and an
  incarnation whose folder is lost may have voted.
* A file is durable when the call returns, and is written completely or not at all.
* Only one command at a time uses these files. The command locks `FOLDER.replacing.lock` for as long as it runs. The
  lock file is never removed.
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


class Plan(msgspec.Struct, frozen=True):
    """An unfinished replacement."""

    slot: int
    successor: str
    address: str = ""
    other_host: bool = msgspec.field(default=False, name="elsewhere")


@contextlib.contextmanager
def sole_command(config: Config, node: MemberConfig) -> Iterator[None]:
    """Exclude other commands from a member's folder and these files. Raises Refused (ReplacementUnderWay), OSError."""
    file = _beside(config, node, LOCK_SUFFIX)
    file.parent.mkdir(parents=True, exist_ok=True)
    with file.open("a") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise Refused(
                "ReplacementUnderWay", f"another command is replacing {node.name}; wait for it, and repeat this"
            ) from None
        yield


def note_file(config: Config, node: MemberConfig) -> Path:
    return _beside(config, node, PLAN_SUFFIX)


def noted(config: Config, node: MemberConfig) -> Plan | None:
    """The unfinished replacement, if any. Raises Corrupt (BadNote)."""
    file = note_file(config, node)
    try:
        return msgspec.json.decode(file.read_bytes(), type=Plan)
    except FileNotFoundError:
        return None
    except UNDECODABLE as error:
        raise Corrupt("BadNote", f"{file} cannot be decoded: {error}; remove it and start over") from error


def make_note(config: Config, node: MemberConfig, *, address: str, other_host: bool) -> Plan:
    """Choose a successor and store it, in place of an earlier one."""
    plan = Plan(node.slot, secrets.token_hex(16), address, other_host)
    file = note_file(config, node)
    file.parent.mkdir(parents=True, exist_ok=True)
    write_file(file, msgspec.json.encode(plan))
    return plan


def forget_note(config: Config, node: MemberConfig, plan: Plan) -> None:
    """Remove the file of a finished replacement, unless it holds another plan by now. Raises Corrupt (BadNote)."""
    if noted(config, node) == plan:
        note_file(config, node).unlink()


def was_made(config: Config, node: MemberConfig, incarnation: str) -> bool:
    """Whether a folder was, or was about to be, created here for this incarnation."""
    if incarnation == node.incarnation:  # this folder was created together with the cluster
        return True
    try:
        return incarnation.encode() in _beside(config, node, MADE_SUFFIX).read_bytes().split()
    except FileNotFoundError:
        return False


def note_made(config: Config, node: MemberConfig, incarnation: str) -> None:
    """Record that a folder is created here for this incarnation."""
    file = _beside(config, node, MADE_SUFFIX)
    with file.open("ab") as written:
        written.write(f"\n{incarnation}\n".encode())  # the first newline ends a torn earlier line
        sync_file(written)
    sync_directory(file.parent)


def _beside(config: Config, node: MemberConfig, suffix: str) -> Path:
    folder = config.path(node.directory)
    return folder.with_name(folder.name + suffix)
