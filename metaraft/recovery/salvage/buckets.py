"""Makes the salvaged rows of buckets consistent, and blocks access to each bucket that may have lost an access
restriction."""

import json
from collections.abc import Mapping

from msgspec.structs import replace

from metaraft.check.feeds import feed_faults
from metaraft.protocol.feed import Feed
from metaraft.protocol.iam.model import ACCESS_SETTINGS, BUCKET_POLICY
from metaraft.protocol.locks import BucketLock
from metaraft.protocol.model import DEFAULT_SPACE, Bucket, Replicated
from metaraft.protocol.queries.lifecycle import LifecycleScan
from metaraft.protocol.replication import Waiting
from metaraft.recovery.salvage.draft import SCRATCH, Draft
from metaraft.recovery.salvage.findings import Closed, Lost, Report, Surroundings
from metaraft.recovery.salvage.gaps import below
from metaraft.rows import feeds, inventory, replication
from metaraft.rows.bucket_snapshots.snapshots import snapshot_key
from metaraft.rows.jobs import decode_job, job_key
from metaraft.rows.lookups import decode_bucket, decode_name, decode_version
from metaraft.rows.quotas import quota_keys
from metaraft.rows.schema import VERSION_HEAD_BYTES, Kind, Name, bucket_key, name_key, object_key_of, setting_key
from metaraft.rows.targets import target_key
from metaraft.state.counters import Counters
from metaraft.state.replication_backlog import put_waiting

_LIMITING = (*ACCESS_SETTINGS, "tagging", "cors")
"""The bucket settings whose loss could widen access. They include the tags, which policy conditions read, and CORS,
because a bucket without CORS rules may allow all origins."""

_OWN_KINDS = (
    *(Kind.SETTING, Kind.LIFECYCLE_RULES, Kind.LIFECYCLE_SCAN, Kind.INVENTORY, Kind.CONVERSION, Kind.TWIN, Kind.UPLOAD),
    *(Kind.FORMER, Kind.SNAPSHOT, Kind.TICK, Kind.TIMELINE, Kind.CHANGE, Kind.FEED, Kind.SUBSCRIPTION),
)


def rows_of(bucket: Bucket, kind: Kind = Kind.BUCKET) -> bytes:
    """Return the key of a bucket's own row, or the key prefix of the bucket's rows of another kind."""
    return bucket_key(bucket.space, bucket.bucket_id, kind)


def bucket_id_of(key: bytes) -> int:
    return int.from_bytes(key[VERSION_HEAD_BYTES - 8 : VERSION_HEAD_BYTES])


def name_bucket(rows: Draft, bucket: Bucket) -> Bucket:
    """Store a bucket under its name, or under that name with a numeric suffix if the name is taken. Returns the bucket
    as stored."""
    name, number = bucket.name, 1
    while rows.get(name_key(bucket.name)) is not None:
        bucket = replace(bucket, name=f"{name[:55]}-{(number := number + 1)}")
    rows.store(name_key(bucket.name), Name(bucket.space, bucket.bucket_id))
    rows.store(rows_of(bucket), bucket)
    return bucket


def find_buckets(rows: Draft, around: Surroundings, report: Report) -> dict[int, Bucket]:
    """Rebuild the bucket rows and the name index, and return all buckets by id. A bucket whose row is lost is recreated
    with safe defaults."""
    names = {decode_name(value).bucket_id: key[1:].decode() for key, value in rows.each(Kind.NAME)}
    keys, found = [bucket_key(DEFAULT_SPACE, one) for one in reversed(rows.bucket_ids())], {}
    rows.clear(Kind.NAME)
    for key in sorted(keys, key=rows.gaps.__contains__):  # on a name conflict, undamaged and newer buckets win
        number, row = bucket_id_of(key), rows.get(key)
        if row is None and key not in rows.gaps:
            continue
        name = names.get(number, f"unnamed-{number}")
        bucket = (
            decode_bucket(row)
            if row
            else Bucket(name, number, DEFAULT_SPACE, 0, around.root, Replicated(around.copies))
        )
        found[number] = name_bucket(rows, _guarded(rows, bucket) if key in rows.gaps else bucket)
        _maybe_close(rows, found[number], report)
    for key, _ in rows.each(*_OWN_KINDS):
        if len(key) >= VERSION_HEAD_BYTES and bucket_id_of(key) not in found:
            rows.delete(key)
    return found


