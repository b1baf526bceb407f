"""Reads one multipart upload in progress, and the list of its parts."""

from api.access.call import Call
from api.operations.commits import read
from metaraft.protocol.client import Metadata
from metaraft.protocol.queries.uploads import GetUpload, ListParts, PartsListed, UploadFound


class UploadReads:
    """Operations that read one upload."""

    def __init__(self, meta: Metadata) -> None:
        self._meta = meta

    async def upload(self, bucket: str, key: str, upload_id: bytes, call: Call) -> UploadFound:
        """An upload in progress. Raises Refused (NoSuchBucket, NoSuchUpload)."""
        return await read(self._meta, GetUpload(bucket=bucket, key=key, upload_id=upload_id), call)

    async def parts(self, bucket: str, key: str, upload_id: bytes, after: int, limit: int, call: Call) -> PartsListed:
        """Parts with numbers above `after`, at most `limit` (up to 1,000).

        Raises Refused (NoSuchBucket, NoSuchUpload).
        """
        query = ListParts(bucket=bucket, key=key, upload_id=upload_id, after=after, limit=limit)
        return await read(self._meta, query, call)
