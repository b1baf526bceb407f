"""Queries on multipart uploads in progress, and the results of these queries."""

import msgspec

from metaraft.protocol.command_and_query import Query
from metaraft.protocol.model import Bucket, ChunkRef, PartHead, Upload


class UploadFound(msgspec.Struct, frozen=True, tag="upload_found"):
    bucket: Bucket
    upload: Upload


class PartsListed(msgspec.Struct, frozen=True, tag="parts_listed"):
    """One page of the parts of `upload`, as of the upload's `generation`. `more` means that parts with higher numbers
    follow.

    For each part with encrypted checksums, `chunks` maps the part number to its chunk references. They are needed to
    decrypt the part's `seal` (its encrypted key and digests), because the seal also authenticates the references.
    """

    bucket: Bucket
    upload: Upload
    parts: tuple[PartHead, ...]
    more: bool
    chunks: dict[int, tuple[ChunkRef, ...]] = {}


class UploadsFound(msgspec.Struct, frozen=True, tag="uploads_found"):
    """One page of a bucket's multipart uploads. `next_after` is the (key, upload id) after which the next page starts,
    or None on the last page. An empty id means after all uploads of that key or common prefix."""

    bucket: Bucket
    uploads: tuple[Upload, ...]
    prefixes: tuple[str, ...]
    next_after: tuple[str, bytes] | None


class StaleUploadsFound(msgspec.Struct, frozen=True, tag="stale_uploads_found"):
    """One page of old multipart uploads, as (bucket name, key, upload id). `cursor` is where the next page starts, or
    None on the last page."""

    uploads: tuple[tuple[str, str, bytes], ...]
    cursor: bytes | None


class GetUpload(Query[UploadFound], frozen=True, tag="get_upload"):
    """Read a multipart upload that is in progress. Refused: NoSuchBucket, NoSuchUpload."""

    bucket: str
    key: str
    upload_id: bytes


class ListParts(Query[PartsListed], frozen=True, tag="list_parts"):
    """List at most `limit` (up to 1,000) parts of an upload with numbers above `after`, in order. Refused:
    NoSuchBucket, NoSuchUpload."""

    bucket: str
    key: str
    upload_id: bytes
    after: int = 0
    limit: int = 1000


class ListUploads(Query[UploadsFound], frozen=True, tag="list_uploads"):
    """List one page of a bucket's uploads, in byte order of their keys, and then of their ids (the order of their
    creation).

    The page starts after the upload `after_id` of `after_key`, or after all uploads of that key if `after_id` is empty.
    Common prefixes work as in `ListObjects`. Refused: NoSuchBucket.
    """

    bucket: str
    prefix: str = ""
    delimiter: str = ""
    after_key: str = ""
    after_id: bytes = b""
    limit: int = 1000


class ListStaleUploads(Query[StaleUploadsFound], frozen=True, tag="list_stale_uploads"):
    """List the uploads of all buckets that were created before `made_before_ms`, in row order and starting after
    `cursor`. Refused: BadQuery, for an invalid cursor."""

    made_before_ms: int
    cursor: bytes = b""
    limit: int = 1000


type UploadQuery = GetUpload | ListParts | ListUploads | ListStaleUploads


type UploadResult = UploadFound | PartsListed | UploadsFound | StaleUploadsFound
