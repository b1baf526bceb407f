"""Queries on the versions that wait for a rewrite, and the results of these queries."""

import msgspec

from metaraft.protocol.command_and_query import Query
from metaraft.protocol.model import Scheme
from metaraft.protocol.queries.objects import ObjectFound
from metaraft.protocol.rewrites import QueuedRewrite, RewriteProgress


class RewritesFound(msgspec.Struct, frozen=True, tag="rewrites_found"):
    """The rewrite progress of each bucket, keyed by bucket name."""

    buckets: dict[str, RewriteProgress]


class ListedRewrite(msgspec.Struct, frozen=True, array_like=True):
    """A version that is queued for a rewrite. It may have been deleted, and exist only in snapshots or in the
    history."""

    key: str
    revision: int
    queued: QueuedRewrite


class QueuedRewritesFound(msgspec.Struct, frozen=True, tag="queued_found"):
    """One page of the versions that are queued for a rewrite. `cursor` is None on the last page."""

    versions: tuple[ListedRewrite, ...]
    cursor: bytes | None


class RewriteEstimate(msgspec.Struct, tag="survey"):
    """An estimate of what changing a bucket's scheme or encryption would rewrite, for one page of its versions.

    The versions have `content_bytes` in total. Their files currently occupy `stored_bytes`, and would occupy
    `planned_bytes`. `written_bytes` would have to be written, and at most `largest_bytes` for a single version. Chunks
    that several copies share count for each copy. `cursor` is None on the last page.
    """

    content_bytes: int = 0
    rewritten: int = 0
    rewritten_bytes: int = 0
    stored_bytes: int = 0
    planned_bytes: int = 0
    written_bytes: int = 0
    largest_bytes: int = 0
    cursor: bytes | None = None


class ListRewrites(Query[RewritesFound], frozen=True, tag="list_rewrites"):
    """List the buckets that have versions queued for a rewrite, with their progress."""


class ListQueuedRewrites(Query[QueuedRewritesFound], frozen=True, tag="list_queued"):
    """List one page of a bucket's versions that are queued for a rewrite.

    Only the versions that are assigned to the steward with this `epoch` are listed (0: all versions). Versions whose
    target format has changed are omitted. Refused: NoSuchBucket.
    """

    bucket: str
    cursor: bytes = b""
    limit: int = 100
    epoch: int | None = None


class GetQueuedVersion(Query[ObjectFound], frozen=True, tag="get_queued"):
    """Read a version that `ListQueuedRewrites` has listed for a rewrite. Refused: NoSuchBucket, NotQueued."""

    bucket: str
    key: str
    revision: int


class EstimateRewrite(Query[RewriteEstimate], frozen=True, tag="survey_bucket"):
    """Estimate, for one page of a bucket's versions, what would be rewritten if the bucket had `scheme`. With
    `encrypt`, assume that the versions are also encrypted. Refused: NoSuchBucket, InvalidScheme."""

    bucket: str
    scheme: Scheme
    encrypt: bool = False
    cursor: bytes = b""


type RewriteQuery = ListRewrites | ListQueuedRewrites | GetQueuedVersion | EstimateRewrite
type RewriteResult = RewritesFound | QueuedRewritesFound | RewriteEstimate
