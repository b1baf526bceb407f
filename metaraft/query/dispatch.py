"""Dispatches each query to the function for its type. The functions only read from a `rows.Reader`, which is one read
transaction."""

from typing import Any, NamedTuple, cast

import msgspec

from cluster.errors import UNDECODABLE, Refused
from metaraft.protocol import queries
from metaraft.protocol.commands import AnyCommand
from metaraft.protocol.iam import queries as access
from metaraft.protocol.iam.changes import Subjects
from metaraft.protocol.model import RepairProgress, SpaceInfo, UnderReplicated, Usage, parse_scheme
from metaraft.protocol.queries import QueryResult
from metaraft.protocol.queries.bucket_snapshots import DiffBucket, GetSnapshots, ListSnapshotSummaries
from metaraft.protocol.queries.dry_run import DryRunCommand, DryRunOutcome
from metaraft.protocol.queries.feeds import ChangedFeedsFound, WatchFeeds
from metaraft.protocol.queries.full_pages import FillPage, Listing, Page
from metaraft.protocol.queries.jobs import ListJobPairs, ListJobs
from metaraft.protocol.queries.node_keys import GetNodeKeys
from metaraft.protocol.queries.quotas import GetQuotas, ListQuotas
from metaraft.protocol.queries.replication import GetReplication, ListBacklog, ListDifferences, ListLinks
from metaraft.protocol.queries.rewrites import EstimateRewrite, GetQueuedVersion, ListQueuedRewrites, ListRewrites
from metaraft.protocol.queries.sign_outs import GetSignOuts
from metaraft.protocol.queries.slices import ListStewardShares
from metaraft.protocol.queries.targets import GetTarget, ListTargets
from metaraft.protocol.results import Failed, refused
from metaraft.protocol.standbys import Standby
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
    quotas,
    replication,
    rewrites,
    targets,
    users,
)
from metaraft.query.bucket_snapshots import (
    diff_bucket_states,
    get_snapshots,
    list_snapshot_summaries,
)
from metaraft.query.buckets import bucket_usage
from metaraft.query.current_time import RowsAtCurrentTime
from metaraft.query.frequent import (
    FREQUENT_QUERY_FUNCTIONS,
    QueryFunction,
    with_bucket_lookup,
    with_bucket_or_alias_lookup,
)
from metaraft.query.full_pages import fill_listing_page
from metaraft.query.jobs import list_job_source_target_pairs, list_jobs
from metaraft.query.slices import list_steward_shares
from metaraft.query.standbys import list_standbys
from metaraft.query.stripes import list_erasure_schemes
from metaraft.rows.classes import all_storage_classes
from metaraft.rows.lookups import (
    access_changes_since,
    all_disks,
    decode_chunk,
    decode_space,
    decode_usage,
    find_bucket,
    read_cluster_state,
    rows_with_prefix,
    schemes_with_chunk_rows,
)
from metaraft.rows.overlay import DryRunOverlay
from metaraft.rows.pause import is_paused
from metaraft.rows.savings import read_compression_saving
from metaraft.rows.schema import (
    CHUNK_ID_BYTES,
    Kind,
    Reader,
    chunk_key,
    prefix_range_end,
    space_key,
)
from metaraft.rows.sign_outs import effective_sign_outs
from metaraft.rows.standbys import all_standbys
from metaraft.state.machine import apply_as_dry_run

_SPACES = range(1 << 32)

encode = msgspec.msgpack.Encoder().encode
_decode_request = msgspec.msgpack.Decoder(queries.QueryRequest).decode
_decode_query = msgspec.msgpack.Decoder(queries.AnyQuery).decode
_decode_command = msgspec.msgpack.Decoder(AnyCommand).decode
_decode_repair = msgspec.msgpack.Decoder(RepairProgress).decode
_decode_under_replicated = msgspec.msgpack.Decoder(UnderReplicated).decode


class QueryAnswer(NamedTuple):
    """An encoded `QueryResult`, with the access revision at which it was read and the access changes since the revision
    in the request.

    `can_wait` means that the result of a long poll is empty, so the member may delay its response. `needs_entry` means
    that the query refers to a time that can only be read once the log has a later entry.

    `is_fenced` describes the rows that were read. The queries for the space and for the standbys also set `standbys`.
    """

    encoded: bytes
    access_revision: int
    access_changes: Subjects = ()
    can_wait: bool = False
    needs_entry: bool = False
    is_fenced: bool = False
    standbys: tuple[Standby, ...] | None = None


