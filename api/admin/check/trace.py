"""Finds the versions and uploads that reference given chunks, in one pass over all references."""

from collections.abc import Callable
from collections.abc import Set as AbstractSet

from api.client.progress import Meter
from api.data.chunk_rows import Place
from api.http.version_ids import id_of
from api.workers.throttle import throttled
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.queries.chunks import ListReferences, Reference

type OnObject = Callable[[Reference, set[Place]], object]
"""Called for each affected version or upload, with the searched chunks that the object references. The `Reference` only
identifies the object: its `chunk_ids` may be just a part of the object's chunks."""


async def trace(
    meta: MetaCalls, places: AbstractSet[Place], on_object: OnObject, progress: Meter | None = None
) -> None:
    """Find all versions and uploads that reference one of these chunks. Raises the errors of the metadata client."""
    if not places:
        return
    last: Reference | None = None
    found: set[Place] = set()
    progress = progress or Meter(None)
    progress.start("references searched for affected objects", None)
    async for page in meta.pages(ListReferences(), throttled):
        progress.add(len(page.references))
        for reference in page.references:
            hit = {(reference.scheme, chunk_id) for chunk_id in reference.chunk_ids} & places
            if not hit:
                continue
            if last is None or object_of(last) != object_of(
                reference
            ):  # an object may have many consecutive references
                if last is not None:
                    on_object(last, found)
                last, found = reference, set()
            found |= hit
    if last is not None:
        on_object(last, found)


def version_of(reference: Reference) -> str:
    """The id of the version; empty for an upload."""
    return "" if reference.upload_id else id_of(reference)


def object_of(reference: Reference) -> tuple[str, str, int, bytes]:
    """A value that is equal for all references of one version or upload."""
    return reference.bucket, reference.key, reference.revision, reference.upload_id
