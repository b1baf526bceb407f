"""Applies the commands of bucket replication. Does no I/O (see `metaraft.state.machine`).

A **link** joins one bucket to one target. Its **backlog** lists the versions that still have to be sent.

Rules:
* A bucket has a row of replication rules if and only if it has links. It has one link for each target of the rules.
* The versions of a key enter a backlog in order, or all before any of them is sent. So the scan for existing versions
  skips versions that are older than a version which the target may already have.
"""

from itertools import islice

import msgspec
from msgspec.structs import replace

from metaraft.protocol.command_and_query import Done
from metaraft.protocol.commands.replication import (
    LINK_SCAN_ROWS_MAX,
    RULES_BYTES_MAX,
    AdvanceLink,
    RecordDeliveries,
    RecordDelivery,
    RecordLinkError,
    RequestLinkCheck,
    RequeueKey,
    SetReplication,
)
from metaraft.protocol.model import Bucket, Version
from metaraft.protocol.replication import LINK_VERIFICATION_LEVEL, LINKS_MAX, Link, ReplicationRuleSet
from metaraft.protocol.results import MESSAGE_CHARACTERS_MAX, Failed, Result, refused
from metaraft.rows import replication as stored
from metaraft.rows.encoding import encode_row
from metaraft.rows.schema import (
    REVISION_MAX,
    VERSION_TAIL_BYTES,
    Kind,
    bucket_key,
    prefix_range_end,
    version_key,
    versions_range_end,
)
from metaraft.rows.targets import find_target
from metaraft.state.counters import Counters
from metaraft.state.replication_backlog import (
    enqueue_existing_version,
    enqueue_for_replication,
    get_replication_link,
    is_delete_marker,
    put_replication_link,
    update_backlog_entry,
    with_replication_state,
)
from metaraft.state.replication_resending import keep_version_order_at_target, requeue_version_for_replication
from metaraft.state.slices import replace_blocking_reason
from metaraft.state.versions import ObjectLocation, find_version_by_revision, locate_object

_decode_version = msgspec.msgpack.Decoder(Version).decode


def set_replication(counters: Counters, bucket: Bucket, command: SetReplication) -> Result:
    """Replace or remove the replication rules of a bucket.

    If the rules that replicate existing versions to a target change, the scan for these versions starts again.
    """
    rows, space, rules = counters.rows, bucket.space, command.rules
    old = stored.find_replication_rules(rows, bucket)
    if command.replaces not in (None, b"" if old is None else old.document):
        return refused("RulesChanged", "the replication rules of the bucket have been changed meanwhile")
    if rules == old:
        return Done(counters.revision(space))
    if rules is None:
        delete_replication_rules_and_links(counters, bucket)
        counters.put_bucket(replace(bucket, replication=()))
        return Done(counters.next_revision(space))
    links = {link.target: link for link in stored.replication_links_of(rows, bucket)}
    failed = _check_replication_rules(counters, bucket, rules, len(set(rules.targets) - links.keys()))
    if failed is not None:
        return failed
    kept = []
    for target in dict.fromkeys(rules.targets):
        link = links.pop(target, None) or Link(counters.next_revision(space), bucket.name, bucket.bucket_id, target)
        if not any(route.existing for route in rules.rules_for_target(target)):
            link = replace(link, scan=None)
        elif old is None or rules.rules_for_target(target) != old.rules_for_target(target):
            start = bucket_key(space, bucket.bucket_id, Kind.VERSION)
            link = replace(link, scan=start, scan_began=counters.revision(space))
        put_replication_link(counters, space, link)
        kept.append(link.link_id)
    for link in links.values():
        _remove_replication_link(counters, space, link)
    rows.put(stored.replication_rules_key(bucket), encode_row(rules))
    counters.put_bucket(replace(bucket, replication=tuple(kept)))
    return Done(counters.next_revision(space))


def request_replication_target_checks(counters: Counters, bucket: Bucket, _command: RequestLinkCheck) -> Result:
    """Request that the steward checks all replication targets of a bucket and retries the failed versions. The request
    is stored in the bucket's record for each target (`Link`)."""
    revision = counters.next_revision(bucket.space)
    for link in stored.replication_links_of(counters.rows, bucket):
        put_replication_link(counters, bucket.space, replace(link, asked=revision, answered=0))
    return Done(revision)


