"""Applies the commands that start verifications of replication links and record their progress. Does no I/O.

The steward compares the bucket with the target. The link stores the position and the counts, so that any steward can
continue the verification.
"""

from collections import Counter

from msgspec.structs import replace

from metaraft.protocol.command_and_query import Done
from metaraft.protocol.commands.replication import NoteLinkChecked, NoteVerified, ReplicaRepair, VerifyLinks
from metaraft.protocol.model import Bucket
from metaraft.protocol.replication import Delivery, Link, Position, Verification
from metaraft.protocol.results import Failed, Result, refused
from metaraft.protocol.slices import ALL_SLICES
from metaraft.rows import replication as stored
from metaraft.rows.encoding import encode_row
from metaraft.rows.schema import REVISION_MAX
from metaraft.rows.slices import slices_of
from metaraft.state.counters import Counters
from metaraft.state.replication_backlog import enqueue, link_of, note_copying, put_link, put_version
from metaraft.state.replication_resending import send_anew
from metaraft.state.versions import place_of, version_at

NAMED_MAX = 25
"""The maximum number of differences of each kind that a verification lists. Additional differences are only counted."""


def verify_links(counters: Counters, bucket: Bucket, command: VerifyLinks) -> Result:
    """Start or cancel the verification of a bucket's replicas at one or all of its targets."""
    links = [link for link in stored.links_of(counters.rows, bucket) if command.target in ("", link.target)]
    if not links:
        where = f" to {command.target[:80]!r}" if command.target else ""
        return refused("NoSuchRule", f"the bucket {bucket.name!r} is not replicated{where}")
    revision, options = counters.revise(bucket.space), (command.reads, command.repairs, command.overwrites)
    for link in links:
        old, new = link.verification, Verification(revision, counters.state.date_ms, *options)
        continues = old is not None and link.is_verifying and (old.reads, old.repairs, old.overwrites) == options
        if command.cancels or not continues:
            stored.replace_verification(counters.rows, bucket.space, link, None if command.cancels else new)
    return Done(revision)


def verify_earlier_replicas(counters: Counters, space: int) -> None:
    """Start a verification of every link that has sent replicas, when the cluster is upgraded to feature level 4.

    Releases of level 3 counted a replica as complete even if its target had dropped the encryption or the tags.
    """
    for link in list(stored.all_links(counters.rows, space)):
        if link.sent and not link.removed:
            new = Verification(counters.revise(space), counters.state.date_ms, cause="this cluster was upgraded")
            stored.replace_verification(counters.rows, space, link, new)


def note_link_checked(counters: Counters, space: int, command: NoteLinkChecked) -> Result:
    """Record that the steward has checked a replication target. Does nothing if the link was removed.

    If the target has lost a replica, a verification starts, or restarts from the beginning.
    """
    revision, link = counters.revise(space), stored.find_link(counters.rows, space, command.link)
    if link is None or link.removed:
        return Done(revision)
    if 0 < link.asked == command.asked:
        link = replace(link, answered=link.answered | slices_of(counters.rows, command.epoch))
        if link.answered == ALL_SLICES or command.still_fails:
            link = replace(link, asked=0, answered=0)
        put_link(counters, space, link)
    if command.has_lost:
        if link.verification is not None and link.is_verifying:
            new = _from_start(counters, space, link.verification)
        else:
            new = Verification(revision, counters.state.date_ms)
        new = replace(new, cause="the target has lost a replica")
        stored.replace_verification(counters.rows, space, replace(link, last_sent=None), new)
    return Done(revision)


def note_verified(counters: Counters, space: int, command: NoteVerified) -> Result:
    """Record the results of one step of a verification, and add the versions that need repair to the replication
    backlog."""
    rows, link = counters.rows, stored.find_link(counters.rows, space, command.link)
    if link is None or link.removed or (old := link.verification) is None or old.turn != command.turn:
        return Done(counters.revision(space))
    counters.revise(space)
    repaired = sum(_repair(counters, link, one, overwrites=old.overwrites) for one in command.repairs)
    if repaired:
        note_copying(counters, space, link.link_id)
    found, named = Counter(old.found), []
    for difference in command.differences:
        found[difference.kind] += 1
        if found[difference.kind] <= NAMED_MAX:
            named.append(difference)
    if named:
        before = stored.differences_of(rows, space, link.link_id)
        rows.put(stored.differences_key(space, link.link_id), encode_row((*before, *named)))
    new = replace(
        old,
        turn=counters.revision(space),
        position=command.position,
        unsendable=command.unsendable if old.position == Position() else old.unsendable,
        checked=old.checked + command.checked,
        checked_bytes=old.checked_bytes + command.checked_bytes,
        found=dict(found),
        repaired=old.repaired + repaired,
    )
    link = link_of(counters, space, link.link_id)
    if new.repairs and new.repaired and (new.position is None or new.position.side == "target"):
        again = replace(_from_start(counters, space, new), repairs=False, overwrites=False)
        stored.replace_verification(rows, space, link, again)
    # finished; its count of unsendable versions also corrects what feature levels below 4 did not count.
    elif new.position is None:
        ended = replace(new, date_ms=counters.state.date_ms)
        put_link(counters, space, replace(link, verification=ended, settled=new.unsendable - found["left_out"]))
    else:
        put_link(counters, space, replace(link, verification=new))
    return Done(counters.revision(space))


def _from_start(counters: Counters, space: int, old: Verification) -> Verification:
    begun = (counters.revision(space), counters.state.date_ms)
    return Verification(*begun, old.reads, old.repairs, old.overwrites, old.cause, repaired=old.repaired)


def _repair(counters: Counters, link: Link, repair: ReplicaRepair, *, overwrites: bool) -> bool:
    """Queue a version whose replica is missing or wrong to be sent again. Returns whether the version is in the
    backlog."""
    bucket = counters.bucket(link.bucket)
    assert bucket is not None, "a link is removed with its bucket"
    place = place_of(bucket, repair.key)
    if isinstance(place, Failed) or not 0 < repair.revision <= REVISION_MAX:
        return False
    if (found := version_at(counters, place, repair.revision)) is None:
        return False
    if not repair.replica_id:
        return send_anew(counters, bucket, link, repair.key, found.version, overwrites=overwrites)
    if not stored.find_waiting(counters.rows, bucket.space, link.link_id, repair.key, repair.revision):
        delivery = replace(found.version.delivery(link.link_id) or Delivery(link.link_id), version_id=repair.replica_id)
        put_version(counters, bucket, repair.key, enqueue(counters, bucket, delivery, repair.key, found.version))
    return True
