"""Locks and renames a member's folder for the operator's commands, and creates the folder of a replacement member.

Nothing is deleted. A replacement's folder is created completely or not at all, and only once per incarnation. All
functions block.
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
    """Lock a member's journal, if it exists, and return a context that holds the lock. Return None if it is in use."""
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
    """Return the incarnation (the id of the member's data) in a member's folder, or the empty string if it has none."""
    try:
        return read_incarnation(Disk(), folder / "journal")
    except (FileNotFoundError, NotADirectoryError):
        return ""


def set_aside(folder: Path) -> Path | None:
    """Rename a member's folder to a name that includes its incarnation, and return the new path.

    Return None if the folder does not exist or is an empty mount point. A mount point cannot be renamed, so its
    contents are moved into a new folder on the same disk.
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
    """List the member's files in a mount point. The journal comes last, because it stores the incarnation."""
    others = {"lost+found", _SUCCESSOR}
    found = [path for path in disk.iterdir() if path.name not in others and not path.name.startswith(_RETIRED)]
    return sorted(found, key=lambda path: path.name == "journal")


def _move(paths: list[Path], target: Path) -> None:
    for path in paths:
        path.rename(target / path.name)
    sync_directory(target)


def prepare_successor(config: Config, node: MemberConfig, incarnation: str, *, listen: str) -> None:
    """Atomically create the folder for a replacement member. Do nothing if it already exists for this incarnation.

    Raises Refused if the folder holds another member (MemberExists) or was created before and lost (MadeBefore), and
    OSError if the drive fails.
    """
    folder = config.path(node.directory)
    mounted = os.path.ismount(folder)
    if folder.exists() and not (mounted and not _contents(folder)):
        if incarnation_of(folder) == incarnation:
            return
        raise Refused(
            "MemberExists",
            f"{folder} already exists and holds another member's files (member id: {incarnation_of(folder) or 'none'})",
        )
    if was_made(config, node, incarnation):
        raise Refused(
            "MadeBefore",
            f"the folder for the replacement member {incarnation} was created here before and is lost, with its votes "
            f"and its log; run `trilith member replace {node.name} --new-successor` to start over with a new "
            "replacement",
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
