"""Makes the salvaged rows of buckets consistent, and blocks access to each bucket that may have lost an access
restriction."""

import json
from collections.abc import Mapping

from msgspec.structs import replace

from metaraft.check.feeds import find_errors_in_feed
from metaraft.protocol.feed import Feed
from metaraft.protocol.iam.model import ACCESS_SETTINGS, BUCKET_POLICY
from metaraft.protocol.locks import BucketLock
from metaraft.protocol.model import DEFAULT_SPACE, Bucket, Replicated
from metaraft.protocol.queries.lifecycle import LifecycleScan
from metaraft.protocol.replication import BacklogEntry
from metaraft.recovery.salvage.draft import SCRATCH_PREFIX, SalvageDatabase
from metaraft.recovery.salvage.findings import BlockedFinding, FindingReporter, LossFinding, RecoveryHostInfo
from metaraft.recovery.salvage.gaps import prefix_range
from metaraft.rows import feeds, inventory, replication
from metaraft.rows.bucket_snapshots.snapshots import snapshot_key
from metaraft.rows.jobs import decode_job, job_key
from metaraft.rows.lookups import decode_bucket, decode_name, decode_version
from metaraft.rows.quotas import quota_keys
from metaraft.rows.schema import (
    VERSION_HEAD_BYTES,
    BucketNameRow,
    Kind,
    bucket_key,
    bucket_name_key,
    bucket_setting_key,
    object_key_of,
)
from metaraft.rows.targets import target_key
from metaraft.state.counters import Counters
from metaraft.state.replication_backlog import update_backlog_entry

_ACCESS_LIMITING_SETTINGS = (*ACCESS_SETTINGS, "tagging", "cors")
"""The bucket settings whose loss could widen access. They include the tags, which policy conditions read, and CORS,
because a bucket without CORS rules may allow all origins."""

_PER_BUCKET_KINDS = (
    *(Kind.SETTING, Kind.LIFECYCLE_RULES, Kind.LIFECYCLE_SCAN, Kind.INVENTORY, Kind.CONVERSION, Kind.TWIN, Kind.UPLOAD),
    *(Kind.PREVIOUS, Kind.SNAPSHOT, Kind.TICK, Kind.TIMELINE, Kind.CHANGE, Kind.FEED, Kind.SUBSCRIPTION),
)


def bucket_rows_prefix(bucket: Bucket, kind: Kind = Kind.BUCKET) -> bytes:
    """Return the key of a bucket's own row, or the key prefix of the bucket's rows of another kind."""
    return bucket_key(bucket.space, bucket.bucket_id, kind)


def bucket_id_of(key: bytes) -> int:
    return int.from_bytes(key[VERSION_HEAD_BYTES - 8 : VERSION_HEAD_BYTES])


def store_bucket_with_unique_name(rows: SalvageDatabase, bucket: Bucket) -> Bucket:
    """Store a bucket under its name, or under that name with a numeric suffix if the name is taken. Returns the bucket
    as stored."""
    name, number = bucket.name, 1
    while rows.get(bucket_name_key(bucket.name)) is not None:
        bucket = replace(bucket, name=f"{name[:55]}-{(number := number + 1)}")
    rows.store(bucket_name_key(bucket.name), BucketNameRow(bucket.space, bucket.bucket_id))
    rows.store(bucket_rows_prefix(bucket), bucket)
    return bucket


def rebuild_buckets(rows: SalvageDatabase, host: RecoveryHostInfo, report: FindingReporter) -> dict[int, Bucket]:
    """Rebuild the bucket rows and the name index, and return all buckets by id. A bucket whose row is lost is recreated
    with safe defaults."""
    names = {decode_name(value).bucket_id: key[1:].decode() for key, value in rows.scan_prefixes(Kind.NAME)}
    keys, found = [bucket_key(DEFAULT_SPACE, one) for one in reversed(rows.bucket_ids())], {}
    rows.delete_prefixes(Kind.NAME)
    for key in sorted(keys, key=rows.gaps.__contains__):  # on a name conflict, undamaged and newer buckets win
        number, row = bucket_id_of(key), rows.get(key)
        if row is None and key not in rows.gaps:
            continue
        name = names.get(number, f"unnamed-{number}")
        bucket = (
            decode_bucket(row) if row else Bucket(name, number, DEFAULT_SPACE, 0, host.root, Replicated(host.copies))
        )
        found[number] = store_bucket_with_unique_name(
            rows, _bucket_with_safe_settings(rows, bucket) if key in rows.gaps else bucket
        )
        _maybe_block_bucket_access(rows, found[number], report)
    for key, _ in rows.scan_prefixes(*_PER_BUCKET_KINDS):
        if len(key) >= VERSION_HEAD_BYTES and bucket_id_of(key) not in found:
            rows.delete(key)
    return found


