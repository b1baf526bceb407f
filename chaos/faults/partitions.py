"""Injects network faults under load: full, one-way and partial partitions, slow links and corrupt data.

Two ratios describe how well the cluster coped between a fault and full recovery:
* The share of time with a leader that could commit, out of the time in which a majority could communicate in both
  directions (`chaos.load.leader_monitor`).
* The share of time with acknowledged writes.

Members that are cut off from the majority receive direct reads and commits, as if from a client on their side of the
partition. None of these may succeed before the network heals. A cut-off leader must step down in time, and the fault is
extended until that has been checked. After each fault, all members must follow one leader again.
"""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Unpack

import trio

from chaos.faults.harness import Extent, Harness, RunOptions, run_rounds, running
from chaos.harness.network import BREAKS, SLOW, Change, Network, hold_one_way
from chaos.harness.proxy import DAMAGES, Damaged, Proxy
from chaos.load.leader_monitor import LeaderMonitor
from chaos.load.run_log import SILENCE, Run
from cluster.local.create import Shape

TARGETS = ("minority", "majority", "one-way", "partial", "swizzle", "slow", "stalls", "damage")

STEP_DOWN_SLACK_S = 2.0
"""How long after `leader_fallback_s` a leader without a majority may still consider itself the leader."""

DROPPED_S_MAX = 30.0
"""The time within which a connection with corrupt data must be closed.

A flipped bit in the length of a TLS record is detected only once that many bytes have arrived, which can take up to 16
KiB of heartbeats.
"""

STALL_S = 0.3

type During = Callable[[], Awaitable[None]]
"""A task that runs while a network fault lasts. It is cancelled when the fault's time is up, and can extend the fault
by shielding its work."""


async def run(
    folder: Path, target: str, extent: Extent, *, seconds: tuple[float, float], **options: Unpack[RunOptions]
) -> Run:
    """Inject network faults of one kind into a new cluster in `folder`. `seconds` is the minimum and maximum duration
    of a fault."""
    network = Network(folder, Shape(transport="tcp"), options["seed"])
    async with running(network, "net", target, **options) as harness, trio.open_nursery() as nursery:
        monitor = LeaderMonitor(harness.members, harness.load.history, network.connected)
        nursery.start_soon(monitor.run)
        began = recovered = trio.current_time()

        async def inject(number: int) -> float:
            nonlocal recovered
            moment, recovered = await _inject(harness, monitor, seconds, number)
            return moment

        found = await run_rounds(harness, extent, inject)
        led_s, unled_s = monitor.times(began, recovered)
        if led_s + unled_s:
            found.sample("run_led_share", led_s / (led_s + unled_s))
        nursery.cancel_scope.cancel()
    return found


async def stepped_down(leads: Callable[[], Awaitable[bool]], longest_s: float) -> float | None:
    """Wait until a cut-off leader steps down, and return the elapsed seconds, or None if it is still the leader after
    `longest_s`.

    The wait is shielded from cancellation, because ending the fault earlier would hide the violation.
    """
    began = trio.current_time()
    with trio.CancelScope(shield=True):
        while await leads():
            if trio.current_time() - began > longest_s:
                return None
            await trio.sleep(0.02)
    return trio.current_time() - began


async def _inject(
    harness: Harness[Network], monitor: LeaderMonitor, seconds: tuple[float, float], number: int
) -> tuple[float, float]:
    """Inject one network fault, and wait for recovery. Return the time at which the fault began and the time of full
    recovery."""
    leader, run = await harness.rest(0.5, 1.5), harness.run
    duration_s, began = harness.random.uniform(*seconds), trio.current_time()
    what, during = _begin(harness, number, leader.name, duration_s)

    async def measure_silence() -> None:
        run.sample(SILENCE, await harness.writes_resumed(began))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(measure_silence)
        with trio.move_on_after(duration_s):
            await during()
        harness.cluster.heal()
        healed = trio.current_time()
    await harness.wait_recovered()
    recovered = trio.current_time()
    led_s, unled_s = monitor.times(began, recovered)
    run.sample("whole_again_s", recovered - healed)
    run.sample("terms", await harness.terms_since(leader))
    run.sample("unled_s", unled_s)
    if led_s + unled_s:
        run.sample("led_share", led_s / (led_s + unled_s))
    run.sample("served_share", served := harness.load.progress.served(began, recovered))
    for name, process in harness.cluster.processes.items():
        if process.poll() is not None:
            harness.violation(f"{name} exited with code {process.returncode} during a network fault")
    harness.say(
        f"{number + 1}: {what} for {healed - began:.1f} s; writes succeeded in {served:.0%} of the time until full "
        "recovery"
    )
    return began, recovered


