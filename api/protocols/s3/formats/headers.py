"""Parses object metadata from request headers or form fields, and writes it to response headers. Also handles other
common headers. Does no I/O.

The stored metadata consists of the content headers, `x-amz-meta-*` and the redirect location. `aws-chunked` is removed
from Content-Encoding, because it describes the transfer, not the object. User metadata can be any UTF-8 text. Responses
return non-ASCII text as a single encoded word (RFC 2047), which every client can parse. A request may send such a word
back, and it then counts as the text. Text that the client has encoded itself is returned unchanged. Source: S3,
'Working with object metadata'.
"""

import base64
import re
from collections.abc import Mapping

from api.core.access.principal import Principal
from api.core.operations.values import ObjectDescription, WriteResult
from api.protocols.s3.protocol.errors import invalid_argument
from api.runtime.http.conditions import parse_http_or_iso_date_ms
from api.runtime.http.sandbox import sandbox_headers
from cluster.errors import Refused
from cluster.limits import Limits
from metaraft.protocol.model import Version

DEFAULT_CONTENT_TYPE = "binary/octet-stream"
METADATA = "x-amz-meta-"
REDIRECT = "x-amz-website-redirect-location"

CONTENT_HEADERS = ("cache-control", "content-disposition", "content-encoding", "content-language", "expires")
"""The standard HTTP headers that are stored with an object (S3: system-defined metadata)."""

OVERRIDES = {f"response-{name}": name for name in ("content-type", *CONTENT_HEADERS)}
"""Query parameters of a GET that override a header of the response."""

REDIRECT_BYTES_MAX = 2048
"""The maximum length of a website redirect location. S3 allows 2 KB ('Configuring a webpage redirect')."""

NEW_BUCKET_DEFAULTS_HEADER = "x-trilith-new-buckets"
"""A header of the GetBucketOwnershipControls response that is present if new buckets accept ACLs by default. An import
uses it to distinguish the cluster's default from an explicit setting."""

HAS_HISTORY_HEADER = "x-trilith-keeps-past"
"""A header of the HeadBucket response that is present if the bucket has snapshots or a history. An import uses it to
report that these were not copied."""

_KEPT_IF_EMPTY = frozenset({"content-md5", "x-amz-copy-source"})
"""The headers that are kept even if they are empty, so that the handler refuses them. If they were dropped, the request
would store an unverified or an empty body."""

_WRITE_CONDITION_PREFIXES = ("if-match", "x-amz-if-match-", "x-amz-rename-source-if-match")

_CONTROL = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")
_NAME = re.compile(r"[!#$%&'*+.^_`|~0-9a-z-]+")
_SIZE_DIGITS_MAX = 18
_REDIRECTS = ("/", "http://", "https://")


def without_empty_headers(headers: Mapping[str, str], method: str) -> dict[str, str]:
    """Return the headers without the empty ones. SDKs send empty headers for unset options, and S3 ignores them.

    Empty user metadata is kept. An empty If-Match of a write is kept too, because the write must not become
    unconditional.
    """
    kept = (METADATA,) if method in ("GET", "HEAD") else (METADATA, *_WRITE_CONDITION_PREFIXES)
    return {name: value for name, value in headers.items() if value or name in _KEPT_IF_EMPTY or name.startswith(kept)}


def parse_object_metadata(headers: Mapping[str, str], limits: Limits) -> ObjectDescription:
    """Parse the object metadata in the headers of a request, except for the tags.

    Raises Refused (MetadataTooLarge, InvalidArgument, InvalidRedirectLocation) if the metadata is too large or invalid.
    """
    kept = {name: _validate_header_value(name, headers[name]) for name in CONTENT_HEADERS if headers.get(name)}
    if "content-encoding" in kept:
        tokens = [token.strip() for token in kept.pop("content-encoding").split(",")]
        if encoding := ",".join(token for token in tokens if token.lower() != "aws-chunked"):
            kept["content-encoding"] = encoding
    location = parse_redirect_location(headers)
    if location is not None:
        kept[REDIRECT] = location
    content_type = _validate_header_value("content-type", headers.get("content-type") or DEFAULT_CONTENT_TYPE)
    return ObjectDescription(content_type, kept, _parse_user_metadata(headers, limits))


def _parse_user_metadata(headers: Mapping[str, str], limits: Limits) -> dict[str, str]:
    metadata: dict[str, str] = {}
    size = 0
    if METADATA not in " ".join(headers):
        return metadata
    for header, value in headers.items():
        if header.startswith(METADATA):
            name = header[len(METADATA) :]
            if _NAME.fullmatch(name) is None:
                raise Refused("InvalidArgument", f"{header[:80]!r} is not a valid name for user metadata")
            text = _decode_rfc2047(value) if value.startswith("=?") else value
            metadata[name] = _validate_header_value(header, text)
            size += len(name) + len(text.encode())
    most = limits.user_metadata_bytes_max
    if size > most:
        raise Refused(
            "MetadataTooLarge",
            "Your metadata headers exceed the maximum allowed metadata size",
            limit={"user_metadata_bytes_max": most},
            detail={"Size": str(size), "MaxSizeAllowed": str(most)},
        )
    return metadata


