"""Carries out a confirmed recovery. All functions block, and the old cluster's processes on this host must have exited.

The folder `recovering` contains everything that the steps need: the rebuilt metadata, the key files and the plan.
Nothing else is changed before the plan is stored. From then on, each step is safe to repeat:

1. Move the old files aside.
2. Create the new cluster from the metadata, as a restore does.
3. Adopt the disks.
"""

import shutil
from pathlib import Path

import msgspec
from msgspec.structs import replace

from api.host.recovery.losses import LOSSES_FILE
from api.host.recovery.surviving_files import set_files_aside
from chunkd.adopt import AdoptedDisk, adopt
from chunkd.store.layout import read_format
from cluster import identity
from cluster.config import FILE_NAME, ChunkdConfig, Config, Identity, TcpAddress, load, parse_address, role_of
from cluster.disk import Disk, sync_directory, write_file
from cluster.errors import UNDECODABLE, Corrupt, suppress_refused
from cluster.local.create import (
    ClusterOptions,
    RestoreSource,
    initialize_cluster,
    master_key_for_new_host,
    socket_folder,
)
from cluster.local.hosts import is_this_host
from cluster.local.restored import (
    JOINING_FILE,
    MADE_FILE,
    PLAN_FILE,
    RECOVERY_FOLDER,
    RestoreRecord,
    plan_adopted_disk,
    read_restore_record,
    write_disk_section,
)
from cluster.local.sections import Document, edit_config
from cluster.local.setup import HostConfigBackup, decode_host_config_backup
from cluster.master_key import supplying
from cluster.ports import format_listen_address, parse_listen_address
from metaraft.backup.backup_file import read_packed_host_settings

METADATA_FILE = "metadata"

_DEFAULT_IDENTITY = Identity()


class RecoveryPlan(msgspec.Struct, frozen=True):
    """The confirmed plan of a recovery.

    `members` lists the folders of the old members, and `aside` is the folder that receives the other old files.
    `advice` has the operator's next steps. `is_whole` is true if the cluster has all its disks and can read all
    objects. `has_all_objects` is true if nothing but disks is missing.
    """

    facts: RestoreRecord
    shape: ClusterOptions
    disks: tuple[str, ...]
    unused_disks: tuple[str, ...]
    members: tuple[str, ...]
    aside: str
    advice: tuple[str, ...]
    is_whole: bool
    is_set_aside: bool = False
    has_all_objects: bool = False


def read_stored_plan(folder: Path, name: str = PLAN_FILE) -> RecoveryPlan | None:
    """Return the stored plan of an interrupted recovery, or None.

    With `name=MADE_FILE`, return the plan of a recovery that is complete except for starting the cluster. Raises
    Corrupt (BadState) if the file cannot be decoded.
    """
    file = folder / RECOVERY_FOLDER / name
    try:
        return msgspec.json.decode(file.read_bytes(), type=RecoveryPlan)
    except FileNotFoundError:
        return None
    except UNDECODABLE as error:
        raise Corrupt("BadState", f"{file} cannot be read: {error}; delete it, and run this again") from error


def store_plan_and_keys(folder: Path, plan: RecoveryPlan, cluster_key: Path | None, credentials: Path | None) -> None:
    """Store the key files and the plan beside the rebuilt metadata, so that an interrupted recovery can continue."""
    work = folder / RECOVERY_FOLDER
    with supplying(master_key_for_new_host(plan.shape, cluster_key or credentials)):
        if cluster_key is not None:
            identity.import_cluster_key(cluster_key, work / _DEFAULT_IDENTITY.cluster_key)
        if credentials is not None:
            identity.import_credentials(credentials, work / _DEFAULT_IDENTITY.credentials)
    Disk().sync_filesystem(work)
    _write_plan(folder, plan)


