"""Normalizes the non-standard request forms that MinIO accepts. This runs after authentication and before
authorization. Also translates the errors for which MinIO's clients expect other codes. Does no I/O."""

from collections.abc import Callable
from copy import replace
from urllib.parse import quote

from api.core.encryption.headers import SSE
from api.protocols.s3.formats import copy_source
from api.protocols.s3.formats.headers import CONTENT_HEADERS, METADATA
from api.protocols.s3.formats.locks import MODE
from api.protocols.s3.protocol.checksums import HEADERS
from api.protocols.s3.protocol.minio_values import normalize_etag, normalize_number
from api.protocols.s3.protocol.request import Signature
from api.protocols.s3.protocol.routing import is_application_parameter
from api.runtime.http.messages import Request
from api.runtime.http.storage_classes import STORAGE_CLASS
from api.runtime.http.tags import OBJECT_TAGS_MAX
from api.runtime.http.version_ids import selector_version_id
from cluster.errors import Refused, TrilithError
from cluster.limits import UPLOAD_PARTS_MAX

_LIMITS = frozenset({"max-keys", "max-parts", "max-uploads"})
_NUMBERS = _LIMITS | {"partNumber", "part-number-marker"}
_REWRITTEN = _NUMBERS | {"encoding-type"}
_UNSET_IF_EMPTY = _LIMITS | {"encoding-type", "versionId", "part-number-marker", "list-type"}

_PROPERTIES = frozenset({"content-type", *CONTENT_HEADERS, "x-amz-tagging", STORAGE_CLASS})

_SDK_ALGORITHM = "x-amz-sdk-checksum-algorithm"
_CHECKSUMS = frozenset({"x-amz-trailer", *HEADERS.values()})


def normalize_minio_request(
    request: Request, query: dict[str, str], signature: Signature | None
) -> tuple[Request, dict[str, str]]:
    """Return the request and its query parameters in the form that an Amazon S3 client would send.

    Raises the errors of `parse_copy_source` for an invalid copy source.
    """
    # MinIO's SDKs put the properties of an object into the query. Signature Version 2 does not cover the query.
    if query and request.method in ("PUT", "POST") and (signature is None or signature.version != "AWS"):
        given = {name.lower(): value.strip(" ") for name, value in query.items() if value}
        if found := {name: value for name, value in given.items() if name in _PROPERTIES or name.startswith(METADATA)}:
            request = replace(request, headers=found | dict(request.headers))
    if names := request.headers.keys() & _HEADER_NORMALIZERS.keys():
        request = replace(request, headers=_normalize_headers(request, names))
    if _SDK_ALGORITHM in request.headers and request.headers.keys().isdisjoint(_CHECKSUMS):
        request = replace(request, headers={k: v for k, v in request.headers.items() if k != _SDK_ALGORITHM})
    if query:
        unset = _UNSET_IF_EMPTY | {"partNumber"} if request.method in ("GET", "HEAD") else _UNSET_IF_EMPTY
        query = {
            name: _normalize_parameter(name, value) if name in _REWRITTEN else value
            for name, value in query.items()
            if name[:2] == "X-" or (not is_application_parameter(name, request.method) if value else name not in unset)
        }
    return request, query


def translate_error_like_minio(error: TrilithError, operation: str) -> TrilithError:
    """Return the error with MinIO's code, if clients or test suites depend on that code.

    Too many tags on an object are BadRequest. An UploadPartCopy whose range is reversed, or only ends after the source,
    is InvalidArgument. Setting an ACL while ACLs are disabled is NotImplemented.
    """
    detail = error.detail or {}
    if error.code == "InvalidTag" and detail.get("tags_max") == str(OBJECT_TAGS_MAX):
        return Refused("BadRequest", error.message)
    if error.code == "InvalidRange" and operation == "UploadPartCopy" and "starts_after_end" not in detail:
        return Refused("InvalidArgument", error.message)
    if error.code == "AccessControlListNotSupported" and operation in ("PutObjectAcl", "PutBucketAcl"):
        return Refused("NotImplemented", error.message)  # Mastodon and Discourse continue only after this code
    return error


def _normalize_parameter(name: str, value: str) -> str:
    if name in _NUMBERS:
        value = normalize_number(value)
        is_large = name in _LIMITS and value.isascii() and value.isdigit() and len(value) > len(str(UPLOAD_PARTS_MAX))
        return str(UPLOAD_PARTS_MAX) if is_large else value
    return value.lower()


def _normalize_headers(request: Request, names: set[str]) -> dict[str, str]:
    headers = {**request.headers, **{name: _HEADER_NORMALIZERS[name](request.headers[name]) for name in names}}
    if headers.get("x-amz-metadata-directive") == "REPLACE" and "x-amz-tagging" in headers:
        headers.setdefault("x-amz-tagging-directive", "REPLACE")
    if request.length and headers.get("content-range") == f"bytes 0-{request.length - 1}/{request.length}":
        del headers["content-range"]  # browser uploaders send this header even for a file in one piece
    return headers


def _normalize_copy_source(value: str) -> str:
    """Normalize `x-amz-copy-source` as MinIO reads it: `+` is not a space, and an empty `versionId` is ignored."""
    source = copy_source.parse_copy_source(value.removesuffix("?versionId=").replace("+", "%2B"))
    version = "" if source.version is None else f"?versionId={selector_version_id(source.version)}"
    return quote(f"{source.bucket}/{source.key}") + version


_HEADER_NORMALIZERS: dict[str, Callable[[str], str]] = {
    copy_source.HEADER: _normalize_copy_source,
    MODE: str.upper,
    SSE: lambda value: "AES256" if value.upper() == "AES256" else value,
    "x-amz-acl": str.lower,
    **{start + end: normalize_etag for start in ("", copy_source.CONDITIONS) for end in ("if-match", "if-none-match")},
    **dict.fromkeys(("x-amz-metadata-directive", "content-range"), str),
}
"""Maps each header name to the function that converts its value from MinIO's form to S3's. The last two headers map to
`str` (no change), because their rewriting depends on other headers."""
