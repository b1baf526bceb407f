"""Bucket settings: each is one value of a given type, which the metadata stores under a name.

Reads are linearizable, so a change applies from the next request on.
"""

import msgspec

from api.access.call import Call
from api.operations.buckets import Buckets
from cluster.errors import UNDECODABLE, Corrupt


class Setting[T]:
    """One setting. Its name and type are part of the storage format."""

    def __init__(self, name: str, kind: type[T]) -> None:
        self._name = name
        self._decode = msgspec.msgpack.Decoder(kind).decode

    async def get(self, buckets: Buckets, bucket: str, call: Call) -> T | None:
        """The value, None if it is not set. Raises Refused (NoSuchBucket), Corrupt (UnreadableSetting)."""
        found = await buckets.setting(bucket, self._name, call)
        if found.value is None:
            return None
        try:
            return self._decode(found.value)
        except UNDECODABLE as error:
            raise Corrupt("UnreadableSetting", f"setting {self._name!r} of bucket {bucket!r} is unreadable") from error

    async def put(self, buckets: Buckets, bucket: str, value: T | None, call: Call) -> None:
        """Set the value; None removes it. Raises Refused (NoSuchBucket, BadSetting)."""
        encoded = None if value is None else msgspec.msgpack.encode(value)
        await buckets.set_setting(bucket, self._name, encoded, call)
