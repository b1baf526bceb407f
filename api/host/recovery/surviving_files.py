"""Finds the surviving files of a cluster on this host, and moves them aside. All functions block."""

import os
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path

from msgspec.structs import replace

from chunkd.store.layout import FolderFormat, read_format
from cluster.config import FILE_NAME, Config, load
from cluster.disk import lock_folder, sync_directory
from cluster.errors import Refused
from cluster.host_files import COPY_FILE, HOST_FILES, TOP_LEVEL_FILES
from cluster.local.endpoints import ENDPOINTS_FILE
from cluster.local.hosts import has_server_folder_moved, refuse_copied_folder
from cluster.local.restored import SET_ASIDE_PREFIX
from cluster.local.setup import HostConfigBackup, decode_host_config_backup, encode_host_config_backup
from cluster.local.supervisor import END_SUFFIX, RUN_NAME, STOP_SUFFIX
from cluster.twin_files import find_disks_in_subfolders
from cluster.work_folder import has_running_supervisor, work_folder_if_running
from metaraft.journal.segments import SUFFIX
from metaraft.members.folders import lock_journal, move_folder_aside
from metaraft.mirror.reader import find_mirrors
from metaraft.recovery.sources import MetadataSource, examine_source
from metaraft.rows.lmdb import DATA_FILE

_SET_ASIDE_PATTERNS = (
    # Leftover requests to stop the old cluster's nodes would also stop new nodes with the same names.
    *(f"{RUN_NAME}/*{STOP_SUFFIX}*", f"{RUN_NAME}/*{END_SUFFIX}"),
    *("tls", "*.replacing", COPY_FILE, *(one.name for one in HOST_FILES if one.is_set_aside)),
)


@dataclass
class SurvivingFiles:
    """The surviving files of a cluster on this host.

    `config` is the configuration in `folder`, if it can be read. `unreadable` has the reason for each configured disk
    that is missing from `disks`.
    """

    folder: Path
    config: Config | None
    disks: dict[Path, FolderFormat] = field(default_factory=dict)
    sources: list[MetadataSource] = field(default_factory=list)
    unreadable: list[str] = field(default_factory=list)

    @property
    def members(self) -> list[Path]:
        """The folders of the old members, except those that an earlier recovery or replacement has retired."""
        return [one.path for one in self.sources if one.kind == "member" and "retired-" not in one.path.name]

    def saved_host_configs(self, cluster_id: str) -> Iterator[tuple[bytes, HostConfigBackup]]:
        """Yield the saved configurations of a cluster's hosts, both packed and unpacked, the newest first."""
        newest_first = sorted(self.sources, key=lambda one: (not one.is_fork, one.end), reverse=True)
        packed = [
            *([encode_host_config_backup(self.config)] if self.config else []),
            *(one.read_packed_setup() for one in newest_first),
        ]
        found = [(one, setup) for one in packed if (setup := decode_host_config_backup(one))]
        # Sort configurations with an unfinished takeover of MinIO's data last: a drive that missed the end of the
        # takeover must not cause a second import.
        yield from sorted(
            found,
            key=lambda pair: (pair[1].config.cluster_id != cluster_id, pair[1].config.is_minio_takeover_unfinished),
        )


def find_disks(folder: Path, given: Iterable[Path]) -> SurvivingFiles:
    """Find the given disks and the disks of a cluster folder, and read their formats.

    Raises Refused (NoDisk, BadFormat, SameDisk, CopiedFolder) if a given folder is not a valid disk, or if a disk or
    the cluster folder is a copy.
    """
    found = SurvivingFiles(folder, None, {disk.resolve(): read_format(disk) for disk in given})
    with suppress(Refused):
        found.config = _config_with_relative_paths(load(folder / FILE_NAME))
    if (config := found.config) is None:
        others = find_disks_in_subfolders(folder)
    else:
        refuse_copied_folder(config)
        others = [config.path(node.directory) for node in config.chunkd]
    for disk in others:
        try:
            if (format_ := read_format(disk)).disk_id not in {one.disk_id for one in found.disks.values()}:
                found.disks[disk] = format_
        except (Refused, OSError) as error:
            found.unreadable.append(str(error))
    first: dict[str, Path] = {}
    for disk, format_ in found.disks.items():
        if first.setdefault(format_.disk_id, disk) != disk:
            raise Refused("SameDisk", f"{disk} and {first[format_.disk_id]} are copies of one disk; give one of them")
    return found


