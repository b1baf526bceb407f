"""Simulates lifecycle for one seed: two stewards race clients, while processes die and clocks go wrong."""

import traceback
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, cast
from unittest.mock import patch

import trio
from msgspec.structs import replace

from api.operations.lifecycle import scan
from api.steward.lease import StewardLease
from api.steward.lifecycle import Expiration
from api.workers.worker import run_workers
from chaos.sim.chunks.clock import VirtualClock
from chaos.sim.chunks.metadata import MetadataClient
from chaos.sim.chunks.world import TIMINGS, Process
from chaos.sim.cluster.transcript import Transcript
from chaos.sim.lifecycle.invariants import DAY_MS, LifecycleChecker
from chaos.sim.lifecycle.locks import LockChecker
from chaos.sim.lifecycle.metadata import TEN_YEARS_MS, ClockedState, ClockedWorld
from chaos.sim.lifecycle.workload import BUCKETS, Workload
from chaos.sim.simulate import Outcome
from chaos.sim.simulate_chunks import deterministic, logging_to
from metaraft.protocol.command_and_query import Query
from metaraft.protocol.queries.lifecycle import ScansFound
from metaraft.protocol.queries.objects import VersionsFound

OPERATIONS = 3000
"""Operations of clients in one seed (chosen: some 60 simulated days)."""

CLIENTS = 3

SETTLE_DAYS = 60
"""How long it may take until all that is due has gone (chosen: far more than a lease and all rules take)."""

_DAY_S = DAY_MS / 1000
_TIMINGS = replace(TIMINGS, lifecycle_day_s=_DAY_S)

type Play = Callable[[ClockedWorld, trio.Nursery], Awaitable[None]]


def simulate(seed: int, *, operations: int = OPERATIONS, transcript: Transcript | None = None) -> Outcome:
    """Run one seed. A violation is part of the outcome, not an exception."""
    return simulate_with(_play, seed, operations, transcript)


def simulate_with(play: Play, seed: int, operations: int, transcript: Transcript | None) -> Outcome:
    """Run one seed of a simulation in a world with clocks."""
    transcript = transcript or Transcript()
    clock = VirtualClock()
    short_steps = patch.object(scan, "STEP_ROWS", (50, 12, 5)[seed % 3])  # so that steps end within a key
    with deterministic(seed), logging_to(transcript), clock.used_for_sleep(), short_steps:
        return trio.run(_run, play, seed, operations, transcript, clock, clock=clock)


async def _run(play: Play, seed: int, operations: int, transcript: Transcript, clock: VirtualClock) -> Outcome:
    world = ClockedWorld(seed, transcript, clock)
    world.operations = operations
    try:
        async with trio.open_nursery() as nursery:
            world.start(nursery)
            await play(world, nursery)
            nursery.cancel_scope.cancel()
    except* Exception as errors:  # noqa: BLE001 - an assertion of the product has failed, or one of ours
        world.trace("!!", "{}", "".join(traceback.format_exception(errors)))
        world.broken = world.broken or f"no crash: {errors.exceptions[0]!r}"
    return Outcome(seed, 2, clock.current_time(), 0, dict(sorted(world.counts.items())), world.broken, "stewards")


async def _play(world: ClockedWorld, nursery: trio.Nursery) -> None:
    state = ClockedState(world)
    checker = LifecycleChecker(world, state.rows, state.revision)
    state.watchers += [checker.watch, LockChecker(world, state.rows).watch]
    workload = Workload(world, MetadataClient(world, Process(world, "api"), state))
    await workload.create_buckets()
    stewards = [Process(world, f"steward{number}") for number in (1, 2)]
    for steward in stewards:
        nursery.start_soon(steward.run, partial(_maintain, world, state))
    world.is_faulty = True
    async with trio.open_nursery() as faults:
        faults.start_soon(_inject, world, state, stewards)
        async with trio.open_nursery() as clients:
            for _ in range(CLIENTS):
                clients.start_soon(workload.run_client)
        faults.cancel_scope.cancel()
    world.is_faulty, world.ahead_ms = False, 0
    for days_left in reversed(range(SETTLE_DAYS)):
        await trio.sleep(_DAY_S)
        overdue = next(filter(None, map(checker.overdue, BUCKETS)), None)
        if overdue is None:
            return
        if not days_left:
            world.fail("convergence", overdue)


async def _maintain(world: ClockedWorld, state: ClockedState, process: Process) -> None:
    meta = _StewardClient(world, process, state)
    expiration = Expiration(meta, _TIMINGS)
    await StewardLease(process.name, meta, _TIMINGS).hold(
        lambda epoch: run_workers([expiration.worker(epoch)], _TIMINGS)
    )


class _StewardClient(MetadataClient):
    """While there are faults, a steward acts late on what it has read, and is sometimes wrong about the time."""

    async def read[A](self, query: Query[A], *, deadline: float, trace_id: str = "") -> A:
        """As for other clients."""
        found: Any = await super().read(query, deadline=deadline, trace_id=trace_id)
        if isinstance(found, VersionsFound) and self._world.disturbed(0.2):
            await trio.sleep(_DAY_S * self._world.random.random())
        if isinstance(found, ScansFound) and self._world.disturbed(0.05):
            found = replace(found, passed_ms=found.passed_ms + self._world.random.choice((DAY_MS, TEN_YEARS_MS)))
        return cast(A, found)


async def _inject(world: ClockedWorld, state: ClockedState, stewards: list[Process]) -> None:
    """Each seed has some of the kinds: a date from a wrong clock keeps an object from expiring for the whole run."""
    random = world.random
    kinds = random.sample(("kill", "pause", "restart", "wrong clock"), random.randint(2, 4))
    while True:
        await trio.sleep(random.uniform(0, 15 * _DAY_S))
        kind = random.choice(kinds)
        world.counts[f"fault: {kind}"] += 1
        world.trace("faults", "{}", kind)
        if kind == "kill":
            random.choice(stewards).kill()
        elif kind == "pause":
            random.choice(stewards).paused_until = trio.current_time() + random.uniform(0, 15)
        elif kind == "restart":
            state.available_from = trio.current_time() + random.uniform(0, 2 * _DAY_S)
            await trio.sleep_until(state.available_from)
            world.restart_members()
        else:
            world.ahead_ms = TEN_YEARS_MS
            if world.chance(0.5):
                world.counts["fault: restart under a wrong clock"] += 1
                world.restart_members()
            await trio.sleep(random.uniform(0, 4 * _DAY_S))
            world.ahead_ms = 0
