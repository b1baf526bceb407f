"""Finds out what a store does for applications although no setting of a bucket says so. Its requests change nothing.

A proxy may replace the Server header, so the store is asked as an application would ask it.
"""

import contextlib
from collections.abc import Iterator

from api.client.http import status_of
from api.client.s3 import S3Client, path_of
from api.core.operations.settings.cors import CorsRule
from api.migration.importing.direct import DirectClient
from api.protocols.s3.formats.regions import REGION_HEADER, US_EAST_1
from api.protocols.s3.formats.replication import ACCEPTS_REPLICAS
from api.protocols.s3.settings.cors import METHODS, USUALLY_EXPOSED, write_configuration
from cluster.errors import Refused, TrilithError

OPEN_CORS = write_configuration((CorsRule(METHODS, ("*",), ("*",), USUALLY_EXPOSED, id="as-at-the-source"),))
"""The rules for a bucket whose source allows every origin without any rule."""

_PREFLIGHT = {"Origin": "https://import.invalid", "Access-Control-Request-Method": "PUT"}
_LIKE_MINIO = "`trilith settings set s3.like_minio=true`"

_SLASHES = (
    "keys with a leading slash: the source serves `/a` as `a`, and here they are two keys. If an application uses such "
    f"keys, run {_LIKE_MINIO}"
)
_EVERY_ORIGIN = (
    "CORS: the source allows every origin without a rule, so its buckets get such a rule here. A page that sends "
    "cookies or reads user metadata needs its own rule; see `trilith cors set`"
)
_SOME_ORIGINS = (
    "CORS: the source may allow origins that it does not reveal; give those of its `cors_allow_origin` to "
    "`trilith settings set s3.cors_origins=...`"
)
_LIMITED_ORIGINS = "CORS: MinIO allows only the origins in `cors_allow_origin`; here the setting is `s3.cors_origins`"
_OF_MINIO = (
    "MinIO does not reveal the settings of its server, such as compression, automatic encryption, domains and targets; "
    "a receiver of its events needs `trilith target add --format minio`"
)
_OF_TRILITH = (
    "S3 does not show copies, coding, compression, caching, feeds, limits and all quotas; `trilith export` at the "
    "source and `trilith apply` here carry them over"
)


def allows_every_origin(client: S3Client, bucket: str) -> bool:
    """Whether a page of an unknown site may upload to a bucket; without a name, to each bucket that has no rules."""
    if isinstance(client, DirectClient):
        return client.allows_every_origin()
    with contextlib.suppress(Refused):
        return "access-control-allow-origin" in client.headers("OPTIONS", path_of(bucket), headers=_PREFLIGHT)
    return False


def drops_leading_slashes(client: S3Client, bucket: str) -> bool:
    """Whether a store serves the key `/a` as `a`. For such a store, the key `/` is empty: it is refused as invalid, or
    names the bucket, which has no ETag."""
    if isinstance(client, DirectClient):
        return client.is_minio
    try:
        return "etag" not in client.headers("HEAD", f"{path_of(bucket)}//")
    except Refused as error:
        return status_of(error) == "400"


def differences(source: S3Client, target: S3Client, bucket: str, *, is_open: bool) -> Iterator[str]:
    """What applications may notice after the move. `is_open` means that the bucket gets `OPEN_CORS`."""
    if is_open:
        yield _EVERY_ORIGIN
    try:
        if drops_leading_slashes(source, bucket) and not drops_leading_slashes(target, bucket):
            yield _SLASHES
        if isinstance(source, DirectClient) and source.is_minio and not source.allows_every_origin():
            yield _LIMITED_ORIGINS
        if source.server.startswith("MinIO"):
            yield from (_OF_MINIO,) if allows_every_origin(source, bucket) else (_SOME_ORIGINS, _OF_MINIO)
        with contextlib.suppress(Refused):  # in a plan, this cluster lacks the bucket
            head = source.headers("HEAD", path_of(bucket))
            if ACCEPTS_REPLICAS in head:
                yield _OF_TRILITH
            there, here = head.get(REGION_HEADER, US_EAST_1), target.headers("HEAD", path_of(bucket))[REGION_HEADER]
            if there != here:
                yield f"the region is {there} at the source, and {here} here; see the setting s3.region"
    except TrilithError as error:
        yield f"{bucket}: how the source treats browsers and leading slashes is unknown: {error.code}"
