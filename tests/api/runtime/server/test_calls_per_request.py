"""Limits the Python calls of small signed requests, whose CPU time is about proportional to that number.

A feature that a request does not use must add no call to it.

Raise a limit only for work that every such request needs.
"""

from collections import Counter

import trio

from chaos.harness.http_client import Connection
from tests.api.served_cluster import served
from tests.api.whole_cluster import running_cluster
from tests.calls import by_file, counting
from tests.seeded import random_bytes

CALLS_MAX = {
    ("PUT", 4096): 274,
    ("GET", 4096): 158,
    ("HEAD", 4096): 156,
    ("PUT", 65536): 496,
    ("GET", 65536): 283,
}
"""By method and size of the object. Each limit is a few percent above the usual count."""

RETRY_S = 20.0
"""On the steady clock. Direct reads pause for a second after each stall of the machine."""


async def cheapest_request(client, method, size, calls_max):
    """Cold caches, timers and retries only add calls. So requests are repeated until one is within the limit."""
    counts, deadline = [], trio.current_time() + RETRY_S
    while not counts or (counts[-1].total() > calls_max and trio.current_time() < deadline):
        body = random_bytes(size) if method == "PUT" else b""
        unique = f"x-amz-user-agent: {size}-{len(counts)}\r\n"  # no two requests of real clients have one signature
        with counting("api.runtime.server.server.serve") as calls:
            assert (await client.request(method, f"/default/{size}", headers=unique, body=body)).status == 200
        counts.append(calls)
    return min(counts, key=Counter.total)


async def test_small_requests_stay_within_their_python_calls():
    async with running_cluster(members=1, reconnect_s=1.0) as cluster, served(cluster) as access:
        client = Connection(access, s3=True)
        try:
            for (method, size), calls_max in CALLS_MAX.items():
                if method == "GET":  # each replica adds calls, and the third may be recorded after the PUT has returned
                    await cluster.wait_for_copies(str(size), 3)
                calls = await cheapest_request(client, method, size, calls_max)
                found = f"{method} of {size} bytes makes {calls.total()} calls, and its limit is {calls_max}"
                assert calls.total() <= calls_max, f"{found}:\n{by_file(calls)}"
                assert calls.total() > calls_max / 2, f"{found}; lower that limit"
        finally:
            client.close_nowait()
