"""Reports the delivery progress and lag of each notification target."""

from collections.abc import Iterable

from api.core.events.notifications.schema import Delivery
from api.core.feed.watch import read_feeds
from api.runtime.http.timestamps import iso_time
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import Metadata
from metaraft.protocol.feed import Feed
from metaraft.protocol.queries.feeds import FeedState, SubscriptionState

type FeedSubscription = tuple[Feed, SubscriptionState]


async def subscriptions_by_target(meta: Metadata, deadline: float) -> dict[str, list[FeedSubscription]]:
    """Read the subscriptions of all buckets, including deleted buckets, keyed by target name. Raises Unavailable."""
    return group_subscriptions_by_target(await read_feeds(MetaCalls(meta, until=deadline)))


def group_subscriptions_by_target(feeds: Iterable[FeedState]) -> dict[str, list[FeedSubscription]]:
    """Return the notification subscriptions in these feeds, grouped by target name."""
    found: dict[str, list[FeedSubscription]] = {}
    for one in feeds:
        for state in one.subscriptions:
            found.setdefault(state.subscription.name, []).append((one.feed, state))
    return found


def delivery_states(subscriptions: Iterable[FeedSubscription]) -> list[Delivery]:
    """Return the delivery state of each subscription, sorted by bucket name."""
    return sorted((_delivery_state(feed, state) for feed, state in subscriptions), key=lambda one: one.bucket)


def _delivery_state(feed: Feed, state: SubscriptionState) -> Delivery:
    progress = state.subscription.progress
    return Delivery(
        bucket=feed.bucket,
        lag=state.lag,
        lag_s=state.lag_s,
        failing=progress.failing,
        delivered=progress.delivered,
        failures=progress.failures,
        missed=state.subscription.missed,
        error=progress.error,
        error_time=iso_time(progress.error_ms) if progress.error else "",
    )
