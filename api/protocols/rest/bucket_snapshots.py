"""REST routes for a bucket's snapshots, history and snapshot schedules, and for the differences between two points in
time."""

from quart import Blueprint

from api.core.access.policies.actions import CREATE_SNAPSHOTS, READ_SNAPSHOTS
from api.protocols.rest import descriptions
from api.protocols.rest.bodies import json_response
from api.protocols.rest.headers import parse_page_limit
from api.protocols.rest.listings import parse_start_marker, validate_key_fragment
from api.protocols.rest.request import operations, request, services
from api.runtime.http.messages import Response
from api.runtime.http.timestamps import iso_time
from api.runtime.openapi.operations import described
from cluster.errors import Refused
from cluster.limits import LIST_LIMIT_MAX
from metaraft.protocol.bucket_snapshots import Point, Schedule, Snapshot, bucket_alias_for_past_state
from metaraft.protocol.commands.bucket_snapshots import RemoveSnapshot, SetHistory, SetSchedules
from metaraft.protocol.model import Bucket, Usage
from metaraft.protocol.queries.bucket_snapshots import DiffBucket, Difference
from trilith._protocol import bucket_snapshots_schema as schema

MANAGE_SNAPSHOTS = "trilith:ManageSnapshots"
"""The action for all operations that can destroy a version that a snapshot or the history preserves."""

blueprint = Blueprint("bucket_snapshots", __name__)


