"""Copies one version of an object, in the parts that it has at the source.

An object that was stored in one request is sent with the source's ETag as Content-MD5, so this cluster stores exactly
these bytes or nothing. The ETag of a multipart object is the MD5 of the parts' MD5s, and is compared before the upload
is completed.

Some ETags cannot be computed: those of encrypted objects, and of objects whose parts cannot be read one by one. Such an
object is read a second time, and both reads must give the same bytes. That detects damage in transit, but not damage on
the source's disks.
"""

import hashlib
import re
from base64 import b64encode
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from urllib.parse import quote, urlencode

from api.cli.importing.alignment import mark_of_copy, mark_of_source
from api.cli.importing.listing import NULL, Version
from api.cli.importing.record import Record
from api.client.http import Response
from api.client.s3 import S3Client, forwarded_header, path_of
from api.s3.formats.headers import CONTENT_HEADERS, METADATA, REDIRECT
from api.s3.protocol import xml
from cluster.errors import Corrupt, Refused, Unavailable
from cluster.limits import GIB, MIB

_MD5 = re.compile(r"[0-9a-f]{32}")
_IN_PARTS = re.compile(r"[0-9a-f]{32}-([0-9]{1,5})")
_PART_BYTES = (5 * MIB, 8 * MIB, 10 * MIB, 15 * MIB, 16 * MIB, 32 * MIB, 50 * MIB, 64 * MIB, 100 * MIB, 128 * MIB)
"""Part sizes that clients commonly use. They are tried when the source does not report an object's parts."""

_NO_SUCH_PART = frozenset({"InvalidPartNumber", "InvalidRange"})
"""MinIO's errors for a part that is empty, and for parts whose numbers have gaps."""

_SINGLE_BYTES_MAX = 5 * GIB
"""S3's size limit for one request. A larger object is stored in parts of `_LARGE_PART_BYTES`."""
_LARGE_PART_BYTES = 512 * MIB


@dataclass(frozen=True, slots=True)
class Stores:
    """The clients of one thread. `extra` is a second client of the source, used while `source` is reading a body."""

    source: S3Client
    extra: S3Client
    target: S3Client


@dataclass(slots=True)
class Copied:
    """The result of a transfer.

    `mark` identifies the copy, and is None if the copy's version id is unknown. `lost` lists the object's features that
    could not be copied. `read_twice` means that the copy was verified only by reading the source again.
    """

    mark: str | None
    lost: list[str] = field(default_factory=list)
    read_twice: bool = False


@dataclass(frozen=True, slots=True)
class _Part:
    """A range of the object, as a query or a header of a GET."""

    query: dict[str, str]
    headers: dict[str, str]


