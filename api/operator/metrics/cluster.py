"""Converts the state of the cluster, as `GET /status` has it, to metric families."""

from collections.abc import Iterator, Mapping
from typing import get_args

from prometheus_client.core import Metric

from api.operations.replication.states import LinkState
from api.operator.metrics.families import Row, gauges, states
from api.operator.schema import (
    ChunkdFacts,
    ClassFacts,
    CodingFacts,
    EncryptionFacts,
    FeedFacts,
    JobFacts,
    LifecycleFacts,
    MemberFacts,
    NotificationFacts,
    PastFacts,
    ProtectionFacts,
    RepairFacts,
    RewriteFacts,
    ServiceFacts,
    StatusFacts,
)
from api.origin.schema import EdgeFacts
from chunkd.protocol.messages import VerifierStatus
from cluster.volumes import Capacity
from metaraft.protocol.messages import Role
from metaraft.protocol.queries.buckets import UsageFound
from metaraft.protocol.quotas import Quota


def _leader_term(facts: StatusFacts) -> int | None:
    return next((member.term for member in facts.members if member.name == facts.leader), None)


_CLUSTER: tuple[Row[StatusFacts], ...] = (
    ("trilith_feature_level", "Feature level.", lambda facts: facts.level),
    ("trilith_feature_level_max", "Feature level that it can be raised to.", lambda facts: facts.level_max or None),
    (
        "trilith_clock_unconfirmed_seconds",
        "How far the leader's clock is ahead of the time that the cluster has counted; 0 while they agree.",
        lambda facts: facts.clock_unconfirmed_s,
    ),
    ("trilith_leader_term", "Term of the leader: each new leader has a higher one.", _leader_term),
    (
        "trilith_under_replicated_chunks",
        "Chunks with too few reachable replicas.",
        lambda facts: 0 if facts.under_replicated is None else facts.under_replicated.chunks,
    ),
    (
        "trilith_lost_chunks",
        "Chunks without any replica.",
        lambda facts: 0 if facts.under_replicated is None else facts.under_replicated.lost,
    ),
    ("trilith_crowded_chunks", "Chunks with several replicas on one host or drive.", lambda facts: facts.crowded),
    ("trilith_wrong_zone_disks", "Disks whose zones allow crowded chunks.", lambda facts: len(facts.wrong_zones)),
)

_CAPACITY: tuple[Row[Capacity], ...] = (
    ("trilith_size_bytes", "Size of all disks that respond, each file system once.", lambda one: one.bytes_total),
    ("trilith_free_bytes", "Free space on these disks.", lambda one: one.bytes_free),
)

_PROTECTION: tuple[Row[ProtectionFacts], ...] = (
    ("trilith_survives_host_loss", "Whether the layout survives the loss of any host.", lambda one: one.survives_host),
    ("trilith_survives_drive_loss", "Whether it survives the loss of any drive.", lambda one: one.survives_drive),
    ("trilith_single_copy_buckets", "Buckets that survive no loss.", lambda one: one.single_copy_buckets),
)

_CODINGS: tuple[Row[CodingFacts], ...] = (
    ("trilith_coding_buckets", "Buckets with this erasure coding.", lambda one: one.buckets),
    ("trilith_coding_carried", "Whether the disks and zones are enough for it.", lambda one: one.carried),
    ("trilith_coding_usable_bytes", "Room for new objects with it.", lambda one: one.usable_bytes),
)

_CLASSES: tuple[Row[ClassFacts], ...] = (
    ("trilith_class_objects", "Versions in this storage class.", lambda one: one.objects),
    ("trilith_class_content_bytes", "The size of those versions.", lambda one: one.content_bytes),
    ("trilith_class_used_bytes", "Space that is used on its disks.", lambda one: one.used_bytes),
    ("trilith_class_usable_bytes", "Room for new objects in it.", lambda one: one.usable_bytes),
    ("trilith_class_survives_disks", "How many of its disks may be lost.", lambda one: one.survives_disks),
    ("trilith_class_carried", "Whether its disks and zones are enough for it.", lambda one: one.shortage is None),
)

