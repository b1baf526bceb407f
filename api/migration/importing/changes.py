"""Tracks which keys change in MinIO, so that a pass of `--follow` does not have to list entire buckets.

An event only indicates which key to compare. That can still be slow in a versioned bucket with very large folders,
because MinIO reads the entire folder to list the versions of a key. MinIO neither numbers its events nor reports lost
events. So each of the following counts as a gap, after which all buckets need a full pass:

* A stream closes, goes silent, or contains a line that cannot be parsed.
* The reader falls so far behind that MinIO may have dropped messages.
* One of MinIO's servers is offline or has restarted.
* MinIO's request trace shows a forced deletion or a replicated write. These send no events.
"""

import contextlib
import math
import re
import threading
import time
from collections import deque
from collections.abc import Callable
from email.utils import parsedate_to_datetime
from urllib.parse import urlencode

import msgspec

from api.client.s3 import S3Client
from api.runtime.http.timestamps import parse_iso_ms
from cluster.errors import Corrupt, TrilithError
from cluster.limits import MIB
from trilith._client.http import Response, decode

type ChangedKeys = dict[str, dict[str, str] | None]
"""The changed keys, by bucket. None means that the entire bucket must be compared.

A key maps to a version id if its only change is that one new version, and otherwise to an empty string.
"""

KEYS_MAX = 100_000
"""The maximum number of changed keys to track (about 15 MiB of memory). Beyond that, the import lists the affected
buckets completely."""

BACKLOG_MAX = 1000
"""The maximum number of messages that a stream reader may lag behind. MinIO queues a few thousand messages, and drops
the rest."""

_SILENCE_TIMEOUT_S = 30.0
"""How long a stream may be silent or delayed before it counts as broken. An idle MinIO sends a keepalive space at least
every second."""
_REORDERING_MAX_S = 1.0
"""The maximum number of seconds by which message timestamps may be out of order."""
_LINE_BYTES_MAX = 64 * MIB  # a trace line for a listing includes the entire response

# The event kinds are sorted, because MinIO's signature check requires sorted query values.
_KINDS = ("BucketCreated", "BucketRemoved", "ObjectCreated", "ObjectRemoved")
_EVENTS = "/?" + urlencode([("events", f"s3:{kind}:*") for kind in _KINDS])
_VERSION_CREATING_EVENTS = ("Put", "Post", "Copy", "CompleteMultipartUpload")
_TRACE = "/minio/admin/v3/trace?s3=true"
_TIME = re.compile(rb'"(?:eventTime|time)":"([^"]*)"')
_WITHOUT_EVENT = re.compile(rb'"X-Minio-(?:Force-Delete|Source-Replication-Request)":')


class _EventResource(msgspec.Struct, rename="camel"):
    name: str = ""
    key: str = ""
    version_id: str = ""


class _EventSubject(msgspec.Struct):
    bucket: _EventResource
    object: _EventResource


class _Event(msgspec.Struct, rename="camel"):
    event_name: str
    s3: _EventSubject


class _MinioEventMessage(msgspec.Struct, rename="pascal"):
    records: list[_Event] | None


class _Server(msgspec.Struct):
    endpoint: str
    state: str
    uptime: int = 0


class _Servers(msgspec.Struct):
    servers: list[_Server]


class StreamPosition:
    """Tracks up to which time all messages of a MinIO stream have arrived. Does no I/O. Times are Unix seconds on this
    machine's clock.

    All messages from before `complete_s` have arrived. `offset_s` is an upper bound for how far this machine's clock is
    ahead of MinIO's clock.
    """

    def __init__(self, offset_s: float) -> None:
        self.complete_s = 0.0
        self._offset_s = offset_s
        self._idle_s = math.inf
        self._arrivals: deque[float] = deque(maxlen=BACKLOG_MAX)

    def record_keepalive(self, now_s: float) -> None:
        """Record a space character, which MinIO sends as a keepalive while it has no messages.

        The character may have been delayed in a buffer, so only the next keepalive proves that no message was sent in
        between.
        """
        if now_s - self._idle_s >= 0.25:
            self.complete_s = max(self.complete_s, self._idle_s - _REORDERING_MAX_S)
        self._idle_s = now_s

    def record_message(self, sent_s: float, now_s: float) -> bool:
        """Record a message that was sent at `sent_s` on MinIO's clock. Return False if the reader is so far behind that
        MinIO may have dropped messages."""
        self._offset_s, self._idle_s = min(self._offset_s, now_s - sent_s), math.inf
        sent_s += self._offset_s
        self.complete_s = max(self.complete_s, sent_s - _REORDERING_MAX_S)
        self._arrivals.append(now_s)
        return len(self._arrivals) < BACKLOG_MAX or self._arrivals[0] <= sent_s


