"""Queries on change feeds and subscriptions, and the results of these queries. Members below level 3 lack them."""

import msgspec

from metaraft.protocol.command_and_query import Query
from metaraft.protocol.feed import Change, Feed, Subscription
from metaraft.protocol.model import Bucket

OLDEST = 0
"""In place of a cursor: from the oldest change that the feed has."""


class Backlog(msgspec.Struct, frozen=True, array_like=True):
    """The changes after a cursor: their number and bytes, the oldest of them, and its age."""

    changes: int = 0
    bytes: int = 0
    oldest: Change | None = None
    age_ms: int = 0


class SubscriptionState(msgspec.Struct, frozen=True, array_like=True):
    """A subscription, and the changes after its cursor."""

    subscription: Subscription
    backlog: Backlog

    @property
    def lag(self) -> int:
        """The number of unfinished changes."""
        return max(self.backlog.changes - self.subscription.progress.ahead, min(self.backlog.changes, 1))

    @property
    def lag_s(self) -> float:
        """The age of the oldest unfinished change."""
        return self.backlog.age_ms / 1000


class FeedState(msgspec.Struct, frozen=True, array_like=True):
    """A feed, all changes that it stores, and its subscriptions."""

    feed: Feed
    stored: Backlog
    subscriptions: tuple[SubscriptionState, ...]

    @property
    def backlog_bytes(self) -> int:
        """The size of the changes that a subscription still needs."""
        return max((one.backlog.bytes for one in self.subscriptions), default=0)


class FeedFound(msgspec.Struct, frozen=True, tag="feed_found"):
    """A bucket and its feed. `state` is None if the feed is off."""

    bucket: Bucket
    state: FeedState | None


class FeedsFound(msgspec.Struct, frozen=True, tag="feeds_found"):
    """One page of the feeds, as of `revision`. `cursor` is where to continue, None at the end."""

    feeds: tuple[FeedState, ...]
    revision: int
    cursor: int | None


class ChangesFound(msgspec.Struct, frozen=True, tag="changes_found"):
    """The changes after the cursor `after` up to `cursor`, in order. With `more`, the feed has later ones."""

    changes: tuple[Change, ...]
    after: int
    cursor: int
    more: bool


class ChangedFeedsFound(msgspec.Struct, frozen=True, tag="news_found"):
    """The ids of the buckets whose feeds have changed up to `revision`; None if any may have. `subscriptions` is the
    revision at which a subscription was last changed by anybody but its follower."""

    revision: int
    bucket_ids: tuple[int, ...] | None
    subscriptions: int

    def is_empty(self, after: int) -> bool:
        """Whether nothing has happened after a revision."""
        return self.bucket_ids == () and self.subscriptions <= after


class GetFeed(Query[FeedFound], frozen=True, tag="get_feed"):
    """Refused: NoSuchBucket."""

    bucket: str


class ListFeeds(Query[FeedsFound], frozen=True, tag="list_feeds"):
    """The feeds of the buckets whose id is at least `cursor`, including those that are about to be removed. The
    `config` of each subscription is empty, unless `configs` is set."""

    cursor: int = 0
    configs: bool = False


class ReadChanges(Query[ChangesFound], frozen=True, tag="read_changes"):
    """Up to `limit` changes of keys with the `prefix`, after a cursor or from a time on. With neither, the result has
    only the cursor of this moment. Refused: FeedOff; CursorExpired if the feed lacks some of these changes.

    A follower gives the name and the generation of its `subscription`. The query is refused with SubscriptionChanged
    once that generation has ended, so no later change is handled by the old rules or sent to the old address."""

    bucket_id: int
    after: int | None = None
    since_ms: int | None = None
    prefix: str = ""
    limit: int = 1000
    subscription: tuple[str, int] | None = None


class WatchFeeds(Query[ChangedFeedsFound], frozen=True, tag="await_news"):
    """What has happened in all feeds after a revision. If nothing has, the leader holds the response back until
    something happens, for about a second at most."""

    after: int


type FeedQuery = GetFeed | ListFeeds | ReadChanges | WatchFeeds

type FeedResult = FeedFound | FeedsFound | ChangesFound | ChangedFeedsFound