def _bucket_with_safe_settings(rows: SalvageDatabase, bucket: Bucket) -> Bucket:
    """Return the bucket with safe settings, for a bucket whose salvaged row may be outdated. Versioning is enabled, so
    that no write destroys a version. Object lock is enabled if any version has a lock, so that the lock can be managed.
    """
    is_locked = any(
        decode_version(value).lock for _, value in rows.scan_prefixes(bucket_rows_prefix(bucket, Kind.VERSION))
    )
    return replace(bucket, versioning="enabled", lock=bucket.lock or (BucketLock() if is_locked else None))


def _maybe_block_bucket_access(rows: SalvageDatabase, bucket: Bucket, report: FindingReporter) -> None:
    lost = [
        name
        for name in _ACCESS_LIMITING_SETTINGS
        if bucket_setting_key(bucket.space, bucket.bucket_id, name) in rows.gaps
    ]
    if bucket_rows_prefix(bucket) in rows.gaps:
        lost += ["owner", "default retention", "default encryption", "history", "versioning (it has been enabled)"]
    if lost:
        key, arn = bucket_setting_key(bucket.space, bucket.bucket_id, BUCKET_POLICY), f"arn:aws:s3:::{bucket.name}"
        previous_policy = (rows.get(key) or b"").partition(b"\0")[0].decode()
        deny = {"Sid": "ClosedByRecovery", "Effect": "Deny", "Principal": "*", "Action": "s3:*"}
        policy = {"Version": "2012-10-17", "Statement": [deny | {"Resource": [arn, f"{arn}/*"]}]}
        rows.put(key, json.dumps(policy).encode())
        report(
            BlockedFinding(
                "bucket", bucket.name, f"it may have lost these settings: {', '.join(lost)}", previous=previous_policy
            )
        )


def repair_bucket_features(
    rows: SalvageDatabase, counters: Counters, buckets: dict[int, Bucket], report: FindingReporter
) -> None:
    """Repair the rows of lifecycle rules, inventories, jobs, change feeds and replication. Call this after it is
    decided which versions are kept."""
    rows.delete_prefixes(Kind.INVENTORY_DUE, Kind.REPORT_FILE)
    for key, value in rows.scan_prefixes(Kind.JOB):
        job = replace(decode_job(value), state="failed", error="the metadata was damaged")
        rows.delete(key)
        rows.store(job_key(DEFAULT_SPACE, job.job_id, Kind.ENDED_JOB), job)
        report(
            LossFinding(f"the unfinished part of the {job.scope.kind} job with the id {job.job_id}", job.scope.bucket)
        )
    for number, bucket in buckets.items():
        _restart_inventory_reports(rows, bucket)
        buckets[number] = replace(
            bucket,
            busy=(),
            limited=bucket.limited or any(map(rows.get, quota_keys(bucket))),
            lifecycle=_repair_lifecycle(rows, counters, bucket, report),
            feed=_repair_change_feed(rows, counters, bucket, report),
            replication=_repair_replication_links(rows, bucket, report),
        )
    _rebuild_replication_backlogs(rows, counters, buckets)


def _restart_inventory_reports(rows: SalvageDatabase, bucket: Bucket) -> None:
    for one in inventory.inventories_of(rows, bucket):
        if one.running is not None:
            rows.delete(snapshot_key(bucket, one.running.revision))
            rows.store(inventory.inventory_key(bucket, one.name), replace(one, running=None))
        if one.due_ms is not None:
            rows.put(inventory.inventory_due_key(bucket, one.name, one.due_ms), b"")


def _repair_lifecycle(rows: SalvageDatabase, counters: Counters, bucket: Bucket, report: FindingReporter) -> int:
    rules, scan = bucket_rows_prefix(bucket, Kind.LIFECYCLE_RULES), bucket_rows_prefix(bucket, Kind.LIFECYCLE_SCAN)
    if rows.get(rules) is not None:
        rows.store(scan, LifecycleScan(counters.state.expiry_ms, b"", first=True))
        return bucket.lifecycle or counters.next_revision(bucket.space)
    rows.delete(scan)
    if bucket.lifecycle or (rules in rows.gaps and bucket_rows_prefix(bucket) in rows.gaps):
        report(LossFinding("lifecycle rules", bucket.name))
    return 0


