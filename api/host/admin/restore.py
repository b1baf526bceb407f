"""Creates a cluster from a backup (docs/protect/backup.md).

For a full backup, the restore verifies the backup, creates and starts the cluster, and stores the content. Repeating it
continues after a kill. A backup file has only the metadata, so the old disks are adopted afterwards.
"""

import os
import shlex
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from api.client.terminal import progress_meter
from api.core.data.coding.bucket_schemes import parse_storage_scheme
from api.host.admin.reshape import convert_restored_buckets
from api.host.background import start_supervisor_detached, stop_cluster, wait_until
from api.host.backup.destination import Destination, RunManifest
from api.host.backup.fill import RestoredChunks, restore_lost_chunks
from api.host.backup.locks import Lock
from api.host.backup.metadata_rows import bucket_erasure_codings, bucket_usages, open_backup_rows
from api.host.backup.opening import (
    canonical_destination,
    open_destination,
    remove_abandoned_scratch_folders,
    scratch_folder,
)
from api.host.backup.passwords import (
    BackupSecrets,
    has_keys_of_run,
    keep_password_after_restore,
    key_file_for_backup_file,
    locked_backup_error,
)
from api.host.backup.verify import verify_run_content
from api.host.backup.verify_metadata import (
    BackupContents,
    fetch_and_verify_metadata,
    format_run_time,
    print_damage,
    print_lost_access_keys,
    report_lost_objects,
    require_decryptable_named_keys,
    verify_backup,
)
from api.host.first_start import options_for_plan
from api.host.folders.unmounted import refuse_unmounted_drives
from api.host.foreground import READY_TIMEOUT_S
from api.host.recovery.steps import adopt_disk
from api.host.session import run_with_admin
from api.host.spec import HostSpec
from api.operator.admin.action import ActionObserver
from api.operator.admin.check.consistency import Report, check_consistency
from chunkd.adopt import AdoptedDisk, describe_disk
from cluster.config import FILE_NAME, ChunkdConfig, Config, Identity, load
from cluster.disk import free_bytes
from cluster.errors import Corrupt, Refused, Unavailable, suppress_refused
from cluster.host_files import CHOICES_FILE, COPY_FILE
from cluster.identity import read_cluster_keys, write_cluster_keys
from cluster.limits import Limits
from cluster.local.api_processes import record_automatic_api_count
from cluster.local.create import ClusterOptions, RestoreSource, initialize_cluster, require_utf8_path
from cluster.local.endpoints import ENDPOINTS_FILE
from cluster.local.owner import act_as_cluster_owner
from cluster.local.restored import (
    RestoreRecord,
    SnapshotInfo,
    read_restore_record,
    record_restore_source,
    restored_backup_run,
    unfinished_restore_source,
)
from cluster.local.server_drives import measure_new_drive
from cluster.local.server_layout import (
    decode_choices,
    default_redundancy,
    inferred_choices,
    record_first_layout,
    settings_for_redundancy,
)
from cluster.local.services import refuse_folder_outside_sandbox
from cluster.local.setup import decode_host_config_backup
from cluster.local.sudo import require_owner_can_access
from cluster.local.supervisor import (
    RUN_NAME,
    hold_supervisor_lock,
    load_supervisor_config,
    remove_new_folders_on_failure,
)
from cluster.local.takeover import enclosing_minio_folder
from cluster.log import log_only_errors
from cluster.planner.model import Plan, Server
from cluster.planner.plan import SMALL_RESERVE, plan_restore
from cluster.text import human_bytes
from cluster.work_folder import has_running_supervisor, work_folder_if_running
from metaraft.backup.backup_file import read_packed_host_settings, read_wrapped_cluster_keys

_KEYS_LOST = "so its keys and encrypted objects would be lost (--lose-encrypted accepts that)"


class RestoredContent(NamedTuple):
    """The result of restoring the object data of a full backup, with the report of the check that followed.

    `is_complete` is true if every object has its content. `default` describes the scheme to which a server's
    buckets are converted because its drives differ from the old ones. It is empty if no bucket is converted.
    """

    run: str
    filled: RestoredChunks
    check: Report
    is_complete: bool
    default: str


