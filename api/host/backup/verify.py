"""Finds out whether a run can be restored."""

from contextlib import suppress
from pathlib import Path

import msgspec
from msgspec.structs import replace

from api.host.backup.catalog import Catalog, pack_name
from api.host.backup.connection import connect
from api.host.backup.destination import Destination, Loss, Run
from api.host.backup.repair import Mending, store_verdict
from api.host.backup.saved import NAMED_MAX, loss_of, open_rows
from api.host.backup.streams import SortedRecords
from api.steward.backups import host_name
from cluster.config import Config
from cluster.errors import TrilithError
from cluster.local.owner import other_owner
from cluster.local.supervisor import live_config
from metaraft.backup.runs import find_record, record_damage


class Verdict(msgspec.Struct, frozen=True):
    """What a restore of `run` would lose. The chunks were `read`, or only found. `damaged` describes files."""

    run: Run
    read: bool
    lost: Loss
    damaged: list[str]


def verify_content(destination: Destination, run: Run, metadata: Path, *, read: bool) -> Verdict:
    """Look for all chunks of a run, whose verified backup file is `metadata`. Raises as `Destination`.

    Without `read`, only the packs that are known to be damaged are read.
    """
    catalog = Catalog(destination)
    if read:
        catalog.find_damaged(catalog.select(destination.chunk_ids(run)))
    elif suspects := Mending(destination).suspects:
        selection = catalog.select(destination.chunk_ids(run))
        named = (some for some in selection.by_pack() if pack_name(some[0].pack_id) in suspects)
        ids = SortedRecords(destination.scratch, (entry.chunk_id for some in named for entry in some))
        catalog.find_damaged(catalog.select(ids))
    with open_rows(metadata) as rows:
        lost = loss_of(rows, catalog.select(destination.chunk_ids(run)).missing, destination.scratch)
    if lost.chunks > run.lost.chunks:
        destination.note_damage(f"runs/{run.name}", "needs chunks that are missing or damaged")
    return Verdict(run, read, lost, sorted(destination.damaged.values())[:NAMED_MAX])


def report_damage(destination: Destination, config: Config | None) -> bool:
    """Tell the next run about the damage that it does not know, and record a failure in the cluster, which then is due
    for a run. Without `config`, that is the cluster of the newest run, if it is on this host.

    Returns False if the cluster could not be told.
    """
    newest = destination.runs({})[-1:]
    if not (news := sorted(destination.damaged.keys() - {name for run in newest for name in run.damaged_files})):
        return True
    with suppress(TrilithError, OSError):  # after a failure without a verdict, the run reads everything
        store_verdict(destination)
    with suppress(TrilithError, OSError):
        if config is None and newest and newest[0].folder and other_owner(Path(newest[0].folder)) is None:
            config = live_config(Path(newest[0].folder))
        if config is not None:
            with connect(replace(config, chunkd=())) as cluster:
                return cluster.call(record_damage, cluster.admin.meta, destination.name, destination.damaged[news[0]])
    return False


def report_absence(name: str, config: Config) -> None:
    """Record a failure if a destination has no run, although this host has made its last one. Raises TrilithError."""
    with connect(replace(config, chunkd=())) as cluster:
        good = cluster.call(find_record, cluster.admin.meta, name).good
        if good is not None and good.full and good.host == host_name(config):
            cluster.call(record_damage, cluster.admin.meta, name, "it has no run; its drive may not be mounted")
