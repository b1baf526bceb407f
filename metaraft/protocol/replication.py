"""Data types for bucket replication. Does no I/O.

A **link** connects one bucket to one target. Its **backlog** has the versions that the target still lacks.
"""

from collections.abc import Iterable, Mapping
from typing import ClassVar, Literal

import msgspec

from metaraft.protocol.slices import BlockingReasons

LINKS_MAX = 1000
"""The maximum number of replication links in a cluster. A single query returns them all, and each has its own
metrics."""

LINK_VERIFICATION_LEVEL = 4
"""The feature level from which replication links can be verified, and versions can be sent again."""

type DeliveryState = Literal["pending", "failed", "completed", "superseded"]
"""The state of the replication of a version to one target. `superseded` means that the version was not sent because the
target already had a newer one."""


class ReplicationRoute(msgspec.Struct, frozen=True, array_like=True):
    """An enabled replication rule: versions with the `prefix` and the `tags` are replicated to `target`.

    Delete markers are replicated only with `markers`, versions from before the rule only with `existing`, and versions
    encrypted by SSE-KMS only with `kms`. `storage_class` and `kms_key` apply to the replicas. `withholds` means that
    the rule includes SSE-KMS versions, but its author lacks the permission to replicate them. Such versions are not
    sent, and the replication link counts them as left out.
    """

    target: str
    prefix: str = ""
    tags: dict[str, str] = {}
    markers: bool = False
    existing: bool = False
    kms: bool = True
    storage_class: str = ""
    kms_key: str = ""
    withholds: bool = False

    added: ClassVar = {"withholds": 4}


class ReplicationRuleSet(msgspec.Struct, frozen=True, array_like=True):
    """The replication configuration of a bucket. `routes` are the enabled rules, highest priority first. `document` is
    the configuration as the API encoded it. `targets` lists all targets that it references, including those of disabled
    rules."""

    document: bytes
    targets: tuple[str, ...]
    routes: tuple[ReplicationRoute, ...]

    def rules_for_target(self, target: str) -> list[ReplicationRoute]:
        return [route for route in self.routes if route.target == target]


def matching_replication_rule(
    routes: Iterable[ReplicationRoute], target: str, key: str, tags: Mapping[str, str]
) -> ReplicationRoute | None:
    """Return the first rule that replicates a version with this key and these tags to `target`, or None."""
    for route in routes:
        if route.target == target and key.startswith(route.prefix) and route.tags.items() <= tags.items():
            return route
    return None


class VersionOrigin(msgspec.Struct, frozen=True, array_like=True):
    """Identifies a version across all clusters: the bucket that it was first written to (`source`), and its revision
    there.

    `order_ms` is the version's creation time, or slightly more than its predecessor's `order_ms` if that is later (a
    Lamport clock). So a version sorts after all versions that its writer could have seen, even if the clocks of two
    sites differ.
    """

    source: str
    revision: int
    order_ms: int

    def is_newer_than(self, other: VersionOrigin) -> bool:
        """Return whether this version is newer than `other`. All clusters apply the same rule, so they converge on the
        same version."""
        if self.source == other.source:
            return self.revision > other.revision
        return (self.order_ms, self.revision) > (other.order_ms, other.revision)


class AncestorCluster(msgspec.Struct, frozen=True, array_like=True):
    """A cluster from whose backup this cluster was restored. Versions up to `revision` keep that cluster's id in their
    `VersionOrigin`."""

    cluster_id: str
    revision: int


class Delivery(msgspec.Struct, frozen=True, array_like=True):
    """The state of the replication of one version to one target (over one `Link`).

    `version_id` is the id of the replica, once it exists. Until then, `upload_id` may identify a multipart upload that
    was started at the target.

    A version that is sent again gets a later `origin` (its identity and order across clusters) on this link, so that
    the target treats it as a new version. `purpose` is `change` if a replica with an unknown id must get new tags or a
    new lock, and `overwrite` if an operator allows the version to replace a newer one. Only the state machine sets
    these two fields.
    """

    link: int
    state: DeliveryState = "pending"
    version_id: str = ""
    upload_id: str = ""
    origin: VersionOrigin | None = None
    purpose: Literal["", "change", "overwrite"] = ""
    revision: int = 0
    """The revision of the replica if the target is another Trilith cluster. It is omitted if `version_id` already
    begins with that revision."""

    added: ClassVar = {"origin": 4, "purpose": 4, "revision": 5}


