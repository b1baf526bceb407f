"""The values of change feeds: changes, feeds and subscriptions.

The **feed** of a bucket has one `Change` for each change of an object, ordered by revision. A **cursor** is a revision:
whoever holds it has seen all changes up to that revision. A **subscription** is a cursor that the cluster keeps for
the notifications to one target. `metaraft.state.feed` has the rules.
"""

from typing import ClassVar, Literal

import msgspec

from cluster.limits import KIB
from metaraft.protocol.originals import version_id

SUBSCRIPTIONS_MAX = 100
"""Subscriptions of one bucket (S3 allows as many notification configurations)."""

CONFIG_BYTES_MAX = 512 * KIB
"""The configurations of a bucket's subscriptions together: they fit into one command."""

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
"""`put`, `post`, `copy` and `complete` add a version. `delete` removes a version or a delete marker permanently, and
`marker` adds a delete marker; `expire` and `expire_marker` do the same for a lifecycle rule. The other kinds change a
version, which keeps its revision. `restore` is the request to restore it from an archive, and `restored` makes it
readable."""


class Origin(msgspec.Struct, frozen=True, array_like=True, gc=False):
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
    """One change of an object. No other change has the same `revision`.

    `version` is the revision of the version that was added, removed or changed; `null`, `is_marker`, `size` and `etag`
    describe that version. `versioned` is False while the bucket's versioning is off. `number` and `offset` count the
    changes and the bytes that the feed has recorded before this change, so that a lag is a difference.
    `storage_class` is empty for STANDARD. It and `restored_until_ms` are also those of the version.

    `transaction` is 0, or the first revision of the transaction that made the change. It is equal in all feeds. `more`
    says that the next change in this feed belongs to the same transaction.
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
    origin: Origin = Origin()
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
    """The feed of a bucket. It outlives the bucket until its subscriptions have got all changes.

    The feed has all changes after the revision `floor`, which is of the time `floor_ms`. `changes` and `bytes` count
    all that it has ever recorded. A feed is `on` while it is `switched` on, has a subscription, or `edges` follow it.
    Edges must evict the bucket's responses from before the revision `purged`. While the feed is `full`, the objects of
    its bucket cannot be changed.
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
    """What has happened lately in the feeds of a space, for those who wait.

    `latest` has the newest revision of each feed that has changed after the revision `floor`, by bucket id and oldest
    first. `subscriptions` is the revision at which a subscription was last changed by anybody but its follower.
    `dropped` is the newest revision at which a feed was purged that has been removed since.
    """

    floor: int = 0
    latest: dict[int, int] = {}
    subscriptions: int = 0
    dropped: int = 0


class Gap(msgspec.Struct, frozen=True, array_like=True):
    """A subscription has missed something between `from_ms` and `to_ms`.

    `trimmed`: the cap has removed up to `changes` undelivered changes. `restored`: the metadata was restored from a
    backup of that time, so the target may have seen changes that are undone.
    """

    reason: Literal["trimmed", "restored"]
    from_ms: int
    to_ms: int
    changes: int = 0


class Subscriber(msgspec.Struct, frozen=True, array_like=True):
    """The settings of a subscription. `name` is that of its target, and the API defines the content of `config`.
    With `blocks`, the bucket refuses changes at the cap, and the subscription never misses one."""

    name: str
    config: bytes = b""
    blocks: bool = False


class Progress(msgspec.Struct, frozen=True, array_like=True):
    """How far a subscription has come: all changes up to `cursor` are finished, and `ahead` later ones.

    `delivered` and `failures` count the successful and the failed attempts since it was created. `error` is that of
    the latest failed attempt, at `error_ms`. `failing` is the number of keys that wait for another attempt.
    """

    cursor: int
    ahead: int = 0
    delivered: int = 0
    failures: int = 0
    failing: int = 0
    error: str = ""
    error_ms: int = 0


class Subscription(msgspec.Struct, frozen=True, array_like=True):
    """A target's position in a feed. It has the changes after the revision `since`.

    `generation` is the revision since which its follower may continue: a follower of another generation must start
    again from the cursor. `gap` is set until the follower has handled it. `missed` counts all changes that were
    trimmed or skipped.
    """

    bucket_id: int
    subscriber: Subscriber
    since: int
    generation: int
    progress: Progress
    gap: Gap | None = None
    missed: int = 0

    @property
    def name(self) -> str:
        return self.subscriber.name

    @property
    def id(self) -> "SubscriptionId":
        return SubscriptionId(self.bucket_id, self.subscriber.name)


class SubscriptionId(msgspec.Struct, frozen=True, array_like=True):
    """Names a subscription, also one of a deleted bucket."""

    bucket_id: int
    name: str
