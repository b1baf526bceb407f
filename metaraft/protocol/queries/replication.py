"""Queries of bucket replication, and their results."""

import msgspec

from metaraft.protocol.command_and_query import Query
from metaraft.protocol.model import Bucket
from metaraft.protocol.replication import Ancestor, Difference, Link, Rules, Waiting


class LinksFound(msgspec.Struct, frozen=True, tag="links_found"):
    """Links, each with the date since which its oldest version waits. `GetReplication` also sets the other fields."""

    links: tuple[tuple[Link, int | None], ...]
    bucket: Bucket | None = None
    rules: Rules | None = None
    ancestors: tuple[Ancestor, ...] = ()
    level: int = 3
    paused: bool = False


class DifferencesFound(msgspec.Struct, frozen=True, tag="differences_found"):
    """The first differences of each kind."""

    differences: tuple[Difference, ...]


class BacklogFound(msgspec.Struct, frozen=True, tag="backlog_found"):
    """The oldest waiting version of each key, in the order of the keys. A page that has ended among the keys of other
    slices names the last key that it has `skipped`."""

    waiting: tuple[Waiting, ...]
    skipped: str = ""


class GetReplication(Query[LinksFound], frozen=True, tag="get_replication"):
    """The rules and the links of a bucket. Refused: NoSuchBucket."""

    bucket: str


class ListLinks(Query[LinksFound], frozen=True, tag="list_links"):
    """All links, also the removed ones."""


class ListBacklog(Query[BacklogFound], frozen=True, tag="list_backlog"):
    """Up to `limit` keys of a backlog, from the key `start` on. Keys that the search for existing versions has not
    passed are left out, because their older versions may still enter the backlog. With `express`, only the keys
    that clients have changed while the link is copying, wherever the search is. The keys are in the slices of `epoch`;
    0 stands for all slices."""

    link: int
    start: str = ""
    limit: int = 250
    express: bool = False
    epoch: int | None = None


class ListDifferences(Query[DifferencesFound], frozen=True, tag="list_differences"):
    """What the latest verification of a link has found."""

    link: int


type ReplicationQuery = GetReplication | ListLinks | ListBacklog | ListDifferences

type ReplicationResult = LinksFound | BacklogFound | DifferencesFound
