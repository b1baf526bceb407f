"""Queries on the versions that wait for a rewrite, and the results of these queries."""

import msgspec

from metaraft.protocol.command_and_query import Query
from metaraft.protocol.model import Scheme
from metaraft.protocol.queries.objects import ObjectFound
from metaraft.protocol.rewrites import Queued, RewriteProgress


class RewritesFound(msgspec.Struct, frozen=True, tag="rewrites_found"):
    """The progress by the name of the bucket."""

    buckets: dict[str, RewriteProgress]


class ListedQueued(msgspec.Struct, frozen=True, array_like=True):
    """A queued version. It may have ended, and exist only as a preserved version."""

    key: str
    revision: int
    queued: Queued


class QueuedFound(msgspec.Struct, frozen=True, tag="queued_found"):
    """`cursor` is None at the end."""

    versions: tuple[ListedQueued, ...]
    cursor: bytes | None


class Survey(msgspec.Struct, tag="survey"):
    """Sums over versions with `content_bytes`, of which some would be rewritten. Their files take `stored_bytes`, and
    would take `planned_bytes`; `written_bytes` of these would be new, and at most `largest_bytes` for one version.
    Chunks that copies share count for each copy. `cursor` is None at the end."""

    content_bytes: int = 0
    rewritten: int = 0
    rewritten_bytes: int = 0
    stored_bytes: int = 0
    planned_bytes: int = 0
    written_bytes: int = 0
    largest_bytes: int = 0
    cursor: bytes | None = None


class ListRewrites(Query[RewritesFound], frozen=True, tag="list_rewrites"):
    """The buckets that have queued versions."""


class ListQueued(Query[QueuedFound], frozen=True, tag="list_queued"):
    """One page of a bucket's queued versions in the slices of `epoch` (0: all slices), without the versions whose goal
    has changed. Refused: NoSuchBucket."""

    bucket: str
    cursor: bytes = b""
    limit: int = 100
    epoch: int | None = None


class GetQueued(Query[ObjectFound], frozen=True, tag="get_queued"):
    """A version that `ListQueued` has listed. Refused: NoSuchBucket, NotQueued."""

    bucket: str
    key: str
    revision: int


class SurveyBucket(Query[Survey], frozen=True, tag="survey_bucket"):
    """What would change in one page of a bucket's versions if the bucket had `scheme`, and with `encrypt` if it were to
    encrypt them. Refused: NoSuchBucket, InvalidScheme."""

    bucket: str
    scheme: Scheme
    encrypt: bool = False
    cursor: bytes = b""


type RewriteQuery = ListRewrites | ListQueued | GetQueued | SurveyBucket
type RewriteResult = RewritesFound | QueuedFound | Survey
