"""Applies the commands that start verifications of replication links and record their progress. Does no I/O.

The steward compares the bucket with the target. The link stores the position and the counts, so that any steward can
continue the verification.
"""

from collections import Counter

from msgspec.structs import replace

from metaraft.protocol.command_and_query import Done
from metaraft.protocol.commands.replication import RecordLinkChecked, RecordVerificationStep, ReplicaRepair, VerifyLinks
from metaraft.protocol.model import Bucket
from metaraft.protocol.replication import Delivery, Link, Verification, VerificationCursor
from metaraft.protocol.results import Failed, Result, refused
from metaraft.protocol.slices import ALL_SLICES
from metaraft.rows import replication as stored
from metaraft.rows.encoding import encode_row
from metaraft.rows.schema import REVISION_MAX
from metaraft.rows.slices import slices_of_epoch
from metaraft.state.counters import Counters
from metaraft.state.replication_backlog import (
    enqueue_for_replication,
    get_replication_link,
    mark_link_copying_existing_versions,
    put_replication_link,
    put_version,
)
from metaraft.state.replication_resending import requeue_version_for_replication
from metaraft.state.versions import find_version_by_revision, locate_object

DIFFERENCES_LISTED_MAX = 25
"""The maximum number of differences of each kind that a verification lists. Additional differences are only counted."""


def start_or_cancel_link_verification(counters: Counters, bucket: Bucket, command: VerifyLinks) -> Result:
    """Start or cancel the verification of a bucket's replicas at one or all of its targets."""
    links = [link for link in stored.replication_links_of(counters.rows, bucket) if command.target in ("", link.target)]
    if not links:
        where = f" to {command.target[:80]!r}" if command.target else ""
        return refused("NoSuchRule", f"the bucket {bucket.name!r} is not replicated{where}")
    revision, options = counters.next_revision(bucket.space), (command.reads, command.repairs, command.overwrites)
    for link in links:
        old, new = link.verification, Verification(revision, counters.state.date_ms, *options)
        continues = old is not None and link.is_verifying and (old.reads, old.repairs, old.overwrites) == options
        if command.cancels or not continues:
            stored.replace_verification(counters.rows, bucket.space, link, None if command.cancels else new)
    return Done(revision)


def verify_replicas_after_upgrade(counters: Counters, space: int) -> None:
    """Start a verification of every link that has sent replicas, when the cluster is upgraded to feature level 4.

    Releases of level 3 counted a replica as complete even if its target had dropped the encryption or the tags.
    """
    for link in list(stored.all_replication_links(counters.rows, space)):
        if link.sent and not link.removed:
            new = Verification(counters.next_revision(space), counters.state.date_ms, cause="this cluster was upgraded")
            stored.replace_verification(counters.rows, space, link, new)


def record_link_checked(counters: Counters, space: int, command: RecordLinkChecked) -> Result:
    """Record that the steward has checked a replication target. Does nothing if the link was removed.

    If the target has lost a replica, a verification starts, or restarts from the beginning.
    """
    revision, link = counters.next_revision(space), stored.find_replication_link(counters.rows, space, command.link)
    if link is None or link.removed:
        return Done(revision)
    if 0 < link.asked == command.asked:
        link = replace(link, answered=link.answered | slices_of_epoch(counters.rows, command.epoch))
        if link.answered == ALL_SLICES or command.still_fails:
            link = replace(link, asked=0, answered=0)
        put_replication_link(counters, space, link)
    if command.has_lost:
        if link.verification is not None and link.is_verifying:
            new = _restart_verification(counters, space, link.verification)
        else:
            new = Verification(revision, counters.state.date_ms)
        new = replace(new, cause="the target has lost a replica")
        stored.replace_verification(counters.rows, space, replace(link, last_sent=None), new)
    return Done(revision)


def record_verification_step(counters: Counters, space: int, command: RecordVerificationStep) -> Result:
    """Record the results of one step of a verification, and add the versions that need repair to the replication
    backlog."""
    rows, link = counters.rows, stored.find_replication_link(counters.rows, space, command.link)
    if link is None or link.removed or (old := link.verification) is None or old.turn != command.turn:
        return Done(counters.revision(space))
    counters.next_revision(space)
    repaired = sum(_enqueue_replica_repair(counters, link, one, overwrites=old.overwrites) for one in command.repairs)
    if repaired:
        mark_link_copying_existing_versions(counters, space, link.link_id)
    found, named = Counter(old.found), []
    for difference in command.differences:
        found[difference.kind] += 1
        if found[difference.kind] <= DIFFERENCES_LISTED_MAX:
            named.append(difference)
    if named:
        before = stored.read_verification_differences(rows, space, link.link_id)
        rows.put(stored.verification_differences_key(space, link.link_id), encode_row((*before, *named)))
    new = replace(
        old,
        turn=counters.revision(space),
        position=command.position,
        unsendable=command.unsendable if old.position == VerificationCursor() else old.unsendable,
        checked=old.checked + command.checked,
        checked_bytes=old.checked_bytes + command.checked_bytes,
        found=dict(found),
        repaired=old.repaired + repaired,
    )
    link = get_replication_link(counters, space, link.link_id)
    if new.repairs and new.repaired and (new.position is None or new.position.side == "target"):
        again = replace(_restart_verification(counters, space, new), repairs=False, overwrites=False)
        stored.replace_verification(rows, space, link, again)
    # The verification is finished. Its count of the versions that cannot be replicated also corrects the link's
    # counter, which feature levels below 4 left incomplete.
    elif new.position is None:
        ended = replace(new, date_ms=counters.state.date_ms)
        put_replication_link(
            counters, space, replace(link, verification=ended, settled=new.unsendable - found["left_out"])
        )
    else:
        put_replication_link(counters, space, replace(link, verification=new))
    return Done(counters.revision(space))


def _restart_verification(counters: Counters, space: int, old: Verification) -> Verification:
    begun = (counters.revision(space), counters.state.date_ms)
    return Verification(*begun, old.reads, old.repairs, old.overwrites, old.cause, repaired=old.repaired)


def _enqueue_replica_repair(counters: Counters, link: Link, repair: ReplicaRepair, *, overwrites: bool) -> bool:
    """Queue a version whose replica is missing or wrong to be sent again. Returns whether the version is in the
    backlog."""
    bucket = counters.bucket(link.bucket)
    assert bucket is not None, "a link is removed with its bucket"
    location = locate_object(bucket, repair.key)
    if isinstance(location, Failed) or not 0 < repair.revision <= REVISION_MAX:
        return False
    if (found := find_version_by_revision(counters, location, repair.revision)) is None:
        return False
    if not repair.replica_id:
        return requeue_version_for_replication(counters, bucket, link, repair.key, found.version, overwrites=overwrites)
    if not stored.find_backlog_entry(counters.rows, bucket.space, link.link_id, repair.key, repair.revision):
        delivery = replace(
            found.version.delivery_on_link(link.link_id) or Delivery(link.link_id), version_id=repair.replica_id
        )
        put_version(
            counters, bucket, repair.key, enqueue_for_replication(counters, bucket, delivery, repair.key, found.version)
        )
    return True