class MinioChangeTracker:
    """Collects the changes in MinIO from its event streams, until events may have been lost. `gap` then describes the
    cause."""

    def __init__(self, connect: Callable[[], S3Client]) -> None:
        """Open MinIO's event and trace streams. Raises the errors of the source, which also occur if the source is not
        MinIO."""
        self.gap = ""
        self._connect = connect
        self._lock = threading.Lock()
        self._changed: ChangedKeys = {}
        self._count = 0
        self._clients: list[S3Client] = []
        self._started = self._read_server_start_times()
        try:
            self._positions = [
                self._open_stream(_TRACE, self._handle_trace_line),
                self._open_stream(_EVENTS, self._handle_event_line),
            ]
        except BaseException:
            self.close()
            raise
        self._opened_s = time.time()

    def close(self) -> None:
        self._record_possible_event_loss("the import has closed MinIO's event streams")
        for client in self._clients:
            client.interrupt()

    def take_changed_keys(self) -> tuple[ChangedKeys, float]:
        """Return and clear the changes since the last call. Also return the Unix time up to which the changes are
        complete, provided that no events were lost (`gap` is empty)."""
        complete_s = max(self._opened_s, min(position.complete_s for position in self._positions))
        if time.time() - complete_s > _SILENCE_TIMEOUT_S:
            self._record_possible_event_loss("MinIO's event stream is silent or delayed")
        # Check for restarts only if MinIO has several servers, because a single server's restart closes the event
        # streams anyway.
        if len(self._started) > 1 and not self._are_servers_up_without_restart():
            self._record_possible_event_loss("one of MinIO's servers is offline or has restarted")
        with self._lock:
            changed, self._changed, self._count = self._changed, {}, 0
        return changed, complete_s

    def _read_server_start_times(self) -> dict[str, float]:
        """Return the start time of each MinIO server, on the monotonic clock. The time is infinite for a server that is
        offline."""
        with self._connect() as client:
            servers = decode(client.call("GET", "/minio/admin/v3/info"), _Servers).servers
        return {one.endpoint: time.monotonic() - one.uptime if one.state == "online" else math.inf for one in servers}

    def _are_servers_up_without_restart(self) -> bool:
        with contextlib.suppress(TrilithError):
            started = self._read_server_start_times()
            return all(abs(started.get(name, math.inf) - at_s) < 3 for name, at_s in self._started.items())
        return False

    def _record_possible_event_loss(self, why: str) -> None:
        self.gap = self.gap or why

    def _open_stream(self, target: str, on_line: Callable[[bytes], None]) -> StreamPosition:
        """Open a MinIO stream, and start a thread that reads it. The stream contains all changes that happen after
        MinIO's response."""
        with contextlib.ExitStack() as stack:
            client = stack.enter_context(self._connect())
            response = client.call("GET", target)
            try:
                position = StreamPosition(
                    time.time() - parsedate_to_datetime(response.headers.get("Date", "")).timestamp()
                )
            except ValueError as error:
                raise Corrupt("BadAnswer", "MinIO's event stream has no valid Date header") from error
            stack.pop_all()
        self._clients.append(client)
        threading.Thread(target=self._read_stream, args=(client, response, position, on_line), daemon=True).start()
        return position

    def _read_stream(
        self, client: S3Client, response: Response, position: StreamPosition, on_line: Callable[[bytes], None]
    ) -> None:
        rest = b""
        with client, contextlib.suppress(ValueError, msgspec.DecodeError, RecursionError):
            while not self.gap and len(rest) < _LINE_BYTES_MAX and (piece := response.read_available_bytes()):
                *lines, rest = (rest + piece).lstrip().split(b"\n")
                if not lines and not rest:
                    position.record_keepalive(time.time())
                for line in lines:
                    on_line(line)
                    sent_ms = max(parse_iso_ms(text.decode()) or 0 for text in _TIME.findall(line))
                    if not position.record_message(sent_ms / 1000, time.time()):
                        self._record_possible_event_loss("MinIO sent events faster than the import could read them")
        self._record_possible_event_loss("MinIO's event stream has closed")

    def _handle_trace_line(self, line: bytes) -> None:
        if _WITHOUT_EVENT.search(line):
            self._record_possible_event_loss(
                "MinIO performed a forced deletion or a replicated write, which sends no event"
            )

    def _handle_event_line(self, line: bytes) -> None:
        for event in msgspec.json.decode(line, type=_MinioEventMessage).records or ():
            bucket, key = event.s3.bucket.name, event.s3.object.key
            with self._lock:
                if not key or self._count >= KEYS_MAX:
                    self._changed[bucket] = None
                elif (keys := self._changed.setdefault(bucket, {})) is not None:
                    self._count += key not in keys
                    is_added = key not in keys and event.event_name.rpartition(":")[2] in _VERSION_CREATING_EVENTS
                    keys[key] = event.s3.object.version_id if is_added else ""
