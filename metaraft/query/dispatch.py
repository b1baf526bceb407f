"""Answers queries from the rows: one function for each type of query. Pure reads over a `rows.Reader`, which is one
read transaction.
"""

from collections.abc import Callable
from typing import Any, NamedTuple

import msgspec

from cluster.errors import UNDECODABLE, Refused
from cluster.limits import LIST_LIMIT_MAX
from metaraft.protocol import queries
from metaraft.protocol.commands import AnyCommand
from metaraft.protocol.iam import queries as access
from metaraft.protocol.iam.changes import Subjects
from metaraft.protocol.model import Bucket, RepairProgress, SpaceInfo, UnderReplicated, Usage
from metaraft.protocol.queries import QueryResult
from metaraft.protocol.queries.bucket_snapshots import DiffBucket, GetSnapshots, ListSnapshotSummaries
from metaraft.protocol.queries.feeds import ChangedFeedsFound, WatchFeeds
from metaraft.protocol.queries.jobs import ListJobs, ListPairs
from metaraft.protocol.queries.node_keys import GetNodeKeys
from metaraft.protocol.queries.quotas import CheckRoom, GetQuotas, ListQuotas
from metaraft.protocol.queries.rehearsal import Rehearse, Rehearsed
from metaraft.protocol.queries.replication import GetReplication, ListBacklog, ListDifferences, ListLinks
from metaraft.protocol.queries.rewrites import GetQueued, ListQueued, ListRewrites, SurveyBucket
from metaraft.protocol.queries.sign_outs import GetSignOuts
from metaraft.protocol.queries.slices import ListShares
from metaraft.protocol.queries.targets import GetTarget, ListTargets
from metaraft.protocol.results import Failed, refused
from metaraft.query import (
    backups,
    chunks,
    edges,
    entities,
    feeds,
    identities,
    inventory,
    lifecycle,
    list_uploads,
    named_keys,
    node_keys,
    objects,
    quotas,
    replication,
    rewrites,
    targets,
    users,
)
from metaraft.query.bucket_snapshots import (
    diff_bucket,
    get_snapshots,
    list_snapshot_summaries,
    list_view_objects,
    list_view_versions,
)
from metaraft.query.jobs import list_jobs, list_pairs
from metaraft.query.list_objects import list_objects
from metaraft.query.list_versions import list_versions
from metaraft.query.present_time import RowsAtPresent
from metaraft.query.search import find_objects, find_view_objects
from metaraft.query.slices import list_shares
from metaraft.query.stripes import get_stripes, list_codings
from metaraft.rows.bucket_snapshots.snapshots import snapshot_at
from metaraft.rows.bucket_snapshots.view import View, view_of_alias
from metaraft.rows.classes import all_classes
from metaraft.rows.lookups import (
    BUCKET_NAME_CHARACTERS_MAX,
    access_changes_since,
    chunk_schemes,
    decode_bucket,
    decode_chunk,
    decode_name,
    decode_space,
    decode_usage,
    disks_of,
    find_bucket,
    is_converting,
    rows_below,
    state_of,
)
from metaraft.rows.overlay import Overlay
from metaraft.rows.pause import is_paused
from metaraft.rows.rewrites import find_progress
from metaraft.rows.savings import find_saving
from metaraft.rows.schema import (
    CHUNK_ID_BYTES,
    Kind,
    Reader,
    bucket_key,
    chunk_key,
    name_key,
    parse_scheme,
    setting_key,
    space_key,
    successor,
)
from metaraft.rows.sign_outs import sign_outs_in_force
from metaraft.state.machine import rehearse

_SETTING_NAME_CHARACTERS_MAX = 255  # far more than a name may have, and far less than the key of a row
_SPACES = range(1 << 32)

