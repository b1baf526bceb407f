"""All queries (linearizable reads of the metadata) and their results, as tagged msgspec unions.

A query that finds nothing, or is invalid, results in `Failed`, with the codes that its docstring lists after
"Refused:". Listings return at most `limit` entries, read a bounded number of rows, and return a cursor for the next
page.
"""

import msgspec

from metaraft.protocol.iam.queries import AccessQuery, AccessQueryResult
from metaraft.protocol.queries.backups import BackupsFound, ListBackups
from metaraft.protocol.queries.bucket_snapshots import DiffBucket, DiffFound, SnapshotQuery, SnapshotResult
from metaraft.protocol.queries.buckets import BucketQuery, BucketResult
from metaraft.protocol.queries.chunks import ChunkQuery, ChunkResult
from metaraft.protocol.queries.dry_run import DryRunCommand, DryRunOutcome
from metaraft.protocol.queries.edges import EdgeQuery, EdgeResult
from metaraft.protocol.queries.feeds import FeedQuery, FeedResult
from metaraft.protocol.queries.full_pages import FillPage
from metaraft.protocol.queries.inventory import InventoryQuery, InventoryResult
from metaraft.protocol.queries.jobs import JobQuery, JobResult
from metaraft.protocol.queries.lifecycle import LifecycleQuery, LifecycleResult
from metaraft.protocol.queries.named_keys import NamedKeyQuery, NamedKeyResult
from metaraft.protocol.queries.node_keys import GetNodeKeys, NodeKeysFound
from metaraft.protocol.queries.objects import ObjectQuery, ObjectResult
from metaraft.protocol.queries.quotas import QuotaQuery, QuotasFound
from metaraft.protocol.queries.replication import ReplicationQuery, ReplicationResult
from metaraft.protocol.queries.rewrites import RewriteQuery, RewriteResult
from metaraft.protocol.queries.sign_outs import GetSignOuts, SignOuts
from metaraft.protocol.queries.slices import ListStewardShares, StewardSharesFound
from metaraft.protocol.queries.standbys import ListStandbys, StandbysFound
from metaraft.protocol.queries.stripes import StripeQuery, StripeResult
from metaraft.protocol.queries.targets import TargetQuery, TargetsFound
from metaraft.protocol.queries.uploads import UploadQuery, UploadResult
from metaraft.protocol.queries.users import UserQuery, UserResult
from metaraft.protocol.results import Failed

type AnyQuery = (
    BucketQuery
    | ObjectQuery
    | DiffBucket
    | FillPage
    | EdgeQuery
    | ListStandbys
    | ListBackups
    | FeedQuery
    | UploadQuery
    | ChunkQuery
    | StripeQuery
    | UserQuery
    | NamedKeyQuery
    | AccessQuery
    | TargetQuery
    | GetNodeKeys
    | SnapshotQuery
    | JobQuery
    | InventoryQuery
    | QuotaQuery
    | GetSignOuts
    | ListStewardShares
    | DryRunCommand
    | RewriteQuery
    | LifecycleQuery
    | ReplicationQuery
)
type QueryResult = (
    BucketResult
    | ObjectResult
    | DiffFound
    | EdgeResult
    | StandbysFound
    | BackupsFound
    | FeedResult
    | UploadResult
    | ChunkResult
    | StripeResult
    | UserResult
    | NamedKeyResult
    | AccessQueryResult
    | LifecycleResult
    | ReplicationResult
    | TargetsFound
    | NodeKeysFound
    | SnapshotResult
    | JobResult
    | InventoryResult
    | QuotasFound
    | SignOuts
    | StewardSharesFound
    | DryRunOutcome
    | RewriteResult
    | Failed
)


class QueryRequest(msgspec.Struct, frozen=True, array_like=True):
    """A query as it is sent to a member. `access_revision` is the newest version of the access rules that the client
    has seen, or 0."""

    space: int
    query: AnyQuery
    access_revision: int = 0