_SERVICES: tuple[Row[ServiceFacts], ...] = (
    (
        "trilith_service_up",
        "Whether the API process or steward runs, on whichever host.",
        lambda service: None if service.state == "unknown" else service.state == "up",
    ),
)

_MEMBERS: tuple[Row[MemberFacts], ...] = (
    ("trilith_member_up", "Whether the member responds.", lambda member: member.up),
    (
        "trilith_member_healthy",
        "Whether it responds, its rows are equal to the others', and it refuses no commands.",
        lambda member: member.up and not member.error and not member.refusal,
    ),
)

_RUNNING_MEMBERS: tuple[Row[MemberFacts], ...] = (
    ("trilith_member_term", "Raft term.", lambda member: member.term),
    ("trilith_member_commit_index", "Newest committed log index.", lambda member: member.commit),
    ("trilith_member_applied_index", "Newest applied log index.", lambda member: member.applied),
    ("trilith_member_log_bytes", "Size of the log.", lambda member: member.log_bytes),
    ("trilith_member_free_bytes", "Free space on its disk.", lambda member: member.bytes_free),
    ("trilith_member_rows", "Rows in the database.", lambda member: member.rows),
    (
        "trilith_member_clock_skew_seconds",
        "At the leader: the largest difference between its wall clock and another member's; negative if that is late.",
        lambda member: member.skew_ms / 1000 if member.role == "leader" else None,
    ),
)

_DISK_STATES = ("ok", "starting", "down", "new_disk", "full", "failed", "read_only")

_DISKS: tuple[Row[ChunkdFacts], ...] = (
    ("trilith_disk_up", "Whether the chunk daemon responds.", lambda disk: disk.up),
    ("trilith_disk_draining", "Whether its chunks are moved to other disks.", lambda disk: disk.is_draining),
)

_RUNNING_DISKS: tuple[Row[ChunkdFacts], ...] = (
    ("trilith_disk_size_bytes", "Size of the disk.", lambda disk: disk.bytes_total),
    ("trilith_disk_free_bytes", "Free space on the disk.", lambda disk: disk.bytes_free),
    ("trilith_disk_chunks", "Replicas on the disk.", lambda disk: disk.chunks),
    ("trilith_disk_corrupt_replicas", "Corrupt replicas that are not restored yet.", lambda disk: disk.bad),
    ("trilith_disk_scrub_progress_ratio", "Share of the present scrub.", lambda disk: disk.scrub_percent / 100),
    (
        "trilith_disk_scrubbed_timestamp_seconds",
        "End of the last complete scrub, Unix time.",
        lambda disk: disk.scrubbed_ms / 1000 or None,
    ),
)

_VERIFIER: tuple[Row[VerifierStatus], ...] = (
    ("trilith_disk_verified_replicas_total", "Verified by scrub, check or after a read.", lambda one: one.verified),
    ("trilith_disk_verified_corrupt_replicas_total", "Of these, the corrupt ones.", lambda one: one.corrupt),
    ("trilith_disk_read_verified_replicas_total", "Verified after a read of the chunk.", lambda one: one.after_read),
    ("trilith_disk_read_waiting_replicas", "To be verified after a read of the chunk.", lambda one: one.waiting),
    ("trilith_disk_read_skipped_replicas_total", "Not verified: over the daily limit.", lambda one: one.skipped),
)

_REPAIR: tuple[Row[RepairFacts], ...] = (
    ("trilith_repair_active", "Whether replicas are being counted, restored or moved.", lambda one: one.step != "done"),
    ("trilith_repair_made_replicas", "Replicas made since the repair began.", lambda repair: repair.made),
    ("trilith_repair_made_bytes", "Bytes of these replicas.", lambda repair: repair.made_bytes),
    ("trilith_repair_left_replicas", "Replicas still to be made.", lambda repair: repair.left),
    ("trilith_repair_left_bytes", "Bytes of these replicas.", lambda repair: repair.left_bytes),
    ("trilith_fragile_stripes", "Coded chunks that would not survive the loss of a zone.", lambda one: one.fragile),
    ("trilith_garbage_bytes", "Chunks of deleted objects, which will be freed.", lambda repair: repair.garbage_bytes),
)

