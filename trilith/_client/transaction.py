"""`trilith.Transaction`, which collects operations and commits them in one request."""

from collections.abc import Mapping
from contextlib import closing
from itertools import chain
from typing import Self, TypedDict

from msgspec import UNSET, Struct, UnsetType

from trilith._client import uploads
from trilith._client.names import Name
from trilith._client.parts import Upload
from trilith._client.pool import Pool
from trilith._client.results import OperationResult
from trilith._client.uploads import Content
from trilith._protocol import transactions_schema as schema
from trilith._protocol.limits import MIB

_INLINE_BYTES_MAX = MIB
"""How much content travels in the request itself. With Base64 and 100 keys, it fits the server's default of 2 MiB."""


class Transaction:
    """Up to 100 operations that are applied in order, either all or none. `Bucket.transaction` creates one.

    The operations are committed when the `with` block ends, and discarded if the block raises an exception. A condition
    that does not hold raises `PreconditionFailed` at the commit. Each operation works in the transaction's bucket,
    unless `bucket` names another one. A transaction is not safe to share between threads.
    """

    results: list[OperationResult]
    """The result of each operation, after the commit."""

    def __init__(self, pool: Pool, bucket: str) -> None:
        self._pool, self._bucket = pool, bucket
        self._operations: list[schema.AnyOperation] = []
        self._staged: list[Upload] = []
        self._inline_bytes = 0
        self._is_open = False
        self.results = []

    def __enter__(self) -> Self:
        if self._is_open:
            raise RuntimeError("the transaction is already open")
        self._operations, self._staged, self._inline_bytes, self._is_open, self.results = [], [], 0, True, []
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self._is_open = False
        try:
            if kind is None and self._operations:
                request = schema.Transaction(operations=self._operations)
                self.results = self._pool.send("POST", schema.PATH, _Committed, request).results
        finally:
            if not self.results:
                with self._pool.connection() as client:
                    for upload in self._staged:
                        uploads.discard(client, upload)

    def put(
        self,
        key: str,
        content: Content,
        *,
        content_type: str | None = None,
        metadata: Mapping[str, str] | None = None,
        headers: Mapping[str, str] | None = None,
        if_match: str | None = None,
        if_absent: bool = False,
        bucket: str | None = None,
    ) -> None:
        """Store an object, as `Bucket.put` does. Large content is uploaded now, and stays invisible until the
        commit."""
        target = self._target(key, bucket, if_match, if_absent)
        content_type = content_type or uploads.type_of_file(key, content, headers)
        with closing(uploads.iter_parts(content)) as parts:
            first = memoryview(next(parts))
            if self._inline_bytes + len(first) <= _INLINE_BYTES_MAX:  # such a small part is the only one
                self._inline_bytes += len(first)
                operation = schema.PutOperation(
                    **target,
                    base64=first.tobytes(),
                    content_type=content_type,
                    metadata=dict(metadata or {}),
                    headers=dict(headers or {}),
                )
            else:
                described = uploads.object_headers(content_type, metadata, headers)
                with self._pool.connection() as client:
                    staged = uploads.stage(client, Name(target["bucket"], key), chain([first], parts), described)
                self._staged.append(staged.upload)
                operation = schema.PutOperation(**target, upload_id=staged.upload.upload_id, size=staged.size)
        self._operations.append(operation)

    def copy(
        self,
        source: str,
        key: str,
        *,
        source_bucket: str | None = None,
        if_match: str | None = None,
        if_absent: bool = False,
        bucket: str | None = None,
    ) -> None:
        """Copy the object `source` to `key`. The conditions apply to `key`."""
        target = self._target(key, bucket, if_match, if_absent)
        self._operations.append(
            schema.CopyOperation(**target, source=schema.CopySource(key=source, bucket=source_bucket))
        )

    def rename(
        self, source: str, key: str, *, if_match: str | None = None, if_absent: bool = False, bucket: str | None = None
    ) -> None:
        """Rename the object `source` to `key`. The conditions apply to `key`."""
        target = self._target(key, bucket, if_match, if_absent)
        self._operations.append(schema.RenameOperation(**target, source=schema.RenameSource(key=source)))

    def delete(
        self, key: str, *, version_id: str | None = None, if_match: str | None = None, bucket: str | None = None
    ) -> None:
        """Delete an object, as `Bucket.delete` does."""
        self._operations.append(schema.DeleteOperation(**self._target(key, bucket, if_match), version_id=version_id))

    def tag(self, key: str, tags: Mapping[str, str], *, if_match: str | None = None, bucket: str | None = None) -> None:
        """Replace all tags of an object."""
        self._operations.append(schema.TagOperation(**self._target(key, bucket, if_match), tags=dict(tags)))

    def check(
        self, key: str, *, if_match: str | None = None, if_absent: bool = False, bucket: str | None = None
    ) -> None:
        """Require a condition on an object that the transaction does not change."""
        if if_match is None and not if_absent:
            raise ValueError('check needs if_match or if_absent; if_match="*" requires that the object exists')
        self._operations.append(schema.CheckOperation(**self._target(key, bucket, if_match, if_absent)))

    def _target(self, key: str, bucket: str | None, if_match: str | None, if_absent: bool = False) -> _Target:
        if not self._is_open:
            raise RuntimeError("a transaction takes operations only inside its `with` block")
        name = Name(self._bucket if bucket is None else bucket, key)
        return _Target(
            bucket=name.bucket,
            key=name.key,
            if_match=UNSET if if_match is None else if_match,
            if_none_match="*" if if_absent else UNSET,
        )


class _Target(TypedDict):
    bucket: str
    key: str
    if_match: str | UnsetType
    if_none_match: str | UnsetType


class _Committed(Struct):
    results: list[OperationResult]
