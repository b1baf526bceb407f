"""Refuses the headers that a view would ignore, although the client relies on their effect. Does no I/O.

A view lists the headers that it honours in `@described(headers=...)`. Any other header that could change the result,
such as a condition, a checksum or an ACL, is refused.
"""

import re
from collections.abc import Mapping
from functools import cache, lru_cache

from api.protocols.rest.headers import CONTENT_TYPE, METADATA, METADATA_PREFIX, STORED_HEADERS
from api.runtime.openapi.parameters import DIGEST_HEADERS
from cluster.errors import Refused

_SIGNIFICANT = (
    *("if-match", "if-unmodified-since", "x-copy-*", "x-metadata-directive", "x-http-method*", "x-method-override"),
    *("x-amz-acl", "x-amz-grant-*", "x-amz-object-ownership", "x-amz-*expected-bucket-owner", "x-amz-mfa"),
    *("x-amz-*object-lock-*", "x-amz-bypass-*", "x-amz-if-*", "x-amz-copy-*", "x-amz-rename-*", "x-amz-*-directive"),
    *("x-amz-tagging", "x-amz-website-*", "x-amz-write-offset-bytes", "x-amz-bucket-namespace", "x-amz-client-token"),
    *(
        "x-amz-transition-*",
        "x-amz-skip-*",
        "x-amz-confirm-*",
        "x-minio-extract",
        "x-trilith-replica",
        "x-trilith-original",
    ),
)
"""The patterns for the headers of HTTP, S3 and MinIO that could change the result of any request. Encryption and the
storage class are not listed: every view for content honours them, and the `trilith` command sends them everywhere."""

_VERSION = ("x-version-id", "x-amz-version-id")

_OF_WRITE = (
    *("if-*", "range", "content-range", "content-encoding", "x-amz-meta-*", "x-amz-trailer", "x-amz-mp-object-size"),
    *(*DIGEST_HEADERS, "x-minio-force-create", CONTENT_TYPE, METADATA),
)

_SIGNIFICANT_BY_METHOD = {"GET": _VERSION, "HEAD": _VERSION, "DELETE": (*_OF_WRITE, *_VERSION, "x-minio-force-delete")}
"""The additional patterns for each method; the default is `_OF_WRITE`. In a read, `Range` and the conditions of a cache
only save transfer, so a server may ignore them (RFC 9110 13.1, 14.2)."""

_VALUES_OF_LIBRARIES = frozenset(
    {"", "application/json", "application/octet-stream", "application/x-www-form-urlencoded", "text/plain"}
    | {"identity", "no-cache", "no-store", "max-age=0"}
)
"""The values of Content-Type, Content-Encoding and Cache-Control that HTTP libraries and browsers add to requests."""

_ALTERNATIVES = {
    "x-amz-*object-lock-*": "in the REST API, use the routes /lock, /retention and /hold",
    "x-amz-bypass-governance-retention": "in the REST API, use the query parameter bypass",
    "x-amz-copy-source*": "in the REST API, the headers of a copy begin with X-Copy-Source",
    "x-amz-version-id": "in the REST API, use the query parameter version",
    "x-amz-metadata-directive": "in the REST API, use X-Metadata-Directive",
    "x-amz-acl": "in the REST API, use the routes /access and /public",
    "x-amz-tagging": "in the REST API, set tags with a transaction",
}
"""Maps a pattern for headers of the S3 API to the way in which the REST API does the same."""


def refuse_unsupported_headers(method: str, headers: Mapping[str, str], honoured: tuple[str, ...]) -> None:
    """Check that a request has no significant header except those that match the patterns in `honoured`. Raises Refused
    (InvalidHeader, InvalidArgument) otherwise."""
    if "aws-chunked" in headers.get("content-encoding", ""):
        raise Refused("InvalidHeader", "header 'content-encoding' is aws-chunked, which works only in the S3 API")
    for name in _unsupported_headers(method, honoured, *headers):
        if (name, headers[name].lower()) == ("content-encoding", "identity"):
            continue
        if name == "content-range":  # RFC 9110 14.5
            raise Refused(
                "InvalidArgument", f"content-range is not allowed with {method}: nothing is written partially"
            )
        hints = [hint for pattern, hint in _ALTERNATIVES.items() if _matches(name, (pattern,))]
        problem = f"works only in the S3 API; {hints[0]}" if hints else "is not supported in this request"
        problem += "; use the query parameter version" if name == "x-version-id" else ""
        raise Refused(
            "InvalidArgument" if name == "x-copy-source" else "InvalidHeader", f"header {name[:80]!r} {problem}"
        )


def refuse_headers(headers: Mapping[str, str], patterns: tuple[str, ...], reason: str) -> None:
    """Check that no header matches one of the patterns. Otherwise raises Refused (InvalidHeader), whose message
    continues with `reason`."""
    for name in headers:
        if _matches(name, patterns):
            raise Refused("InvalidHeader", f"header {name[:80]!r} {reason}")


def refuse_headers_that_contradict_copy(headers: Mapping[str, str]) -> None:
    """Check that a copy has no digest of a body, and that an upload has no option of a copy."""
    if "x-copy-source" in headers:
        refuse_headers(headers, DIGEST_HEADERS, "verifies a request body, but a copy has none")
    else:
        refuse_headers(headers, ("x-copy-*", "x-amz-copy-*"), "needs the header X-Copy-Source")


def refuse_metadata_of_copy(headers: Mapping[str, str]) -> None:
    """Check that a copy without X-Metadata-Directive specifies no metadata, because it keeps that of its source."""
    given = {name: value for name, value in headers.items() if value.partition(";")[0] not in _VALUES_OF_LIBRARIES}
    reason = "applies to a copy only with X-Metadata-Directive: REPLACE"
    refuse_headers(headers, (f"{METADATA_PREFIX}*", CONTENT_TYPE, METADATA), reason)
    refuse_headers(given, ("content-type", *STORED_HEADERS), reason)


@lru_cache(maxsize=32)  # cached because a client sends the same header names with every request
def _unsupported_headers(method: str, honoured: tuple[str, ...], *names: str) -> list[str]:
    significant = _SIGNIFICANT + _SIGNIFICANT_BY_METHOD.get(method, _OF_WRITE)
    return [name for name in names if _matches(name, significant) and not _matches(name, honoured)]


def _matches(name: str, patterns: tuple[str, ...]) -> bool:
    return _compile(patterns).fullmatch(name) is not None


@cache
def _compile(patterns: tuple[str, ...]) -> re.Pattern[str]:
    return re.compile("|".join(patterns).lower().replace("*", ".*"))
