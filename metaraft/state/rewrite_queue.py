"""Maintains the queue of versions whose data must be rewritten, and each bucket's totals for that queue."""

from msgspec.structs import replace

from metaraft.protocol.model import AssembledBody, Bucket
from metaraft.protocol.rewrites import QueuedRewrite, RewriteDraft, RewriteProgress
from metaraft.rows.encoding import encode_row
from metaraft.rows.rewrites import (
    find_rewrite_progress,
    find_rewrite_queue_entry,
    rewrite_progress_key,
    rewrite_queue_key,
)
from metaraft.rows.schema import PartRows
from metaraft.state.counters import Counters
from metaraft.state.slices import replace_blocking_reason
from metaraft.state.trash import release_deleted_version_body


def update_rewrite_queue_entry(
    counters: Counters, bucket: Bucket, version_row: bytes, old: QueuedRewrite | None, new: QueuedRewrite | None
) -> None:
    """Add, replace or delete a version's entry in the rewrite queue, and update the bucket's totals. None stands for no
    entry."""
    if new is None:
        counters.rows.delete(rewrite_queue_key(version_row))
    else:
        counters.rows.put(rewrite_queue_key(version_row), encode_row(new))
    progress = _add_to_rewrite_totals(_add_to_rewrite_totals(read_rewrite_progress(counters, bucket), old, -1), new, 1)
    progress = replace(progress, failure=progress.failure if progress.failed else "")
    put_rewrite_progress(
        counters, bucket, progress if progress.left else with_rewrite_blocking_reason(counters, progress, 0, "")
    )


def _add_to_rewrite_totals(progress: RewriteProgress, queued: QueuedRewrite | None, sign: int) -> RewriteProgress:
    if queued is None:
        return progress
    return replace(
        progress,
        left=progress.left + sign,
        left_bytes=progress.left_bytes + sign * queued.size,
        staged_bytes=progress.staged_bytes + sign * (0 if queued.draft is None else queued.draft.staged_bytes),
        failed=progress.failed + sign * bool(queued.error),
    )


def remove_from_rewrite_queue(counters: Counters, bucket: Bucket, version_row: bytes) -> tuple[PartRows, ...]:
    """Remove a version from the rewrite queue, if it is queued. Returns the parts of its unfinished rewrite, which must
    go to the trash."""
    queued = find_rewrite_queue_entry(counters.rows, version_row)
    if queued is None:
        return ()
    update_rewrite_queue_entry(counters, bucket, version_row, queued, None)
    return discard_unfinished_rewrite(counters, bucket, queued.draft)


def discard_unfinished_rewrite(counters: Counters, bucket: Bucket, draft: RewriteDraft | None) -> tuple[PartRows, ...]:
    """Discard the parts that an unfinished rewrite has stored so far (its draft). Returns these parts, which must go to
    the trash."""
    return (
        ()
        if draft is None
        else release_deleted_version_body(counters, bucket.space, AssembledBody(draft.upload_id, ())).rows
    )


def read_rewrite_progress(counters: Counters, bucket: Bucket) -> RewriteProgress:
    """Return the totals of a bucket's rewrite queue."""
    return find_rewrite_progress(counters.rows, bucket) or RewriteProgress()


def with_rewrite_blocking_reason(
    counters: Counters, progress: RewriteProgress, epoch: int, obstacle: str
) -> RewriteProgress:
    """Return `progress` with `obstacle` as the reason why the rewrites of the steward with this epoch are blocked.

    An empty `obstacle` clears the reason. The epoch 0 applies to the work of all stewards.
    """
    summary, slices = replace_blocking_reason(counters, progress.obstacles, epoch, obstacle)
    return replace(progress, obstacle=summary, obstacle_slices=slices)


def put_rewrite_progress(counters: Counters, bucket: Bucket, progress: RewriteProgress) -> None:
    """Write the totals of a bucket's rewrite queue, or delete their row if they are empty."""
    if progress != RewriteProgress():
        counters.rows.put(rewrite_progress_key(bucket), encode_row(progress))
    elif counters.rows.get(rewrite_progress_key(bucket)) is not None:
        counters.rows.delete(rewrite_progress_key(bucket))


def reset_finished_rewrite_count(counters: Counters, bucket: Bucket) -> None:
    """Reset the count of finished rewrites of a bucket, because its storage settings change or it is deleted."""
    progress = replace(read_rewrite_progress(counters, bucket), done=0, done_bytes=0)
    put_rewrite_progress(counters, bucket, with_rewrite_blocking_reason(counters, progress, 0, ""))
