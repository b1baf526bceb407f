"""The S3 requests that both the import and replication send: multipart uploads, tags and object locks."""

import hashlib
import time
from base64 import b64encode
from collections.abc import Iterable, Iterator, Mapping
from email.message import Message
from urllib.parse import quote, urlencode

from api.client.s3 import S3Client, s3_path
from api.protocols.s3.formats.locks import BYPASS, HOLD, MODE, UNTIL, write_legal_hold, write_retention
from api.protocols.s3.formats.originals import KEEPS_ORIGINALS, why_version_ids_cannot_be_kept
from api.protocols.s3.protocol import xml
from api.runtime.http.timestamps import parse_iso_ms
from cluster.errors import Corrupt, Refused, Unavailable
from cluster.limits import GIB, MIB, UPLOAD_PARTS_MAX
from metaraft.protocol.locks import Lock, Retention
from trilith._client.http import Response, http_status_of

SINGLE_BYTES_MAX = 5 * GIB
"""S3's size limit for one request. A larger object is stored in parts of `LARGE_PART_BYTES`."""
LARGE_PART_BYTES = 512 * MIB

_RETENTION_MS_MIN = 60_000
"""The shortest remaining retention that is copied. A store refuses a date that has passed by its own clock."""


def why_original_headers_unsupported(client: S3Client, bucket: str) -> str:
    """Return the reason why a Trilith target would refuse or ignore the `ORIGINAL` headers (which keep the source
    version's attributes) and the `QUIET` header from this client.

    Returns the empty string if it accepts them.
    """
    return why_version_ids_cannot_be_kept(
        client.call_for_headers("HEAD", s3_path(bucket), headers={KEEPS_ORIGINALS: "?"}).get(KEEPS_ORIGINALS)
    )


def begin_upload(client: S3Client, path: str, headers: dict[str, str]) -> str:
    """Create a multipart upload, and return its id."""
    response = client.call("POST", path, query={"uploads": ""}, headers=headers).body()
    return xml.parse(response, "InitiateMultipartUploadResult").value("UploadId") or ""


def list_stored_parts(client: S3Client, path: str, upload: str) -> Iterator[tuple[int, str, int]]:
    """Yield the number, ETag and size of each stored part of a multipart upload."""
    after = "0"
    while True:
        page = client.get_xml(path, {"uploadId": upload, "part-number-marker": after})
        for part in page.all("Part"):
            number, size = (int(part.value(name) or 0) for name in ("PartNumber", "Size"))
            yield number, (part.value("ETag") or "").strip('"'), size
        if page.value("IsTruncated") != "true":
            return
        before, after = after, page.value("NextPartNumberMarker") or ""
        if not (after.isdecimal() and len(after) < 10 and int(before) < int(after) <= UPLOAD_PARTS_MAX):
            raise Unavailable(
                "BadAnswer",
                f"the listing of the parts of {path} does not end: its pagination marker is invalid or does not "
                "advance",
            )


def part_element(number: int, etag: str, checksum: str = "") -> str:
    """Return the XML `Part` element for CompleteMultipartUpload. `checksum` is an optional XML element to include."""
    return xml.group("Part", xml.element("PartNumber", number), xml.element("ETag", f'"{etag}"'), checksum)


def complete_upload(
    client: S3Client, path: str, upload: str, parts: Iterable[str], headers: Mapping[str, str]
) -> tuple[Response, str]:
    """Complete an upload from `part_element`s. Returns the response and the object's ETag."""
    response = client.send_bytes(
        "POST", path, xml.document("CompleteMultipartUpload", parts), {"uploadId": upload}, headers
    )
    answer = response.body()
    if b"<Error>" in answer:  # a slow completion reports its error with status 200
        raise Unavailable(
            "NotCompleted", f"the multipart upload of {path} was not completed: {answer[:500].decode(errors='replace')}"
        )
    return response, (xml.parse(answer, "CompleteMultipartUploadResult").value("ETag") or "").strip('"')


def tagging_header(tags: Mapping[str, str]) -> str:
    """Return the value of the `x-amz-tagging` header for these tags."""
    return urlencode(tags, quote_via=quote)


def tagging_document(tags: Mapping[str, str]) -> bytes:
    """Return the XML body of PutObjectTagging for these tags."""
    elements = [xml.group("Tag", xml.element("Key", key), xml.element("Value", value)) for key, value in tags.items()]
    return xml.document("Tagging", [xml.group("TagSet", *elements)])


