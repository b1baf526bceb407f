"""Detects behaviour of a store that applications may rely on, but that no bucket setting describes. The probes change
nothing.

A proxy may replace the Server header, so the store is probed with the requests that an application would send.
"""

import contextlib
from collections.abc import Iterator

from api.client.s3 import S3Client, s3_path
from api.core.operations.settings.cors import CorsRule
from api.migration.importing.direct import DirectClient
from api.protocols.s3.formats.regions import REGION_HEADER, US_EAST_1
from api.protocols.s3.formats.replication import ACCEPTS_REPLICAS
from api.protocols.s3.settings.cors import DEFAULT_EXPOSED_HEADERS, METHODS, write_configuration
from cluster.errors import Refused, TrilithError
from trilith._client.http import http_status_of

OPEN_CORS = write_configuration((CorsRule(METHODS, ("*",), ("*",), DEFAULT_EXPOSED_HEADERS, id="as-at-the-source"),))
"""The CORS configuration for a bucket whose source allows every origin without any rule."""

_PREFLIGHT = {"Origin": "https://import.invalid", "Access-Control-Request-Method": "PUT"}
_LIKE_MINIO_COMMAND = "`trilith settings set s3.like_minio=true`"

_LEADING_SLASH_NOTICE = (
    "keys with a leading slash: the source treats `/a` and `a` as the same key, but this cluster does not. "
    f"If an application uses such keys, run {_LIKE_MINIO_COMMAND}"
)
_EVERY_ORIGIN_NOTICE = (
    "CORS: the source allows every origin by default, so the imported buckets get a rule that allows every origin. "
    "A web page that sends cookies or reads user metadata needs a more specific rule; see `trilith cors set`"
)
_UNKNOWN_ORIGINS_NOTICE = (
    "CORS: the source may allow origins that the import cannot detect; copy its setting `cors_allow_origin` with "
    "`trilith settings set s3.cors_origins=...`"
)
_LIMITED_ORIGINS_NOTICE = (
    "CORS: MinIO allows only the origins in `cors_allow_origin`; the equivalent setting in Trilith is `s3.cors_origins`"
)
_MINIO_SETTINGS_NOTICE = (
    "MinIO's server settings, such as compression, automatic encryption, domains and notification targets, "
    "cannot be read and are not imported; add each receiver of MinIO's events with `trilith target add --format minio`"
)
_TRILITH_SETTINGS_NOTICE = (
    "the number of copies, erasure coding, compression, caching, feeds, limits and some quotas cannot be read through "
    "S3; to copy these settings, run `trilith export` at the source and `trilith apply` in this cluster"
)


def allows_every_origin(client: S3Client, bucket: str) -> bool:
    """Return whether CORS allows uploads to a bucket from any origin. An empty bucket name tests the store's default
    for buckets without CORS rules."""
    if isinstance(client, DirectClient):
        return client.allows_every_origin()
    with contextlib.suppress(Refused):
        return "access-control-allow-origin" in client.call_for_headers("OPTIONS", s3_path(bucket), headers=_PREFLIGHT)
    return False


def drops_leading_slashes(client: S3Client, bucket: str) -> bool:
    """Return whether a store treats the key `/a` as `a`.

    The probe is a HEAD of the key `/`. Such a store sees an empty key, so it either rejects the request as invalid, or
    responds for the bucket, without an ETag.
    """
    if isinstance(client, DirectClient):
        return client.is_minio
    try:
        return "etag" not in client.call_for_headers("HEAD", f"{s3_path(bucket)}//")
    except Refused as error:
        return http_status_of(error) == "400"


def describe_behaviour_differences(source: S3Client, target: S3Client, bucket: str, *, is_open: bool) -> Iterator[str]:
    """Yield a report line for each difference in behaviour that applications may notice after the migration. `is_open`
    means that the bucket gets `OPEN_CORS`."""
    if is_open:
        yield _EVERY_ORIGIN_NOTICE
    try:
        if drops_leading_slashes(source, bucket) and not drops_leading_slashes(target, bucket):
            yield _LEADING_SLASH_NOTICE
        if isinstance(source, DirectClient) and source.is_minio and not source.allows_every_origin():
            yield _LIMITED_ORIGINS_NOTICE
        if source.server.startswith("MinIO"):
            yield from (
                (_MINIO_SETTINGS_NOTICE,)
                if allows_every_origin(source, bucket)
                else (_UNKNOWN_ORIGINS_NOTICE, _MINIO_SETTINGS_NOTICE)
            )
        with contextlib.suppress(Refused):  # during a dry run, the bucket may not exist in this cluster yet
            head = source.call_for_headers("HEAD", s3_path(bucket))
            if ACCEPTS_REPLICAS in head:
                yield _TRILITH_SETTINGS_NOTICE
            there, here = (
                head.get(REGION_HEADER, US_EAST_1),
                target.call_for_headers("HEAD", s3_path(bucket))[REGION_HEADER],
            )
            if there != here:
                yield f"the region is {there} at the source, but {here} in this cluster; see the setting s3.region"
    except TrilithError as error:
        yield f"{bucket}: cannot determine how the source handles CORS and keys with leading slashes: {error.code}"
