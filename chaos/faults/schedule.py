"""Injects faults one after the other under load, then checks what the clients observed.

The cluster recovers fully between two faults, so that each is measured alone. A fault that missed its target (the
member that was hit no longer led) is counted as `missed` and repeated.
"""

import random
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import NotRequired, TypedDict

import trio

from api.client.endpoint import Access
from chaos.harness.members import Members
from chaos.load import run_log, verdict
from chaos.load.load import MIX, Load
from chaos.load.run_log import Run

MISSED_MAX = 20
"""After so many misses in a row the run fails."""

FAULT_S_MAX = 300.0
"""A fault that takes longer will never end. The longest has a pause of its own, and waits of a minute each."""

_KEYS = 40
_DIRECT_CLIENT = -2  # the client's number of direct reads


@dataclass(frozen=True)
class Extent:
    """Length of a run: a number of faults or minutes, whichever is reached first. At least one of them is set."""

    faults: int | None = None
    minutes: float | None = None

    def reached(self, faults: int, seconds: float) -> bool:
        """Whether so many faults in so many seconds are enough."""
        return (self.faults is not None and faults >= self.faults) or (
            self.minutes is not None and seconds >= self.minutes * 60
        )


class RunOptions(TypedDict):
    """Options of all runs; `say` prints progress."""

    seed: int
    clients: NotRequired[int]
    say: Callable[[str], None]


class FaultSkipped(Exception):
    """The call that should fail was never made: this is no fault, and it is not repeated."""


type Inject = Callable[[int], Awaitable[float | None]]
"""Injects the fault with this number (from 0) and waits for full recovery. Returns the time at which the fault began,
or None if it missed its target. May raise FaultSkipped, after recovery."""


class FaultContext:
    """What each kind of fault works with: the members, the load, the record of the run, and its random choices."""

    def __init__(
        self,
        members: Members,
        access: Access | Sequence[Access],
        command: str,
        target: str,
        *,
        large: bool = False,
        mix: Mapping[str, float] = MIX,
        seed: int,
        clients: int = 16,
        say: Callable[[str], None],
    ) -> None:
        self.members = members
        accesses = [access] if isinstance(access, Access) else access
        self.load = Load(*accesses, clients=clients, keys=_KEYS, seed=seed, large=large, mix=mix)
        self.run = run_log.begun(command, target, seed=seed, clients=clients)
        self.random = random.Random(seed)
        self.say = say

    def violation(self, text: str) -> None:
        """Record that the cluster broke a guarantee."""
        self.load.history.violations.append(text)

    def victims(self, kind: str, leader: str, number: int) -> list[str]:
        """The nodes that the fault with this number hits: all, or each node of a kind in turn."""
        config = self.members.config
        if kind == "all":
            return [node.name for node in config.nodes]
        names = {
            "leader": [leader],
            "follower": [member.name for member in config.member if member.name != leader],
            "chunkd": [node.name for node in config.chunkd],
            "api": [node.name for node in config.api],
        }[kind]
        return [names[number % len(names)]]

    async def writes_resumed(self, since: float) -> float:
        """Wait until a write that began after `since` is acknowledged. Returns the seconds from `since` until then."""
        await self.load.progress.acknowledged_since(since)
        return trio.current_time() - since

    async def read_from(self, slot: int, key: str, *, timeout_s: float) -> bool:
        """Read a key from one member, whether or not it leads, and add the result to the history. False: no result."""
        etag = self.members.etag(slot, self.load.bucket, key, timeout_s=timeout_s)
        return await self.load.record_read(key, _DIRECT_CLIENT, etag)


async def run_rounds(context: FaultContext, extent: Extent, inject: Inject) -> Run:
    """Inject faults under load until the extent is reached, read all keys, check the history, and fill in the run.

    A cluster that does not recover, or accepts no more writes, ends the run with a violation.
    """
    load, run = context.load, context.run
    began = trio.current_time()
    rounds: list[tuple[float, bool]] = []  # when each began, and whether it was a fault
    async with trio.open_nursery() as nursery:
        nursery.start_soon(load.run)
        try:
            while not extent.reached(len(rounds), trio.current_time() - began):
                with trio.fail_after(FAULT_S_MAX):
                    await load.progress.acknowledged_since(trio.current_time())
                    rounds.append(await inject_until_hit(inject, len(rounds), run))
        except trio.TooSlowError:
            context.violation(f"fault {len(rounds) + 1}: no recovery, or no writes, in time")
        stopped = trio.current_time()
        nursery.cancel_scope.cancel()
    stops = [*(start for start, _ in rounds[1:]), stopped]
    gaps = [load.progress.gap(start, stop) for (start, fault), stop in zip(rounds, stops, strict=True) if fault]
    run.faults = len(gaps)
    run.samples[run_log.GAP] = [round(gap, 4) for gap in gaps]
    await check_history(context)
    run.seconds = round(trio.current_time() - began, 1)
    return run


async def check_history(context: FaultContext) -> None:
    """Without faults and load: read all keys, compare the members, check the history, and fill in the run."""
    load, run = context.load, context.run
    context.say(f"reading {len(load.history.operations)} keys, and checking the history")
    await load.read_back()
    await _compare_members(context)
    run.acknowledged_writes = load.progress.acknowledged
    run.operations = sum(len(operations) for operations in load.history.operations.values())
    run.keys = len(load.history.operations)
    run.outcomes = dict(sorted(load.history.counts.items()))
    run.lost = verdict.lost(load)
    run.violations = verdict.find_violations(load)


async def inject_until_hit(inject: Inject, number: int, run: Run) -> tuple[float, bool]:
    """Repeat a fault until it hits its target. Returns when it began, and False if it was skipped.

    Raises RuntimeError after MISSED_MAX misses.
    """
    for _ in range(MISSED_MAX):
        began = trio.current_time()
        try:
            moment = await inject(number)
        except FaultSkipped:
            return began, False
        if moment is not None:
            return moment, True
        run.count("missed")
    raise RuntimeError(f"{MISSED_MAX} faults in a row missed their target")


async def _compare_members(context: FaultContext) -> None:
    """Without load all members reach the same log index with the same rows."""
    try:
        if not await context.members.wait_equal():
            context.violation("members that have applied the same log have different rows")
    except trio.TooSlowError:
        context.violation("members do not reach the same log index, although nothing is written")
