"""Applies the commands that enable or disable a change feed, and that change its subscriptions."""

from msgspec.structs import replace

from metaraft.protocol.command_and_query import Done
from metaraft.protocol.commands.feeds import (
    RemoveSubscription,
    ReplayChanges,
    ReportProgress,
    SetSubscriptions,
    SkipChanges,
    SwitchFeed,
)
from metaraft.protocol.feed import (
    SUBSCRIPTION_CONFIG_BYTES_MAX,
    SUBSCRIPTIONS_MAX,
    Feed,
    Subscription,
    SubscriptionId,
    SubscriptionProgress,
)
from metaraft.protocol.model import Bucket
from metaraft.protocol.results import MESSAGE_CHARACTERS_MAX, Failed, Result, refused
from metaraft.rows.feeds import (
    find_subscription,
    first_feed_change_after_cursor,
    put_subscription,
    subscription_key,
    subscriptions_of,
)
from metaraft.rows.targets import find_target
from metaraft.state.feed.changes import get_enabled_feed
from metaraft.state.feed.counters import Counters


def enable_or_disable_feed(counters: Counters, bucket: Bucket, command: SwitchFeed) -> Result:
    """Enable or disable the change feed of a bucket. The feed stays on while subscriptions or edges need it."""
    if command.on or bucket.feed:
        feed = ensure_feed_enabled(counters, bucket)
        feed.switched = command.on
        update_feed_state(counters, bucket.space, feed)
    return Done(counters.revision(bucket.space))


def set_subscriptions(counters: Counters, bucket: Bucket, command: SetSubscriptions) -> Result:
    """Replace the subscriptions to the change feed of a bucket.

    A subscription that stays keeps its cursor, so its new rules also apply to the changes that are still queued.
    """
    rows, space = counters.rows, bucket.space
    before = {one.name: one for one in subscriptions_of(rows, space, bucket.bucket_id)}
    if command.replaces not in (None, {name: one.subscriber.config for name, one in before.items()}):
        return refused("RulesChanged", f"the rules of the bucket {bucket.name!r} have just been changed")
    reason = _invalid_subscriptions_reason(command)
    if reason is not None:
        return refused("BadSubscription", reason)
    for subscriber in command.subscribers:
        if isinstance(target := find_target(rows, subscriber.name), Failed):
            return target
    if {one.subscriber for one in before.values()} == set(command.subscribers):
        return Done(counters.revision(space))
    feed = ensure_feed_enabled(counters, bucket)
    revision = bump_subscriptions_revision(counters, space)
    for subscriber in command.subscribers:
        old = before.pop(subscriber.name, None)
        if old is None:
            new = Subscription(bucket.bucket_id, subscriber, revision, revision, SubscriptionProgress(revision))
            put_subscription(rows, space, new)
        elif old.subscriber != subscriber:
            put_subscription(rows, space, with_new_delivery_generation(replace(old, subscriber=subscriber), revision))
    for old in before.values():
        rows.delete(subscription_key(space, old.id))
    update_feed_state(counters, space, feed)
    return Done(revision)


def _invalid_subscriptions_reason(command: SetSubscriptions) -> str | None:
    names = [one.name for one in command.subscribers]
    if len(names) > SUBSCRIPTIONS_MAX:
        return f"a bucket has at most {SUBSCRIPTIONS_MAX} subscriptions, not {len(names)}"
    if len(set(names)) < len(names):
        return "a bucket has at most one subscription for each target"
    if (size := sum(len(one.config) for one in command.subscribers)) > SUBSCRIPTION_CONFIG_BYTES_MAX:
        return f"the configuration has {size} bytes; at most {SUBSCRIPTION_CONFIG_BYTES_MAX} are allowed"
    return None


def remove_subscription(counters: Counters, space: int, command: RemoveSubscription) -> Result:
    """Remove a subscription to a change feed."""
    found = _find_feed_and_subscription(counters, space, command.subscription)
    if isinstance(found, Failed):
        return found
    counters.rows.delete(subscription_key(space, command.subscription))
    update_feed_state(counters, space, found[0])
    return Done(bump_subscriptions_revision(counters, space))


def replay_feed_changes(counters: Counters, space: int, command: ReplayChanges) -> Result:
    """Move the cursor of a subscription back, so that changes are delivered again."""
    found = _find_feed_and_subscription(counters, space, command.subscription)
    if isinstance(found, Failed):
        return found
    feed, subscription = found
    if command.after < feed.floor:
        return refused("CursorExpired", f"the feed of the bucket {feed.bucket!r} does not reach back that far")
    progress = replace(subscription.progress, cursor=min(subscription.progress.cursor, command.after))
    revision = bump_subscriptions_revision(counters, space)
    put_subscription(
        counters.rows, space, with_new_delivery_generation(replace(subscription, progress=progress), revision)
    )
    return Done(revision)


