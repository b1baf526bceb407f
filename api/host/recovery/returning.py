"""Checks the data that a host or a disk brings back to a recovered cluster, before anything is changed.

All functions block.
"""

from collections.abc import Sequence

from api.core.data.layout import group_by
from api.host.recovery.surviving_files import SurvivingFiles
from api.runtime.http.timestamps import iso_time
from chunkd.store.layout import FolderFormat
from cluster.errors import Refused
from cluster.local.restored import RestoreRecord, SnapshotInfo
from cluster.text import plural
from metaraft.rebuild.logs import LogPosition
from metaraft.recovery.sources import ChangeSummary, MetadataSource
from metaraft.storage.database import ORIGIN_INDEX


def is_disk_of_old_cluster(disk: FolderFormat, restored: RestoreRecord | None) -> bool:
    """Return whether a disk belonged to the cluster as it was before the recovery, even if another recovery of that
    cluster has adopted the disk since."""
    return restored is not None and bool(
        disk.cluster_id == restored.snapshot.cluster_id or restored.find_disk(disk.disk_id)
    )


def refuse_if_newer_metadata_survives(
    found: SurvivingFiles, cluster_id: str, restored: SnapshotInfo, advice: str
) -> None:
    """Check that the surviving metadata has no changes that the recovered cluster `cluster_id` lacks.

    Raises Refused (NewerState) otherwise.
    """
    for owner, sources in group_by(found.sources, lambda one: one.cluster_id).items():
        newest = max(sources, key=lambda one: one.end)
        if owner == restored.cluster_id:
            changes = _describe_changes(sources, LogPosition(restored.term, restored.index), restored.revision)
            times = (
                f"up to {iso_time(newest.time_ms)}, but the recovered cluster only up to "
                f"{iso_time(restored.state_time_ms)}"
            )
            way_out = f"It is complete {times}. {advice}"
        elif owner != cluster_id and any(one.revision > restored.revision for one in sources):
            changes = _describe_changes(sources, LogPosition(0, ORIGIN_INDEX), restored.revision)
            way_out = (
                "These changes were made in another recovery, and two recoveries cannot be merged. "
                "Start that cluster, copy what you need from it, and stop it. Then add --discard-newer"
            )
        else:
            continue
        if changes:
            lack = f"{newest.path} has {changes} that the recovered cluster lacks"
            raise Refused("NewerState", f"{lack}, so nothing was changed. {way_out}")


def _describe_changes(sources: Sequence[MetadataSource], after: LogPosition, revision: int) -> str:
    """Return a short description of the changes in the sources after a log position, or "" if there are none."""
    counted = [(one.summarize_changes_after_position(after), one.end) for one in sources if one.end > after]
    known = max((end for changes, end in counted if changes.is_complete), default=after)
    if any(one.start and one.start > known and one.revision > revision for one in sources):
        # The changes cannot be counted, because they are only in a member's database, not in any Raft log.
        return "changes"
    number, names, _ = max((changes for changes, _ in counted), default=ChangeSummary(0, [], is_complete=True))
    return f"{plural(number, 'change')} ({', '.join(names)}{', ...' * (number > len(names))})" if number else ""
