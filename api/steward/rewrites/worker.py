"""Works through the versions that are queued for a rewrite. `metaraft.state.rewrites` has the rules.

The queue is in the metadata, and a version leaves it when its rewritten content is swapped in. So another steward
continues without a cursor. Each steward rewrites the versions of its slices. Buckets are served round-robin, one page
of versions each.

A version that cannot be rewritten, for example because a chunk is lost, is marked and retried with exponential backoff.
Any other error, such as an unreachable key, is an obstacle: it blocks all of the bucket's versions in the steward's
slices. Both kinds of error are stored for the operator.

Obstacles include disks that are down, so that the new files would lack redundancy, and a version that needs more than
half of the free space. Rewrites with a named key need `cluster.key` on the steward's host.
"""

from collections.abc import Iterator
from contextlib import nullcontext
from dataclasses import dataclass

import trio

from api.core.data.nodes import Nodes
from api.runtime.workers.throttle import SLEEP_PER_STEP, SharedBandwidthLimiter, throttled
from api.runtime.workers.worker import Worker
from api.steward.rewrites.content import RewriteContent
from api.steward.rewrites.free_space import RewriteAdmission
from api.steward.rewrites.version import Rewriter
from cluster.config import Config
from cluster.errors import Corrupt, OutcomeUnknown, TrilithError, suppress_refused
from cluster.limits import MIB
from cluster.log import get_logger
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.rewrites import RecordRewriteError
from metaraft.protocol.queries.rewrites import ListedRewrite, ListQueuedRewrites, ListRewrites
from metaraft.protocol.rewrites import RewriteProgress
from metaraft.protocol.slices import Share
from trilith._backoff import Backoff

POLL_S = 2.0
"""How often a steward checks for versions queued for a rewrite. While there are none, this is the combined interval of
all stewards."""

OBSTACLE_S_MAX = 30.0
"""The longest backoff after an error that blocks all rewrites in a bucket."""

FAILED_S_MAX = 600.0
"""The longest backoff between two attempts to rewrite a version that has failed. It is long because a futile attempt
may read gigabytes."""

SMALL_BYTES = MIB
SMALL_CONCURRENCY = 16
LARGE_CONCURRENCY = 2
"""Number of large versions that are rewritten concurrently. It is lower than `SMALL_CONCURRENCY` because large versions
need buffers, while small versions mostly cost commits."""

_CONCURRENT_CHANGE_CODES = frozenset(
    {
        *("NoSuchBucket", "NoSuchUpload", "ObjectGone", "NotQueued", "DraftChanged"),
        *("PutAgain", "NamedKeyChanged"),
    }
)
"""The error codes which mean that something changed during a rewrite attempt. The next pass finds the version again if
it is still queued."""

_PER_VERSION_ERROR_CODES = frozenset(
    {"NoCopyReached", "NoRoom", "NotDurable", "BadBody", "EntityTooLarge", "ObjectLocked", "KeyUnusable"}
)

_log = get_logger("steward")


def rewriting_worker(meta: Metadata, nodes: Nodes, content: RewriteContent, config: Config, share: Share) -> Worker:
    calls = MetaCalls(meta, config.timings)
    rewriter = Rewriter(
        calls, content, RewriteAdmission(nodes, config, SharedBandwidthLimiter(calls, share, "rewrites")), share.epoch
    )
    return Worker("rewriting", _RewriteWorker(rewriter, share).step, OBSTACLE_S_MAX)


@dataclass(slots=True)
class _RetrySchedule:
    """Tracks when the next retry is due, with exponential backoff."""

    pause_s_max: float
    due: float = 0.0
    failures: int = 0

    @property
    def is_due(self) -> bool:
        return trio.current_time() >= self.due

    def postpone(self) -> None:
        self.failures += 1
        self.due = trio.current_time() + Backoff(POLL_S, self.pause_s_max).delay_after_failures(self.failures)


class _RewriteQueuePass:
    """The state of one pass through a bucket's rewrite queue.

    `with_failed` says whether this pass includes the versions that have failed before. `has_found` says whether it has
    found a version that belongs to this steward.
    """

    def __init__(self) -> None:
        self.cursor = b""
        self.with_failed = False
        self.has_found = False
        self.obstacle: TrilithError | None = None
        self.after_obstacle = _RetrySchedule(OBSTACLE_S_MAX)
        self.failed = _RetrySchedule(FAILED_S_MAX)


