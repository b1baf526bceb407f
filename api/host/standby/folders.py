"""Makes the folders of `trilith server --standby TOKEN` a standby, before the server opens them. All functions block.

A standby is a new server with one member and no buckets. If the folders belong to a replaced primary or to an earlier
standby, the new server takes over their disks:

1. The primary confirms the token, and the changes that only the folders have are listed. Nothing has changed yet.
2. Each folder's disk moves to `REUSED_FOLDER`, and its other files of the cluster to `SET_ASIDE`.
3. The server is created, and its empty disks are replaced by the old ones.

A start that finds `REUSED_FOLDER` continues an interrupted step 2 or 3.
"""

import os
import secrets
import shutil
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from copy import replace
from pathlib import Path

import trio

from api.client.terminal import print_message
from api.host.first_start import options_for_plan
from api.host.folders.folder_set import FolderSet, require_write_permission
from api.host.folders.unmounted import refuse_unmounted_drives
from api.host.spec import HostSpec
from api.host.standby.unreplicated import report_unreplicated_changes
from api.operator.standby.link import PrimaryLink
from api.operator.standby.protocol import Hello, PrimaryIdentity
from api.operator.standby.replica import ReplicaFiles
from api.steward.host_sync.envelope import Recipient
from chunkd.store.layout import Layout, read_format, write_format
from cluster.config import FILE_NAME, Config, MirrorConfig, load
from cluster.disk import Disk, sync_directory
from cluster.errors import Refused, TrilithError
from cluster.host_files import COPY_FILE, LAYOUT_FILE, TOP_LEVEL_FILES
from cluster.identity import Credentials
from cluster.local.api_processes import record_automatic_api_count
from cluster.local.create import DRAFT_NAME, initialize_cluster
from cluster.local.restored import SET_ASIDE_PREFIX
from cluster.local.sections import Document, edit_config
from cluster.local.server_drives import measure_new_drive
from cluster.local.server_layout import (
    decode_layout,
    read_recorded_choices,
    record_first_layout,
    settings_for_redundancy,
)
from cluster.local.standby import (
    REUSED_FOLDER,
    SET_ASIDE,
    TOKEN_VARIABLE,
    StandbyRecord,
    read_standby_record,
    write_standby_record,
)
from cluster.local.supervisor import RUN_NAME, acquire_supervisor_lock
from cluster.local.takeover import refuse_minio_data
from cluster.master_key import MINIO_VARIABLE, supplied_master_key
from cluster.mirror_folders import MIRRORS
from cluster.planner.model import Choices, Drive
from cluster.planner.plan import plan_first_start
from metaraft.recovery.sources import find_metadata_sources
from metaraft.rows.lmdb import DATA_FILE


def prepare_standby_folders(
    spec: HostSpec, token: str, key: Credentials | None, choices: Choices, *, discard_newer: bool
) -> Callable[[FolderSet], None] | None:
    """Prepare the folders for a token that they do not have yet. Return any step that needs the opened folders.

    Raises Refused if the token is not valid, if the folders have an unrelated cluster (ClusterExists), or if they have
    changes that the primary lacks (NewerState). Raises Unavailable if the primary does not respond.
    """
    folders, first = spec.folders, spec.folder
    print_message("contacting the primary")
    try:
        primary = trio.run(_identify_primary, token)
    except TrilithError as error:
        if any((one / FILE_NAME).exists() for one in folders):
            error.message += f". To start what the folders contain, leave out --standby and {TOKEN_VARIABLE}"
        raise
    if primary.has_master_key and supplied_master_key() is None:
        raise Refused(
            "NoMasterKey",
            f"a master key protects the primary's drives, and a standby stores the same keys; set {MINIO_VARIABLE} "
            "here too. The standby may have a key of its own",
        )
    record = StandbyRecord(token, secrets.token_urlsafe(32), primary.cluster_id)
    for one in folders:
        require_write_permission(one)
    with ExitStack() as locks:
        for one in (one for one in folders if (one / RUN_NAME).exists()):
            locks.callback(os.close, acquire_supervisor_lock(one / RUN_NAME))
        if not any((one / REUSED_FOLDER).exists() for one in folders):
            if not discard_newer and _is_intact_standby_of(folders, primary):
                return lambda opened: _replace_credential(opened, record)
            _require_disposable(folders, token, primary, choices, discard_newer=discard_newer)
        for one in folders:
            _make_folder(one / REUSED_FOLDER)
        if not (first / REUSED_FOLDER / "emptied").exists():
            for one in folders:
                _set_aside(one)
            _make_folder(first / REUSED_FOLDER / "emptied")
        write_standby_record(first, record)
        _reuse_disks(_create_server(spec, key, choices), folders)
    return None