def skip_feed_changes(counters: Counters, space: int, command: SkipChanges) -> Result:
    """Move the cursor of a subscription forward, so that changes are skipped.

    The delivery task is restarted only if the subscription has a recorded gap of missed changes. Otherwise the task
    keeps running, so that it does not repeat the changes that it has already delivered beyond the new cursor.
    """
    found = _find_feed_and_subscription(counters, space, command.subscription)
    if isinstance(found, Failed):
        return found
    feed, subscription = found
    progress = subscription.progress
    cursor = max(progress.cursor, min(command.through, counters.revision(space)))
    skipped = next_change_number(counters, space, feed, cursor) - next_change_number(
        counters, space, feed, progress.cursor
    )
    missed = subscription.missed + max(min(skipped, 1), skipped - progress.ahead)
    subscription = replace(subscription, progress=replace(progress, cursor=cursor), missed=missed)
    revision = bump_subscriptions_revision(counters, space)
    if subscription.gap is not None:
        subscription = with_new_delivery_generation(replace(subscription, gap=None), revision)
    put_subscription(counters.rows, space, subscription)
    update_feed_state(counters, space, feed)
    return Done(revision)


def record_subscription_progress(counters: Counters, space: int, command: ReportProgress) -> Result:
    """Store the delivery progress of a subscription. A progress report never moves the cursor back."""
    found = _find_feed_and_subscription(counters, space, command.subscription)
    if isinstance(found, Failed):
        return found
    (feed, subscription), progress = found, command.progress
    if subscription.generation != command.generation:
        return refused("SubscriptionChanged", "the subscription has been changed since its follower started")
    if progress.cursor > counters.revision(space):
        return refused("BadCommand", f"the cursor {progress.cursor} is beyond the newest revision")
    progress = replace(
        progress,
        cursor=max(progress.cursor, subscription.progress.cursor),
        error=progress.error[:MESSAGE_CHARACTERS_MAX],
    )
    gap = None if command.past_gap else subscription.gap
    put_subscription(counters.rows, space, replace(subscription, progress=progress, gap=gap))
    if feed.full:
        update_feed_state(counters, space, feed)
    return Done(counters.revision(space))


def mark_feed_deleted(counters: Counters, bucket: Bucket) -> None:
    """Mark the change feed of a bucket as deleted. Its subscriptions still receive the remaining changes."""
    if bucket.feed:
        get_enabled_feed(counters, bucket).state = "deleted"
        counters.feeds.mark_feed_changed(bucket.space, bucket.bucket_id, counters.next_revision(bucket.space))


def bump_subscriptions_revision(counters: Counters, space: int) -> int:
    """Increment the metadata revision, and record it as the latest change of the feed subscriptions so that the steward
    reloads them. Returns the revision."""
    revision = counters.feeds.changed_feeds(space).subscriptions = counters.next_revision(space)
    return revision


def with_new_delivery_generation(subscription: Subscription, generation: int) -> Subscription:
    """Return the subscription with a new generation number, which makes the task that delivers its changes restart from
    the stored cursor."""
    return replace(subscription, generation=generation, progress=replace(subscription.progress, ahead=0, failing=0))


def next_change_number(counters: Counters, space: int, feed: Feed, cursor: int) -> int:
    """Return the sequence number of the first change after a cursor, or of the next change to be written if there is
    none."""
    change = first_feed_change_after_cursor(counters.rows, space, feed.bucket_id, cursor)
    return feed.changes if change is None else change.number


def _find_feed_and_subscription(
    counters: Counters, space: int, name: SubscriptionId
) -> tuple[Feed, Subscription] | Failed:
    subscription = find_subscription(counters.rows, space, name)
    if subscription is None:
        return refused("NoSuchSubscription", f"the bucket has no subscription of the target {name.name!r}")
    feed = counters.feeds.get(space, name.bucket_id)
    assert feed is not None, "a feed is removed after its subscriptions"
    return feed, subscription


def ensure_feed_enabled(counters: Counters, bucket: Bucket) -> Feed:
    """Enable the change feed of a bucket, creating it if necessary, and return the feed."""
    feed = counters.feeds.get(bucket.space, bucket.bucket_id)
    feed = feed or counters.feeds.add(bucket.space, Feed(bucket.bucket_id, bucket.name, bucket.owner, bucket.region))
    if feed.state == "off":
        _set_feed_enabled(counters, feed, on=True)
    return feed


def update_feed_state(counters: Counters, space: int, feed: Feed) -> None:
    """Update the state of a change feed after its subscriptions or settings have changed.

    Clears `full` if no blocking subscription has undelivered changes, and disables the feed if nothing uses it.
    """
    subscriptions = subscriptions_of(counters.rows, space, feed.bucket_id)
    feed.full = feed.full and any(
        one.subscriber.blocks and next_change_number(counters, space, feed, one.progress.cursor) < feed.changes
        for one in subscriptions
    )
    if feed.state == "on" and not (feed.switched or feed.edges or subscriptions):
        _set_feed_enabled(counters, feed, on=False)


def _set_feed_enabled(counters: Counters, feed: Feed, *, on: bool) -> None:
    bucket = counters.bucket(feed.bucket)
    assert bucket is not None, "the feed of a deleted bucket is never turned on or off"
    feed.state = "on" if on else "off"
    feed.floor, feed.floor_ms = counters.next_revision(bucket.space), counters.state.date_ms
    counters.put_bucket(replace(bucket, feed=on))
    counters.feeds.mark_feed_changed(bucket.space, bucket.bucket_id, feed.floor)
    # API processes cache a bucket together with its access rules, and must reload the bucket now: they put the caller's
    # name and address into a command only if the bucket's feed is on.
    counters.bump_access_revision()
