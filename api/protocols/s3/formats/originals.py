"""The headers by which imports and replication keep the ids, dates and ETags of versions. Pure."""

import re
from urllib.parse import quote, unquote_plus

from api.protocols.s3.protocol.errors import invalid_argument
from metaraft.protocol.originals import ORIGINALS_LEVEL, Original

ORIGINAL = "x-trilith-original"
"""Has the `Original` of the version that a request creates, in the form of a query."""

QUIET = "x-trilith-quiet"
"""With `true`, the changes of a request send no notifications."""

BATCH = "x-trilith-batch"
"""Marks a PutObject whose body is a batch of copies; see `api.protocols.s3.formats.batches`."""

KEEPS_ORIGINALS = "x-trilith-keeps-originals"
"""Asks in a HeadBucket whether the caller may send both headers. The response has `yes`, `level` or `right`."""

REVISION = "x-trilith-revision"
"""A response has the revision of a version with an original, because a given id does not tell that revision. With this
header, the `versionId` of a HeadObject is a revision in 16 hex digits. Two sites name versions to each other so."""

_LACKS = {
    "yes": "",
    "level": f"the cluster is below feature level {ORIGINALS_LEVEL}; `trilith level --raise` raises it",
    "right": "the key lacks the right `import` (trilith:ImportVersions) on the bucket",
}

_DATE = re.compile(r"[0-9]{1,15}")


def original_header(original: Original) -> dict[str, str]:
    """The header that gives a new version these properties."""
    text = f"id={quote(original.version_id, '')}&date={original.created_ms}&etag={quote(original.etag, '')}"
    return {ORIGINAL: text + "&anew=true" * original.is_sent_anew}


def parse_original(text: str) -> Original:
    """The value of `ORIGINAL`. Raises Refused (InvalidArgument)."""
    pairs = [field.partition("=") for field in text.split("&")]  # a third of the time of `parse_qsl`
    fields = {name: unquote_plus(value) for name, _, value in pairs}
    is_known = len(fields) == len(pairs) and fields.keys() <= {"id", "date", "etag", "anew"}
    if not is_known or not _DATE.fullmatch(fields.get("date", "")):
        raise invalid_argument(ORIGINAL, text, f"{ORIGINAL} has the form id=ID&date=UNIX_MILLISECONDS&etag=ETAG")
    original = Original(fields.get("id", ""), int(fields["date"]), fields.get("etag", ""), fields.get("anew") == "true")
    if (reason := original.invalid()) is not None:
        raise invalid_argument(ORIGINAL, text, f"{ORIGINAL} is invalid: {reason}")
    return original


def lack_in(answer: str | None) -> str:
    """Why a Trilith with this answer to `KEEPS_ORIGINALS` does not keep originals; empty if it does."""
    return _LACKS.get(answer or "", f"the cluster runs a release without feature level {ORIGINALS_LEVEL}")
