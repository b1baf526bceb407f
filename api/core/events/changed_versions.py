"""Reads the object version that a change refers to, because the change feed does not record content types or
metadata."""

from collections.abc import Awaitable, Callable

from cluster.errors import suppress_refused
from metaraft.protocol.feed import Change
from metaraft.protocol.model import Version, VersionSelector
from metaraft.protocol.queries.objects import GetObject, ObjectFound
lazy from api.core.events.records import REMOVAL_KINDS


async def read_changed_version(
    read: Callable[[GetObject], Awaitable[ObjectFound]], bucket: str, change: Change
) -> Version | None:
    """Return the object version that a change created or modified, or None if the version has since been deleted."""
    if change.kind not in REMOVAL_KINDS:
        with suppress_refused("NoSuchBucket", "NoSuchKey", "NoSuchVersion"):
            found = await read(
                GetObject(bucket, change.key, False, VersionSelector(None if change.null else change.version))
            )
            if found.version.revision == change.version:
                return found.version
    return None
