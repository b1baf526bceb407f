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

from chaos.faults.harness import Harness, RunLength, RunOptions, run_fault_rounds, running_harness
from chaos.harness.network import LINK_BREAKS, LINK_SLOWDOWNS, LinkFault, ProxiedCluster, stall_one_direction
from chaos.harness.proxy import CORRUPTION_KINDS, InjectedCorruption, Proxy
from chaos.load.leader_monitor import LeaderMonitor
from chaos.load.run_log import SILENCE_SAMPLE, RunResult
from cluster.local.create import ClusterOptions

TARGETS = ("minority", "majority", "one-way", "partial", "swizzle", "slow", "stalls", "damage")

STEP_DOWN_SLACK_S = 2.0
"""How long after `leader_fallback_s` a leader without a majority may still consider itself the leader."""

CLOSE_TIMEOUT_S = 30.0
"""The time within which a connection with corrupt data must be closed.

A flipped bit in the length of a TLS record is detected only once that many bytes have arrived, which can take up to 16
KiB of heartbeats.
"""

STALL_S = 0.3

type DuringFaultTask = Callable[[], Awaitable[None]]
"""A task that runs while a network fault lasts. It is cancelled when the fault's time is up, and can extend the fault
by shielding its work."""


async def run(
    folder: Path, target: str, extent: RunLength, *, seconds: tuple[float, float], **options: Unpack[RunOptions]
) -> RunResult:
    """Inject network faults of one kind into a new cluster in `folder`. `seconds` is the minimum and maximum duration
    of a fault."""
    network = ProxiedCluster(folder, ClusterOptions(transport="tcp"), options["seed"])
    async with running_harness(network, "net", target, **options) as harness, trio.open_nursery() as nursery:
        monitor = LeaderMonitor(harness.members, harness.load.history, network.are_members_connected)
        nursery.start_soon(monitor.run)
        began = recovered = trio.current_time()

        async def inject(number: int) -> float:
            nonlocal recovered
            moment, recovered = await _inject_network_fault(harness, monitor, seconds, number)
            return moment

        found = await run_fault_rounds(harness, extent, inject)
        led_s, unled_s = monitor.seconds_with_and_without_leader(began, recovered)
        if led_s + unled_s:
            found.add_sample("run_led_share", led_s / (led_s + unled_s))
        nursery.cancel_scope.cancel()
    return found


async def wait_for_leader_step_down(is_leader: Callable[[], Awaitable[bool]], longest_s: float) -> float | None:
    """Wait until a cut-off leader steps down, and return the elapsed seconds, or None if it is still the leader after
    `longest_s`.

    The wait is shielded from cancellation, because ending the fault earlier would hide the violation.
    """
    began = trio.current_time()
    with trio.CancelScope(shield=True):
        while await is_leader():
            if trio.current_time() - began > longest_s:
                return None
            await trio.sleep(0.02)
    return trio.current_time() - began


async def _inject_network_fault(
    harness: Harness[ProxiedCluster], monitor: LeaderMonitor, seconds: tuple[float, float], number: int
) -> tuple[float, float]:
    """Inject one network fault, and wait for recovery. Return the time at which the fault began and the time of full
    recovery."""
    leader, run = await harness.sleep_and_get_leader(0.5, 1.5), harness.run
    duration_s, began = harness.random.uniform(*seconds), trio.current_time()
    what, during = _start_network_fault(harness, number, leader.name, duration_s)

    async def measure_silence() -> None:
        run.add_sample(SILENCE_SAMPLE, await harness.wait_for_writes_to_resume(began))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(measure_silence)
        with trio.move_on_after(duration_s):
            await during()
        harness.cluster.heal()
        healed = trio.current_time()
    await harness.wait_for_cluster_recovery()
    recovered = trio.current_time()
    led_s, unled_s = monitor.seconds_with_and_without_leader(began, recovered)
    run.add_sample("whole_again_s", recovered - healed)
    run.add_sample("terms", await harness.count_new_raft_terms(leader))
    run.add_sample("unled_s", unled_s)
    if led_s + unled_s:
        run.add_sample("led_share", led_s / (led_s + unled_s))
    run.add_sample("served_share", served := harness.load.progress.share_of_time_with_writes(began, recovered))
    for name, process in harness.cluster.processes.items():
        if process.poll() is not None:
            harness.record_violation(f"{name} exited with code {process.returncode} during a network fault")
    harness.say(
        f"{number + 1}: {what} for {healed - began:.1f} s; writes succeeded in {served:.0%} of the time until full "
        "recovery"
    )
    return began, recovered


