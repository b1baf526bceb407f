"""MinIO's ListenBucketNotification, which `mc watch`, `mc mirror --watch` and MinIO's SDKs call.

The request is a GET of a bucket with one or more `events` parameters. The response is an endless stream with one JSON
document per line. A document has S3 event records, or no records if it is a keep-alive. As these clients expect, event
names begin with `s3:`, and keys are not encoded. The stream starts with the changes after the request. A client that
reconnects cannot specify a cursor, so the stream stays open while the metadata is unavailable.
"""

import time
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing
from functools import partial
from urllib.parse import parse_qsl

import msgspec
import trio
from msgspec.structs import replace

from api.core.access.authorizer import MISSING_OBJECT_CODES, Authorizer
from api.core.access.call import Call
from api.core.access.principal import Context
from api.core.events.changed_versions import read_changed_version
from api.core.events.notifications.rules import invalid_rule_error, is_known_event, wildcard_filter
from api.core.events.records import EventSource, change_kinds_of_event_types, event_record, minio_metadata
from api.core.operations.feeds import ORIGIN_ACTION, SWITCH_ACTION
from api.core.operations.operations import Operations
from api.protocols.s3.auth.authentication import SignatureAuthentication
from api.protocols.s3.formats.regions import Regions
from api.protocols.s3.permissions.condition_keys import request_condition_keys
from api.runtime.http.messages import Request, Response
from cluster.errors import Refused, Unavailable, suppress_refused
from cluster.limits import KEY_BYTES_MAX
from metaraft.protocol.envelope import ObjectName
from metaraft.protocol.feed import Change, ChangeOrigin
from metaraft.protocol.model import Bucket, Version, VersionSelector
from metaraft.protocol.queries.feeds import ReadChanges

OPERATION = "ListenBucketNotification"

PING_S = 10.0
"""The interval between keep-alive lines on an idle stream, as in MinIO. The write also detects a closed connection,
which stops the request."""

_RETRY_S = 1.0
_PING = b'{"Records":null}\n'
_HEADERS = (("content-type", "text/event-stream"), ("cache-control", "no-cache"), ("x-accel-buffering", "no"))


def is_bucket_event_stream_request(request: Request) -> bool:
    """Return whether a request to a bucket is a ListenBucketNotification call."""
    return request.method == "GET" and b"&events=" in b"&" + request.query


