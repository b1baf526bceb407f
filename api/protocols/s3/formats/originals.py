"""The Trilith headers that let imports and replication preserve the original ids, dates and ETags of object versions.
Does no I/O."""

import re
from urllib.parse import quote, unquote_plus

from api.protocols.s3.protocol.errors import invalid_argument
from metaraft.protocol.originals import OriginalAttributes

ORIGINAL = "x-trilith-original"
"""The request header with the original version id, date and ETag (`OriginalAttributes`) for the new version, encoded
like a query string."""

QUIET = "x-trilith-quiet"
"""The request header that suppresses event notifications for the request's changes if it is `true`."""

BATCH = "x-trilith-batch"
"""The request header that marks a PutObject whose body is a batch of objects; see
`api.protocols.s3.formats.batches`."""

KEEPS_ORIGINALS = "x-trilith-keeps-originals"
"""The HeadBucket header that queries whether the caller may send `ORIGINAL` and `QUIET`.

The response has the same header with `yes`, or with `right` if a permission is missing.
"""

REVISION = "x-trilith-revision"
"""The header by which two sites refer to a version by its revision, because a preserved version id does not encode the
revision.

A response has this header with the revision of a version whose original properties were preserved. In a HeadObject
request, the header means that `versionId` is a revision in 16 hex digits.
"""

_UNSUPPORTED_REASONS = {
    "yes": "",
    "right": "the access key lacks the `import` permission (trilith:ImportVersions) on the bucket",
}

_DATE = re.compile(r"[0-9]{1,15}")


def original_attributes_header(original: OriginalAttributes) -> dict[str, str]:
    """Return the header `x-trilith-original`, which makes an imported version keep its original id, date and ETag."""
    text = f"id={quote(original.version_id, '')}&date={original.created_ms}&etag={quote(original.etag, '')}"
    return {ORIGINAL: text + "&anew=true" * original.is_sent_again}


def parse_original_attributes(text: str) -> OriginalAttributes:
    """Parse the value of the `ORIGINAL` header. Raises Refused (InvalidArgument) if it is invalid."""
    pairs = [field.partition("=") for field in text.split("&")]  # three times as fast as `parse_qsl`
    fields = {name: unquote_plus(value) for name, _, value in pairs}
    is_known = len(fields) == len(pairs) and fields.keys() <= {"id", "date", "etag", "anew"}
    if not is_known or not _DATE.fullmatch(fields.get("date", "")):
        raise invalid_argument(ORIGINAL, text, f"{ORIGINAL} must have the form id=ID&date=UNIX_MILLISECONDS&etag=ETAG")
    original = OriginalAttributes(
        fields.get("id", ""), int(fields["date"]), fields.get("etag", ""), fields.get("anew") == "true"
    )
    if (reason := original.invalid()) is not None:
        raise invalid_argument(ORIGINAL, text, f"{ORIGINAL} is invalid: {reason}")
    return original


def why_version_ids_cannot_be_kept(answer: str | None) -> str:
    """Return why a cluster cannot preserve version ids, dates and ETags, given its `KEEPS_ORIGINALS` response header.
    Return '' if it can."""
    return _UNSUPPORTED_REASONS.get(answer or "", "the store does not offer to keep them")
