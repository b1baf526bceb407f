"""The steward's followers and trimming, on a whole cluster."""

from contextlib import asynccontextmanager

import pytest
import trio

from api.core.feed import follower
from api.core.feed.watch import FeedWatch
from api.runtime.workers.worker import run_workers
from api.steward.feed_trimming import FeedTrimming, _cap_sizes_fairly
from api.steward.subscriptions import Subscriptions
from cluster.errors import Unavailable
from cluster.limits import Limits, Timings
from metaraft.protocol.commands.feeds import ReplayChanges, SetSubscriptions, SkipChanges, SwitchFeed
from metaraft.protocol.commands.targets import SetTarget
from metaraft.protocol.feed import Subscriber, SubscriptionId
from metaraft.protocol.queries.feeds import ListFeeds, ReadChanges
from metaraft.protocol.queries.targets import GetTarget
from metaraft.protocol.targets import Target
from tests.api.whole_cluster import refused, running_cluster
from tests.polling import TIMEOUT_S, until

HOOK = SubscriptionId(1, "hook")


class Consumer:
    """A handler that notes keys and gaps, with the steward's workers around it."""

    parallel = 4

    def __init__(self, cluster):
        self.cluster, self.meta = cluster, cluster.apps.meta
        self.got, self.rejected, self.faults_at_opening = [], set(), 0

    def wants(self, change):
        return change.key != "unwanted"

    async def handle(self, change):
        if change.key in self.rejected:
            raise Unavailable("Rejected", f"{change.key} is not welcome")
        self.got.append(change.key)

    async def handle_missed_changes(self, gap):
        self.got.append(gap)

    @asynccontextmanager
    async def open(self, _feed, _subscription):
        if self.faults_at_opening:
            self.faults_at_opening -= 1
            raise ValueError("a fault in a library")
        yield self

    @asynccontextmanager
    async def steward(self, *, follows=True, cap=1 << 30):
        timings = Timings(feed_retention_s=3600, metadata_deadline_s=TIMEOUT_S)
        workers = [FeedTrimming(self.meta, Limits(feed_bytes_max=cap), timings).worker(0)]
        workers += [Subscriptions(self.meta, timings, self.open).worker(0)] if follows else []
        async with trio.open_nursery() as nursery:
            nursery.start_soon(run_workers, workers, timings)
            yield
            nursery.cancel_scope.cancel()

    async def commit(self, command):
        return await self.meta.commit(command, deadline=trio.current_time() + TIMEOUT_S)

    async def feeds(self):
        return (await self.meta.read(ListFeeds(), deadline=trio.current_time() + TIMEOUT_S)).feeds

    async def reaches(self, accept):
        feeds = await until(self.feeds, lambda feeds: accept(feeds[0].subscriptions[0]))
        return feeds[0].subscriptions[0]

    async def put(self, *keys):
        for key in keys:
            await self.cluster.put(f"/objects/{key}")


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch):
    monkeypatch.setattr(follower, "COMMIT_INTERVAL_S", 0.01)
    monkeypatch.setattr("api.steward.feed_trimming.POLL_S", 0.02)


@asynccontextmanager
async def subscribed(members=0, **options):
    async with running_cluster(members=members, chunkds=1) as cluster:
        consumer = Consumer(cluster)
        await consumer.commit(SetTarget(Target("hook", "webhook", "http://hook")))
        await consumer.commit(SetSubscriptions("default", (Subscriber("hook", **options),)))
        yield consumer


async def test_a_rejected_key_shows_in_the_lag_until_it_is_skipped_and_a_replay_repeats_all():
    async with subscribed() as consumer, consumer.steward():
        consumer.rejected = {"bad"}
        await consumer.put("a")
        await until(lambda: consumer.got)  # keys that are read together are handled in any order
        await consumer.put("bad", "unwanted", "b")
        await consumer.reaches(lambda state: state.subscription.progress.failures)
        state = await consumer.reaches(lambda state: state.subscription.progress.ahead == 2)
        progress = state.subscription.progress
        assert (state.lag, progress.failing, progress.error) == (1, 1, "bad is not welcome")
        await consumer.commit(SkipChanges(HOOK, state.backlog.oldest.revision))
        await consumer.reaches(lambda state: state.backlog.changes == 0)
        assert consumer.got == ["a", "b"]
        consumer.rejected = set()
        await consumer.commit(ReplayChanges(HOOK, state.subscription.since))
        await consumer.reaches(lambda state: state.backlog.changes == 0)
        assert sorted(consumer.got[2:]) == ["a", "b", "bad"]


@pytest.mark.parametrize("changed", ["rules", "target", "removed", "added again"])
async def test_a_follower_gets_no_write_that_follows_a_change_of_its_subscription(changed, monkeypatch):
    async with subscribed() as consumer:
        meta, timings = consumer.meta, Timings(metadata_deadline_s=TIMEOUT_S)
        await consumer.commit(SwitchFeed("default", on=True))  # the feed stays on without a subscription
        (state,) = await consumer.feeds()
        old = follower.FeedFollower(
            meta, FeedWatch(meta, TIMEOUT_S), timings, 0, state.feed, state.subscriptions[0].subscription
        )
        if changed == "target":
            (target,) = (await meta.read(GetTarget("hook"), deadline=trio.current_time() + TIMEOUT_S)).targets
            await consumer.commit(SetTarget(target))
        if changed in ("removed", "added again"):
            await consumer.commit(SetSubscriptions("default", ()))
        if changed in ("rules", "added again"):
            await consumer.commit(SetSubscriptions("default", (Subscriber("hook", b"other rules"),)))
        await consumer.put("k")
        read, has_read, offered = meta.read, trio.Event(), []

        async def read_and_note(query, **options):
            try:
                return await read(query, **options)
            finally:
                if isinstance(query, ReadChanges):
                    has_read.set()  # the follower offers the changes to its handler before its next await

        with monkeypatch.context() as patched:
            patched.setattr(meta, "read", read_and_note)
            patched.setattr(consumer, "wants", offered.append)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(old.run, consumer.open)
                await has_read.wait()
                nursery.cancel_scope.cancel()
        assert offered == []
        if changed != "removed":
            async with consumer.steward():
                assert await until(lambda: consumer.got) == ["k"]


