"""Keeps the replication backlogs consistent with the versions in their buckets. Does no I/O.

A **link** joins one bucket to one target. Its **backlog** lists the versions that still have to be sent.

Rules:
* A version enters a backlog in the transaction that creates it or changes its tags or lock, so no version is ever
  missed.
* As in S3, the rules at the time of the write decide where a version is replicated. A new replica is not replicated
  again, so two clusters that replicate to each other do not loop.
* A replica is written only if it is newer than the key's newest version. So a repeated or late request has no effect.
* A change of tags or lock is sent to each site that has the version, except the site that the change came from.
* A delete marker that a lifecycle rule added never hides a replica that a target already has.
* The counters of a link are exact.
* A version that a client deletes permanently leaves the backlog, and is never sent.
* If two sites write the same key before either has the other's version, the later write by their clocks becomes current
  at both. The earlier version stays only at its own site, and has no replication status.
"""

from itertools import islice

import msgspec
from msgspec.structs import replace

from metaraft.protocol.model import Bucket, DeleteMarker, Version
from metaraft.protocol.originals import ORIGINALS_LEVEL, REVISION_DIGITS
from metaraft.protocol.replication import (
    LINK_VERIFICATION_LEVEL,
    BacklogEntry,
    Delivery,
    Link,
    ReplicationRoute,
    VersionOrigin,
    VersionReplication,
    matching_replication_rule,
)
from metaraft.protocol.results import Failed, refused
from metaraft.rows import replication as stored
from metaraft.rows.encoding import encode_row
from metaraft.rows.schema import REVISION_MAX, version_key, versions_prefix, versions_range_end
from metaraft.state.counters import Counters

KEY_VERSIONS_MAX = 32
"""The maximum number of versions of one key that a write examines for replication. The limit bounds the time to apply
the write."""

_decode_version = msgspec.msgpack.Decoder(Version).decode

# ---- hooks for the commands that change versions


def check_replica_not_superseded(origin: VersionOrigin | None, newest: Version | None) -> Failed | None:
    """Return the error ReplicaSuperseded if the key already has the version that is arriving by replication, or a newer
    version. Otherwise return None."""
    if origin is None or newest is None or origin.is_newer_than(newest.origin):
        return None
    return refused("ReplicaSuperseded", "the key already has this version or a newer one")


def replication_state_for_origin(origin: VersionOrigin | None) -> VersionReplication | None:
    """Return the initial replication state (`Version.replicas`) of a new version. If `origin` is set, the version was
    replicated here from another site."""
    return None if origin is None else VersionReplication(origin)


def replicate_new_version(
    counters: Counters, bucket: Bucket, key: str, version: Version, newest: Version | None, *, send: bool
) -> Version:
    """Queue a new version for replication, and return the version with its replication state, ready to be stored.

    `newest` is the key's newest version so far. If `send` is false, the version is not added to any backlog.
    """
    if version.replicas is not None or not (bucket.replication or (newest and newest.replicas)):
        return version
    order_ms = max(version.written_ms, 0 if newest is None else newest.origin.order_ms + 1)
    version = replace(version, replicas=VersionReplication(VersionOrigin("", version.revision, order_ms)))
    for link in stored.replication_links_of(counters.rows, bucket) if send else ():
        if (route := find_replication_route(counters, bucket, link, key, version)) is None:
            continue
        if _is_kms_version_withheld(route, version):
            version = _mark_version_unreplicable(counters, bucket, link.link_id, version)
            continue
        goes_first = _is_copying_existing_versions(counters, link) and _enqueue_key_ahead_of_scan(
            counters, bucket, link, key
        )
        version = enqueue_for_replication(counters, bucket, Delivery(link.link_id), key, version)
        if goes_first:
            counters.rows.put(stored.backlog_priority_key(bucket.space, link.link_id, key), b"")
    if (
        send
        and is_delete_marker(version)
        and not _replication_states_of(version)
        and counters.state.level >= LINK_VERIFICATION_LEVEL
    ):
        version = replace(version, replicas=VersionReplication(version.origin, by_client=True))
    return version


