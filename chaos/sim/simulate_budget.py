"""Simulates continuous background copies alongside different client loads, and checks the rules of `chunkd.budget`.

| invariant | meaning |
|---|---|
| idle disk | background work gets all the time of a disk without clients |
| quarter | background work gets about a quarter while clients wait, even if one client pauses between its calls |
| latency | a client waits for at most one background transfer |
| deadline | a transfer that gets no budget is refused before its deadline |
| ceiling | copies leave spare bandwidth on the link of a host |
"""

from collections.abc import Sequence
from contextlib import suppress

import trio

from chaos.sim.chunks.clock import VirtualClock
from chaos.sim.chunks.world import World
from chaos.sim.cluster.transcript import Transcript
from chaos.sim.simulate import Outcome
from chaos.sim.simulate_chunks import build_outcome, run_seed
from chaos.sim.speeds.hardware import LINK_BYTES_PER_S, SEEK_S, Drive, Host, chunk_read_time_s
from cluster.errors import Unavailable
from cluster.limits import CHUNK_BYTES, MIB, Timings

SECONDS = 20.0
DEADLINE_S = 2.0
CONCURRENT_COPIES = 24
"""The number of concurrent background copies of chunks. It is more than a busy disk can serve before their deadline."""


def simulate(seed: int, *, transcript: Transcript | None = None) -> Outcome:
    """Run one seed of the disk budget simulation. A violation is returned in the outcome, not raised."""
    world = World(seed, transcript or Transcript(), VirtualClock())
    run_seed(world, lambda _nursery: _run_scenario(world))
    return build_outcome(world, CONCURRENT_COPIES, "disks")


async def _run_scenario(world: World) -> None:
    if (share := await _measure_copy_time_fraction(world, [Drive(Host())])) < 0.95:
        world.fail("idle disk", f"background work got only {share:.0%} of an idle disk's time")
    for clients, pause_s in ((2, 0.0), (1, 0.001)):
        drive = Drive(Host())
        async with trio.open_nursery() as nursery:
            for _ in range(clients):
                nursery.start_soon(_read_forever, world, drive, pause_s)
            if not 0.15 <= (share := await _measure_copy_time_fraction(world, [drive])) <= 0.27:
                world.fail(
                    "quarter",
                    f"background work got {share:.0%} of the disk's time with {clients} clients, "
                    "instead of about a quarter",
                )
            nursery.cancel_scope.cancel()
    host = Host(LINK_BYTES_PER_S / 10)
    await _measure_copy_time_fraction(world, [Drive(host) for _ in range(12)])
    if host.outbound.wait_s_max > Timings().heartbeat_s:
        world.fail("ceiling", f"a heartbeat would wait {host.outbound.wait_s_max:.2f} s for the network link")


async def _measure_copy_time_fraction(world: World, sources: Sequence[Drive]) -> float:
    """Copy chunks from the source disks to idle disks for `SECONDS`, and return the share of the first source disk's
    time that was spent on the copies."""

    async def copy_forever(target: Drive) -> None:
        while True:
            deadline = trio.current_time() + DEADLINE_S
            with trio.move_on_at(deadline) as waiting, suppress(Unavailable):
                await target.copy([world.random.randint(MIB, CHUNK_BYTES)], world.random.choice(sources), deadline)
            if waiting.cancelled_caught:
                world.fail("deadline", "a busy disk neither served nor refused a copy before its deadline")

    with trio.move_on_after(SECONDS):
        async with trio.open_nursery() as nursery:
            for _ in range(CONCURRENT_COPIES):
                nursery.start_soon(copy_forever, Drive(Host()))
    return sources[0].background_s / SECONDS


async def _read_forever(world: World, drive: Drive, pause_s: float) -> None:
    while True:
        began = trio.current_time()
        await drive.serve_client(SEEK_S)
        if (took_s := trio.current_time() - began) > chunk_read_time_s(CHUNK_BYTES) + 3 * SEEK_S:
            world.fail(
                "latency", f"a client read took {took_s:.3f} s, so it waited for more than one background transfer"
            )
        if pause_s:
            await trio.sleep(pause_s)