@dataclass(frozen=True)
class FullRestore:
    """One restore of the full backup at `source` into a new cluster in `folder`, with its options.

    `fits_disks` is set if the user has not chosen the disks. The restore then creates as many disks as the backup's
    widest erasure coding needs.
    """

    source: str
    folder: Path
    shape: ClusterOptions
    secrets: BackupSecrets
    credentials_file: Path | None
    run_name: str | None
    read: bool
    lose_chunks: bool
    lose_encrypted: bool
    hosts_first: bool
    fits_disks: bool
    observer: ActionObserver

    @contextmanager
    def running_cluster(self) -> Iterator[Config]:
        """Create the cluster, unless an interrupted restore already did, and start it. Call `restore_content` inside
        this context.

        The cluster of a `trilith server` runs on free ports, and is stopped when the context exits. Raises Refused
        (ClusterExists) if the folder contains another cluster, and Corrupt (BackupDamaged) if object data is missing
        from the backup.
        """
        log_only_errors()
        folder, where = self.folder, shlex.quote(str(self.folder))
        # An earlier attempt may have left temporary files in a parent, if the folder did not exist yet.
        for parent in folder.parents:
            remove_abandoned_scratch_folders(parent)
        if not (folder / FILE_NAME).exists():
            try:
                self._create_cluster()
            except KeyboardInterrupt:
                self.observer.notice("The restore is not finished. Run the same command again to continue")
                raise
        run = restored_backup_run(folder)
        if not unfinished_restore_source(folder):
            advice = (
                f"`trilith backup check {where} --repair --from {self._source_argument}` brings back its lost chunks"
            )
            raise Refused(
                "ClusterExists", f"{folder} has {'a finished restore' if run else 'a cluster'} already; {advice}"
            )
        if self.run_name not in (None, run):
            raise Refused("ClusterExists", f"{folder} has an unfinished restore of the backup run {run}")
        # If the operator has started `trilith server` meanwhile, that server keeps running.
        stops = self.shape.is_server and not (
            has_running_supervisor(work_folder_if_running(folder)) and (folder / COPY_FILE).exists()
        )
        try:
            port = 0 if self.shape.is_server else None
            _ensure_cluster_started(HostSpec(folders=(folder,), port=port, admin_port=port))
            yield load_supervisor_config(folder)
        finally:
            if stops and (ended := stop_cluster(folder)):
                self.observer.notice(ended)
            if unfinished_restore_source(work_folder_if_running(folder)):
                goal = f"--server {self._server_folder_arguments}" if self.shape.is_server else where
                command = f"trilith backup restore {self._source_argument} {goal}"
                self.observer.notice(f"The restore is not finished. To continue it, run: {command}")
            elif stops:
                self.observer.notice(
                    "Start the server with its usual options and variables: trilith server "
                    f"{self._server_folder_arguments}"
                )
                paused = "Backups, replication, expiry and the freeing of space"
                self.observer.notice(f"{paused} are paused until you run: trilith resume --dir {where}")

    @property
    def _server_folder_arguments(self) -> str:
        config = load(self.folder / FILE_NAME)
        folders = (enclosing_minio_folder(config.path(node.directory).parent) for node in config.chunkd)
        return shlex.join(map(str, dict.fromkeys(folders)))

    @property
    def _source_argument(self) -> str:
        return shlex.quote(canonical_destination(self.source))

    def _create_cluster(self) -> None:
        with (
            progress_meter() as progress,
            open_destination(
                self.source, _nearest_existing_folder(self.folder), None, self.secrets, progress
            ) as destination,
        ):
            run = destination.choose_backup_run(self.run_name)
            if not (destination.has_key_of(run) or self.lose_encrypted) and has_keys_of_run(destination, run):
                raise locked_backup_error(destination.name, self.secrets, _KEYS_LOST)
            self._require_free_space(run)
            with Lock(destination.store, exclusive=False).held(if_writable=True):
                file, key_file, found = fetch_and_verify_metadata(destination, run)
                require_decryptable_named_keys(found, self.secrets.key_file, may_lose=self.lose_encrypted)
                self._verify_backup_content(destination, run, file)
            progress.start("creating the cluster", None)
            with remove_new_folders_on_failure(self.folder), hold_supervisor_lock(self.folder / RUN_NAME):
                own_file = self.folder / Identity().cluster_key
                if key_file is not None and own_file.exists() and read_cluster_keys(own_file) == destination.own_keys:
                    # Adds the older cluster keys that this backup run needs.
                    write_cluster_keys(own_file, read_cluster_keys(key_file))
                facts = RestoreRecord(msgspec.convert(found.snapshot, SnapshotInfo, from_attributes=True), (), run.name)
                setup = decode_host_config_backup(read_packed_host_settings(file))
                plan = self._plan_layout(
                    origin := RestoreSource(file, facts, key_file, self.credentials_file, setup), run
                )
                record_restore_source(self.folder, destination.name)
                self._initialize_cluster(origin, plan)
                if keep_password_after_restore(load(self.folder / FILE_NAME), destination.password):
                    self.observer.notice("the password that you gave is the backup password of the restored cluster")
        print_lost_access_keys([key for key in found.access_keys if not key.opens])
        self.observer.notice(f"restoring run {run.name} of cluster {run.metadata.cluster_id}, {format_run_time(run)}")

    def _options_with_enough_disks(self, origin: RestoreSource) -> ClusterOptions:
        if not self.fits_disks:
            return self.shape
        with open_backup_rows(origin.snapshot) as rows:
            codings = [*bucket_erasure_codings(rows)]
        if origin.setup is not None and "+" in origin.setup.config.coded:
            codings.append(parse_storage_scheme(origin.setup.config.coded))
        return replace(self.shape, chunkds=max([self.shape.chunkds, *(one.disks for one in codings)]))

    def _plan_layout(self, origin: RestoreSource, run: RunManifest) -> Plan | None:
        """Plan the layout on the given drives. Returns None unless the new cluster is a server, or gets the backup of a
        server on `--disk` folders. Raises Refused (NoRoom) if the objects cannot fit."""
        shape, setup = self.shape, origin.setup
        if shape.is_server:
            drives = [measure_new_drive(Path(one).parent) for one in shape.disks] or [measure_new_drive(self.folder)]
        elif setup is not None and setup.is_server and shape.disks and not shape.address:
            drives = [replace(measure_new_drive(Path(one)), spins=None, has_objects=True) for one in shape.disks]
        else:
            return None
        with open_backup_rows(origin.snapshot) as rows:
            buckets = [*bucket_usages(rows)]
        # Objects may share chunks, or be compressed.
        share = min(1.0, run.content_bytes / max(1, sum(one.bytes for one in buckets)))
        old = Server((), buckets=tuple(one._replace(bytes=int(one.bytes * share)) for one in buckets))
        if setup is not None:
            config, count = setup.config, len(setup.config.chunkd)
            choices = decode_choices(origin.secrets.files.get(CHOICES_FILE, b"")) or inferred_choices(config, count)
            old = replace(old, choices=choices, default=default_redundancy(config, count))
        refuse_unmounted_drives([Path(one.folder) for one in drives])
        return plan_restore(old, drives)

    def _initialize_cluster(self, origin: RestoreSource, plan: Plan | None) -> None:
        if plan is None:
            initialize_cluster(self.folder, self._options_with_enough_disks(origin), origin)
            return
        shape, fields = options_for_plan(self.shape, plan), dict[str, Any](settings_for_redundancy(plan.after.default))
        if not shape.is_server:
            shape = replace(self.shape, weights=shape.weights)
        elif plan.after.limits == SMALL_RESERVE:
            reserve = {name: getattr(SMALL_RESERVE, name) for name in ("free_bytes_min", "free_percent_min")}
            fields["limits"] = msgspec.structs.replace(
                origin.setup.config.limits if origin.setup else Limits(), **reserve
            )
        made = initialize_cluster(self.folder, shape, origin, **fields)
        if shape.is_server and len(made.chunkd) > 1:
            record_automatic_api_count(made, len(made.api))
        record_first_layout(made, plan, is_finished=False)

    def _free_bytes(self) -> int:
        folders = [_nearest_existing_folder(Path(disk)) for disk in self.shape.disks or (self.folder,)]
        return sum({folder.stat().st_dev: free_bytes(folder) for folder in folders}.values())

    def _require_free_space(self, run: RunManifest) -> None:
        if (free := self._free_bytes()) < run.content_bytes and not self.hosts_first:
            lack = (
                f"the backup contains {human_bytes(run.content_bytes)} of data, "
                f"but the disks have only {human_bytes(free)} free"
            )
            raise Refused(
                "NoRoom",
                f"{lack}; add more --disk folders, or use --address and --hosts-first to add other hosts first",
            )

    def _verify_backup_content(self, destination: Destination, run: RunManifest, file: Path) -> None:
        verdict = verify_run_content(destination, run, file, read=self.read)
        print_damage(verdict)
        if verdict.lost.objects and not self.lose_chunks:
            advice = (
                "Nothing was created. Use --run to choose another backup run, "
                "or --lose-chunks to restore all other objects"
            )
            raise Corrupt("BackupDamaged", f"{report_lost_objects(verdict.lost)}. {advice}")

    def restore_content(self, config: Config) -> RestoredContent:
        """Copy the object data from the backup into the running cluster, and check the cluster afterwards."""
        run = restored_backup_run(self.folder)
        with progress_meter() as progress:
            filled = restore_lost_chunks(config, self.source, self.secrets, progress)
        report = run_with_admin(config, partial(check_consistency, repair=True))
        is_complete = not (report.objects_missing or (report.missing and report.untraced))
        default = ""
        if is_complete or self.lose_chunks:
            default = convert_restored_buckets(config)
            record_restore_source(Path(config.base), "")
        return RestoredContent(run, filled, report, is_complete, default)


