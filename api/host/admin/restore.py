"""Creates a cluster from a backup (docs/restore.md).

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
from typing import NamedTuple

import msgspec

from api.client.terminal import meter
from api.core.data.coding.bucket_schemes import parse_scheme, space_factor
from api.host.admin.reshape import fit_restored
from api.host.background import start_detached, stop_cluster, wait_until
from api.host.backup.destination import Destination, Run
from api.host.backup.fill import Filled, fill_from
from api.host.backup.locks import Lock
from api.host.backup.opening import canonical, open_destination, remove_abandoned_scratch
from api.host.backup.saved import bucket_codings, open_rows
from api.host.backup.verified import (
    Verified,
    check_named_keys,
    fetch_verified,
    name_loss,
    say_damage,
    say_lost_keys,
    verify_backup,
    when,
)
from api.host.backup.verify import verify_content
from api.host.foreground import READY_S
from api.host.recovery.steps import adopt_disk
from api.host.session import administer
from api.host.spec import HostSpec
from api.operator.admin.action import Observer
from api.operator.admin.check.consistency import Report, check_consistency
from chunkd.adopt import Adopted, look
from cluster.config import FILE_NAME, ChunkdConfig, Config, Identity, load
from cluster.disk import free_bytes
from cluster.errors import Corrupt, Refused, Unavailable, suppress_refused
from cluster.host_files import COPY_FILE
from cluster.identity import read_cluster_keys, write_cluster_keys
from cluster.local.api_processes import note_automatic
from cluster.local.create import Origin, Shape, create, require_utf8_path
from cluster.local.endpoints import ENDPOINTS_FILE
from cluster.local.owner import act_as_owner
from cluster.local.restored import Restored, Snapshot, note_restoring, read_restored, restored_run, restoring_from
from cluster.local.server_layout import assumed_layout, change_layout, default_for, parity_of
from cluster.local.services import refuse_outside_sandbox
from cluster.local.setup import unpack_setup
from cluster.local.sudo import require_access
from cluster.local.supervisor import RUN_NAME, live_config, locked
from cluster.local.takeover import outer_folder
from cluster.log import quiet
from cluster.text import human_bytes
from cluster.work_folder import is_supervised, live_folder
from metaraft.backup.backup_file import read_setup


class RestoredContent(NamedTuple):
    """The result of restoring the object data of a full backup, with the report of the check that followed.

    `is_whole` is true if every object has its content. `default` describes the protection to which a server's buckets
    are upgraded because the server has more drives than before. It is empty if they are not upgraded.
    """

    run: str
    filled: Filled
    check: Report
    is_whole: bool
    default: str


@dataclass(frozen=True)
class FullRestore:
    """One restore of the full backup at `source` into a new cluster in `folder`, with its options.

    `fits_disks` is set if the user has not chosen the disks. The restore then creates as many disks as the backup's
    widest erasure coding needs.
    """

    source: str
    folder: Path
    shape: Shape
    key_file: Path | None
    credentials_file: Path | None
    run_name: str | None
    read: bool
    lose_chunks: bool
    lose_encrypted: bool
    hosts_first: bool
    fits_disks: bool
    observer: Observer

    @contextmanager
    def started(self) -> Iterator[Config]:
        """Create the cluster, unless an interrupted restore already did, and start it. Call `fill` inside this context.

        The cluster of a `trilith server` runs on free ports, and is stopped when the context exits. Raises Refused
        (ClusterExists) if the folder contains another cluster, and Corrupt (BackupDamaged) if object data is missing
        from the backup.
        """
        quiet()
        folder, where = self.folder, shlex.quote(str(self.folder))
        for parent in folder.parents:  # an attempt from before the folder existed left its scratch in a parent
            remove_abandoned_scratch(parent)
        if not (folder / FILE_NAME).exists():
            try:
                self._create()
            except KeyboardInterrupt:
                self.observer.note("The restore is not finished. Run the same command again to continue")
                raise
        run = restored_run(folder)
        if not restoring_from(folder):
            advice = f"`trilith backup check {where} --repair --from {self._source}` brings back its lost chunks"
            raise Refused(
                "ClusterExists", f"{folder} has {'a finished restore' if run else 'a cluster'} already; {advice}"
            )
        if self.run_name not in (None, run):
            raise Refused("ClusterExists", f"{folder} has an unfinished restore of the backup run {run}")
        # If the operator has started `trilith server` meanwhile, that server keeps running.
        stops = self.shape.is_server and not (is_supervised(live_folder(folder)) and (folder / COPY_FILE).exists())
        try:
            port = 0 if self.shape.is_server else None
            _start(HostSpec(folders=(folder,), port=port, admin_port=port))
            yield live_config(folder)
        finally:
            if stops and (ended := stop_cluster(folder)):
                self.observer.note(ended)
            if restoring_from(live_folder(folder)):
                goal = f"--server {self._volumes}" if self.shape.is_server else where
                command = f"trilith backup restore {self._source} {goal}"
                self.observer.note(f"The restore is not finished. To continue it, run: {command}")
            elif stops:
                self.observer.note(
                    f"Start the server with its usual options and variables: trilith server {self._volumes}"
                )
                paused = "Backups, replication, expiry and the freeing of space"
                self.observer.note(f"{paused} are paused until you run: trilith resume --dir {where}")

    @property
    def _volumes(self) -> str:
        config = load(self.folder / FILE_NAME)
        folders = (outer_folder(config.path(node.directory).parent) for node in config.chunkd)
        return shlex.join(map(str, dict.fromkeys(folders)))

    @property
    def _source(self) -> str:
        return shlex.quote(canonical(self.source))

    def _create(self) -> None:
        with (
            meter() as progress,
            open_destination(self.source, _existing(self.folder), None, self.key_file, progress) as destination,
        ):
            run = destination.choose(self.run_name)
            self._require_room(run)
            with Lock(destination.store, exclusive=False).held(if_writable=True):
                file, key_file, found = fetch_verified(destination, run)
                check_named_keys(found, self.key_file, may_lose=self.lose_encrypted)
                self._require_content(destination, run, file)
            progress.start("creating the cluster", None)
            with locked(self.folder / RUN_NAME):
                own_file = self.folder / Identity().cluster_key
                if key_file is not None and own_file.exists() and read_cluster_keys(own_file) == destination.own_keys:
                    # Adds the older cluster keys that this backup run needs.
                    write_cluster_keys(own_file, read_cluster_keys(key_file))
                note_restoring(self.folder, destination.name)
                facts = Restored(msgspec.convert(found.snapshot, Snapshot, from_attributes=True), (), run.name)
                origin = Origin(file, facts, key_file, self.credentials_file, unpack_setup(read_setup(file)))
                made = create(self.folder, self._shape_for(origin), origin)
                if self.shape.is_server and len(made.chunkd) > 1:
                    note_automatic(made, len(made.api))
                if origin.setup is not None and origin.setup.is_server and not self.shape.address:
                    self._note_former_size(made, len(origin.setup.config.chunkd), run)
        say_lost_keys([key for key in found.access_keys if not key.opens])
        self.observer.note(f"restoring run {run.name} of cluster {run.metadata.cluster_id}, {when(run)}")

    def _shape_for(self, origin: Origin) -> Shape:
        if not self.fits_disks:
            return self.shape
        with open_rows(origin.snapshot) as rows:
            codings = [*bucket_codings(rows)]
        if origin.setup is not None and "+" in origin.setup.config.coded:
            codings.append(parse_scheme(origin.setup.config.coded))
        return replace(self.shape, chunkds=max([self.shape.chunkds, *(one.disks for one in codings)]))

    def _note_former_size(self, made: Config, former_drives: int, run: Run) -> None:
        """Record the backed-up server's smaller drive count, so that `fill` upgrades the buckets to the protection of
        more drives.

        Does nothing unless there are more drives than before, with enough free space for the rewrite.
        """
        drives = len(self.shape.disks)
        if drives > former_drives:
            default = parse_scheme(default_for(drives, parity_of(made.coded)))
            # The old chunks also need space during a rewrite.
            if self._free_bytes() > (1 + space_factor(default)) * run.content_bytes:
                change_layout(made, lambda _: assumed_layout(made, former_drives))

    def _free_bytes(self) -> int:
        folders = [_existing(Path(disk)) for disk in self.shape.disks or (self.folder,)]
        return sum({folder.stat().st_dev: free_bytes(folder) for folder in folders}.values())

    def _require_room(self, run: Run) -> None:
        if (free := self._free_bytes()) < run.content_bytes and not self.hosts_first:
            lack = (
                f"the backup contains {human_bytes(run.content_bytes)} of data, "
                f"but the disks have only {human_bytes(free)} free"
            )
            raise Refused(
                "NoRoom",
                f"{lack}; add more --disk folders, or use --address and --hosts-first to add other hosts first",
            )

    def _require_content(self, destination: Destination, run: Run, file: Path) -> None:
        verdict = verify_content(destination, run, file, read=self.read)
        say_damage(verdict)
        if verdict.lost.objects and not self.lose_chunks:
            advice = (
                "Nothing was created. Use --run to choose another backup run, "
                "or --lose-chunks to restore all other objects"
            )
            raise Corrupt("BackupDamaged", f"{name_loss(verdict.lost)}. {advice}")

    def fill(self, config: Config) -> RestoredContent:
        """Copy the object data from the backup into the running cluster, and check the cluster afterwards."""
        run = restored_run(self.folder)
        with meter() as progress:
            filled = fill_from(config, self.source, self.key_file, progress)
        report = administer(config, partial(check_consistency, repair=True))
        is_whole = not (report.objects_missing or (report.missing and report.untraced))
        default = ""
        if is_whole or self.lose_chunks:
            default = fit_restored(config)
            note_restoring(Path(config.base), "")
        return RestoredContent(run, filled, report, is_whole, default)


def restore_file(
    path: Path,
    folder: Path,
    shape: Shape,
    key_file: Path | None,
    credentials_file: Path | None,
    *,
    lose_encrypted: bool,
) -> tuple[Config, Verified]:
    """Create a cluster from a metadata backup file.

    Raises Refused: ClusterExists if the folder already contains a cluster, and NoClusterKey if the key file cannot
    decrypt the encrypted objects. Raises Corrupt if the file is damaged.
    """
    with locked(folder / RUN_NAME):
        if (folder / FILE_NAME).exists():
            raise Refused(
                "ClusterExists", f"{folder} has a cluster already; a backup file can only be restored into a new folder"
            )
        found = verify_backup(path, key_file)
        check_named_keys(found, key_file, may_lose=lose_encrypted)
        snapshot = msgspec.convert(found.snapshot, Snapshot, from_attributes=True)
        origin = Origin(
            path, Restored(snapshot, found.disks), key_file, credentials_file, unpack_setup(read_setup(path))
        )
        return create(folder, shape, origin), found


def adopt_old_disk(
    base: Path, folder: Path, name: str | None, owner: str | None
) -> tuple[Config, ChunkdConfig, Adopted]:
    """Add the old disk in `folder` to the stopped, restored cluster in `base`.

    Raises Refused (UnknownDisk, OtherCluster) unless the disk belongs to the cluster of the backup, or to the cluster
    with the id `owner`.
    """
    folder = folder.resolve()
    require_utf8_path(folder)
    act_as_owner(base, starts=True)
    refuse_outside_sandbox(base, folder)
    require_access(folder, os.W_OK)
    with locked(base / RUN_NAME):
        config = load(base / FILE_NAME)
        found = look(folder)
        restored = read_restored(Path(config.base))
        owners = (owner or restored.snapshot.cluster_id, config.cluster_id)
        if found.cluster_id not in owners and restored.find(found.disk_id) is None:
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


def _existing(folder: Path) -> Path:
    return next(one for one in (folder, *folder.parents) if one.is_dir())


def _start(spec: HostSpec) -> None:
    """Start the cluster unless it is running, and wait until it is ready. Raises Unavailable (NotReady) if it fails to
    start."""
    try:
        with suppress_refused("AlreadyRunning"):
            start_detached(spec)
    except subprocess.CalledProcessError as exited:
        raise Unavailable("NotReady", f"the restored cluster does not start: {exited.output}") from None
    # The supervisor of a killed restore may still be starting.
    wait_until(lambda: os.path.exists(live_folder(spec.folder) / ENDPOINTS_FILE), READY_S, 0.1)
