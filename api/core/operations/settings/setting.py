"""Bucket settings: each is one value of a given type, which the metadata stores under a name.

Reads are linearizable, so a change applies from the next request on.
"""

from collections.abc import Callable

import msgspec

from api.core.access.call import Call
from api.core.operations.buckets import Buckets, setting_etag
from cluster.errors import UNDECODABLE, Corrupt, suppress_unavailable


class Setting[T]:
    """A typed bucket setting. Its name and type are part of the storage format."""

    def __init__(self, name: str, kind: type[T]) -> None:
        self._name = name
        self._decode = msgspec.msgpack.Decoder(kind).decode

    async def get(self, buckets: Buckets, bucket: str, call: Call) -> T | None:
        """Return the setting's value, or None if it is not set. Raises Refused (NoSuchBucket), Corrupt
        (UnreadableSetting)."""
        return self._decode_stored_value(bucket, (await buckets.get_setting(bucket, self._name, call)).value)

    async def get_with_etag(self, buckets: Buckets, bucket: str, call: Call) -> tuple[T | None, str]:
        """Return the result of `get`, and the entity tag for a conditional `put`."""
        stored = (await buckets.get_setting(bucket, self._name, call)).value
        return self._decode_stored_value(bucket, stored), setting_etag(stored)

    async def put(
        self, buckets: Buckets, bucket: str, value: T | None, call: Call, if_match: tuple[str, ...] | None = None
    ) -> None:
        """Set the value; None removes it. Raises the errors of `Buckets.set_setting`."""
        await buckets.set_setting(bucket, self._name, _encode_value(value), call, if_match)

    async def update(
        self, buckets: Buckets, bucket: str, modify: Callable[[T | None], T | None], call: Call, change: object
    ) -> None:
        """Replace the value with the result of `modify`, and retry if a concurrent request modifies the setting.

        `change` identifies the request across its retries. Raises the errors of `get` and `put`.
        """
        while True:  # the call's deadline ends this loop
            before = (await buckets.get_setting(bucket, self._name, call)).value
            after = _encode_value(modify(self._decode_stored_value(bucket, before)))
            with suppress_unavailable("SettingChanged"):
                return await buckets.replace_setting(bucket, self._name, before, after, call, change)

    def _decode_stored_value(self, bucket: str, stored: bytes | None) -> T | None:
        try:
            return None if stored is None else self._decode(stored)
        except UNDECODABLE as error:
            raise Corrupt("UnreadableSetting", f"setting {self._name!r} of bucket {bucket!r} is unreadable") from error


def _encode_value(value: object) -> bytes | None:
    return None if value is None else msgspec.msgpack.encode(value)
