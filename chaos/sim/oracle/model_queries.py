"""Computes the reference model's answer to each query. Refusals are compared only by their code."""

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from msgspec.structs import replace

from chaos.sim.oracle.model import CHUNK_BYTES, ROWS_MAX, chunk_ids_of_parts, refusal_with_code, results_equal
from chaos.sim.oracle.model_bucket_snapshots import SnapshotModel
from cluster.feature_level import LEVEL
from metaraft.protocol.bucket_snapshots import Point, bucket_alias_for_past_state
from metaraft.protocol.model import (
    AssembledBody,
    Bucket,
    ChunkRef,
    Inline,
    Parts,
    SpaceInfo,
    UploadedPart,
    Usage,
    Version,
)
from metaraft.protocol.queries import AnyQuery, QueryResult
from metaraft.protocol.queries.buckets import BucketFound, BucketsFound, GetBucket, ListBuckets
from metaraft.protocol.queries.chunks import GetHolders, GetSpace, HoldersFound, SpaceFound
from metaraft.protocol.queries.objects import GetObject, ListedObject, ListObjects, ObjectFound, ObjectsFound
from metaraft.protocol.queries.uploads import ListParts, PartsListed


def answer_matches_model(model: SnapshotModel, query: AnyQuery, answer: QueryResult) -> bool:
    """Return whether the model gives this answer to the query.

    Two fields are ignored because the model does not track them: when a snapshot's version was overwritten or deleted
    (`ended`), and the clock's ranges of dates.
    """
    if isinstance(answer, ObjectFound) and answer.version.ended:
        answer = replace(answer, version=replace(answer.version, ended=0))
    if isinstance(answer, SpaceFound) and (clock := answer.space.clock):
        answer = replace(answer, space=replace(answer.space, clock=replace(clock, ranges=())))
    return results_equal(expected_answer(model, query), answer)


def expected_answer(model: SnapshotModel, query: AnyQuery) -> QueryResult:
    """Return the answer that the model gives to a query."""
    found: QueryResult = _QUERIES[type(query)](model, query)
    return found


def _resolve_bucket_and_objects(model: SnapshotModel, name: str) -> tuple[Bucket | None, Mapping[str, Version]]:
    """Resolve a bucket name or a snapshot alias, and return the bucket and the objects that it shows."""
    if name in model.buckets:
        return model.buckets[name], {key: version for (bucket, key), version in model.objects.items() if bucket == name}
    for taken in model.snapshots:
        if (
            bucket_alias_for_past_state(bucket := model.buckets[taken.bucket], Point(revision=taken.snapshot.revision))
            == name
        ):
            return bucket, taken.objects
    return None, {}


def _get_bucket(model: SnapshotModel, query: GetBucket) -> QueryResult:
    bucket = model.buckets.get(query.name)
    if bucket is None:
        return refusal_with_code("NoSuchBucket")
    sizes = [version.size for (name, _), version in model.objects.items() if name == query.name]
    return BucketFound(bucket, Usage(sum(sizes), len(sizes)))


def _list_buckets(model: SnapshotModel, _query: ListBuckets) -> QueryResult:
    return BucketsFound(tuple(model.buckets[name] for name in sorted(model.buckets)), more=False)


def _get_object(model: SnapshotModel, query: GetObject) -> QueryResult:
    """Return the current version of an object, its parts if it came from a multipart upload, and the disks that store
    its chunks."""
    bucket, versions = _resolve_bucket_and_objects(model, query.bucket)
    if bucket is None:
        return refusal_with_code("NoSuchBucket")
    version = versions.get(query.key)
    if version is None:
        return refusal_with_code("NoSuchKey")
    names: tuple[bytes, ...] = ()
    parts: tuple[UploadedPart, ...] = ()
    match version.body if query.with_holders else None:
        case Parts(own):
            names = tuple(ref.chunk_id for part in own for ref in part.chunks)
        case AssembledBody(upload_id):
            completed = model.completed[upload_id].parts
            parts = tuple(UploadedPart(head, _chunk_references(chunks)) for head, chunks in completed)
            names = chunk_ids_of_parts(completed)
    key = query.key if isinstance(version.body, Parts | AssembledBody) else ""
    holders = {name: model.chunks[name].holders for name in names}
    return ObjectFound(bucket, version, holders, parts, key=key, alias=query.bucket * (query.bucket != bucket.name))


def _get_chunk_locations(model: SnapshotModel, query: GetHolders) -> QueryResult:
    return HoldersFound({name: model.chunks[name] for name in query.chunk_ids if name in model.chunks})


def _get_space(model: SnapshotModel, _query: GetSpace) -> QueryResult:
    disks = tuple(model.disks[disk_id] for disk_id in sorted(model.disks))
    return SpaceFound(
        SpaceInfo(
            1, model.revision, model.horizon, disks, clock=model.clock, level=LEVEL, collected_ms=model.collected_ms
        )
    )


def _list_parts(model: SnapshotModel, query: ListParts) -> QueryResult:
    bucket = model.buckets.get(query.bucket)
    if bucket is None:
        return refusal_with_code("NoSuchBucket")
    begun = model.find_open_upload(query.bucket, query.key, query.upload_id)
    if begun is None:
        return refusal_with_code("NoSuchUpload")
    heads = [begun.parts[number][0] for number in sorted(begun.parts) if number > query.after]
    return PartsListed(bucket, begun.upload, tuple(heads[: query.limit]), more=len(heads) > query.limit)


def _list_objects(model: SnapshotModel, query: ListObjects) -> QueryResult:
    """Return one page of keys and common prefixes."""
    bucket, versions = _resolve_bucket_and_objects(model, query.bucket)
    if bucket is None:
        return refusal_with_code("NoSuchBucket")
    objects: list[ListedObject] = []
    prefixes: list[str] = []
    last: str | None = None
    passed = _common_prefix(query.after, query) if query.after else None
    more = False
    for key in sorted(versions):
        group = _common_prefix(key, query)
        if not key.startswith(query.prefix) or key <= query.after or (group is not None and group == passed):
            continue
        if len(objects) + len(prefixes) == min(query.limit, ROWS_MAX):
            more = True
            break
        if group is None:
            objects.append(_to_listed_object(key, versions[key]))
            last = key
        else:
            prefixes.append(group)
            last = passed = group
    return ObjectsFound(tuple(objects), tuple(prefixes), last if more else None, bucket)


def _chunk_references(names: Iterable[bytes]) -> tuple[ChunkRef, ...]:
    return tuple(ChunkRef(name, 0, CHUNK_BYTES, CHUNK_BYTES) for name in names)


def _common_prefix(key: str, query: ListObjects) -> str | None:
    """Return the common prefix under which a listing groups the key, or None if the key is listed individually."""
    if not query.delimiter or not key.startswith(query.prefix):
        return None
    head, found, _ = key[len(query.prefix) :].partition(query.delimiter)
    return query.prefix + head + found if found else None


def _to_listed_object(key: str, version: Version) -> ListedObject:
    return ListedObject(
        key,
        version.revision,
        version.created_ms,
        version.size,
        version.etag,
        version.content_type,
        version.owner,
        None,
        is_inline=isinstance(version.body, Inline),
    )


_QUERIES: dict[type[Any], Callable[[SnapshotModel, Any], QueryResult]] = {
    GetBucket: _get_bucket,
    ListBuckets: _list_buckets,
    GetObject: _get_object,
    GetHolders: _get_chunk_locations,
    GetSpace: _get_space,
    ListParts: _list_parts,
    ListObjects: _list_objects,
}
