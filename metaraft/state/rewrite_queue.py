"""The queue of versions that need a rewrite, and the sums over the queue of each bucket."""

from msgspec.structs import replace

from metaraft.protocol.model import Assembled, Bucket
from metaraft.protocol.rewrites import Draft, Queued, RewriteProgress
from metaraft.rows.encoding import encode_row
from metaraft.rows.rewrites import find_progress, find_queued, progress_key, queued_key
from metaraft.rows.schema import PartRows
from metaraft.state.counters import Counters
from metaraft.state.slices import with_obstacle
from metaraft.state.trash import release_body


def set_queued(counters: Counters, bucket: Bucket, version_row: bytes, old: Queued | None, new: Queued | None) -> None:
    """Replace the REWRITE row of a version, and keep the bucket's sums exact. None stands for no row."""
    if new is None:
        counters.rows.delete(queued_key(version_row))
    else:
        counters.rows.put(queued_key(version_row), encode_row(new))
    progress = _added(_added(progress_of(counters, bucket), old, -1), new, 1)
    progress = replace(progress, failure=progress.failure if progress.failed else "")
    put_progress(counters, bucket, progress if progress.left else obstructed(counters, progress, 0, ""))


def _added(progress: RewriteProgress, queued: Queued | None, sign: int) -> RewriteProgress:
    if queued is None:
        return progress
    return replace(
        progress,
        left=progress.left + sign,
        left_bytes=progress.left_bytes + sign * queued.size,
        staged_bytes=progress.staged_bytes + sign * (0 if queued.draft is None else queued.draft.staged_bytes),
        failed=progress.failed + sign * bool(queued.error),
    )


def unqueue(counters: Counters, bucket: Bucket, version_row: bytes) -> tuple[PartRows, ...]:
    """Remove a version from the queue, if it is there. Returns the parts that must go to the trash."""
    queued = find_queued(counters.rows, version_row)
    if queued is None:
        return ()
    set_queued(counters, bucket, version_row, queued, None)
    return release_draft(counters, bucket, queued.draft)


def release_draft(counters: Counters, bucket: Bucket, draft: Draft | None) -> tuple[PartRows, ...]:
    """End a draft. Returns the parts that must go to the trash."""
    return () if draft is None else release_body(counters, bucket.space, Assembled(draft.upload_id, ())).rows


def progress_of(counters: Counters, bucket: Bucket) -> RewriteProgress:
    """The sums of a bucket."""
    return find_progress(counters.rows, bucket) or RewriteProgress()


def obstructed(counters: Counters, progress: RewriteProgress, epoch: int, obstacle: str) -> RewriteProgress:
    """The sums with a new obstacle, or (empty) without one, for the slices of an epoch. The epoch 0 has all slices."""
    summary, slices = with_obstacle(counters, progress.obstacles, epoch, obstacle)
    return replace(progress, obstacle=summary, obstacle_slices=slices)


def put_progress(counters: Counters, bucket: Bucket, progress: RewriteProgress) -> None:
    """Write the sums of a bucket. Empty sums have no row."""
    if progress != RewriteProgress():
        counters.rows.put(progress_key(bucket), encode_row(progress))
    elif counters.rows.get(progress_key(bucket)) is not None:
        counters.rows.delete(progress_key(bucket))


def forget_done(counters: Counters, bucket: Bucket) -> None:
    """Forget the finished work of a bucket that gets another goal, or is deleted."""
    progress = replace(progress_of(counters, bucket), done=0, done_bytes=0)
    put_progress(counters, bucket, obstructed(counters, progress, 0, ""))
