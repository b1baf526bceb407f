"""Simulates the data path and the steward for one seed: clients and faults, then time to settle, and the last
checks."""

import random
import traceback
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any
from unittest.mock import patch

import structlog
import trio

from chaos.sim.chunks.clock import VirtualClock
from chaos.sim.chunks.cluster import Cluster
from chaos.sim.chunks.contents import stripes_of
from chaos.sim.chunks.faults import Faults
from chaos.sim.chunks.operator import Operator
from chaos.sim.chunks.world import World
from chaos.sim.cluster.transcript import Transcript
from chaos.sim.simulate import Outcome
from metaraft.protocol import model
from metaraft.protocol.model import Coded

OPERATIONS = 20_000
"""Operations of clients in one seed (some three virtual minutes)."""

SETTLE_S = 3000.0
"""The longest time that it may take until everything is where it belongs (a daemon that has failed often is not
relied on for up to ten minutes, whatever the other timings are)."""

CHECK_S = 10.0

CODINGS = (Coded(4, 2), Coded(2, 1), Coded(3, 2))


def simulate(
    seed: int, *, operations: int = OPERATIONS, transcript: Transcript | None = None, coded: bool = False
) -> Outcome:
    """Run one seed, with buckets that keep replicas or are all `coded`. A violation is part of the outcome, not an
    exception."""
    stripes = stripes_of(CODINGS[seed % len(CODINGS)]) if coded else None
    world = World(seed, transcript or Transcript(), VirtualClock(), stripes)
    cluster = Cluster(world, world.random.randint(6, 7) if coded else world.random.randint(4, 6))
    with patch.object(model, "CODED_BYTES_MIN", 0):  # so that small parts are coded
        run_seed(world, partial(_play, cluster, operations))
    return outcome_of(world, len(cluster.checker.registered), "disks")


async def _play(cluster: Cluster, operations: int, nursery: trio.Nursery) -> None:
    world, operator, faults = cluster.world, Operator(cluster), Faults(cluster)
    await nursery.start(operator.run)
    world.operations = operations
    nursery.start_soon(cluster.run)
    world.is_faulty = True
    async with trio.open_nursery() as changes:
        changes.start_soon(operator.change_nodes)
        changes.start_soon(operator.change_copies)
        changes.start_soon(faults.inject)
        while world.operations:  # noqa: ASYNC110 - virtual time
            await trio.sleep(CHECK_S)
        world.is_faulty = False
        faults.end()
        changes.cancel_scope.deadline = trio.current_time() + SETTLE_S
    if changes.cancel_scope.cancelled_caught:
        world.fail("convergence", "the operator's last command has not succeeded")
    while world.late:  # noqa: ASYNC110 - virtual time
        await trio.sleep(CHECK_S)
    cluster.checker.check_all()
    cluster.checker.check_counts(cluster.state.rows)
    until = trio.current_time() + SETTLE_S
    while (reason := cluster.checker.unsettled(cluster.state.rows)) is not None:
        if trio.current_time() >= until:
            world.fail("convergence", reason)
        await trio.sleep(CHECK_S)
    cluster.checker.check_counts(cluster.state.rows)


def outcome_of(world: World, size: int, nodes: str) -> Outcome:
    counts = dict(sorted(world.counts.items()))
    return Outcome(world.seed, size, world.clock.current_time(), 0, counts, world.broken, nodes)


def run_seed(world: World, play: Callable[[trio.Nursery], Awaitable[None]]) -> None:
    """As `run_world`, but an exception counts as a violation."""
    try:
        run_world(world, play)
    except* Exception as errors:  # noqa: BLE001 - an assertion of the product has failed, or one of ours
        world.trace("!!", "{}", "".join(traceback.format_exception(errors)))
        world.broken = world.broken or f"no crash: {errors.exceptions[0]!r}"


def run_world(world: World, play: Callable[[trio.Nursery], Awaitable[None]]) -> None:
    """Run `play` in virtual time, until it returns or an invariant is violated."""

    async def main() -> None:
        try:
            async with trio.open_nursery() as nursery:
                world.start(nursery)
                await play(nursery)
                nursery.cancel_scope.cancel()
        finally:
            world.clock.stop()

    cheap_sleeps = patch.multiple(trio, sleep=world.clock.sleep, sleep_until=world.clock.sleep_until)
    with _deterministic(world.seed), _logging_to(world.transcript), cheap_sleeps:
        trio.run(main, clock=world.clock)


async def _without_thread[T](function: Callable[..., T], *arguments: object, **_options: object) -> T:
    """A thread would end at another virtual time in each run."""
    await trio.lowlevel.checkpoint()
    return function(*arguments)


@contextmanager
def _deterministic(seed: int) -> Iterator[None]:
    """Let trio and the product draw the same numbers each time, and start no threads."""
    core: Any = trio._core._run
    before, state = core._ALLOW_DETERMINISTIC_SCHEDULING, random.getstate()
    core._ALLOW_DETERMINISTIC_SCHEDULING = True
    core._r.seed(seed)
    random.seed(seed)
    try:
        with (
            patch("os.urandom", random.Random(f"urandom {seed}").randbytes),
            patch("trio.to_thread.run_sync", _without_thread),
        ):
            yield
    finally:
        core._ALLOW_DETERMINISTIC_SCHEDULING = before
        random.setstate(state)


@contextmanager
def _logging_to(transcript: Transcript) -> Iterator[None]:
    """Add the product's log to the transcript."""

    def record(_logger: object, _method: str, event: Any) -> Any:
        transcript.record(trio.current_time(), event.pop("part", ""), "{} {}", (event.pop("event"), event))
        raise structlog.DropEvent

    before = structlog.get_config()
    structlog.configure(processors=[record], wrapper_class=structlog.make_filtering_bound_logger(20))
    try:
        yield
    finally:
        structlog.configure(**before)