def delete_replication_rules_and_links(counters: Counters, bucket: Bucket) -> None:
    """Delete the replication rules of a bucket and its record for each target (`Link`), if it has any."""
    if bucket.replication:
        counters.rows.delete(stored.replication_rules_key(bucket))
        for link in list(stored.replication_links_of(counters.rows, bucket)):
            _remove_replication_link(counters, bucket.space, link)


def _check_replication_rules(
    counters: Counters, bucket: Bucket, rules: ReplicationRuleSet, new_links: int
) -> Failed | None:
    if bucket.versioning != "enabled":
        message = "Versioning must be 'Enabled' on the bucket to apply a replication configuration"
        return refused("NoVersioning", message)
    if not rules.targets or len(encode_row(rules)) > RULES_BYTES_MAX:
        return refused("InvalidRequest", f"replication rules name a target, and have at most {RULES_BYTES_MAX} bytes")
    for name in rules.targets:
        target = find_target(counters.rows, name)
        if isinstance(target, Failed) or target.kind != "s3":
            return refused("NoSuchTarget", f"there is no S3 target {name[:80]!r}")
    if new_links and len(stored.all_replication_links(counters.rows, bucket.space)) + new_links > LINKS_MAX:
        return refused("InvalidRequest", f"a cluster replicates at most {LINKS_MAX} pairs of a bucket and a target")
    return None


def _remove_replication_link(counters: Counters, space: int, link: Link) -> None:
    stored.delete_verification_differences(counters.rows, space, link.link_id)
    if link.waiting:
        put_replication_link(counters, space, replace(link, removed=True, scan=None))
    else:
        counters.rows.delete(stored.replication_link_key(space, link.link_id))


# ---- the steward's commands


def run_link_background_batch(counters: Counters, space: int, command: AdvanceLink) -> Result:
    """Do one batch of background work for a replication link, which connects a bucket to one target.

    For a removed link, delete rows of its backlog. Otherwise continue the scan for existing versions to replicate.
    """
    rows, link = counters.rows, stored.find_replication_link(counters.rows, space, command.link)
    if link is not None and link.removed:
        start = stored.backlog_prefix(space, link.link_id)
        row_keys = [row_key for row_key, _ in islice(rows.scan(start, prefix_range_end(start)), 2 * LINK_SCAN_ROWS_MAX)]
        for row_key in row_keys or [stored.replication_link_key(space, link.link_id)]:
            rows.delete(row_key)
    elif link is not None and link.scan is not None:
        cursor = _scan_existing_versions(counters, _get_link_bucket(counters, link), link, link.scan)
        put_replication_link(
            counters, space, replace(stored.find_replication_link(rows, space, link.link_id) or link, scan=cursor)
        )
    return Done(counters.next_revision(space))


def _scan_existing_versions(counters: Counters, bucket: Bucket, link: Link, cursor: bytes) -> bytes | None:
    """Scan one batch of a bucket's existing versions, and add them to the link's replication backlog.

    Returns the row key at which to continue, or None if the scan is complete.
    """
    base = bucket_key(bucket.space, bucket.bucket_id, Kind.VERSION)
    for _ in range(LINK_SCAN_ROWS_MAX):
        row = counters.rows.first(cursor, prefix_range_end(base))
        if row is None:
            return None
        row_key, version = row[0], _decode_version(row[1])
        key, cursor = row_key[len(base) : -VERSION_TAIL_BYTES], row_key + b"\x00"
        if not enqueue_existing_version(counters, bucket, link, key.decode(), version):
            cursor = base + key + b"\x01"
    return cursor


