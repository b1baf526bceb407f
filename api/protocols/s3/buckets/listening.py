"""MinIO's ListenBucketNotification, which `mc watch`, `mc mirror --watch` and MinIO's SDKs call.

It is a GET of a bucket with one or more `events`. The response never ends, and has one JSON document a line: S3's event
records, or no records as a sign of life. As these clients expect, event names begin with `s3:`, and keys are not
encoded. The response begins at the present. A client that connects again cannot name a cursor, so the response outlasts
outages of the metadata.
"""

import time
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing
from functools import partial
from urllib.parse import parse_qsl

import msgspec
import trio
from msgspec.structs import replace

from api.core.access.authorizer import MISSING, Authorizer
from api.core.access.call import Call
from api.core.access.principal import Context
from api.core.events.changed_versions import changed_version
from api.core.events.notifications.rules import invalid, is_known, wildcard_filter
from api.core.events.records import EventSource, event_record, kinds_of, minio_metadata
from api.core.operations.feeds import ORIGIN_ACTION, SWITCH_ACTION
from api.core.operations.operations import Operations
from api.protocols.s3.auth.authentication import SignatureAuthentication
from api.protocols.s3.formats.regions import Regions
from api.protocols.s3.permissions.condition_keys import request_facts
from api.runtime.http.messages import Request, Response
from cluster.errors import Refused, Unavailable, suppress_refused
from cluster.limits import KEY_BYTES_MAX
from metaraft.protocol.envelope import ObjectName
from metaraft.protocol.feed import Change, Origin
from metaraft.protocol.model import Bucket, Version, Which
from metaraft.protocol.queries.feeds import ReadChanges

OPERATION = "ListenBucketNotification"

PING_S = 10.0
"""The longest silence, as in MinIO. A write to a closed connection also ends the request."""

_RETRY_S = 1.0
_PING = b'{"Records":null}\n'
_HEADERS = (("content-type", "text/event-stream"), ("cache-control", "no-cache"), ("x-accel-buffering", "no"))


def is_listening(request: Request) -> bool:
    """Whether a request to a bucket is this call."""
    return request.method == "GET" and b"&events=" in b"&" + request.query


class Listening:
    """The handler of the call. It is authorized as a listing with its prefix."""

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
        """The endless response. Switches the feed on if the caller may. Raises Refused, Unavailable."""
        request.notes.operation = OPERATION
        sender = await self._authentication.authenticate_control(request)  # the query repeats `events`
        pairs = parse_qsl(request.query.decode("latin-1"))
        events = [value for key, value in pairs if key == "events"]
        kinds = kinds_of(events)
        start, end = dict(pairs).get("prefix", ""), dict(pairs).get("suffix", "")
        prefix, matches = start.partition("*")[0], wildcard_filter(start, end)
        call = Call(sender.principal, request.deadline, request.request_id, notes=request.notes)
        facts = partial(request_facts, request, OPERATION, {"prefix": prefix}, sender.signature, self._now())
        context = Context(request.client, facts)
        await self._authorizer.require("s3:ListBucket", name, "", call, context)
        for event in events:
            if event != "s3:*" and not is_known(event):
                raise invalid("A specified event is not supported for notifications.", "events", event)
        if not kinds or len(start.encode()) > KEY_BYTES_MAX:
            message = f"`events` must select changes of objects, and a prefix has at most {KEY_BYTES_MAX} bytes"
            raise Refused("InvalidArgument", message)
        bucket, cursor = await self._begin(name, call, context)
        with_origin = await self._authorizer.allows(ORIGIN_ACTION, ObjectName(name, ""), call, context)
        source = EventSource(name, bucket.owner, self._regions.of(bucket))

        async def line(change: Change) -> bytes:
            if change.origin.quiet or change.kind not in kinds or not matches(change.key):
                return b""
            record = event_record(change if with_origin else replace(change, origin=Origin()), source, "")
            record["eventName"], record["s3"]["object"]["key"] = f"s3:{record['eventName']}", change.key
            if self._with_metadata:
                record["s3"]["object"] |= minio_metadata(await self._readable(name, change, call, context))
            return msgspec.json.encode({"Records": [record]}) + b"\n"

        query = ReadChanges(bucket.bucket_id, cursor, prefix=prefix)
        return Response(200, _HEADERS, stream=lambda: aclosing(self._lines(bucket, query, line, call)))

    async def _readable(self, name: str, change: Change, endless: Call, context: Context) -> Version | None:
        """The changed version, if the caller may read it. It takes a new call, because a call keeps its decisions."""
        call = self._operations.objects.renewed(Call(endless.principal, endless.deadline, endless.trace_id))
        which = Which.of(change.version_id) if change.versioned else None
        action = "s3:GetObjectVersion" if change.versioned else "s3:GetObject"
        with suppress_refused("AccessDenied", *MISSING):
            if await self._authorizer.allows(action, ObjectName(name, change.key, which), call, context):
                return await changed_version(partial(call.read, self._operations.meta), name, change)
        return None

    async def _begin(self, name: str, call: Call, context: Context) -> tuple[Bucket, int]:
        """The bucket with its feed on, and the cursor of this moment."""
        bucket = await self._feeds.bucket(name, call)
        if bucket.feed:
            return bucket, (await self._feeds.changes(bucket, ReadChanges(bucket.bucket_id), 0, call)).cursor
        if not await self._authorizer.allows(SWITCH_ACTION, ObjectName(name, ""), call, context):
            message = (
                f"The change feed of this bucket is off, and switching it on needs the right {SWITCH_ACTION}. "
                f"Its owner can run `trilith bucket set {name} --feed`."
            )
            raise Refused("AccessDenied", message)
        cursor = await self._feeds.switch(name, call, on=True)
        return await self._feeds.bucket(name, call), cursor

    async def _lines(
        self, bucket: Bucket, query: ReadChanges, line: Callable[[Change], Awaitable[bytes]], call: Call
    ) -> AsyncGenerator[bytes]:
        """Raises Refused, which breaks the connection, if the caller has lost the right or the feed has ended."""
        yield _PING
        while not self._feeds.is_stopping:
            try:
                found = await self._feeds.changes(bucket, query, PING_S, call)
                await call.authority.renew(call)  # a key or a session may have expired
                lines = [await line(change) for change in found.changes]
            except Unavailable:
                await trio.sleep(_RETRY_S)
                yield _PING
                continue
            query = replace(query, after=found.cursor)
            yield b"".join(lines) or _PING
