"""Queries of bucket replication, and their results."""

import msgspec

from metaraft.protocol.command_and_query import Query
from metaraft.protocol.model import Bucket
from metaraft.protocol.replication import Link, Rules, Waiting


class LinksFound(msgspec.Struct, frozen=True, tag="links_found"):
    """Links, each with the date since which its oldest version waits. `GetReplication` also sets the other fields."""

    links: tuple[tuple[Link, int | None], ...]
    bucket: Bucket | None = None
    rules: Rules | None = None


class BacklogFound(msgspec.Struct, frozen=True, tag="backlog_found"):
    """The oldest waiting version of each key, in the order of the keys."""

    waiting: tuple[Waiting, ...]


class GetReplication(Query[LinksFound], frozen=True, tag="get_replication"):
    """The rules and the links of a bucket. Refused: NoSuchBucket."""

    bucket: str


class ListLinks(Query[LinksFound], frozen=True, tag="list_links"):
    """All links, also the removed ones."""


class ListBacklog(Query[BacklogFound], frozen=True, tag="list_backlog"):
    """Up to `limit` keys of a backlog, from the key `start` on. Keys that the search for existing versions has not
    passed are left out, because their older versions may still enter the backlog."""

    link: int
    start: str = ""
    limit: int = 250


type ReplicationQuery = GetReplication | ListLinks | ListBacklog

type ReplicationResult = LinksFound | BacklogFound