def parse_redirect_location(headers: Mapping[str, str]) -> str | None:
    """Return the website redirect location in the headers, or None. Raises Refused (InvalidRedirectLocation,
    InvalidArgument) if it is invalid."""
    location = headers.get(REDIRECT)
    if location is None:
        return None
    if not location.startswith(_REDIRECTS):
        known = ", ".join(repr(prefix) for prefix in _REDIRECTS)
        raise Refused("InvalidRedirectLocation", f"The website redirect location must have a prefix of {known}.")
    if len(location.encode()) > REDIRECT_BYTES_MAX:
        raise Refused(
            "InvalidRedirectLocation", f"The website redirect location must have at most {REDIRECT_BYTES_MAX} bytes."
        )
    return _validate_header_value(REDIRECT, location)


def _validate_header_value(name: str, value: str) -> str:
    """Return `value` after checking that it is safe as a header value. Form fields and query parameters can contain
    line breaks."""
    if _CONTROL.search(value) is not None:
        raise Refused("InvalidArgument", f"the value of {name[:80]!r} has a control character")
    return value


def object_headers(version: Version) -> list[tuple[str, str]]:
    """Return the response headers for the metadata of an object version."""
    headers = [("content-type", version.content_type), *version.headers.items()]
    if version.user_metadata:
        headers += [(METADATA + name, _encode_rfc2047(value)) for name, value in version.user_metadata.items()]
    if version.tags:
        headers.append(("x-amz-tagging-count", str(len(version.tags))))
    return headers


def _encode_rfc2047(value: str) -> str:
    return value if value.isascii() else f"=?UTF-8?B?{base64.b64encode(value.encode()).decode()}?="


def _decode_rfc2047(value: str) -> str:
    """Return the text for which a response has exactly this value, or the value itself if there is no such text."""
    try:
        text = base64.b64decode(value.removeprefix("=?UTF-8?B?").removesuffix("?=")).decode()
    except ValueError:
        return value
    return text if _encode_rfc2047(text) == value and text == text.strip(" \t") and not _CONTROL.search(text) else value


def apply_response_overrides(
    headers: list[tuple[str, str]], query: Mapping[str, str], caller: Principal, *, like_minio: bool = False
) -> list[tuple[str, str]]:
    """Return the response headers with the query's `response-*` overrides applied.

    Raises Refused: InvalidRequest for an anonymous caller (except with `like_minio`), InvalidArgument for an invalid
    value.
    """
    overrides = {
        OVERRIDES[name]: _validate_header_value(name, value)
        for name, value in query.items()
        if name in OVERRIDES and value
    }
    if not overrides:
        return headers
    if caller.kind == "anonymous" and not like_minio:
        raise Refused("InvalidRequest", "Request specific response headers cannot be used for anonymous GET requests.")
    found = [(name, value) for name, value in headers if name not in overrides] + list(overrides.items())
    # Sandbox anonymous responses, because a link with `response-content-type` could otherwise serve any uploaded file
    # as HTML.
    return [*found, *sandbox_headers(found)] if caller.kind == "anonymous" else found


def refuse_version_id(query: Mapping[str, str]) -> None:
    """Check that a request that creates a version has no `versionId`. Raises Refused (InvalidArgument) otherwise."""
    if "versionId" in query:
        raise invalid_argument("versionId", query["versionId"], "This operation does not accept a version-id.")


def version_headers(version_id: str | None, name: str = "x-amz-version-id") -> list[tuple[str, str]]:
    """Return a list with the version id header, or an empty list if `version_id` is None."""
    return [] if version_id is None else [(name, version_id)]


def written_version_id_headers(written: WriteResult) -> list[tuple[str, str]]:
    """Return the version id header for a newly written version. As in S3, it is omitted while versioning is
    suspended."""
    return [] if written.version_id == "null" else version_headers(written.version_id)


def parse_time_ms(name: str, text: str | None) -> int | None:
    """Parse an HTTP date or an ISO 8601 time into Unix milliseconds. None stays None. Raises Refused (InvalidArgument)
    for other text."""
    if text is None:
        return None
    time_ms = parse_http_or_iso_date_ms(text)
    if time_ms is None:
        raise invalid_argument(name, text, f"{name} must be an HTTP date or a time in ISO 8601 format")
    return time_ms


def parse_byte_count(name: str, text: str | None) -> int | None:
    """Parse a non-negative number of bytes. None stays None. Raises Refused (InvalidArgument) for other text."""
    if text is None:
        return None
    if not (text.isascii() and text.isdigit() and len(text) <= _SIZE_DIGITS_MAX):
        raise invalid_argument(name, text, f"{name} must be a number of bytes")
    return int(text)
