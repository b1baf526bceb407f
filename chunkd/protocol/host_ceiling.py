"""Limits the bytes that repair sends to and from a host, so that no queue on its link delays Raft's heartbeats.

The daemons and the steward of a host share the limit through a mapped file. For each direction the file has the time at
which the next transfer may begin. The processes use no lock, because a lost update only lets one transfer begin early.
"""

import mmap
import os
import time
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Literal

import trio

from chunkd.protocol.budget_timeout import budget_exhausted_error
from cluster.config import Config
from cluster.log import get_logger

type Direction = Literal["in", "out"]

LINK_SHARE = 2 / 3
"""The default bandwidth limit for repair, as a fraction of the network link's speed."""

ASSUMED_MBIT_PER_S = 10_000
"""The link speed to assume if no network card reports one, as in a virtual machine."""

AHEAD_S_MAX = 60.0
"""Upper limit both for the wait of a transfer and for the time reserved for one transfer. A stored time that is more
than twice this far in the future dates from before a reboot."""

FILE_NAME = "repair-ceiling"
_FILE_BYTES = 16

_log = get_logger("chunkd")


class HostBandwidthLimiter:
    """Limits the repair bandwidth of one host. All processes that use the `shared` memory must use the same `clock`."""

    def __init__(
        self, bytes_per_s: float, shared: mmap.mmap | None = None, clock: Callable[[], float] = time.monotonic
    ) -> None:
        self._bytes_per_s = bytes_per_s
        self._free_at = memoryview(shared or bytearray(_FILE_BYTES)).cast("d")
        self._clock = clock

    async def wait(self, direction: Direction, size: int, until: float) -> None:
        """Wait until the bandwidth limit allows a transfer of `size` bytes.

        Raises Unavailable (Overloaded) if the transfer cannot start by `until`.
        """
        index, now = int(direction == "out"), self._clock()
        wait_s = self._free_at[index] - now
        if not 0 < wait_s <= 2 * AHEAD_S_MAX:
            wait_s = 0.0
        if wait_s > (timeout_s := max(0.0, min(until - trio.current_time(), AHEAD_S_MAX))):
            await trio.sleep(timeout_s)
            raise budget_exhausted_error()
        self._free_at[index] = now + wait_s + min(size / self._bytes_per_s, AHEAD_S_MAX)
        await trio.sleep(wait_s)


def host_bandwidth_limiter(config: Config) -> HostBandwidthLimiter:
    """Return this host's bandwidth limiter for repair traffic."""
    return _open_limiter(config.path(config.run) / FILE_NAME, config.limits.repair_host_bytes_per_s)


@cache
def _open_limiter(file: Path, bytes_per_s: int) -> HostBandwidthLimiter:
    shared = None
    try:
        with os.fdopen(os.open(file, os.O_RDWR | os.O_CREAT, 0o600), "r+b") as opened:
            os.posix_fallocate(opened.fileno(), 0, _FILE_BYTES)
            shared = mmap.mmap(opened.fileno(), _FILE_BYTES)
    except OSError as error:
        _log.warning("repair_ceiling_not_shared", reason=str(error))
    return HostBandwidthLimiter(bytes_per_s or LINK_SHARE * link_bytes_per_s(), shared)


def link_bytes_per_s(interfaces: Path = Path("/sys/class/net")) -> float:
    """Return the speed of the fastest network card, in bytes per second."""
    speeds = [0]
    for card in interfaces.glob("*/device"):
        with suppress(OSError, ValueError):  # a link that is down has no speed
            speeds.append(int(card.with_name("speed").read_text()))
    return (max(speeds) or ASSUMED_MBIT_PER_S) * 1e6 / 8
