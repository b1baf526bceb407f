"""The requests of S3 that both the import and replication send: multipart uploads, tags and locks."""

import hashlib
import time
from base64 import b64encode
from collections.abc import Iterable, Iterator, Mapping
from email.message import Message
from urllib.parse import quote, urlencode

from api.client.http import Response, status_of
from api.client.s3 import S3Client, path_of
from api.protocols.s3.formats.locks import BYPASS, HOLD, MODE, UNTIL, write_hold, write_retention
from api.protocols.s3.formats.originals import KEEPS_ORIGINALS, lack_in
from api.protocols.s3.protocol import xml
from api.runtime.http.timestamps import parse_iso_ms
from cluster.errors import Corrupt, Refused, Unavailable
from cluster.limits import GIB, MIB, UPLOAD_PARTS_MAX
from metaraft.protocol.locks import Lock, Retention

SINGLE_BYTES_MAX = 5 * GIB
"""S3's size limit for one request. A larger object is stored in parts of `LARGE_PART_BYTES`."""
LARGE_PART_BYTES = 512 * MIB

_RETENTION_MS_MIN = 60_000
"""A retention that ends sooner is not copied, because a store refuses a date that has passed by its clock."""


def why_no_originals(client: S3Client, bucket: str) -> str:
    """Why a Trilith would refuse or ignore `ORIGINAL` and `QUIET` from this client; empty if it accepts them."""
    return lack_in(client.headers("HEAD", path_of(bucket), headers={KEEPS_ORIGINALS: "?"}).get(KEEPS_ORIGINALS))


def begin_upload(client: S3Client, path: str, headers: dict[str, str]) -> str:
    """Create an upload, and return its id."""
    response = client.call("POST", path, query={"uploads": ""}, headers=headers).body()
    return xml.parse(response, "InitiateMultipartUploadResult").value("UploadId") or ""


def stored_parts(client: S3Client, path: str, upload: str) -> Iterator[tuple[int, str, int]]:
    """The number, ETag and size of each part of an upload."""
    after = "0"
    while True:
        page = client.document(path, {"uploadId": upload, "part-number-marker": after})
        for part in page.all("Part"):
            number, size = (int(part.value(name) or 0) for name in ("PartNumber", "Size"))
            yield number, (part.value("ETag") or "").strip('"'), size
        if page.value("IsTruncated") != "true":
            return
        before, after = after, page.value("NextPartNumberMarker") or ""
        if not (after.isdecimal() and len(after) < 10 and int(before) < int(after) <= UPLOAD_PARTS_MAX):
            raise Unavailable("BadAnswer", f"the list of the parts of {path} does not end")


def part_element(number: int, etag: str, checksum: str = "") -> str:
    """A part in the request that completes an upload. `checksum` is an element."""
    return xml.group("Part", xml.element("PartNumber", number), xml.element("ETag", f'"{etag}"'), checksum)


def complete_upload(
    client: S3Client, path: str, upload: str, parts: Iterable[str], headers: Mapping[str, str]
) -> tuple[Response, str]:
    """Complete an upload from `part_element`s. Returns the response and the object's ETag."""
    response = client.send("POST", path, xml.document("CompleteMultipartUpload", parts), {"uploadId": upload}, headers)
    answer = response.body()
    if b"<Error>" in answer:  # after a slow completion the status is 200 even for an error
        raise Unavailable("NotCompleted", f"{path} was not completed: {answer[:500].decode(errors='replace')}")
    return response, (xml.parse(answer, "CompleteMultipartUploadResult").value("ETag") or "").strip('"')


def tagging_header(tags: Mapping[str, str]) -> str:
    """The value of `x-amz-tagging`."""
    return urlencode(tags, quote_via=quote)


def tagging_document(tags: Mapping[str, str]) -> bytes:
    """The body of PutObjectTagging."""
    elements = [xml.group("Tag", xml.element("Key", key), xml.element("Value", value)) for key, value in tags.items()]
    return xml.document("Tagging", [xml.group("TagSet", *elements)])


def md5_header(md5: bytes) -> dict[str, str]:
    """The header with which a store verifies a body."""
    return {"content-md5": b64encode(md5).decode()}


def put_document(
    client: S3Client, path: str, query: dict[str, str], document: bytes, more: Mapping[str, str] = {}
) -> None:
    """Set the tags, the retention or the hold that `query` names, with `more` headers. S3 requires a Content-MD5 for
    each."""
    headers = md5_header(hashlib.md5(document, usedforsecurity=False).digest()) | dict(more)
    client.send("PUT", path, document, query, headers).body()


def lock_in(headers: Message) -> Lock:
    """The lock that a GET or HEAD shows. A lifted hold counts as none. Raises Corrupt (BadAnswer)."""
    hold = headers.get(HOLD, "").upper() == "ON" or None
    mode, until_ms = headers.get(MODE, "").upper(), parse_iso_ms(headers.get(UNTIL, ""))
    if not mode:
        return Lock(None, hold)
    if mode not in ("GOVERNANCE", "COMPLIANCE") or until_ms is None:
        raise Corrupt("BadAnswer", f"the retention {mode[:40]!r} until {headers.get(UNTIL, '')[:40]!r} cannot be read")
    return Lock(Retention("GOVERNANCE" if mode == "GOVERNANCE" else "COMPLIANCE", until_ms), hold)


def lasting_lock(lock: Lock, now_ms: float) -> Lock:
    """The parts of a lock that a new copy gets."""
    lasts = lock.retention is not None and lock.retention.until_ms > now_ms + _RETENTION_MS_MIN
    return Lock(lock.retention if lasts else None, lock.hold or None)


def raise_lock(
    client: S3Client, path: str, which: dict[str, str], present: Lock, wanted: Lock, more: Mapping[str, str] = {}
) -> bool:
    """Raise the `present` lock of the copy that the query `which` names, and return whether it has changed.

    The copy gets the later date and the stricter mode of the retentions that still last. Its hold is lifted only if
    `wanted.hold` is False. A hold is set first and lifted last, so that a refused retention leaves the copy protected.
    """
    now_ms = time.time() * 1000
    old, new = (lasting_lock(lock, now_ms).retention for lock in (present, wanted))
    if old is not None and new is not None:
        new = Retention(old.mode if old.mode == "COMPLIANCE" else new.mode, max(old.until_ms, new.until_ms))
    changes_hold = wanted.hold not in (None, bool(present.hold))
    if changes_hold and wanted.hold:
        put_document(client, path, which | {"legal-hold": ""}, write_hold(hold=True), more)
    if new is not None and new != old:
        # No other change gets a bypass, because a bypass could shorten a retention that the key may not read.
        shown = present.retention
        bypass = shown is not None and shown.until_ms > now_ms and shown.mode == "GOVERNANCE" != new.mode
        try:
            put_document(
                client,
                path,
                which | {"retention": ""},
                write_retention(new),
                {**more, BYPASS: "true"} if bypass else more,
            )
        except Refused as error:
            if not bypass or status_of(error) not in ("400", "403"):
                raise
            need = "a change from GOVERNANCE to COMPLIANCE needs the right s3:BypassGovernanceRetention at the target"
            raise Refused(error.code, f"{need}: {error.message}", detail=error.detail) from error
    if changes_hold and not wanted.hold:
        put_document(client, path, which | {"legal-hold": ""}, write_hold(hold=False), more)
    return changes_hold or new not in (None, old)
