"""Reads and deletes the object version that a request specifies, and converts the resulting errors to S3's form."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from api.core.access.authorizer import MISSING_OBJECT_CODES
from api.core.operations.object_reads import ObjectReads
from api.core.operations.objects import Objects
from api.core.operations.values import DeleteResult
from api.protocols.s3.protocol.errors import invalid_argument
from api.protocols.s3.protocol.request import S3Request
from api.runtime.http.conditions import http_date
from api.runtime.http.version_ids import parse_version
from cluster.errors import Refused
from metaraft.protocol.commands.objects import Condition
from metaraft.protocol.model import VersionSelector
from metaraft.protocol.queries.objects import ObjectFound


def requested_version(query: Mapping[str, str]) -> VersionSelector | None:
    """Return the version that `versionId` selects, or None for the current version. Raises Refused (InvalidArgument)
    for an invalid id."""
    text = query.get("versionId")
    if text is None:
        return None
    if not text:
        raise invalid_argument("versionId", text, "Version id cannot be the empty string")
    return parse_version(text)


async def find_version(
    objects: ObjectReads,
    request: S3Request,
    *,
    with_holders: bool = False,
    offset: int = 0,
    length: int | None = None,
    part: int | None = None,
) -> ObjectFound:
    """Look up the version that the request specifies, or the current version.

    Raises Refused: NoSuchBucket, NoSuchKey or NoSuchVersion if it is missing, InvalidArgument for an invalid id,
    MethodNotAllowed for a delete marker.
    """
    version = requested_version(request.query) if request.query else None
    try:
        return await objects.find(
            request.bucket,
            request.key,
            request.call,
            with_holders=with_holders,
            version=version,
            offset=offset,
            length=length,
            part=part,
        )
    except Refused as error:
        raise add_s3_error_details(error, request.key) from None


async def delete_version(
    objects: Objects,
    request: S3Request,
    key: str,
    condition: Condition,
    version: VersionSelector | None,
    *,
    bypass: bool,
) -> DeleteResult:
    """Delete the given version of a key, or the current object if `version` is None."""
    try:
        return await objects.delete(request.bucket, key, condition, request.call, version=version, bypass=bypass)
    except Refused as error:
        outcome = translate_refused_delete(error, key, version)
    if isinstance(outcome, Refused):
        raise outcome
    return outcome


def translate_refused_delete(error: Refused, key: str, version: VersionSelector | None) -> DeleteResult | Refused:
    """Convert a refused delete to the result that S3 reports, which may be a success.

    If the object does not exist, S3's DeleteObject treats a condition on the time or size as satisfied, but not
    If-Match.
    """
    detail = error.detail or {}
    if "missing" in detail and detail["condition"] != "If-Match":
        return DeleteResult(None, delete_marker=False, existed=False)
    return translate_if_match_error(error, key) if version is None else error


def add_s3_error_details(error: Refused, key: str) -> Refused:
    """Add S3's details to an error about a missing version or a delete marker. Return other errors unchanged."""
    detail = dict(error.detail or {})
    if error.code in MISSING_OBJECT_CODES:
        return Refused(error.code, error.message, detail={**detail, "key": key})
    if error.code == "MethodNotAllowed" and "delete_marker" in detail:
        made_ms = detail.pop("last_modified_ms", None)
        detail |= {"allow": "DELETE"} | ({} if made_ms is None else {"last_modified": http_date(int(made_ms))})
        message = "The specified method is not allowed against this resource: it is a delete marker."
        return Refused("MethodNotAllowed", message, detail=detail)
    return error


@contextmanager
def with_s3_error_details(key: str) -> Iterator[None]:
    """Convert any Refused error in the block with `add_s3_error_details`, which adds S3's details for this key."""
    try:
        yield
    except Refused as error:
        raise add_s3_error_details(error, key) from None


def translate_if_match_error(error: Refused, key: str) -> Refused:
    """Convert a failed If-Match on a missing object to NoSuchKey, as S3 does for writes and deletes. Return other
    errors unchanged."""
    detail = error.detail or {}
    if "missing" not in detail or detail["condition"] != "If-Match":
        return error
    return Refused("NoSuchKey", error.message, detail={"key": key})