_FEEDS: tuple[Row[FeedFacts], ...] = (
    ("trilith_feed_buckets", "Buckets whose change feed is on.", lambda one: one.buckets),
    ("trilith_feed_full_buckets", "Of these, those that refuse changes at the cap.", lambda one: len(one.full)),
    ("trilith_feed_bytes", "Size of all change feeds.", lambda one: one.bytes),
    ("trilith_feed_backlog_bytes", "Of that, the changes that a target still needs.", lambda one: one.backlog_bytes),
    ("trilith_feed_cap_bytes", "The size at which the largest feeds are trimmed.", lambda one: one.bytes_max),
)

_REPLICATION: tuple[Row[LinkState], ...] = (
    ("trilith_replication_lag_versions", "Versions that the target does not have yet.", lambda one: one.waiting),
    ("trilith_replication_lag_bytes", "Bytes of these versions.", lambda one: one.waiting_bytes),
    ("trilith_replication_lag_seconds", "How long the oldest of them has waited.", lambda one: one.lag_s),
    ("trilith_replication_failed_versions", "Of these, the failed ones, which are retried.", lambda one: one.failed),
    ("trilith_replication_target_up", "Whether the target was usable when last needed.", lambda one: not one.error),
    ("trilith_replication_sent_versions_total", "Versions that have been replicated.", lambda one: one.sent),
    ("trilith_replication_sent_bytes_total", "Bytes of these versions.", lambda one: one.sent_bytes),
    ("trilith_replication_unsendable_versions_total", "Left out: encrypted by SSE-C.", lambda one: one.unsendable),
)

_LIFECYCLE: tuple[Row[LifecycleFacts], ...] = (
    ("trilith_lifecycle_buckets", "Buckets with lifecycle rules.", lambda one: one.buckets),
    ("trilith_lifecycle_backlog_buckets", "Of these, those whose scan is due or in progress.", lambda one: one.backlog),
    ("trilith_lifecycle_backlog_seconds", "How long the oldest such scan has been due.", lambda one: one.backlog_s),
    ("trilith_lifecycle_stalled_seconds", "How long none of them has advanced.", lambda one: one.stalled_s),
    ("trilith_lifecycle_examined_total", "Versions and uploads that scans have examined.", lambda one: one.examined),
    ("trilith_lifecycle_expired_total", "Of these, the expired ones.", lambda one: one.expired),
    ("trilith_lifecycle_moved_total", "Of these, those moved to another storage class.", lambda one: one.moved),
    ("trilith_lifecycle_skipped_total", "Due, but locked or changed meanwhile.", lambda one: one.skipped),
)

_ENCRYPTION: tuple[Row[EncryptionFacts], ...] = (
    ("trilith_kms_keys", "Named keys.", lambda one: one.keys),
    ("trilith_kms_disabled_keys", "Of these, the disabled ones.", lambda one: one.disabled),
    ("trilith_kms_unusable_keys", "Enabled keys that this process cannot use.", lambda one: len(one.problems)),
    ("trilith_kms_objects", "Versions and uploads under named keys.", lambda one: one.encrypted),
    ("trilith_kms_outdated_objects", "Of these, those to be rewrapped after a rotation.", lambda one: one.outdated),
    ("trilith_kms_unreadable_objects", "Versions and uploads whose key was removed.", lambda one: one.unreadable),
)

_NOTIFICATIONS: tuple[Row[NotificationFacts], ...] = (
    ("trilith_notification_lag_changes", "Changes that still wait for the target.", lambda one: one.lag),
    ("trilith_notification_lag_seconds", "How long the oldest of them has waited.", lambda one: one.lag_s),
    ("trilith_notification_failing_keys", "Keys whose event waits for another attempt.", lambda one: one.failing),
    ("trilith_notification_delivered_total", "Events that the target has acknowledged.", lambda one: one.delivered),
    ("trilith_notification_failures_total", "Failed attempts.", lambda one: one.failures),
    ("trilith_notification_missed_total", "Changes that were skipped, or dropped at the cap.", lambda one: one.missed),
)