class VersionReplication(msgspec.Struct, frozen=True, array_like=True):
    """The replication state of a version: its identity across clusters, and its delivery on each link.

    The version is itself a replica if its `origin` has a source. `by_client` marks a delete marker that a client
    created and that no rule covered, to distinguish it from a marker that a lifecycle rule created.
    """

    origin: VersionOrigin
    deliveries: tuple[Delivery, ...] = ()
    by_client: bool = False

    added: ClassVar = {"by_client": 4}

    def delivery_on_link(self, link: int) -> Delivery | None:
        """Return the version's replication state on a link (the connection of its bucket to one target), or None if the
        version is not replicated over that link."""
        return next((one for one in self.deliveries if one.link == link), None)


type DifferenceKind = Literal[
    "missing", "differs", "not_deleted", "newer", "unreadable", "waiting", "left_out", "extra"
]

INFORMATIONAL_DIFFERENCE_KINDS = ("waiting", "left_out", "extra")
"""The kinds of difference that are only informational and do not indicate a faulty replica. The link already counts
`waiting` and `left_out` versions, and a target may have extra keys."""


class Difference(msgspec.Struct, frozen=True, array_like=True):
    """A difference between source and target that a replication verification has found. It concerns a version, or (kind
    `extra`) a key that only the target has."""

    kind: DifferenceKind
    key: str
    version_id: str = ""
    detail: str = ""


class VerificationCursor(msgspec.Struct, frozen=True, array_like=True):
    """The cursor of a replication verification: a key and revision in the source, or a continuation token of the
    target's listing."""

    side: Literal["source", "target"] = "source"
    after: str = ""
    revision: int | None = None


class Verification(msgspec.Struct, frozen=True, array_like=True):
    """The state of a comparison of a bucket with its replication target. It is finished when `position` is None.

    `turn` is a number that changes with each step, so that an outdated step is ignored. `date_ms` is the start time
    while the comparison runs, and the end time afterwards. `cause` is set if the cluster started the comparison
    automatically. A pass that has `repaired` versions is followed by a pass that only compares. `unsendable` is the
    link's count of versions that cannot be replicated, as of before the first step.
    """

    turn: int
    date_ms: int
    reads: bool = False
    repairs: bool = False
    overwrites: bool = False
    cause: str = ""
    position: VerificationCursor | None = VerificationCursor()
    checked: int = 0
    checked_bytes: int = 0
    found: dict[DifferenceKind, int] = {}
    repaired: int = 0
    unsendable: int = 0


class Link(msgspec.Struct, frozen=True, array_like=True):
    """The replication of one bucket to one target, with its exact counters. `link_id` is the revision that created the
    link.

    * `waiting` and `waiting_bytes` are the size of the backlog, and `failed` of these versions have failed.
    * `sent` and `sent_bytes` count the replicas that were made, and `unsendable` the versions that cannot be
      replicated.
    * `scan` is the row key at which the scan for existing versions continues, or None if no scan is in progress. That
      scan started at the revision `scan_began`.
    * `error` is the reason why a steward cannot use the target. Together with `error_slices` it forms the `obstacles`.
    * `removed` is set from the removal of the link's rules until its backlog is deleted.
    * `settled` counts the unsendable versions that have since been deleted or sent.
    * `copying` is set from when existing versions enter the backlog until the backlog is empty. New writes have
      priority during that time.
    * `last_sent` has the key and the revision of the latest replica. A target that lacks it may have lost others too.
    * `asked` is the revision of a pending request to check the target and retry the failures, or 0 if there is none.
      `answered` has the slices that have completed the request.
    """

    link_id: int
    bucket: str
    bucket_id: int
    target: str
    waiting: int = 0
    waiting_bytes: int = 0
    failed: int = 0
    sent: int = 0
    sent_bytes: int = 0
    unsendable: int = 0
    scan: bytes | None = None
    scan_began: int = 0
    error: str = ""
    removed: bool = False
    settled: int = 0
    copying: bool = False
    last_sent: tuple[str, int | None] | None = None
    asked: int = 0
    verification: Verification | None = None
    error_slices: dict[str, int] = {}
    answered: int = 0

    added: ClassVar = {
        "settled": 4,
        "copying": 4,
        "last_sent": 4,
        "asked": 4,
        "verification": 4,
        "error_slices": 4,
        "answered": 4,
    }

    @property
    def obstacles(self) -> BlockingReasons:
        return BlockingReasons(self.error, self.error_slices)

    @property
    def is_verifying(self) -> bool:
        return self.verification is not None and self.verification.position is not None


class BacklogEntry(msgspec.Struct, frozen=True, array_like=True):
    """A version in a replication backlog, waiting since `since_ms`. `turn` is a number that changes whenever the
    version is queued again. `error` is the error of the last attempt."""

    key: str
    revision: int
    null: bool
    size: int
    since_ms: int
    turn: int
    error: str = ""
    failed: bool = False
    stored_id: str = ""

    added: ClassVar = {"stored_id": 5}
