"""A simulated steward that uses the product's lease, queries and rate limit. Its worker repeatedly sends the keys of a
replication backlog."""

import trio

from api.runtime.workers.throttle import SharedBandwidthLimiter
from api.runtime.workers.worker import Worker
from api.steward.lease import StewardLease
from chaos.sim.chunks.metadata import MetadataClient
from chaos.sim.chunks.world import TIMINGS, Process, World
from chaos.sim.slices.invariants import SliceCheckingMetadata
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.commands.replication import RecordLinkError
from metaraft.protocol.queries.replication import ListBacklog
from metaraft.protocol.slices import Share

FAILING_STEWARD = "failing"
"""The name of the steward that always reports an error of the replication target."""

KEYS_PER_S = 4.0
REQUEST_S_MAX = 5.0


async def run_steward(world: World, state: SliceCheckingMetadata, link: int, process: Process) -> None:
    """Run a steward that replicates the backlog's keys in the slices that are assigned to it, until cancelled."""
    client = MetadataClient(world, process, state)

    def workers(share: Share) -> list[Worker]:
        meta, sending = MetaCalls(client, TIMINGS), trio.Lock()
        pace = SharedBandwidthLimiter(meta, share, "target")

        async def step() -> float:
            page = await meta.read(ListBacklog(link, epoch=share.epoch))
            await pace.wait(len(page.waiting), KEYS_PER_S)
            async with sending:
                ends_at = trio.current_time() + world.random.uniform(0, REQUEST_S_MAX)
                for waiting in page.waiting:
                    state.record_request(waiting.key, share.epoch, ends_at)
                await trio.sleep_until(ends_at)
            await meta.commit(RecordLinkError(link, "no route" if process.name == FAILING_STEWARD else "", share.epoch))
            world.try_start_operation()
            return 0.0

        return [Worker("replication", step, 1.0, finish=sending.acquire)]

    await StewardLease(process.name, client, TIMINGS).hold(_idle_forever, workers)


async def _idle_forever(_epoch: int) -> None:
    await trio.sleep_forever()
