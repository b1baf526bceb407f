"""The harness of all faults on real processes: a cluster under load, its faults, and the record of the run.

`chaos.combined` injects these faults at the same time. Each other module of this package is a preset: it chooses a
cluster, the targets and additional checks, and `run_rounds` injects its faults one after the other. The cluster
recovers fully between two rounds, so that each fault is measured alone. A fault that missed its target (the member that
was hit no longer led) is counted as `missed` and repeated.
"""

import random
import signal
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NotRequired, TypedDict, Unpack

import trio

from chaos.harness.clock_offset import Offset, command
from chaos.harness.local_cluster import LocalCluster
from chaos.harness.members import RECOVERY_S_MAX, Members
from chaos.harness.processes import Roles
from chaos.load import run_log, verdict
from chaos.load.load import MIX, Load
from chaos.load.run_log import Run
from cluster.local.create import Shape
from metaraft.protocol.messages import MemberStatus

JUMPS_S = (3600.0, -3600.0, 900.0, -900.0)
"""The errors of wrong clocks."""

MISSED_MAX = 20
"""The run fails after this number of misses in a row."""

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
        """Whether the run has reached its number of faults or its time."""
        return (self.faults is not None and faults >= self.faults) or (
            self.minutes is not None and seconds >= self.minutes * 60
        )


class RunOptions(TypedDict):
    """Options of all runs. `interval_s` is the time between two operations of a client, and `say` prints progress."""

    seed: int
    clients: NotRequired[int]
    interval_s: NotRequired[float]
    say: Callable[[str], None]


class FaultSkipped(Exception):
    """The call that should fail was never made: this is no fault, and it is not repeated."""


type Inject = Callable[[int], Awaitable[float | None]]
"""Injects the fault with this number (from 0) and waits for full recovery. Returns the time at which the fault began,
or None if it missed its target. May raise FaultSkipped, after recovery."""


@dataclass
class Harness[C: LocalCluster | Roles]:
    """A running cluster, its load, and the record of the run. Only a `LocalCluster` has a supervisor."""

    cluster: C
    members: Members
    load: Load
    interval_s: float
    run: Run
    random: random.Random
    say: Callable[[str], None]

    # ---- faults

    @asynccontextmanager
    async def killed(self, names: Sequence[str]) -> AsyncIterator[bool]:
        """End processes with SIGKILL, and wait on exit until they run again. Yields False if one did not run."""
        pids = {name: self.signal(name, signal.SIGKILL) for name in names}
        yield None not in pids.values()
        cluster: LocalCluster | Roles = self.cluster
        if isinstance(cluster, Roles):
            await self.restart(*names)
        else:
            with trio.fail_after(RECOVERY_S_MAX):
                while any(cluster.pid(name) in (None, pid) for name, pid in pids.items()):  # noqa: ASYNC110 - a file
                    await trio.sleep(0.05)

    @contextmanager
    def paused(self, name: str) -> Iterator[bool]:
        """Stop a process while the context is open. Yields False if it did not run."""
        try:
            yield self.signal(name, signal.SIGSTOP) is not None
        finally:
            self.signal(name, signal.SIGCONT)

    def set_clocks(self, names: Sequence[str], seconds: float) -> None:
        """Set the wall clocks of members ahead. The members must run with `clock_commands`."""
        for name in names:
            Offset(_clock_file(self.cluster.folder, name)).set(seconds)

    def signal(self, name: str, number: signal.Signals) -> int | None:
        """Signal a process. Returns its id, or None if it does not run."""
        cluster: LocalCluster | Roles = self.cluster
        if isinstance(cluster, LocalCluster):
            return cluster.signal(name, number)
        process = cluster.processes[name]
        process.send_signal(number)
        return process.pid if process.returncode is None else None

    async def restart(self, *names: str) -> None:
        """Start processes without a supervisor once they have ended. One that does not get ready is a violation."""
        roles: LocalCluster | Roles = self.cluster
        assert isinstance(roles, Roles)
        for name in names:
            await trio.to_thread.run_sync(roles.processes[name].wait)
            roles.start(name, wait=False)
        for name in names:
            try:
                await trio.to_thread.run_sync(roles.wait_ready, name)
            except RuntimeError as error:
                self.violation(str(error))

    # ---- before and after a fault

    async def rest(self, shortest_s: float, longest_s: float) -> MemberStatus:
        """Wait for a random time, and return the leader."""
        await trio.sleep(self.random.uniform(shortest_s, longest_s))
        return await self.members.leader()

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

    async def wait_recovered(self) -> None:
        """Wait until all processes are up and all members follow one leader. Raises trio.TooSlowError."""
        if isinstance(self.cluster, LocalCluster):
            await self.cluster.wait_all_up()
        await self.members.wait_up()

    async def terms_since(self, leader: MemberStatus) -> int:
        """The number of Raft terms that have begun since this status."""
        return (await self.members.leader()).term - leader.term

    def violation(self, text: str) -> None:
        """Record that the cluster broke a guarantee."""
        self.say(text)
        self.load.history.violations.append(text)

    async def read_from(self, slot: int, key: str, *, timeout_s: float) -> bool:
        """Read a key from one member, whether or not it leads, and add the result to the history. False: no result."""
        etag = self.members.etag(slot, self.load.bucket, key, timeout_s=timeout_s)
        return await self.load.record_read(key, _DIRECT_CLIENT, etag)


