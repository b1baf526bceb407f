"""Checks that the disks store all chunks that the metadata references, using the scan of `ReplicaCheck`.

Rules:
* A replica counts if the chunk's row lists the disk and the disk's daemon has the replica. The check does not read the
  bytes, because every read by a client verifies them.
* A chunk without any replica, or with fewer than k fragments, is **missing**. A chunk with fewer replicas than the
  write quorum, or with only k fragments, is **thin**. The check finds the versions and uploads that reference such
  chunks. A chunk that only deleted versions reference is not a loss.
* The check stores the number of under-replicated chunks in the metadata. From then on, the steward keeps that number up
  to date (`api.steward.repair.reconciler`).
* A check deletes nothing, and is throttled in favour of clients.
* The cluster may serve clients during a check. No chunk is deleted within `timings.horizon_s` of its last reference
  (`horizon_full_s` while a disk is nearly full, seconds while writes lack space), so a chunk that is found missing was
  referenced recently.
"""

import msgspec

from api.core.data.chunk_rows import ChunkKey
from api.core.data.layout import natural_sort_key
from api.operator.admin.action import Admin
from api.operator.admin.check.replicas import ReplicaCheck
from api.operator.admin.check.trace import find_referencing_objects, listed_version_id
from api.steward.repair.located import LocatedChunk
from metaraft.protocol.queries.chunks import ChunkReferences

LISTED_MAX = 100_000
"""The maximum number of objects that the report lists (about 30 MB). The counts include all objects."""

TRACED_CHUNKS_MAX = 1_000_000
"""The maximum number of missing or below-quorum chunks whose objects are looked up (about 300 MB).

The counts include all such chunks.
"""


class ObjectLackingReplicas(msgspec.Struct, frozen=True):
    """An object version or unfinished upload with chunks that are `missing` or below the write quorum (`thin`).

    `upload_id` is set only for an upload. `ended` marks a version that exists only in bucket snapshots or in the
    bucket's history.
    """

    bucket: str
    key: str
    version_id: str
    upload_id: str
    missing: int
    thin: int
    ended: bool = False


class Report(msgspec.Struct):
    """The result of a consistency check.

    * `thin` counts the chunks with fewer replicas than the write quorum.
    * `under_replicated` counts the chunks that reach the write quorum, but have fewer replicas than the bucket
      requires.
    * `untold` counts the replicas of such chunks that exist on disks but are not listed in the metadata.
    * `told` counts the existing replicas that a repair added to the metadata, and `made` the replicas that it created.
    * `silent` lists the daemons that did not respond, so their replicas are unknown.
    * `untraced` counts the missing and below-quorum chunks whose objects were not looked up, because there were more
      than `TRACED_CHUNKS_MAX`. An object that is affected only by these chunks is neither listed in `objects` nor
      counted in `objects_*`.
    """

    chunks: int = 0
    missing: int = 0
    thin: int = 0
    untold: int = 0
    told: int = 0
    silent: list[str] = []
    objects_missing: int = 0
    objects_thin: int = 0
    objects: list[ObjectLackingReplicas] = []
    untraced: int = 0
    under_replicated: int = 0
    made: int = 0

    @property
    def chunks_lacking_replicas(self) -> int:
        """The number of chunks with fewer replicas than their bucket requires."""
        return self.missing + self.thin + self.under_replicated

    @property
    def is_intact(self) -> bool:
        """Whether all chunks of every version and upload have enough replicas."""
        return self.objects_missing == self.objects_thin == self.untraced == 0


async def check_consistency(admin: Admin, *, repair: bool = False, without: bytes | None = None) -> Report:
    """Scan all chunks, and find the objects with chunks that are missing or below the write quorum.

    If `without` is a disk id, scan only the chunks of that disk, as if the disk were gone.
    """
    check, report = ReplicaCheck(admin, without), Report()
    is_missing: dict[ChunkKey, bool] = {}

    def tally_chunk(one: LocatedChunk) -> None:
        chunk, found = one.chunk, one.confirmed_redundancy()
        if found.good >= (found.needed + 1 if chunk.fragments else chunk.scheme.write_quorum):
            report.under_replicated += found.state != "whole"
            return
        is_lost = found.state == "lost"
        report.missing += is_lost
        report.thin += not is_lost
        # Skip the costly lookup of the objects that use this chunk: only a lost chunk prevents removing the disk.
        if without is not None and not is_lost:
            return
        if len(is_missing) < TRACED_CHUNKS_MAX:
            is_missing[chunk.row_id] = is_lost
        else:
            report.untraced += 1

    def record_affected_object(reference: ChunkReferences, chunk_keys: set[ChunkKey]) -> None:
        missing = sum(is_missing[chunk_key] for chunk_key in chunk_keys)
        report.objects_missing += missing > 0
        report.objects_thin += missing == 0
        if len(report.objects) < LISTED_MAX:
            name = reference.bucket, reference.key, listed_version_id(reference), reference.upload_id.hex()
            report.objects.append(ObjectLackingReplicas(*name, missing, len(chunk_keys) - missing, reference.ended))

    before = await admin.read_space()
    await check.scan(tally_chunk, repair=repair, everywhere=without is None)
    scanned = check.scanned
    report.chunks, report.silent = (
        scanned.chunks,
        sorted({*check.silent, *check.awaited.values()}, key=natural_sort_key),
    )
    report.untold, report.told, report.made = scanned.unregistered - scanned.added, scanned.added, scanned.made
    await check.store_under_replicated_count(before, report.chunks_lacking_replicas, report.missing)
    await find_referencing_objects(admin.meta, is_missing.keys(), record_affected_object)
    return report
