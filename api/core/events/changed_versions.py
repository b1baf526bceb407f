"""Reads the version of a change, because a feed does not record content types and metadata."""

from collections.abc import Awaitable, Callable

from api.core.events.records import REMOVING
from cluster.errors import suppress_refused
from metaraft.protocol.feed import Change
from metaraft.protocol.model import Version, Which
from metaraft.protocol.queries.objects import GetObject, ObjectFound


async def changed_version(
    read: Callable[[GetObject], Awaitable[ObjectFound]], bucket: str, change: Change
) -> Version | None:
    """The changed version, unless it is gone."""
    if change.kind not in REMOVING:
        with suppress_refused("NoSuchBucket", "NoSuchKey", "NoSuchVersion"):
            found = await read(GetObject(bucket, change.key, False, Which(None if change.null else change.version)))
            if found.version.revision == change.version:
                return found.version
    return None