@asynccontextmanager
async def running[C: LocalCluster | Roles](
    cluster: C,
    command: str,
    target: str,
    *,
    large: bool = False,
    mix: Mapping[str, float] = MIX,
    **options: Unpack[RunOptions],
) -> AsyncIterator[Harness[C]]:
    """Start a cluster, and stop it at the end. `command` and `target` name the run; for the others see `Load`."""
    seed, clients = options["seed"], options.get("clients", 16)
    async with cluster.running(), Members.connected(cluster.config) as members:
        accesses = [cluster.access()]
        if isinstance(cluster, Roles):
            accesses += [cluster.access(api=number) for number in range(1, len(cluster.config.api))]
        load = Load(*accesses, clients=clients, keys=_KEYS, seed=seed, large=large, mix=mix)
        run = run_log.begun(command, target, seed=seed, clients=clients)
        yield Harness(cluster, members, load, options.get("interval_s", 0.0), run, random.Random(seed), options["say"])


def clock_commands(folder: Path) -> dict[str, list[str]]:
    """The `wrap` of `Roles` with which the clocks of its members can be set."""
    names = [f"meta-{number}" for number in range(1, Shape.members + 1)]
    return {name: command(_clock_file(folder, name)) for name in names}


def _clock_file(folder: Path, name: str) -> Path:
    return folder.parent / f"clock-{name}"


async def run_rounds(harness: Harness[Any], extent: Extent, inject: Inject) -> Run:
    """Inject faults under load until the extent is reached, read all keys, check the history, and fill in the run.

    A cluster that does not recover, or accepts no more writes, ends the run with a violation.
    """
    load, run = harness.load, harness.run
    began = trio.current_time()
    rounds: list[tuple[float, bool]] = []  # when each began, and whether it was a fault
    async with trio.open_nursery() as nursery:
        nursery.start_soon(load.run, harness.interval_s)
        try:
            while not extent.reached(len(rounds), trio.current_time() - began):
                with trio.fail_after(FAULT_S_MAX):
                    await load.progress.acknowledged_since(trio.current_time())
                    rounds.append(await inject_until_hit(inject, len(rounds), run))
        except trio.TooSlowError:
            harness.violation(f"fault {len(rounds) + 1}: no recovery, or no writes, in time")
        stopped = trio.current_time()
        nursery.cancel_scope.cancel()
    stops = [*(start for start, _ in rounds[1:]), stopped]
    gaps = [load.progress.gap(start, stop) for (start, fault), stop in zip(rounds, stops, strict=True) if fault]
    run.faults = len(gaps)
    run.samples[run_log.GAP] = [round(gap, 4) for gap in gaps]
    await check_history(harness)
    run.seconds = round(trio.current_time() - began, 1)
    return run


async def check_history(harness: Harness[Any]) -> None:
    """Without faults and load: read all keys, compare the members, check the history, and fill in the run."""
    load, run = harness.load, harness.run
    harness.say(f"reading {len(load.history.operations)} keys, and checking the history")
    await load.read_back()
    await _compare_members(harness)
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


async def _compare_members(harness: Harness[Any]) -> None:
    """Without load all members reach the same log index with the same rows."""
    try:
        if not await harness.members.wait_equal():
            harness.violation("members that have applied the same log have different rows")
    except trio.TooSlowError:
        harness.violation("members do not reach the same log index, although nothing is written")