def run_query(rows: Reader, encoded: bytes, rows_max: int, elapsed_ms: int = 0) -> QueryAnswer:
    """Decode a `QueryRequest`, run it and return the encoded result.

    A query that scans reads at most `rows_max` rows. `elapsed_ms` is the time since the last log entry. Raises Refused
    (BadQuery) if the request cannot be decoded, and Corrupt (RowRot) for a corrupt row.
    """
    try:
        request = _decode_request(encoded)
    except UNDECODABLE as error:
        raise Refused("BadQuery", f"the query is unknown or invalid: {error}") from error
    query = request.query
    if elapsed_ms and type(query) in _QUERIES_NEEDING_CURRENT_TIME:
        rows = RowsAtCurrentTime(rows, elapsed_ms)
    if request.space in _SPACES:
        found = _QUERY_FUNCTIONS[type(query)](rows, request.space, query, rows_max)
    else:
        found = _no_such_space(request.space)
    can_wait = type(query) is WatchFeeds and isinstance(found, ChangedFeedsFound) and found.is_empty(query.after)
    needs_entry = type(found) is Failed and found.code == "TimeNotReached"
    state = read_cluster_state(rows)
    revision, changes = access_changes_since(rows, request.access_revision, state)
    standbys = all_standbys(rows) if type(query) in _QUERIES_CHECKING_STANDBYS else None
    return QueryAnswer(encode(found), revision, changes, can_wait, needs_entry, bool(state.fenced_by), standbys)


def _get_usage(rows: Reader, space: int, query: queries.buckets.GetUsage, rows_max: int) -> QueryResult:
    if query.bucket:
        bucket = find_bucket(rows, query.bucket)
        if isinstance(bucket, Failed):
            return bucket
        return queries.buckets.UsageFound(
            bucket_usage(rows, bucket), 0, read_compression_saving(rows, bucket.space, bucket.bucket_id)
        )
    size, objects = 0, 0
    owners = space_key(space, Kind.OWNER_USAGE)
    for rows_read, (_, value) in enumerate(rows_with_prefix(rows, owners)):
        if rows_read == rows_max:
            return refused(
                "TooManyOwners", f"cannot compute the total usage, because more than {rows_max} accounts own objects"
            )
        usage = decode_usage(value)
        size, objects = size + usage.bytes, objects + usage.objects
    return queries.buckets.UsageFound(
        Usage(size, objects), read_cluster_state(rows).buckets, read_compression_saving(rows, space)
    )


def _fill_listing_page(rows: Reader, space: int, query: FillPage, rows_max: int) -> QueryResult:
    def scan(listing: Listing) -> Page | Failed:
        return cast("Page | Failed", _QUERY_FUNCTIONS[type(listing)](rows, space, listing, rows_max))

    return fill_listing_page(rows, query, scan)


def _no_such_space(space: int) -> Failed:
    return refused("NoSuchSpace", f"the metadata has no space with the id {space}")


def _get_space(rows: Reader, space: int, query: queries.chunks.GetSpace, _rows_max: int) -> QueryResult:
    row = rows.get(space_key(space))
    if row is None:
        return _no_such_space(space)
    found = decode_space(row)
    under_replicated_row = rows.get(space_key(space, Kind.UNDER_REPLICATED))
    repair = rows.get(space_key(space, Kind.REPAIR))
    state = read_cluster_state(rows)
    version = state.host_changes + 1 if query.known_disks is not None else 0
    conversions, standbys = space_key(space, Kind.CONVERSION), all_standbys(rows)
    return queries.chunks.SpaceFound(
        SpaceInfo(
            space=space,
            revision=found.revision,
            horizon=found.horizon,
            disks=() if version and version == query.known_disks else tuple(all_disks(rows)),
            under_replicated=None if under_replicated_row is None else _decode_under_replicated(under_replicated_row),
            repair=None if repair is None else _decode_repair(repair),
            converting=rows.first(conversions, prefix_range_end(conversions)) is not None,
            clock=state.clock,
            classes=all_storage_classes(rows),
            paused=is_paused(rows),
            level=state.level,
            collected_ms=state.collected_ms,
            standbys=len(standbys),
            fenced_by=state.fenced_by,
            is_handing_over=any(one.is_handing_over for one in standbys),
        ),
        version,
    )


def _find_orphan_chunks(rows: Reader, space: int, query: queries.chunks.FindOrphans, rows_max: int) -> QueryResult:
    row = rows.get(space_key(space))
    if row is None:
        return _no_such_space(space)
    if len(query.chunk_ids) > rows_max:
        return refused(
            "TooManyChunks", f"the query lists {len(query.chunk_ids)} chunks, but at most {rows_max} are allowed"
        )
    schemes = schemes_with_chunk_rows(rows, space)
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


def _dry_run_command(rows: Reader, space: int, query: DryRunCommand, rows_max: int) -> QueryResult:
    overlay = DryRunOverlay(rows, query.changes)
    try:
        if query.command:
            result = encode(apply_as_dry_run(overlay, space, _decode_command(query.command)))
        else:
            inner = _decode_query(query.query)
            result = encode(_QUERY_FUNCTIONS[type(inner)](overlay, space, inner, rows_max))
    except Exception:  # noqa: BLE001 - client-supplied rows must not crash the member
        result = encode(
            Failed("unavailable", "ChangedMeanwhile", "the metadata has changed during the check; try again")
        )
    return DryRunOutcome(result, overlay.written, tuple(overlay.read))


