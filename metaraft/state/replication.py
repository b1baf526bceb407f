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
    ROWS_MAX,
    RULES_BYTES_MAX,
    AdvanceLink,
    AskLinks,
    NoteDeliveries,
    NoteDelivery,
    NoteLinkError,
    RecheckKey,
    SetReplication,
)
from metaraft.protocol.model import Bucket, Version
from metaraft.protocol.replication import LINKS_MAX, VERIFYING_LEVEL, Link, Rules
from metaraft.protocol.results import MESSAGE_CHARACTERS_MAX, Failed, Result, refused
from metaraft.rows import replication as stored
from metaraft.rows.encoding import encode_row
from metaraft.rows.schema import (
    REVISION_MAX,
    VERSION_TAIL_BYTES,
    Kind,
    bucket_key,
    successor,
    version_key,
    versions_stop,
)
from metaraft.rows.targets import find_target
from metaraft.state.counters import Counters
from metaraft.state.replication_backlog import (
    enqueue,
    is_marker,
    link_of,
    offer_existing,
    put_link,
    put_waiting,
    with_delivery,
)
from metaraft.state.replication_resending import keep_order, send_anew
from metaraft.state.slices import with_obstacle
from metaraft.state.versions import Place, place_of, version_at

_decode_version = msgspec.msgpack.Decoder(Version).decode


def set_replication(counters: Counters, bucket: Bucket, command: SetReplication) -> Result:
    """Replace or remove the replication rules of a bucket.

    If the rules that replicate existing versions to a target change, the scan for these versions starts again.
    """
    rows, space, rules = counters.rows, bucket.space, command.rules
    old = stored.find_rules(rows, bucket)
    if command.replaces not in (None, b"" if old is None else old.document):
        return refused("RulesChanged", "the replication rules of the bucket have been changed meanwhile")
    if rules == old:
        return Done(counters.revision(space))
    if rules is None:
        drop_replication(counters, bucket)
        counters.put_bucket(replace(bucket, replication=()))
        return Done(counters.revise(space))
    links = {link.target: link for link in stored.links_of(rows, bucket)}
    failed = _invalid(counters, bucket, rules, len(set(rules.targets) - links.keys()))
    if failed is not None:
        return failed
    kept = []
    for target in dict.fromkeys(rules.targets):
        link = links.pop(target, None) or Link(counters.revise(space), bucket.name, bucket.bucket_id, target)
        if not any(route.existing for route in rules.routes_to(target)):
            link = replace(link, scan=None)
        elif old is None or rules.routes_to(target) != old.routes_to(target):
            start = bucket_key(space, bucket.bucket_id, Kind.VERSION)
            link = replace(link, scan=start, scan_began=counters.revision(space))
        put_link(counters, space, link)
        kept.append(link.link_id)
    for link in links.values():
        _remove(counters, space, link)
    rows.put(stored.rules_key(bucket), encode_row(rules))
    counters.put_bucket(replace(bucket, replication=tuple(kept)))
    return Done(counters.revise(space))


def ask_links(counters: Counters, bucket: Bucket, _command: AskLinks) -> Result:
    """Ask the steward to check all replication targets of a bucket and to retry failed versions. The request is stored
    in each link."""
    revision = counters.revise(bucket.space)
    for link in stored.links_of(counters.rows, bucket):
        put_link(counters, bucket.space, replace(link, asked=revision, answered=0))
    return Done(revision)


def drop_replication(counters: Counters, bucket: Bucket) -> None:
    """Delete the replication rules and the links of a bucket, if it has any."""
    if bucket.replication:
        counters.rows.delete(stored.rules_key(bucket))
        for link in list(stored.links_of(counters.rows, bucket)):
            _remove(counters, bucket.space, link)


def _invalid(counters: Counters, bucket: Bucket, rules: Rules, new_links: int) -> Failed | None:
    if bucket.versioning != "enabled":
        message = "Versioning must be 'Enabled' on the bucket to apply a replication configuration"
        return refused("NoVersioning", message)
    if not rules.targets or len(encode_row(rules)) > RULES_BYTES_MAX:
        return refused("InvalidRequest", f"replication rules name a target, and have at most {RULES_BYTES_MAX} bytes")
    for name in rules.targets:
        target = find_target(counters.rows, name)
        if isinstance(target, Failed) or target.kind != "s3":
            return refused("NoSuchTarget", f"there is no S3 target {name[:80]!r}")
    if new_links and len(stored.all_links(counters.rows, bucket.space)) + new_links > LINKS_MAX:
        return refused("InvalidRequest", f"a cluster replicates at most {LINKS_MAX} pairs of a bucket and a target")
    return None


def _remove(counters: Counters, space: int, link: Link) -> None:
    stored.forget_differences(counters.rows, space, link.link_id)
    if link.waiting:
        put_link(counters, space, replace(link, removed=True, scan=None))
    else:
        counters.rows.delete(stored.link_key(space, link.link_id))


# ---- the steward's commands


def advance_link(counters: Counters, space: int, command: AdvanceLink) -> Result:
    """Do one batch of background work for a replication link.

    For a removed link, delete rows of its backlog. Otherwise continue the scan for existing versions to replicate.
    """
    rows, link = counters.rows, stored.find_link(counters.rows, space, command.link)
    if link is not None and link.removed:
        start = stored.backlog_key(space, link.link_id)
        row_keys = [row_key for row_key, _ in islice(rows.scan(start, successor(start)), 2 * ROWS_MAX)]
        for row_key in row_keys or [stored.link_key(space, link.link_id)]:
            rows.delete(row_key)
    elif link is not None and link.scan is not None:
        cursor = _search(counters, _bucket_of(counters, link), link, link.scan)
        put_link(counters, space, replace(stored.find_link(rows, space, link.link_id) or link, scan=cursor))
    return Done(counters.revise(space))


