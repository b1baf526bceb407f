"""Queues versions to be replicated again. Does no I/O.

This is needed if a version's replica is missing or wrong, or if the version has become current again.

Replication deletes no version at a target, and S3 cannot insert a version below another. So such a version is sent with
a later `VersionOrigin`, by which the target orders replicas, and arrives as a new version. The key's current version is
sent after it, so that it is also the current version at the target.
"""

from msgspec.structs import replace

from metaraft.protocol.model import Bucket, Version
from metaraft.protocol.replication import LINK_VERIFICATION_LEVEL, Delivery, Link, VersionOrigin
from metaraft.rows import replication as stored
from metaraft.state.counters import Counters
from metaraft.state.replication_backlog import (
    KEY_VERSIONS_MAX,
    enqueue_for_replication,
    find_replication_route,
    is_delete_marker,
    may_replicate,
    prioritize_key_in_backlog,
    put_version,
    read_newest_versions,
)


def replicate_newly_current_version(counters: Counters, bucket: Bucket, key: str, removed: Version) -> None:
    """Replicate the version that has become current because the key's newest version was `removed`.

    The version is sent only to targets that replicate deletions, unless `removed` is a delete marker.
    """
    if not bucket.replication or counters.state.level < LINK_VERIFICATION_LEVEL:
        return
    for link in stored.replication_links_of(counters.rows, bucket):
        # Whether the target may have the removed version. A removed replica counts only if it is a delete marker,
        # because deleting a replica must not hide the original at the other site.
        may_be_there = (
            is_delete_marker(removed) if removed.origin.source else removed.delivery_on_link(link.link_id) is not None
        )
        for version in read_newest_versions(counters, bucket, key, 1) if may_be_there else ():
            route = find_replication_route(counters, bucket, link, key, version)
            if (
                route is not None
                and (route.markers or is_delete_marker(removed))
                and may_replicate(counters, bucket, link, key, version)
            ):
                _enqueue_as_newer_version(counters, bucket, Delivery(link.link_id), key, version, removed.origin)
                if (before := version.delivery_on_link(link.link_id)) is not None and before.version_id:
                    prioritize_key_in_backlog(counters, bucket, link, key)


def requeue_version_for_replication(
    counters: Counters, bucket: Bucket, link: Link, key: str, version: Version, *, overwrites: bool = False
) -> bool:
    """Queue a version to be replicated again, followed by the key's current version. Returns whether the replication
    rules allow the version to be sent."""
    newest = read_newest_versions(counters, bucket, key, KEY_VERSIONS_MAX)
    current = next((one for one in newest if may_replicate(counters, bucket, link, key, one)), None)
    if current is None or not may_replicate(counters, bucket, link, key, version):
        return False
    delivery = Delivery(link.link_id, purpose="overwrite" if overwrites else "")
    _enqueue_as_newer_version(counters, bucket, delivery, key, version, newest[0].origin)
    if current.revision != version.revision:
        _enqueue_as_newer_version(counters, bucket, delivery, key, current, newest[0].origin)
    return True


def keep_version_order_at_target(
    counters: Counters, bucket: Bucket, link_id: int, key: str, revision: int, sent: VersionOrigin
) -> None:
    """Keep the versions of a key in order at the replication target, after one of them was sent again.

    The target orders replicas by their `VersionOrigin`, and `sent` is the value that this version was sent with. If the
    key's next waiting version has an earlier value, it is queued again with a later value.
    """
    if (waiting := stored.next_backlog_entry(counters.rows, bucket.space, link_id, key, revision)) is not None:
        [version] = read_newest_versions(counters, bucket, key, 1, below=waiting.revision + 1)
        delivery = version.delivery_on_link(link_id) or Delivery(link_id)
        if (delivery.origin or version).revision < sent.revision:
            _enqueue_as_newer_version(counters, bucket, Delivery(link_id), key, version, sent)


def _enqueue_as_newer_version(
    counters: Counters, bucket: Bucket, delivery: Delivery, key: str, version: Version, after: VersionOrigin
) -> None:
    origin = VersionOrigin("", counters.next_revision(bucket.space), max(counters.state.date_ms, after.order_ms + 1))
    put_version(
        counters, bucket, key, enqueue_for_replication(counters, bucket, replace(delivery, origin=origin), key, version)
    )
