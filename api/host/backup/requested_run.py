"""Makes a run of a full backup that was requested through the operator API, whose caller may have no shell on the host.

A new folder must therefore exist already, must be outside the cluster's folders, and must not contain the backup of
another cluster, which the caller could read afterwards.
"""

import os
from pathlib import Path

from api.host.backup.add import BackupResult, add_backup_run
from api.host.backup.mounts import shares_file_system_with_cluster
from api.host.backup.opening import (
    backup_root_folder,
    canonical_destination,
    is_bucket_destination,
    open_destination,
    scratch_parent_folder,
)
from api.host.backup.pruning import describe_unexpected_pruning
from api.operator.admin.backup_schedules import unconfirmed_pruning_error
from api.operator.admin.schema import BackupOptions, BackupOutcome
from api.steward.backup_password import NEEDS_KEY_FILE
from cluster.config import Config
from cluster.errors import Refused
from cluster.local.takeover import enclosing_minio_folder
from cluster.text import plural
from cluster.work_folder import server_folders
from metaraft.protocol.commands.backups import BackupSchedule


def add_requested_run(config: Config, request: BackupOptions, *, is_new: bool) -> BackupOutcome:
    """Back up the cluster. `is_new` is true if the cluster has no record of a full backup at the destination.

    Raises Refused (BadDestination) if the destination is not allowed, Refused (DeletesRuns) if the deletion of runs is
    not confirmed, and the errors of `add_backup_run`.
    """
    if (name := canonical_destination(request.destination)) != request.destination:
        raise Refused("BadDestination", f"write the destination as {name}")
    if is_new:
        _check_new_destination(config, name)
    if request.every_s and not config.steward:
        raise Refused("NoSteward", "scheduled backups need a steward, and this host has none")
    if not request.delete_runs and (
        pruning := describe_unexpected_pruning(config, name, request.keep, sets_schedule=bool(request.every_s))
    ):
        raise unconfirmed_pruning_error(pruning)
    schedule = BackupSchedule(request.every_s, request.keep) if request.every_s else None
    added = add_backup_run(config, name, request.keep, schedule=schedule)
    return BackupOutcome(added.run.name, _list_problems(added), _list_advice(config, added))


def _check_new_destination(config: Config, name: str) -> None:
    """Check a destination before the cluster records a run, so that a typing error leaves no failed backup behind."""
    if not is_bucket_destination(name):
        _check_new_folder(config, name)
    with open_destination(name, scratch_parent_folder(config), config) as destination:
        if any(run.metadata.cluster_id != config.cluster_id for run in destination.list_runs()):
            raise Refused("BadDestination", f"{name} contains the backup of another cluster")


def _check_new_folder(config: Config, name: str) -> None:
    if not os.path.isdir(name):
        raise Refused("BadDestination", f"the server has no folder {name}; create it or mount its drive first")
    root = backup_root_folder(name).resolve()
    own = [
        enclosing_minio_folder(Path(one)) for one in (config.home, *(one.path for one in server_folders(config.base)))
    ]
    own += [config.path(one) for one in (".", *(node.directory for node in config.member + config.chunkd))]
    if any(root.is_relative_to(folder.resolve()) for folder in own):
        raise Refused("BadDestination", f"{name} belongs to the cluster; choose a folder on another drive")
    if not os.access(root if root.exists() else name, os.W_OK | os.X_OK):
        raise Refused("BadDestination", f"the server, which runs as user {os.geteuid()}, cannot write to {name}")


def _list_problems(added: BackupResult) -> list[str]:
    problems = [added.not_removed] if added.not_removed else []
    if not added.has_keys:
        problems.append(f"the run is saved, but {NEEDS_KEY_FILE}")
    if lost := added.run.lost.objects:
        problems.append(f"the run lacks {plural(lost, 'object')} that could not be read from any disk")
    if added.damaged_runs:
        problems.append(f"{plural(len(added.damaged_runs), 'earlier run')} cannot be restored in full")
    return problems


def _list_advice(config: Config, added: BackupResult) -> list[str]:
    notes, name = [], added.destination
    if not is_bucket_destination(name) and shares_file_system_with_cluster(config, backup_root_folder(name)):
        notes.append("the backup shares a drive with the cluster, and would be lost with that drive")
    return notes