encode = msgspec.msgpack.Encoder().encode
_decode_request = msgspec.msgpack.Decoder(queries.QueryRequest).decode
_decode_query = msgspec.msgpack.Decoder(queries.AnyQuery).decode
_decode_command = msgspec.msgpack.Decoder(AnyCommand).decode
_decode_repair = msgspec.msgpack.Decoder(RepairProgress).decode
_decode_under_replicated = msgspec.msgpack.Decoder(UnderReplicated).decode


class Answer(NamedTuple):
    """An encoded `QueryResult`, the access revision of the rows that it was read from, and what has changed since the
    access revision of the request. With `can_wait`, the client prefers a later answer that has changes. With
    `needs_entry`, the query names a time that can be read once the log has a later entry."""

    encoded: bytes
    access_revision: int
    access_changes: Subjects = ()
    can_wait: bool = False
    needs_entry: bool = False


def run_query(rows: Reader, encoded: bytes, rows_max: int, elapsed_ms: int = 0) -> Answer:
    """The answer to an encoded `QueryRequest`. A query that scans reads at most `rows_max` rows. `elapsed_ms` has
    passed since the last entry.

    Raises Refused (BadQuery) if the request cannot be decoded, and Corrupt (RowRot) for a corrupt row.
    """
    try:
        request = _decode_request(encoded)
    except UNDECODABLE as error:
        raise Refused("BadQuery", f"the query is unknown or invalid: {error}") from error
    query = request.query
    if elapsed_ms and type(query) in _AT_PRESENT:
        rows = RowsAtPresent(rows, elapsed_ms)
    if request.space in _SPACES:
        found = _FUNCTIONS[type(query)](rows, request.space, query, rows_max)
    else:
        found = _no_such_space(request.space)
    can_wait = type(query) is WatchFeeds and isinstance(found, ChangedFeedsFound) and found.is_empty(query.after)
    needs_entry = type(found) is Failed and found.code == "TimeNotReached"
    return Answer(encode(found), *access_changes_since(rows, request.access_revision), can_wait, needs_entry)


def _usage(rows: Reader, bucket: Bucket) -> Usage:
    row = rows.get(bucket_key(bucket.space, bucket.bucket_id, Kind.BUCKET_USAGE))
    return Usage() if row is None else decode_usage(row)


def _get_bucket(rows: Reader, space: int, query: queries.buckets.GetBucket, _rows_max: int) -> QueryResult:
    bucket = find_bucket(rows, query.name)
    if isinstance(bucket, Failed):
        view = view_of_alias(rows, space, query.name)
        if isinstance(view, Failed):
            return view
        snapshot = snapshot_at(rows, view.bucket, view.revision)
        usage = _usage(rows, view.bucket) if isinstance(snapshot, Failed) else snapshot.usage
        return queries.buckets.BucketFound(view.bucket, usage)
    converting, rewriting = is_converting(rows, bucket), find_progress(rows, bucket)
    saved_bytes = find_saving(rows, bucket.space, bucket.bucket_id)
    return queries.buckets.BucketFound(bucket, _usage(rows, bucket), converting, rewriting, saved_bytes)


def _get_usage(rows: Reader, space: int, query: queries.buckets.GetUsage, rows_max: int) -> QueryResult:
    if query.bucket:
        bucket = find_bucket(rows, query.bucket)
        if isinstance(bucket, Failed):
            return bucket
        return queries.buckets.UsageFound(_usage(rows, bucket), 0, find_saving(rows, bucket.space, bucket.bucket_id))
    size, objects = 0, 0
    owners = space_key(space, Kind.OWNER_USAGE)
    for rows_read, (_, value) in enumerate(rows_below(rows, owners)):
        if rows_read == rows_max:
            return refused("TooManyOwners", f"more than {rows_max} accounts own objects")
        usage = decode_usage(value)
        size, objects = size + usage.bytes, objects + usage.objects
    return queries.buckets.UsageFound(Usage(size, objects), state_of(rows).buckets, find_saving(rows, space))


