"""Parses the headers and query parameters of the REST API: metadata, copy sources and numbers. Does no I/O."""

import re
from collections.abc import Iterator, Mapping
from urllib.parse import parse_qsl, unquote_to_bytes

from api.core.operations.names import decode_key
from api.core.operations.values import ObjectDescription, ObjectToCopy
from api.runtime.http.version_ids import parse_version
from cluster.errors import Refused
from cluster.limits import UPLOAD_PARTS_MAX, Limits
from metaraft.protocol.model import VersionSelector
from trilith._protocol.content_types import guess_content_type

STORED_HEADERS = ("cache-control", "content-disposition", "content-encoding", "content-language", "expires")
"""Standard headers that are stored with an object and returned (S3: 'System-defined object metadata')."""

METADATA_PREFIX = "x-amz-meta-"
COPY_SOURCE = "x-copy-source"
COPY_SOURCE_VERSION = "x-copy-source-version"
METADATA_DIRECTIVE = "x-metadata-directive"
IDEMPOTENCY_KEY_CHARS_MAX = 255

CONTENT_TYPE, METADATA = "x-content-type", "x-metadata"
"""The alternatives for generated clients, because OpenAPI can declare neither Content-Type nor a pattern of headers."""

HEADER_NAME = re.compile(r"[!#$%&'*+.^_`|~0-9a-z-]+")
CONTROL_CHARACTER = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")


def parse_object_metadata(headers: Mapping[str, str], limits: Limits, key: str = "") -> ObjectDescription:
    """Parse an object's content type, stored headers and user metadata from the request headers. Without a
    content type, the object gets the type of the extension of its `key`.

    Raises Refused (MetadataTooLarge, InvalidHeader) if the user metadata is too large or has an empty name.
    """
    metadata: dict[str, str] = {}
    size = 0
    for name, value in (*headers.items(), *_expand_metadata_header(headers)):
        if name.startswith(METADATA_PREFIX):
            metadata_name = name[len(METADATA_PREFIX) :]
            if not metadata_name:
                raise Refused("InvalidHeader", f"header {name!r} has no name after the prefix")
            if metadata_name in metadata:
                raise Refused("InvalidHeader", f"the metadata name {metadata_name[:80]!r} is given twice")
            metadata[metadata_name] = value
            size += len(metadata_name) + len(value.encode())
    if size > limits.user_metadata_bytes_max:
        raise Refused(
            "MetadataTooLarge",
            f"user metadata has {size} bytes; names and values together must not exceed "
            f"{limits.user_metadata_bytes_max}",
            limit={"user_metadata_bytes_max": limits.user_metadata_bytes_max},
        )
    stored = {name: headers[name] for name in STORED_HEADERS if name in headers}
    content_type = headers.get(CONTENT_TYPE) or headers.get("content-type") or guess_content_type(key)
    return ObjectDescription(content_type, stored, metadata)


