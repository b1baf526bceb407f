"""The values of bucket replication. Pure.

A **link** joins one bucket to one target. Its **backlog** has the versions that the target still lacks.
"""

from collections.abc import Iterable, Mapping
from typing import ClassVar, Literal

import msgspec

from metaraft.protocol.slices import Obstacles

LINKS_MAX = 1000
"""Links of a cluster. One query returns them all, and each has its own metrics."""

VERIFYING_LEVEL = 4
"""From this level on links are verified, and versions can be sent again."""

type DeliveryState = Literal["pending", "failed", "completed", "superseded"]
"""`superseded`: the target already had a newer version, so it did not get this one."""


class Route(msgspec.Struct, frozen=True, array_like=True):
    """An enabled rule: versions with the `prefix` and the `tags` go to `target`.

    Delete markers go only with `markers`, versions from before the rule only with `existing`, and versions encrypted
    by SSE-KMS only with `kms`. A `storage_class` and a `kms_key` are those of the replicas. A route `withholds` the
    versions with SSE-KMS if its rule asks for them, but its author may not. They count as left out.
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


class Rules(msgspec.Struct, frozen=True, array_like=True):
    """A bucket's `routes`, the one with the highest priority first. `document` is the configuration as the API encoded
    it, and `targets` are all that it names, also in disabled rules."""

    document: bytes
    targets: tuple[str, ...]
    routes: tuple[Route, ...]

    def routes_to(self, target: str) -> list[Route]:
        return [route for route in self.routes if route.target == target]


def route_of(routes: Iterable[Route], target: str, key: str, tags: Mapping[str, str]) -> Route | None:
    """The route that decides whether a version goes to a target."""
    for route in routes:
        if route.target == target and key.startswith(route.prefix) and route.tags.items() <= tags.items():
            return route
    return None


class VersionOrigin(msgspec.Struct, frozen=True, array_like=True):
    """Identifies a version in all clusters: the bucket that it was first written to, and its revision there.

    `order_ms` is its date, or a little more than that of its predecessor if that is later (a Lamport clock). So a
    version follows all that its writer could have seen, even if the clocks of two sites differ.
    """

    source: str
    revision: int
    order_ms: int

    def follows(self, other: "VersionOrigin") -> bool:
        """Whether this version is the newer one. All clusters decide alike, so they end on the same version."""
        if self.source == other.source:
            return self.revision > other.revision
        return (self.order_ms, self.revision) > (other.order_ms, other.revision)


class Ancestor(msgspec.Struct, frozen=True, array_like=True):
    """A cluster from whose backup this one comes. The versions up to `revision` keep its id in their origins."""

    cluster_id: str
    revision: int


class Delivery(msgspec.Struct, frozen=True, array_like=True):
    """The state of a version on one link. `version_id` is that of its replica, once there is one. Until then,
    `upload_id` may name an upload that was begun at the target.

    A version that is sent again has a later `origin` on this link, so that the target takes it for a new version. The
    `purpose` is `change` if a replica of unknown id is to get new tags or a new lock, and `overwrite` if an operator
    allows the version to replace a newer one. Only the state machine sets these two fields.
    """

    link: int
    state: DeliveryState = "pending"
    version_id: str = ""
    upload_id: str = ""
    origin: VersionOrigin | None = None
    purpose: Literal["", "change", "overwrite"] = ""
    revision: int = 0
    """The revision of the replica in another Trilith, unless `version_id` begins with it."""

    added: ClassVar = {"origin": 4, "purpose": 4, "revision": 5}


class Replicas(msgspec.Struct, frozen=True, array_like=True):
    """What a version has to do with replication. It is itself a replica if its `origin` has a source. `by_client`
    tells a delete marker that no rule has covered from one of lifecycle."""

    origin: VersionOrigin
    deliveries: tuple[Delivery, ...] = ()
    by_client: bool = False

    added: ClassVar = {"by_client": 4}

    def on(self, link: int) -> Delivery | None:
        """The delivery on a link, if the version is meant for it."""
        return next((one for one in self.deliveries if one.link == link), None)


type DifferenceKind = Literal[
    "missing", "differs", "not_deleted", "newer", "unreadable", "waiting", "left_out", "extra"
]

REMARKS = ("waiting", "left_out", "extra")
"""The kinds that are no fault of a replica: the link counts the first two itself, and a target may have more keys."""


class Difference(msgspec.Struct, frozen=True, array_like=True):
    """What a verification has found about a version, or (`extra`) about a key that only the target has."""

    kind: DifferenceKind
    key: str
    version_id: str = ""
    detail: str = ""


class Position(msgspec.Struct, frozen=True, array_like=True):
    """Where a verification continues: after a key and a revision of the source, or at a token of the target's
    listing."""

    side: Literal["source", "target"] = "source"
    after: str = ""
    revision: int | None = None


class Verification(msgspec.Struct, frozen=True, array_like=True):
    """A comparison of a bucket with its target. It has ended when it has no `position`.

    `turn` changes with each step. `date_ms` is the date of its beginning, and then of its end. It has a `cause` if the
    cluster has begun it by itself. A pass that has `repaired` versions is followed by one that only compares.
    `unsendable` is the link's counter before the first step.
    """

    turn: int
    date_ms: int
    reads: bool = False
    repairs: bool = False
    overwrites: bool = False
    cause: str = ""
    position: Position | None = Position()
    checked: int = 0
    checked_bytes: int = 0
    found: dict[DifferenceKind, int] = {}
    repaired: int = 0
    unsendable: int = 0


class Link(msgspec.Struct, frozen=True, array_like=True):
    """A link with its exact counters. Its id is the revision that created it.

    * `waiting` and `waiting_bytes` are the size of the backlog, and `failed` of these versions have failed.
    * `sent` and `sent_bytes` count the replicas that were made, and `unsendable` the versions that can have none.
    * `scan` is the key of the row at which the search for existing versions continues, or None if none is in progress.
      That search began at the revision `scan_began`.
    * `error` says why a steward cannot use the target. With `error_slices` it forms the `obstacles`.
    * A link is `removed` from the end of its rules until its backlog is deleted.
    * `settled` of the unsendable versions have been deleted or sent since.
    * It is `copying` from when existing versions enter its backlog until that is empty. New writes go first meanwhile.
    * `last_sent` has the key and the revision of the latest replica. A target that lacks it may have lost others too.
    * `asked` is the revision of a request to check the target and retry the failures, or 0 once that is done.
      It is done for the slices `answered`.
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
    def obstacles(self) -> Obstacles:
        return Obstacles(self.error, self.error_slices)

    @property
    def is_verifying(self) -> bool:
        return self.verification is not None and self.verification.position is not None


class Waiting(msgspec.Struct, frozen=True, array_like=True):
    """A version in a backlog since the date `since_ms`. `turn` changes whenever the version must be sent again. `error`
    is that of the last attempt."""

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
