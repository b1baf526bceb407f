"""Keeps the backlogs in step with the versions of their buckets. Pure.

Rules:
* A version enters a backlog in the transaction that creates it or changes its tags or lock, so none is ever missed.
* As in S3, the rules at the time of the write decide where a version goes. A new replica goes nowhere, so two clusters
  that replicate to each other do not loop.
* A replica is written only if it follows the key's newest version. So a repeated or late request has no effect.
* The counters of a link are exact.
"""

from msgspec.structs import replace

from metaraft.protocol.model import Bucket, DeleteMarker, Version
from metaraft.protocol.replication import Delivery, Link, Replicas, Route, VersionOrigin, Waiting, route_of
from metaraft.protocol.results import Failed, refused
from metaraft.rows import replication as stored
from metaraft.rows.encoding import encode_row
from metaraft.rows.schema import versions_key
from metaraft.state.counters import Counters

# ---- what the commands on versions call


def superseded(origin: VersionOrigin | None, newest: Version | None) -> Failed | None:
    """The refusal ReplicaSuperseded if a replica must not become the newest version of its key, or None."""
    if origin is None or newest is None or origin.follows(newest.origin):
        return None
    return refused("ReplicaSuperseded", "the key already has this version or a newer one")


def as_replica(origin: VersionOrigin | None) -> Replicas | None:
    """The field `replicas` of a new version, which is a replica if it has an origin."""
    return None if origin is None else Replicas(origin)


def note_added(
    counters: Counters, bucket: Bucket, key: str, version: Version, newest: Version | None, *, send: bool
) -> Version:
    """A new version as it is to be stored after `newest`. With `send`, it enters the backlogs that it is meant for."""
    if version.replicas is not None or not (bucket.replication or (newest and newest.replicas)):
        return version
    order_ms = max(version.created_ms, 0 if newest is None else newest.origin.order_ms + 1)
    version = replace(version, replicas=Replicas(VersionOrigin("", version.revision, order_ms)))
    for link in stored.links_of(counters.rows, bucket) if send else ():
        if route_for(counters, bucket, link, key, version) is not None:
            version = enqueue(counters, bucket, Delivery(link.link_id), key, version)
    return version


def note_changed(counters: Counters, bucket: Bucket, key: str, old: Version, new: Version) -> Version:
    """A changed version as it is to be stored. Its replicas are to get its new tags or lock."""
    if new.replicas is None or new.origin.source or (old.tags, old.lock) == (new.tags, new.lock):
        return new
    for delivery in new.replicas.deliveries:
        if delivery.link in bucket.replication and (
            delivery.state == "completed"
            or stored.find_waiting(counters.rows, bucket.space, delivery.link, key, new.revision)
        ):
            new = enqueue(counters, bucket, delivery, key, new)
    return new


def note_removed(counters: Counters, bucket: Bucket, key: str, version: Version) -> None:
    """Take a version that is deleted permanently out of the backlogs."""
    for link_id in bucket.replication:
        if waiting := stored.find_waiting(counters.rows, bucket.space, link_id, key, version.revision):
            put_waiting(counters, bucket.space, link_id, waiting, None)


def awaits_replication(counters: Counters, bucket: Bucket, key: str, revision: int) -> bool:
    """Whether a version is in a backlog, or may still enter one."""
    return any(
        stored.is_unsearched(link, versions_key(bucket.space, bucket.bucket_id, key.encode()))
        or stored.find_waiting(counters.rows, bucket.space, link.link_id, key, revision)
        for link in stored.links_of(counters.rows, bucket)
    )


def needs_versioning(bucket: Bucket) -> Failed | None:
    """The refusal InvalidBucketState if the bucket's versioning must stay enabled, or None."""
    message = "A replication configuration is present on this bucket, so you cannot change the versioning state."
    return refused("InvalidBucketState", message) if bucket.replication else None


# ---- the rows


def route_for(counters: Counters, bucket: Bucket, link: Link, key: str, version: Version) -> Route | None:
    """The route by which a version goes over a link, if it does."""
    rules = stored.find_rules(counters.rows, bucket)
    assert rules is not None, "a bucket with links has rules"
    route = route_of(rules.routes, link.target, key, version.tags)
    if route is None or (isinstance(version.body, DeleteMarker) and not route.markers):
        return None
    is_kms = version.encryption is not None and version.encryption.mode == "kms"
    return None if is_kms and not route.kms else route


def enqueue(counters: Counters, bucket: Bucket, delivery: Delivery, key: str, version: Version) -> Version:
    """Put a version into a backlog, or give it a new turn there. Returns the version as it is to be stored."""
    old = stored.find_waiting(counters.rows, bucket.space, delivery.link, key, version.revision)
    since_ms = max(0, counters.state.date_ms) if old is None else old.since_ms
    new = Waiting(key, version.revision, version.null, version.size, since_ms, counters.revision(bucket.space))
    put_waiting(counters, bucket.space, delivery.link, old, new)
    return with_delivery(bucket, version, replace(delivery, state="pending"))


def with_delivery(bucket: Bucket, version: Version, delivery: Delivery) -> Version:
    """The version with a new state on one link, and without its states on links that have been removed."""
    before = () if version.replicas is None else version.replicas.deliveries
    others = (one for one in before if one.link != delivery.link and one.link in bucket.replication)
    return replace(version, replicas=Replicas(version.origin, (*others, delivery)))


def put_waiting(counters: Counters, space: int, link_id: int, old: Waiting | None, new: Waiting | None) -> None:
    """Add, replace or delete a version of a backlog, and count it."""
    rows, link, one = counters.rows, stored.find_link(counters.rows, space, link_id), new or old
    assert link is not None, "a backlog has a link"
    assert one is not None, "there is something to change"
    row_key = stored.waiting_key(space, link_id, one.key, one.revision)
    if new is None:
        rows.delete(row_key)
        rows.delete(stored.date_key(space, link_id, one))
    else:
        rows.put(row_key, encode_row(new))
        if old is None:
            rows.insert(stored.date_key(space, link_id, new), b"")
    added = (new is not None) - (old is not None)
    failed = link.failed + bool(new and new.failed) - bool(old and old.failed)
    waiting_bytes = link.waiting_bytes + added * one.size
    put_link(counters, space, replace(link, waiting=link.waiting + added, waiting_bytes=waiting_bytes, failed=failed))


def put_link(counters: Counters, space: int, link: Link) -> None:
    """Store a link."""
    counters.rows.put(stored.link_key(space, link.link_id), encode_row(link))
