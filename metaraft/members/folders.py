"""Locks and renames a member's folder for the operator's commands, and creates the folder of a replacement member.

Nothing is deleted. A replacement's folder is created completely or not at all, and only once per incarnation (the id of
a member's data). All functions block.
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
from metaraft.members.replacement_state import record_folder_created, was_folder_created
from metaraft.storage.member_folder import create_member_files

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


def read_folder_incarnation(folder: Path) -> str:
    """Return the incarnation (the id of the member's data) in a member's folder, or the empty string if it has none."""
    try:
        return read_incarnation(Disk(), folder / "journal")
    except FileNotFoundError, NotADirectoryError:
        return ""


def move_folder_aside(folder: Path) -> Path | None:
    """Rename a member's folder to a name that includes its incarnation, and return the new path.

    Return None if the folder does not exist or is an empty mount point. A mount point cannot be renamed, so its
    contents are moved into a new folder on the same disk.
    """
    if not folder.exists():
        return None
    mounted = os.path.ismount(folder)
    if mounted and not _list_member_files(folder):
        return None
    old = read_folder_incarnation(folder) or "empty"
    first = folder / f"{_RETIRED}{old[:12]}" if mounted else folder.with_name(f"{folder.name}.{_RETIRED}{old[:12]}")
    aside, number = first, 1
    while aside.exists():
        number += 1
        aside = first.with_name(f"{first.name}-{number}")
    if mounted:
        aside.mkdir(mode=0o700)
        _move_files(_list_member_files(folder), aside)
    else:
        folder.rename(aside)
    sync_directory(aside.parent)
    return aside


def _list_member_files(disk: Path) -> list[Path]:
    """List the member's files in a mount point. The journal comes last, because it stores the incarnation."""
    others = {"lost+found", _SUCCESSOR}
    found = [path for path in disk.iterdir() if path.name not in others and not path.name.startswith(_RETIRED)]
    return sorted(found, key=lambda path: path.name == "journal")


def _move_files(paths: list[Path], target: Path) -> None:
    for path in paths:
        path.rename(target / path.name)
    sync_directory(target)


def create_successor_folder(config: Config, node: MemberConfig, incarnation: str, *, listen: str) -> None:
    """Atomically create the folder for a replacement member. Do nothing if it already exists for this incarnation.

    Raises Refused if the folder holds another member (MemberExists) or was created before and lost (MadeBefore), and
    OSError if the drive fails.
    """
    folder = config.path(node.directory)
    mounted = os.path.ismount(folder)
    if folder.exists() and not (mounted and not _list_member_files(folder)):
        if read_folder_incarnation(folder) == incarnation:
            return
        raise Refused(
            "MemberExists",
            f"{folder} already exists and holds another member's files (member id: "
            f"{read_folder_incarnation(folder) or 'none'})",
        )
    if was_folder_created(config, node, incarnation):
        raise Refused(
            "MadeBefore",
            f"the folder for the replacement member {incarnation} was created here before and is lost, with its votes "
            f"and its log; run `trilith member replace {node.name} --new-successor` to start over with a new "
            "replacement",
        )
    new = folder / _SUCCESSOR if mounted else folder.with_name(f"{folder.name}.successor")
    shutil.rmtree(new, ignore_errors=True)
    create_member_files(
        config, msgspec.structs.replace(node, directory=str(new)), incarnation=incarnation, listen=listen
    )
    record_folder_created(config, node, incarnation)
    if mounted:
        _move_files(_list_member_files(new), folder)
        new.rmdir()
    else:
        new.rename(folder)
    sync_directory(folder.parent)
