"""Turns salvaged rows with gaps (key ranges whose rows are lost) into a consistent database, following
`metaraft.recovery.salvage.rules`. All functions block."""

from cluster.feature_level import LEVEL
from metaraft.protocol.clock import Clock
from metaraft.protocol.model import DEFAULT_SPACE
from metaraft.recovery.salvage.access import repair_access_rows
from metaraft.recovery.salvage.buckets import (
    bucket_rows_prefix,
    rebuild_buckets,
    remove_lifecycle_rules,
    repair_bucket_features,
)
from metaraft.recovery.salvage.counts import recompute_counters
from metaraft.recovery.salvage.draft import SalvageDatabase
from metaraft.recovery.salvage.findings import (
    BlockedFinding,
    FindingReporter,
    RecoveryHostInfo,
    describe_lost_key_ranges,
)
from metaraft.recovery.salvage.gaps import prefix_range
from metaraft.recovery.salvage.objects import (
    hide_outdated_versions,
    rebuild_imported_version_id_index,
    remove_possibly_outdated_versions,
)
from metaraft.recovery.salvage.replay import skip_revisions
from metaraft.recovery.salvage.rules import LossHandling, row_kinds_with_loss_handling
from metaraft.recovery.salvage.snapshots import repair_snapshots
from metaraft.rows.lookups import decode_space, decode_version, read_cluster_state
from metaraft.rows.schema import STATE_KEY, Kind, Space, disk_key, kind_prefix, space_key
from metaraft.state.counters import Counters

_SPACE_KEY = space_key(DEFAULT_SPACE)

_BUCKET_IDS_SKIPPED = 1 << 20
"""The number of bucket ids to skip if the id counter is lost, because deleted buckets may have used them."""


def recreate_essential_rows(rows: SalvageDatabase, host: RecoveryHostInfo) -> None:
    """Recreate the state, space and disk rows that every command needs, if they are lost. Their keys stay marked as
    unknown, because the recreated values are guesses."""
    if STATE_KEY in rows.gaps or _SPACE_KEY in rows.gaps:
        state, (revision, date_ms) = read_cluster_state(rows), _latest_revision_and_time(rows)
        if STATE_KEY in rows.gaps:
            state.level, state.access_revision = LEVEL, max(1, state.access_revision)
            state.state_time_ms = max(state.state_time_ms, date_ms)
            state.clock = state.clock or (Clock(date_ms, date_ms) if date_ms else None)
            state.next_bucket_id = max(state.next_bucket_id, max(rows.bucket_ids(), default=0) + 1)
            rows.store(STATE_KEY, state)
            # The keys of these rows depend on counters in the lost state row.
            rows.delete_prefixes(Kind.RESULTS, Kind.ACCESS_CHANGES)
            rows.gaps.add(prefix_range(kind_prefix(Kind.RESULTS)))
        rows.store(_SPACE_KEY, Space(revision))
        skip_revisions(rows)
    if rows.gaps.intersection(prefix_range(kind_prefix(Kind.DISK))):
        for disk in host.disks:
            if (key := disk_key(disk.disk_id)) in rows.gaps and rows.get(key) is None:
                rows.store(key, disk)
        # Replaying the log cannot detect that a command needs a lost disk row, because commands read the disks from a
        # cache instead of the rows.
        skip_revisions(rows)


def make_consistent(rows: SalvageDatabase, host: RecoveryHostInfo, report: FindingReporter) -> None:
    """Turn incomplete salvaged rows into a consistent database, and report what was lost and where access was blocked.
    `recreate_essential_rows` must have been called first."""
    for kind in row_kinds_with_loss_handling(LossHandling.DROPPED) | row_kinds_with_loss_handling(
        LossHandling.INDEXED
    ) - {
        Kind.NAME,
        Kind.USER_ID,
    }:
        for keys in rows.gaps.intersection(prefix_range(kind_prefix(kind))):
            for key, _ in rows.scan(*keys):
                rows.delete(key)
    rows.delete_prefixes(Kind.RESULTS, Kind.REPAIR, Kind.SLICE_SCAN, Kind.NULL, Kind.LABEL, Kind.ENDED, Kind.KEPT)
    skip_revisions(rows)  # the old cluster may have used higher revisions
    counters = Counters(rows)
    state = counters.state
    counters.spaces[DEFAULT_SPACE].revision = _latest_revision_and_time(rows)[0]
    state.next_bucket_id = max(state.next_bucket_id, max(rows.bucket_ids(), default=0) + 1)
    state.next_bucket_id += _BUCKET_IDS_SKIPPED * (STATE_KEY in rows.gaps)
    repair_access_rows(rows, host.now_s, report)
    buckets = rebuild_buckets(rows, host, report)
    aside = remove_possibly_outdated_versions(rows, counters, buckets, report)
    for lost in describe_lost_key_ranges(rows.gaps, buckets):
        report(lost)
    repair_bucket_features(rows, counters, buckets, report)
    for number, bucket in buckets.items():
        if hide_outdated_versions(rows, counters, bucket, report):
            buckets[number] = remove_lifecycle_rules(rows, bucket, report)
        buckets[number] = repair_snapshots(rows, counters, buckets[number], report)
        rows.store(bucket_rows_prefix(bucket), buckets[number])
    rebuild_imported_version_id_index(rows)
    if STATE_KEY in rows.gaps:  # the newest stored timestamp may come from a wrong clock
        state.clock = Clock(state.date_ms, min((one.created_ms for one in buckets.values()), default=0))
        report(BlockedFinding("clock", "for retention and expiry", "the cluster's record of elapsed time is lost"))
    state.buckets, state.users = len(buckets | aside), sum(1 for _ in rows.scan_prefixes(Kind.USER))
    recompute_counters(rows, counters, buckets | aside, host)


def _latest_revision_and_time(rows: SalvageDatabase) -> tuple[int, int]:
    """Return the highest revision and the latest timestamp that appear in the rows."""
    revision, date_ms = decode_space(row).revision if (row := rows.get(_SPACE_KEY)) else 0, 0
    for _, value in rows.scan_prefixes(Kind.VERSION, Kind.PAST):
        version = decode_version(value)
        revision, date_ms = max(revision, version.revision, version.ended), max(date_ms, version.written_ms)
    for key, _ in rows.scan_prefixes(Kind.SNAPSHOT, Kind.CHANGE, Kind.PREVIOUS):
        revision = max(revision, int.from_bytes(key[-8:]))
    return revision, date_ms
