"""Wires all operations of one API process to the metadata client and the data path."""

from collections.abc import Callable
from dataclasses import dataclass

from api.core.access.authorizer import Authorizer
from api.core.data.reader import Reader
from api.core.data.writer import Writer
from api.core.kms.object_keys import ObjectKeys
from api.core.operations.bucket_snapshots import Snapshots
from api.core.operations.buckets import Buckets
from api.core.operations.commits import Commits
from api.core.operations.feeds import Feeds
from api.core.operations.lifecycles import Lifecycles
from api.core.operations.listings import Listing
from api.core.operations.objects import Objects
from api.core.operations.quotas import Quotas
from api.core.operations.replications import CheckRoute, Replications
from api.core.operations.rewrites import Rewrites
from api.core.operations.upload_parts import UploadParts
from api.core.operations.upload_reads import UploadReads
from api.core.operations.uploads import Uploads
from cluster.limits import Limits, Timings
from metaraft.protocol.client import AccessMetadata
from metaraft.protocol.model import Scheme


@dataclass(frozen=True, slots=True)
class Operations:
    """All operations that the S3 and REST APIs call, and the components that `Transactions` uses to combine them."""

    buckets: Buckets
    objects: Objects
    uploads: Uploads
    upload_parts: UploadParts
    upload_reads: UploadReads
    listing: Listing
    quotas: Quotas
    lifecycles: Lifecycles
    replications: Replications
    feeds: Feeds
    rewrites: Rewrites
    snapshots: Snapshots
    meta: AccessMetadata
    commits: Commits
    writer: Writer
    keys: ObjectKeys

    @classmethod
    def build(
        cls,
        meta: AccessMetadata,
        writer: Writer,
        reader: Reader,
        keys: ObjectKeys,
        authorizer: Authorizer,
        *,
        scheme: Scheme,
        limits: Limits,
        clock: Callable[[], float],
        commit_s: float,
        check_route: CheckRoute,
        day_s: float = Timings().lifecycle_day_s,
        new_bucket_key: str = "",
        coded: str = "",
        compress: bool = False,
        like_minio: bool = False,
    ) -> Operations:
        """Build all operations on top of a metadata client, a writer and a reader.

        `scheme`, `coded` and `compress` are the defaults for new buckets, and `new_bucket_key` is the named key that
        encrypts new buckets. `commit_s` is the timeout of a commit after its body is stored. `day_s` is the length of a
        day in lifecycle rules.
        """
        buckets = Buckets(meta, scheme, clock, new_bucket_key, coded, compress=compress, like_minio=like_minio)
        commits = Commits(meta, clock, commit_s)
        objects = Objects(meta, buckets, writer, reader, commits, keys)
        reads = UploadReads(meta, keys)
        return cls(
            buckets,
            objects,
            Uploads(reads, objects, buckets, commits, keys, limits),
            UploadParts(meta, reads, objects, writer, commits, keys, limits),
            reads,
            Listing(meta, clock, reader.readability),
            Quotas(meta, buckets),
            Lifecycles(meta, buckets, day_s, cleans_up_by_tag=like_minio),
            Replications(meta, buckets, check_route),
            Feeds(meta, limits, clock, commit_s),
            Rewrites(meta, buckets, keys, authorizer, clock),
            Snapshots(meta, clock),
            meta,
            commits,
            writer,
            keys,
        )
