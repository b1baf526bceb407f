"""The JSON types for a transaction and its response. The command line tool uses them too, so this module imports only
msgspec."""

from typing import Literal

import msgspec
from msgspec import UNSET, UnsetType

PATH = "/_trilith/transactions"
"""The path of the transaction endpoint. It cannot collide with a bucket, because `_trilith` is not a valid bucket
name."""


class _StrictStruct(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """The base class for JSON types that reject unknown fields, so that a misspelt condition is never silently
    dropped."""


class _KeyWithConditions(_StrictStruct, frozen=True, kw_only=True):
    key: str
    if_match: str | UnsetType = UNSET
    if_none_match: str | UnsetType = UNSET


class _Operation(_KeyWithConditions, frozen=True, kw_only=True, tag_field="op"):
    bucket: str


class NewEncryption(_StrictStruct, frozen=True, kw_only=True):
    """The encryption of a new object, which overrides the bucket's default. `key` is only for `SSE-KMS`."""

    mode: Literal["SSE-S3", "SSE-KMS"]
    key: str = ""


class _Writing(_Operation, frozen=True, kw_only=True):
    content_type: str | None = None
    headers: dict[str, str] | None = None
    metadata: dict[str, str] | None = None
    tags: dict[str, str] | None = None
    storage_class: str | None = None
    encryption: NewEncryption | None = None


class StagedPart(_StrictStruct, frozen=True, kw_only=True):
    """A part of the multipart upload that a put operation completes."""

    number: int
    etag: str


class PutOperation(_Writing, frozen=True, kw_only=True, tag="put"):
    """Write an object. Specify exactly one of `text`, `base64` and `upload_id`. With `upload_id`, the object gets the
    upload's metadata, and all of its parts unless `parts` selects some. These parts must have `size` bytes in
    total."""

    text: str | None = None
    base64: bytes | None = None
    upload_id: str | None = None
    parts: list[StagedPart] | None = None
    size: int | None = None


class CopySource(_KeyWithConditions, frozen=True, kw_only=True):
    """The source object of a copy. `bucket` defaults to the destination bucket."""

    bucket: str | None = None
    version_id: str | None = None


class CopyOperation(_Writing, frozen=True, kw_only=True, tag="copy"):
    """Copy an object. If any of `content_type`, `headers` and `metadata` is given, none of the three is copied from the
    source."""

    source: CopySource


class RenameSource(_KeyWithConditions, frozen=True, kw_only=True):
    """The object that is renamed."""


class RenameOperation(_Operation, frozen=True, kw_only=True, tag="rename"):
    """Rename the object `source` to `key`, within the same bucket."""

    source: RenameSource


class DeleteOperation(_Operation, frozen=True, kw_only=True, tag="delete"):
    """Delete an object, or one version permanently. `bypass` overrides a retention of the mode GOVERNANCE."""

    version_id: str | None = None
    bypass: bool = False


class TagOperation(_Operation, frozen=True, kw_only=True, tag="tag"):
    """Replace all tags of an object."""

    tags: dict[str, str]
    version_id: str | None = None


class CheckOperation(_Operation, frozen=True, kw_only=True, tag="check"):
    """Evaluate the conditions, and change nothing."""

    version_id: str | None = None


type AnyOperation = PutOperation | CopyOperation | RenameOperation | DeleteOperation | TagOperation | CheckOperation


class Transaction(_StrictStruct, frozen=True, kw_only=True):
    """A list of operations that are applied atomically and in order."""

    operations: list[AnyOperation]


class OperationResult(msgspec.Struct, omit_defaults=True):
    """The result of one operation. `existed` is true if the key had an object before. `etag` and `size` describe the
    object that was written or checked. `version_id` is included if the bucket is versioned."""

    op: str
    bucket: str
    key: str
    existed: bool
    etag: str | None = None
    size: int | None = None
    version_id: str | None = None
    delete_marker: bool = False


class TransactionDone(msgspec.Struct):
    """The response to a transaction: the time of its changes, and the results in the order of its operations."""

    time: str
    results: list[OperationResult]
