"""Finds the versions and uploads that reference given chunks, in one pass over all references."""

from collections.abc import Callable
from collections.abc import Set as AbstractSet

import msgspec

from api.client.progress import ProgressMeter
from api.core.data.chunk_rows import ChunkKey
from api.operator.admin.check.bookmarks import Bookmarks
from api.runtime.http.version_ids import version_id_of
from api.runtime.workers.throttle import throttled
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.queries.chunks import ChunkReferences, ListReferences

type OnObject = Callable[[ChunkReferences, set[ChunkKey]], object]
"""A callback for each affected version or upload. It also receives the searched chunks that the object references.

The `ChunkReferences` only identifies the object: its `chunk_ids` may be just a part of the object's chunks.
"""

_HITS_MAX = 100_000
"""The number of matching chunk references (about 20 MB) after which the search stops saving its progress, to bound the
size of the progress file."""


class _ReferenceSearchProgress(msgspec.Struct):
    """The saved progress of a search for the chunks `places`. `hits` are the matching references before `cursor`."""

    places: set[ChunkKey]
    cursor: bytes | None = b""
    hits: list[ChunkReferences] = []


async def find_referencing_objects(
    meta: MetaCalls,
    chunk_keys: AbstractSet[ChunkKey],
    on_object: OnObject,
    progress: ProgressMeter | None = None,
    bookmarks: Bookmarks | None = None,
) -> None:
    """Call `on_object` for each version and upload that references one of the given chunks.

    Raises the errors of the metadata client.
    """
    if not chunk_keys:
        return
    last: ChunkReferences | None = None
    found: set[ChunkKey] = set()
    unreferenced = {*chunk_keys}

    def record_reference(reference: ChunkReferences) -> ChunkReferences | None:
        """Record an object's chunk references. Return them reduced to the chunks being searched for, or None if they
        include no such chunk.

        One object may have many consecutive entries of references.
        """
        nonlocal last, found
        if not (hit := {(reference.scheme, chunk_id) for chunk_id in reference.chunk_ids} & chunk_keys):
            return None
        if last is not None and object_identity(last) != object_identity(reference):
            on_object(last, found)
            found = set()
        last = reference
        found |= hit
        unreferenced.difference_update(hit)
        return msgspec.structs.replace(reference, chunk_ids=tuple(chunk_id for _, chunk_id in hit))

    progress, bookmarks = progress or ProgressMeter(None), bookmarks or Bookmarks()
    stored = bookmarks.load("trace", _ReferenceSearchProgress)
    traced = stored if stored and chunk_keys <= stored.places else _ReferenceSearchProgress(set())
    traced.places, traced.hits = {*chunk_keys}, [*filter(None, map(record_reference, traced.hits))]
    progress.start("chunk references checked for affected objects", None)
    if traced.cursor is not None:
        async for page in meta.pages(ListReferences(traced.cursor), throttled):
            progress.add(len(page.references))
            hits = [*filter(None, map(record_reference, page.references))]
            if len(traced.hits) < _HITS_MAX:
                traced.cursor = page.cursor
                traced.hits += hits
                bookmarks.update("trace", traced)
    if last is not None:
        on_object(last, found)
    if traced is stored:  # resumed search: a rename in the meantime may have moved a reference behind the cursor
        await find_referencing_objects(meta, unreferenced, on_object, progress)


def listed_version_id(reference: ChunkReferences) -> str:
    """Return the version id of the referencing object, or the empty string for an upload."""
    return "" if reference.upload_id else version_id_of(reference)


def object_identity(reference: ChunkReferences) -> tuple[str, str, int, bytes]:
    """Return a key that is equal for all references of one version or upload."""
    return reference.bucket, reference.key, reference.revision, reference.upload_id
