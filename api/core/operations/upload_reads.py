"""Reads one multipart upload in progress, and the list of its parts."""

from msgspec.structs import replace

from api.core.access.call import Call
from api.core.encryption.choice import EncryptionChoice
from api.core.encryption.decryption import decrypt_part_heads
from api.core.kms.object_keys import ObjectKeys
from api.core.operations.commits import read
from cluster.errors import Refused, Unavailable
from cluster.limits import LIST_LIMIT_MAX
from metaraft.protocol.client import Metadata
from metaraft.protocol.queries.uploads import GetUpload, ListParts, PartsListed, UploadFound


class UploadReads:
    """Operations that read one upload."""

    def __init__(self, meta: Metadata, keys: ObjectKeys) -> None:
        self._keys = keys
        self._meta = meta

    async def find(self, bucket: str, key: str, upload_id: bytes, call: Call) -> UploadFound:
        """Return a multipart upload that is in progress. Raises Refused (NoSuchBucket, NoSuchUpload)."""
        return await read(self._meta, GetUpload(bucket=bucket, key=key, upload_id=upload_id), call)

    async def list_parts(
        self, bucket: str, key: str, upload_id: bytes, after: int, limit: int, call: Call
    ) -> PartsListed:
        """List up to `limit` parts with numbers above `after`.

        Raises Refused (NoSuchBucket, NoSuchUpload).
        """
        query = ListParts(bucket=bucket, key=key, upload_id=upload_id, after=after, limit=limit)
        listed = await read(self._meta, query, call)
        while limit > LIST_LIMIT_MAX and listed.more and len(listed.parts) < limit:
            rest = replace(query, after=listed.parts[-1].number, limit=limit - len(listed.parts))
            page = await read(self._meta, rest, call)
            if page.upload.generation != listed.upload.generation:
                break  # a page shows one state of the upload, so it ends early
            listed = replace(page, parts=listed.parts + page.parts, chunks=listed.chunks | page.chunks)
        return listed

    async def try_decrypt_checksums(self, listed: PartsListed, customer_key: bytes | None, call: Call) -> PartsListed:
        """Return the page of parts with its checksums decrypted, if the request has a key that can decrypt them.

        Raises Refused (InvalidRequest) if the client's SSE-C key is not the key of the upload.
        """
        if customer_key is None and not listed.chunks:
            return listed
        try:
            asked = EncryptionChoice(None, customer_key=customer_key)
            key = await self._keys.unwrap_upload_key(listed.upload, listed.bucket.name, asked, call)
        except Refused, Unavailable:
            if customer_key is not None:
                raise
            return listed
        return replace(listed, parts=decrypt_part_heads(listed, key))
