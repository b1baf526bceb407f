"""Stores the body of a new object, and builds the command that commits it. PUTs, byte-wise copies and transactions use
this module."""

from collections.abc import AsyncIterable
from contextlib import AbstractAsyncContextManager

from api.core.access.call import Call
from api.core.data.receiver import Packet
from api.core.data.writer import StoredBody, Writer
from api.core.kms.object_keys import NewObjectKey
from api.core.operations.values import NewObject
from api.runtime.http.digests import ExpectedDigests
from metaraft.protocol.commands.objects import Condition, PutObject
from metaraft.protocol.model import Bucket


async def store_object_body(
    writer: Writer,
    body: AsyncIterable[Packet],
    size: int | None,
    expected: ExpectedDigests,
    row: Bucket,
    new: NewObject,
    new_key: NewObjectKey | None,
    call: Call,
) -> AbstractAsyncContextManager[StoredBody]:
    """Return a context manager that stores a body with the encryption key and the storage class of a new object
    (`Writer.store`).

    Raises Refused (InvalidStorageClass) if the storage class is not defined.
    """
    key = None if new_key is None else new_key.key
    scheme = await writer.storage_class_scheme(new.storage_class) if new.storage_class else None
    return writer.store(body, bucket=row, size=size, expected=expected, trace_id=call.trace_id, key=key, scheme=scheme)


def build_put_command(
    row: Bucket,
    key: str,
    new: NewObject,
    stored: StoredBody,
    new_key: NewObjectKey | None,
    condition: Condition,
    call: Call,
) -> PutObject:
    """Build the command that makes a stored body the current version of a key."""
    description = new.description
    return PutObject(
        bucket=row.name,
        bucket_id=row.bucket_id,
        key=key,
        size=stored.size,
        etag=stored.etag,
        content_type=description.content_type,
        body=stored.body,
        chunks=stored.chunks(),
        headers=description.headers,
        user_metadata=description.user_metadata,
        checksums=stored.checksums if new_key is None else new_key.key.checksums_for_metadata_row(stored.checksums),
        owner=call.new_object_owner_in_bucket(row.name),
        condition=condition,
        tags=description.tags,
        acl=new.acl,
        lock=new.lock,
        storage_class=new.storage_class,
        origin=call.replica,
        original=call.original,
        encryption=None if new_key is None else new_key.encryption_for_object(((1, stored.size),), stored.checksums),
    )