def _start_network_fault(
    harness: Harness[ProxiedCluster], number: int, leader: str, duration_s: float
) -> tuple[str, DuringFaultTask]:
    """Start a network fault. Return its description, and the task to run while the fault lasts."""
    network, rng = harness.cluster, harness.random
    followers = [name for name in network.members if name != leader]
    rng.shuffle(followers)
    first, links = followers[0], network.links_between_groups(network.members, network.members)
    during: DuringFaultTask = trio.sleep_forever
    change: LinkFault
    match harness.run.target:
        case "minority" | "majority" as target:
            alone, with_api = leader if target == "minority" else first, rng.random() < 0.5
            links, (how, change) = network.links_of_node(alone, with_apis=with_api), rng.choice([*LINK_BREAKS.items()])
            what = f"all links of {alone} {how}{', also from the API' if with_api else ''}"
            during = partial(_check_isolated_member, harness, alone, is_leader=alone == leader)
        case "one-way":
            what, pairs = (
                (f"no messages from {leader} to {first}", [(leader, first)]),
                (f"no messages from {first} to {leader}", [(first, leader)]),
                (f"no messages from {leader}", [(leader, other) for other in followers]),
                (f"no messages to {leader}", [(other, leader) for other in followers]),
            )[number % 4]
            links, change = [network.links[pair] for pair in pairs], stall_one_direction
        case "partial":
            links, (how, change) = network.links_between_groups([leader], [first]), rng.choice([*LINK_BREAKS.items()])
            what = f"links between {leader} and {first} {how}"
        case "slow":
            what, change = [*LINK_SLOWDOWNS.items()][number % len(LINK_SLOWDOWNS)]
        case "swizzle":
            return "links stalled one by one and released in a different order", partial(
                _stall_links_one_by_one, harness, links, duration_s
            )
        case "stalls":
            return f"links that stall for {STALL_S} s at random times", partial(_stall_links_randomly, harness, links)
        case "damage":
            return "corrupt data", partial(_corrupt_traffic, harness)
        case unknown:
            raise ValueError(f"unknown target {unknown!r}; it must be one of {', '.join(TARGETS)}")
    for link in links:
        change(link)
    return what, during


async def _check_isolated_member(harness: Harness[ProxiedCluster], name: str, *, is_leader: bool) -> None:
    """Send reads and commits to a cut-off member, and record a violation if any succeeds.

    If the member is the leader, also check that it steps down in time.
    """
    [slot] = [slot for slot, other in harness.members.names.items() if other == name]

    async def read_forever() -> None:
        while True:
            key = harness.random.choice(harness.load.keys_in_use())
            if await harness.read_from_member(slot, key, timeout_s=1.0):
                harness.record_violation(
                    f"the member in slot {slot} served a read of {key} while it was cut off from the majority"
                )
            harness.run.increment_count("reads sent to isolated members")
            await trio.sleep(0.05)

    async def commit_forever() -> None:
        while True:
            if await harness.members.try_commit_no_op(slot, timeout_s=1.0):
                harness.record_violation(
                    f"the member in slot {slot} acknowledged a commit while it was cut off from the majority"
                )
            harness.run.increment_count("commits sent to isolated members")
            await trio.sleep(0.05)

    async def is_still_leader() -> bool:
        status = await harness.members.status(slot)
        return status is None or status.role == "leader"

    async with trio.open_nursery() as nursery:
        for probe in (read_forever, commit_forever) * 4:
            nursery.start_soon(probe)
        if is_leader:
            longest_s = harness.cluster.config.timings.leader_fallback_s + STEP_DOWN_SLACK_S
            if (took := await wait_for_leader_step_down(is_still_leader, longest_s)) is None:
                harness.record_violation(
                    f"the leader in slot {slot} was cut off from the majority, but did not step down within "
                    f"{longest_s:.1f} s"
                )
            else:
                harness.run.add_sample("stepped_down_s", took)


async def _stall_links_one_by_one(harness: Harness[ProxiedCluster], links: list[Proxy], duration_s: float) -> None:
    """Stall the links one by one, and release them in a different order (like FoundationDB's swizzle-clogging)."""
    for change in (Proxy.hold_back_data, Proxy.heal):
        harness.random.shuffle(links)
        for link in links:
            change(link)
            await trio.sleep(duration_s / (2 * len(links) + 1))


async def _stall_links_randomly(harness: Harness[ProxiedCluster], links: Sequence[Proxy]) -> None:
    """Stall each link independently for 5 % of the time, until cancelled."""

    async def stall(link: Proxy) -> None:
        while True:
            await trio.sleep(harness.random.expovariate(1 / (STALL_S * 19)))
            link.hold_back_data()
            await trio.sleep(STALL_S)
            link.heal()

    async with trio.open_nursery() as nursery:
        for link in links:
            nursery.start_soon(stall, link)


async def _corrupt_traffic(harness: Harness[ProxiedCluster]) -> None:
    """Repeatedly corrupt a piece of data on a random busy link, and wait each time until that connection is closed."""
    network, links, rng = harness.cluster, harness.cluster.links, harness.random
    while True:
        leader = (await harness.members.wait_for_leader()).name
        follower = rng.choice([name for name in network.members if name != leader])
        from_api = links[network.apis[0], leader]
        flows = links[leader, follower].forward, links[follower, leader].forward, from_api.forward, from_api.back
        damaged = rng.choice(flows).corrupt_next_piece(rng.choice(CORRUPTION_KINDS))
        try:
            await damaged.done.wait()
        finally:
            if damaged.done.is_set():
                await _wait_for_connection_close(harness, damaged)
        await trio.sleep(0.2)


async def _wait_for_connection_close(harness: Harness[ProxiedCluster], damaged: InjectedCorruption) -> None:
    """Wait until the connection with corrupt data is closed, and record a violation on timeout.

    The wait is shielded from cancellation, so the network does not heal before it finishes.
    """
    harness.run.increment_count("pieces damaged")
    with trio.move_on_after(CLOSE_TIMEOUT_S, shield=True) as waited:
        await damaged.dropped.wait()
        harness.run.increment_count("connections dropped for it")
    if waited.cancelled_caught:
        harness.record_violation(
            f"a connection was still open {CLOSE_TIMEOUT_S} s after its data was corrupted ({damaged.kind})"
        )
