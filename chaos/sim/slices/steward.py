"""A simulated steward that uses the product's lease, queries and rate limit. Its worker repeatedly sends the keys of a
replication backlog."""

from typing import Any

import trio

from api.runtime.workers.throttle import SharedBandwidthLimiter
from api.runtime.workers.worker import Worker, run_workers
from api.steward.lease import StewardLease
from chaos.sim.chunks.metadata import MetadataClient
from chaos.sim.chunks.world import TIMINGS, Process, World
from chaos.sim.slices.invariants import SliceCheckingMetadata
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.command_and_query import Command
from metaraft.protocol.commands.replication import RecordLinkError
from metaraft.protocol.queries.replication import ListBacklog
from metaraft.protocol.retry import level_too_low_error
from metaraft.protocol.slices import Share
from metaraft.rows.lookups import feature_level

OLD_RELEASE_STEWARD = "earlier"
"""The name of the steward that behaves like an earlier release, which does not divide the key space into slices among
the stewards."""

FAILING_STEWARD = "failing"
"""The name of the steward that always reports an error of the replication target."""

KEYS_PER_S = 4.0
REQUEST_S_MAX = 5.0


async def run_steward(world: World, state: SliceCheckingMetadata, link: int, process: Process) -> None:
    """Run a steward that replicates the backlog's keys in the slices that are assigned to it, until cancelled."""
    client = _LevelCheckingClient(world, process, state)

    def workers(share: Share) -> list[Worker]:
        meta, sending = MetaCalls(client, TIMINGS), trio.Lock()
        pace = SharedBandwidthLimiter(meta, share, "target")

        async def step() -> float:
            page = await meta.read(
                ListBacklog(link, epoch=None if process.name == OLD_RELEASE_STEWARD else share.epoch)
            )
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

    lease = StewardLease(process.name, client, TIMINGS)
    if process.name == OLD_RELEASE_STEWARD:
        await lease.hold(lambda epoch: run_workers(workers(Share(epoch)), TIMINGS))
    else:
        await lease.hold(_idle_forever, workers)


async def _idle_forever(_epoch: int) -> None:
    await trio.sleep_forever()


class _LevelCheckingClient(MetadataClient):
    """A metadata client that refuses commands that need a higher feature level (version of the command set) than the
    cluster has enabled, as the leader does."""

    async def commit[R](self, command: Command[R], *, deadline: float, **more: Any) -> R:
        if command.level_min > feature_level(self._state.rows):
            raise level_too_low_error(command.level_min)
        return await super().commit(command, deadline=deadline, **more)