def _begin(harness: Harness[Network], number: int, leader: str, duration_s: float) -> tuple[str, During]:
    """Start a network fault. Return its description, and the task to run while the fault lasts."""
    network, rng = harness.cluster, harness.random
    followers = [name for name in network.members if name != leader]
    rng.shuffle(followers)
    first, links = followers[0], network.between(network.members, network.members)
    during: During = trio.sleep_forever
    change: Change
    match harness.run.target:
        case "minority" | "majority" as target:
            alone, with_api = leader if target == "minority" else first, rng.random() < 0.5
            links, (how, change) = network.links_of(alone, with_apis=with_api), rng.choice([*BREAKS.items()])
            what = f"all links of {alone} {how}{', also from the API' if with_api else ''}"
            during = partial(_check_isolated, harness, alone, leads=alone == leader)
        case "one-way":
            what, pairs = (
                (f"no messages from {leader} to {first}", [(leader, first)]),
                (f"no messages from {first} to {leader}", [(first, leader)]),
                (f"no messages from {leader}", [(leader, other) for other in followers]),
                (f"no messages to {leader}", [(other, leader) for other in followers]),
            )[number % 4]
            links, change = [network.links[pair] for pair in pairs], hold_one_way
        case "partial":
            links, (how, change) = network.between([leader], [first]), rng.choice([*BREAKS.items()])
            what = f"links between {leader} and {first} {how}"
        case "slow":
            what, change = [*SLOW.items()][number % len(SLOW)]
        case "swizzle":
            return "links stalled one by one and released in a different order", partial(
                _swizzle, harness, links, duration_s
            )
        case "stalls":
            return f"links that stall for {STALL_S} s at random times", partial(_stall, harness, links)
        case "damage":
            return "corrupt data", partial(_damage, harness)
        case unknown:
            raise ValueError(f"unknown target {unknown!r}; it must be one of {', '.join(TARGETS)}")
    for link in links:
        change(link)
    return what, during


async def _check_isolated(harness: Harness[Network], name: str, *, leads: bool) -> None:
    """Send reads and commits to a cut-off member, and record a violation if any succeeds.

    If the member is the leader, also check that it steps down in time.
    """
    [slot] = [slot for slot, other in harness.members.names.items() if other == name]

    async def read_forever() -> None:
        while True:
            key = harness.random.choice(harness.load.keys_in_use())
            if await harness.read_from(slot, key, timeout_s=1.0):
                harness.violation(
                    f"the member in slot {slot} served a read of {key} while it was cut off from the majority"
                )
            harness.run.count("reads sent to isolated members")
            await trio.sleep(0.05)

    async def commit_forever() -> None:
        while True:
            if await harness.members.commits(slot, timeout_s=1.0):
                harness.violation(
                    f"the member in slot {slot} acknowledged a commit while it was cut off from the majority"
                )
            harness.run.count("commits sent to isolated members")
            await trio.sleep(0.05)

    async def still_leads() -> bool:
        status = await harness.members.status(slot)
        return status is None or status.role == "leader"

    async with trio.open_nursery() as nursery:
        for probe in (read_forever, commit_forever) * 4:
            nursery.start_soon(probe)
        if leads:
            longest_s = harness.cluster.config.timings.leader_fallback_s + STEP_DOWN_SLACK_S
            if (took := await stepped_down(still_leads, longest_s)) is None:
                harness.violation(
                    f"the leader in slot {slot} was cut off from the majority, but did not step down within "
                    f"{longest_s:.1f} s"
                )
            else:
                harness.run.sample("stepped_down_s", took)


async def _swizzle(harness: Harness[Network], links: list[Proxy], duration_s: float) -> None:
    """Stall the links one by one, and release them in a different order (like FoundationDB's swizzle-clogging)."""
    for change in (Proxy.hold, Proxy.heal):
        harness.random.shuffle(links)
        for link in links:
            change(link)
            await trio.sleep(duration_s / (2 * len(links) + 1))


async def _stall(harness: Harness[Network], links: Sequence[Proxy]) -> None:
    """Stall each link independently for 5 % of the time, until cancelled."""

    async def stall(link: Proxy) -> None:
        while True:
            await trio.sleep(harness.random.expovariate(1 / (STALL_S * 19)))
            link.hold()
            await trio.sleep(STALL_S)
            link.heal()

    async with trio.open_nursery() as nursery:
        for link in links:
            nursery.start_soon(stall, link)


async def _damage(harness: Harness[Network]) -> None:
    """Repeatedly corrupt a piece of data on a random busy link, and wait each time until that connection is closed."""
    network, links, rng = harness.cluster, harness.cluster.links, harness.random
    while True:
        leader = (await harness.members.leader()).name
        follower = rng.choice([name for name in network.members if name != leader])
        from_api = links[network.apis[0], leader]
        flows = links[leader, follower].forward, links[follower, leader].forward, from_api.forward, from_api.back
        damaged = rng.choice(flows).damage(rng.choice(DAMAGES))
        try:
            await damaged.done.wait()
        finally:
            if damaged.done.is_set():
                await _wait_dropped(harness, damaged)
        await trio.sleep(0.2)


async def _wait_dropped(harness: Harness[Network], damaged: Damaged) -> None:
    """Wait until the connection with corrupt data is closed, and record a violation on timeout.

    The wait is shielded from cancellation, so the network does not heal before it finishes.
    """
    harness.run.count("pieces damaged")
    with trio.move_on_after(DROPPED_S_MAX, shield=True) as waited:
        await damaged.dropped.wait()
        harness.run.count("connections dropped for it")
    if waited.cancelled_caught:
        harness.violation(
            f"a connection was still open {DROPPED_S_MAX} s after its data was corrupted ({damaged.kind})"
        )