@blueprint.get("/buckets/<name:bucket>/snapshots")
@described(action=READ_SNAPSHOTS, returns=schema.Past)
async def list_snapshots() -> Response:
    """List the bucket's snapshots, snapshot schedules and history settings, with the amount of data that they
    preserve."""
    found = await operations.snapshots.find(request.bucket, request.call)
    past, bucket = found.past, found.past.bucket
    body = schema.Past(
        [_snapshot_entry(bucket, listed.snapshot, listed.held) for listed in found.snapshots],
        [schema.Schedule(one.every_ms // 1000, one.keep) for one in past.schedules],
        None if past.oldest_ms is None else schema.History(bucket.history_ms // 1000, iso_time(past.oldest_ms)),
        past.kept.objects,
        past.kept.bytes,
        past.trimming,
    )
    return json_response(200, body)


@blueprint.post("/buckets/<name:bucket>/snapshots")
@described(action=CREATE_SNAPSHOTS, body=schema.NewSnapshot, returns=schema.SnapshotEntry, status=201)
async def take_snapshot() -> Response:
    """Take a snapshot of the bucket. Returns 201."""
    new = await request.read_json(schema.NewSnapshot, 'like {"label": "before-cleanup"}')
    bucket = (await operations.buckets.find(request.bucket, request.call)).bucket
    snapshot = await operations.snapshots.create(request.bucket, new.label, request.call)
    return json_response(201, _snapshot_entry(bucket, snapshot, Usage()))


@blueprint.delete("/buckets/<name:bucket>/snapshots/<name:label>")
@described(action=MANAGE_SNAPSHOTS, logged_as="snapshot")
async def remove_snapshot(label: str) -> Response:
    """Remove a snapshot. Returns 204. Data that only this snapshot preserved is freed in the background."""
    await operations.snapshots.commit_snapshot_command(RemoveSnapshot(request.bucket, label), request.call)
    return Response(204)


@blueprint.put("/buckets/<name:bucket>/history")
@described(action=MANAGE_SNAPSHOTS, body=schema.NewHistory)
async def put_history() -> Response:
    """Keep every state of the bucket for the given time window. Returns 204. Shortening the window discards the
    older history."""
    new = await request.read_json(schema.NewHistory, 'like {"window_s": 604800}')
    await operations.snapshots.commit_snapshot_command(SetHistory(request.bucket, 1000 * new.window_s), request.call)
    return Response(204)


@blueprint.delete("/buckets/<name:bucket>/history")
@described(action=MANAGE_SNAPSHOTS)
async def delete_history() -> Response:
    """Turn off the bucket's history. Returns 204. Data that only the history preserved is freed in the
    background."""
    await operations.snapshots.commit_snapshot_command(SetHistory(request.bucket, 0), request.call)
    return Response(204)


@blueprint.put("/buckets/<name:bucket>/schedules")
@described(action=MANAGE_SNAPSHOTS, body=schema.NewSchedules)
async def put_schedules() -> Response:
    """Replace all snapshot schedules of the bucket. Returns 204. The snapshots of a removed schedule are kept."""
    new = await request.read_json(schema.NewSchedules, 'like {"schedules": [{"every_s": 3600, "keep": 24}]}')
    schedules = tuple(Schedule(1000 * one.every_s, one.keep) for one in new.schedules)
    await operations.snapshots.commit_snapshot_command(SetSchedules(request.bucket, schedules), request.call)
    return Response(204)


@blueprint.post("/buckets/<name:bucket>/erase")
@described(action=MANAGE_SNAPSHOTS, returns=schema.KeyErased, query=("key",))
async def erase_key() -> Response:
    """Erase a deleted key from all snapshots and from the history."""
    done = await operations.snapshots.erase(request.bucket, request.key, request.call)
    return json_response(200, schema.KeyErased(done.versions, done.more))


@blueprint.get("/buckets/<name:bucket>/alias")
@described(action=READ_SNAPSHOTS, returns=schema.Alias, query=("at",))
async def get_alias() -> Response:
    """Get the name of the read-only bucket (alias) that shows a snapshot or a time in the history."""
    bucket, point, time_ms = await operations.snapshots.resolve_point_and_timestamp(
        request.bucket, require_snapshot_or_time_parameter("at"), request.call
    )
    return json_response(200, schema.Alias(bucket_alias_for_past_state(bucket, point), iso_time(time_ms)))


def require_snapshot_or_time_parameter(name: str) -> str:
    """Return the query parameter `name`, which is a snapshot label or a time. Raises Refused (InvalidArgument) if it is
    missing."""
    if not request.query.get(name):
        raise Refused("InvalidArgument", f"query parameter {name!r} is missing; set it to a snapshot label or a time")
    return request.query[name]


def _snapshot_entry(bucket: Bucket, snapshot: Snapshot, held: Usage) -> schema.SnapshotEntry:
    return schema.SnapshotEntry(
        label=snapshot.label,
        alias=bucket_alias_for_past_state(bucket, Point(revision=snapshot.revision)),
        created=iso_time(snapshot.created_ms),
        scheduled=bool(snapshot.every_ms),
        objects=snapshot.usage.objects,
        bytes=snapshot.usage.bytes,
        held_objects=held.objects,
        held_bytes=held.bytes,
    )


@blueprint.get("/buckets/<name:bucket>/diff")
@described(action="s3:ListBucket", returns=schema.DifferencePage, query=("from", "to", "prefix", "limit", "cursor"))
async def list_differences() -> Response:
    """List the keys whose objects differ between two points in time, in content, metadata, tags, ACL or encryption
    key.

    Also needs `trilith:ReadSnapshots`.
    """
    bucket, query, call = request.bucket, request.query, request.call
    await services.authorizer.require(READ_SNAPSHOTS, bucket, "", call, request.context)
    validate_key_fragment("prefix", prefix := query.get("prefix", ""))
    old = await operations.snapshots.resolve_point_in_time(bucket, require_snapshot_or_time_parameter("from"), call)
    new = await operations.snapshots.resolve_point_in_time(bucket, query["to"], call) if query.get("to") else None
    scope = ("diff", bucket, prefix, repr(old), repr(new))
    after, limit = parse_start_marker(services.cursors, query, scope), parse_page_limit(query, LIST_LIMIT_MAX)
    found = await operations.listing.list_differences(DiffBucket(bucket, old, new, prefix, after, limit), call)
    cursor = None if found.next_after is None else services.cursors.seal(scope, found.next_after)
    return json_response(200, schema.DifferencePage(list(map(_difference_entry, found.differences)), cursor))


def _difference_entry(difference: Difference) -> schema.Difference:
    old, new = (None if one is None else descriptions.object_entry(one) for one in (difference.old, difference.new))
    return schema.Difference(difference.key, difference.kind, old, new)