def _config_with_relative_paths(config: Config) -> Config:
    """If a server's folder was moved or copied, return its configuration with the node paths made relative to the
    folder.

    The old paths lead to the original folder, which a recovery must not touch.
    """
    if not has_server_folder_moved(config):
        return config
    members = tuple(replace(node, directory=node.name) for node in config.member)
    return replace(config, member=members, chunkd=tuple(replace(node, directory=node.name) for node in config.chunkd))


def find_sources(
    found: SurvivingFiles, member_dirs: Sequence[Path] = (), backups: Iterable[Path] = ()
) -> list[MetadataSource]:
    """Find and examine all copies of the metadata: members, mirrors, and the given `backups`.

    Members are searched for in the cluster folder, on its disks and in `member_dirs`.
    """
    config = found.config
    configured = [] if config is None else [config.path(node.directory) for node in config.member]
    members, mirrors = [*configured, *member_dirs], []
    for parent in (found.folder, *found.disks, *member_dirs, *(one.parent for one in configured)):
        members += [*sorted(parent.glob("meta-*")), *sorted(parent.glob("retired-*"))]
    for disk in found.disks:
        try:
            mirrors += find_mirrors(disk)
        except OSError as error:
            found.unreadable.append(str(error))
    sources = [
        MetadataSource("member", one) for one in dict.fromkeys(map(Path.resolve, members)) if _is_member_folder(one)
    ]
    sources += [MetadataSource("mirror", one.folder, one) for one in mirrors]
    return [*map(examine_source, [*sources, *(MetadataSource("backup", file) for file in backups)])]


def _is_member_folder(folder: Path) -> bool:
    return any(folder.glob(f"journal/*{SUFFIX}")) or os.path.exists(folder / "store" / DATA_FILE)


def next_aside_folder(folder: Path) -> Path:
    """Return an unused path for the folder to which the old files are moved."""
    return next(path for number in count(1) if not (path := folder / f"{SET_ASIDE_PREFIX}-{number}").exists())


def require_folders_unused(members: Iterable[Path], disks: Iterable[Path]) -> None:
    """Check that no process is using these member or disk folders. Raises Refused (DiskInUse) otherwise."""
    for member in members:
        with suppress(OSError):  # skip a member on a failed drive
            if (lock := lock_journal(member)) is None:
                raise Refused("DiskInUse", f"a member is running in {member}; stop its cluster with `trilith down`")
            lock.close()
    for disk in disks:
        os.close(
            lock_folder(
                disk, busy=Refused("DiskInUse", f"a chunk daemon is using {disk}; stop its cluster with `trilith down`")
            )
        )


def set_files_aside(folder: Path, aside: Path, members: Iterable[Path]) -> None:
    """Move the old cluster's files from `folder` to `aside`, so that a new cluster can be created there. Safe to
    repeat.

    Nothing is deleted. The folders of members are renamed on their own drives.
    """
    for member in {*members, *(one for one in folder.glob("meta-*") if one.is_dir() and not one.suffix)}:
        if os.access(member.parent, os.W_OK):
            move_folder_aside(member)
    move_paths_aside(folder, aside, [path for pattern in _SET_ASIDE_PATTERNS for path in folder.glob(pattern)])


def move_paths_aside(folder: Path, aside: Path, paths: Iterable[Path]) -> None:
    """Durably move files from `folder` into the folder `aside`, in the given order."""
    for path in paths:
        aside.mkdir(mode=0o700, exist_ok=True)
        path.rename(aside / path.name)
        sync_directory(aside)
    sync_directory(folder)


def find_old_config_files(folder: Path, cluster_id: str) -> list[Path]:
    """Return the configuration and key files in a server folder of this cluster that has lost its disk, or an empty
    list.

    `cluster.toml` comes last, so that it identifies the folder until all other files have been moved aside.
    """
    with suppress(Refused):
        config = load(folder / FILE_NAME)
        is_emptied = not any(folder.glob("chunk-*/*")) and not has_running_supervisor(work_folder_if_running(folder))
        if config.cluster_id == cluster_id and config.is_server and is_emptied:
            patterns = (*(f"{name}*" for name in TOP_LEVEL_FILES), COPY_FILE, ENDPOINTS_FILE, RUN_NAME, "tls", "audit")
            found = sorted({path for pattern in (*patterns, "chunk-*") for path in folder.glob(pattern)})
            return sorted(found, key=lambda path: path.name == FILE_NAME)
    return []