def _get_bucket_setting(
    rows: Reader, bucket: Bucket, query: queries.buckets.GetBucketSetting, _rows_max: int
) -> QueryResult:
    value = None
    if 0 < len(query.name) <= _SETTING_NAME_CHARACTERS_MAX:
        value = rows.get(setting_key(bucket.space, bucket.bucket_id, query.name))
    return queries.buckets.BucketSettingFound(bucket, value)


def _list_buckets(rows: Reader, _space: int, query: queries.buckets.ListBuckets, rows_max: int) -> QueryResult:
    limit = min(max(query.limit, 1), LIST_LIMIT_MAX)
    if len(query.prefix) > BUCKET_NAME_CHARACTERS_MAX:
        return queries.buckets.BucketsFound((), more=False)
    begin = name_key(query.prefix)
    after = query.after.partition("\x00")[0][:BUCKET_NAME_CHARACTERS_MAX]
    start = max(begin, name_key(after) + b"\x00") if after else begin
    buckets: list[Bucket] = []
    last = ""
    for rows_read, (_, value) in enumerate(rows.scan(start, successor(begin))):
        if rows_read == rows_max:
            return queries.buckets.BucketsFound(tuple(buckets), more=True, next_after=last)
        name = decode_name(value)
        row = rows.get(bucket_key(name.space, name.bucket_id))
        assert row is not None, "a NAME row names a bucket that exists"
        bucket = decode_bucket(row)
        if query.owner is None or bucket.owner == query.owner:
            if len(buckets) == limit:
                return queries.buckets.BucketsFound(tuple(buckets), more=True, next_after=last)
            buckets.append(bucket)
        last = bucket.name
    return queries.buckets.BucketsFound(tuple(buckets), more=False)


def _no_such_space(space: int) -> Failed:
    return refused("NoSuchSpace", f"there is no space {space}")


def _get_space(rows: Reader, space: int, query: queries.chunks.GetSpace, _rows_max: int) -> QueryResult:
    row = rows.get(space_key(space))
    if row is None:
        return _no_such_space(space)
    found = decode_space(row)
    count = rows.get(space_key(space, Kind.UNDER_REPLICATED))
    repair = rows.get(space_key(space, Kind.REPAIR))
    state = state_of(rows)
    version = state.host_changes + 1 if state.level >= 3 and query.known_disks is not None else 0
    conversions = space_key(space, Kind.CONVERSION)
    return queries.chunks.SpaceFound(
        SpaceInfo(
            space=space,
            revision=found.revision,
            horizon=found.horizon,
            disks=() if version and version == query.known_disks else tuple(disks_of(rows)),
            under_replicated=None if count is None else _decode_under_replicated(count),
            repair=None if repair is None else _decode_repair(repair),
            converting=rows.first(conversions, successor(conversions)) is not None,
            clock=state.clock,
            classes=all_classes(rows),
            paused=is_paused(rows),
            level=state.level,
        ),
        version,
    )


def _find_orphans(rows: Reader, space: int, query: queries.chunks.FindOrphans, rows_max: int) -> QueryResult:
    row = rows.get(space_key(space))
    if row is None:
        return _no_such_space(space)
    if len(query.chunk_ids) > rows_max:
        return refused("TooManyChunks", f"{len(query.chunk_ids)} chunks were asked for; at most {rows_max}")
    schemes = chunk_schemes(rows, space)
    orphans: list[bytes] = []
    known: list[bytes] = []
    needed: dict[bytes, tuple[int, tuple[bytes, ...]]] = {}
    for chunk_id in query.chunk_ids:
        if len(chunk_id) != CHUNK_ID_BYTES:
            continue
        found = {scheme: rows.get(chunk_key(space, scheme, chunk_id)) for scheme in schemes}
        chunks = {scheme: decode_chunk(value) for scheme, value in found.items() if value is not None}
        if any(query.disk_id in chunk.holders for chunk in chunks.values()):
            continue
        orphans.append(chunk_id)
        if chunks:
            known.append(chunk_id)
        referenced = {scheme: chunk for scheme, chunk in chunks.items() if chunk.count}
        if referenced:
            holders = {disk_id for chunk in referenced.values() for disk_id in chunk.holders}
            copies = max(1 if chunk.stripe else parse_scheme(scheme).disks for scheme, chunk in referenced.items())
            needed[chunk_id] = copies, tuple(sorted(holders))
    return queries.chunks.OrphansFound(tuple(orphans), decode_space(row).horizon, needed, tuple(known))