def _guarded(rows: Draft, bucket: Bucket) -> Bucket:
    """Return a bucket whose row is doubtful with safe settings. Versioning is enabled, so that no write destroys a
    version. Object lock is enabled if any version has a lock, so that the lock can be managed."""
    is_locked = any(decode_version(value).lock for _, value in rows.each(rows_of(bucket, Kind.VERSION)))
    return replace(bucket, versioning="enabled", lock=bucket.lock or (BucketLock() if is_locked else None))


def _maybe_close(rows: Draft, bucket: Bucket, report: Report) -> None:
    lost = [name for name in _LIMITING if setting_key(bucket.space, bucket.bucket_id, name) in rows.gaps]
    if rows_of(bucket) in rows.gaps:
        lost += ["owner", "default retention", "default encryption", "history", "versioning (it has been enabled)"]
    if lost:
        key, arn = setting_key(bucket.space, bucket.bucket_id, BUCKET_POLICY), f"arn:aws:s3:::{bucket.name}"
        former = (rows.get(key) or b"").partition(b"\0")[0].decode()
        deny = {"Sid": "ClosedByRecovery", "Effect": "Deny", "Principal": "*", "Action": "s3:*"}
        policy = {"Version": "2012-10-17", "Statement": [deny | {"Resource": [arn, f"{arn}/*"]}]}
        rows.put(key, json.dumps(policy).encode())
        report(Closed("bucket", bucket.name, f"it may have lost these settings: {', '.join(lost)}", former=former))


def repair_features(rows: Draft, counters: Counters, buckets: dict[int, Bucket], report: Report) -> None:
    """Repair the rows of lifecycle rules, inventories, jobs, change feeds and replication. Call this after it is
    decided which versions are kept."""
    rows.clear(Kind.INVENTORY_DUE, Kind.REPORT_FILE)
    for key, value in rows.each(Kind.JOB):
        job = replace(decode_job(value), state="failed", error="the metadata was damaged")
        rows.delete(key)
        rows.store(job_key(DEFAULT_SPACE, job.job_id, Kind.ENDED_JOB), job)
        report(Lost(f"the unfinished part of the {job.scope.kind} job with the id {job.job_id}", job.scope.bucket))
    for number, bucket in buckets.items():
        _restart_reports(rows, bucket)
        buckets[number] = replace(
            bucket,
            busy=(),
            limited=bucket.limited or any(map(rows.get, quota_keys(bucket))),
            lifecycle=_lifecycle(rows, counters, bucket, report),
            feed=_has_feed(rows, counters, bucket, report),
            replication=_links(rows, bucket, report),
        )
    _fill_backlogs(rows, counters, buckets)


def _restart_reports(rows: Draft, bucket: Bucket) -> None:
    for one in inventory.inventories_of(rows, bucket):
        if one.running is not None:
            rows.delete(snapshot_key(bucket, one.running.revision))
            rows.store(inventory.inventory_key(bucket, one.name), replace(one, running=None))
        if one.due_ms is not None:
            rows.put(inventory.due_key(bucket, one.name, one.due_ms), b"")


def _lifecycle(rows: Draft, counters: Counters, bucket: Bucket, report: Report) -> int:
    rules, scan = rows_of(bucket, Kind.LIFECYCLE_RULES), rows_of(bucket, Kind.LIFECYCLE_SCAN)
    if rows.get(rules) is not None:
        rows.store(scan, LifecycleScan(counters.state.expiry_ms, b"", first=True))
        return bucket.lifecycle or counters.revise(bucket.space)
    rows.delete(scan)
    if bucket.lifecycle or (rules in rows.gaps and rows_of(bucket) in rows.gaps):
        report(Lost("lifecycle rules", bucket.name))
    return 0


