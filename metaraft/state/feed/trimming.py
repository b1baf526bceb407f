"""Deletes the oldest changes of a change feed, and deletes the feed itself once it is disabled and empty."""

from itertools import islice

from msgspec.structs import replace

from metaraft.protocol.clock import DATE_RANGES_LEVEL
from metaraft.protocol.commands.feeds import TRIMMED_CHANGES_MAX, TrimFeed
from metaraft.protocol.feed import Change, Feed, FeedGap, Subscription
from metaraft.protocol.results import Result, TrimDone
from metaraft.rows.feeds import (
    change_key,
    decode_change,
    feed_changes_after_cursor,
    first_feed_change_after_cursor,
    put_subscription,
    subscription_key,
    subscriptions_of,
)
from metaraft.rows.schema import REVISION_MAX
from metaraft.state.feed.counters import Counters
from metaraft.state.feed.subscriptions import bump_subscriptions_revision, with_new_delivery_generation


def trim_feed(counters: Counters, space: int, command: TrimFeed) -> Result:
    """Delete one batch of the oldest changes of a change feed, if the feed still exists."""
    rows, feed = counters.rows, counters.feeds.get(space, command.bucket_id)
    if feed is None:
        return TrimDone(more=False)
    subscriptions = subscriptions_of(rows, space, feed.bucket_id)
    if feed.state == "deleted":
        subscriptions = [one for one in subscriptions if not _remove_subscription_if_finished(counters, space, one)]
    trimmed, feed.full = _select_changes_to_trim(counters, space, feed, subscriptions, command)
    for change in trimmed:
        rows.delete(change_key(space, feed.bucket_id, change.revision))
    if trimmed and trimmed[-1].revision > feed.floor:
        feed.floor, feed.floor_ms = trimmed[-1].revision, trimmed[-1].time_ms + 1
        for subscription in subscriptions:
            if subscription.progress.cursor < feed.floor:
                _record_subscription_gap(counters, space, subscription, trimmed)
    if (
        feed.state != "on"
        and not subscriptions
        and first_feed_change_after_cursor(rows, space, feed.bucket_id, 0) is None
    ):
        counters.feeds.drop(space, feed)
    return TrimDone(more=len(trimmed) == TRIMMED_CHANGES_MAX)


def _select_changes_to_trim(
    counters: Counters, space: int, feed: Feed, subscriptions: list[Subscription], command: TrimFeed
) -> tuple[list[Change], bool]:
    """Return the changes to delete from a feed, and whether the feed is full.

    The feed is full if it exceeds its size limit, and a blocking subscription still needs the oldest change.
    """
    delivered = _lowest_cursor(subscriptions)
    expendable = _lowest_cursor([one for one in subscriptions if one.subscriber.blocks])
    state = counters.state
    before_ms = (state.expiry_ms if state.level >= DATE_RANGES_LEVEL else state.passed_ms) - command.retention_ms
    chosen: list[Change] = []
    for _, value in islice(feed_changes_after_cursor(counters.rows, space, feed.bucket_id, 0), TRIMMED_CHANGES_MAX):
        change = decode_change(value)
        is_outdated = (
            change.revision <= feed.floor or feed.state != "on" or state.expiry_time_of(change.time_ms) < before_ms
        )
        if not (is_outdated and change.revision <= delivered):
            if change.offset >= command.offset_min:
                return chosen, False
            if change.revision > expendable:
                return chosen, True
        chosen.append(change)
    return chosen, feed.full and len(chosen) == TRIMMED_CHANGES_MAX


def _lowest_cursor(subscriptions: list[Subscription]) -> int:
    return min((one.progress.cursor for one in subscriptions), default=REVISION_MAX)


def _record_subscription_gap(counters: Counters, space: int, subscription: Subscription, trimmed: list[Change]) -> None:
    missed = [change for change in trimmed if change.revision > subscription.progress.cursor]
    earlier = subscription.gap or FeedGap("trimmed", missed[0].time_ms, 0)
    subscription = replace(
        subscription,
        progress=replace(subscription.progress, cursor=missed[-1].revision),
        gap=replace(earlier, to_ms=max(earlier.to_ms, missed[-1].time_ms), changes=earlier.changes + len(missed)),
        missed=subscription.missed + len(missed),
    )
    put_subscription(
        counters.rows, space, with_new_delivery_generation(subscription, bump_subscriptions_revision(counters, space))
    )


def _remove_subscription_if_finished(counters: Counters, space: int, subscription: Subscription) -> bool:
    """Remove a subscription of a deleted bucket if all its changes are delivered. Returns whether it was removed."""
    cursor = subscription.progress.cursor
    if (
        subscription.gap is not None
        or first_feed_change_after_cursor(counters.rows, space, subscription.bucket_id, cursor) is not None
    ):
        return False
    counters.rows.delete(subscription_key(space, subscription.id))
    bump_subscriptions_revision(counters, space)
    return True
