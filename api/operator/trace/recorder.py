"""Sends the finished requests of this API process to the clients of `trilith trace`. While no trace is running, it
stays idle."""

import os
import time
from collections.abc import Callable, Sequence
from contextlib import suppress

import msgspec
import trio

from api.core.data.nodes import Nodes
from api.core.data.relay import send_relay_request
from api.operator.trace.schema import TraceBatch, TracedRequest, TraceFilter
from api.runtime.http.messages import RequestLogFields
from api.runtime.http.timestamps import iso_time
from api.runtime.server.port import FinishedRequest, ObjectPort
from chunkd.protocol.messages import RELAY_KEPT_S, TRACE_TOPIC, RelayRequest
from cluster.errors import TrilithError
from metaraft.protocol.model import DEFAULT_BUCKET

REPORT_S = 0.25

BATCH_MAX = 1000
"""The maximum number of traced requests in one report to one trace client. Additional requests are counted as
dropped."""

PATH_BYTES_MAX = 1200

_BUCKET_CHARS_MAX = 255
_S3_ARN_PREFIX = "arn:aws:s3:::"


async def read_active_trace_filters(nodes: Nodes) -> set[TraceFilter]:
    """Return the filters of the running traces, which their clients have recently announced in the relay
    (`api.core.data.relay`). Raises Unavailable if no relay can be reached."""
    page = await send_relay_request(nodes, RelayRequest(topic=TRACE_TOPIC))
    return {msgspec.msgpack.decode(one.body, type=TraceFilter) for one in page.messages}


class TraceRecorder:
    """Records the requests on this process's ports while a trace is running. `extras` counts its extra processes."""

    def __init__(self, nodes: Nodes, ports: Sequence[ObjectPort], extras: Callable[[], int]) -> None:
        self._nodes = nodes
        self._extras = extras
        self._ports = ports
        self._batches: dict[TraceFilter, TraceBatch] = {}

    async def run(self) -> None:
        """Record and send requests whenever a trace is running, until cancelled."""
        while True:
            await self._nodes.traced.park()
            for port in self._ports:
                port.observer = self._record_request
            await self._send_requests_while_traced()
            for port in self._ports:
                port.observer = None

    async def _send_requests_while_traced(self) -> None:
        # Remember when each running trace was last announced, because a relay (which passes messages between processes)
        # that has just replaced another has no announcements yet.
        seen_at: dict[TraceFilter, float] = {}
        while True:
            with suppress(TrilithError):
                seen_at |= dict.fromkeys(await read_active_trace_filters(self._nodes), trio.current_time())
            seen_at = {watch: at for watch, at in seen_at.items() if trio.current_time() < at + RELAY_KEPT_S}
            self._batches = {watch: self._batches.get(watch) or TraceBatch() for watch in seen_at}
            if not seen_at:
                return
            for watch in seen_at:
                batch, self._batches[watch] = self._batches[watch], TraceBatch()
                batch.extra_pid, batch.extras = os.getpid() if self._nodes.is_extra else 0, self._extras()
                try:
                    await send_relay_request(self._nodes, RelayRequest(watch.topic, msgspec.msgpack.encode(batch)))
                except TrilithError:
                    self._batches[watch].dropped += batch.dropped + len(batch.requests)
            await trio.sleep(REPORT_S)

    def _record_request(self, ended: FinishedRequest) -> None:
        notes, path = ended.notes, ended.path[:PATH_BYTES_MAX].decode("latin-1")
        request = TracedRequest(
            time=iso_time(time.time_ns() // 1_000_000),
            process=self._nodes.me.name,
            request_id=ended.request_id,
            client=ended.client,
            user=notes.login or notes.user,
            operation=notes.operation,
            method=ended.method,
            bucket=_bucket_of_request(notes, path)[:_BUCKET_CHARS_MAX],
            path=path,
            status=ended.status,
            code=ended.code,
            ms=round(1000 * ended.seconds, 2),
            received_bytes=ended.received_bytes,
            sent_bytes=ended.sent_bytes,
        )
        for watch, batch in self._batches.items():
            if not watch.matches(request):
                continue
            if len(batch.requests) < BATCH_MAX:
                batch.requests.append(request)
            else:
                batch.dropped += 1


def _bucket_of_request(notes: RequestLogFields, path: str) -> str:
    """Return the bucket of a request. If the request was rejected before authorization, derive it from the path."""
    if notes.resource.startswith(_S3_ARN_PREFIX):
        return notes.resource.removeprefix(_S3_ARN_PREFIX).partition("/")[0].removeprefix("*")
    if notes.resource or notes.operation.startswith("operator:") or path.startswith("/console"):
        return ""
    first, _, rest = path[1:].partition("/")
    return {"buckets": rest.partition("/")[0], "objects": DEFAULT_BUCKET}.get(first, first)
