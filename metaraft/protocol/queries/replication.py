"""Queries of bucket replication, and their results."""

import msgspec

from metaraft.protocol.command_and_query import Query
from metaraft.protocol.model import Bucket
from metaraft.protocol.replication import AncestorCluster, BacklogEntry, Difference, Link, ReplicationRuleSet


class LinksFound(msgspec.Struct, frozen=True, tag="links_found"):
    """Replication links, each with the time since which its oldest unsent version has been waiting. `disabled`
    has the ids of the links that no enabled rule uses. Only `GetReplication` sets the other fields."""

    links: tuple[tuple[Link, int | None], ...]
    bucket: Bucket | None = None
    rules: ReplicationRuleSet | None = None
    ancestors: tuple[AncestorCluster, ...] = ()
    level: int = 0  # the feature level, which only release 0.5.0 reads
    paused: bool = False
    disabled: tuple[int, ...] = ()


class DifferencesFound(msgspec.Struct, frozen=True, tag="differences_found"):
    """The first few differences of each kind that the verification of a replication link has found."""

    differences: tuple[Difference, ...]


class BacklogFound(msgspec.Struct, frozen=True, tag="backlog_found"):
    """One page of a replication backlog: the oldest waiting version of each key, sorted by key. If the page ended while
    skipping keys that are assigned to other stewards, `skipped` is the last skipped key."""

    waiting: tuple[BacklogEntry, ...]
    skipped: str = ""


class GetReplication(Query[LinksFound], frozen=True, tag="get_replication"):
    """Read the replication rules and links of a bucket. Refused: NoSuchBucket."""

    bucket: str


class ListLinks(Query[LinksFound], frozen=True, tag="list_links"):
    """List all replication links, including removed links that are not cleaned up yet."""


class ListBacklog(Query[BacklogFound], frozen=True, tag="list_backlog"):
    """List up to `limit` keys in the backlog of a replication link, starting at the key `start`.

    Keys that the scan for existing versions has not reached are omitted, because their older versions may still enter
    the backlog. With `express`, the query lists only the high-priority keys, regardless of that scan: those that
    clients have changed during the link's initial copy. Only the keys that are assigned to the steward with this
    `epoch` are listed; 0 means all keys.
    """

    link: int
    start: str = ""
    limit: int = 250
    express: bool = False
    epoch: int | None = None


class ListDifferences(Query[DifferencesFound], frozen=True, tag="list_differences"):
    """List the differences that the latest verification of a replication link has found."""

    link: int


type ReplicationQuery = GetReplication | ListLinks | ListBacklog | ListDifferences

type ReplicationResult = LinksFound | BacklogFound | DifferencesFound