def md5_header(md5: bytes) -> dict[str, str]:
    """Return the Content-MD5 header, with which a store verifies a request body."""
    return {"content-md5": b64encode(md5).decode()}


def put_object_subresource(
    client: S3Client, path: str, query: dict[str, str], document: bytes, extra_headers: Mapping[str, str] = {}
) -> None:
    """PUT the XML document of an object's tags, retention or legal hold, whichever `query` selects.

    `extra_headers` has additional headers. A Content-MD5 is added, because S3 requires it for each of these requests.
    """
    headers = md5_header(hashlib.md5(document, usedforsecurity=False).digest()) | dict(extra_headers)
    client.send_bytes("PUT", path, document, query, headers).body()


def lock_from_headers(headers: Message) -> Lock:
    """Parse the object lock in the headers of a GET or HEAD response. A legal hold that is OFF counts as none.

    Raises Corrupt (BadAnswer) if the retention headers are invalid.
    """
    hold = headers.get(HOLD, "").upper() == "ON" or None
    mode, until_ms = headers.get(MODE, "").upper(), parse_iso_ms(headers.get(UNTIL, ""))
    if not mode:
        return Lock(None, hold)
    if mode not in ("GOVERNANCE", "COMPLIANCE") or until_ms is None:
        raise Corrupt("BadAnswer", f"the retention {mode[:40]!r} until {headers.get(UNTIL, '')[:40]!r} cannot be read")
    return Lock(Retention("GOVERNANCE" if mode == "GOVERNANCE" else "COMPLIANCE", until_ms), hold)


def unexpired_object_lock(lock: Lock, now_ms: float) -> Lock:
    """Return the parts of an object lock that still apply to a new copy: an unexpired retention, and an active hold."""
    lasts = lock.retention is not None and lock.retention.until_ms > now_ms + _RETENTION_MS_MIN
    return Lock(lock.retention if lasts else None, lock.hold or None)


def strengthen_object_lock(
    client: S3Client,
    path: str,
    version_query: dict[str, str],
    current: Lock,
    wanted: Lock,
    extra_headers: Mapping[str, str] = {},
) -> bool:
    """Strengthen the object lock of the copy that the query `version_query` selects, and return whether the lock
    changed.

    `current` is the copy's current lock. The copy gets the later date and the stricter mode of the unexpired
    retentions. Its legal hold is lifted only if `wanted.hold` is False. A hold is set first and lifted last, so that a
    refused retention leaves the copy protected.
    """
    now_ms = time.time() * 1000
    old, new = (unexpired_object_lock(lock, now_ms).retention for lock in (current, wanted))
    if old is not None and new is not None:
        new = Retention(old.mode if old.mode == "COMPLIANCE" else new.mode, max(old.until_ms, new.until_ms))
    changes_hold = wanted.hold not in (None, bool(current.hold))
    if changes_hold and wanted.hold:
        put_object_subresource(
            client, path, version_query | {"legal-hold": ""}, write_legal_hold(hold=True), extra_headers
        )
    if new is not None and new != old:
        # Send the header that bypasses GOVERNANCE retention only for a change from GOVERNANCE to COMPLIANCE. For other
        # changes, the request could then shorten an existing retention that this access key is not allowed to read.
        current_retention = current.retention
        bypass = (
            current_retention is not None
            and current_retention.until_ms > now_ms
            and current_retention.mode == "GOVERNANCE" != new.mode
        )
        try:
            put_object_subresource(
                client,
                path,
                version_query | {"retention": ""},
                write_retention(new),
                {**extra_headers, BYPASS: "true"} if bypass else extra_headers,
            )
        except Refused as error:
            if not bypass or http_status_of(error) not in ("400", "403"):
                raise
            need = (
                "a change from GOVERNANCE to COMPLIANCE needs the permission s3:BypassGovernanceRetention at the target"
            )
            raise Refused(error.code, f"{need}: {error.message}", detail=error.detail) from error
    if changes_hold and not wanted.hold:
        put_object_subresource(
            client, path, version_query | {"legal-hold": ""}, write_legal_hold(hold=False), extra_headers
        )
    return changes_hold or new not in (None, old)
