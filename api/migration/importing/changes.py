"""Learns from MinIO which keys have changed, so that a pass of `--follow` need not list whole buckets.

An event only says which key to compare. MinIO neither numbers its events nor reports a loss, so each of these counts as
a gap, after which all buckets need a full pass:

* A stream ends, falls silent, or has a line that cannot be read.
* The reader falls so far behind that MinIO may have dropped messages.
* One of MinIO's servers is offline or has restarted.
* MinIO's trace of requests shows a forced deletion or a replicated write. These send no events.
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

from api.client.http import Response, decode
from api.client.s3 import S3Client
from api.runtime.http.timestamps import parse_iso_ms
from cluster.errors import Corrupt, TrilithError
from cluster.limits import MIB

type Changed = dict[str, dict[str, str] | None]
"""The changed keys of each bucket that has any. None stands for the whole bucket. A key whose only change is one new
version has the id of that version, and each other key has an empty string."""

KEYS_MAX = 100_000
"""With more changed keys, their buckets get a full pass (about 15 MiB)."""

BACKLOG_MAX = 1000
"""Messages that a reader may be behind. MinIO queues a few thousand, and drops the rest."""

_SILENCE_S = 30.0
"""MinIO sends a space at least every second while it has no message."""
_DISORDER_S = 1.0
"""How much the times of messages may be out of order."""
_LINE_BYTES_MAX = 64 * MIB  # the trace of a listing includes its response

_KINDS = ("BucketCreated", "BucketRemoved", "ObjectCreated", "ObjectRemoved")  # MinIO's signature needs them sorted
_EVENTS = "/?" + urlencode([("events", f"s3:{kind}:*") for kind in _KINDS])
_ADDING = ("Put", "Post", "Copy", "CompleteMultipartUpload")
_TRACE = "/minio/admin/v3/trace?s3=true"
_TIME = re.compile(rb'"(?:eventTime|time)":"([^"]*)"')
_WITHOUT_EVENT = re.compile(rb'"X-Minio-(?:Force-Delete|Source-Replication-Request)":')


class _Named(msgspec.Struct, rename="camel"):
    name: str = ""
    key: str = ""
    version_id: str = ""


class _Subject(msgspec.Struct):
    bucket: _Named
    object: _Named


class _Event(msgspec.Struct, rename="camel"):
    event_name: str
    s3: _Subject


class _Message(msgspec.Struct, rename="pascal"):
    records: list[_Event] | None


class _Server(msgspec.Struct):
    endpoint: str
    state: str
    uptime: int = 0


class _Servers(msgspec.Struct):
    servers: list[_Server]


class StreamPosition:
    """How far a stream has been read. Pure; times are Unix seconds of this machine.

    All messages from before `complete_s` have arrived. `offset_s` is at least the lead of this machine's clock over
    MinIO's clock.
    """

    def __init__(self, offset_s: float) -> None:
        self.complete_s = 0.0
        self._offset_s = offset_s
        self._idle_s = math.inf
        self._arrivals: deque[float] = deque(maxlen=BACKLOG_MAX)

    def idled(self, now_s: float) -> None:
        """Note a space, which MinIO sends while it has no message. The space may have waited in a buffer, so only the
        next space proves that no message came in between."""
        if now_s - self._idle_s >= 0.25:
            self.complete_s = max(self.complete_s, self._idle_s - _DISORDER_S)
        self._idle_s = now_s

    def received(self, sent_s: float, now_s: float) -> bool:
        """A message has arrived, with a time by MinIO's clock. Returns whether the reader has kept up."""
        self._offset_s, self._idle_s = min(self._offset_s, now_s - sent_s), math.inf
        sent_s += self._offset_s
        self.complete_s = max(self.complete_s, sent_s - _DISORDER_S)
        self._arrivals.append(now_s)
        return len(self._arrivals) < BACKLOG_MAX or self._arrivals[0] <= sent_s