async def _identify_primary(token: str) -> PrimaryIdentity:
    async with PrimaryLink(token) as link:
        return await link.call(Hello(), PrimaryIdentity, with_token=True)


def _is_intact_standby_of(folders: Sequence[Path], primary: PrimaryIdentity) -> bool:
    return any(
        (record := read_standby_record(one))
        and (record.stage, record.primary) == ("following", primary.cluster_id)
        and any(one.glob("meta-*/standby/current"))
        and len(load(one / FILE_NAME).chunkd) <= len(folders)
        for one in folders
    )


def _replace_credential(folders: FolderSet, record: StandbyRecord) -> None:
    files = ReplicaFiles(load(folders.base / FILE_NAME))
    files.write_progress(replace(files.read_progress(), is_enrolled=False).encode())
    write_standby_record(folders.base, record)


def _find_disks(folder: Path) -> dict[Path, str]:
    """Return the disks in a folder, with the ids of their clusters."""
    found = {}
    for one in (folder, *sorted(folder.glob("[!.]*/"))):
        with suppress(Refused, OSError):
            found[one] = read_format(one).cluster_id
    return found


def _require_disposable(
    folders: Sequence[Path], token: str, primary: PrimaryIdentity, choices: Choices, *, discard_newer: bool
) -> None:
    """Check that a standby may replace what the folders contain, and print the changes that this discards."""
    sources = [one for folder in folders for one in find_metadata_sources(folder) if one.cluster_id]
    owners = {one for folder in folders for one in _find_disks(folder).values()} | {one.cluster_id for one in sources}
    owners |= {load(one / FILE_NAME).cluster_id for one in folders if (one / FILE_NAME).exists()}
    if not owners:
        refuse_minio_data(folders)
        refuse_unmounted_drives(folders, choices.metadata_drive)
        return
    records, before = [*filter(None, map(read_standby_record, folders))], primary.predecessor
    if len(owners) == 1 and records and all(one.is_standby for one in records):
        loss = "these folders have a standby of another cluster" * (records[0].primary != primary.cluster_id)
    elif before is None or owners != {before.cluster_id}:
        raise Refused(
            "ClusterExists",
            "these folders have a cluster that the token's primary has not replaced; give the standby empty folders",
        )
    else:
        loss = report_unreplicated_changes(folders, sources, before, token)
    if loss and not discard_newer:
        print_message(loss)
        raise Refused(
            "NewerState",
            "the primary may lack data of this site, so nothing was changed. To keep it, start without --standby and "
            "run `trilith backup add FOLDER`. To discard it, add --discard-newer",
        )
    if loss:
        print_message(f"{loss}\nthat data is discarded")


def _make_folder(folder: Path) -> None:
    if not folder.exists():
        _make_folder(folder.parent)
        folder.mkdir(0o700)
        sync_directory(folder.parent)


def _move(source: Path, target: Path) -> None:
    _make_folder(target.parent)
    shutil.rmtree(target, ignore_errors=True)
    source.replace(target)
    sync_directory(target.parent)
    sync_directory(source.parent)


