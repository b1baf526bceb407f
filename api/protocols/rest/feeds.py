"""REST handlers and JSON types for the change feed of a bucket.

A cursor identifies the cluster, the bucket and a revision. It is not signed, because it grants nothing and must stay
valid when the cluster key changes. A cluster that was restored from a backup has a new id, and so accepts no earlier
cursor.

Anybody may list a public bucket, but must not find out what it contained while it was private. So a guest (a reader of
such a bucket who lacks `_PAST_ACTIONS`) gets only the changes from now on. A guest's cursors have a signed suffix with
the revision of the access rules, and expire when the bucket's rules change.

The changes of a transaction are consecutive, and share the field `transaction`. All but its last change in the bucket
have `continues`, even if `prefix` or `limit` leaves the following ones out.
"""

import re
from functools import partial

import msgspec
from blake3 import blake3
from quart import Blueprint

from api.core.operations.feeds import ORIGIN_ACTION
from api.core.operations.permissions.access_modes import build_access_report
from api.protocols.rest.bodies import json_response
from api.protocols.rest.request import operations, request, services
from api.runtime.http.messages import Response
from api.runtime.http.timestamps import iso_time, parse_iso_ms
from api.runtime.openapi.operations import described
from cluster.errors import Refused, suppress_refused
from cluster.limits import KEY_BYTES_MAX, LIST_LIMIT_MAX
from metaraft.protocol.envelope import ObjectName
from metaraft.protocol.feed import Change
from metaraft.protocol.model import Bucket
from metaraft.protocol.queries.feeds import OLDEST_CURSOR, ReadChanges
from trilith._protocol.schema import BucketFeed, ChangeEntry, ChangePage

WAIT_S, WAIT_S_MAX = 20, 50
"""The default and the maximum time that a request waits for a change. Proxies time out after a minute."""

_CURSOR = re.compile(r"([0-9a-f]{8}\.[0-9a-f]{1,15})\.([1-9a-f][0-9a-f]{0,14})(?:\.([\w-]+))?")

_PAST_ACTIONS = ("s3:ListBucketVersions", ORIGIN_ACTION)
"""The actions that allow a caller to read the earlier entries in the change feed of a public bucket. Either action is
enough."""

blueprint = Blueprint("feeds", __name__)


class NewFeed(msgspec.Struct, forbid_unknown_fields=True):
    """The request body that switches a bucket's change feed on or off."""

    feed: bool


@blueprint.get("/buckets/<name:bucket>/feed")
@described(action="s3:GetBucketNotification", returns=BucketFeed)
async def get_feed() -> Response:
    """Get the state of the bucket's change feed: whether it is on, what keeps it on, and how much it stores."""
    return await _feed_response()


async def _feed_response() -> Response:
    state = await operations.feeds.state(request.bucket, request.call)
    if state is None:
        return json_response(200, BucketFeed(feed=False))
    feed, targets = state.feed, sorted({one.subscription.name for one in state.subscriptions})
    found = BucketFeed(True, feed.switched, targets, iso_time(feed.floor_ms), state.stored.bytes, feed.full)
    return json_response(200, found)


@blueprint.put("/buckets/<name:bucket>/feed")
@described(action="s3:PutBucketNotification", body=NewFeed, returns=BucketFeed)
async def put_feed() -> Response:
    """Switch the bucket's change feed on or off."""
    body = await request.read_json(
        NewFeed, 'like {"feed": true} or {"feed": false}', "the change feed setting, whose only field is feed"
    )
    await operations.feeds.set_enabled(request.bucket, request.call, on=body.feed)
    return await _feed_response()


@blueprint.get("/buckets/<name:bucket>/changes")
@described(action="s3:ListBucket", returns=ChangePage, query=("since", "prefix", "limit", "wait"))
async def list_changes() -> Response:
    """List the next changes of the bucket. If there are none, the request waits up to `wait` seconds, and then
    returns an empty page."""
    call, since = request.call, request.query.get("since")
    limit, wait_s = (
        _parse_integer_parameter("limit", 1, LIST_LIMIT_MAX),
        _parse_integer_parameter("wait", 0, WAIT_S_MAX, WAIT_S),
    )
    prefix = request.query.get("prefix", "")
    if len(prefix.encode()) > KEY_BYTES_MAX:
        raise Refused("InvalidArgument", f"the prefix must not exceed {KEY_BYTES_MAX} bytes")
    bucket = await operations.feeds.find_bucket(request.bucket, call)
    is_guest = await _has_only_public_access()
    since = None if is_guest and since == "start" else since
    query = ReadChanges(bucket.bucket_id, *_parse_since_parameter(bucket, since), prefix, limit)
    admitted = _access_revision_of_cursor(since) if is_guest else None
    try:
        found = await operations.feeds.read_changes(bucket, query, wait_s, call)
    except Refused as error:
        if error.code == "FeedOff" and query.after not in (None, OLDEST_CURSOR):
            raise Refused(
                "CursorExpired", f"{error.message}, so the changes after the cursor were not recorded"
            ) from None
        raise
    if admitted is not None and not services.authorizer.are_bucket_rules_unchanged(bucket.name, admitted):
        raise Refused("CursorExpired", "the access rules of the bucket have changed since the cursor was issued")
    cursor = partial(_format_public_reader_cursor, services.authorizer.revision) if is_guest else _format_cursor
    name = ObjectName(request.bucket, "")
    with_origin = bool(found.changes) and await services.authorizer.allows(ORIGIN_ACTION, name, call, request.context)
    entries = [
        _change_entry(cursor(bucket, change.revision), change, with_origin=with_origin) for change in found.changes
    ]
    page = ChangePage(entries, cursor(bucket, found.cursor), found.more)
    return json_response(200, page, ("cache-control", "no-store"))


