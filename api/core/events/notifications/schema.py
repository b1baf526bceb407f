"""The JSON bodies for targets and notification rules on the operator port, shared with the `trilith` command."""

import hashlib

import msgspec
from msgspec import UNSET, UnsetType

from metaraft.protocol.targets import MessageFormat

EVENT_ALIASES = {
    "created": "s3:ObjectCreated:*",
    "removed": "s3:ObjectRemoved:*",
    "expired": "s3:LifecycleExpiration:*",
    "moved": "s3:LifecycleTransition",
    "restored": "s3:ObjectRestore:*",
    "tagged": "s3:ObjectTagging:*",
}
"""The short aliases for S3 event types, such as `created`."""

UNVERSIONED_TARGET_WARNING = (
    "Without versioning on the target bucket, each replica overwrites the previous one, and deleting an object here "
    "permanently deletes its replica, unless the rule excludes delete markers (`trilith replication add --no-deletes`)"
)
"""The explanation at the end of each warning that a replication target's bucket is not versioned."""


class TargetChange(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The body of a request that changes a target. An absent field keeps its value, and an empty field clears it.

    `url` may contain `USER:SECRET@`. `allow` lists user names, or `*` for all users. If `signing_secret` is empty, a
    new one is generated. `losses` lists what the replicas in another store are allowed to lack: `encryption`, `tags`,
    `lock` or `headers`. `format` is the message format of notifications.
    """

    url: str | UnsetType = UNSET
    user: str | UnsetType = UNSET
    secret: str | UnsetType = UNSET
    signing_secret: str | UnsetType = UNSET
    ca: str | UnsetType = UNSET
    certificate: str | UnsetType = UNSET
    allow: tuple[str, ...] | UnsetType = UNSET
    region: str | UnsetType = UNSET
    bytes_per_s: int | UnsetType = UNSET
    session_token: str | UnsetType = UNSET
    virtual_host: bool | UnsetType = UNSET
    losses: tuple[str, ...] | UnsetType = UNSET
    format: MessageFormat | UnsetType = UNSET

    def __repr__(self) -> str:
        return f"{type(self).__name__}([hidden])"


class NewTarget(TargetChange, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The body of a request that adds a target."""

    name: str
    url: str
    blocks: bool = False


class Delivery(msgspec.Struct):
    """The progress of delivering a bucket's changes to a target.

    `lag` is the number of undelivered changes, and `lag_s` is the age of the oldest. `failing` is the number of keys
    that are waiting for a retry. `delivered` and `failures` count delivery attempts. `missed` counts the changes that
    were skipped or trimmed from the feed. `error` is the most recent error.
    """

    bucket: str
    lag: int = 0
    lag_s: float = 0.0
    failing: int = 0
    delivered: int = 0
    failures: int = 0
    missed: int = 0
    error: str = ""
    error_time: str = ""


class TargetEntry(msgspec.Struct, kw_only=True):
    """A notification target without its credentials. `signing_secret` appears only in the response to the request that
    generated it."""

    name: str
    arn: str
    kind: str
    url: str
    user: str
    allow: list[str]
    blocks: bool
    created: str
    region: str | UnsetType = UNSET
    bytes_per_s: int | UnsetType = UNSET
    virtual_host: bool | UnsetType = UNSET
    losses: tuple[str, ...] | UnsetType = UNSET
    format: MessageFormat | UnsetType = UNSET
    buckets: list[Delivery] = []
    signing_secret: str | UnsetType = UNSET

    def __repr__(self) -> str:
        return f"TargetEntry({self.name!r}, [hidden])"


class TargetList(msgspec.Struct):
    targets: list[TargetEntry]


class Ability(msgspec.Struct):
    """The result of testing one feature of another store.

    `works` is null if the test was inconclusive. `note` explains why the feature does not work.
    """

    name: str
    works: bool | None
    note: str = ""


class StoreProbeResult(msgspec.Struct):
    """The result of probing another store: the features that it supports, and any warning about its bucket."""

    abilities: list[Ability] = []
    warning: str = ""


class Tested(msgspec.Struct):
    """The result of testing a target. A failed test is reported here rather than as an HTTP error, which clients would
    retry."""

    ok: bool
    seconds: float
    error: str = ""
    warning: str | UnsetType = UNSET
    abilities: list[Ability] | UnsetType = UNSET


class Replay(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The body of a request that sends past events again. `since` is a time in ISO 8601 format."""

    since: str
    bucket: str = ""


class Skip(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The body of a request that discards undelivered events of a notification target: the oldest event of each bucket
    whose delivery is failing, or with `all` every undelivered event."""

    all: bool = False
    bucket: str = ""


class Moved(msgspec.Struct, omit_defaults=True):
    """The result of skipping or replaying the changes of one bucket for a notification target.

    After a skip, `changes` is the number of discarded changes, and `key` is the object key of the first. After a
    replay, `begins` is the time of the oldest available change, if the bucket's change feed does not reach back to the
    requested time.
    """

    bucket: str
    changes: int = 0
    key: str = ""
    begins: str = ""


class MovedList(msgspec.Struct):
    buckets: list[Moved]


class RuleEntry(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A notification rule of a bucket. `target` is the name of the target that receives the events."""

    id: str
    target: str
    events: tuple[str, ...]
    prefix: str = ""
    suffix: str = ""


class RuleList(msgspec.Struct):
    rules: list[RuleEntry]


def default_rule_id(target: str, prefix: str, suffix: str) -> str:
    """Return a rule id derived from the target and the filters, so that adding the same rule again replaces it."""
    digest = hashlib.sha256(repr((prefix, suffix)).encode()).hexdigest()[:6]
    return f"{target}-{digest}" if prefix or suffix else target