def _set_aside(folder: Path) -> None:
    names = (*TOP_LEVEL_FILES, COPY_FILE, DRAFT_NAME, "tls", "meta-[0-9]*", f"{SET_ASIDE_PREFIX}-*")
    for one in sorted(one for name in names for one in folder.glob(name)):
        _move(one, folder / SET_ASIDE / one.name)
    reused = folder / REUSED_FOLDER / "disk"
    for disk in _find_disks(folder):
        if disk != folder:
            _move(disk, folder / SET_ASIDE / disk.name if reused.exists() else reused)
            continue
        for one in sorted(folder.glob("[!.]*"), key=lambda one: one.name.startswith("format")):
            if one.name not in ("lost+found", RUN_NAME):
                _move(one, reused / one.name)


def _measure_drive(folder: Path, folders: Sequence[Path]) -> Drive:
    """Measure the drive of one of the folders. Its reused chunks do not count as the files of other programs."""
    drive = measure_new_drive(folder)
    if not (folder / REUSED_FOLDER / "disk").exists():
        return drive
    files = (file for one in folders if (file := one / SET_ASIDE / LAYOUT_FILE).exists())
    sizes = (size for file in files for size in decode_layout(file.read_bytes()).sizes.values())
    return replace(drive, other_bytes=min((other for total, other in sizes if total == drive.total_bytes), default=0))


def _create_server(spec: HostSpec, key: Credentials | None, choices: Choices) -> Config:
    """Create the server with the planned layout, but with one member. A promoted server adds the other members."""
    drives = [_measure_drive(one, spec.folders) for one in spec.folders]
    plan = plan_first_start(drives, choices)
    if not (spec.folder / FILE_NAME).exists():
        stored = replace(
            spec, listen=None, admin_listen=None, admin_port=spec.admin_port or None, insecure_listen=False
        )
        shape = options_for_plan(stored.shape(), plan)
        shape = replace(shape, members=1, member_dir=shape.member_dir[:1], apis=1, root_key=key)
        fields = {"limits": plan.after.limits, "mirror": MirrorConfig(enabled=False)}
        initialize_cluster(
            spec.folder, shape, None, forks=False, **fields, **settings_for_redundancy(plan.after.default)
        )
    config = load(spec.folder / FILE_NAME)
    if read_recorded_choices(config) is None:
        record_first_layout(config, plan)
    if len(drives) > 1:
        record_automatic_api_count(config, 1)
    _make_folder(replica := ReplicaFiles(config).folder)
    Recipient(replica, config)  # creates the key now, so that each copy of the folders has it with the credential
    return config


def _reuse_disks(config: Config, folders: Sequence[Path]) -> None:
    for node, folder in zip(config.chunkd, folders, strict=True):
        if (old := folder / REUSED_FOLDER / "disk").exists():
            shutil.rmtree(old / MIRRORS, ignore_errors=True)
            write_format(Disk(), Layout(old), config.cluster_id, read_format(old).disk_id)
            _move(old, config.path(node.directory))

    def record_disk_ids(document: Document) -> None:
        for section in document["chunkd"]:
            section["disk_id"] = read_format(config.path(section["directory"])).disk_id

    edit_config(config.base, record_disk_ids)
    previous = ReplicaFiles(config).previous
    for pattern in ("meta-*/standby/current", "meta-*/store"):
        for database in (one for folder in folders for one in (folder / SET_ASIDE).glob(f"{pattern}/{DATA_FILE}")):
            if not previous.exists():
                _make_folder(previous)
                (previous / DATA_FILE).symlink_to(database)
    for folder in reversed(folders):  # the first folder marks step 2 as finished
        _move(folder / REUSED_FOLDER, folder / SET_ASIDE / REUSED_FOLDER)
        shutil.rmtree(folder / SET_ASIDE / REUSED_FOLDER)
        with suppress(OSError):
            (folder / SET_ASIDE).rmdir()
    if previous.exists():
        print_message(f"the old metadata and keys are in {SET_ASIDE} in each folder; delete them once the status is ok")
