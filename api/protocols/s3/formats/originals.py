"""The Trilith headers that let imports and replication preserve the original ids, dates and ETags of object versions.

Does no I/O. Any client may send them, and `api.protocols.s3.permissions.originals` authorizes them:

    PUT /photos/cat.jpg
    x-trilith-original: id=0b1f7e5c-93f4-4a4e-8d57-1f0e2a6c9b11&date=1600000000123&etag=9e107d9d372bb6826bd81d3542a419d6
    x-trilith-quiet: true

* `ORIGINAL` works in PutObject, CompleteMultipartUpload, and a DeleteObject that adds a delete marker. Its date is in
  Unix milliseconds. `metaraft.state.originals` decides what happens if the key already has that id.
* The ETag is not verified, so a client should send `Content-MD5` too. Checksums are verified as usual.
* Parts may be smaller than 5 MiB, and a retention date may be in the past. For such a date, CreateMultipartUpload needs
  the header too.
* Lifecycle rules count the version's age from the given date. An ordinary version that the write makes noncurrent
  counts as such only from the time of the write.
* `QUIET` works in a PUT, a completion, a delete, and a change of tags, ACL or object lock. The change still reaches the
  change feed, the audit log and replication.
* Other stores ignore the headers, so a client first sends a HeadBucket with `x-trilith-keeps-originals: ?`.
"""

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
