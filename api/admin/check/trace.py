"""Finds the versions and uploads that reference given chunks, in one pass over all references."""

from collections.abc import Callable
from collections.abc import Set as AbstractSet

import trio

from api.data.chunk_rows import Place
from api.workers.throttle import throttled
from cluster.limits import Timings
from metaraft.protocol.client import Metadata
from metaraft.protocol.queries.chunks import ListReferences, Reference

type OnObject = Callable[[Reference, set[Place]], object]
"""Called for each affected version or upload, with the searched chunks that the object references. The `Reference` only
identifies the object: its `chunk_ids` may be just a part of the object's chunks."""


async def trace(meta: Metadata, places: AbstractSet[Place], timings: Timings, on_object: OnObject) -> None:
    """Find all versions and uploads that reference one of these chunks. Raises the errors of the metadata client."""
    if not places:
        return
    last: Reference | None = None
    found: set[Place] = set()
    cursor: bytes | None = b""
    while cursor is not None:
        async with throttled():
            deadline = trio.current_time() + timings.metadata_deadline_s
            page = await meta.read(ListReferences(cursor), deadline=deadline)
        for reference in page.references:
            hit = {(reference.scheme, chunk_id) for chunk_id in reference.chunk_ids} & places
            if not hit:
                continue
            if last is None or _object(last) != _object(reference):  # an object may have many consecutive references
                if last is not None:
                    on_object(last, found)
                last, found = reference, set()
            found |= hit
        cursor = page.cursor
    if last is not None:
        on_object(last, found)


def _object(reference: Reference) -> tuple[str, str, int, bytes]:
    return reference.bucket, reference.key, reference.revision, reference.upload_id
