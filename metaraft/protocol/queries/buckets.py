"""Queries on buckets, their settings and their usage, and the results of these queries."""

import msgspec

from metaraft.protocol.base import Query
from metaraft.protocol.model import Bucket, Usage


class BucketFound(msgspec.Struct, frozen=True, tag="bucket_found"):
    """`converting`: some of its objects may still be stored under another scheme."""

    bucket: Bucket
    usage: Usage
    converting: bool = False


class BucketAccessFound(msgspec.Struct, frozen=True, tag="bucket_access_found"):
    """A bucket and those of its settings that decide about access, by their names (`ACCESS_SETTINGS`). Missing: the
    bucket does not have the setting."""

    bucket: Bucket
    settings: dict[str, bytes]
    access_revision: int


class BucketsFound(msgspec.Struct, frozen=True, tag="buckets_found"):
    """`more`: names after `next_after` (the last bucket read) have not been read."""

    buckets: tuple[Bucket, ...]
    more: bool
    next_after: str | None = None


class BucketSettingFound(msgspec.Struct, frozen=True, tag="bucket_setting_found"):
    """`value` None: the bucket has no such setting."""

    bucket: Bucket
    value: bytes | None


class UsageFound(msgspec.Struct, frozen=True, tag="usage_found"):
    """`buckets`: the number of buckets in the cluster, if no single one was asked for."""

    usage: Usage
    buckets: int = 0


class GetBucket(Query[BucketFound], frozen=True, tag="get_bucket"):
    """Refused: NoSuchBucket."""

    name: str


class GetBucketSetting(Query[BucketSettingFound], frozen=True, tag="get_bucket_setting"):
    """A bucket with one of its settings. Refused: NoSuchBucket."""

    bucket: str
    name: str


class GetBucketAccess(Query[BucketAccessFound], frozen=True, tag="get_bucket_access"):
    """All that a bucket says about access. Refused: NoSuchBucket."""

    bucket: str


class ListBuckets(Query[BucketsFound], frozen=True, tag="list_buckets"):
    """Buckets after `after` whose names start with `prefix`, in order; `owner`: only those of that owner. A page may
    have fewer than `limit` and not be the last."""

    after: str = ""
    limit: int = 1000
    prefix: str = ""
    owner: str | None = None


class GetUsage(Query[UsageFound], frozen=True, tag="get_usage"):
    """Of a bucket, or of the whole space. Refused: NoSuchBucket (by older members always without a bucket),
    TooManyOwners."""

    bucket: str = ""


type BucketQuery = GetBucket | GetBucketSetting | GetBucketAccess | ListBuckets | GetUsage


type BucketResult = BucketFound | BucketAccessFound | BucketsFound | BucketSettingFound | UsageFound
