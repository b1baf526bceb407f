"""Runs one seed of the chunk simulator, which covers the data path and the steward.

Clients and faults run first. Then the cluster gets time to settle, and the final checks run.
"""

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
from chaos.sim.chunks.faults import ChunkFaultInjector
from chaos.sim.chunks.operator import Operator
from chaos.sim.chunks.world import World
from chaos.sim.cluster.transcript import Transcript
from chaos.sim.simulate import Outcome
from metaraft.protocol import model
from metaraft.protocol.model import ErasureCoded

OPERATIONS = 20_000
"""The number of client operations in one seed. They take about three virtual minutes."""

SETTLE_S = 3000.0
"""The time after the faults stop within which every chunk must be on the disks that placement selects.

It is long because a daemon that has failed often is avoided for up to ten minutes, whatever the other timings are.
"""

CHECK_S = 10.0

CODINGS = (ErasureCoded(4, 2), ErasureCoded(2, 1), ErasureCoded(3, 2))


def simulate(
    seed: int, *, operations: int = OPERATIONS, transcript: Transcript | None = None, coded: bool = False
) -> Outcome:
    """Run one seed of the chunk simulator. A violation is returned in the outcome, not raised.

    All buckets use erasure coding if `coded` is set, and replication otherwise.
    """
    stripes = stripes_of(CODINGS[seed % len(CODINGS)]) if coded else None
    world = World(seed, transcript or Transcript(), VirtualClock(), stripes)
    cluster = Cluster(world, world.random.randint(6, 7) if coded else world.random.randint(4, 6))
    with patch.object(model, "CODED_BYTES_MIN", 0):  # so that even small parts are erasure-coded
        run_seed(world, partial(_run_scenario, cluster, operations))
    return build_outcome(world, len(cluster.checker.registered), "disks")


async def _run_scenario(cluster: Cluster, operations: int, nursery: trio.Nursery) -> None:
    world, operator, faults = cluster.world, Operator(cluster), ChunkFaultInjector(cluster)
    await nursery.start(operator.run)
    world.operations_left = operations
    nursery.start_soon(cluster.run)
    world.is_faulty = True
    async with trio.open_nursery() as changes:
        changes.start_soon(operator.change_nodes)
        changes.start_soon(operator.change_copies)
        changes.start_soon(faults.inject)
        while world.operations_left:  # noqa: ASYNC110 - polls in virtual time
            await trio.sleep(CHECK_S)
        world.is_faulty = False
        faults.undo_faults()
        changes.cancel_scope.deadline = trio.current_time() + SETTLE_S
    if changes.cancel_scope.cancelled_caught:
        world.fail("convergence", "the operator's last command still fails long after the faults have stopped")
    while world.late_messages:  # noqa: ASYNC110 - polls in virtual time
        await trio.sleep(CHECK_S)
    cluster.checker.check_all_chunks()
    cluster.checker.check_reference_counts(cluster.state.rows)
    until = trio.current_time() + SETTLE_S
    while (reason := cluster.checker.why_not_in_final_state(cluster.state.rows)) is not None:
        if trio.current_time() >= until:
            world.fail("convergence", reason)
        await trio.sleep(CHECK_S)
    cluster.checker.check_reference_counts(cluster.state.rows)


def build_outcome(world: World, size: int, nodes: str) -> Outcome:
    counts = dict(sorted(world.counts.items()))
    return Outcome(world.seed, size, world.clock.current_time(), 0, counts, world.violation, nodes)


def run_seed(world: World, play: Callable[[trio.Nursery], Awaitable[None]]) -> None:
    """Run `play` in virtual time with `run_world`, and record any exception as a violation."""
    try:
        run_world(world, play)
    except* Exception as errors:  # noqa: BLE001 - a failed assertion in the product or in the simulator
        world.trace("!!", "{}", "".join(traceback.format_exception(errors)))
        world.violation = world.violation or f"no crash: {errors.exceptions[0]!r}"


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
    with _deterministic_runtime(world.seed), _logging_to(world.transcript), cheap_sleeps:
        trio.run(main, clock=world.clock)


async def _run_without_thread[T](function: Callable[..., T], *arguments: object, **_options: object) -> T:
    """Replace `trio.to_thread.run_sync` with a direct call, because a real thread would finish at a different virtual
    time in each run."""
    await trio.lowlevel.checkpoint()
    return function(*arguments)


@contextmanager
def _deterministic_runtime(seed: int) -> Iterator[None]:
    """Make trio and the product deterministic during the context: seed their random sources, and start no threads."""
    core: Any = trio._core._run
    before, state = core._ALLOW_DETERMINISTIC_SCHEDULING, random.getstate()
    core._ALLOW_DETERMINISTIC_SCHEDULING = True
    core._r.seed(seed)
    random.seed(seed)
    try:
        with (
            patch("os.urandom", random.Random(f"urandom {seed}").randbytes),
            patch("trio.to_thread.run_sync", _run_without_thread),
        ):
            yield
    finally:
        core._ALLOW_DETERMINISTIC_SCHEDULING = before
        random.setstate(state)


@contextmanager
def _logging_to(transcript: Transcript) -> Iterator[None]:
    """Redirect the product's log to the transcript during the context."""

    def record(_logger: object, _method: str, event: Any) -> Any:
        transcript.record(trio.current_time(), event.pop("part", ""), "{} {}", (event.pop("event"), event))
        raise structlog.DropEvent

    before = structlog.get_config()
    structlog.configure(processors=[record], wrapper_class=structlog.make_filtering_bound_logger(20))
    try:
        yield
    finally:
        structlog.configure(**before)
