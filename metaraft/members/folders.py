"""Locks and renames a member's folder for the operator's commands, and creates the folder of a successor. Blocking.

Nothing is deleted. A successor's folder is created completely or not at all, and only once per incarnation.
"""

import contextlib
import os
import shutil
from pathlib import Path

import msgspec

from cluster.config import Config, MemberConfig
from cluster.disk import Disk, sync_directory
from cluster.errors import Refused
from cluster.linux import fcntl
from metaraft.journal.segments import read_incarnation
from metaraft.members.replacement_state import note_made, was_made
from metaraft.storage.member_folder import prepare

_RETIRED = "retired-"
_SUCCESSOR = "successor"


def lock_journal(folder: Path) -> contextlib.ExitStack | None:
    """Take the lock on a member's journal, if a journal exists. Returns None if a process holds the lock."""
    lock = contextlib.ExitStack()
    try:
        descriptor = os.open(folder / "journal" / "lock", os.O_RDWR | os.O_CLOEXEC)
    except FileNotFoundError:
        return lock
    lock.callback(os.close, descriptor)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        lock.close()
        return None
    return lock


def incarnation_of(folder: Path) -> str:
    """The incarnation in a member's folder, or an empty string if the folder has none."""
    try:
        return read_incarnation(Disk(), folder / "journal")
    except (FileNotFoundError, NotADirectoryError):
        return ""


def set_aside(folder: Path) -> Path | None:
    """Rename a member's folder to a name with its incarnation, and return the new path. Returns None if the folder does
    not exist or is an empty mount point.

    A mount point cannot be renamed, so its contents move into a new folder on the same disk.
    """
    if not folder.exists():
        return None
    mounted = os.path.ismount(folder)
    if mounted and not _contents(folder):
        return None
    old = incarnation_of(folder) or "empty"
    first = folder / f"{_RETIRED}{old[:12]}" if mounted else folder.with_name(f"{folder.name}.{_RETIRED}{old[:12]}")
    aside, number = first, 1
    while aside.exists():
        number += 1
        aside = first.with_name(f"{first.name}-{number}")
    if mounted:
        aside.mkdir(mode=0o700)
        _move(_contents(folder), aside)
    else:
        folder.rename(aside)
    sync_directory(aside.parent)
    return aside


def _contents(disk: Path) -> list[Path]:
    """The member's files in a mount point. The journal, which has the incarnation, comes last."""
    others = {"lost+found", _SUCCESSOR}
    found = [path for path in disk.iterdir() if path.name not in others and not path.name.startswith(_RETIRED)]
    return sorted(found, key=lambda path: path.name == "journal")


def _move(paths: list[Path], target: Path) -> None:
    for path in paths:
        path.rename(target / path.name)
    sync_directory(target)


def prepare_successor(config: Config, node: MemberConfig, incarnation: str, *, listen: str) -> None:
    """Create a successor's folder, completely or not at all. Raises Refused (MemberExists, MadeBefore), OSError."""
    folder = config.path(node.directory)
    mounted = os.path.ismount(folder)
    if folder.exists() and not (mounted and not _contents(folder)):
        if incarnation_of(folder) == incarnation:
            return
        raise Refused("MemberExists", f"{folder} exists, of incarnation {incarnation_of(folder) or 'none'}")
    if was_made(config, node, incarnation):
        raise Refused(
            "MadeBefore",
            f"the folder of incarnation {incarnation} was created here before and is lost, with its votes and its log; "
            f"`trilith member replace {node.name} --new-successor` chooses another",
        )
    new = folder / _SUCCESSOR if mounted else folder.with_name(f"{folder.name}.successor")
    shutil.rmtree(new, ignore_errors=True)
    prepare(config, msgspec.structs.replace(node, directory=str(new)), incarnation=incarnation, listen=listen)
    note_made(config, node, incarnation)
    if mounted:
        _move(_contents(new), folder)
        new.rmdir()
    else:
        new.rename(folder)
    sync_directory(folder.parent)
