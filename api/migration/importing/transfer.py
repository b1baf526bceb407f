"""Copies one version of an object, keeping the part boundaries that it has at the source.

An object that was uploaded in one request is sent with the source's ETag as Content-MD5, so this cluster stores exactly
these bytes or nothing. The ETag of a multipart object is the MD5 of the parts' MD5s, and is compared before the upload
is completed. A checksum that a client has stored is verified and kept in the same way.

A cluster that does not accept an `OriginalAttributes` (the source's id, date and ETag) rejects parts under 5 MiB. Such
parts are merged, and a second read compares the copy with the source's ETag. Such an object gets a new ETag there, and
so does an object with SSE-KMS.

The ETag cannot be computed for encrypted objects, or for objects whose parts cannot be read individually. Such an
object is read a second time, and both reads must return the same bytes. That detects corruption in transit, but not
corruption on the source's disks.

The ETag of a copy that is encrypted with SSE-KMS is not an MD5. So each of its parts is read twice, and sent with
Content-MD5.
"""

import contextlib
import hashlib
import re
from collections.abc import Callable, Container, Iterator, Mapping
from dataclasses import KW_ONLY, dataclass, field
from email.message import Message
from functools import partial

from api.client.s3 import S3Client, s3_path
from api.client.s3_writes import (
    LARGE_PART_BYTES,
    SINGLE_BYTES_MAX,
    begin_upload,
    complete_upload,
    list_stored_parts,
    lock_from_headers,
    md5_header,
    part_element,
    put_object_subresource,
)
from api.migration.importing.alignment import (
    copy_record_id,
    lost_features_record_id,
    source_record_id,
    version_id_from_record_id,
)
from api.migration.importing.checksums import CHECKSUM_MODE_HEADER, SourceChecksum, has_checksum, parse_source_checksum
from api.migration.importing.direct import VERIFIED_HEADER
from api.migration.importing.listing import NULL, Version, head_version
from api.migration.importing.metadata import ENCRYPTION, build_copy_headers
from api.migration.importing.record import ImportRecord
from api.protocols.s3.formats.locks import HOLD, MODE, lock_headers
from api.protocols.s3.formats.originals import QUIET, original_attributes_header
from api.runtime.http.storage_classes import STORAGE_CLASS
from cluster.errors import Corrupt, Refused, suppress_refused
from cluster.limits import MIB
from metaraft.protocol.locks import Lock, Retention
from metaraft.protocol.originals import OriginalAttributes
from trilith._client.http import Response
from trilith._client.parts import PART_BYTES_MIN, etag_of_parts

_MD5 = re.compile(r"[0-9a-f]{32}")
_MULTIPART_ETAG = re.compile(r"[0-9a-f]{32}-([0-9]{1,5})")
_COMMON_PART_SIZES = (
    5 * MIB,
    8 * MIB,
    10 * MIB,
    15 * MIB,
    16 * MIB,
    32 * MIB,
    50 * MIB,
    64 * MIB,
    100 * MIB,
    128 * MIB,
)
"""Part sizes that clients commonly use. They are tried when the source does not report an object's parts."""

_NO_SUCH_PART = frozenset({"InvalidArgument", "InvalidPart", "InvalidPartNumber", "InvalidRange", "NotImplemented"})
"""The error codes of a GET by part number if the part is empty, if the part numbers have gaps, or if the store cannot
serve individual parts."""

_EXPIRED_RETENTION = Retention("GOVERNANCE", 1000)
"""An already expired retention. Writing a copy with it prevents the bucket's default retention from applying, and it
can be removed afterwards. The access key for this cluster needs `s3:PutObjectRetention` for that."""


@dataclass(frozen=True, slots=True)
class WorkerClients:
    """The S3 clients of one worker thread. `extra` is a second client for the source, which is used while `source` is
    reading a body."""

    source: S3Client
    extra: S3Client
    target: S3Client


@dataclass(slots=True)
class CopyResult:
    """The result of copying one version.

    `record_id` identifies the copy in the import record. `lost` lists the object's features that could not be copied.
    `read_twice` means that the copy was verified only by reading the source again.
    """

    record_id: str
    lost: list[str] = field(default_factory=list)
    read_twice: bool = False


