"""Extracts the values of policy condition keys from an S3 request. Does no I/O.

Sources: Service Authorization Reference, 'Condition keys for Amazon S3'; IAM User Guide, 'AWS global condition context
keys'. The authorizer keeps only the keys that apply to the action being authorized.

Only presigned URLs and upload forms have `s3:signatureAge`. `s3:x-amz-copy-source` has the form `BUCKET/KEY`, without
percent-encoding. In DeleteObjects, `s3:if-match` is the ETag of each entry. PutBucketTagging sets neither
`aws:RequestTag` nor `aws:TagKeys`. `s3:ObjectCreationOperation` is false for the start of a multipart upload and for
its parts. `s3:TlsVersion` is set only for a direct TLS connection.
"""

from collections.abc import Mapping
from contextlib import suppress

from api.core.access.locks import lock_condition_keys
from api.core.access.policies.condition_keys import MINIO_ACTION_KEY, SUPPLIED_KEYS
from api.core.access.principal import ConditionValues, common_condition_keys, tag_condition_keys
from api.protocols.s3.formats.copy_source import parse_copy_source
from api.protocols.s3.formats.locks import parse_lock_headers
from api.protocols.s3.formats.originals import ORIGINAL
from api.protocols.s3.formats.tagging import parse_tagging_header
from api.protocols.s3.protocol.request import Signature
from api.protocols.s3.protocol.unsupported_headers import FORCE_DELETE
from api.runtime.http.messages import Request
from cluster.errors import Refused

_COPY_SOURCE = "x-amz-copy-source"
_TAGGING = "x-amz-tagging"
_TAGGING_DIRECTIVE = "x-amz-tagging-directive"

_PARAMETERS = {"prefix": "prefix", "delimiter": "delimiter", "max-keys": "max-keys"}
"""Maps a query parameter to its condition key, without the `s3:` prefix."""

_HEADERS = frozenset(key.removeprefix("s3:") for key in SUPPLIED_KEYS if key.startswith("s3:x-amz-")) - {_COPY_SOURCE}

_COPIES = ("CopyObject", "UploadPartCopy")

_CREATES_OBJECT = {
    **dict.fromkeys(("PutObject", "PostObject", "CopyObject", "CompleteMultipartUpload"), "true"),
    **dict.fromkeys(("CreateMultipartUpload", "UploadPart", "UploadPartCopy"), "false"),
}
"""The value of the condition key `s3:ObjectCreationOperation` for each operation that `s3:PutObject` allows."""


def request_condition_keys(
    request: Request, operation: str, query: Mapping[str, str], signature: Signature | None, now: float
) -> ConditionValues:
    """Return the values of the policy condition keys for a request. `now` is the wall clock in Unix seconds."""
    headers = request.headers
    facts = common_condition_keys(request, now)
    if signature is not None:
        facts["s3:authtype"], facts["s3:signatureversion"] = signature.kind, signature.version
        if signature.kind != "REST-HEADER":  # Version 2 has no signing time, so such a link may have any age
            facts["s3:signatureage"] = str(max(0, int((now - (signature.signed_at or 0)) * 1000)))
    facts |= {f"s3:{key}": query[name] for name, key in _PARAMETERS.items() if name in query}
    facts |= {f"s3:{name}": headers[name] for name in _HEADERS if name in headers}
    if operation in ("DeleteBucketCors", "ListenBucketNotification"):
        facts[MINIO_ACTION_KEY] = f"s3:{operation}"
    elif operation == "DeleteBucket" and headers.get(FORCE_DELETE, "false").lower() != "false":
        facts[MINIO_ACTION_KEY] = "s3:ForceDeleteBucket"
    if operation in _COPIES:
        with suppress(Refused):  # an invalid copy source is refused later, by the handler
            source = parse_copy_source(headers[_COPY_SOURCE])
            facts[f"s3:{_COPY_SOURCE}"] = f"{source.bucket}/{source.key}"
    if operation in _CREATES_OBJECT:
        facts["s3:objectcreationoperation"] = _CREATES_OBJECT[operation]
        with suppress(Refused):  # invalid lock headers are refused later, by the handler
            facts |= lock_condition_keys(parse_lock_headers(headers, 0 if ORIGINAL in headers else now), now)
    return facts | tag_condition_keys(_tags_from_header(operation, headers))


def _tags_from_header(operation: str, headers: Mapping[str, str]) -> Mapping[str, str]:
    """Return the tags in `x-amz-tagging` if the operation writes an object.

    A copy ignores that header unless it replaces the tags of its source. Invalid tags are ignored here, because the
    handler refuses them later.
    """
    if operation not in _CREATES_OBJECT or (operation == "CopyObject" and headers.get(_TAGGING_DIRECTIVE) != "REPLACE"):
        return {}
    try:
        return parse_tagging_header(headers.get(_TAGGING, ""))
    except Refused:
        return {}
