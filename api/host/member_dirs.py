"""Moves the stopped members of an existing cluster out of the cluster folder, for `trilith up --member-dir`.

The copy of a member takes effect only once `cluster.toml` references it. So after an interruption the member runs from
its previous folder, and the next attempt copies it again. A member that is already in one of the given folders stays
there.
"""

import shutil
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from api.client.terminal import print_message
from cluster.config import Config, MemberConfig
from cluster.disk import Disk, sync_directory, sync_file_and_drop_cache
from cluster.errors import Refused
from cluster.local.hosts import local_nodes_only
from cluster.local.sections import Document, edit_config
from metaraft.members.folders import lock_journal, move_folder_aside, read_folder_incarnation
from metaraft.storage.filesystem import disable_copy_on_write


def spread_members_over_folders(config: Config, folders: tuple[str, ...]) -> Config:
    """Move each of this host's members into the one of `folders` that has the fewest members.

    Returns the new configuration. Raises Refused (AlreadyRunning, FolderNotEmpty) if a member is running or its new
    path is taken, and OSError if copying fails.
    """
    targets = [Path(folder).resolve() for folder in folders]
    for node in local_nodes_only(config).member:
        old = config.path(node.directory)
        if old.parent not in targets and read_folder_incarnation(old):
            used = [config.path(other.directory).parent for other in config.member]
            config = _move_member_folder(config, node, min(targets, key=used.count) / node.name)
    return config


def move_members_to_separate_folders(config: Config, folders: Sequence[Path]) -> Config:
    """If two members of a server share a folder, as after a recovery, move one of them into a folder without a member.

    Raises Refused (AlreadyRunning, FolderNotEmpty) if the member is running or its new path is taken, and OSError if
    copying fails.
    """
    for node in reversed(config.member):
        members = [config.path(other.directory) for other in config.member]
        used = [one.parent for one in members]
        free = [folder for folder in folders if folder not in used]
        if free and used.count(config.path(node.directory).parent) > 1 and all(map(read_folder_incarnation, members)):
            config = _move_member_folder(config, node, free[0] / node.name, hides_old=True)
    return config


def _move_member_folder(config: Config, node: MemberConfig, new: Path, *, hides_old: bool = False) -> Config:
    def change(document: Document) -> None:
        next(section for section in document["member"] if section["name"] == node.name)["directory"] = str(new)

    old, partial = config.path(node.directory), new.with_name(f"{new.name}.moving")
    if new.exists() and read_folder_incarnation(new) != read_folder_incarnation(old):
        raise Refused("FolderNotEmpty", f"{new} exists, and is not the member {node.name} of this cluster")
    if (lock := lock_journal(old)) is None:
        raise Refused("AlreadyRunning", f"a process is using {old}; stop it first")
    with lock:
        print_message(f"moving {node.name} to {new}")
        if new.exists():
            new.rename(partial)
        shutil.rmtree(partial, ignore_errors=True)
        partial.mkdir(mode=0o700, parents=True)
        with suppress(OSError):  # if this fails, the member warns at each start
            disable_copy_on_write(partial)
        own = [path for path in old.iterdir() if path.is_file() or path.name in ("journal", "store")]
        for path in own:
            (shutil.copytree if path.is_dir() else shutil.copy2)(path, partial / path.name)
        for file in filter(Path.is_file, partial.rglob("*")):  # on FUSE, only a file's own sync reports write errors
            sync_file_and_drop_cache(file)
        Disk().sync_filesystem(partial)
        if hides_old:  # a server refuses to start if two folders contain the same member
            old = move_folder_aside(old) or old
            own = [old / path.name for path in own]
        partial.rename(new)
        sync_directory(new.parent)
        config = edit_config(config.base, change)
        for path in own:
            (shutil.rmtree if path.is_dir() else Path.unlink)(path)
        with suppress(OSError):  # keep the folder if it is a mount point, or contains other files
            old.rmdir()
    return config