def replicate_version_change(
    counters: Counters, bucket: Bucket, key: str, old: Version, new: Version, sender_version: str = ""
) -> Version:
    """Queue a changed version for replication, so that its replicas get its new tags, lock or encryption mode.

    Returns the version with its replication state, ready to be stored. If the change comes from another site,
    `sender_version` is the version's revision at that site.
    """
    is_changed = (old.tags, old.lock) != (new.tags, new.lock)
    follows_all = counters.state.level >= LINK_VERIFICATION_LEVEL
    if new.origin.source:
        is_changed &= follows_all
    elif follows_all:
        is_changed |= old.encryption_mode != new.encryption_mode
    if new.replicas is None or not is_changed:
        return new
    senders = () if not sender_version else (sender_version, "null") if new.origin.source else (sender_version,)
    had_other_link = any(one.link not in bucket.replication for one in new.replicas.deliveries)
    for delivery in new.replicas.deliveries:
        if (
            delivery.link in bucket.replication
            and _sender_version_of_replica(counters, delivery) not in senders
            and (
                delivery.state == "completed"
                or stored.find_backlog_entry(counters.rows, bucket.space, delivery.link, key, new.revision)
            )
        ):
            new = enqueue_for_replication(counters, bucket, delivery, key, new)
    for link in stored.replication_links_of(counters.rows, bucket) if follows_all else ():
        known = new.delivery_on_link(link.link_id)
        may_be_there = (new.origin.source or had_other_link) if known is None else known.state == "superseded"
        if may_be_there and not sender_version and may_replicate(counters, bucket, link, key, new):
            new = enqueue_for_replication(counters, bucket, Delivery(link.link_id, purpose="change"), key, new)
        if known is not None and known.version_id:
            prioritize_key_in_backlog(counters, bucket, link, key)
    return new


def _sender_version_of_replica(counters: Counters, delivery: Delivery) -> str:
    """Return the value by which a replication target identifies its replica (`sender_version`) when it replicates a
    change of that replica back to this site.

    The replica's version id cannot be used for this, because the replicas at all targets have the same id.
    """
    if counters.state.level < ORIGINALS_LEVEL:
        return delivery.version_id
    return f"{delivery.revision:016x}" if delivery.revision else delivery.version_id[:REVISION_DIGITS]


def remove_version_from_backlogs(counters: Counters, bucket: Bucket, key: str, version: Version) -> None:
    """Remove a permanently deleted version from the replication backlogs and from their counters."""
    for link_id in bucket.replication:
        if waiting := stored.find_backlog_entry(counters.rows, bucket.space, link_id, key, version.revision):
            update_backlog_entry(counters, bucket.space, link_id, waiting, None)
        else:
            _offset_unreplicable_count(counters, bucket, link_id, version)


def awaits_replication(counters: Counters, bucket: Bucket, key: str, revision: int) -> bool:
    """Return whether a version is in a replication backlog, or may still be added to one by the scan for existing
    versions."""
    return any(
        stored.is_awaiting_existing_versions_scan(link, versions_prefix(bucket.space, bucket.bucket_id, key.encode()))
        or stored.find_backlog_entry(counters.rows, bucket.space, link.link_id, key, revision)
        for link in stored.replication_links_of(counters.rows, bucket)
    )


def check_replication_allows_versioning_change(bucket: Bucket) -> Failed | None:
    """Return the error InvalidBucketState if the bucket is replicated, so that its versioning must stay enabled.
    Otherwise return None."""
    message = "A replication configuration is present on this bucket, so you cannot change the versioning state."
    return refused("InvalidBucketState", message) if bucket.replication else None


# ---- existing versions


def enqueue_existing_version(counters: Counters, bucket: Bucket, link: Link, key: str, version: Version) -> bool:
    """Add an existing version to a link's backlog, if the rules replicate it and it was not handled before.

    Returns whether the scan should continue with the older versions of the same key.
    """
    delivery = version.delivery_on_link(link.link_id)
    is_left_out = (
        counters.state.level >= LINK_VERIFICATION_LEVEL
        and delivery is not None
        and delivery.state == "failed"
        and version.encryption_mode == "kms"
        and not stored.find_backlog_entry(counters.rows, bucket.space, link.link_id, key, version.revision)
    )
    if delivery is not None and not is_left_out:
        return version.revision > link.scan_began
    route = find_replication_route(counters, bucket, link, key, version)
    if route is None or not route.existing or _may_be_marker_hiding_replica(counters, bucket, key, version):
        return True
    if not _is_kms_version_withheld(route, version):
        put_version(
            counters, bucket, key, enqueue_for_replication(counters, bucket, Delivery(link.link_id), key, version)
        )
        mark_link_copying_existing_versions(counters, bucket.space, link.link_id)
    elif not is_left_out:
        put_version(counters, bucket, key, _mark_version_unreplicable(counters, bucket, link.link_id, version))
    return True