_EDGES: tuple[Row[EdgeFacts], ...] = (
    ("trilith_edges_up", "1 if the edge reports to the cluster.", lambda one: one.state == "up"),
    ("trilith_edges_hits_total", "Reads whose bytes were all in its cache.", lambda one: one.hits),
    ("trilith_edges_misses_total", "Other reads that it could cache.", lambda one: one.misses),
    ("trilith_edges_local_total", "Reads that it answered without the origin.", lambda one: one.local),
    ("trilith_edges_served_bytes_total", "Bytes that it served through its cache.", lambda one: one.served_bytes),
    ("trilith_edges_fetched_bytes_total", "Bytes that it fetched for its cache.", lambda one: one.fetched_bytes),
    ("trilith_edges_cached_bytes", "Bytes in its cache.", lambda one: one.cached_bytes),
)

_REWRITES: tuple[Row[list[RewriteFacts]], ...] = (
    ("trilith_rewrite_buckets", "Buckets with versions that must be stored anew.", len),
    (
        "trilith_rewrite_waiting_buckets",
        "Of these, those that wait for a key, for disks or for space.",
        lambda buckets: sum(bool(one.obstacle) for one in buckets),
    ),
    ("trilith_rewrite_left_versions", "Versions to be stored anew.", lambda buckets: sum(one.left for one in buckets)),
    (
        "trilith_rewrite_left_bytes",
        "Their content that is not stored anew yet.",
        lambda buckets: sum(one.left_bytes - one.staged_bytes for one in buckets),
    ),
    (
        "trilith_rewrite_failed_versions",
        "Of these versions, those whose last attempt failed.",
        lambda buckets: sum(one.failed for one in buckets),
    ),
)

_PAST: tuple[Row[PastFacts], ...] = (
    ("trilith_snapshots", "Snapshots of all buckets.", lambda one: one.snapshots),
    ("trilith_snapshots_late_seconds", "How long a scheduled snapshot has been due.", lambda one: one.late_s),
    ("trilith_past_buckets", "Buckets with snapshots, a schedule or a history.", lambda one: one.buckets),
    ("trilith_past_freeing_buckets", "Of these, those with former versions to be freed.", lambda one: one.freeing),
    ("trilith_past_kept_objects", "Replaced and deleted versions that they keep.", lambda one: one.kept_objects),
    ("trilith_past_kept_bytes", "Bytes of these versions.", lambda one: one.kept_bytes),
)

_JOBS: tuple[Row[list[JobFacts]], ...] = (
    ("trilith_jobs", "Running restores, clones and renames.", len),
    ("trilith_jobs_changed_keys", "Keys that they have changed.", lambda jobs: sum(one.changed for one in jobs)),
    ("trilith_jobs_skipped_keys", "Keys that they have skipped.", lambda jobs: sum(one.skipped for one in jobs)),
    (
        "trilith_jobs_stalled_seconds",
        "The longest time that one of them has not advanced.",
        lambda jobs: max((one.stalled_s for one in jobs), default=0),
    ),
)

_USAGE: tuple[Row[UsageFound], ...] = (
    ("trilith_buckets", "Buckets.", lambda found: found.buckets),
    ("trilith_objects", "Objects, with all versions.", lambda found: found.usage.objects),
    ("trilith_object_bytes", "Bytes of the objects, each counted once.", lambda found: found.usage.bytes),
)

_BUCKET_USAGE: tuple[Row[UsageFound], ...] = (
    ("trilith_bucket_objects", "Objects of a bucket named in [metrics].", lambda found: found.usage.objects),
    ("trilith_bucket_object_bytes", "Bytes of these objects.", lambda found: found.usage.bytes),
)