class Transfer:
    """Copies one version.

    `versioned` means that the source's bucket has or had versioning. `condition` has the conditional headers for the
    write that makes the copy visible. `on_bytes` is called with the size of each piece. `opaque_etags` means that the
    source's ETags may not be MD5s, even if they look like MD5s.
    """

    def __init__(
        self,
        stores: Stores,
        record: Record,
        bucket: str,
        version: Version,
        *,
        versioned: bool,
        condition: Mapping[str, str],
        on_bytes: Callable[[int], None],
        opaque_etags: bool = False,
    ) -> None:
        self._opaque_etags = opaque_etags
        self._stores = stores
        self._record = record
        self._bucket = bucket
        self._version = version
        self._path = path_of(bucket, version.key)
        self._which = {"versionId": version.version_id} if versioned else {}
        self._condition = condition
        self._on_bytes = on_bytes

    def run(self) -> Copied:
        """Copy the version. Raises Corrupt (ChecksumMismatch) and the errors of both stores. `PreconditionFailed` or
        `NoSuchKey` means that the version has changed since it was listed."""
        if self._version.marker:
            response = self._stores.target.call("DELETE", self._path)
            response.body()
            return Copied(self._mark(response, ""))
        if _IN_PARTS.fullmatch(self._version.etag) or self._version.size > _SINGLE_BYTES_MAX:
            return self._in_parts()
        return self._whole()

    def _get(self, part: _Part | None = None) -> Response:
        query, headers = ({}, {}) if part is None else (part.query, part.headers)
        condition = {"If-Match": f'"{self._version.etag}"'}
        return self._stores.source.call("GET", self._path, query=self._which | query, headers=condition | headers)

    # ---- stored by one request

    def _whole(self) -> Copied:
        first = self._get()
        is_md5 = _MD5.fullmatch(self._version.etag) and "kms" not in first.headers.get(_ENCRYPTION, "")
        if is_md5 and not self._opaque_etags:
            expected = self._version.etag
        else:
            expected = _read(first)
            first = self._get()
        headers, lost = self._description(first)
        response = self._send(self._path, {}, {**headers, **self._condition}, first, self._get, expected)
        return Copied(self._mark(response, _etag(response)), lost, read_twice=expected != self._version.etag)

    def _send(
        self,
        path: str,
        query: dict[str, str],
        headers: dict[str, str],
        first: Response,
        again: Callable[[], Response],
        expected: str | None,
    ) -> Response:
        """PUT the body of `first`, or of `again` in further attempts. Raises Corrupt (ChecksumMismatch)."""
        readings: list[_Reading] = []

        def body() -> _Reading:
            if readings:
                self._stores.source.close()  # the previous response may be unread
            readings.append(_Reading(first if not readings else again(), self._on_bytes))
            return readings[-1]

        if expected is not None:
            headers = headers | {"Content-MD5": b64encode(bytes.fromhex(expected)).decode()}
        size = int(first.headers.get("Content-Length", -1))
        if size < 0:
            raise self._mismatch("the source does not state its length")
        try:
            response = self._stores.target.call("PUT", path, query=query, headers=headers, body=body, size=size)
        except Refused as error:
            if error.code == "BadDigest":
                raise self._mismatch(f"its bytes do not have the MD5 {expected}") from error
            raise
        response.body()
        if not size:
            readings[-1].read(1)  # http.client must read the empty body before the next request
        if _etag(response) != readings[-1].md5:
            raise self._mismatch(f"this cluster has stored {_etag(response)} for the MD5 {readings[-1].md5}")
        return response

    def _mark(self, response: Response, etag: str) -> str | None:
        version_id = response.headers.get("x-amz-version-id")
        if version_id is None and self._which:  # the header is missing after a slow CompleteMultipartUpload
            return None
        return mark_of_copy(version_id or NULL, etag)

    def _mismatch(self, why: str) -> Corrupt:
        return Corrupt("ChecksumMismatch", f"{self._bucket}/{self._version.key} was not copied: {why}")

    # ---- stored in parts

    def _in_parts(self) -> Copied:
        source = mark_of_source(self._version)
        try:
            first = self._get(_by_number(1))
            if count := int(first.headers.get("x-amz-mp-parts-count") or 0):
                return self._upload([_by_number(number) for number in range(1, count + 1)], first, source)
        except Refused as error:
            if error.code not in _NO_SUCH_PART:
                raise
            if (upload := self._record.upload(self._bucket, self._version.key, source)) is not None:
                self._abort(upload, source)
            # a different mark, so that a later run never resumes this upload with numbered parts
            source += " in ranges"
        self._stores.source.close()
        parts = self._ranges()
        return self._upload(parts, self._get(parts[0]), source)

    def _upload(self, parts: list[_Part], first: Response, source: str) -> Copied:
        """Store the parts. `first` is the open response for the first part. The upload is recorded under the mark
        `source`."""
        headers, lost = self._description(first)
        upload, stored = self._open_upload(headers, source)
        if 1 in stored:
            self._stores.source.close()  # `first` is not read
        etags = []
        for number, part in enumerate(parts, 1):
            if number in stored:
                etags.append(stored[number])
                continue
            opened = first if number == 1 else self._get(part)
            query = {"partNumber": str(number), "uploadId": upload}
            etags.append(_etag(self._send(self._path, query, {}, opened, partial(self._get, part), None)))
        etag = f"{hashlib.md5(bytes.fromhex(''.join(etags)), usedforsecurity=False).hexdigest()}-{len(etags)}"
        if etag != self._version.etag:
            if self._has_md5_of(parts, first):
                self._abort(upload, source)
                raise self._mismatch(f"its parts have the ETag {etag} instead of {self._version.etag}")
            self._read_again(parts, etags, upload, source)
        response = self._complete(upload, etags, etag)
        self._record.set_upload(self._bucket, self._version.key, source, None)
        return Copied(self._mark(response, etag), lost, read_twice=etag != self._version.etag)

    def _has_md5_of(self, parts: list[_Part], first: Response) -> bool:
        """Whether the source's ETag was computed from exactly these parts. Compression does not matter, because MinIO
        computes the ETag before it compresses."""
        found = _IN_PARTS.fullmatch(self._version.etag)
        if found is None or self._opaque_etags or _ENCRYPTION in first.headers:
            return False
        return parts == [_by_number(number) for number in range(1, int(found[1]) + 1)]

    def _ranges(self) -> list[_Part]:
        """Parts of equal size, as most clients make them."""
        size, found = self._version.size, _IN_PARTS.fullmatch(self._version.etag)
        step = _LARGE_PART_BYTES
        if found is not None and (count := max(1, int(found[1]))):
            exact = -(-size // count // MIB) * MIB or MIB
            step = next((each for each in _PART_BYTES if -(-size // each) == count), max(exact, 5 * MIB))
        starts = range(0, max(size, 1), step)
        return [
            _Part({}, {"Range": f"bytes={start}-{min(start + step, size) - 1}"} if size else {}) for start in starts
        ]

    def _open_upload(self, headers: dict[str, str], source: str) -> tuple[str, dict[int, str]]:
        """Resume this version's interrupted upload, or begin a new one. Returns the upload id and the ETags of the
        parts that are already stored."""
        target, key = self._stores.target, self._version.key
        upload = self._record.upload(self._bucket, key, source)
        if upload is not None:
            try:
                return upload, dict(_stored_parts(target, self._path, upload))
            except Refused as error:
                if error.code != "NoSuchUpload":
                    raise
        response = target.call("POST", self._path, query={"uploads": ""}, headers=headers).body()
        found = xml.parse(response, "InitiateMultipartUploadResult").value("UploadId") or ""
        self._record.set_upload(self._bucket, key, source, found)
        return found, {}

    def _read_again(self, parts: list[_Part], etags: list[str], upload: str, source: str) -> None:
        """Read each part again and compare it. On a difference, abort the upload and raise Corrupt
        (ChecksumMismatch)."""
        for number, (part, etag) in enumerate(zip(parts, etags, strict=True), 1):
            if _read(self._get(part)) != etag:
                self._abort(upload, source)
                raise self._mismatch(f"two readings of part {number} differ")

    def _abort(self, upload: str, source: str) -> None:
        self._stores.target.call("DELETE", self._path, query={"uploadId": upload}).body()
        self._record.set_upload(self._bucket, self._version.key, source, None)

    def _complete(self, upload: str, etags: list[str], etag: str) -> Response:
        inner = [
            xml.group("Part", xml.element("PartNumber", number), xml.element("ETag", f'"{part}"'))
            for number, part in enumerate(etags, 1)
        ]
        body = xml.document("CompleteMultipartUpload", inner)
        response = self._stores.target.send("POST", self._path, body, {"uploadId": upload}, self._condition)
        answer = response.body()
        if b"<Error>" in answer:  # after a slow completion the status is 200 even for an error
            raise Unavailable(
                "NotCompleted", f"{self._path} was not completed: {answer[:500].decode(errors='replace')}"
            )
        stored = (xml.parse(answer, "CompleteMultipartUploadResult").value("ETag") or "").strip('"')
        if stored != etag:
            raise self._mismatch(f"this cluster has stored {stored} instead of {etag}")
        return response

    # ---- metadata

    def _description(self, response: Response) -> tuple[dict[str, str], list[str]]:
        """Return the headers for the copy, and the object's features that this cluster does not support."""
        given = {name.lower(): value for name, value in response.headers.items()}
        names = ("content-type", *CONTENT_HEADERS, REDIRECT)
        headers = dict(
            forwarded_header(name, given[name]) for name in given if name in names or name.startswith(METADATA)
        )
        if int(given.get("x-amz-tagging-count") or 0):
            pairs = _tags(self._stores.extra, self._path, self._which)
            headers["x-amz-tagging"] = urlencode(pairs, quote_via=quote)
        return headers, list(_lost(given))


def copy_tags(stores: Stores, bucket: str, source: Version, copy: Version, *, versioned: bool) -> bool:
    """Give a copy the tags of its source, and return whether the tags differed. Raises the errors of both stores."""
    path, here = path_of(bucket, source.key), {"versionId": copy.version_id}
    wanted = _tags(stores.source, path, {"versionId": source.version_id} if versioned else {})
    if wanted == _tags(stores.target, path, here):
        return False
    tags = [xml.group("Tag", xml.element("Key", key), xml.element("Value", value)) for key, value in wanted.items()]
    stores.target.send(
        "PUT", path, xml.document("Tagging", [xml.group("TagSet", *tags)]), here | {"tagging": ""}
    ).body()
    return True


def _tags(client: S3Client, path: str, which: dict[str, str]) -> dict[str, str]:
    try:
        tags = client.document(path, which | {"tagging": ""}).find("TagSet")
    except Refused as error:
        if error.code != "NoSuchTagSet":  # AWS returns an empty set instead of this error
            raise
        return {}
    return {tag.value("Key") or "": tag.value("Value") or "" for tag in (() if tags is None else tags.children)}


_ENCRYPTION = "x-amz-server-side-encryption"


def _lost(headers: Mapping[str, str]) -> Iterator[str]:
    """Features of an object that this cluster does not have."""
    if _ENCRYPTION in headers:
        yield "server-side encryption of objects"
    if "x-amz-object-lock-mode" in headers or headers.get("x-amz-object-lock-legal-hold") == "ON":
        yield "retention and legal holds of objects"
    if headers.get("x-amz-storage-class", "STANDARD") != "STANDARD":
        yield "storage classes other than STANDARD"


class _Reading:
    """A body that is hashed while it is read."""

    def __init__(self, response: Response, on_bytes: Callable[[int], None]) -> None:
        self._pieces = response.pieces()
        self._left = b""
        self._hash = hashlib.md5(usedforsecurity=False)
        self._on_bytes = on_bytes

    @property
    def md5(self) -> str:
        """The MD5 of all bytes read so far."""
        return self._hash.hexdigest()

    def read(self, size: int, /) -> bytes:
        """Up to `size` bytes, empty at the end. Raises Unavailable (BrokenBody)."""
        piece = self._left or next(self._pieces, b"")
        self._left, piece = piece[size:], piece[:size]
        self._hash.update(piece)
        self._on_bytes(len(piece))
        return piece


def _read(response: Response) -> str:
    """The MD5 of a whole body."""
    found = hashlib.md5(usedforsecurity=False)
    for piece in response.pieces():
        found.update(piece)
    return found.hexdigest()


def _by_number(number: int) -> _Part:
    return _Part({"partNumber": str(number)}, {})


def _stored_parts(client: S3Client, path: str, upload: str) -> Iterator[tuple[int, str]]:
    after = "0"
    while True:
        page = client.document(path, {"uploadId": upload, "part-number-marker": after})
        for part in page.all("Part"):
            yield int(part.value("PartNumber") or 0), (part.value("ETag") or "").strip('"')
        if page.value("IsTruncated") != "true":
            return
        after = page.value("NextPartNumberMarker") or ""


def _etag(response: Response) -> str:
    return str(response.headers.get("ETag", "")).strip('"')
