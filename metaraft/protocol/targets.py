"""Targets: the places outside the cluster that operators allow it to send to.

Members below level 3 lack them. A target's credentials are sealed by an API process, so members cannot read them.
"""

from typing import ClassVar, Literal

import msgspec

from cluster.limits import KIB

TARGETS_MAX = 100
"""Targets of a cluster. The steward keeps connections to each, and one query returns them all."""

TARGET_BYTES_MAX = 32 * KIB
"""An encoded target. It has room for a dozen certificates."""

TARGET_NAME_BYTES_MAX = 64

ALL_ACCOUNTS = "*"

type TargetKind = Literal["webhook", "kafka", "nats", "amqp", "s3", "redis"]

ADDED_TARGET_KINDS = {"redis": 5}
"""The feature level of each kind that is younger than the commands on targets."""

type MessageFormat = Literal["aws", "minio"]

LOSSES = ("encryption", "tags", "lock", "headers")
"""What an operator may allow the replicas at a target to lack."""


class Target(msgspec.Struct, frozen=True, array_like=True):
    """A receiver of notifications, or (`s3`) of the replicas of objects.

    `url` has no credentials. `user` is a login name or an access key. `sealed` has the secrets and the client's
    certificate. `ca` has the authorities to trust, as PEM text. The buckets of `accounts` may use the target without an
    operator's help. Apply sets `revision` at each change, and `created_ms`. `blocks` is that of the target's
    subscriptions, and never changes. `format` is the format of the messages for notifications.

    Only for `s3`: `url` is the endpoint, which has the `bucket` in a `region`. `bytes_per_s` limits the bandwidth,
    unless it is 0. With `virtual_host`, requests name the bucket in the host instead of the path. `losses` are those of
    `LOSSES` that the operator allows.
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
