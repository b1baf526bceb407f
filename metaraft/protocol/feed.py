"""Data types for change feeds: changes, feeds and subscriptions.

The **feed** of a bucket has one `Change` for each change of an object, ordered by revision. A **cursor** is the
revision up to which a reader has seen all changes. A **subscription** is a cursor that the cluster stores for the
notifications to one target. `metaraft.state.feed` has the rules.
"""

from typing import ClassVar, Literal

import msgspec

from cluster.limits import KIB
from metaraft.protocol.originals import version_id

SUBSCRIPTIONS_MAX = 100
"""The maximum number of subscriptions of one bucket. S3 has the same limit for notification configurations."""

SUBSCRIPTION_CONFIG_BYTES_MAX = 512 * KIB
"""The maximum total size of the configurations of a bucket's subscriptions. They must fit into one command."""

type ChangeKind = Literal[
    "put",
    "post",
    "copy",
    "complete",
    "delete",
    "marker",
    "expire",
    "expire_marker",
    "tags_put",
    "tags_deleted",
    "acl",
    "retention",
    "legal_hold",
    "transition",
    "restore",
    "restored",
]
"""The kinds of change that a feed records.

`put`, `post`, `copy` and `complete` add a version. `delete` removes a version or a delete marker permanently, and
`marker` adds a delete marker; `expire` and `expire_marker` do the same for a lifecycle rule. The other kinds modify a
version, which keeps its revision. `restore` is the request to restore a version from an archive, and `restored` makes
the version readable.
"""


class ChangeOrigin(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The request that caused a change; empty for the cluster's own work.

    `principal` is the caller's name, and `address` the IP address of the client. `post` marks an upload by a browser
    form, and `copy` a copy that stores its bytes again. The changes of a `quiet` request send no notifications.
    """

    principal: str = ""
    address: str = ""
    request_id: str = ""
    post: bool = False
    copy: bool = False
    quiet: bool = False

    added: ClassVar = {"quiet": 5}


class Change(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One change of an object in a change feed. No other change has the same `revision`.

    `version` is the revision of the version that was added, removed or changed. `null`, `is_marker`, `size`, `etag`,
    `storage_class` (empty for STANDARD) and `restored_until_ms` describe that version. `versioned` is False while the
    bucket's versioning is off. `number` and `offset` count the changes and the bytes that the feed has recorded before
    this change, so a reader's lag can be computed by subtraction.

    `transaction` is the first revision of the transaction that made the change, or 0. It is the same in all feeds.
    `more` means that the next change in this feed belongs to the same transaction.
    """

    revision: int
    time_ms: int
    kind: ChangeKind
    key: str
    version: int
    null: bool = True
    is_marker: bool = False
    versioned: bool = False
    size: int = 0
    etag: str = ""
    origin: ChangeOrigin = ChangeOrigin()
    number: int = 0
    offset: int = 0
    storage_class: str = ""
    restored_until_ms: int = 0
    transaction: int = 0
    more: bool = False
    stored_id: str = ""

    added: ClassVar = {"stored_id": 5}

    @property
    def version_id(self) -> str:
        return version_id(self.version, self.null, self.stored_id)


class Feed(msgspec.Struct, array_like=True):
    """The state of a bucket's change feed. The feed outlives a deleted bucket until its subscriptions have received all
    changes.

    The feed contains all changes after the revision `floor`, whose time is `floor_ms`. `changes` and `bytes` count
    everything that it has ever recorded. The feed is `on` while it is explicitly `switched` on, has a subscription, or
    `edges` follow it. Edges must evict the bucket's responses from before the revision `purged`. While the feed is
    `full`, the objects of its bucket cannot be changed.
    """

    bucket_id: int
    bucket: str
    owner: str
    region: str
    state: Literal["on", "off", "deleted"] = "off"
    switched: bool = False
    full: bool = False
    floor: int = 0
    floor_ms: int = 0
    changes: int = 0
    bytes: int = 0
    edges: bool = False
    purged: int = 0


class ChangedFeeds(msgspec.Struct, array_like=True):
    """A summary of the recent activity in all change feeds, for readers that wait for changes.

    `latest` maps the bucket id of each feed that has changed after the revision `floor` to its newest revision, oldest
    first. `subscriptions` is the revision at which a subscription was last changed, other than by a progress report.
    `dropped` is the newest purge revision among the feeds that have since been removed.
    """

    floor: int = 0
    latest: dict[int, int] = {}
    subscriptions: int = 0
    dropped: int = 0


class FeedGap(msgspec.Struct, frozen=True, array_like=True):
    """A period from `from_ms` to `to_ms` in which a subscription has missed changes.

    The reason `trimmed` means that up to `changes` undelivered changes were deleted because the feed reached its size
    limit. `restored` means that the metadata was restored from a backup of that time, so the target may have seen
    changes that have been undone.
    """

    reason: Literal["trimmed", "restored"]
    from_ms: int
    to_ms: int
    changes: int = 0


class Subscriber(msgspec.Struct, frozen=True, array_like=True):
    """The settings of a subscription. `name` is the name of its target, and the API defines the content of `config`.
    With `blocks`, the bucket refuses writes when the feed reaches its size limit, so the subscription never misses a
    change."""

    name: str
    config: bytes = b""
    blocks: bool = False


class SubscriptionProgress(msgspec.Struct, frozen=True, array_like=True):
    """The delivery progress of a subscription. All changes up to `cursor` are finished, and `ahead` counts the later
    changes that are finished too.

    `delivered` and `failures` count the successful and the failed attempts since the subscription was created. `error`
    and `error_ms` describe the latest failed attempt. `failing` is the number of keys that are waiting for a retry.
    """

    cursor: int
    ahead: int = 0
    delivered: int = 0
    failures: int = 0
    failing: int = 0
    error: str = ""
    error_ms: int = 0


class Subscription(msgspec.Struct, frozen=True, array_like=True):
    """A notification target's position in a change feed. The subscription receives the changes after the revision
    `since`.

    `generation` is the revision at which the subscription was last reset. A follower (the delivering task) that started
    in another generation must restart from the stored cursor. `gap` is set until the follower has handled the gap.
    `missed` counts all changes that were trimmed or skipped.
    """

    bucket_id: int
    subscriber: Subscriber
    since: int
    generation: int
    progress: SubscriptionProgress
    gap: FeedGap | None = None
    missed: int = 0

    @property
    def name(self) -> str:
        return self.subscriber.name

    @property
    def id(self) -> SubscriptionId:
        return SubscriptionId(self.bucket_id, self.subscriber.name)


class SubscriptionId(msgspec.Struct, frozen=True, array_like=True):
    """Identifies a subscription. It uses the bucket's id, so it stays valid after the bucket is deleted."""

    bucket_id: int
    name: str
