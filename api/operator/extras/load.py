"""Measures the load of this process. A server that was never busy imports nothing else of this package."""

import time

import trio

from api.runtime.server.connection_limits import Connections
from cluster.installed import is_replaced

BUSY_SHARE = 0.7
"""More processes start when the event loops use this share of a core each. A machine without spare CPU time seldom
gives them that much."""

ROUND_S = 1.0
"""The time over which the load is measured."""


async def wait_until_busy(connections: Connections) -> float:
    """Wait until several connections keep this process busy, and return its share of a core. This needs no timer."""
    while True:
        began, cpu_s = trio.current_time(), time.thread_time()
        while trio.current_time() < began + ROUND_S:
            await connections.checked.park()
        share = (time.thread_time() - cpu_s) / (trio.current_time() - began)
        if share >= BUSY_SHARE and connections.active() > 1 and not is_replaced():
            return share