_QUERIES_CHECKING_STANDBYS = frozenset({queries.chunks.GetSpace, queries.standbys.ListStandbys})
"""The queries from which a leader learns for which standbys it must wait after a start."""

_QUERIES_NEEDING_CURRENT_TIME = frozenset(
    {
        queries.backups.ListBackups,
        queries.chunks.GetSpace,
        queries.edges.ListEdges,
        queries.feeds.GetFeed,
        queries.feeds.ListFeeds,
        queries.lifecycle.ListLifecycleScans,
        ListJobs,
        ListSnapshotSummaries,
    }
)
"""The queries that report ages or due work, and therefore need the clock advanced to the current time."""

_QUERY_FUNCTIONS: dict[type[Any], QueryFunction] = {
    **FREQUENT_QUERY_FUNCTIONS,
    queries.buckets.GetUsage: _get_usage,
    queries.stripes.ListErasureSchemes: list_erasure_schemes,
    queries.chunks.CountGarbage: chunks.count_garbage_chunks,
    queries.chunks.FindOrphans: _find_orphan_chunks,
    queries.chunks.GetSliceScans: chunks.get_repair_scan_progress,
    queries.chunks.FindChunks: chunks.find_chunks,
    queries.chunks.ListChunks: chunks.list_chunks,
    queries.chunks.ListReferences: chunks.list_chunk_references,
    DiffBucket: with_bucket_lookup(diff_bucket_states),
    FillPage: _fill_listing_page,
    queries.uploads.ListStaleUploads: list_uploads.list_stale_uploads,
    queries.feeds.GetFeed: with_bucket_lookup(feeds.get_feed),
    queries.feeds.ListFeeds: feeds.list_feeds,
    queries.feeds.ReadChanges: feeds.read_feed_changes,
    WatchFeeds: feeds.find_changed_feeds,
    queries.backups.ListBackups: backups.list_backups,
    queries.edges.ListEdges: edges.list_edges,
    queries.standbys.ListStandbys: list_standbys,
    queries.edges.ReadEvictions: edges.read_cache_evictions,
    queries.lifecycle.ListLifecycleScans: lifecycle.list_lifecycle_scans,
    queries.lifecycle.SampleKeys: with_bucket_lookup(lifecycle.sample_evenly_spaced_keys),
    queries.named_keys.GetNamedKey: named_keys.get_named_key,
    queries.named_keys.FindOutdatedKeys: named_keys.find_uses_of_outdated_keys,
    queries.named_keys.ListNamedKeys: named_keys.list_named_keys,
    queries.users.GetAccessKey: users.get_access_key,
    queries.users.GetUser: users.get_user,
    queries.users.ListUsers: users.list_users,
    queries.chunks.GetSpace: _get_space,
    queries.buckets.GetBucketAccess: with_bucket_or_alias_lookup(identities.get_bucket_access),
    GetSnapshots: with_bucket_lookup(get_snapshots),
    ListSnapshotSummaries: list_snapshot_summaries,
    ListJobs: list_jobs,
    ListJobPairs: list_job_source_target_pairs,
    queries.inventory.GetInventories: with_bucket_or_alias_lookup(inventory.get_inventories),
    queries.inventory.ListInventories: inventory.list_inventories,
    queries.inventory.GetReportFiles: with_bucket_lookup(inventory.get_report_files),
    GetQuotas: with_bucket_or_alias_lookup(quotas.get_quotas),
    ListQuotas: quotas.list_quotas,
    GetSignOuts: lambda rows, _space, query, _rows_max: effective_sign_outs(rows, query.owner),
    DryRunCommand: _dry_run_command,
    ListStewardShares: list_steward_shares,
    ListRewrites: rewrites.list_rewrites,
    ListQueuedRewrites: with_bucket_lookup(rewrites.list_queued_rewrites),
    GetQueuedVersion: with_bucket_lookup(rewrites.get_version_queued_for_rewrite),
    EstimateRewrite: with_bucket_lookup(rewrites.estimate_rewrite),
    GetTarget: targets.get_target,
    ListTargets: targets.list_targets,
    GetNodeKeys: node_keys.get_node_keys,
    GetReplication: with_bucket_or_alias_lookup(replication.get_replication),
    ListLinks: replication.list_links,
    ListDifferences: replication.list_verification_differences,
    ListBacklog: replication.list_replication_backlog,
    access.GetIdentity: identities.get_access_key_identity,
    access.GetRoleIdentity: identities.get_role_identity,
    access.GetEntity: entities.get_entity,
    access.ListEntities: entities.list_entities,
    access.ListEntityMembers: entities.list_entity_members,
    access.GetPolicyDocument: entities.get_policy_document,
    access.ListAccessKeys: entities.list_access_keys,
    access.FindHeldPolicies: entities.find_held_policies,
}
