"""One disk takes 2,000 puts a second, and each put turns an earlier chunk into garbage.

A whole day has 173 million puts, which the state machine would need hours for. So a run either is shorter, with a
shorter horizon, or has only the puts of some shards of the daemon's `Seen`. Shards are independent, so each of these
shards gets exactly its load of the whole day, but the steward gets less.
"""

import trio

from api.steward.horizon import period_s
from chaos.sim.garbage.site import Site
from chaos.sim.simulate import Outcome
from chunkd.store.seen_revisions import SHARDS

PUTS_PER_S = 2000

LATE_PERIODS = 8
"""Garbage and acknowledgements may outlast the horizon by this number of rounds. Lowering the references, sampling,
marking, deleting and forgetting each wait for a round."""

_OBJECT_CHUNKS_MAX = 200


def simulate(seed: int, *, seconds: float, horizon_s: float, shards: int = SHARDS) -> Outcome:
    """Overwrite one object for `seconds`. The disk and the daemon's memory must hold only the recent puts."""

    async def overwrite(site: Site) -> None:
        world, (daemon,), per_s = site.world, site.daemons, PUTS_PER_S * shards / SHARDS
        round_s = period_s(world.config.timings, nearly_full=False)
        recent = round(per_s * (horizon_s + LATE_PERIODS * round_s))
        chunks = min(_OBJECT_CHUNKS_MAX, round(per_s * round_s / 4))
        while trio.current_time() < seconds:
            heads = world.random.choices(range(shards), k=chunks)
            site.put("key", [head.to_bytes(2) + world.random.randbytes(30) for head in heads])
            for what, count in (("replicas", len(daemon.disk.replicas)), ("acknowledgements", daemon.seen.count())):
                world.counts[f"most {what}"] = max(count, world.counts[f"most {what}"])
                site.require(count <= recent, "pace", f"the daemon has {count} {what} for {recent} recent puts")
            await trio.sleep(chunks / per_s)

    return Site(seed, 1, horizon_s).play(overwrite)