class Changes:
    """The changes at MinIO from now until the first gap. `gap` then says what happened."""

    def __init__(self, connect: Callable[[], S3Client]) -> None:
        """Raises the errors of the source, also if it is no MinIO."""
        self.gap = ""
        self._connect = connect
        self._lock = threading.Lock()
        self._changed: Changed = {}
        self._count = 0
        self._clients: list[S3Client] = []
        self._started = self._read_starts()
        try:
            self._positions = [self._open(_TRACE, self._traced), self._open(_EVENTS, self._announced)]
        except BaseException:
            self.close()
            raise
        self._opened_s = time.time()

    def close(self) -> None:
        self._break("the import has closed the streams")
        for client in self._clients:
            client.interrupt()

    def take(self) -> tuple[Changed, float]:
        """The changes since the last call, and the Unix time up to which they are complete unless there is a `gap`."""
        complete_s = max(self._opened_s, min(position.complete_s for position in self._positions))
        if time.time() - complete_s > _SILENCE_S:
            self._break("the stream is silent or late")
        if len(self._started) > 1 and not self._has_same_servers():  # a single server ends the streams when it stops
            self._break("one of MinIO's servers is offline or has restarted")
        with self._lock:
            changed, self._changed, self._count = self._changed, {}, 0
        return changed, complete_s

    def _read_starts(self) -> dict[str, float]:
        """When each server started, by the monotonic clock. The time is infinite for a server that is offline."""
        with self._connect() as client:
            servers = decode(client.call("GET", "/minio/admin/v3/info"), _Servers).servers
        return {one.endpoint: time.monotonic() - one.uptime if one.state == "online" else math.inf for one in servers}

    def _has_same_servers(self) -> bool:
        with contextlib.suppress(TrilithError):
            started = self._read_starts()
            return all(abs(started.get(name, math.inf) - at_s) < 3 for name, at_s in self._started.items())
        return False

    def _break(self, why: str) -> None:
        self.gap = self.gap or why

    def _open(self, target: str, on_line: Callable[[bytes], None]) -> StreamPosition:
        """Open a stream, and read it in a thread. Once MinIO has responded, the stream has all later changes."""
        with contextlib.ExitStack() as stack:
            client = stack.enter_context(self._connect())
            response = client.call("GET", target)
            try:
                position = StreamPosition(
                    time.time() - parsedate_to_datetime(response.headers.get("Date", "")).timestamp()
                )
            except ValueError as error:
                raise Corrupt("BadAnswer", "the stream has no date") from error
            stack.pop_all()
        self._clients.append(client)
        threading.Thread(target=self._read, args=(client, response, position, on_line), daemon=True).start()
        return position

    def _read(
        self, client: S3Client, response: Response, position: StreamPosition, on_line: Callable[[bytes], None]
    ) -> None:
        rest = b""
        with client, contextlib.suppress(ValueError, msgspec.DecodeError, RecursionError):
            while not self.gap and len(rest) < _LINE_BYTES_MAX and (piece := response.arrived()):
                *lines, rest = (rest + piece).lstrip().split(b"\n")
                if not lines and not rest:
                    position.idled(time.time())
                for line in lines:
                    on_line(line)
                    sent_ms = max(parse_iso_ms(text.decode()) or 0 for text in _TIME.findall(line))
                    if not position.received(sent_ms / 1000, time.time()):
                        self._break("MinIO has sent more than the import could read")
        self._break("the stream has ended")

    def _traced(self, line: bytes) -> None:
        if _WITHOUT_EVENT.search(line):
            self._break("a forced deletion or a replicated write has sent no event")

    def _announced(self, line: bytes) -> None:
        for event in msgspec.json.decode(line, type=_Message).records or ():
            bucket, key = event.s3.bucket.name, event.s3.object.key
            with self._lock:
                if not key or self._count >= KEYS_MAX:
                    self._changed[bucket] = None
                elif (keys := self._changed.setdefault(bucket, {})) is not None:
                    self._count += key not in keys
                    is_added = key not in keys and event.event_name.rpartition(":")[2] in _ADDING
                    keys[key] = event.s3.object.version_id if is_added else ""