def remove_lifecycle_rules(rows: SalvageDatabase, bucket: Bucket, report: FindingReporter) -> Bucket:
    """Remove and report the lifecycle rules of a bucket with hidden versions, which the rules would expire as deleted
    ones. Returns the changed bucket."""
    key = bucket_rows_prefix(bucket, Kind.LIFECYCLE_RULES)
    if (rules := rows.get(key)) is not None:
        report(BlockedFinding("lifecycle", bucket.name, "they could expire its hidden objects", rules=rules))
        rows.delete(key)
        rows.delete(bucket_rows_prefix(bucket, Kind.LIFECYCLE_SCAN))
    return replace(bucket, lifecycle=0)


def _repair_change_feed(rows: SalvageDatabase, counters: Counters, bucket: Bucket, report: FindingReporter) -> bool:
    space, changes = bucket.space, bucket_rows_prefix(bucket, Kind.CHANGE)
    for one in feeds.subscriptions_of(rows, space, bucket.bucket_id):
        if target_key(one.name) in rows.gaps:
            rows.delete(feeds.subscription_key(space, one.id))
            report(LossFinding("notifications", bucket.name, one.name, one.name))
    subscriptions, old = (
        feeds.subscriptions_of(rows, space, bucket.bucket_id),
        feeds.feed_of(rows, space, bucket.bucket_id),
    )
    if old is None and not (bucket.feed or subscriptions):
        rows.delete_prefixes(changes)
        return False
    feed = old or Feed(bucket.bucket_id, bucket.name, bucket.owner, bucket.region, switched=True)
    feed.bucket, feed.state = bucket.name, "on" if feed.switched or feed.edges or subscriptions else "off"
    feed.purged = revision = counters.next_revision(space)
    if old is None or rows.gaps.intersection(prefix_range(changes)) or any(find_errors_in_feed(rows, space, feed)):
        rows.delete_prefixes(changes)
        feed.floor, feed.floor_ms, feed.full = revision, counters.state.date_ms, False
        for one in subscriptions:
            progress = replace(one.progress, cursor=revision, ahead=0, failing=0)
            feeds.put_subscription(rows, space, replace(one, generation=revision, progress=progress))
        report(LossFinding("the contents of the change feed", bucket.name))
    rows.store(bucket_rows_prefix(bucket, Kind.FEED), feed)
    return feed.state == "on"


def _repair_replication_links(rows: SalvageDatabase, bucket: Bucket, report: FindingReporter) -> tuple[int, ...]:
    rules, key = replication.find_replication_rules(rows, bucket), replication.replication_rules_key(bucket)
    if rules is not None and all(
        replication.find_replication_link(rows, bucket.space, one) for one in bucket.replication
    ):
        needed = (key, bucket_rows_prefix(bucket), *map(target_key, rules.targets))
        if not any(one in rows.gaps for one in needed):
            return bucket.replication
    if rules or bucket.replication:
        rows.delete(key)
        report(LossFinding("replication rules", bucket.name))
    return ()


def _rebuild_replication_backlogs(rows: SalvageDatabase, counters: Counters, buckets: Mapping[int, Bucket]) -> None:
    """Rebuild the replication backlogs from the delivery states that the versions record. The verification after a
    restore finds anything else that a target lacks."""
    for link in replication.all_replication_links(rows, DEFAULT_SPACE):
        bucket, key = buckets.get(link.bucket_id), replication.replication_link_key(DEFAULT_SPACE, link.link_id)
        if bucket is None or link.link_id not in bucket.replication:
            rows.delete_prefixes(key, replication.verification_differences_key(DEFAULT_SPACE, link.link_id))
        else:
            rows.store(key, replace(link, waiting=0, waiting_bytes=0, failed=0))
    for key, value in rows.scan_prefixes(Kind.BACKLOG):
        rows.delete(key)
        if value:
            rows.put(SCRATCH_PREFIX + key, value)
    for bucket in buckets.values():
        for key, value in rows.scan_prefixes(bucket_rows_prefix(bucket, Kind.VERSION)) if bucket.replication else ():
            version, name = decode_version(value), object_key_of(key)
            for one in filter(None, map(version.delivery_on_link, bucket.replication)):
                old = rows.get(
                    SCRATCH_PREFIX + replication.backlog_entry_key(bucket.space, one.link, name, version.revision)
                )
                if old or one.state == "pending":
                    new = BacklogEntry(
                        name,
                        version.revision,
                        version.null,
                        version.size,
                        version.written_ms,
                        0,
                        stored_id=version.stored_id,
                    )
                    update_backlog_entry(
                        counters, bucket.space, one.link, None, replication.decode_waiting(old) if old else new
                    )
    rows.delete_prefixes(SCRATCH_PREFIX)
