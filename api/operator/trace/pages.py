"""Reads a trace page by page. The cursor holds all state of a reader, so any API process can serve the next page."""

import re
import secrets
from collections import Counter, defaultdict
from collections.abc import Collection, Mapping

import msgspec
import trio

from api.core.data.nodes import Nodes
from api.core.data.relay import broadcast_to_daemons, send_relay_request
from api.operator.trace.recorder import REPORT_S, read_active_trace_filters
from api.operator.trace.schema import TraceBatch, TracedRequest, TraceFilter, TracePage
from chunkd.protocol.messages import TRACE_TOPIC, RelayRequest
from cluster.errors import Refused, Unavailable

READERS_MAX = 16
"""The maximum number of concurrent traces in the cluster. Each may receive a copy of every request."""

PAGE_WAIT_S = 2.0
"""How long a request for a page of a trace waits for all API processes to report their traced requests."""

FIRST_PAGE_WAIT_S = 5.0
"""How long the first page of a trace waits for the reports of all API processes. It is longer than `PAGE_WAIT_S`,
because each process must first notice that a trace has started."""

PAGE_MAX = 20_000
"""The number of traced requests at which a page is returned without waiting for all API processes to report. Such a
page lists no process as unreachable."""

PARAMETERS = {
    "bucket": (r".{1,255}", "the name of a bucket"),
    "user": (r".{1,255}", "the name of a user"),
    "status": (r"[1-5](\d\d|xx)(,[1-5](\d\d|xx)){0,19}", "a status such as 404, or a list such as 403,5xx"),
    "ms_min": (r"\d{1,10}", "a whole number of milliseconds"),
    "cursor": (r"[0-9a-f]{16}\.([0-9a-f]{2}){1,32}\.\d{1,18}", "the cursor of the previous page"),
}
"""The regular expression for each query parameter, and its description for error messages."""


async def read_trace_page(nodes: Nodes, own_apis: Collection[str], query: Mapping[str, str]) -> TracePage:
    """Return the next page of a trace, once each API process has reported or the wait has timed out.

    `own_apis` are the API processes in this host's configuration. Raises Refused (InvalidArgument) for an invalid
    query, and Unavailable if too many traces are running or the relay cannot be reached.
    """
    watch, boot, after = _parse_trace_query(query)
    announcement = RelayRequest(TRACE_TOPIC, msgspec.msgpack.encode(watch))
    if watch not in (watches := await read_active_trace_filters(nodes)):
        if len(watches) >= READERS_MAX:
            text = f"the limit of {READERS_MAX} concurrent traces is reached; stop one, and try again"
            raise Unavailable("SlowDown", text, limit={"traces_max": READERS_MAX}, retry_after_s=10)
        # Announce the trace to all chunk daemons, because each API process polls only a few of them per second.
        await broadcast_to_daemons(nodes, announcement)
    await send_relay_request(nodes, announcement)
    until, expected = (
        trio.current_time() + (PAGE_WAIT_S if boot else FIRST_PAGE_WAIT_S),
        {*own_apis, *nodes.known_api_process_names()},
    )
    requests: list[TracedRequest] = []
    dropped, gap = Counter[str](), False
    extras: dict[str, int] = {}  # the number of extra processes of each node, as its first process reports
    heard_extras = defaultdict[str, set[int]](set)
    while True:
        page = await send_relay_request(nodes, RelayRequest(topic=watch.topic, boot=boot, after=after))
        boot, after, gap = page.boot, page.last, gap or page.has_gap
        for message in page.messages:
            batch = msgspec.msgpack.decode(message.body, type=TraceBatch)
            requests += batch.requests
            dropped[message.sender] += batch.dropped
            if batch.extra_pid:
                heard_extras[message.sender].add(batch.extra_pid)
            else:
                extras[message.sender] = batch.extras
        heard = {name for name, count in extras.items() if len(heard_extras[name]) >= count}
        if len(requests) >= PAGE_MAX or (not page.more and (heard >= expected or trio.current_time() >= until)):
            break
        await trio.sleep(0 if page.more else REPORT_S)
    requests.sort(key=lambda request: request.time)
    unreachable = [] if len(requests) >= PAGE_MAX else sorted(expected - heard)
    return TracePage(requests, f"{watch.topic}.{boot.hex()}.{after}", sorted(heard), unreachable, dict(+dropped), gap)


def _parse_trace_query(query: Mapping[str, str]) -> tuple[TraceFilter, bytes, int]:
    """Parse the query of a trace request into the reader's filter and its position in the relay, which passes traced
    requests between processes."""
    for name, value in query.items():
        pattern, description = PARAMETERS[name]
        if not re.fullmatch(pattern, value, re.ASCII):
            raise Refused("InvalidArgument", f"{name} is {value[:80]!r}; it must be {description}")
    topic, boot, after = query.get("cursor", f"{secrets.token_hex(8)}..0").split(".")
    statuses = tuple(re.findall(r"\d+", query.get("status", "")))
    watch = TraceFilter(topic, query.get("bucket", ""), query.get("user", ""), statuses, int(query.get("ms_min", 0)))
    return watch, bytes.fromhex(boot), int(after)