def restore_metadata_backup(
    path: Path,
    folder: Path,
    shape: ClusterOptions,
    secrets: BackupSecrets,
    credentials_file: Path | None,
    *,
    lose_encrypted: bool,
) -> tuple[Config, BackupContents]:
    """Create a cluster from a metadata backup file.

    Raises Refused: ClusterExists if the folder already contains a cluster, and NoClusterKey if `secrets` do not
    give the cluster key. Raises Corrupt if the file is damaged.
    """
    with (
        remove_new_folders_on_failure(folder),
        hold_supervisor_lock(folder / RUN_NAME),
        scratch_folder(folder / RUN_NAME) as scratch,
    ):
        if (folder / FILE_NAME).exists():
            raise Refused(
                "ClusterExists", f"{folder} has a cluster already; a backup file can only be restored into a new folder"
            )
        key_file = key_file_for_backup_file(path, secrets, scratch)
        if key_file is None and not lose_encrypted and read_wrapped_cluster_keys(path):
            raise locked_backup_error(path, secrets, _KEYS_LOST)
        found = verify_backup(path, key_file)
        require_decryptable_named_keys(found, key_file, may_lose=lose_encrypted)
        snapshot = msgspec.convert(found.snapshot, SnapshotInfo, from_attributes=True)
        origin = RestoreSource(
            path,
            RestoreRecord(snapshot, found.disks),
            key_file,
            credentials_file,
            decode_host_config_backup(read_packed_host_settings(path)),
        )
        return initialize_cluster(folder, shape, origin), found


