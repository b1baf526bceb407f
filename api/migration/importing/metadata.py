"""Copies the metadata of an object: headers, tags, object lock and encryption. Other features are reported as not
copied."""

import contextlib
import time
from collections.abc import Iterator, Mapping

from api.client.s3 import S3Client, encode_header_for_forwarding, s3_path
from api.client.s3_writes import lock_from_headers, tagging_header, unexpired_object_lock
from api.migration.importing.listing import NULL, Version, encode_tags
from api.migration.importing.report import LOST_ACLS, LOST_LOCKS, Remark
from api.migration.importing.source_settings import read_acl
from api.protocols.s3.formats.headers import CONTENT_HEADERS, METADATA, REDIRECT
from api.protocols.s3.formats.locks import lock_headers
from api.protocols.s3.protocol.unsupported_headers import SNOWBALL
from api.runtime.http.storage_classes import STORAGE_CLASS
from cluster.errors import Corrupt, Refused, TrilithError, suppress_refused
from metaraft.protocol.classes import STANDARD
from metaraft.protocol.locks import Lock
from trilith._client.http import Response, http_status_of

ENCRYPTION = "x-amz-server-side-encryption"

MINIO_METADATA_PREFIX = "x-minio-meta-"
"""The header prefix of a second kind of user metadata, which only MinIO stores."""


def build_copy_headers(
    response: Response, client: S3Client, path: str, version_query: dict[str, str], *, has_acls: bool, has_lock: bool
) -> tuple[dict[str, str], list[str]]:
    """Return the headers for the copy of an object, and the object's features that are not copied.

    `response` is the source's response to a GET of `path` with the query `version_query`. `client` is used to read the
    tags and the ACL. `has_lock` means that the bucket in this cluster has object lock.
    """
    given = {name.lower(): value for name, value in response.headers.items() if name.lower() != SNOWBALL}
    names = ("content-type", *CONTENT_HEADERS, REDIRECT)
    headers = dict(
        encode_header_for_forwarding(name, given[name]) for name in given if name in names or name.startswith(METADATA)
    )
    headers |= _encryption_headers(given)
    if given.get(STORAGE_CLASS, STANDARD) != STANDARD:
        headers[STORAGE_CLASS] = given[STORAGE_CLASS]
    lost, lock = (
        list(_uncopyable_features(given)),
        lock_headers(unexpired_object_lock(lock_from_headers(response.headers), time.time() * 1000)),
    )
    if SNOWBALL in response.headers:
        lost.append(f"the header {SNOWBALL}, which would unpack the copy")
    if has_lock:
        headers.update(lock)
    elif lock:
        lost.append(LOST_LOCKS)
    if given.get("x-amz-tagging-count", "0") != "0":
        with _record_feature_if_refused("tags of objects", lost):
            headers["x-amz-tagging"] = tagging_header(fetch_tags(client, path, version_query))
    if has_acls:
        with _record_feature_if_refused(LOST_ACLS, lost):
            if read_acl(client, path, version_query).grants:
                lost.append(LOST_ACLS)
    return headers, lost


def fetch_tags_if_different(
    source: S3Client, target: S3Client, bucket: str, original: Version, copy: Version, *, versioned: bool
) -> dict[str, str] | None:
    """Return the tags of the original, or None if its copy has the same tags. Raises the errors of both stores."""
    path = s3_path(bucket, original.key)
    wanted = fetch_tags(source, path, {"versionId": original.version_id} if versioned else {})
    is_equal = encode_tags(wanted) == copy.tags or wanted == fetch_tags(target, path, {"versionId": copy.version_id})
    return None if is_equal else wanted


@contextlib.contextmanager
def _record_feature_if_refused(what: str, lost: list[str]) -> Iterator[None]:
    """Suppress the error if the source refuses to return the feature `what`, and add the feature to `lost`. The object
    is then copied without it."""
    try:
        yield
    except (Refused, Corrupt) as error:
        if http_status_of(error) not in ("404", "405", "501"):
            lost.append(f"{what}, which the source refuses to show")


def fetch_tags(client: S3Client, path: str, version_query: dict[str, str]) -> dict[str, str]:
    """Return the tags of a version. Raises the errors of the store."""
    tags = None
    with suppress_refused("NoSuchTagSet", "NotImplemented"):  # AWS returns an empty tag set instead of an error
        tags = client.get_xml(path, version_query | {"tagging": ""}).find("TagSet")
    return {tag.value("Key") or "": tag.value("Value") or "" for tag in (() if tags is None else tags.children)}


def _encryption_headers(headers: Mapping[str, str]) -> dict[str, str]:
    """Return the headers that request the same encryption mode, key and context as at the source. DSSE-KMS becomes
    SSE-KMS."""
    if ENCRYPTION not in headers:
        return {}
    if not headers[ENCRYPTION].startswith("aws:kms"):
        return {ENCRYPTION: "AES256"}
    names = (f"{ENCRYPTION}-{name}" for name in ("aws-kms-key-id", "context", "bucket-key-enabled"))
    return {ENCRYPTION: "aws:kms"} | {name: headers[name] for name in names if name in headers}


def _uncopyable_features(headers: Mapping[str, str]) -> Iterator[str]:
    """Yield a description of each feature in an object's headers that the import cannot copy."""
    if "x-amz-missing-meta" in headers:
        yield "user metadata that the source cannot send in headers"
    if any(name.startswith(MINIO_METADATA_PREFIX) for name in headers):
        yield f"the headers {MINIO_METADATA_PREFIX}..., which S3 does not have"


def describe_unreadable_metadata(source: S3Client, bucket: str, version: Version, *, has_lock: bool) -> Iterator[str]:
    """Yield a report line for each of tags, retention and legal hold that the source's access key may not read.

    A GET omits these without an error, as if the version had none, so each is probed with its own request.
    """
    which = {} if version.version_id in (NULL, "") else {"versionId": version.version_id}
    parts = {"tagging": "tags"} | ({"retention": "retention", "legal-hold": "legal holds"} if has_lock else {})
    for name, what in parts.items():
        try:
            source.call("GET", s3_path(bucket, version.key), query=which | {name: ""}, repeatable=False).body()
        except TrilithError as error:
            if http_status_of(error) == "403":
                yield Remark(f"{bucket}: the {what} of objects cannot be copied, because the source denies access")


def fetch_active_lock(client: S3Client, bucket: str, version: Version) -> Lock:
    """Return the retention and legal hold that currently protect a version. Raises the errors of the store."""
    headers = client.call_for_headers("HEAD", s3_path(bucket, version.key), query={"versionId": version.version_id})
    return unexpired_object_lock(lock_from_headers(headers), time.time() * 1000)