def _search(counters: Counters, bucket: Bucket, link: Link, cursor: bytes) -> bytes | None:
    """Scan one batch of a bucket's existing versions, and add them to the link's replication backlog.

    Returns the row key at which to continue, or None if the scan is complete.
    """
    base = bucket_key(bucket.space, bucket.bucket_id, Kind.VERSION)
    for _ in range(ROWS_MAX):
        row = counters.rows.first(cursor, successor(base))
        if row is None:
            return None
        row_key, version = row[0], _decode_version(row[1])
        key, cursor = row_key[len(base) : -VERSION_TAIL_BYTES], row_key + b"\x00"
        if not offer_existing(counters, bucket, link, key.decode(), version):
            cursor = base + key + b"\x01"
    return cursor


def note_delivery(counters: Counters, space: int, command: NoteDelivery) -> Result:
    """Record the result of an attempt to replicate a version. Does nothing if the version or its link was removed."""
    rows, delivery = counters.rows, command.delivery
    link, place = _place_on(counters, space, delivery.link, command.key)
    if link is None or place is None or not 0 < command.revision <= REVISION_MAX:
        return Done(counters.revision(space))
    waiting = stored.find_waiting(rows, space, link.link_id, command.key, command.revision)
    if waiting is None:
        return Done(counters.revision(space))
    found = version_at(counters, place, command.revision)
    assert found is not None, "a version leaves the backlog when it is removed"
    before = found.version.delivery(link.link_id)
    assert before is not None, "a version in a backlog has a delivery"
    # The version was queued again after this attempt started.
    if before.origin is not None and before.origin.revision > command.turn:
        return Done(counters.revision(space))
    if command.is_missing and send_anew(counters, place.bucket, link, command.key, found.version):
        return Done(counters.revision(space))
    delivery = replace(delivery, origin=before.origin, purpose="" if delivery.version_id else before.purpose)
    if delivery.state == "completed" and not before.version_id and before.purpose != "change":
        _count_sent(counters, space, link, command.key, found.version)
    if before.origin is not None and delivery.version_id and not before.version_id:
        keep_order(counters, place.bucket, link.link_id, command.key, command.revision, before.origin)
    if waiting.turn != command.turn:
        delivery = replace(delivery, state="pending")
    elif command.error or delivery.state == "pending":
        error = command.error[:MESSAGE_CHARACTERS_MAX]
        put_waiting(
            counters, space, link.link_id, waiting, replace(waiting, error=error, failed=delivery.state == "failed")
        )
    else:
        if delivery.state == "failed":
            link = link_of(counters, space, link.link_id)
            put_link(counters, space, replace(link, unsendable=link.unsendable + 1))
        put_waiting(counters, space, link.link_id, waiting, None)
    rows.put(found.row_key, encode_row(with_delivery(place.bucket, found.version, delivery)))
    return Done(counters.revise(space))


def note_deliveries(counters: Counters, space: int, command: NoteDeliveries) -> Result:
    """Record the results of several attempts to replicate versions."""
    for note in command.notes:
        note_delivery(counters, space, note)
    return Done(counters.revision(space))


def _count_sent(counters: Counters, space: int, link: Link, key: str, version: Version) -> None:
    if counters.state.level >= VERIFYING_LEVEL and not is_marker(version):
        link = replace(link, last_sent=(key, None if version.null else version.revision))
    put_link(counters, space, replace(link, sent=link.sent + 1, sent_bytes=link.sent_bytes + version.size))


def note_link_error(counters: Counters, space: int, command: NoteLinkError) -> Result:
    """Store the error that keeps a steward from using a replication target. Does nothing if the link was removed."""
    if (link := stored.find_link(counters.rows, space, command.link)) is not None:
        error, slices = with_obstacle(counters, link.obstacles, command.epoch, command.error[:MESSAGE_CHARACTERS_MAX])
        put_link(counters, space, replace(link, error=error, error_slices=slices))
    return Done(counters.revise(space))


def recheck_key(counters: Counters, space: int, command: RecheckKey) -> Result:
    """Put the newest replicated version of a key back into the link's backlog, so that it is sent again."""
    revision = counters.revise(space)
    link, place = _place_on(counters, space, command.link, command.key)
    if link is None or place is None:
        return Done(revision)
    for _, value in list(islice(counters.rows.scan(place.versions, versions_stop(place.versions)), ROWS_MAX)):
        version = _decode_version(value)
        delivery = version.delivery(link.link_id)
        if delivery is not None and delivery.state in ("pending", "completed"):
            version = enqueue(counters, place.bucket, replace(delivery, version_id=""), command.key, version)
            counters.rows.put(version_key(place.versions, version.revision), encode_row(version))
            break
    return Done(revision)


def _bucket_of(counters: Counters, link: Link) -> Bucket:
    bucket = counters.bucket(link.bucket)
    assert bucket is not None, "a link is removed with its bucket"
    return bucket


def _place_on(counters: Counters, space: int, link_id: int, key: str) -> tuple[Link | None, Place | None]:
    link = stored.find_link(counters.rows, space, link_id)
    if link is None or link.removed:
        return None, None
    place = place_of(_bucket_of(counters, link), key)
    return link, place if isinstance(place, Place) else None