@dataclass(frozen=True, slots=True)
class _Part:
    """A part of an object, expressed as the query (`partNumber`) or the header (`Range`) that selects it in a GET."""

    query: dict[str, str]
    headers: dict[str, str]


_ENTIRE_OBJECT = _Part({}, {})


class _PartTooSmall(Exception):
    """Raised if a part other than the last is smaller than this cluster's minimum part size."""


class _WrongChecksum(Exception):
    """Raised if the content may not match the source's checksum, so that the copy is retried without the checksum and
    verified by its ETag."""


@dataclass
class Transfer:
    """Copies one version from the source to this cluster.

    * `versioned` means that the source's bucket has or had versioning.
    * `condition` contains the conditional headers for the write that makes the copy visible.
    * `on_bytes` is called with the size of each transferred piece.
    * `original` contains the id, date and ETag for the copy.
    * `opaque_etags` means that the source's ETags may not be MD5s, even if they look like MD5s.
    * With `has_acls`, the object's ACL is read, so that the report can mention it.
    * With `has_lock`, the copy gets the object's retention and legal hold.
    * `retains_by_default` means that the bucket in this cluster has a default retention.
    """

    stores: WorkerClients
    record: ImportRecord
    bucket: str
    version: Version
    _: KW_ONLY
    versioned: bool
    condition: Mapping[str, str]
    on_bytes: Callable[[int], None]
    original: OriginalAttributes | None = None
    opaque_etags: bool = False
    has_acls: bool = False
    has_lock: bool = False
    retains_by_default: bool = False

    def __post_init__(self) -> None:
        self._path = s3_path(self.bucket, self.version.key)
        self._version_query = {"versionId": self.version.version_id} if self.versioned else {}
        self._drops_storage_class = self._drops_checksum = False
        self._commit_headers = {
            **self.condition,
            **(original_attributes_header(self.original) if self.original else {}),
        }
        self._checksum: SourceChecksum | None = None
        self._has_checksum = self._has_expired_retention = False

    def run(self) -> CopyResult:
        """Copy the version.

        Raises Corrupt (ChecksumMismatch) if verification fails, and the errors of both stores. `PreconditionFailed` or
        `NoSuchKey` means that the version has changed since it was listed.
        """
        try:
            while True:
                try:
                    return self._remove_expired_retention(self._attempt_copy())
                except _WrongChecksum:
                    self._drops_checksum = True
                except Refused as error:
                    if error.code == "InvalidStorageClass" and not self._drops_storage_class:
                        self._drops_storage_class = True
                    elif error.code == "BadDigest":
                        raise self._mismatch_error("its content does not match its MD5 or its checksum") from error
                    else:
                        raise
                self.stores.source.close()
        except BaseException:
            self.stores.source.close()  # the connection may have an unread response
            raise

    def _remove_expired_retention(self, copied: CopyResult) -> CopyResult:
        """Remove the expired placeholder retention from the copy, and return `copied`. After a crash or a refusal the
        copy keeps that retention, which has no effect."""
        if self._has_expired_retention:
            query = {"retention": "", "versionId": version_id_from_record_id(copied.record_id)}
            with suppress_refused("AccessDenied", "ObjectLocked", "NoSuchVersion"):
                put_object_subresource(self.stores.target, self._path, query, b"<Retention/>", {QUIET: "true"})
        return copied

    def _attempt_copy(self) -> CopyResult:
        if self.version.marker:
            response = self.stores.target.call("DELETE", self._path, headers=self._commit_headers)
            response.body()
            return CopyResult(_record_id_from_response(response, ""))
        if _MULTIPART_ETAG.fullmatch(self.version.etag) or self.version.size > SINGLE_BYTES_MAX:
            return self._copy_multipart()
        return self._copy_single_part()

    def _get_version_from_source(self, part: _Part | None = None) -> Response:
        query, headers = ({}, CHECKSUM_MODE_HEADER) if part is None else (part.query, part.headers)
        etag = self.version.etag
        # Send If-Match only where it is reliable. SeaweedFS compares it with the current version, even if the request
        # specifies another version. For an encrypted folder, MinIO compares it with the encrypted ETag.
        condition = (
            {"If-Match": f'"{etag}"'} if etag and not self._version_query and not self._path.endswith("/") else {}
        )
        response = self.stores.source.call(
            "GET", self._path, query=self._version_query | query, headers=condition | headers
        )
        shown = _etag(response)
        is_of_part = "x-amz-mp-parts-count" in response.headers and not _MULTIPART_ETAG.fullmatch(shown)
        is_other_size = part is None and _content_length(response) not in (-1, self.version.size)
        if is_other_size or (shown not in ("", etag) and not is_of_part):
            raise Refused(
                "PreconditionFailed",
                f"GET {self._path} returned a different ETag or size than the listing; the object may have changed",
            )
        return response

    # ---- single-part objects

    def _copy_single_part(self) -> CopyResult:
        first, etag = self._get_version_from_source(), self.version.etag
        self._read_checksum(first.headers, in_parts=False)
        is_md5 = bool(_MD5.fullmatch(etag)) and "kms" not in first.headers.get(ENCRYPTION, "") and not self.opaque_etags
        is_verified = is_md5 or self._checksum is not None or first.headers.get(VERIFIED_HEADER) == "true"
        expected = etag
        if not is_md5:
            expected = md5_of_body(first)
            first = self._get_version_from_source()
        headers, lost = self._build_copy_headers(first)
        headers |= self._commit_headers | (self._checksum.header if self._checksum else {})
        try:
            response = self._put_body({}, headers, first, self._get_version_from_source, expected)
        except Refused as error:
            if error.code != "BadDigest":
                raise
            if self._checksum and (is_md5 or VERIFIED_HEADER in first.headers):
                raise _WrongChecksum from error
            if is_md5 and VERIFIED_HEADER in first.headers:
                self.opaque_etags, self._drops_checksum = True, False
                return self._copy_single_part()
            raise
        lost += describe_copy_differences(self.version, headers, response.headers, _etag(response))
        return CopyResult(
            _record_id_from_response(response, _etag(response)), lost, read_twice=not is_verified and expected != etag
        )

    def _read_checksum(self, headers: Message, *, in_parts: bool) -> None:
        self._has_checksum = has_checksum(headers)
        is_kept = self._has_checksum and not self._drops_checksum
        self._checksum = parse_source_checksum(headers, in_parts=in_parts) if is_kept else None

    def _put_body(
        self,
        query: dict[str, str],
        headers: dict[str, str],
        first: Response,
        again: Callable[[], Response],
        expected: str | None,
    ) -> Response:
        """Upload the body of the response `first` with a PUT. A retry calls `again` to get a fresh response.

        Raises Refused (BadDigest) if the body does not have the `expected` MD5.
        """
        readings: list[_BodyReader] = []

        def body() -> _BodyReader:
            if readings:
                self.stores.source.close()  # the previous response may be unread
            readings.append(_BodyReader((again() if readings and size else first).iter_pieces(), self.on_bytes))
            return readings[-1]

        if expected is not None:
            headers = headers | md5_header(bytes.fromhex(expected))
        size = _content_length(first)
        if size < 0:
            raise self._mismatch_error("the source's response has no Content-Length")
        if not size:
            first.body()  # http.client must read the empty body before the next request
        response = self.stores.target.call("PUT", self._path, query=query, headers=headers, body=body, size=size)
        response.body()
        return response

    def _build_copy_headers(self, response: Response) -> tuple[dict[str, str], list[str]]:
        headers, lost = build_copy_headers(
            response, self.stores.extra, self._path, self._version_query, has_acls=self.has_acls, has_lock=self.has_lock
        )
        if self.original is not None:
            headers |= original_attributes_header(self.original)
            if self.has_lock:  # an imported version may be written with an expired retention
                hold = {"ON": True, "OFF": False}.get(response.headers.get(HOLD, "").upper())
                retention = lock_from_headers(response.headers).retention
                self._has_expired_retention = retention is None and self.retains_by_default
                headers.update(
                    lock_headers(Lock(_EXPIRED_RETENTION if self._has_expired_retention else retention, hold))
                )
        if self._drops_storage_class and STORAGE_CLASS in headers:
            del headers[STORAGE_CLASS]
            lost.append("storage classes that this cluster does not have")
        if self._has_checksum and self._checksum is None:
            lost.append("checksums that this cluster cannot compute from the bytes")
        if self.retains_by_default and MODE not in headers:
            lost.append("the lack of a retention, because the bucket's default retention applies to later copies")
        # Record the features that the copy lacks before writing it. Otherwise, after a crash the copy would count as
        # equal to its source.
        if lost and self.original and self.original.version_id:
            record_id = lost_features_record_id(copy_record_id(self.original.version_id, self.version.etag))
            self.record.add(self.bucket, self.version.key, [(record_id, "\n".join(lost))])
        return headers, lost

    def _uses_sse_kms(self, headers: Mapping[str, str]) -> bool:
        """Return whether a copy with these headers is encrypted with SSE-KMS, either explicitly or by the bucket's
        default. Its ETag is then not an MD5."""
        if ENCRYPTION in headers:
            return headers[ENCRYPTION] == "aws:kms"
        try:
            default = self.stores.target.call("GET", s3_path(self.bucket), query={"encryption": ""}).body()
        except Refused:
            return False
        return b">aws:kms<" in default

    def _mismatch_error(self, why: str) -> Corrupt:
        return Corrupt("ChecksumMismatch", f"{self.bucket}/{self.version.key} was not copied: {why}")

    # ---- multipart objects

    def _copy_multipart(self) -> CopyResult:
        """Copy a multipart object with its original parts. If that is not possible, copy byte ranges instead, and
        verify them against the original parts or by a second read."""
        source = source_record_id(self.version)
        if self.version.listed_etag is not None:
            source += f" {self.version.etag}"  # never reuse parts of an older object with the same listing entry
        self._read_checksum(
            self.stores.source.call_for_headers(
                "HEAD", self._path, query=self._version_query, headers=CHECKSUM_MODE_HEADER
            ),
            in_parts=True,
        )
        # Abort an upload that an earlier release or run may have started without the checksum, or without the expired
        # retention `_EXPIRED_RETENTION`.
        suffixes = [self._checksum.algorithm] if self._checksum else []
        for suffix in suffixes + ["default"] * self.retains_by_default:
            for earlier in (source, f"{source} in ranges"):
                self._abort_upload(earlier)
            source += f" {suffix}"
        # Record this upload under a separate id, so that a later import never resumes it with the source's part
        # boundaries.
        in_ranges = source + " in ranges"
        ranges = self._split_into_ranges()
        # A single-part object that is too large for one PUT to this cluster.
        if not _MULTIPART_ETAG.fullmatch(self.version.etag):
            return self._upload_parts(ranges, self._get_version_from_source(ranges[0]), in_ranges, [_ENTIRE_OBJECT])
        with suppress_refused(*_NO_SUCH_PART):
            first = self._get_version_from_source(_part_by_number(1))
            if count := int(first.headers.get("x-amz-mp-parts-count") or 0):
                numbered = [_part_by_number(number) for number in range(1, count + 1)]
                with contextlib.suppress(_PartTooSmall):
                    return self._upload_parts(numbered, first, source, numbered)
                self._abort_upload(source)
                return self._upload_parts(ranges, self._get_version_from_source(ranges[0]), in_ranges, numbered)
        self._abort_upload(source)
        return self._upload_parts(ranges, self._get_version_from_source(ranges[0]), in_ranges, ranges)

    def _upload_parts(self, parts: list[_Part], first: Response, source: str, originals: list[_Part]) -> CopyResult:
        """Copy the object with a multipart upload of `parts`, and verify the result.

        `first` is the open response for the first part. The upload is stored in the import record under the id
        `source`. `originals` are the object's parts at the source, as far as they are known.
        """
        headers, lost = self._build_copy_headers(first)
        upload, stored = self._resume_or_start_upload(
            headers | (self._checksum.upload_headers if self._checksum else {}), source
        )
        if 1 in stored:
            self.stores.source.close()  # discard the unread response for part 1, which is already stored
        etags, md5s, hides_md5 = [], [], self._uses_sse_kms(headers)
        for number, part in enumerate(parts, 1):
            if number in stored:
                etags.append(stored[number])
                md5s.append(md5_of_body(self._get_version_from_source(part)) if hides_md5 else stored[number])
                continue
            opened = first if number == 1 else self._get_version_from_source(part)
            if (
                self.original is None
                and part.query
                and number < len(parts)
                and 0 <= _content_length(opened) < PART_BYTES_MIN
            ):
                raise _PartTooSmall
            query, again = {"partNumber": str(number), "uploadId": upload}, partial(self._get_version_from_source, part)
            md5 = md5_of_body(opened) if hides_md5 else None
            etags.append(_etag(self._put_body(query, {}, again() if md5 else opened, again, md5)))
            md5s.append(md5 or etags[-1])
        etag, is_md5 = etag_of_parts(etags), self._is_etag_computed_from_parts(originals, first)
        is_equal = etag_of_parts(md5s) == self.version.etag
        if not is_equal and not (hides_md5 and VERIFIED_HEADER in first.headers):
            try:
                self._verify_by_second_read(parts, md5s, originals, upload, is_md5=is_md5)
            except Corrupt:
                self._abort_upload(source)
                raise
        is_verified = is_equal or is_md5 or first.headers.get(VERIFIED_HEADER) == "true"
        if not is_equal and not parts[0].query and _MULTIPART_ETAG.fullmatch(self.version.etag):
            lost.append("the sizes of parts")
        etag = (self.original and self.original.etag) or etag
        try:
            response = self._complete_upload(upload, etags, etag)
        except Refused as error:
            if error.code in ("BadDigest", "VersionIdTaken"):
                self._abort_upload(source)
            # Retry without the checksum if the content is verified, or if a composite checksum cannot match because the
            # part sizes differ.
            if (
                error.code == "BadDigest"
                and self._checksum
                and (is_verified or (self._checksum.is_composite and not parts[0].query))
            ):
                raise _WrongChecksum from error
            raise
        lost += describe_copy_differences(self.version, headers, response.headers, etag)
        self.record.set_upload_id(self.bucket, self.version.key, source, None)
        record_id = _record_id_from_response(response, etag)
        # A slow CompleteMultipartUpload responds without the version id header.
        if "x-amz-version-id" not in response.headers:
            copy = head_version(self.stores.target, self.bucket, self.version.key)
            record_id = record_id if copy is None or copy.etag != etag else copy_record_id(copy.version_id, etag)
        return CopyResult(record_id, lost, read_twice=not is_verified and self._checksum is None)

    def _is_etag_computed_from_parts(self, parts: list[_Part], first: Response) -> bool:
        """Return whether the source's ETag was computed from the MD5s of exactly these parts. Compression does not
        matter, because MinIO computes the ETag before it compresses."""
        if self.opaque_etags or ENCRYPTION in first.headers or VERIFIED_HEADER in first.headers:
            return False
        if (found := _MULTIPART_ETAG.fullmatch(self.version.etag)) is None:
            return bool(_MD5.fullmatch(self.version.etag))
        return parts == [_part_by_number(number) for number in range(1, int(found[1]) + 1)]

    def _split_into_ranges(self) -> list[_Part]:
        """Split the object into byte ranges of equal size, guessing the part size that the original client used."""
        size, found = self.version.size, _MULTIPART_ETAG.fullmatch(self.version.etag)
        step = LARGE_PART_BYTES
        if found is not None and (count := max(1, int(found[1]))):
            exact = -(-size // count // MIB) * MIB or MIB
            step = next((each for each in _COMMON_PART_SIZES if -(-size // each) == count), max(exact, PART_BYTES_MIN))
        starts = range(0, max(size, 1), step)
        return [
            _Part({}, {"Range": f"bytes={start}-{min(start + step, size) - 1}"} if size else {}) for start in starts
        ]

    def _resume_or_start_upload(self, headers: dict[str, str], source: str) -> tuple[str, dict[int, str]]:
        """Resume this version's interrupted upload, or start a new upload. Return the upload id and the ETags of the
        parts that are already stored."""
        target, key = self.stores.target, self.version.key
        upload = self.record.get_upload_id(self.bucket, key, source)
        if upload is not None:
            with suppress_refused("NoSuchUpload"):
                return upload, {number: etag for number, etag, _ in list_stored_parts(target, self._path, upload)}
        found = begin_upload(target, self._path, headers)
        self.record.set_upload_id(self.bucket, key, source, found)
        return found, {}

    def _verify_by_second_read(
        self, parts: list[_Part], etags: list[str], originals: list[_Part], upload: str, *, is_md5: bool
    ) -> None:
        """Verify an upload whose ETag differs from the source's ETag, by reading the source a second time. Raises
        Corrupt (ChecksumMismatch) if the content differs."""
        if is_md5 and parts == originals:
            raise self._mismatch_error(
                f"its copied parts result in the ETag {etag_of_parts(etags)} instead of {self.version.etag}"
            )
        sizes = [size for _, _, size in list_stored_parts(self.stores.target, self._path, upload)]
        if sum(sizes) != self.version.size:
            raise self._mismatch_error(f"its copied parts total {sum(sizes)} bytes instead of {self.version.size}")
        of_originals: list[str] = []

        def pieces() -> Iterator[bytes]:
            for part in originals:
                found = hashlib.md5(usedforsecurity=False)
                for piece in self._get_version_from_source(part).iter_pieces():
                    found.update(piece)
                    yield piece
                of_originals.append(found.hexdigest())

        reading = _BodyReader(pieces(), lambda _: None)
        for number, (size, etag) in enumerate(zip(sizes, etags, strict=True), 1):
            if reading.md5_of_next_bytes(size) != etag:
                raise self._mismatch_error(f"the source returned different content for part {number} on a second read")
        if reading.read(1) or (is_md5 and self.version.etag not in (etag_of_parts(of_originals), *of_originals)):
            raise self._mismatch_error(f"its parts do not match its ETag {self.version.etag}")

    def _abort_upload(self, source: str) -> None:
        """Close the source's open response, and abort the upload that the import record stores under the id `source`,
        if there is one."""
        self.stores.source.close()
        if (upload := self.record.get_upload_id(self.bucket, self.version.key, source)) is not None:
            self.record.set_upload_id(self.bucket, self.version.key, source, None)
            self.stores.target.call("DELETE", self._path, query={"uploadId": upload}).body()

    def _complete_upload(self, upload: str, etags: list[str], etag: str) -> Response:
        parts = [part_element(number, part) for number, part in enumerate(etags, 1)]
        response, stored = complete_upload(
            self.stores.target,
            self._path,
            upload,
            parts,
            self._commit_headers | (self._checksum.header if self._checksum else {}),
        )
        if stored != etag:
            raise self._mismatch_error(f"this cluster stored it with the ETag {stored} instead of {etag}")
        return response


def describe_copy_differences(
    version: Version, sent: Container[str], received: Container[str] | Message, etag: str
) -> Iterator[str]:
    """Yield the ways in which a copy differs from its original, according to the headers and the ETag in this cluster's
    response."""
    if version.etag not in ("", etag):
        yield "ETags of objects"
    if ENCRYPTION in received and ENCRYPTION not in sent:
        yield "the lack of encryption, because this cluster encrypts by default"


class _BodyReader:
    """A file-like reader over an iterator of body pieces."""

    def __init__(self, pieces: Iterator[bytes], on_bytes: Callable[[int], None]) -> None:
        self._pieces = pieces
        self._left = b""
        self._on_bytes = on_bytes

    def read(self, size: int, /) -> bytes:
        """Return up to `size` bytes, or empty bytes at the end of the body. Raises Unavailable (BrokenBody) if the body
        is cut off."""
        piece = self._left or next(self._pieces, b"")
        self._left, piece = piece[size:], piece[:size]
        self._on_bytes(len(piece))
        return piece

    def md5_of_next_bytes(self, size: int) -> str:
        """Read up to `size` bytes, and return the MD5 of just these bytes."""
        found = hashlib.md5(usedforsecurity=False)
        while size and (piece := self.read(size)):
            found.update(piece)
            size -= len(piece)
        return found.hexdigest()


def md5_of_body(response: Response) -> str:
    """Read an entire response body, and return its MD5."""
    found = hashlib.md5(usedforsecurity=False)
    for piece in response.iter_pieces():
        found.update(piece)
    return found.hexdigest()


def _part_by_number(number: int) -> _Part:
    return _Part({"partNumber": str(number)}, {})


def _record_id_from_response(response: Response, etag: str) -> str:
    return copy_record_id(response.headers.get("x-amz-version-id", NULL), etag)


def _content_length(response: Response) -> int:
    """Return the Content-Length of a response, or -1 if it has none."""
    length = response.headers.get("Content-Length", "")
    return int(length) if length.isdecimal() else -1


def _etag(response: Response) -> str:
    return str(response.headers.get("ETag", "")).strip('"')
