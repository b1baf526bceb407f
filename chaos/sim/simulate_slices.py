"""Runs one seed of the slice simulator, which checks how stewards divide the key space into slices to share their work.

Three stewards crash, pause and return while they work.
"""

from functools import partial

import trio

from chaos.sim.chunks.metadata import MetadataClient
from chaos.sim.chunks.world import TIMINGS, Process, World
from chaos.sim.cluster.transcript import Transcript
from chaos.sim.simulate import Outcome
from chaos.sim.simulate_lifecycle import begin_fault, simulate_with_skewed_clock
from chaos.sim.slices.invariants import SliceCheckingMetadata
from chaos.sim.slices.steward import FAILING_STEWARD, KEYS_PER_S, run_steward
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.commands.buckets import CreateBucket, SetVersioning
from metaraft.protocol.commands.objects import DeleteObject
from metaraft.protocol.commands.replication import SetReplication
from metaraft.protocol.commands.targets import SetTarget
from metaraft.protocol.model import Replicated
from metaraft.protocol.queries.replication import ListLinks
from metaraft.protocol.queries.slices import ListStewardShares
from metaraft.protocol.replication import Link, ReplicationRoute, ReplicationRuleSet
from metaraft.protocol.targets import Target

OPERATIONS = 100
"""The number of steps that the simulated replication workers take under faults in one seed. They take about four
simulated minutes."""

KEYS = 16

SETTLE_S = 60
"""The time within which the key space must be divided fairly among the stewards. It covers a pause, a lease timeout and
several handovers."""

_STEWARDS = (FAILING_STEWARD, "steward1", "steward2")


def simulate(seed: int, *, operations: int = OPERATIONS, transcript: Transcript | None = None) -> Outcome:
    """Run one seed of the simulator in which stewards divide the key space into slices. A violation is returned in the
    outcome, not raised."""
    return simulate_with_skewed_clock(_run_scenario, seed, operations, transcript, len(_STEWARDS))


async def _run_scenario(world: World, nursery: trio.Nursery) -> None:
    state, random = SliceCheckingMetadata(world), world.random
    meta = MetaCalls(MetadataClient(world, Process(world, "api"), state), TIMINGS)
    link = await _fill_replication_backlog(meta)
    stewards = [Process(world, name) for name in _STEWARDS]
    for steward in random.sample(stewards, len(stewards)):
        nursery.start_soon(steward.run, partial(run_steward, world, state, link.link_id))
        await trio.sleep(random.uniform(0, 5))
    world.is_faulty, until = True, trio.current_time() + 10 * world.operations_left
    while world.operations_left and trio.current_time() < until:
        await trio.sleep(random.uniform(0, 20))
        begin_fault(world, kind := random.choice(("kill", "pause", "no leader")), stewards)
        if kind == "no leader":
            state.available_from = trio.current_time() + random.uniform(0, 12)
    world.is_faulty = False
    await trio.sleep(SETTLE_S)
    await _check_final_state(world, state, meta)


async def _fill_replication_backlog(meta: MetaCalls) -> Link:
    await meta.commit(CreateBucket("data", "root", Replicated(3)))
    await meta.commit(SetVersioning("data", "enabled"))
    await meta.commit(SetTarget(Target("far", "s3", "http://127.0.0.1", bucket="data")))
    await meta.commit(
        SetReplication("data", ReplicationRuleSet(b"rules", ("far",), (ReplicationRoute("far", markers=True),)))
    )
    for key in range(KEYS):
        await meta.commit(DeleteObject("data", str(key)))
    return await _read_replication_link(meta)


async def _read_replication_link(meta: MetaCalls) -> Link:
    [(link, _)] = (await meta.read(ListLinks())).links
    return link


async def _check_final_state(world: World, state: SliceCheckingMetadata, meta: MetaCalls) -> None:
    shares = (await meta.read(ListStewardShares())).shares or {}
    if sorted(share.slices.bit_count() for share in shares.values()) != [21, 21, 22]:
        world.fail("convergence", f"the slices are not divided fairly: {shares}")
    state.sent, began = [], trio.current_time()
    for _ in range(SETTLE_S):
        await trio.sleep(1)
        if (error := (await _read_replication_link(meta)).error) != f"no route (on {FAILING_STEWARD})":
            world.fail("obstacles", f"the replication link reports {error!r} instead of the failing steward's error")
    if len(set(state.sent)) < KEYS:
        world.fail("convergence", f"only the keys {sorted(set(state.sent))} were replicated")
    if len(state.sent) > KEYS_PER_S * (trio.current_time() - began) + KEYS:
        world.fail(
            "rate",
            f"replication exceeded its rate limit: {len(state.sent)} keys were sent in "
            f"{trio.current_time() - began:.0f} s",
        )
