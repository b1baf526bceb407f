"""Runs one seed of the lifecycle simulator: two stewards race against clients, while processes crash and clocks go
wrong."""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, cast
from unittest.mock import patch

import trio
from msgspec.structs import replace

from api.core.operations.lifecycle import scan
from api.runtime.workers.worker import run_workers
from api.steward.lease import StewardLease
from api.steward.lifecycle import Expiration
from chaos.sim.chunks.clock import VirtualClock
from chaos.sim.chunks.metadata import MetadataClient
from chaos.sim.chunks.world import TIMINGS, Process, World
from chaos.sim.cluster.transcript import Transcript
from chaos.sim.lifecycle.invariants import DAY_MS, LifecycleChecker
from chaos.sim.lifecycle.locks import LockChecker
from chaos.sim.lifecycle.metadata import TEN_YEARS_MS, SkewedClockMetadata, SkewedClockWorld
from chaos.sim.lifecycle.workload import BUCKETS, Workload
from chaos.sim.simulate import Outcome
from chaos.sim.simulate_chunks import build_outcome, run_seed
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.command_and_query import Query
from metaraft.protocol.queries.lifecycle import LifecycleScansFound
from metaraft.protocol.queries.objects import VersionsFound

OPERATIONS = 3000
"""The number of client operations in one seed. They take about 60 simulated days."""

CLIENTS = 3

SETTLE_DAYS = 60
"""The simulated days within which everything that is due must have expired. This is far longer than a lease timeout or
any rule takes."""

_DAY_S = DAY_MS / 1000
_TIMINGS = replace(TIMINGS, lifecycle_day_s=_DAY_S)

type Task = Callable[[], Awaitable[None]]
type Play = Callable[[SkewedClockWorld, trio.Nursery], Awaitable[None]]


def simulate(seed: int, *, operations: int = OPERATIONS, transcript: Transcript | None = None) -> Outcome:
    """Run one seed of the lifecycle simulator. A violation is returned in the outcome, not raised."""
    return simulate_with_skewed_clock(_run_scenario, seed, operations, transcript)


def simulate_with_skewed_clock(
    play: Play, seed: int, operations: int, transcript: Transcript | None, stewards: int = 2
) -> Outcome:
    """Run `play` for one seed in a `SkewedClockWorld`, whose leader can have a wrong clock, and return the outcome."""
    world = SkewedClockWorld(seed, transcript or Transcript(), VirtualClock())
    world.operations_left = operations
    # Uses few rows per step, so that a lifecycle scan also stops between the versions of one key.
    with patch.object(scan, "STEP_ROWS", (50, 12, 5)[seed % 3]):
        run_seed(world, partial(play, world))
    return build_outcome(world, stewards, "stewards")


async def run_clients(world: World, client: Task, *disturbances: Task) -> None:
    """Run the clients until no operation is left. Faults are enabled, and the `disturbances` tasks run, only during
    this time."""
    world.is_faulty = True
    async with trio.open_nursery() as faults:
        for disturbance in disturbances:
            faults.start_soon(disturbance)
        async with trio.open_nursery() as clients:
            for _ in range(CLIENTS):
                clients.start_soon(client)
        faults.cancel_scope.cancel()
    world.is_faulty = False


def begin_fault(world: World, kind: str, stewards: list[Process]) -> None:
    """Count and trace a fault, and inject it if it kills or pauses a steward. The caller injects all other kinds."""
    world.counts[f"fault: {kind}"] += 1
    world.trace("faults", "{}", kind)
    if kind == "kill":
        world.random.choice(stewards).kill()
    elif kind == "pause":
        world.random.choice(stewards).paused_until = trio.current_time() + world.random.uniform(0, 15)


async def _run_scenario(world: SkewedClockWorld, nursery: trio.Nursery) -> None:
    state = SkewedClockMetadata(world)
    checker = LifecycleChecker(world, state.rows, state.revision)
    state.watchers += [checker.checking_command_effects, LockChecker(world, state.rows).checking_command_effects]
    workload = Workload(world, MetaCalls(MetadataClient(world, Process(world, "api"), state), TIMINGS))
    await workload.create_buckets()
    stewards = [Process(world, f"steward{number}") for number in (1, 2)]
    for steward in stewards:
        nursery.start_soon(steward.run, partial(_run_steward, world, state))
    await run_clients(world, workload.run_client, partial(_inject_faults, world, state, stewards))
    world.ahead_ms = 0
    for days_left in reversed(range(SETTLE_DAYS)):
        await trio.sleep(_DAY_S)
        overdue = next(filter(None, map(checker.find_overdue_expiration, BUCKETS)), None)
        if overdue is None:
            return
        if not days_left:
            world.fail("convergence", overdue)


async def _run_steward(world: SkewedClockWorld, state: SkewedClockMetadata, process: Process) -> None:
    meta = _StewardClient(world, process, state)
    expiration = Expiration(meta, _TIMINGS)
    await StewardLease(process.name, meta, _TIMINGS).hold(
        lambda epoch: run_workers([expiration.worker(epoch)], _TIMINGS), lambda share: [expiration.share_worker(share)]
    )


class _StewardClient(MetadataClient):
    """A steward's metadata client that, while faults are injected, delays some listings and sometimes reports a wrong
    time."""

    async def read[A](self, query: Query[A], *, deadline: float, trace_id: str = "") -> A:
        """Run a query. While faults are injected, sometimes return the result late or with a wrong time."""
        found: Any = await super().read(query, deadline=deadline, trace_id=trace_id)
        if isinstance(found, VersionsFound) and self._world.should_inject_fault(0.2):
            await trio.sleep(_DAY_S * self._world.random.random())
        if isinstance(found, LifecycleScansFound) and self._world.should_inject_fault(0.05):
            found = replace(found, passed_ms=found.passed_ms + self._world.random.choice((DAY_MS, TEN_YEARS_MS)))
        return cast(A, found)


async def _inject_faults(world: SkewedClockWorld, state: SkewedClockMetadata, stewards: list[Process]) -> None:
    """Inject faults until cancelled.

    Each seed uses only some kinds of faults, because a date from a wrong clock keeps an object from expiring for the
    entire run.
    """
    random = world.random
    kinds = random.sample(("kill", "pause", "restart", "wrong clock"), random.randint(2, 4))
    while True:
        await trio.sleep(random.uniform(0, 15 * _DAY_S))
        kind = random.choice(kinds)
        begin_fault(world, kind, stewards)
        if kind == "restart":
            state.available_from = trio.current_time() + random.uniform(0, 2 * _DAY_S)
            await trio.sleep_until(state.available_from)
            world.restart_members()
        elif kind == "wrong clock":
            world.ahead_ms = TEN_YEARS_MS
            if world.chance(0.5):
                world.counts["fault: restart under a wrong clock"] += 1
                world.restart_members()
            await trio.sleep(random.uniform(0, 4 * _DAY_S))
            world.ahead_ms = 0
