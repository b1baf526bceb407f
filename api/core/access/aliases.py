"""What authorization must know about aliases, the read-only buckets that show a bucket's snapshots and history.

A request to an alias is decided as the same request to its bucket, by today's rules. It needs `READ_SNAPSHOTS` too.
"""

from api.core.access.call import Call
from api.core.access.policies.actions import READ_SNAPSHOTS
from cluster.errors import Refused
from metaraft.protocol.bucket_snapshots import parse_alias
from metaraft.protocol.client import Metadata
from metaraft.protocol.queries.buckets import GetBucket

_CACHE_MAX = 1024
"""Aliases whose buckets are cached."""

_READING = ("s3:Get", "s3:List", READ_SNAPSHOTS)


class Aliases:
    """Finds the buckets of aliases. An alias never names another bucket, so the cache is never wrong. It may be out of
    date, but each query checks that the alias still exists."""

    def __init__(self, meta: Metadata) -> None:
        self._meta = meta
        self._names: dict[str, str] = {}

    async def bucket_of(self, name: str, call: Call) -> str:
        """The name of an alias's bucket; any other name itself. Raises Refused (NoSuchBucket), Unavailable."""
        if name in self._names or parse_alias(name) is None:
            return self._names.get(name, name)
        bucket = (await call.read(self._meta, GetBucket(name))).bucket
        if len(self._names) >= _CACHE_MAX:
            self._names.clear()
        self._names[name] = bucket.name
        return bucket.name


def refuse_change(action: str, alias: str, call: Call) -> None:
    """Raises Refused (AccessDenied) unless the action only reads."""
    if not action.startswith(_READING):
        call.notes.refuse("an alias is read-only")
        raise Refused(
            "AccessDenied", f"{alias!r} shows a bucket as it was and is read-only, so {action} is not possible"
        )
