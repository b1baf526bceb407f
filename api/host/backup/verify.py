"""Checks whether a backup run can be restored, and reports damage to the cluster."""

from contextlib import suppress
from pathlib import Path

import msgspec
from msgspec.structs import replace

from api.host.backup.catalog import ChunkCatalog, pack_name
from api.host.backup.connection import connect
from api.host.backup.destination import Destination, LostContent, RunManifest
from api.host.backup.metadata_rows import LISTED_OBJECTS_MAX, find_lost_objects, open_backup_rows
from api.host.backup.repair import BackupScrubber, store_damage_report
from api.steward.backups import host_name
from cluster.config import Config
from cluster.errors import TrilithError
from cluster.local.owner import cluster_owner_to_switch_to
from cluster.local.supervisor import load_supervisor_config
from cluster.sorted_records import SortedRecords
from metaraft.backup.runs import find_backup_record, record_backup_damage


class RunVerification(msgspec.Struct, frozen=True):
    """The result of verifying a backup run.

    `lost` is what a restore of `run` would lose. `read` is true if the chunks were read back, and false if only their
    presence was checked. `damaged` describes the damaged files.
    """

    run: RunManifest
    read: bool
    lost: LostContent
    damaged: list[str]


def verify_run_content(destination: Destination, run: RunManifest, metadata: Path, *, read: bool) -> RunVerification:
    """Check that the destination has all chunks of a backup run. `metadata` is the run's verified metadata file.

    Without `read`, only the packs that are known to be damaged are read back. The errors of `Destination` propagate.
    """
    catalog = ChunkCatalog(destination)
    if read:
        catalog.find_damaged_chunks(catalog.select_chunks(destination.chunk_ids(run)))
    elif suspects := BackupScrubber(destination).suspects:
        selection = catalog.select_chunks(destination.chunk_ids(run))
        named = (some for some in selection.entries_by_pack() if pack_name(some[0].pack_id) in suspects)
        ids = SortedRecords(destination.scratch, (entry.chunk_id for some in named for entry in some))
        catalog.find_damaged_chunks(catalog.select_chunks(ids))
    with open_backup_rows(metadata) as rows:
        lost = find_lost_objects(rows, catalog.select_chunks(destination.chunk_ids(run)).missing, destination.scratch)
    if lost.chunks > run.lost.chunks:
        destination.record_damage(f"runs/{run.name}", "needs chunks that are missing or damaged")
    return RunVerification(run, read, lost, sorted(destination.damaged.values())[:LISTED_OBJECTS_MAX])


def report_backup_damage(destination: Destination, config: Config | None) -> bool:
    """Report newly found damage to the next backup run, and record a failure in the cluster, which makes a new run due.

    If `config` is None, the cluster of the newest run is used, provided that it is on this host. Returns False if the
    cluster could not be notified.
    """
    newest = destination.list_runs({})[-1:]
    if not (news := sorted(destination.damaged.keys() - {name for run in newest for name in run.damaged_files})):
        return True
    with suppress(TrilithError, OSError):  # if no damage report is stored, the next backup run reads back all files
        store_damage_report(destination)
    with suppress(TrilithError, OSError):
        if (
            config is None
            and newest
            and newest[0].folder
            and cluster_owner_to_switch_to(Path(newest[0].folder)) is None
        ):
            config = load_supervisor_config(Path(newest[0].folder))
        if config is not None:
            with connect(replace(config, chunkd=())) as cluster:
                return cluster.call(
                    record_backup_damage, cluster.admin.meta, destination.name, destination.damaged[news[0]]
                )
    return False


def report_missing_backup(name: str, config: Config) -> None:
    """Record a backup failure for a destination that has no runs, if this host made the last successful backup to it.

    Raises TrilithError if the cluster cannot be reached.
    """
    with connect(replace(config, chunkd=())) as cluster:
        good = cluster.call(find_backup_record, cluster.admin.meta, name).good
        if good is not None and good.full and good.host == host_name(config):
            cluster.call(
                record_backup_damage,
                cluster.admin.meta,
                name,
                "the destination has no backup run; its drive may not be mounted",
            )