def _rehearse(rows: Reader, space: int, query: Rehearse, rows_max: int) -> QueryResult:
    overlay = Overlay(rows, query.changes)
    try:
        if query.command:
            result = encode(rehearse(overlay, space, _decode_command(query.command)))
        else:
            inner = _decode_query(query.query)
            result = encode(_FUNCTIONS[type(inner)](overlay, space, inner, rows_max))
    except Exception:  # noqa: BLE001 - a client's rows may break any invariant, and must not end the member
        result = encode(
            Failed("unavailable", "ChangedMeanwhile", "the metadata has changed during the check; try again")
        )
    return Rehearsed(result, overlay.written, tuple(overlay.read))


def _in_bucket(
    read: Callable[[Reader, Bucket, Any, int], QueryResult],
) -> Callable[[Reader, int, Any, int], QueryResult]:
    """Wrap the function of a query on a bucket: pass the bucket that the query names, or refuse NoSuchBucket."""

    def read_in_bucket(rows: Reader, _space: int, query: Any, rows_max: int) -> QueryResult:
        bucket = find_bucket(rows, query.bucket)
        return bucket if isinstance(bucket, Failed) else read(rows, bucket, query, rows_max)

    return read_in_bucket


def _or_alias(
    read: Callable[[Reader, Bucket, Any, int], QueryResult],
    read_past: Callable[[View, Any, int], QueryResult] | None = None,
) -> Callable[[Reader, int, Any, int], QueryResult]:
    """As `_in_bucket`, for a query that may name an alias. Without `read_past`, it reads what the bucket has now."""

    def read_in_bucket(rows: Reader, space: int, query: Any, rows_max: int) -> QueryResult:
        bucket = find_bucket(rows, query.bucket)
        if not isinstance(bucket, Failed):
            return read(rows, bucket, query, rows_max)
        view = view_of_alias(rows, space, query.bucket)
        if isinstance(view, Failed):
            return view
        return read(rows, view.bucket, query, rows_max) if read_past is None else read_past(view, query, rows_max)

    return read_in_bucket


def _no_uploads(view: View, _query: queries.uploads.ListUploads, _rows_max: int) -> QueryResult:
    return queries.uploads.UploadsFound(view.bucket, (), (), None)


_AT_PRESENT = frozenset(
    {
        queries.backups.ListBackups,
        queries.chunks.GetSpace,
        queries.edges.ListEdges,
        queries.feeds.GetFeed,
        queries.feeds.ListFeeds,
        queries.lifecycle.ListScans,
        ListJobs,
        ListSnapshotSummaries,
    }
)
"""The queries that report ages, or what is due."""