_QUOTAS: tuple[Row[Quota], ...] = (
    ("trilith_quota_bytes", "Most bytes of a bucket, or of a user's buckets.", lambda one: one.limit.bytes or None),
    ("trilith_quota_objects", "Most objects, with all versions.", lambda one: one.limit.objects or None),
    ("trilith_quota_used_bytes", "Bytes that count against a quota.", lambda one: one.used.bytes),
    ("trilith_quota_used_objects", "Objects that count against a quota.", lambda one: one.used.objects),
)


def of_quotas(quotas: list[Quota]) -> Iterator[Metric]:
    """The limits and the usage of each quota."""
    return gauges(("kind", "name"), _QUOTAS, [((quota.kind, quota.name), quota) for quota in quotas])


def of_cluster(facts: StatusFacts) -> Iterator[Metric]:
    """The metrics of members, disks and repair. Values that are not known are missing."""
    possible = ("ok", "degraded", "unavailable")
    yield states("trilith_cluster_state", "State as in `trilith status`.", ("state",), possible, [((), facts.state)])
    yield from gauges((), _CLUSTER, [((), facts)])
    yield from gauges((), _CAPACITY, [] if facts.capacity is None else [((), facts.capacity)])
    yield from gauges((), _PROTECTION, [] if facts.protection is None else [((), facts.protection)])
    yield from gauges(("coding",), _CODINGS, [((f"{one.k}+{one.m}",), one) for one in facts.codings])
    yield from gauges(("class",), _CLASSES, [((one.name,), one) for one in facts.classes])
    yield from gauges(("service", "role"), _SERVICES, [((one.name, one.role), one) for one in facts.services])
    members = [((member.name,), member) for member in facts.members]
    roles = [((member.name,), member.role) for member in facts.members]
    yield states("trilith_member_role", "Role in Raft.", ("member", "role"), get_args(Role.__value__), roles)
    yield from gauges(("member",), _MEMBERS, members)
    yield from gauges(("member",), _RUNNING_MEMBERS, [one for one in members if one[1].up])
    disks = [((disk.name,), disk) for disk in facts.chunkds]
    present = [((disk.name,), disk.state) for disk in facts.chunkds]
    text = "State of the chunk daemon and its disk."
    yield states("trilith_disk_state", text, ("disk", "state"), _DISK_STATES, present)
    yield from gauges(("disk",), _DISKS, disks)
    yield from gauges(("disk",), _RUNNING_DISKS, [one for one in disks if one[1].bytes_total])
    yield from gauges(("disk",), _VERIFIER, [(name, disk.verifier) for name, disk in disks if disk.verifier])
    yield from gauges((), _ENCRYPTION, [] if facts.encryption is None else [((), facts.encryption)])
    yield from gauges((), _FEEDS, [] if facts.feeds is None else [((), facts.feeds)])
    yield from gauges((), _LIFECYCLE, [] if facts.lifecycle is None else [((), facts.lifecycle)])
    yield from gauges(("target",), _NOTIFICATIONS, [((one.target,), one) for one in facts.notifications])
    yield from gauges(("edge",), _EDGES, [((one.name,), one) for one in facts.edges])
    links = [((one.bucket, one.target), one) for one in facts.replication or ()]
    yield from gauges(("bucket", "target"), _REPLICATION, links)
    yield from gauges((), _REWRITES, [] if facts.rewrites is None else [((), facts.rewrites)])
    yield from gauges((), _PAST, [] if facts.past is None else [((), facts.past)])
    yield from gauges((), _JOBS, [] if facts.jobs is None else [((), facts.jobs)])
    yield from gauges((), _REPAIR, [] if facts.repair is None else [((), facts.repair)])


def of_usage(found: Mapping[str, UsageFound]) -> Iterator[Metric]:
    """The usage metrics. `found` maps bucket names to their usage, and the empty name to the total."""
    yield from gauges((), _USAGE, [((), found[""])] if "" in found else [])
    yield from gauges(("bucket",), _BUCKET_USAGE, [((name,), one) for name, one in found.items() if name])
