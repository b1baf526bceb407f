"""Parses and authorizes the source of a copy, from `x-amz-copy-source` and related headers. Only the authorization does
I/O.

The value is `BUCKET/KEY` with an optional leading slash. It is percent-encoded, and is decoded exactly once.
`?versionId=` after the key selects a version. Source: S3 API reference, 'CopyObject' and 'UploadPartCopy'. Undocumented
details follow S3's behaviour: `+` is a space (s5cmd encodes spaces that way), and the slash may be encoded too
(JavaScript clients apply `encodeURIComponent` to the entire value).
"""

import re
from urllib.parse import unquote_to_bytes

from api.core.access.authorizer import Authorizer
from api.core.operations.buckets import Buckets
from api.core.operations.names import decode_key
from api.core.operations.values import ObjectToCopy
from api.protocols.s3.formats.owners import EXPECTED_SOURCE_OWNER, check_expected_owner
from api.protocols.s3.protocol.errors import invalid_argument
from api.protocols.s3.protocol.request import S3Request
from api.runtime.http.ranges import Span
from api.runtime.http.version_ids import parse_version
from cluster.errors import Refused

HEADER = "x-amz-copy-source"
CONDITIONS = "x-amz-copy-source-"
"""The prefix of the conditional headers that apply to the source of a copy."""

RANGE = "x-amz-copy-source-range"

_VERSION = "?versionId="
_RANGE = re.compile(r"bytes=(\d{1,18})-(\d{1,18})", re.ASCII)


async def authorize_copy_source(request: S3Request, authorizer: Authorizer, buckets: Buckets) -> ObjectToCopy:
    """Parse the source of a copy, check that the caller may read it, and return it.

    Raises Refused: AccessDenied, NoSuchBucket, and the errors of `parse_copy_source`.
    """
    source = parse_copy_source(request.headers[HEADER])
    action = "s3:GetObject" if source.version is None else "s3:GetObjectVersion"
    await authorizer.require(action, source.bucket, source.key, request.call, request.context, source.version)
    await check_expected_owner(buckets, source.bucket, request.headers.get(EXPECTED_SOURCE_OWNER), request.call)
    return source


def parse_copy_source(value: str) -> ObjectToCopy:
    """Parse the value of `x-amz-copy-source`. Raises Refused (InvalidArgument, KeyTooLong, InvalidKey) if it is
    invalid."""
    name, mark, version_id = value.partition(_VERSION)
    bucket, _, key = _percent_decode(name).removeprefix(b"/").partition(b"/")
    if not bucket or not key:
        message = "Copy Source must mention the source bucket and key: sourcebucket/sourcekey"
        raise invalid_argument(HEADER, value, message)
    # boto3 does not encode a + in a version id.
    which = parse_version(_decode_utf8(unquote_to_bytes(version_id))) if mark else None
    return ObjectToCopy(_decode_utf8(bucket), decode_key(key), which)


def _percent_decode(text: str) -> bytes:
    return unquote_to_bytes(text.replace("+", " ").encode())


def _decode_utf8(raw: bytes) -> str:
    try:
        return raw.decode()
    except UnicodeDecodeError:
        message = "Copy Source must be percent-encoded UTF-8"
        raise invalid_argument(HEADER, raw.decode(errors="replace"), message) from None


def parse_copy_range(header: str | None, size: int, *, bytes_max: int) -> Span:
    """Return the byte range to copy from a source of `size` bytes. Without a header, this is the entire source.

    Raises Refused: InvalidArgument unless the range has both a first and a last byte, InvalidRange if it is outside the
    source, InvalidRequest if it is longer than `bytes_max` bytes.
    """
    span = Span(0, size) if header is None else _parse_range(header, size)
    if span.stop - span.start > bytes_max:
        raise source_too_large_error(bytes_max)
    return span


def _parse_range(header: str, size: int) -> Span:
    match = _RANGE.fullmatch(header)
    if match is None:
        raise invalid_argument(
            RANGE,
            header,
            f"The {RANGE} value must be of the form bytes=first-last where first and last are the zero-based offsets of"
            " the first and last bytes to copy",
        )
    first, last = int(match[1]), int(match[2])
    if not first <= last < size:
        beyond = {"starts_after_end": "true"} if size <= first <= last else {}
        raise Refused(
            "InvalidRange",
            f"Range specified is not valid for source object of size: {size}",
            detail={"RangeRequested": header, "ActualObjectSize": str(size), **beyond},
        )
    return Span(first, last + 1)


def source_too_large_error(bytes_max: int) -> Refused:
    """Return the error for a copy source that is larger than `bytes_max` bytes."""
    return Refused(
        "InvalidRequest",
        f"The specified copy source is larger than the maximum allowable size for a copy source: {bytes_max}",
        limit={"put_bytes_max": bytes_max},
    )