def _expand_metadata_header(headers: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    """Yield the `x-amz-meta-*` headers that X-Metadata stands for. Raises Refused (InvalidHeader) if it is invalid."""
    if not (text := headers.get(METADATA)):
        return
    try:
        pairs = parse_qsl(text, keep_blank_values=True, strict_parsing=True, errors="strict")
    except ValueError:
        raise Refused("InvalidHeader", f"{METADATA} {text[:80]!r} is not like a=1&b=2 in UTF-8") from None
    for name, value in pairs:
        if not name.isascii() or not HEADER_NAME.fullmatch(name.lower()) or CONTROL_CHARACTER.search(value):
            raise Refused("InvalidHeader", f"{METADATA}: {name[:80]!r} or its value cannot be part of an HTTP header")
        yield METADATA_PREFIX + name.lower(), value.strip()


def check_body_size(length: int | None, limits: Limits) -> int | None:
    """Return the Content-Length after checking it against the limit for one PUT. Raises Refused (EntityTooLarge) if it
    is larger."""
    if length is not None and length > limits.put_bytes_max:
        raise Refused(
            "EntityTooLarge",
            f"the body has {length} bytes; one request may upload at most {limits.put_bytes_max}",
            limit={"put_bytes_max": limits.put_bytes_max},
        )
    return length


def parse_copy_source_header(value: str) -> tuple[str, str]:
    """Parse X-Copy-Source into a bucket and a key. Raises Refused (InvalidArgument, KeyTooLong, InvalidKey) if it is
    invalid."""
    raw_bucket, _, raw_key = value.removeprefix("/").partition("/")
    if not raw_bucket or not raw_key:
        raise Refused("InvalidArgument", f"x-copy-source {value[:200]!r} is not BUCKET/KEY (percent-encoded)")
    try:
        bucket = unquote_to_bytes(raw_bucket.encode()).decode()
    except UnicodeDecodeError:
        raise Refused("InvalidArgument", f"x-copy-source {value[:200]!r} is not UTF-8") from None
    return bucket, decode_key(unquote_to_bytes(raw_key.encode()))


def parse_copy_source(headers: Mapping[str, str]) -> ObjectToCopy:
    """Return the source object that X-Copy-Source and X-Copy-Source-Version specify. Raises the errors of
    `parse_copy_source_header` and `parse_version`."""
    version = headers.get(COPY_SOURCE_VERSION)
    return ObjectToCopy(
        *parse_copy_source_header(headers[COPY_SOURCE]), None if version is None else parse_version(version)
    )


def copy_replaces_metadata(headers: Mapping[str, str]) -> bool:
    """Return whether a copy gets its metadata from the request instead of the source. Raises Refused (InvalidArgument)
    for an unknown directive."""
    directive = headers.get(METADATA_DIRECTIVE, "COPY").upper()
    if directive not in ("COPY", "REPLACE"):
        raise Refused("InvalidArgument", f"x-metadata-directive is {directive[:40]!r}; it must be COPY or REPLACE")
    return directive == "REPLACE"


def idempotency_key(headers: Mapping[str, str]) -> str | None:
    """Return the Idempotency-Key header, or None. Raises Refused (InvalidArgument) if it is empty or too long."""
    value = headers.get("idempotency-key")
    if value is not None and not 1 <= len(value) <= IDEMPOTENCY_KEY_CHARS_MAX:
        raise Refused(
            "InvalidArgument",
            f"idempotency-key has {len(value)} characters; 1 to {IDEMPOTENCY_KEY_CHARS_MAX} are allowed",
            limit={"idempotency_key_chars_max": IDEMPOTENCY_KEY_CHARS_MAX},
        )
    return value


def parse_page_limit(query: Mapping[str, str], maximum: int) -> int:
    """Return the page size in the `limit` parameter, by default `maximum`. Raises Refused (InvalidArgument) unless it
    is between 1 and `maximum`."""
    text = query.get("limit")
    if text is None:
        return maximum
    if not (text.isascii() and text.isdigit() and len(text) <= 9 and 1 <= int(text) <= maximum):
        raise Refused(
            "InvalidArgument", f"limit is {text[:40]!r}; 1 to {maximum} are allowed", limit={"list_limit_max": maximum}
        )
    return int(text)


def requested_version(query: Mapping[str, str]) -> VersionSelector | None:
    """Return the version that the `version` parameter selects, or None for the current version. Raises Refused
    (InvalidArgument) for an invalid id."""
    return None if "version" not in query else parse_version(query["version"])


def parse_part_number(text: str) -> int:
    """Parse the part number in a path. Raises Refused (BadPartNumber) if it is not a number."""
    if not (text.isascii() and text.isdigit() and len(text) <= 9):
        raise Refused(
            "BadPartNumber",
            f"part {text[:40]!r} is not a number; 1 to {UPLOAD_PARTS_MAX} are allowed",
            limit={"upload_parts_max": UPLOAD_PARTS_MAX},
        )
    return int(text)


def reject_unknown_parameters(query: Mapping[str, str], *names: str) -> None:
    """Check that the query has only the parameters `names`, so that a misspelt parameter is not ignored. Raises Refused
    (InvalidArgument) otherwise."""
    for name in query:
        if name not in names:
            allowed = ", ".join(names) or "none"
            raise Refused("InvalidArgument", f"query parameter {name[:80]!r} is not known here; allowed: {allowed}")


def parse_boolean_parameter(query: Mapping[str, str], name: str) -> bool:
    """Parse a boolean query parameter. It is false if absent, and true if it has no value. Raises Refused
    (InvalidArgument) for other values than true and false."""
    text = query.get(name, "false")
    if text not in ("", "true", "false"):
        raise Refused("InvalidArgument", f"query parameter {name!r} is {text[:40]!r}; it must be true or false")
    return text != "false"
