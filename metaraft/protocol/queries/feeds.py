"""Queries on change feeds and subscriptions, and the results of these queries."""

import msgspec

from metaraft.protocol.command_and_query import Query
from metaraft.protocol.feed import Change, Feed, Subscription
from metaraft.protocol.model import Bucket

OLDEST_CURSOR = 0
"""The special cursor that starts at the oldest change that a bucket's change feed still stores."""


class Backlog(msgspec.Struct, frozen=True, array_like=True):
    """A summary of the changes after a cursor: their number and size, the oldest change, and its age."""

    changes: int = 0
    bytes: int = 0
    oldest: Change | None = None
    age_ms: int = 0


class SubscriptionState(msgspec.Struct, frozen=True, array_like=True):
    """A subscription and its backlog of undelivered changes."""

    subscription: Subscription
    backlog: Backlog

    @property
    def lag(self) -> int:
        """The number of changes that have not been delivered yet."""
        return max(self.backlog.changes - self.subscription.progress.ahead, min(self.backlog.changes, 1))

    @property
    def lag_s(self) -> float:
        """The age of the oldest change that has not been delivered yet."""
        return self.backlog.age_ms / 1000


class FeedState(msgspec.Struct, frozen=True, array_like=True):
    """A change feed, a summary of all changes that it stores, and its subscriptions."""

    feed: Feed
    stored: Backlog
    subscriptions: tuple[SubscriptionState, ...]

    @property
    def backlog_bytes(self) -> int:
        """The size of the largest backlog among the feed's subscriptions."""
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
    """The changes after the cursor `after` up to `cursor`, in order. `more` means that the feed has later changes."""

    changes: tuple[Change, ...]
    after: int
    cursor: int
    more: bool


class ChangedFeedsFound(msgspec.Struct, frozen=True, tag="news_found"):
    """The result of `WatchFeeds`. `bucket_ids` lists the buckets whose feeds have changed up to `revision`, or is None
    if any feed may have changed. `subscriptions` is the revision at which a subscription was last changed, other than
    by a progress report."""

    revision: int
    bucket_ids: tuple[int, ...] | None
    subscriptions: int

    def is_empty(self, after: int) -> bool:
        """Return whether no feed and no subscription has changed after the revision `after`."""
        return self.bucket_ids == () and self.subscriptions <= after


class GetFeed(Query[FeedFound], frozen=True, tag="get_feed"):
    """Read the state of a bucket's change feed. Refused: NoSuchBucket."""

    bucket: str


class ListFeeds(Query[FeedsFound], frozen=True, tag="list_feeds"):
    """List the change feeds of the buckets whose id is at least `cursor`, including feeds that are about to be removed.
    The `config` of each subscription is empty, unless `configs` is set."""

    cursor: int = 0
    configs: bool = False


class ReadChanges(Query[ChangesFound], frozen=True, tag="read_changes"):
    """Read up to `limit` changes of the keys under `prefix`, starting after the cursor `after` or at the time
    `since_ms`. With neither, the result has only the current cursor.

    The task that delivers a subscription's changes passes the name and the generation of its `subscription`. The query
    is refused with SubscriptionChanged once that generation is outdated, so no later change is handled by the old rules
    or sent to the old address.

    Also refused: FeedOff; CursorExpired if the feed has already deleted some of the requested changes.
    """

    bucket_id: int
    after: int | None = None
    since_ms: int | None = None
    prefix: str = ""
    limit: int = 1000
    subscription: tuple[str, int] | None = None


class WatchFeeds(Query[ChangedFeedsFound], frozen=True, tag="await_news"):
    """Find the feeds that have changed after the revision `after`. This is a long poll: if none has changed, the leader
    delays its response until a feed changes, for at most about a second."""

    after: int


type FeedQuery = GetFeed | ListFeeds | ReadChanges | WatchFeeds

type FeedResult = FeedFound | FeedsFound | ChangesFound | ChangedFeedsFound