async def _has_only_public_access() -> bool:
    """Return whether the caller is a guest: someone who may have access only because the bucket is public, and may
    not read its past changes."""
    call, name = request.call, request.bucket
    access = build_access_report(await services.authorizer.check_bucket_rules(name, call, lambda _: None), name)
    is_public = access.access != "private" or any(one.certain for one in access.still_public)
    if not is_public and call.principal.kind != "anonymous":
        return False
    for action in _PAST_ACTIONS:
        if await services.authorizer.allows(action, ObjectName(name, ""), call, request.context):
            return False
    return True


def _access_revision_of_cursor(since: str | None) -> int:
    """Return the revision of the access rules at which a guest's cursor was issued. Raises Refused (CursorExpired)
    if `since` is not a guest cursor."""
    if since is None:
        return services.authorizer.revision
    cursor, _, suffix = since.rpartition(".")
    with suppress_refused("InvalidCursor"):
        return int(services.cursors.open(("feed", cursor), suffix))
    raise Refused(
        "CursorExpired",
        f"reading the earlier changes of a public bucket requires the permission {_PAST_ACTIONS[0]}",
    )


def _format_public_reader_cursor(access_revision: int, bucket: Bucket, revision: int) -> str:
    cursor = _format_cursor(bucket, revision)
    return f"{cursor}.{services.cursors.seal(('feed', cursor), str(access_revision))}"


def _parse_since_parameter(bucket: Bucket, since: str | None) -> tuple[int | None, int | None]:
    """Parse `since` into (revision, time in milliseconds), of which at most one is set.

    Raises Refused: InvalidCursor if it is malformed, CursorExpired if it belongs to another bucket or cluster.
    """
    if since is None:
        return None, None
    if since == "start":
        return OLDEST_CURSOR, None
    if (cursor := _CURSOR.fullmatch(since)) is not None:
        if cursor[1] != _feed_id(bucket):
            message = (
                "the cursor belongs to another bucket or a deleted bucket, or was issued before a backup was restored"
            )
            raise Refused("CursorExpired", message)
        return int(cursor[2], 16), None
    if (since_ms := parse_iso_ms(since)) is None:
        raise Refused("InvalidCursor", f"since must be a cursor, a time in ISO 8601 or `start`, not {since[:60]!r}")
    return None, since_ms


def _feed_id(bucket: Bucket) -> str:
    return f"{blake3(services.config.cluster_id.encode()).hexdigest(4)}.{bucket.bucket_id:x}"


def _format_cursor(bucket: Bucket, revision: int) -> str:
    return f"{_feed_id(bucket)}.{revision:x}"


def _change_entry(cursor: str, change: Change, *, with_origin: bool) -> ChangeEntry:
    entry = ChangeEntry(
        cursor=cursor,
        time=iso_time(change.time_ms),
        kind=change.kind,
        key=change.key,
        version_id=change.version_id if change.versioned else None,
        delete_marker=change.is_marker,
        size=change.size,
        etag=change.etag,
        transaction=f"{change.transaction:x}" if change.transaction else "",
        continues=change.more,
    )
    if with_origin:
        origin = change.origin
        entry.user, entry.address, entry.request_id = origin.principal, origin.address, origin.request_id
    return entry


def _parse_integer_parameter(name: str, minimum: int, maximum: int, default: int | None = None) -> int:
    text = request.query.get(name)
    if text is None:
        return maximum if default is None else default
    if not (text.isascii() and text.isdigit() and len(text) < 10 and minimum <= int(text) <= maximum):
        raise Refused("InvalidArgument", f"{name} must be a number from {minimum} to {maximum}, not {text[:40]!r}")
    return int(text)
