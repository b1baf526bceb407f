"""Writes a backup file with the newest state that can be reached by combining the metadata sources of one cluster. All
functions block.

The journal of a member whose database is damaged can still extend a mirror or a backup, and any log can fill the holes
of another.
"""

import os
import shutil
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path

from blake3 import blake3

from cluster.errors import Corrupt
from cluster.limits import MAP_BYTES_MIN, MIB, Limits
from metaraft.backup.backup_file import Manifest, encode_host_settings_section, finalize_backup_file
from metaraft.raft.log import Entry
from metaraft.raft.membership import MEMBERSHIP_CHANGE_PREFIX
from metaraft.rebuild.logs import EntrySpan, LogPosition
from metaraft.rebuild.routes import (
    ReplayableLogRange,
    apply_entries_in_batches,
    copy_rows,
    find_longest_replayable_range,
)
from metaraft.recovery.sources import MetadataSource, run_catching_damage
from metaraft.rows.lmdb import DATA_FILE
from metaraft.snapshot.snapshot_file import SnapshotInfo
from metaraft.storage.database import Store
from trilith import __version__


def rebuild_metadata_from_sources(sources: Sequence[MetadataSource], setup: bytes, file: Path) -> Manifest:
    """Write and verify a backup file with the newest state that the sources can reach, and return its manifest.

    If the database of a source proves unusable, the reason is stored in its `damage`. Raises Corrupt (NoMetadata) if no
    source is usable, and passes on the errors of `run_catching_damage`.
    """
    work = file.with_name(f"{file.name}.store")
    routes = [
        (one, find_longest_replayable_range(consistent_log_spans(sources, one), one.start))
        for one in sources
        if one.start is not None
    ]
    for source, route in sorted(routes, key=lambda pair: (pair[1].end, pair[0].end, pair[1].start), reverse=True):
        shutil.rmtree(work, ignore_errors=True)
        if isinstance(
            found := run_catching_damage(partial(_replay_into_backup, source, route, setup, work), Manifest), str
        ):
            # A damaged log, rather than the database, may have caused the failure.
            if _drop_unreadable_entries(sources):
                return rebuild_metadata_from_sources(sources, setup, file)
            source.start, source.damage = None, found.replace(str(work), "of this source")
            continue
        (work / DATA_FILE).replace(file)
        shutil.rmtree(work)
        return found
    raise no_metadata_error(sources)


def no_metadata_error(sources: Iterable[MetadataSource]) -> Corrupt:
    reasons = "; ".join(f"{one.path}: {one.damage}" for one in sources)
    return Corrupt(
        "NoMetadata", f"no source has usable metadata: {reasons}. Try another host, or specify a backup with --backup"
    )


def consistent_log_spans(sources: Sequence[MetadataSource], preferred: MetadataSource) -> list[EntrySpan]:
    """Return the entry spans of a consistent set of logs: the log of the `preferred` source, and each other log (newest
    first) that contradicts none of the logs already selected."""
    logs = [preferred.log]
    try:
        for one in sorted(sources, key=lambda one: one.end, reverse=True):
            if one is not preferred and not any(map(one.log.conflicts_with, logs)):
                logs.append(one.log)
    except Corrupt, OSError:
        if not _drop_unreadable_entries(sources):
            raise
        return consistent_log_spans(sources, preferred)
    return [span for log in logs for span in log.spans]


def entries_without_membership_changes(route: ReplayableLogRange) -> Iterator[Entry]:
    """Yield the log entries of `route`. Membership changes are replaced by empty entries, because the recovered cluster
    has its own members."""
    return (
        Entry(one.index, one.term, b"") if one.data[:1] == MEMBERSHIP_CHANGE_PREFIX else one for one in route.entries()
    )


def convert_database_to_backup_file(
    file: Path, size: int, cluster_id: str, reached: LogPosition, set_hash: str, setup: bytes
) -> Manifest:
    """Turn the closed database in the first `size` bytes of a file into a backup file, and return its manifest. Errors
    of `finalize_backup_file` are passed on."""
    os.truncate(file, size)
    hasher = blake3()
    with file.open("a+b") as target:
        target.write(encode_host_settings_section(setup))
        target.seek(0)
        while piece := target.read(MIB):
            hasher.update(piece)
    snapshot = SnapshotInfo(cluster_id, reached.entry, reached.term, set_hash, file.stat().st_size, hasher.hexdigest())
    return finalize_backup_file(file, snapshot, __version__)


def _drop_unreadable_entries(sources: Sequence[MetadataSource]) -> int:
    return sum(one.drop_unreadable_entries() for one in sources)


def _replay_into_backup(source: MetadataSource, route: ReplayableLogRange, setup: bytes, work: Path) -> Manifest:
    limits = Limits(map_bytes=max(MAP_BYTES_MIN, 2 * source.database.stat().st_size))
    copy_rows(source.database, work, limits.map_bytes)
    with closing(Store.open(work, cluster_id=source.cluster_id, limits=limits)) as store:
        apply_entries_in_batches(store, entries_without_membership_changes(route))
        facts = store.summarize()
    reached = route.end if route.pieces else route.start
    return convert_database_to_backup_file(
        work / DATA_FILE, facts.used_bytes, source.cluster_id, reached, facts.set_hash, setup
    )
