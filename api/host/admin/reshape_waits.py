"""Finds out what the conversion of a server's buckets, or the drain of one of its disks, is waiting for."""

from collections.abc import Collection, Sequence

from api.core.data.chunk_rows import ChunkKey
from api.core.data.coding.bucket_schemes import buckets_by_scheme
from api.core.operations.values import format_upload_id
from api.operator.admin.action import Admin
from api.operator.admin.check.trace import find_referencing_objects
from api.runtime.workers.throttle import throttled
from cluster.errors import suppress_refused
from cluster.local.change_waits import ChangeWait
from cluster.text import plural
from metaraft.protocol.commands.buckets import SetScheme
from metaraft.protocol.model import ErasureCoded
from metaraft.protocol.queries.chunks import ChunkReferences, ListChunks
from metaraft.protocol.queries.rewrites import ListRewrites
from metaraft.protocol.queries.uploads import ListParts, ListStaleUploads

NAMES_MAX = 3

_ANY_TIME_MS = 2**63 - 1


async def find_conversion_wait(admin: Admin, buckets: Collection[str]) -> ChangeWait | None:
    """Return what the conversion of the `buckets` is waiting for, or None if all their objects are converted."""
    # A conversion adds to the queue of rewrites, so it must be checked before that queue.
    if (space := await admin.read_space()).converting:
        return ChangeWait("the objects to be converted")
    queued = (await admin.meta.read(ListRewrites())).buckets
    if not (names := sorted(queued.keys() & buckets)):
        return None
    if space.paused:
        return ChangeWait(
            "the restored cluster to be resumed, because it rewrites no objects while paused",
            ("resume",),
            needs_operator=True,
        )
    for name in names:
        if reason := queued[name].obstacle or (queued[name].failed and queued[name].failure):
            return ChangeWait(f"the rewrite of the bucket {name}, which is blocked: {reason!r}")
    return ChangeWait("the objects to be rewritten")


async def find_drain_wait(admin: Admin, disk_ids: tuple[bytes, ...], chunks: int, drives: int) -> ChangeWait:
    """Return what the drain of some disks is waiting for. They have `chunks` left, and `drives` drives remain. Call
    this after the buckets are converted.

    Parts that objects in several buckets have shared may have more copies than their bucket. If these keep a disk from
    draining, their buckets are converted again.
    """
    if wait := await find_upload_wait(admin, drives):
        return wait
    stuck: set[ChunkKey] = set()
    async for page in admin.meta.pages(ListChunks(disks=disk_ids), throttled):
        if page.chunks:
            stuck = {one.row_id for one in page.chunks if one.scheme.disks > drives and not one.scheme.pool}
            break
    names, buckets = list[str](), set[str]()

    def record_object(one: ChunkReferences, _: object) -> None:
        buckets.add(one.bucket)
        if len(names) <= NAMES_MAX:
            names.append(f"{one.bucket}/{one.key}")

    await find_referencing_objects(admin.meta, stuck, record_object)
    if not names:
        return ChangeWait(f"{plural(chunks, 'chunk')} to move to the other drives")
    # The objects of a storage class keep its scheme, so no conversion helps them.
    space = await admin.read_space()
    of_classes = {one.storage_class.scheme for one in space.classes.values()}
    is_convertible = any(scheme not in of_classes for scheme, _ in stuck)
    if is_convertible and await _convert_again(admin, buckets, drives):
        return await find_conversion_wait(admin, buckets) or ChangeWait("the objects to be converted")
    text = f"objects that need more than {plural(drives, 'drive')} to be uploaded again or deleted"
    return ChangeWait(f"{text}: {_join_object_names(names)}", needs_operator=True)


async def _convert_again(admin: Admin, buckets: Collection[str], drives: int) -> bool:
    """Restart the conversion of those `buckets` whose scheme fits the drives. Return whether any is being converted."""
    by_scheme, queued = await buckets_by_scheme(admin.meta), (await admin.meta.read(ListRewrites())).buckets
    fitting = {
        name: one for one, names in by_scheme.items() if one.disks <= drives for name in names if name in buckets
    }
    for name in sorted(fitting.keys() - queued.keys()):
        with suppress_refused("NoSuchBucket"):
            await admin.meta.commit(SetScheme(name, fitting[name], restarts=True))
    return bool(fitting)


async def find_upload_wait(admin: Admin, drives: int) -> ChangeWait | None:
    """Return the wait for the unfinished multipart uploads that need more than `drives` drives, or None.

    The erasure-coded parts of an upload are rewritten only after its completion.
    """
    found: list[tuple[str, str, bytes]] = []
    async for page in admin.meta.pages(ListStaleUploads(_ANY_TIME_MS)):
        for upload in page.uploads:
            if len(found) <= NAMES_MAX and await _needs_more_drives(admin, *upload, drives):
                found.append(upload)
        if len(found) > NAMES_MAX:
            break
    if not found:
        return None
    names = _join_object_names([f"{bucket}/{key}" for bucket, key, _ in found])
    bucket, key, upload_id = found[0]
    return ChangeWait(
        f"unfinished multipart uploads to be completed or aborted: {names}",
        ("uploads", "remove", "--", bucket, key, format_upload_id(upload_id)),
        needs_operator=True,
    )


def _join_object_names(names: Sequence[str]) -> str:
    return ", ".join(map(repr, names[:NAMES_MAX])) + " and others" * (len(names) > NAMES_MAX)


async def _needs_more_drives(admin: Admin, bucket: str, key: str, upload_id: bytes, drives: int) -> bool:
    after = 0
    with suppress_refused("NoSuchUpload", "NoSuchBucket"):
        while parts := (await admin.meta.read(ListParts(bucket, key, upload_id, after))).parts:
            schemes = {part.scheme for part in parts if not part.scheme.pool}
            if any(isinstance(one, ErasureCoded) and one.disks > drives for one in schemes):
                return True
            after = parts[-1].number
    return False
