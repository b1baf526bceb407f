"""Commands on change feeds and their subscriptions (`metaraft.protocol.feed`)."""

from metaraft.protocol.command_and_query import Command, Done
from metaraft.protocol.feed import Progress, Subscriber, SubscriptionId
from metaraft.protocol.results import Trimmed

TRIMMED_MAX = 2000
"""Changes that one command deletes, which bounds the time to apply it."""


class SwitchFeed(Command[Done], frozen=True, tag="switch_feed"):
    """Switch the feed of a bucket on or off. It stays on while it has a subscription. Refused: NoSuchBucket."""

    bucket: str
    on: bool

    level_min, heavy, grows = 3, False, False


class SetSubscriptions(Command[Done], frozen=True, tag="set_subscriptions"):
    """Replace all subscriptions of a bucket. A new one starts after this command, and one whose
    name stays keeps its cursor. Unless `replaces` is None, it must have the present `config` of each subscription.
    Refused: NoSuchBucket, NoSuchTarget, BadSubscription, RulesChanged."""

    bucket: str
    subscribers: tuple[Subscriber, ...]
    replaces: dict[str, bytes] | None = None

    level_min, heavy = 3, False

    @property
    def grows(self) -> bool:
        return bool(self.subscribers)


class RemoveSubscription(Command[Done], frozen=True, tag="remove_subscription"):
    """Remove one subscription, also of a deleted bucket. Refused: NoSuchSubscription."""

    subscription: SubscriptionId

    level_min, heavy, grows = 3, False, False


class ReplayChanges(Command[Done], frozen=True, tag="replay_changes"):
    """Move a cursor back to `after`; a cursor that is further back stays. `ReadChanges` finds the cursor for a time.
    Refused: NoSuchSubscription, CursorExpired."""

    subscription: SubscriptionId
    after: int

    level_min, heavy, grows = 3, False, False


class SkipChanges(Command[Done], frozen=True, tag="skip_changes"):
    """Give up the gap of a subscription, if it has one, and its changes up to the revision `through`. The `oldest`
    change of a `Backlog` is the one that holds the cursor back. Refused: NoSuchSubscription."""

    subscription: SubscriptionId
    through: int

    level_min, heavy, grows = 3, False, False


class ReportProgress(Command[Done], frozen=True, tag="report_progress"):
    """Store how far the follower of a subscription has come. A follower handles the gap of its generation before any
    change, and then sets `past_gap`. Refused: NoSuchSubscription, SubscriptionChanged, BadCommand; StaleSteward."""

    subscription: SubscriptionId
    generation: int
    progress: Progress
    past_gap: bool = False
    epoch: int = 0

    level_min, heavy, grows = 3, False, False

    @property
    def changed_keys(self) -> tuple[()]:
        return ()


class TrimFeed(Command[Trimmed], frozen=True, tag="trim_feed"):
    """Delete up to `TRIMMED_MAX` of the oldest changes of a feed.

    A change is deleted if it is older than `retention_ms` and all subscriptions have it, or if its `offset` is below
    `offset_min`. A subscription that misses a change so gets a gap; if it `blocks`, the change stays and the feed is
    full instead. A feed that is not on is removed with its last change. Refused: StaleSteward.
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