def _may_be_marker_hiding_replica(counters: Counters, bucket: Bucket, key: str, version: Version) -> bool:
    """Return whether a version may be a delete marker from a lifecycle rule that would hide a replica at the target.

    That is the case if the version below the marker was replicated, or has been deleted.
    """
    if counters.state.level < LINK_VERIFICATION_LEVEL or not may_be_lifecycle_delete_marker(bucket, version):
        return False
    older = read_newest_versions(counters, bucket, key, 1, below=version.revision)
    return not older or (
        not is_delete_marker(older[0]) and bool(_replication_states_of(older[0]) or older[0].origin.source)
    )


def may_be_lifecycle_delete_marker(bucket: Bucket, version: Version) -> bool:
    """Return whether a version is a delete marker that a lifecycle rule may have added.

    Below feature level 4, delete markers do not record who added them.
    """
    replicas = version.replicas or VersionReplication(version.origin)
    is_clients = replicas.by_client or replicas.deliveries or replicas.origin.source or version.owner != bucket.owner
    return is_delete_marker(version) and not is_clients


def _enqueue_key_ahead_of_scan(counters: Counters, bucket: Bucket, link: Link, key: str) -> bool:
    """Queue the existing versions of one key for replication before the scan for existing versions reaches the key,
    unless the key has too many versions.

    Returns whether the key is ready to be sent.
    """
    start = versions_prefix(bucket.space, bucket.bucket_id, key.encode())
    if link.scan is None or not stored.is_awaiting_existing_versions_scan(link, start):
        return True
    versions = read_newest_versions(counters, bucket, key, KEY_VERSIONS_MAX + 1)
    if versions and (newest := versions[0].delivery_on_link(link.link_id)) is not None and newest.state == "completed":
        return True
    if link.scan > start or len(versions) > KEY_VERSIONS_MAX:
        return False
    for version in versions:
        if not enqueue_existing_version(counters, bucket, link, key, version):
            break
    return True


def mark_link_copying_existing_versions(counters: Counters, space: int, link_id: int) -> None:
    """Record that a replication link is copying the versions that existed before its rule, because such versions have
    entered its backlog."""
    if (
        counters.state.level >= LINK_VERIFICATION_LEVEL
        and not (link := get_replication_link(counters, space, link_id)).copying
    ):
        put_replication_link(counters, space, replace(link, copying=True))


def prioritize_key_in_backlog(counters: Counters, bucket: Bucket, link: Link, key: str) -> None:
    """Give priority in the replication backlog to the waiting versions of a key that has already been replicated. They
    are sent before those versions of other keys that existed before the replication rule."""
    if _is_copying_existing_versions(counters, link) and stored.next_backlog_entry(
        counters.rows, bucket.space, link.link_id, key
    ):
        counters.rows.put(stored.backlog_priority_key(bucket.space, link.link_id, key), b"")


def _is_copying_existing_versions(counters: Counters, link: Link) -> bool:
    return counters.state.level >= LINK_VERIFICATION_LEVEL and (link.copying or link.scan is not None)


# ---- which versions are replicated


def find_replication_route(
    counters: Counters, bucket: Bucket, link: Link, key: str, version: Version
) -> ReplicationRoute | None:
    """Return the replication rule that applies to a version on a link, or None.

    The rule either sends the version, or withholds it because it is encrypted with SSE-KMS.
    """
    rules = stored.find_replication_rules(counters.rows, bucket)
    assert rules is not None, "a bucket with links has rules"
    route = matching_replication_rule(rules.routes, link.target, key, version.tags)
    if route is None or (is_delete_marker(version) and not route.markers):
        return None
    return None if _is_kms_version_withheld(route, version) and not route.withholds else route


def may_replicate(counters: Counters, bucket: Bucket, link: Link, key: str, version: Version) -> bool:
    """Return whether the current replication rules cover a version, and the version can be replicated."""
    route = find_replication_route(counters, bucket, link, key, version)
    is_covered = route is not None and not _is_kms_version_withheld(route, version)
    return is_covered and version.encryption_mode != "customer" and not may_be_lifecycle_delete_marker(bucket, version)


def _is_kms_version_withheld(route: ReplicationRoute, version: Version) -> bool:
    return version.encryption_mode == "kms" and not route.kms


def is_delete_marker(version: Version) -> bool:
    return isinstance(version.body, DeleteMarker)


def _replication_states_of(version: Version) -> tuple[Delivery, ...]:
    return () if version.replicas is None else version.replicas.deliveries


def _mark_version_unreplicable(counters: Counters, bucket: Bucket, link_id: int, version: Version) -> Version:
    link = get_replication_link(counters, bucket.space, link_id)
    put_replication_link(counters, bucket.space, replace(link, unsendable=link.unsendable + 1))
    return with_replication_state(bucket, version, Delivery(link_id, "failed"))


