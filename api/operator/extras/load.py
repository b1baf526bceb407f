"""Measures the CPU load of this process. A server that was never busy imports no other module of this package."""

import time

import trio

from api.runtime.server.connection_limits import Connections
from cluster.installed import is_version_replaced

BUSY_SHARE = 0.6
"""The share of a CPU core that each API process's event loop must use before more API processes start.

On a machine without spare CPU time, the event loops seldom reach this share. A loop that is saturated by large
downloads may reach only 0.7, because the kernel runs a local client or proxy on the core that has woken it (measured).
"""

ROUND_S = 1.0
"""The interval over which the CPU load is measured. The pool of API processes is resized after each such interval,
called a round."""


async def wait_until_process_is_busy(connections: Connections) -> float:
    """Wait until several connections keep this process busy, and return the share of a core that it used.

    The wait uses no timer of its own.
    """
    while True:
        began, cpu_s = trio.current_time(), time.thread_time()
        while trio.current_time() < began + ROUND_S:
            await connections.checked.park()
        share = (time.thread_time() - cpu_s) / (trio.current_time() - began)
        if share >= BUSY_SHARE and connections.count_busy_connections() > 1 and not is_version_replaced():
            return share
