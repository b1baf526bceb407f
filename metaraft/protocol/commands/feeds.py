"""Commands on change feeds and their subscriptions (`metaraft.protocol.feed`)."""

from metaraft.protocol.command_and_query import Command, Done
from metaraft.protocol.feed import Subscriber, SubscriptionId, SubscriptionProgress
from metaraft.protocol.results import TrimDone

TRIMMED_CHANGES_MAX = 2000
"""The maximum number of changes that one `TrimFeed` deletes, which bounds the time to apply it."""


class SwitchFeed(Command[Done], frozen=True, tag="switch_feed"):
    """Turn the change feed of a bucket on or off. The feed stays on while it has a subscription. Refused:
    NoSuchBucket."""

    bucket: str
    on: bool

    level_min, heavy, grows = 3, False, False


class SetSubscriptions(Command[Done], frozen=True, tag="set_subscriptions"):
    """Replace all change feed subscriptions of a bucket.

    A new subscription starts after this command, and a subscription that keeps its name keeps its cursor. If `replaces`
    is not None, it must contain the current `config` of each subscription. Refused: NoSuchBucket, NoSuchTarget,
    BadSubscription, RulesChanged.
    """

    bucket: str
    subscribers: tuple[Subscriber, ...]
    replaces: dict[str, bytes] | None = None

    level_min, heavy, grows = 3, False, False


class RemoveSubscription(Command[Done], frozen=True, tag="remove_subscription"):
    """Remove one subscription, even if its bucket has been deleted. Refused: NoSuchSubscription."""

    subscription: SubscriptionId

    level_min, heavy, grows = 3, False, False


class ReplayChanges(Command[Done], frozen=True, tag="replay_changes"):
    """Rewind the cursor of a subscription to the revision `after`, so that the later changes are delivered again. A
    cursor that is already before that revision does not move. `ReadChanges` finds the cursor for a time. Refused:
    NoSuchSubscription, CursorExpired."""

    subscription: SubscriptionId
    after: int

    level_min, heavy, grows = 3, False, False


class SkipChanges(Command[Done], frozen=True, tag="skip_changes"):
    """Skip the undelivered changes of a subscription up to the revision `through`, and discard its pending `FeedGap`,
    if any. `Backlog.oldest` is the change that currently blocks the cursor. Refused: NoSuchSubscription."""

    subscription: SubscriptionId
    through: int

    level_min, heavy, grows = 3, False, False


class ReportProgress(Command[Done], frozen=True, tag="report_progress"):
    """Store the delivery progress of a subscription.

    The task that delivers the changes first handles any period of missed changes (`FeedGap`) that is recorded for its
    `generation`, and then sets `past_gap`. Refused: NoSuchSubscription, SubscriptionChanged, BadCommand, StaleSteward.
    """

    subscription: SubscriptionId
    generation: int
    progress: SubscriptionProgress
    past_gap: bool = False
    epoch: int = 0

    level_min, heavy, grows = 3, False, False

    @property
    def changed_keys(self) -> tuple[()]:
        return ()


class TrimFeed(Command[TrimDone], frozen=True, tag="trim_feed"):
    """Delete up to `TRIMMED_CHANGES_MAX` of the oldest changes of a change feed.

    A change is deleted if it is older than `retention_ms` and all subscriptions have received it, or if its `offset` is
    below `offset_min`. A subscription that loses a change in this way gets a `FeedGap`. If the subscription has
    `blocks` set, the change is kept and the feed is marked as full instead, so the bucket refuses writes. A disabled
    feed is removed together with its last change. Refused: StaleSteward.
    """

    bucket_id: int
    retention_ms: int
    offset_min: int
    epoch: int = 0

    level_min, heavy, grows = 3, True, False

    @property
    def changed_keys(self) -> tuple[()]:
        return ()


type FeedCommand = (
    SwitchFeed | SetSubscriptions | RemoveSubscription | ReplayChanges | SkipChanges | ReportProgress | TrimFeed
)
