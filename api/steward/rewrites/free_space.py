"""Decides whether and how fast the disks accept the new files of rewrites, which store an existing object version
again. Clients and repair have priority.

The old files of a version stay until garbage collection deletes them, so a rewrite uses space before it frees any.
"""

from api.core.data.layout import capacity_of_responding_disks
from api.core.data.nodes import Nodes
from api.runtime.workers.throttle import BandwidthLimiter
from cluster.config import Config
from cluster.errors import Refused, Unavailable
from cluster.text import plural
from metaraft.protocol.classes import writable_disks
from metaraft.protocol.model import ErasureCoded, Scheme
from metaraft.protocol.rewrites import estimated_disk_bytes
from metaraft.protocol.zones import Zones

FREE_SHARE = 0.5
"""The fraction of the free space that the new files of one rewritten version may use."""

GARBAGE_SHARE = 0.25
"""While a disk is nearly full, rewrites may write at most this fraction of the free space within one garbage collection
delay, which is how long the replaced files keep using space."""


class RewriteAdmission:
    """Checks that the disks can accept a steward's rewrites of object versions, and limits their rate. All stewards
    share one rate limit through `pace`."""

    def __init__(self, nodes: Nodes, config: Config, pace: BandwidthLimiter) -> None:
        self._nodes = nodes
        self._config = config
        self._pace = pace

    async def check_capacity(self, scheme: Scheme, content_bytes: int) -> None:
        """Check that the disks can accept `content_bytes` of new content under this redundancy scheme.

        Raises Unavailable (DisksDown) if the new files would lack redundancy because disks are down, and Refused
        (NoRoom) if they would use too much of the free space.
        """
        disks = (await self._nodes.space.read()).disks
        taking = {disk.disk_id for disk in writable_disks(disks, scheme.pool)}
        up = taking & {node.disk_id for node in self._nodes.responding_daemons()}
        suffice = (
            Zones.from_disks(disks).can_store_stripe(scheme, up)
            if isinstance(scheme, ErasureCoded)
            else len(up) >= scheme.disks
        )
        if up != taking and not suffice:
            down = plural(len(taking - up), "disk")
            raise Unavailable("DisksDown", f"with {down} down, the rewritten data would lack redundancy")
        needed, capacity = (
            estimated_disk_bytes(scheme, content_bytes),
            capacity_of_responding_disks(self._nodes, taking),
        )
        if capacity.bytes_total and needed > FREE_SHARE * capacity.bytes_free:
            raise Refused("NoRoom", f"rewriting the object needs {needed} bytes, which is over half of the free space")

    async def wait_for_rate_limit(self, scheme: Scheme, content_bytes: int) -> None:
        """Wait until the rate limit allows this much content to be stored. While a disk is nearly full, the rate falls
        with the free space."""
        pool = Zones.from_disks((await self._nodes.space.read()).disks).pool_disk_ids(scheme.pool)
        bytes_per_s = float(self._config.limits.rewrite_bytes_per_s(len(pool)))
        if any(node.nearly_full for node in self._nodes.status() if node.disk_id in pool):
            share = GARBAGE_SHARE * capacity_of_responding_disks(self._nodes, pool).bytes_free
            bytes_per_s = min(bytes_per_s, max(share, content_bytes) / self._config.timings.horizon_full_s)
        await self._pace.wait(estimated_disk_bytes(scheme, content_bytes), bytes_per_s)
