"""Queries on buckets, their settings and their usage, and the results of these queries."""

import msgspec

from metaraft.protocol.command_and_query import Query
from metaraft.protocol.model import Bucket, Usage
from metaraft.protocol.rewrites import RewriteProgress


class BucketFound(msgspec.Struct, frozen=True, tag="bucket_found"):
    """The result of `GetBucket`: a bucket and its usage.

    `converting` means that some of its objects may still be stored under another scheme, or are waiting for a rewrite.
    `saved_bytes` is the part of the usage that compression saves.
    """

    bucket: Bucket
    usage: Usage
    converting: bool = False
    rewriting: RewriteProgress | None = None
    saved_bytes: int = 0


class BucketAccessFound(msgspec.Struct, frozen=True, tag="bucket_access_found"):
    """A bucket and its access settings (`ACCESS_SETTINGS`), keyed by name. A setting that the bucket does not have is
    missing from `settings`."""

    bucket: Bucket
    settings: dict[str, bytes]
    access_revision: int


class BucketsFound(msgspec.Struct, frozen=True, tag="buckets_found"):
    """One page of buckets. If `more` is True, the listing continues after `next_after`, the last name that was read.
    `usages` and `settings` have an entry for each bucket if the query requested them, unless the member runs an older
    release."""

    buckets: tuple[Bucket, ...]
    more: bool
    next_after: str | None = None
    usages: tuple[Usage, ...] = ()
    settings: tuple[dict[str, bytes], ...] = ()


class BucketSettingFound(msgspec.Struct, frozen=True, tag="bucket_setting_found"):
    """A bucket and the value of one of its settings. `value` is None if the setting is not set."""

    bucket: Bucket
    value: bytes | None


class UsageFound(msgspec.Struct, frozen=True, tag="usage_found"):
    """The usage of one bucket or of the entire cluster. `buckets` is the number of buckets in the cluster, and is not
    set for a single bucket."""

    usage: Usage
    buckets: int = 0
    saved_bytes: int = 0


class GetBucket(Query[BucketFound], frozen=True, tag="get_bucket"):
    """Read a bucket and its usage. Refused: NoSuchBucket."""

    name: str


class GetBucketSetting(Query[BucketSettingFound], frozen=True, tag="get_bucket_setting"):
    """Read a bucket and one of its settings. Refused: NoSuchBucket."""

    bucket: str
    name: str


class GetBucketAccess(Query[BucketAccessFound], frozen=True, tag="get_bucket_access"):
    """Read a bucket and all its access settings (policy, ACL, ownership, public access block). Refused:
    NoSuchBucket."""

    bucket: str


class ListBuckets(Query[BucketsFound], frozen=True, tag="list_buckets"):
    """List the buckets whose names start with `prefix`, sorted by name and starting after the name `after`.

    With `owner`, only the buckets of that owner are listed. A page may have fewer than `limit` entries without being
    the last page. `settings` are the names of the settings to return.
    """

    after: str = ""
    limit: int = 1000
    prefix: str = ""
    owner: str | None = None
    with_usage: bool = False
    settings: tuple[str, ...] = ()


class GetUsage(Query[UsageFound], frozen=True, tag="get_usage"):
    """Read the usage of a bucket, or of all buckets if `bucket` is empty. Refused: NoSuchBucket, TooManyOwners."""

    bucket: str = ""


type BucketQuery = GetBucket | GetBucketSetting | GetBucketAccess | ListBuckets | GetUsage


type BucketResult = BucketFound | BucketAccessFound | BucketsFound | BucketSettingFound | UsageFound