_FUNCTIONS: dict[type[Any], Callable[[Reader, int, Any, int], QueryResult]] = {
    queries.buckets.GetBucket: _get_bucket,
    queries.buckets.GetBucketSetting: _or_alias(_get_bucket_setting),
    queries.buckets.GetUsage: _get_usage,
    queries.buckets.ListBuckets: _list_buckets,
    queries.objects.GetObject: objects.get_object,
    queries.objects.GetParts: objects.get_parts,
    queries.chunks.GetHolders: objects.get_holders,
    queries.stripes.GetStripes: get_stripes,
    queries.stripes.ListCodings: list_codings,
    queries.chunks.CountGarbage: chunks.count_garbage,
    queries.chunks.FindOrphans: _find_orphans,
    queries.chunks.GetSliceScans: chunks.get_slice_scans,
    queries.chunks.FindChunks: chunks.find_chunks,
    queries.chunks.ListChunks: chunks.list_chunks,
    queries.chunks.ListReferences: chunks.list_references,
    queries.objects.ListObjects: _or_alias(list_objects, list_view_objects),
    queries.objects.ListVersions: _or_alias(list_versions, list_view_versions),
    queries.objects.FindObjects: _or_alias(find_objects, find_view_objects),
    DiffBucket: _in_bucket(diff_bucket),
    queries.uploads.GetUpload: _in_bucket(list_uploads.get_upload),
    queries.uploads.ListParts: _in_bucket(list_uploads.list_parts),
    queries.uploads.ListUploads: _or_alias(list_uploads.list_uploads, _no_uploads),
    queries.uploads.ListStaleUploads: list_uploads.list_stale_uploads,
    queries.feeds.GetFeed: _in_bucket(feeds.get_feed),
    queries.feeds.ListFeeds: feeds.list_feeds,
    queries.feeds.ReadChanges: feeds.read_changes,
    WatchFeeds: feeds.watch_feeds,
    queries.backups.ListBackups: backups.list_backups,
    queries.edges.ListEdges: edges.list_edges,
    queries.edges.ReadEvictions: edges.read_evictions,
    queries.lifecycle.GetLifecycle: _or_alias(lifecycle.get_lifecycle),
    queries.lifecycle.ListScans: lifecycle.list_scans,
    queries.named_keys.GetNamedKey: named_keys.get_named_key,
    queries.named_keys.FindOutdatedKeys: named_keys.find_outdated_keys,
    queries.named_keys.ListNamedKeys: named_keys.list_named_keys,
    queries.users.GetAccessKey: users.get_access_key,
    queries.users.GetUser: users.get_user,
    queries.users.ListUsers: users.list_users,
    queries.chunks.GetSpace: _get_space,
    queries.buckets.GetBucketAccess: _or_alias(identities.get_bucket_access),
    GetSnapshots: _in_bucket(get_snapshots),
    ListSnapshotSummaries: list_snapshot_summaries,
    ListJobs: list_jobs,
    ListPairs: list_pairs,
    queries.inventory.GetInventories: _or_alias(inventory.get_inventories),
    queries.inventory.ListInventories: inventory.list_inventories,
    queries.inventory.GetReportFiles: _in_bucket(inventory.get_report_files),
    GetQuotas: _or_alias(quotas.get_quotas),
    CheckRoom: _in_bucket(quotas.check_room),
    ListQuotas: quotas.list_quotas,
    GetSignOuts: lambda rows, _space, query, _rows_max: sign_outs_in_force(rows, query.owner),
    Rehearse: _rehearse,
    ListShares: list_shares,
    ListRewrites: rewrites.list_rewrites,
    ListQueued: _in_bucket(rewrites.list_queued),
    GetQueued: _in_bucket(rewrites.get_queued),
    SurveyBucket: _in_bucket(rewrites.survey_bucket),
    GetTarget: targets.get_target,
    ListTargets: targets.list_targets,
    GetNodeKeys: node_keys.get_node_keys,
    GetReplication: _or_alias(replication.get_replication),
    ListLinks: replication.list_links,
    ListDifferences: replication.list_differences,
    ListBacklog: replication.list_backlog,
    access.GetIdentity: identities.get_identity,
    access.GetRoleIdentity: identities.get_role_identity,
    access.GetEntity: entities.get_entity,
    access.ListEntities: entities.list_entities,
    access.ListMembers: entities.list_members,
    access.GetPolicyDocument: entities.get_policy_document,
    access.ListAccessKeys: entities.list_access_keys,
}
