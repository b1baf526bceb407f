"""Limits the Python calls of small signed requests, whose CPU time is about proportional to that number.

A feature that a request does not use must add no call to it.
"""

import itertools
import sys
import threading
from collections import Counter
from contextlib import contextmanager
from pathlib import Path

import trio

import api
from chaos.harness.http_client import Connection
from tests.api.served_cluster import served
from tests.api.whole_cluster import running_cluster
from tests.seeded import random_bytes

CALLS_MAX = {
    ("PUT", 4096): 334,
    ("GET", 4096): 202,
    ("HEAD", 4096): 201,
    ("PUT", 65536): 630,
    ("GET", 65536): 312,
}
"""By method and size of the object. Each limit is 3 to 5 % above the usual count."""

RETRY_S = 20.0
"""On the steady clock. Direct reads pause for a second after each stall of the machine."""

ROOT = f"{Path(api.__file__).parents[1]}/"
PRODUCT = tuple(f"{ROOT}{package}/" for package in ("api", "chunkd", "cluster", "metaraft"))


class PortCalls(trio.abc.Instrument):
    """Counts the calls that the product makes in the tasks of the object port.

    Calls within libraries depend on their versions, and resumptions of coroutines on timing, so neither are counted.
    """

    def __init__(self):
        self.calls = Counter()
        self._thread = None

    def before_task_step(self, task):
        while task is not None and task.name != "api.server.server.serve":
            task = task.parent_nursery and task.parent_nursery.parent_task
        self._thread = task and threading.get_ident()

    def after_task_step(self, _task):
        self._thread = None

    def note_start(self, code, _offset):
        if self._thread == threading.get_ident() and sys._getframe(2).f_code.co_filename.startswith(PRODUCT):
            self.calls[code.co_filename.removeprefix(ROOT), code.co_qualname] += 1


@contextmanager
def counting():
    counter, monitoring, tool = PortCalls(), sys.monitoring, sys.monitoring.PROFILER_ID
    monitoring.use_tool_id(tool, "calls")
    monitoring.register_callback(tool, monitoring.events.PY_START, counter.note_start)
    monitoring.set_events(tool, monitoring.events.PY_START)
    trio.lowlevel.add_instrument(counter)
    try:
        yield counter.calls
    finally:
        trio.lowlevel.remove_instrument(counter)
        monitoring.set_events(tool, 0)
        monitoring.free_tool_id(tool)


def by_file(calls):
    lines = []
    for file, group in itertools.groupby(sorted(calls), key=lambda function: function[0]):
        counts = {name: calls[file, name] for _, name in group}
        lines.append(f"{sum(counts.values()):4} {file}: {counts}")
    return "\n".join(sorted(lines, reverse=True))


async def cheapest_request(client, method, size, calls_max):
    """Cold caches, timers and retries only add calls. So requests are repeated until one is within the limit."""
    counts, deadline = [], trio.current_time() + RETRY_S
    while not counts or (counts[-1].total() > calls_max and trio.current_time() < deadline):
        body = random_bytes(size) if method == "PUT" else b""
        unique = f"x-amz-user-agent: {size}-{len(counts)}\r\n"  # no two requests of real clients have one signature
        with counting() as calls:
            assert (await client.request(method, f"/default/{size}", headers=unique, body=body)).status == 200
        counts.append(calls)
    return min(counts, key=Counter.total)


async def test_small_requests_stay_within_their_python_calls():
    async with running_cluster(members=1, reconnect_s=1.0) as cluster, served(cluster) as access:
        client = Connection(access, s3=True)
        try:
            for (method, size), calls_max in CALLS_MAX.items():
                calls = await cheapest_request(client, method, size, calls_max)
                found = f"{method} of {size} bytes makes {calls.total()} calls, and its limit is {calls_max}"
                assert calls.total() <= calls_max, f"{found}:\n{by_file(calls)}"
                assert calls.total() > calls_max / 2, f"{found}; lower that limit"
        finally:
            client.close_nowait()
