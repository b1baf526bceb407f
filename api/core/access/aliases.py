"""Authorization support for aliases, which are read-only buckets that show a bucket's snapshots and history.

A request to an alias is authorized like the same request to its bucket, by the current rules. It additionally needs
`READ_SNAPSHOTS`, because a snapshot can contain objects that were deleted on purpose. An alias shows the objects of its
snapshot, but the bucket's current settings, and no multipart uploads.

An alias is not in the list of buckets. Once its snapshot is removed or its time has left the history, requests get
NoSuchBucket, and a running download either completes with the right bytes or fails.
"""

from api.core.access.call import Call
from api.core.access.policies.actions import READ_SNAPSHOTS
from cluster.errors import Refused
from metaraft.protocol.bucket_snapshots import parse_alias
from metaraft.protocol.client import Metadata
from metaraft.protocol.queries.buckets import GetBucket

_CACHE_MAX = 1024
"""The maximum number of snapshot aliases whose bucket names are cached."""

_READ_ACTION_PREFIXES = ("s3:Get", "s3:List", READ_SNAPSHOTS)


class SnapshotAliasResolver:
    """Resolves snapshot aliases to their buckets, with a cache.

    An alias never refers to a different bucket, so the cache is never wrong. A cached alias may have been deleted, but
    each query checks that the alias still exists.
    """

    def __init__(self, meta: Metadata) -> None:
        self._meta = meta
        self._names: dict[str, str] = {}

    async def bucket_of_alias(self, name: str, call: Call) -> str:
        """Return the name of the bucket behind a snapshot alias, or the name itself if it is not an alias. Raises
        Refused (NoSuchBucket), Unavailable."""
        if name in self._names or parse_alias(name) is None:
            return self._names.get(name, name)
        bucket = (await call.read(self._meta, GetBucket(name))).bucket
        if len(self._names) >= _CACHE_MAX:
            self._names.clear()
        self._names[name] = bucket.name
        return bucket.name


def check_alias_action_is_read_only(action: str, alias: str, call: Call) -> None:
    """Check that an action on a snapshot alias (a bucket name that addresses a snapshot) only reads. Raises Refused
    (AccessDenied) otherwise."""
    if not action.startswith(_READ_ACTION_PREFIXES):
        call.notes.record_denial("a snapshot alias is read-only")
        raise Refused(
            "AccessDenied",
            f"{alias!r} is a read-only view of an earlier state of a bucket, so {action} is not possible",
        )
