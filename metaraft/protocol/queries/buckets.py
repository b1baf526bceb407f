"""Queries on buckets, their settings and their usage, and the results of these queries."""

import msgspec

from metaraft.protocol.command_and_query import Query
from metaraft.protocol.model import Bucket, Usage
from metaraft.protocol.rewrites import RewriteProgress


class BucketFound(msgspec.Struct, frozen=True, tag="bucket_found"):
    """`converting`: some of its objects may still be stored under another scheme, or wait for a rewrite.
    `saved_bytes` is the part of the usage that compression saves."""

    bucket: Bucket
    usage: Usage
    converting: bool = False
    rewriting: RewriteProgress | None = None
    saved_bytes: int = 0


class BucketAccessFound(msgspec.Struct, frozen=True, tag="bucket_access_found"):
    """A bucket and its access settings (`ACCESS_SETTINGS`) by name. A setting that the bucket does not have is missing
    from `settings`."""

    bucket: Bucket
    settings: dict[str, bytes]
    access_revision: int


class BucketsFound(msgspec.Struct, frozen=True, tag="buckets_found"):
    """One page of buckets. If `more` is True, the listing continues after `next_after`, the last name that was read.
    `usages` and `settings` have an entry for each bucket if the query asks for them, unless the member is older."""

    buckets: tuple[Bucket, ...]
    more: bool
    next_after: str | None = None
    usages: tuple[Usage, ...] = ()
    settings: tuple[dict[str, bytes], ...] = ()


class BucketSettingFound(msgspec.Struct, frozen=True, tag="bucket_setting_found"):
    """`value` None: the bucket has no such setting."""

    bucket: Bucket
    value: bytes | None


class UsageFound(msgspec.Struct, frozen=True, tag="usage_found"):
    """`buckets` is the number of buckets in the cluster, unless the query named a bucket."""

    usage: Usage
    buckets: int = 0
    saved_bytes: int = 0


class GetBucket(Query[BucketFound], frozen=True, tag="get_bucket"):
    """Refused: NoSuchBucket."""

    name: str


class GetBucketSetting(Query[BucketSettingFound], frozen=True, tag="get_bucket_setting"):
    """A bucket with one of its settings. Refused: NoSuchBucket."""

    bucket: str
    name: str


class GetBucketAccess(Query[BucketAccessFound], frozen=True, tag="get_bucket_access"):
    """A bucket with all its access settings. Refused: NoSuchBucket."""

    bucket: str


class ListBuckets(Query[BucketsFound], frozen=True, tag="list_buckets"):
    """The buckets whose names start with `prefix`, sorted by name and starting after the name `after`. With `owner`
    only the buckets of that owner are listed. A page may have fewer than `limit` entries without being the last
    page. `settings` are the names of the settings to return."""

    after: str = ""
    limit: int = 1000
    prefix: str = ""
    owner: str | None = None
    with_usage: bool = False
    settings: tuple[str, ...] = ()


class GetUsage(Query[UsageFound], frozen=True, tag="get_usage"):
    """The usage of a bucket, or of the whole space if `bucket` is empty. Refused: NoSuchBucket, TooManyOwners. Older
    members always refuse an empty `bucket` with NoSuchBucket."""

    bucket: str = ""


type BucketQuery = GetBucket | GetBucketSetting | GetBucketAccess | ListBuckets | GetUsage


type BucketResult = BucketFound | BucketAccessFound | BucketsFound | BucketSettingFound | UsageFound
