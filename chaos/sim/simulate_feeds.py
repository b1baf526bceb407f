"""Runs one seed of the change feed simulator.

Clients and lifecycle rules change objects, and two stewards deliver the changes, while stewards crash or pause and
targets fail.
"""

from contextlib import suppress
from functools import partial

import trio
from msgspec.structs import replace

from api.runtime.workers.worker import run_workers
from api.steward.feed_trimming import FeedTrimming
from api.steward.lease import StewardLease
from api.steward.lifecycle import Expiration
from api.steward.subscriptions import Subscriptions
from chaos.sim.chunks.metadata import MetadataClient
from chaos.sim.chunks.world import TIMINGS, Process
from chaos.sim.cluster.transcript import Transcript
from chaos.sim.lifecycle.feeds import FeedChecker, SimulatedFeedTarget, open_feed_delivery_handler
from chaos.sim.lifecycle.invariants import DAY_MS
from chaos.sim.lifecycle.metadata import SkewedClockMetadata, SkewedClockWorld
from chaos.sim.lifecycle.workload import BUCKETS, KEYS, Workload
from chaos.sim.simulate import Outcome
from chaos.sim.simulate_lifecycle import begin_fault, run_clients, simulate_with_skewed_clock
from cluster.errors import TrilithError
from cluster.limits import GIB, KIB, Limits
from metaraft.check.feeds import find_feed_errors
from metaraft.protocol import targets as stored
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.commands.feeds import ReplayChanges, SetSubscriptions
from metaraft.protocol.commands.targets import SetTarget
from metaraft.protocol.feed import Subscriber
from metaraft.protocol.model import DEFAULT_SPACE
from metaraft.protocol.queries.feeds import GetFeed

OPERATIONS = 1500
"""The number of client operations in one seed. They take about one simulated minute."""

SETTLE_S = 90
"""The time within which the notification targets must receive all changes after the faults stop. It is far longer than
a steward's pause plus a lease timeout."""

_TIMINGS = replace(TIMINGS, lifecycle_day_s=DAY_MS / 1000, feed_retention_s=5.0)
_SUBSCRIBERS = {bucket: (Subscriber("one"), Subscriber("two", blocks=bucket == "plain")) for bucket in BUCKETS}

type _Targets = dict[tuple[str, str], SimulatedFeedTarget]


def simulate(seed: int, *, operations: int = OPERATIONS, transcript: Transcript | None = None) -> Outcome:
    """Run one seed of the change feed simulator. A violation is returned in the outcome, not raised."""
    return simulate_with_skewed_clock(
        partial(_run_scenario, Limits(feed_bytes_max=(4 * KIB, GIB)[seed % 2])), seed, operations, transcript
    )


async def _run_scenario(limits: Limits, world: SkewedClockWorld, nursery: trio.Nursery) -> None:
    state = SkewedClockMetadata(world)
    checker = FeedChecker(world, state.rows)
    state.watchers.append(checker.checking_command_effects)
    meta = MetaCalls(MetadataClient(world, Process(world, "api"), state), TIMINGS)
    workload = Workload(world, meta)
    await workload.create_buckets()
    targets = await _subscribe_feed_targets(world, meta, checker)
    stewards = [Process(world, f"steward{number}") for number in (1, 2)]
    for steward in stewards:
        nursery.start_soon(steward.run, partial(_run_steward, world, state, limits, targets))
    await run_clients(world, workload.run_client, partial(_inject_faults, world, state, meta, stewards, targets))
    for seconds_left in reversed(range(SETTLE_S)):
        await trio.sleep(1)
        missing = [(name, change) for name, target in targets.items() if (change := target.first_missing_change())]
        if not missing:
            break
        if not seconds_left:
            world.fail("delivery", f"a change was never delivered to its target: {missing[0]}")
    for fault in find_feed_errors(state.rows, DEFAULT_SPACE):
        world.fail("feed", fault)


async def _subscribe_feed_targets(world: SkewedClockWorld, meta: MetaCalls, checker: FeedChecker) -> _Targets:
    for name in ("one", "two"):
        await meta.commit(SetTarget(stored.Target(name, "webhook", "http://target")))
    targets: _Targets = {}
    for bucket, subscribers in _SUBSCRIBERS.items():
        await meta.commit(SetSubscriptions(bucket, subscribers))
        targets |= {
            (bucket, one.name): SimulatedFeedTarget(world, checker, bucket, blocks=one.blocks) for one in subscribers
        }
    return targets


async def _run_steward(
    world: SkewedClockWorld, state: SkewedClockMetadata, limits: Limits, targets: _Targets, process: Process
) -> None:
    meta = MetadataClient(world, process, state)
    subscriptions = Subscriptions(meta, _TIMINGS, partial(open_feed_delivery_handler, targets, process))
    expiration = Expiration(meta, _TIMINGS)
    parts = (expiration, subscriptions, FeedTrimming(meta, limits, _TIMINGS))
    lease = StewardLease(process.name, meta, _TIMINGS)
    await lease.hold(
        lambda epoch: run_workers([part.worker(epoch) for part in parts], _TIMINGS),
        lambda share: [expiration.share_worker(share)],
    )


async def _inject_faults(
    world: SkewedClockWorld, state: SkewedClockMetadata, meta: MetaCalls, stewards: list[Process], targets: _Targets
) -> None:
    random = world.random
    while True:
        await trio.sleep(random.uniform(0, 6))
        kind = random.choice(("kill", "pause", "no leader", "target down", "key rejected", "replay"))
        now, (bucket, name) = trio.current_time(), random.choice(list(targets))
        begin_fault(world, kind, stewards)
        if kind == "no leader":
            state.available_from = now + random.uniform(0, 6)
        elif kind == "target down":
            targets[bucket, name].down_until = now + random.uniform(0, 20)
        elif kind == "key rejected":
            targets[bucket, name].rejected_key = random.choice(KEYS)
        elif kind == "replay":
            with suppress(TrilithError):
                found = (await meta.read(GetFeed(bucket))).state
                assert found is not None, "the feed must exist, because the bucket has subscriptions"
                subscription = random.choice(found.subscriptions).subscription
                await meta.commit(ReplayChanges(subscription.id, found.feed.floor))
