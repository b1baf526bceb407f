"""The JSON of a transaction and of its response. The command line uses it too, so it imports only msgspec."""

from typing import Literal

import msgspec
from msgspec import UNSET, UnsetType

PATH = "/_trilith/transactions"
"""No bucket can have the name `_trilith`."""


class _Strict(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """A misspelt field is an error, so that no condition is ever dropped."""


class _Conditional(_Strict, frozen=True, kw_only=True):
    key: str
    if_match: str | UnsetType = UNSET
    if_none_match: str | UnsetType = UNSET


class _Operation(_Conditional, frozen=True, kw_only=True, tag_field="op"):
    bucket: str


class NewEncryption(_Strict, frozen=True, kw_only=True):
    """The encryption of a new object, instead of its bucket's default. `key` belongs to `SSE-KMS`."""

    mode: Literal["SSE-S3", "SSE-KMS"]
    key: str = ""


class _Writing(_Operation, frozen=True, kw_only=True):
    content_type: str | None = None
    headers: dict[str, str] | None = None
    metadata: dict[str, str] | None = None
    tags: dict[str, str] | None = None
    storage_class: str | None = None
    encryption: NewEncryption | None = None


class StagedPart(_Strict, frozen=True, kw_only=True):
    """A part of a staged upload."""

    number: int
    etag: str


class PutOperation(_Writing, frozen=True, kw_only=True, tag="put"):
    """Write an object. It has one of `text`, `base64` and `upload_id`. An upload already has its metadata, and all its
    parts count unless `parts` names some."""

    text: str | None = None
    base64: bytes | None = None
    upload_id: str | None = None
    parts: list[StagedPart] | None = None


class CopySource(_Conditional, frozen=True, kw_only=True):
    """The object that is copied, by default in the bucket of the copy."""

    bucket: str | None = None
    version_id: str | None = None


class CopyOperation(_Writing, frozen=True, kw_only=True, tag="copy"):
    """Copy an object. Any of `content_type`, `headers` and `metadata` replaces all three."""

    source: CopySource


class RenameSource(_Conditional, frozen=True, kw_only=True):
    """The object that is renamed."""


class RenameOperation(_Operation, frozen=True, kw_only=True, tag="rename"):
    """Give an object of the same bucket this key."""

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


class Transaction(_Strict, frozen=True, kw_only=True):
    """Operations that happen together or not at all, in this order."""

    operations: list[AnyOperation]


class OperationResult(msgspec.Struct, omit_defaults=True):
    """The result of one operation. `existed`: the key had an object before. `etag` and `size` are those of an object
    that was written or checked. There is a `version_id` if the bucket has versions."""

    op: str
    bucket: str
    key: str
    existed: bool
    etag: str | None = None
    size: int | None = None
    version_id: str | None = None
    delete_marker: bool = False


class TransactionDone(msgspec.Struct):
    """The time of all changes of a transaction, and the results in the order of its operations."""

    time: str
    results: list[OperationResult]