def run_recovery_steps(folder: Path, plan: RecoveryPlan) -> Config:
    """Run the remaining steps of a recovery, and return the new configuration.

    The errors of `initialize_cluster` and `adopt_disk` propagate.
    """
    work = folder / RECOVERY_FOLDER
    if not plan.is_set_aside:
        (folder / JOINING_FILE).unlink(missing_ok=True)
        set_files_aside(folder, Path(plan.aside), map(Path, plan.members))
        _write_plan(folder, replace(plan, is_set_aside=True))
    setup = decode_host_config_backup(read_packed_host_settings(work / METADATA_FILE))
    if not (folder / FILE_NAME).exists():
        # The CA of an interrupted recovery attempt was created for another cluster id.
        shutil.rmtree(folder / _DEFAULT_IDENTITY.tls, ignore_errors=True)
        key, root = (
            work / name if (work / name).exists() else None
            for name in (_DEFAULT_IDENTITY.cluster_key, _DEFAULT_IDENTITY.credentials)
        )
        source = RestoreSource(work / METADATA_FILE, plan.facts, key, root, setup, is_recovery=True)
        initialize_cluster(folder, plan.shape, source)
    if setup is not None:
        _restore_tls_settings(folder, setup)
    for disk in plan.disks:
        # Skip a disk that has failed in the meantime; the cluster status shows it as missing.
        with suppress_refused("NoDisk"):
            adopt_disk(load(folder / FILE_NAME), Path(disk))
    if (work / LOSSES_FILE).exists():
        Path(plan.aside).mkdir(mode=0o700, exist_ok=True)
        (work / LOSSES_FILE).rename(Path(plan.aside, LOSSES_FILE))
        sync_directory(Path(plan.aside))
    (work / PLAN_FILE).rename(work / MADE_FILE)
    sync_directory(work)
    clear_work_folder(folder, keep=MADE_FILE)
    return load(folder / FILE_NAME)


def clear_work_folder(folder: Path, keep: str = "") -> None:
    """Delete everything in the recovery's work folder, except for the file named `keep`."""
    for path in (folder / RECOVERY_FOLDER).iterdir():
        if path.name != keep:
            (shutil.rmtree if path.is_dir() else Path.unlink)(path)


def adopt_disk(config: Config, folder: Path, name: str | None = None) -> tuple[ChunkdConfig, AdoptedDisk]:
    """Add an old disk to a stopped, restored cluster, and write its daemon's section to cluster.toml. Safe to repeat.

    The errors of `plan_adopted_disk` and `adopt` propagate.
    """
    base = Path(config.base)
    disk = read_restore_record(base).disk_or_default(read_format(folder).disk_id, config)
    node = plan_adopted_disk(config, disk, folder, name, socket_folder(base, config.cluster_id))
    if isinstance(parse_address(node.listen, config.base), TcpAddress):
        identity.make_node_certificate(config.path(config.identity.tls), node.name, role_of(node))
    done = adopt(folder, config.cluster_id)
    write_disk_section(config.base, node)
    return node, done


def _write_plan(folder: Path, plan: RecoveryPlan) -> None:
    write_file(folder / RECOVERY_FOLDER / PLAN_FILE, msgspec.json.encode(plan), 0o600)


def _restore_tls_settings(folder: Path, setup: HostConfigBackup) -> None:
    """Enable HTTPS again with the old certificate, if the old API processes had `tls_cert` and its files still
    exist."""
    old = next((one for one in setup.config.api if one.name in setup.nodes and one.tls_cert), None)
    if old is None or not all((folder / name).exists() for name in (old.tls_cert, old.tls_key)):
        return

    def change(document: Document) -> None:
        for section in document["api"]:
            section.update(tls_cert=old.tls_cert, tls_key=old.tls_key)
            for key in ("object_listen", "operator_listen"):
                if is_this_host(host := parse_listen_address(getattr(old, key))[0]):
                    section[key] = format_listen_address(host, parse_listen_address(section[key])[1])

    edit_config(str(folder), change)
