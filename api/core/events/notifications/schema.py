"""The JSON bodies for targets and notification rules on the operator port, shared with the `trilith` command."""

import hashlib

import msgspec
from msgspec import UNSET, UnsetType

from metaraft.protocol.targets import MessageFormat

EVENT_WORDS = {
    "created": "s3:ObjectCreated:*",
    "removed": "s3:ObjectRemoved:*",
    "expired": "s3:LifecycleExpiration:*",
    "moved": "s3:LifecycleTransition",
    "restored": "s3:ObjectRestore:*",
    "tagged": "s3:ObjectTagging:*",
}
"""The short words for types of events."""

WITHOUT_VERSIONING = (
    "Without versioning there, each replica overwrites the one before, and deleting an object here deletes its replica"
    " for good, unless the rule leaves out delete markers (`trilith replication add --no-deletes`)"
)
"""The end of each warning about the versioning of another store."""


class TargetChange(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The body of a request that changes a target. An absent field keeps its value, and an empty one removes it.

    `url` may contain `USER:SECRET@`. `allow` has names of users, or `*`. An empty `signing_secret` is generated.
    `losses` names what the replicas in another store may lack: `encryption`, `tags`, `lock` or `headers`.
    `format` is the format of the messages for notifications.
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
    """How far the changes of a bucket have been sent to a target.

    `lag` changes are unfinished, the oldest for `lag_s`. `failing` keys wait for another attempt. `delivered` and
    `failures` count attempts, and `missed` the changes that were skipped or trimmed. `error` is the latest one.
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
    """A target without its credentials. Only the response that generated a `signing_secret` has it."""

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
    """Whether a feature `works` at another store; null if the test cannot tell. `note` says why not."""

    name: str
    works: bool | None
    note: str = ""


class Examined(msgspec.Struct):
    """What another store can do, and a warning about its bucket."""

    abilities: list[Ability] = []
    warning: str = ""


class Tested(msgspec.Struct):
    """The result of a test. A failure is no error of the request, which a client would repeat."""

    ok: bool
    seconds: float
    error: str = ""
    warning: str | UnsetType = UNSET
    abilities: list[Ability] | UnsetType = UNSET


class Replay(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The body of a request that repeats events. `since` is a time in ISO 8601."""

    since: str
    bucket: str = ""


class Skip(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The body of a request that gives up the oldest event of each failing bucket, or `all` undelivered events."""

    all: bool = False
    bucket: str = ""


class Moved(msgspec.Struct, omit_defaults=True):
    """The cursor of a bucket was moved. A skip gives up `changes`, the first of them for `key`. If the feed does not
    reach back as far as a replay asked, it `begins` at this time."""

    bucket: str
    changes: int = 0
    key: str = ""
    begins: str = ""


class MovedList(msgspec.Struct):
    buckets: list[Moved]


class RuleEntry(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A notification rule of a bucket. `target` is a name."""

    id: str
    target: str
    events: tuple[str, ...]
    prefix: str = ""
    suffix: str = ""


class RuleList(msgspec.Struct):
    rules: list[RuleEntry]


def default_rule_id(target: str, prefix: str, suffix: str) -> str:
    """The same target and filters give the same id, so that a rule replaces the earlier one."""
    digest = hashlib.sha256(repr((prefix, suffix)).encode()).hexdigest()[:6]
    return f"{target}-{digest}" if prefix or suffix else target