def record_replication_attempt(counters: Counters, space: int, command: RecordDelivery) -> Result:
    """Record the result of an attempt to replicate a version. Does nothing if the version or its link was removed."""
    rows, delivery = counters.rows, command.delivery
    link, location = _find_link_and_location(counters, space, delivery.link, command.key)
    if link is None or location is None or not 0 < command.revision <= REVISION_MAX:
        return Done(counters.revision(space))
    waiting = stored.find_backlog_entry(rows, space, link.link_id, command.key, command.revision)
    if waiting is None:
        return Done(counters.revision(space))
    found = find_version_by_revision(counters, location, command.revision)
    assert found is not None, "a version leaves the backlog when it is removed"
    before = found.version.delivery_on_link(link.link_id)
    assert before is not None, "a version in a backlog has a delivery"
    # The version was queued for replication again after this attempt to send it had started.
    if before.origin is not None and before.origin.revision > command.turn:
        return Done(counters.revision(space))
    if command.is_missing and requeue_version_for_replication(
        counters, location.bucket, link, command.key, found.version
    ):
        return Done(counters.revision(space))
    delivery = replace(delivery, origin=before.origin, purpose="" if delivery.version_id else before.purpose)
    if delivery.state == "completed" and not before.version_id and before.purpose != "change":
        _count_sent_replica(counters, space, link, command.key, found.version)
    if before.origin is not None and delivery.version_id and not before.version_id:
        keep_version_order_at_target(
            counters, location.bucket, link.link_id, command.key, command.revision, before.origin
        )
    if waiting.turn != command.turn:
        delivery = replace(delivery, state="pending")
    elif command.error or delivery.state == "pending":
        error = command.error[:MESSAGE_CHARACTERS_MAX]
        update_backlog_entry(
            counters, space, link.link_id, waiting, replace(waiting, error=error, failed=delivery.state == "failed")
        )
    else:
        if delivery.state == "failed":
            link = get_replication_link(counters, space, link.link_id)
            put_replication_link(counters, space, replace(link, unsendable=link.unsendable + 1))
        update_backlog_entry(counters, space, link.link_id, waiting, None)
    rows.put(found.row_key, encode_row(with_replication_state(location.bucket, found.version, delivery)))
    return Done(counters.next_revision(space))


def record_replication_attempts(counters: Counters, space: int, command: RecordDeliveries) -> Result:
    """Record the results of several attempts to replicate versions."""
    for attempt in command.notes:
        record_replication_attempt(counters, space, attempt)
    return Done(counters.revision(space))


def _count_sent_replica(counters: Counters, space: int, link: Link, key: str, version: Version) -> None:
    if counters.state.level >= LINK_VERIFICATION_LEVEL and not is_delete_marker(version):
        link = replace(link, last_sent=(key, None if version.null else version.revision))
    put_replication_link(counters, space, replace(link, sent=link.sent + 1, sent_bytes=link.sent_bytes + version.size))


def record_link_error(counters: Counters, space: int, command: RecordLinkError) -> Result:
    """Store the error that keeps a steward from using a replication target. Does nothing if the link was removed."""
    if (link := stored.find_replication_link(counters.rows, space, command.link)) is not None:
        error, slices = replace_blocking_reason(
            counters, link.obstacles, command.epoch, command.error[:MESSAGE_CHARACTERS_MAX]
        )
        put_replication_link(counters, space, replace(link, error=error, error_slices=slices))
    return Done(counters.next_revision(space))


def requeue_newest_version(counters: Counters, space: int, command: RequeueKey) -> Result:
    """Put the newest replicated version of a key back into the link's backlog, so that it is sent again."""
    revision = counters.next_revision(space)
    link, location = _find_link_and_location(counters, space, command.link, command.key)
    if link is None or location is None:
        return Done(revision)
    for _, value in list(
        islice(counters.rows.scan(location.versions, versions_range_end(location.versions)), LINK_SCAN_ROWS_MAX)
    ):
        version = _decode_version(value)
        delivery = version.delivery_on_link(link.link_id)
        if delivery is not None and delivery.state in ("pending", "completed"):
            version = enqueue_for_replication(
                counters, location.bucket, replace(delivery, version_id=""), command.key, version
            )
            counters.rows.put(version_key(location.versions, version.revision), encode_row(version))
            break
    return Done(revision)


def _get_link_bucket(counters: Counters, link: Link) -> Bucket:
    bucket = counters.bucket(link.bucket)
    assert bucket is not None, "a link is removed with its bucket"
    return bucket


def _find_link_and_location(
    counters: Counters, space: int, link_id: int, key: str
) -> tuple[Link | None, ObjectLocation | None]:
    link = stored.find_replication_link(counters.rows, space, link_id)
    if link is None or link.removed:
        return None, None
    location = locate_object(_get_link_bucket(counters, link), key)
    return link, location if isinstance(location, ObjectLocation) else None
