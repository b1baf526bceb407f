"""How large a database may be for direct reads: it must fit into the page cache, or a reader would wait for the disk,
and with it all its other requests."""

from cluster.limits import Limits
from cluster.machine import memory_bytes


def direct_bytes_max(limits: Limits) -> int:
    """`limits.direct_read_bytes_max`, or a quarter of the memory of this machine or container."""
    return min(limits.direct_read_bytes_max, memory_bytes() // 4)