async def test_the_next_steward_continues_at_the_cursor_and_survives_a_faulty_handler():
    async with subscribed() as consumer:
        async with consumer.steward():
            await consumer.put("a")
            await consumer.reaches(lambda state: state.lag == 0)
        await consumer.put("b")
        consumer.faults_at_opening = 2
        async with consumer.steward():
            progress = (await consumer.reaches(lambda state: state.lag == 0)).subscription.progress
        assert (consumer.got, progress.delivered, progress.failures, progress.failing) == (["a", "b"], 2, 2, 0)
        assert progress.error == "ValueError: a fault in a library"


async def test_a_full_window_stops_the_reading_until_a_change_is_finished(monkeypatch):
    monkeypatch.setattr("api.core.feed.window.CHANGES_MAX", 1)
    async with subscribed() as consumer, consumer.steward():
        consumer.rejected = {"a"}
        await consumer.put("a")
        await consumer.reaches(lambda state: state.subscription.progress.failures)
        await consumer.put("b")
        consumer.rejected = set()
        await consumer.reaches(lambda state: state.lag == 0)
        assert consumer.got == ["a", "b"]


async def test_the_gap_at_the_cap_comes_before_the_changes_that_are_left():
    async with subscribed() as consumer:
        await consumer.put(*map(str, range(20)))
        async with consumer.steward(follows=False, cap=1000):
            await consumer.reaches(lambda state: state.subscription.gap)
        status = (await consumer.cluster.call("GET", "/status", app=consumer.cluster.apps.operator)).json
        assert 500 < status["feeds"]["backlog_bytes"] == status["feeds"]["bytes"] <= 1000
        async with consumer.steward():
            await consumer.reaches(lambda state: state.lag == 0 and state.subscription.gap is None)
        gap, *keys = consumer.got
        assert sorted(map(int, keys)) == list(range(gap.changes, 20))


async def test_a_bucket_whose_subscription_blocks_gets_503_at_the_cap_and_loses_nothing():
    async with subscribed(blocks=True) as consumer:
        await consumer.put(*map(str, range(20)))
        async with consumer.steward(follows=False, cap=1000):
            await until(consumer.feeds, lambda feeds: feeds[0].feed.full)
            refused(await consumer.cluster.call("PUT", "/objects/late", b""), 503, "FeedFull")
        status = (await consumer.cluster.call("GET", "/status", app=consumer.cluster.apps.operator)).json
        assert "the bucket default rejects writes: its change feed is full, because a target is behind" in "".join(
            status["reasons"]
        )
        async with consumer.steward(cap=1000):
            await until(consumer.feeds, lambda feeds: not feeds[0].feed.full and feeds[0].stored.bytes <= 1000)
            await consumer.put("late")
            await consumer.reaches(lambda state: state.lag == 0)
        assert len(set(consumer.got)) == 21


async def test_the_changes_of_a_deleted_bucket_are_delivered_before_its_feed_goes():
    async with subscribed() as consumer:
        await consumer.commit(SetSubscriptions("default", ()))
        await consumer.cluster.put("/buckets/box")
        await consumer.commit(SetSubscriptions("box", (Subscriber("hook"),)))
        await consumer.cluster.put("/buckets/box/objects/a")
        for path in ("/buckets/box/objects/a", "/buckets/box"):
            assert (await consumer.cluster.call("DELETE", path)).status == 204
        async with consumer.steward():
            await until(consumer.feeds, lambda feeds: not feeds)
        assert consumer.got == ["a", "a"]


async def test_an_idle_follower_waits_at_a_real_leader_and_does_not_poll(monkeypatch):
    async with subscribed(members=1) as consumer, consumer.steward():
        await consumer.put("a")
        await consumer.reaches(lambda state: state.lag == 0)
        read, asked = consumer.meta.read, []

        async def noting(query, **options):
            began = trio.current_time()
            found = await read(query, **options)
            if type(query).__name__ == "WatchFeeds":
                asked.append((trio.current_time() - began, found.bucket_ids))
            return found

        monkeypatch.setattr(consumer.meta, "read", noting)
        await until(lambda: asked)
        await consumer.put("b")
        await until(lambda: consumer.got == ["a", "b"])
        assert all(waited_s > 1 for waited_s, watch in asked if not watch)


def test_only_the_largest_feeds_are_cut_to_fit_the_cap():
    assert _cap_sizes_fairly([10, 20, 30], 60) == [10, 20, 30]
    assert _cap_sizes_fairly([500, 10, 100, 0], 110) == [50, 10, 50, 0]
    assert _cap_sizes_fairly([5, 5], 0) == [0, 0]
