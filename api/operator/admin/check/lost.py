"""Deletes the versions and uploads whose chunks are lost, after their owner has accepted the loss.

Rules:
* Only the objects that the check listed are deleted, and only if they are unchanged. A version that was overwritten
  since the check is kept.
* Just before the deletion, all disks are searched for the chunks again. A chunk is lost only if one of its blocks is
  valid on no disk.
* Nothing is deleted while a daemon does not respond, because that daemon may have a replica.
* A lost version is also removed from the snapshots and the history of its bucket.
* A version under object lock is kept, and the other versions are still deleted.
* The references of the deleted objects are removed immediately, so that the chunks are no longer reported as lost.
"""

from collections.abc import Callable, Iterable
from itertools import batched

import msgspec

from api.core.data.chunk_rows import Place
from api.operator.admin.action import Admin
from api.operator.admin.check.comparison import Affected, Comparison, affected
from api.operator.admin.check.replicas import ReplicaCheck
from api.operator.admin.check.trace import trace
from api.runtime.workers.throttle import throttled
from cluster.errors import Refused, Unavailable, suppress_refused
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.commands.bucket_snapshots import EraseKey
from metaraft.protocol.commands.chunks import Dereference
from metaraft.protocol.commands.objects import Condition, DeleteObject
from metaraft.protocol.commands.uploads import AbortUpload
from metaraft.protocol.model import Which
from metaraft.protocol.queries.chunks import Reference
from metaraft.protocol.queries.objects import GetObject

_AT_ONCE = 100
"""The number of objects that are deleted after one search of the disks."""

_REFERENCES = 1000
"""The number of references that one `Dereference` command removes. This is the command's limit."""

_GONE = ("NoSuchBucket", "NoSuchKey", "NoSuchVersion", "NoSuchUpload", "PreconditionFailed")


class Deletion(msgspec.Struct, frozen=True):
    """A plan to permanently delete `objects`, because they reference lost `chunks`."""

    chunks: frozenset[Place]
    objects: list[Affected]


def plan_deletion(comparison: Comparison) -> Deletion:
    """Plan the deletion of the objects that a comparison has listed as lost.

    Raises Unavailable (DaemonsDown) if a chunk daemon did not respond to the comparison.
    """
    _require_all(comparison.report.silent)
    return Deletion(comparison.lost, [one for one in comparison.report.objects if one.lost])


async def apply_deletion(
    admin: Admin, plan: Deletion, on_deleted: Callable[[Affected], object], on_locked: Callable[[Affected, str], object]
) -> None:
    """Delete each object of the plan that still has a lost chunk.

    `on_locked` is called with each version that object lock protects, and with the reason.

    Raises Unavailable (DaemonsDown) if a chunk daemon does not respond, and the errors of the metadata client.
    `on_deleted` has then been called for each object that was deleted before the error.
    """
    names = {(one.revision, one.upload_id) for one in plan.objects}
    found: list[tuple[Reference, set[Place]]] = []

    def note(reference: Reference, places: set[Place]) -> None:
        if (reference.revision, reference.upload_id.hex()) in names:
            found.append((reference, places))

    await trace(admin.meta, plan.chunks, note)
    check = ReplicaCheck(admin)
    await check.space()
    for batch in batched(found, _AT_ONCE, strict=False):
        faults = await check.examine({place for _, places in batch for place in places}, thorough=True)
        _require_all(check.silent)
        for reference, places in batch:
            one = affected(reference, places, faults)
            try:
                if one.lost and await _delete(admin.meta, reference):
                    on_deleted(one)
            except Refused as error:
                if error.code != "ObjectLocked":
                    raise
                on_locked(one, error.message)
    more = bool(found)
    while more:
        async with throttled():
            more = (await admin.meta.commit(Dereference(_REFERENCES))).more


async def _delete(meta: MetaCalls, reference: Reference) -> bool:
    """Delete one version or upload. Return False if it no longer exists or was overwritten."""
    bucket, key = reference.bucket, reference.key
    with suppress_refused(*_GONE):
        if reference.upload_id:
            await meta.commit(AbortUpload(bucket, key, reference.upload_id))
            return True
        if reference.ended:
            return await _erase(meta, reference)
        which = Which(None if reference.null else reference.revision)
        found = await meta.read(GetObject(bucket, key, with_holders=False, which=which))
        version = found.version
        if version.revision != reference.revision:
            return False
        # A null version has no id of its own, so make the delete conditional. A version that has replaced it in the
        # meantime differs at least in its creation time.
        same = Condition(if_match=(version.etag,), if_made_ms=version.created_ms, if_size=version.size)
        command = DeleteObject(bucket, key, same, which)
        done = await meta.client.commit(command, deadline=meta.deadline(), buckets={bucket: found.bucket.bucket_id})
        if found.bucket.snapshot or found.bucket.history_ms:
            await _erase(meta, reference)
        return done.existed
    return False


async def _erase(meta: MetaCalls, reference: Reference) -> bool:
    command = EraseKey(reference.bucket, reference.key, reference.revision)
    return (await meta.commit(command)).versions > 0


def _require_all(silent: Iterable[str]) -> None:
    """Check that all chunk daemons responded. Raises Unavailable (DaemonsDown) if `silent` is not empty."""
    names = ", ".join(sorted(silent))
    if names:
        raise Unavailable(
            "DaemonsDown",
            f"{names} did not respond, and may still have replicas of the lost chunks, so nothing is deleted",
        )
