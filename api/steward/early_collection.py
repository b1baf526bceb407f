"""Deletes all garbage and the chunks of failed uploads at once while writes lack free space, except for the chunks that
transfers are using.

Any horizon is safe for stored objects (`api.steward.garbage_collector`). The usual delay only protects transfers, and
`api.core.data.chunks_in_use` protects them in its place.

The regular rounds and the sweep for orphans make the same inquiry while a disk is nearly full, and until the stored
horizon is as old as usual. An upload that began before an early round renews its chunks when its commit is refused.
"""

from functools import partial

import msgspec

from api.core.data.chunks_in_use import (
    ABANDONED_TOPIC,
    POLL_S,
    find_chunks_in_use,
    is_write_waiting_for_space,
)
from api.core.data.nodes import Nodes
from api.core.data.relay import RelayTopic
from api.runtime.workers.worker import Worker
from api.steward.garbage_collector import GarbageCollector
from api.steward.horizon import Horizon, round_period_s
from api.steward.orphans import OrphanSweep
from chunkd.protocol.chunk_format import ID_BYTES
from chunkd.protocol.messages import RELAY_KEPT_S
from cluster.config import Config
from cluster.log import get_logger
from cluster.sorted_records import split_records
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import TimedMetadata
from metaraft.protocol.model import Replicated
from metaraft.protocol.queries.chunks import ALL_GARBAGE, GarbageCounted

_log = get_logger("steward")


class EarlyCollection:
    """Runs early rounds of garbage collection. `horizon` is the one that the regular rounds use."""

    def __init__(self, meta: TimedMetadata, nodes: Nodes, horizon: Horizon, config: Config) -> None:
        self._client = meta
        self._meta = MetaCalls(meta, config.timings)
        self._nodes = nodes
        self._horizon = horizon
        self._config = config
        self._abandoned = RelayTopic(nodes, ABANDONED_TOPIC, RELAY_KEPT_S)
        self._orphans = OrphanSweep(meta, nodes, config.timings, self.chunks_to_keep)
        self._left: GarbageCounted | None = None  # the garbage of which the last round could delete nothing

    def worker(self, epoch: int) -> Worker:
        """Return the worker for the lease with this epoch."""
        backoff_s_max = round_period_s(self._config.timings, nearly_full=True)
        return Worker("early_collection", partial(self._step, epoch), backoff_s_max)

    async def chunks_to_keep(self, horizon: int) -> list[bytes]:
        """Return the id prefixes of the chunks that transfers are using, if a deletion under `horizon` would not leave
        them the usual time. Raises Unavailable if no chunk daemon responds."""
        is_early = self._horizon.nearly_full or horizon > self._horizon.horizon_revision_at(self._client.state_time_ms)
        return await find_chunks_in_use(self._nodes) if is_early else []

    async def _step(self, epoch: int) -> float:
        nodes, config = self._nodes, self._config
        statuses = filter(None, map(nodes.last_status, nodes.responding_daemons()))
        is_low = any(config.limits.is_disk_nearly_full(one.bytes_total, one.bytes_free) for one in statuses)
        if not is_low:
            return 2 * POLL_S
        if abandoned := b"".join(await self._abandoned.exchange(b"")):
            await self._run_round(epoch)  # a disk deletes only the chunks that were stored before the horizon
            await self._orphans.delete_abandoned_chunks([*split_records(abandoned, ID_BYTES)])
        is_awaited = await is_write_waiting_for_space(nodes)
        # A load balancer sends no write to a cluster that refuses all of them.
        refusal = nodes.too_few_disks_error(await nodes.space.read(), Replicated(config.copies))
        if is_awaited or (refusal is not None and refusal.code == "NoSpace"):
            garbage = await self._meta.read(ALL_GARBAGE)
            if garbage.has_trash or (garbage.chunks and (is_awaited or garbage != self._left)):
                self._left = None if await self._run_round(epoch) else garbage
        return POLL_S

    async def _run_round(self, epoch: int) -> int:
        """Run an early round, and return the number of replicas that it has deleted."""
        timings = self._config.timings
        collector = GarbageCollector(self._client, self._nodes, self._horizon, timings, self.chunks_to_keep)
        tally = await collector.run_early_round(epoch)
        _log.info("gc_round_done", epoch=epoch, early=True, **msgspec.structs.asdict(tally))
        return tally.deleted
