"""The steward's worker that runs one delivery task (a follower) for each subscription of a change feed."""

from functools import partial

import trio

from api.core.feed.watch import SUBSCRIPTIONS, FeedWatch
from api.runtime.workers.worker import Worker, record_error, record_worker_loop_iteration
from cluster.errors import TrilithError
from cluster.idle import sleep_while_idle
from cluster.limits import Timings
from cluster.tasks import open_unwrapping_nursery
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import TimedMetadata
from metaraft.protocol.feed import SubscriptionId
from metaraft.protocol.queries.feeds import ListFeeds
lazy from api.core.feed.follower import FeedFollower, OpenHandler

POLL_S = 1.0
"""How often the steward checks whether a change feed exists, while there is none. A long poll would cost the leader a
read for each write."""

PAUSE_S = 0.05
"""The shortest time between two listings of the change feed subscriptions."""

WATCH_S = 10.0
"""The longest time between two listings of the change feed subscriptions. Each listing also serves as a heartbeat,
which shows that the worker is not stuck."""


class Subscriptions:
    """Runs one task for each change feed subscription, which delivers the subscription's changes."""

    def __init__(self, meta: TimedMetadata, timings: Timings, open_handler: OpenHandler) -> None:
        self._meta = MetaCalls(meta, timings)
        self._timings = timings
        self._open_handler = open_handler
        self._watch = FeedWatch(meta, timings.metadata_deadline_s)

    def worker(self, epoch: int) -> Worker:
        return Worker("subscriptions", partial(self._deliver_all_subscriptions, epoch), POLL_S)

    async def _deliver_all_subscriptions(self, epoch: int) -> float:
        running: dict[SubscriptionId, tuple[FeedFollower, trio.CancelScope]] = {}
        stopped: dict[SubscriptionId, trio.Event] = {}

        async def follow(name: SubscriptionId, follower: FeedFollower, scope: trio.CancelScope) -> None:
            with scope:
                await follower.run(self._open_handler)
            stopped.pop(name).set()

        async with open_unwrapping_nursery() as nursery:
            while True:
                try:
                    pages = await self._meta.all_pages(ListFeeds(configs=True))
                except TrilithError as error:
                    if not running:
                        raise
                    # Despite the error, keep the subscriptions' delivery tasks running, so that they do not lose
                    # unsaved progress.
                    record_error(error, "all feeds")
                    await trio.sleep(self._timings.reconnect_s)
                    continue
                feeds = [feed for page in pages for feed in page.feeds]
                wanted = {
                    one.subscription.id: (state.feed, one.subscription)
                    for state in feeds
                    for one in state.subscriptions
                }
                for name, (follower, scope) in list(running.items()):
                    if name in wanted and wanted[name][1].generation == follower.generation:
                        follower.skip_to_cursor(wanted[name][1].progress.cursor)
                    else:
                        scope.cancel()
                        del running[name]
                for name in [name for name in wanted if name not in running]:
                    # Wait for the subscription's old delivery task, which must not overlap with the new task.
                    if name in stopped:
                        await stopped[name].wait()
                    running[name] = (
                        FeedFollower(self._meta.client, self._watch, self._timings, epoch, *wanted[name]),
                        trio.CancelScope(),
                    )
                    stopped[name] = trio.Event()
                    nursery.start_soon(follow, name, *running[name])
                record_worker_loop_iteration()
                await sleep_while_idle(PAUSE_S if feeds else POLL_S)
                if feeds:
                    with trio.move_on_after(WATCH_S):
                        await self._watch.wait(SUBSCRIPTIONS, pages[0].revision)
