"""The values of bucket replication. Pure.

A **link** joins one bucket to one target. Its **backlog** has the versions that the target still lacks.
"""

from collections.abc import Iterable, Mapping
from typing import Literal

import msgspec

LINKS_MAX = 1000
"""Links of a cluster. One query returns them all, and each has its own metrics (chosen)."""

type DeliveryState = Literal["pending", "failed", "completed", "superseded"]
"""`superseded`: the target already had a newer version, so it did not get this one."""


class Route(msgspec.Struct, frozen=True, array_like=True):
    """An enabled rule: versions with the `prefix` and the `tags` go to `target`.

    Delete markers go only with `markers`, versions from before the rule only with `existing`, and versions encrypted
    by SSE-KMS only with `kms`. A `storage_class` and a `kms_key` are those of the replicas.
    """

    target: str
    prefix: str = ""
    tags: dict[str, str] = {}
    markers: bool = False
    existing: bool = False
    kms: bool = True
    storage_class: str = ""
    kms_key: str = ""


class Rules(msgspec.Struct, frozen=True, array_like=True):
    """A bucket's `routes`, the one with the highest priority first. `document` is the configuration as the API encoded
    it, and `targets` are all that it names, also in disabled rules."""

    document: bytes
    targets: tuple[str, ...]
    routes: tuple[Route, ...]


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


class Delivery(msgspec.Struct, frozen=True, array_like=True):
    """The state of a version on one link. `version_id` is that of its replica, once there is one. Until then,
    `upload_id` may name an upload that was begun at the target."""

    link: int
    state: DeliveryState = "pending"
    version_id: str = ""
    upload_id: str = ""


class Replicas(msgspec.Struct, frozen=True, array_like=True):
    """What a version has to do with replication. It is itself a replica if its `origin` has a source."""

    origin: VersionOrigin
    deliveries: tuple[Delivery, ...] = ()

    def on(self, link: int) -> Delivery | None:
        """The delivery on a link, if the version is meant for it."""
        return next((one for one in self.deliveries if one.link == link), None)


class Link(msgspec.Struct, frozen=True, array_like=True):
    """A link with its exact counters. Its id is the revision that created it.

    * `waiting` and `waiting_bytes` are the size of the backlog, and `failed` of these versions have failed.
    * `sent` and `sent_bytes` count the replicas that were made, and `unsendable` the versions that can have none.
    * `scan` is the key of the row at which the search for existing versions continues, or None if none is in progress.
      That search began at the revision `scan_began`.
    * `error` says why the target cannot be used.
    * A link is `removed` from the end of its rules until its backlog is deleted.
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


class Waiting(msgspec.Struct, frozen=True, array_like=True):
    """A version in a backlog since the date `since_ms`. `turn` changes whenever the version must be sent anew. `error`
    is that of the last attempt."""

    key: str
    revision: int
    null: bool
    size: int
    since_ms: int
    turn: int
    error: str = ""
    failed: bool = False
