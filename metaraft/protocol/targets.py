"""Targets: the external destinations to which operators allow the cluster to send notifications or replicas.

They require feature level 3. An API process encrypts a target's credentials, so members cannot read them.
"""

from typing import ClassVar, Literal

import msgspec

from cluster.limits import KIB

TARGETS_MAX = 100
"""The maximum number of targets in a cluster. The steward keeps connections to each, and a single query returns them
all."""

TARGET_BYTES_MAX = 32 * KIB
"""The maximum size of an encoded target. It is large enough for a dozen certificates."""

TARGET_NAME_BYTES_MAX = 64

ALL_ACCOUNTS = "*"

type TargetKind = Literal["webhook", "kafka", "nats", "amqp", "s3", "redis"]

TARGET_KIND_LEVELS = {"redis": 5}
"""The feature level that introduced each target kind that was added later than the target commands."""

type MessageFormat = Literal["aws", "minio"]

DROPPABLE_PROPERTIES = ("encryption", "tags", "lock", "headers")
"""The object properties that an operator may allow replication to drop for a target."""


class Target(msgspec.Struct, frozen=True, array_like=True):
    """An external destination for notifications, or (kind `s3`) for replicated objects.

    `url` has no credentials. `user` is a login name or an access key. `sealed` has the encrypted secrets and client
    certificate. `ca` has the CA certificates to trust, as PEM text. The buckets of `accounts` may use the target
    without an operator's help. The state machine sets `created_ms`, and sets `revision` at each change. `blocks`
    applies to all subscriptions of the target, and never changes. `format` is the format of the notification messages.

    Only for `s3`: `url` is the endpoint, which has the `bucket` in a `region`. `bytes_per_s` limits the bandwidth,
    unless it is 0. With `virtual_host`, requests have the bucket in the host name instead of the path. `losses` lists
    the entries of `DROPPABLE_PROPERTIES` that the operator allows.
    """

    name: str
    kind: TargetKind
    url: str
    user: str = ""
    sealed: bytes = b""
    ca: str = ""
    accounts: tuple[str, ...] = ()
    bucket: str = ""
    region: str = ""
    bytes_per_s: int = 0
    created_ms: int = 0
    revision: int = 0
    blocks: bool = False
    virtual_host: bool = False
    losses: tuple[str, ...] = ()
    format: MessageFormat = "aws"

    added: ClassVar = {"virtual_host": 4, "losses": 4, "format": 4}