class BucketEventStreamHandler:
    """The handler for ListenBucketNotification. The caller needs the permission to list the requested prefix."""

    def __init__(
        self,
        authentication: SignatureAuthentication,
        authorizer: Authorizer,
        operations: Operations,
        regions: Regions,
        now: Callable[[], float] = time.time,
        *,
        with_metadata: bool,
    ) -> None:
        self._authentication = authentication
        self._authorizer = authorizer
        self._operations = operations
        self._feeds = operations.feeds
        self._with_metadata = with_metadata
        self._regions = regions
        self._now = now

    async def handle(self, request: Request, name: str) -> Response:
        """Return the endless stream of events. If the bucket's change feed is off, enable it if the caller is allowed
        to.

        Raises Refused for an invalid or unauthorized request, and Unavailable if the metadata cannot be reached.
        """
        request.notes.operation = OPERATION
        # `authenticate_s3_control_request` is used because it allows the repeated `events` parameter.
        sender = await self._authentication.authenticate_s3_control_request(request)
        pairs = parse_qsl(request.query.decode("latin-1"))
        events = [value for key, value in pairs if key == "events"]
        kinds = change_kinds_of_event_types(events)
        start, end = dict(pairs).get("prefix", ""), dict(pairs).get("suffix", "")
        prefix, matches = start.partition("*")[0], wildcard_filter(start, end)
        call = Call(sender.principal, request.deadline, request.request_id, notes=request.notes)
        facts = partial(request_condition_keys, request, OPERATION, {"prefix": prefix}, sender.signature, self._now())
        context = Context(request.client, facts)
        await self._authorizer.require("s3:ListBucket", name, "", call, context)
        for event in events:
            if event != "s3:*" and not is_known_event(event):
                raise invalid_rule_error("A specified event is not supported for notifications.", "events", event)
        if not kinds or len(start.encode()) > KEY_BYTES_MAX:
            message = (
                f"`events` must include at least one object event, and the prefix must not exceed {KEY_BYTES_MAX} bytes"
            )
            raise Refused("InvalidArgument", message)
        bucket, cursor = await self._ensure_feed_enabled(name, call, context)
        with_origin = await self._authorizer.allows(ORIGIN_ACTION, ObjectName(name, ""), call, context)
        source = EventSource(name, bucket.owner, self._regions.region_of(bucket))

        async def format_change(change: Change) -> bytes:
            if change.origin.quiet or change.kind not in kinds or not matches(change.key):
                return b""
            record = event_record(change if with_origin else replace(change, origin=ChangeOrigin()), source, "")
            record["eventName"], record["s3"]["object"]["key"] = f"s3:{record['eventName']}", change.key
            if self._with_metadata:
                record["s3"]["object"] |= minio_metadata(
                    await self._read_version_if_allowed(name, change, call, context)
                )
            return msgspec.json.encode({"Records": [record]}) + b"\n"

        query = ReadChanges(bucket.bucket_id, cursor, prefix=prefix)
        return Response(200, _HEADERS, stream=lambda: aclosing(self._stream_events(bucket, query, format_change, call)))

    async def _read_version_if_allowed(
        self, name: str, change: Change, stream_call: Call, context: Context
    ) -> Version | None:
        """Return the version that a change refers to, or None if it is gone or the caller may not read it.

        This uses a new `Call`, because a `Call` caches its authorization decisions.
        """
        call = self._operations.objects.with_new_deadline(
            Call(stream_call.principal, stream_call.deadline, stream_call.trace_id)
        )
        which = VersionSelector.from_version_id(change.version_id) if change.versioned else None
        action = "s3:GetObjectVersion" if change.versioned else "s3:GetObject"
        with suppress_refused("AccessDenied", *MISSING_OBJECT_CODES):
            if await self._authorizer.allows(action, ObjectName(name, change.key, which), call, context):
                return await read_changed_version(partial(call.read, self._operations.meta), name, change)
        return None

    async def _ensure_feed_enabled(self, name: str, call: Call, context: Context) -> tuple[Bucket, int]:
        """Enable the bucket's change feed if necessary, and return the bucket and the feed's current cursor."""
        bucket = await self._feeds.find_bucket(name, call)
        if bucket.feed:
            return bucket, (await self._feeds.read_changes(bucket, ReadChanges(bucket.bucket_id), 0, call)).cursor
        if not await self._authorizer.allows(SWITCH_ACTION, ObjectName(name, ""), call, context):
            message = (
                f"The change feed of this bucket is off, and switching it on requires the permission {SWITCH_ACTION}. "
                f"The bucket's owner can run `trilith bucket set {name} --feed`."
            )
            raise Refused("AccessDenied", message)
        cursor = await self._feeds.set_enabled(name, call, on=True)
        return await self._feeds.find_bucket(name, call), cursor

    async def _stream_events(
        self, bucket: Bucket, query: ReadChanges, format_change: Callable[[Change], Awaitable[bytes]], call: Call
    ) -> AsyncGenerator[bytes]:
        """Yield a JSON line for each matching change, and a keep-alive line when there is none.

        Raises Refused, which aborts the connection, if the caller loses the permission or the change feed is switched
        off.
        """
        yield _PING
        while not self._feeds.is_stopping:
            try:
                found = await self._feeds.read_changes(bucket, query, PING_S, call)
                # The caller's access key or session may have expired since the stream began.
                await call.authorization.reauthorize(call)
                lines = [await format_change(change) for change in found.changes]
            except Unavailable:
                await trio.sleep(_RETRY_S)
                yield _PING
                continue
            query = replace(query, after=found.cursor)
            yield b"".join(lines) or _PING