def _has_feed(rows: Draft, counters: Counters, bucket: Bucket, report: Report) -> bool:
    space, changes = bucket.space, rows_of(bucket, Kind.CHANGE)
    for one in feeds.subscriptions_of(rows, space, bucket.bucket_id):
        if target_key(one.name) in rows.gaps:
            rows.delete(feeds.subscription_key(space, one.id))
            report(Lost("notifications", bucket.name, one.name, one.name))
    subscriptions, old = (
        feeds.subscriptions_of(rows, space, bucket.bucket_id),
        feeds.feed_of(rows, space, bucket.bucket_id),
    )
    if old is None and not (bucket.feed or subscriptions):
        rows.clear(changes)
        return False
    feed = old or Feed(bucket.bucket_id, bucket.name, bucket.owner, bucket.region, switched=True)
    feed.bucket, feed.state = bucket.name, "on" if feed.switched or feed.edges or subscriptions else "off"
    feed.purged = revision = counters.revise(space)
    if old is None or rows.gaps.within(below(changes)) or any(feed_faults(rows, space, feed)):
        rows.clear(changes)
        feed.floor, feed.floor_ms, feed.full = revision, counters.state.date_ms, False
        for one in subscriptions:
            progress = replace(one.progress, cursor=revision, ahead=0, failing=0)
            feeds.put_subscription(rows, space, replace(one, generation=revision, progress=progress))
        report(Lost("the contents of the change feed", bucket.name))
    rows.store(rows_of(bucket, Kind.FEED), feed)
    return feed.state == "on"


def _links(rows: Draft, bucket: Bucket, report: Report) -> tuple[int, ...]:
    rules, key = replication.find_rules(rows, bucket), replication.rules_key(bucket)
    if rules is not None and all(replication.find_link(rows, bucket.space, one) for one in bucket.replication):
        needed = (key, rows_of(bucket), *map(target_key, rules.targets))
        if not any(one in rows.gaps for one in needed):
            return bucket.replication
    if rules or bucket.replication:
        rows.delete(key)
        report(Lost("replication rules", bucket.name))
    return ()


def _fill_backlogs(rows: Draft, counters: Counters, buckets: Mapping[int, Bucket]) -> None:
    """Rebuild the replication backlogs from the delivery states that the versions record. The verification after a
    restore finds anything else that a target lacks."""
    for link in replication.all_links(rows, DEFAULT_SPACE):
        bucket, key = buckets.get(link.bucket_id), replication.link_key(DEFAULT_SPACE, link.link_id)
        if bucket is None or link.link_id not in bucket.replication:
            rows.clear(key, replication.differences_key(DEFAULT_SPACE, link.link_id))
        else:
            rows.store(key, replace(link, waiting=0, waiting_bytes=0, failed=0))
    for key, value in rows.each(Kind.BACKLOG):
        rows.delete(key)
        if value:
            rows.put(SCRATCH + key, value)
    for bucket in buckets.values():
        for key, value in rows.each(rows_of(bucket, Kind.VERSION)) if bucket.replication else ():
            version, name = decode_version(value), object_key_of(key)
            for one in filter(None, map(version.delivery, bucket.replication)):
                old = rows.get(SCRATCH + replication.waiting_key(bucket.space, one.link, name, version.revision))
                if old or one.state == "pending":
                    new = Waiting(
                        name,
                        version.revision,
                        version.null,
                        version.size,
                        version.written_ms,
                        0,
                        stored_id=version.stored_id,
                    )
                    put_waiting(counters, bucket.space, one.link, None, replication.decode_waiting(old) if old else new)
    rows.clear(SCRATCH)
