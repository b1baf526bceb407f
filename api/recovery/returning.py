"""Checks what a host or a disk brings back to a recovered cluster, before anything is changed. Blocking."""

from collections.abc import Sequence

from api.data.layout import grouped
from api.http.timestamps import iso_time
from api.recovery.remains import Remains
from chunkd.store.layout import FolderFormat
from cluster.errors import Refused
from cluster.local.restored import Restored, Snapshot
from cluster.text import plural
from metaraft.recovery.sources import Position, Source
from metaraft.storage.database import ORIGIN_INDEX


def is_old_disk(disk: FolderFormat, restored: Restored | None) -> bool:
    """Whether a disk belonged to the cluster that was restored. Another recovery of it may have adopted the disk."""
    return restored is not None and bool(disk.cluster_id == restored.snapshot.cluster_id or restored.find(disk.disk_id))


def refuse_newer(found: Remains, cluster_id: str, restored: Snapshot, advice: str) -> None:
    """Raises Refused (NewerState) if the sources have changes that the cluster with this id was restored without."""
    for owner, sources in grouped(found.sources, lambda one: one.cluster_id).items():
        if owner == restored.cluster_id:
            changes = _changes(sources, Position(restored.term, restored.index), restored.revision)
        elif owner != cluster_id and any(one.revision > restored.revision for one in sources):  # another recovery
            changes = _changes(sources, Position(0, ORIGIN_INDEX), restored.revision)
        else:
            continue
        if changes:
            newest = max(sources, key=lambda one: one.end)
            raise Refused(
                "NewerState",
                f"{newest.path} has {changes} that the recovered cluster lacks. It is complete up to "
                f"{iso_time(newest.time_ms)}, and the recovery up to {iso_time(restored.state_time_ms)}. Nothing was "
                f"changed. {advice}",
            )


def _changes(sources: Sequence[Source], after: Position, revision: int) -> str:
    """Words for the changes that follow a position; empty if there are none."""
    counted = [(one, *one.changes_after(after)) for one in sources if one.end > after]
    known = max((one.end for one, _, is_complete in counted if is_complete), default=after)
    if any(one.start and one.start > known and one.revision > revision for one in sources):
        return "changes"  # only a database has them
    most = max((count for _, count, _ in counted), default=0)
    return plural(most, "change") if most else ""
