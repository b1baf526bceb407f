"""Simulates one disk that receives 2,000 puts per second, each of which turns an earlier chunk into garbage.

A full day has 173 million puts, which would take the state machine hours. So a run is either shorter, with a shorter
`horizon_s`, or includes only the puts that fall into some shards of the daemon's `SeenRevisions` table. Shards are
independent, so each of these shards gets exactly its load of a full day, but the steward gets less.
"""

import trio

from api.steward.horizon import round_period_s
from chaos.sim.garbage.site import GarbageCollectionCluster
from chaos.sim.simulate import Outcome
from chunkd.store.seen_revisions import SHARDS

PUTS_PER_S = 2000

LATE_PERIODS = 8
"""The number of garbage collection rounds by which garbage, and a daemon's in-memory records of acknowledged puts, may
outlast `horizon_s`.

Each of these steps waits for a round: lowering the reference counts, sampling the metadata revision, marking the
garbage, deleting it, and dropping the daemon's records.
"""

_OBJECT_CHUNKS_MAX = 200


def simulate(seed: int, *, seconds: float, horizon_s: float, shards: int = SHARDS) -> Outcome:
    """Overwrite one object for `seconds`, and check that the disk and the daemon's memory hold only the recent puts."""

    async def overwrite(site: GarbageCollectionCluster) -> None:
        world, (daemon,), per_s = site.world, site.daemons, PUTS_PER_S * shards / SHARDS
        round_s = round_period_s(world.config.timings, nearly_full=False)
        recent = round(per_s * (horizon_s + LATE_PERIODS * round_s))
        chunks = min(_OBJECT_CHUNKS_MAX, round(per_s * round_s / 4))
        while trio.current_time() < seconds:
            heads = world.random.choices(range(shards), k=chunks)
            site.put_object("key", [head.to_bytes(2) + world.random.randbytes(30) for head in heads])
            for what, count in (("replicas", len(daemon.disk.replicas)), ("acknowledgements", daemon.seen.count())):
                world.counts[f"peak number of {what}"] = max(count, world.counts[f"peak number of {what}"])
                site.require(
                    count <= recent, "pace", f"the daemon holds {count} {what}, but only {recent} puts are recent"
                )
            await trio.sleep(chunks / per_s)

    return GarbageCollectionCluster(seed, 1, horizon_s).run_scenario(overwrite)
