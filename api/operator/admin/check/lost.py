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

from api.core.data.chunk_rows import ChunkKey
from api.operator.admin.action import Admin
from api.operator.admin.check.comparison import AffectedObject, MetadataDiskComparison, describe_affected_object
from api.operator.admin.check.replicas import ReplicaCheck
from api.operator.admin.check.trace import find_referencing_objects
from api.runtime.workers.throttle import throttled
from cluster.errors import Refused, Unavailable, suppress_refused
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.commands.bucket_snapshots import EraseKey
from metaraft.protocol.commands.chunks import ReleaseChunkReferences
from metaraft.protocol.commands.objects import Condition, DeleteObject
from metaraft.protocol.commands.uploads import AbortUpload
from metaraft.protocol.model import VersionSelector
from metaraft.protocol.queries.chunks import ChunkReferences
from metaraft.protocol.queries.objects import GetObject

_OBJECTS_PER_SEARCH = 100
"""The number of lost objects that are deleted in one batch. Before each batch, the disks are searched for its chunks
again."""

_REFERENCES_PER_COMMAND = 1000
"""The number of references that one `ReleaseChunkReferences` command removes. This is the command's limit."""

_GONE_CODES = ("NoSuchBucket", "NoSuchKey", "NoSuchVersion", "NoSuchUpload", "PreconditionFailed")


class LostObjectDeletionPlan(msgspec.Struct, frozen=True):
    """A plan to permanently delete `objects`, because they reference lost `chunks`."""

    chunks: frozenset[ChunkKey]
    objects: list[AffectedObject]


def plan_lost_object_deletion(comparison: MetadataDiskComparison) -> LostObjectDeletionPlan:
    """Plan the deletion of the objects that a comparison has listed as lost.

    Raises Unavailable (DaemonsDown) if a chunk daemon did not respond to the comparison.
    """
    _require_all_daemons_responded(comparison.report.silent)
    return LostObjectDeletionPlan(comparison.lost_chunks, [one for one in comparison.report.objects if one.lost])


async def apply_deletion(
    admin: Admin,
    plan: LostObjectDeletionPlan,
    on_deleted: Callable[[AffectedObject], object],
    on_locked: Callable[[AffectedObject, str], object],
) -> None:
    """Delete each object of the plan that still has a lost chunk.

    `on_locked` is called with each version that object lock protects, and with the reason.

    Raises Unavailable (DaemonsDown) if a chunk daemon does not respond, and the errors of the metadata client.
    `on_deleted` has then been called for each object that was deleted before the error.
    """
    names = {(one.revision, one.upload_id) for one in plan.objects}
    found: list[tuple[ChunkReferences, set[ChunkKey]]] = []

    def collect_planned_object(reference: ChunkReferences, chunk_keys: set[ChunkKey]) -> None:
        if (reference.revision, reference.upload_id.hex()) in names:
            found.append((reference, chunk_keys))

    await find_referencing_objects(admin.meta, plan.chunks, collect_planned_object)
    check = ReplicaCheck(admin)
    await check.read_space()
    for batch in batched(found, _OBJECTS_PER_SEARCH, strict=False):
        faults = await check.find_chunk_faults(
            {chunk_key for _, chunk_keys in batch for chunk_key in chunk_keys}, thorough=True
        )
        _require_all_daemons_responded(check.silent)
        for reference, chunk_keys in batch:
            one = describe_affected_object(reference, chunk_keys, faults)
            try:
                if one.lost and await _delete_version_or_upload(admin.meta, reference):
                    on_deleted(one)
            except Refused as error:
                if error.code != "ObjectLocked":
                    raise
                on_locked(one, error.message)
    more = bool(found)
    while more:
        async with throttled():
            more = (await admin.meta.commit(ReleaseChunkReferences(_REFERENCES_PER_COMMAND))).more


async def _delete_version_or_upload(meta: MetaCalls, reference: ChunkReferences) -> bool:
    """Delete one version or upload. Return False if it no longer exists or was overwritten."""
    bucket, key = reference.bucket, reference.key
    with suppress_refused(*_GONE_CODES):
        if reference.upload_id:
            await meta.commit(AbortUpload(bucket, key, reference.upload_id))
            return True
        if reference.ended:
            return await _erase_from_snapshots(meta, reference)
        which = VersionSelector(None if reference.null else reference.revision)
        found = await meta.read(GetObject(bucket, key, with_holders=False, which=which))
        version = found.version
        if version.revision != reference.revision:
            return False
        # A null version has no id of its own, so make the delete conditional. Another null version that has replaced it
        # in the meantime differs at least in its creation time.
        same = Condition(if_match=(version.etag,), if_made_ms=version.created_ms, if_size=version.size)
        command = DeleteObject(bucket, key, same, which)
        done = await meta.client.commit(command, deadline=meta.deadline(), buckets={bucket: found.bucket.bucket_id})
        if found.bucket.snapshot or found.bucket.history_ms:
            await _erase_from_snapshots(meta, reference)
        return done.existed
    return False


async def _erase_from_snapshots(meta: MetaCalls, reference: ChunkReferences) -> bool:
    command = EraseKey(reference.bucket, reference.key, reference.revision)
    return (await meta.commit(command)).versions > 0


def _require_all_daemons_responded(silent: Iterable[str]) -> None:
    """Check that all chunk daemons responded. Raises Unavailable (DaemonsDown) if `silent` is not empty."""
    names = ", ".join(sorted(silent))
    if names:
        raise Unavailable(
            "DaemonsDown",
            f"{names} did not respond, and may still have replicas of the lost chunks, so nothing is deleted",
        )