class _RewriteWorker:
    def __init__(self, rewriter: Rewriter, share: Share) -> None:
        self._share = share
        self._rewriter = rewriter
        self._meta = rewriter.meta
        self._passes: dict[str, _RewriteQueuePass] = {}
        self._done = 0

    async def step(self) -> float:
        """Process one page of each bucket's rewrite queue, and return the seconds until the next step. Raises the
        errors of the metadata client."""
        buckets = (await self._meta.read(ListRewrites())).buckets
        if self._done and not buckets:
            _log.info("versions_rewritten", versions=self._done)
            self._done = 0
        self._passes = {name: self._passes.get(name) or _RewriteQueuePass() for name in buckets}
        done, goes_on = self._done, False
        for name, progress in buckets.items():
            with suppress_refused("NoSuchBucket"):
                goes_on |= await self._process_next_page(name, progress, self._passes[name])
        if not buckets:
            return POLL_S / self._share.fraction
        return 0.0 if goes_on or self._done > done else POLL_S

    async def _process_next_page(self, bucket: str, progress: RewriteProgress, queue_pass: _RewriteQueuePass) -> bool:
        """Try to rewrite the next page of a bucket's queue. Return whether the pass should continue immediately."""
        if not queue_pass.after_obstacle.is_due:
            return False
        if not queue_pass.cursor:
            queue_pass.with_failed, queue_pass.has_found = progress.failed > 0 and queue_pass.failed.is_due, False
            if progress.left == progress.failed and not queue_pass.with_failed:
                return False
        # Throttle the listing, so that all stewards together read the rewrite queue only as fast as a single steward
        # would.
        async with throttled(SLEEP_PER_STEP / self._share.fraction):
            page = await self._meta.read(ListQueuedRewrites(bucket, queue_pass.cursor, epoch=self._share.epoch))
        queue_pass.has_found |= bool(page.versions)
        due = [one for one in page.versions if queue_pass.with_failed or not one.queued.error]
        queue_pass.obstacle = None
        await self._rewrite_versions(bucket, due, queue_pass)
        queue_pass.cursor = page.cursor or b""
        if queue_pass.with_failed and not queue_pass.cursor:
            queue_pass.failed.postpone()
        if queue_pass.obstacle is None:
            is_clear = bool(due) or not (queue_pass.cursor or queue_pass.has_found)
            if is_clear:
                queue_pass.after_obstacle.failures = 0
            # Clear the stored error that blocked the bucket's rewrites; otherwise only a successful rewrite would clear
            # it.
            if is_clear and progress.obstacles.reason_for_work_share(self._share) != "":
                await self._meta.commit(RecordRewriteError(bucket, "", 0, "", "", self._rewriter.epoch))
            return bool(queue_pass.cursor)
        await self._record_blocking_error(bucket, progress, queue_pass.obstacle)
        queue_pass.after_obstacle.postpone()
        return False

    async def _rewrite_versions(
        self, bucket: str, versions: list[ListedRewrite], queue_pass: _RewriteQueuePass
    ) -> None:
        """Try to rewrite the versions concurrently, stopping at the first error that blocks the entire bucket."""

        async def work(waiting: Iterator[ListedRewrite]) -> None:
            while queue_pass.obstacle is None and (listed := next(waiting, None)) is not None:
                try:
                    async with throttled() if listed.queued.size <= SMALL_BYTES else nullcontext():
                        await self._rewrite_version(bucket, listed)
                except TrilithError as error:
                    if error.code not in _CONCURRENT_CHANGE_CODES and not isinstance(error, OutcomeUnknown):
                        queue_pass.obstacle = error

        small = [one for one in versions if one.queued.size <= SMALL_BYTES]
        large = [one for one in versions if one.queued.size > SMALL_BYTES]
        async with trio.open_nursery() as nursery:
            for some, at_once in ((small, SMALL_CONCURRENCY), (large, LARGE_CONCURRENCY)):
                waiting = iter(some)
                for _ in range(min(at_once, len(some))):
                    nursery.start_soon(work, waiting)

    async def _rewrite_version(self, bucket: str, listed: ListedRewrite) -> None:
        try:
            await self._rewriter.rewrite(bucket, listed)
        except TrilithError as error:
            if not isinstance(error, Corrupt) and error.code not in _PER_VERSION_ERROR_CODES:
                raise
            if error.code != listed.queued.error:
                _log.warning("rewrite_failed", bucket=bucket, key=listed.key, code=error.code, reason=error.message)
                await self._record_error(bucket, listed.key, listed.revision, error)
        else:
            self._done += 1

    async def _record_blocking_error(self, bucket: str, progress: RewriteProgress, error: TrilithError) -> None:
        if error.code == "StaleSteward":
            raise error
        if error.message != progress.obstacles.reason_for_work_share(self._share):
            _log.warning("rewriting_waits", bucket=bucket, code=error.code, reason=error.message)
            await self._record_error(bucket, "", 0, error)

    async def _record_error(self, bucket: str, key: str, revision: int, error: TrilithError) -> None:
        epoch = self._rewriter.epoch
        await self._meta.commit(RecordRewriteError(bucket, key, revision, error.code, error.message, epoch))
