"""Copies the metadata of an object: headers, tags, object lock and encryption. Other features are reported as not
copied."""

import contextlib
import time
from collections.abc import Iterator, Mapping

from api.client.http import Response, status_of
from api.client.s3 import S3Client, forwarded_header, path_of
from api.client.s3_writes import lasting_lock, lock_in, tagging_header
from api.migration.importing.listing import NULL, Version, tags_text
from api.migration.importing.source_settings import read_acl
from api.protocols.s3.formats.headers import CONTENT_HEADERS, METADATA, REDIRECT
from api.protocols.s3.formats.locks import lock_headers
from api.protocols.s3.protocol.unsupported_headers import SNOWBALL
from api.runtime.http.storage_classes import STORAGE_CLASS
from cluster.errors import Corrupt, Refused, TrilithError, suppress_refused
from metaraft.protocol.classes import STANDARD
from metaraft.protocol.locks import Lock

ENCRYPTION = "x-amz-server-side-encryption"

OF_MINIO = "x-minio-meta-"
"""The header prefix of a second kind of user metadata, which only MinIO stores."""


def describe(
    response: Response, client: S3Client, path: str, which: dict[str, str], *, has_acls: bool, has_lock: bool
) -> tuple[dict[str, str], list[str]]:
    """Return the headers for the copy of an object, and the object's features that are not copied.

    `response` is the source's response to a GET of `path` with the query `which`. `client` is used to read the tags and
    the ACL. `has_lock` means that the bucket in this cluster has object lock.
    """
    given = {name.lower(): value for name, value in response.headers.items() if name.lower() != SNOWBALL}
    names = ("content-type", *CONTENT_HEADERS, REDIRECT)
    headers = dict(forwarded_header(name, given[name]) for name in given if name in names or name.startswith(METADATA))
    headers |= _encryption(given)
    if given.get(STORAGE_CLASS, STANDARD) != STANDARD:
        headers[STORAGE_CLASS] = given[STORAGE_CLASS]
    lost, lock = list(_lost(given)), lock_headers(lasting_lock(lock_in(response.headers), time.time() * 1000))
    if SNOWBALL in response.headers:
        lost.append(f"the header {SNOWBALL}, which would unpack the copy")
    if has_lock:
        headers.update(lock)
    elif lock:
        lost.append("retention and legal holds of objects")
    if given.get("x-amz-tagging-count", "0") != "0":
        with _if_shown("tags of objects", lost):
            headers["x-amz-tagging"] = tagging_header(_tags(client, path, which))
    if has_acls:
        with _if_shown("access control lists of objects", lost):
            if read_acl(client, path, which).grants:
                lost.append("access control lists of objects")
    return headers, lost


def differing_tags(
    source: S3Client, target: S3Client, bucket: str, original: Version, copy: Version, *, versioned: bool
) -> dict[str, str] | None:
    """Return the tags of the original, or None if its copy has the same tags. Raises the errors of both stores."""
    path = path_of(bucket, original.key)
    wanted = _tags(source, path, {"versionId": original.version_id} if versioned else {})
    is_equal = tags_text(wanted) == copy.tags or wanted == _tags(target, path, {"versionId": copy.version_id})
    return None if is_equal else wanted


@contextlib.contextmanager
def _if_shown(what: str, lost: list[str]) -> Iterator[None]:
    """Suppress the error if the source refuses to return the feature `what`, and add the feature to `lost`. The object
    is then copied without it."""
    try:
        yield
    except (Refused, Corrupt) as error:
        if status_of(error) not in ("404", "405", "501"):
            lost.append(f"{what}, which the source refuses to show")


def _tags(client: S3Client, path: str, which: dict[str, str]) -> dict[str, str]:
    tags = None
    with suppress_refused("NoSuchTagSet", "NotImplemented"):  # AWS returns an empty tag set instead of an error
        tags = client.document(path, which | {"tagging": ""}).find("TagSet")
    return {tag.value("Key") or "": tag.value("Value") or "" for tag in (() if tags is None else tags.children)}


def _encryption(headers: Mapping[str, str]) -> dict[str, str]:
    """Return the headers that request the same encryption mode, key and context as at the source. DSSE-KMS becomes
    SSE-KMS."""
    if ENCRYPTION not in headers:
        return {}
    if not headers[ENCRYPTION].startswith("aws:kms"):
        return {ENCRYPTION: "AES256"}
    names = (f"{ENCRYPTION}-{name}" for name in ("aws-kms-key-id", "context", "bucket-key-enabled"))
    return {ENCRYPTION: "aws:kms"} | {name: headers[name] for name in names if name in headers}


def _lost(headers: Mapping[str, str]) -> Iterator[str]:
    """Yield a description of each feature in an object's headers that cannot be copied."""
    if "x-amz-missing-meta" in headers:
        yield "user metadata that the source cannot send in headers"
    if any(name.startswith(OF_MINIO) for name in headers):
        yield f"the headers {OF_MINIO}..., which S3 does not have"


def hidden_parts(source: S3Client, bucket: str, version: Version, *, has_lock: bool) -> Iterator[str]:
    """Yield a report line for each of tags, retention and legal hold that the source's access key may not read.

    A GET omits these without an error, as if the version had none, so each is probed with its own request.
    """
    which = {} if version.version_id in (NULL, "") else {"versionId": version.version_id}
    parts = {"tagging": "tags"} | ({"retention": "retention", "legal-hold": "legal holds"} if has_lock else {})
    for name, what in parts.items():
        try:
            source.call("GET", path_of(bucket, version.key), query=which | {name: ""}, repeatable=False).body()
        except TrilithError as error:
            if status_of(error) == "403":
                yield f"{bucket}: the {what} of objects cannot be copied, because the source denies access"


def lock_of(client: S3Client, bucket: str, version: Version) -> Lock:
    """Return the retention and legal hold that currently protect a version. Raises the errors of the store."""
    headers = client.headers("HEAD", path_of(bucket, version.key), query={"versionId": version.version_id})
    return lasting_lock(lock_in(headers), time.time() * 1000)