def adopt_old_disk_after_restore(
    base: Path, folder: Path, name: str | None, owner: str | None
) -> tuple[Config, ChunkdConfig, AdoptedDisk]:
    """Add the old disk in `folder` to the stopped, restored cluster in `base`.

    Raises Refused (UnknownDisk, OtherCluster) unless the disk belongs to the cluster of the backup, or to the cluster
    with the id `owner`.
    """
    folder = folder.resolve()
    require_utf8_path(folder)
    act_as_cluster_owner(base, starts=True)
    refuse_folder_outside_sandbox(base, folder)
    require_owner_can_access(folder, os.W_OK)
    with hold_supervisor_lock(base / RUN_NAME):
        config = load(base / FILE_NAME)
        found = describe_disk(folder)
        restored = read_restore_record(Path(config.base))
        owners = (owner or restored.snapshot.cluster_id, config.cluster_id)
        if found.cluster_id not in owners and restored.find_disk(found.disk_id) is None:
            raise Refused(
                "UnknownDisk",
                f"the disk in {folder} is not listed in the restored metadata, and belongs to another cluster",
            )
        if found.cluster_id not in owners:
            raise Refused(
                "OtherCluster",
                f"the disk in {folder} belongs to cluster {found.cluster_id}, not {owners[0]}; "
                f"to take it away from that cluster, add --from {found.cluster_id}",
            )
        return config, *adopt_disk(config, folder, name)


def _nearest_existing_folder(folder: Path) -> Path:
    return next(one for one in (folder, *folder.parents) if one.is_dir())


def _ensure_cluster_started(spec: HostSpec) -> None:
    """Start the cluster unless it is running, and wait until it is ready. Raises Unavailable (NotReady) if it fails to
    start."""
    try:
        with suppress_refused("AlreadyRunning"):
            start_supervisor_detached(spec)
    except subprocess.CalledProcessError as exited:
        raise Unavailable("NotReady", f"the restored cluster does not start: {exited.output}") from None
    # The supervisor of a killed restore may still be starting.
    wait_until(lambda: os.path.exists(work_folder_if_running(spec.folder) / ENDPOINTS_FILE), READY_TIMEOUT_S, 0.1)