def _offset_unreplicable_count(counters: Counters, bucket: Bucket, link_id: int, version: Version) -> None:
    """If an object version outside the replication backlog was counted as impossible to replicate on a link, cancel
    that count by incrementing the link's offsetting counter, `settled`. Call this when the version is deleted or queued
    again."""
    delivery = version.delivery_on_link(link_id)
    if delivery is not None and delivery.state == "failed" and counters.state.level >= LINK_VERIFICATION_LEVEL:
        link = get_replication_link(counters, bucket.space, link_id)
        put_replication_link(counters, bucket.space, replace(link, settled=link.settled + 1))


# ---- rows


def read_newest_versions(
    counters: Counters, bucket: Bucket, key: str, limit: int, *, below: int = REVISION_MAX
) -> list[Version]:
    """Return up to `limit` versions of a key whose revisions are less than `below`, newest first."""
    start = versions_prefix(bucket.space, bucket.bucket_id, key.encode())
    rows = counters.rows.scan(version_key(start, below - 1), versions_range_end(start))
    return [_decode_version(value) for _, value in islice(rows, limit)]


def put_version(counters: Counters, bucket: Bucket, key: str, version: Version) -> None:
    """Overwrite the row of a version whose replication state has changed."""
    start = versions_prefix(bucket.space, bucket.bucket_id, key.encode())
    counters.rows.put(version_key(start, version.revision), encode_row(version))


def enqueue_for_replication(
    counters: Counters, bucket: Bucket, delivery: Delivery, key: str, version: Version
) -> Version:
    """Add a version to a replication backlog, or mark it to be sent again if it is already there.

    Returns the version with its replication state, ready to be stored.
    """
    old = stored.find_backlog_entry(counters.rows, bucket.space, delivery.link, key, version.revision)
    if old is None:
        _offset_unreplicable_count(counters, bucket, delivery.link, version)
    since_ms = max(0, counters.state.date_ms) if old is None else old.since_ms
    new = BacklogEntry(
        key,
        version.revision,
        version.null,
        version.size,
        since_ms,
        counters.revision(bucket.space),
        stored_id=version.stored_id,
    )
    update_backlog_entry(counters, bucket.space, delivery.link, old, new)
    return with_replication_state(bucket, version, replace(delivery, state="pending"))


def with_replication_state(bucket: Bucket, version: Version, delivery: Delivery) -> Version:
    """Return the version with `delivery` as its replication state for one target. Its states for targets that were
    removed are dropped."""
    others = (
        one for one in _replication_states_of(version) if one.link != delivery.link and one.link in bucket.replication
    )
    return replace(version, replicas=VersionReplication(version.origin, (*others, delivery)))


def update_backlog_entry(
    counters: Counters, space: int, link_id: int, old: BacklogEntry | None, new: BacklogEntry | None
) -> None:
    """Add, replace or delete an entry of a replication backlog, and update the link's counters. None stands for no
    entry."""
    rows, link, one = counters.rows, get_replication_link(counters, space, link_id), new or old
    assert one is not None, "there is something to change"
    row_key = stored.backlog_entry_key(space, link_id, one.key, one.revision)
    if new is None:
        rows.delete(row_key)
        rows.delete(stored.backlog_date_key(space, link_id, one))
        express = stored.backlog_priority_key(space, link_id, one.key)
        if rows.get(express) is not None and stored.next_backlog_entry(rows, space, link_id, one.key) is None:
            rows.delete(express)
        link = replace(link, copying=link.copying and link.waiting > 1)
    else:
        rows.put(row_key, encode_row(new))
        if old is None:
            rows.insert(stored.backlog_date_key(space, link_id, new), b"")
    added = (new is not None) - (old is not None)
    failed = link.failed + bool(new and new.failed) - bool(old and old.failed)
    waiting_bytes = link.waiting_bytes + added * one.size
    put_replication_link(
        counters, space, replace(link, waiting=link.waiting + added, waiting_bytes=waiting_bytes, failed=failed)
    )


def get_replication_link(counters: Counters, space: int, link_id: int) -> Link:
    """Return a replication link with its current counters. The link must exist."""
    link = stored.find_replication_link(counters.rows, space, link_id)
    assert link is not None, "a backlog has a link"
    return link


def put_replication_link(counters: Counters, space: int, link: Link) -> None:
    """Write the row of a replication link."""
    counters.rows.put(stored.replication_link_key(space, link.link_id), encode_row(link))
