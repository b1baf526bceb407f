"""The JSON types for the replication of a bucket."""

import msgspec

from api.core.operations.replication.configuration import Configuration
from api.core.operations.replication.states import LinkState
from metaraft.protocol.replication import DifferenceKind

WARNING_HEADER = "x-trilith-warning"
"""The response header for a warning about the target of a new replication rule, such as a missing feature. Its value is
percent-encoded."""


class BucketReplication(msgspec.Struct):
    """The replication rules of a bucket, and in `links` the progress for each target. `tag` changes whenever the rules
    change; send it in `If-Match` for a conditional update. `sends_kms` is true if any rule replicates objects with
    SSE-KMS. In a cluster that was restored from a backup, replication starts out `paused`."""

    config: Configuration
    tag: str
    links: list[LinkState]
    sends_kms: bool
    paused: bool = False


class Failure(msgspec.Struct):
    """An object version whose last replication attempt failed."""

    target: str
    key: str
    version_id: str
    error: str


class Failures(msgspec.Struct):
    """A sample of the replication failures for each target."""

    failures: list[Failure]


class VerifyRequest(msgspec.Struct, forbid_unknown_fields=True):
    """The request body that starts comparing a bucket with its replication targets. Without `target`, all targets are
    compared. `read` also compares the content. `repair` sends missing or different versions again, and `overwrite` does
    so even where the target has a newer object."""

    target: str = ""
    read: bool = False
    repair: bool = False
    overwrite: bool = False


class ReplicaDifference(msgspec.Struct):
    """A difference between the bucket and a replication target that a verification has found."""

    target: str
    kind: DifferenceKind
    key: str
    version_id: str
    detail: str


class ReplicaDifferences(msgspec.Struct):
    """The first differences of each kind that were found for each replication target."""

    differences: list[ReplicaDifference]
