"""The shared harness for fault injection on real processes: a cluster under load, the basic faults, and the result of
the run.

`chaos.combined` injects these faults concurrently. Each other module of this package is a preset, which chooses a
cluster, the targets and additional checks, and has `run_fault_rounds` inject its faults one after another. The cluster
recovers fully between two rounds, so that each fault is measured separately. A fault can miss its target, for example
if the member that was hit had just lost the leadership. Such a fault is counted as `missed` and repeated.

Every run checks that the history of each key is linearizable, that no acknowledged write is lost, that each body is one
that was written, that all members end with the same log and set hash, and that writes resume after each fault.
"""

import random
import signal
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NotRequired, TypedDict, Unpack

import trio

from chaos.harness.clock_offset import ClockOffset, clock_offset_command
from chaos.harness.local_cluster import LocalCluster
from chaos.harness.members import RECOVERY_TIMEOUT_S, MemberConnections
from chaos.harness.processes import ClusterProcesses
from chaos.load import run_log, verdict
from chaos.load.load import MIX, ClientLoad
from chaos.load.run_log import RunResult
from cluster.local.create import ClusterOptions
from metaraft.protocol.messages import MemberStatus

CLOCK_JUMPS_S = (3600.0, -3600.0, 900.0, -900.0)
"""The offsets in seconds by which clock faults shift a wall clock."""

MISSED_MAX = 20
"""The number of consecutive faults that may miss their target (for example, hit a member that has just lost the
leadership) before the run fails."""

FAULT_TIMEOUT_S = 300.0
"""The timeout after which a fault counts as stuck. It allows for the slowest fault, which includes a pause and several
waits of up to a minute."""

_KEYS = 40
_DIRECT_CLIENT = -2  # the client number that the history uses for reads sent directly to a member


@dataclass(frozen=True)
class RunLength:
    """The length of a run: a number of faults or of minutes, whichever is reached first. At least one of the two is
    set. `minutes` do not end a run before it has had `faults_min` faults."""

    faults: int | None = None
    minutes: float | None = None
    faults_min: int = 0

    def is_reached(self, faults: int, seconds: float) -> bool:
        """Return whether a run with this many faults and elapsed seconds has reached one of its limits."""
        return (self.faults is not None and faults >= self.faults) or (
            self.minutes is not None and seconds >= self.minutes * 60 and faults >= self.faults_min
        )


class RunOptions(TypedDict):
    """The options that all fault injection runs accept. `interval_s` is the time between two operations of a client,
    and `say` prints progress."""

    seed: int
    clients: NotRequired[int]
    interval_s: NotRequired[float]
    say: Callable[[str], None]


class FaultSkipped(Exception):
    """Raised if the system call that was meant to fail was never made. This round of fault injection does not count as
    a fault, and is not repeated."""


type InjectRound = Callable[[int], Awaitable[float | None]]
"""A function that injects the fault with the given number (from 0), and waits for full recovery.

It returns the time at which the fault began, or None if the fault missed its target. It may raise FaultSkipped after
the recovery.
"""


@dataclass
class Harness[C: LocalCluster | ClusterProcesses]:
    """A running cluster with its client load and the result of the run, and methods to inject faults.

    A `LocalCluster` has a supervisor that restarts processes. With `ClusterProcesses`, the harness restarts them
    itself.
    """

    cluster: C
    members: MemberConnections
    load: ClientLoad
    interval_s: float
    run: RunResult
    random: random.Random
    say: Callable[[str], None]

    # ---- faults

    @asynccontextmanager
    async def killing_processes(self, names: Sequence[str]) -> AsyncIterator[bool]:
        """Kill processes with SIGKILL, and wait at the end of the context until they run again.

        Yields False if one of the processes was not running.
        """
        pids = {name: self.send_signal(name, signal.SIGKILL) for name in names}
        yield None not in pids.values()
        cluster: LocalCluster | ClusterProcesses = self.cluster
        if isinstance(cluster, ClusterProcesses):
            await self.restart(*names)
        else:
            with trio.fail_after(RECOVERY_TIMEOUT_S):
                # Polls the pid files until the supervisor has restarted each process.
                while any(cluster.pid(name) in (None, pid) for name, pid in pids.items()):  # noqa: ASYNC110
                    await trio.sleep(0.05)

    @contextmanager
    def pausing_process(self, name: str) -> Iterator[bool]:
        """Pause a process with SIGSTOP while the context is active. Yields False if the process was not running."""
        try:
            yield self.send_signal(name, signal.SIGSTOP) is not None
        finally:
            self.send_signal(name, signal.SIGCONT)

    def set_clocks(self, names: Sequence[str], seconds: float) -> None:
        """Set the wall clocks of the named members to the real time plus `seconds`.

        The members must have been started with `adjustable_clock_wrappers`.
        """
        for name in names:
            ClockOffset(_clock_file(self.cluster.folder, name)).set(seconds)

    def send_signal(self, name: str, number: signal.Signals) -> int | None:
        """Send a signal to the named process. Return its pid, or None if it is not running."""
        cluster: LocalCluster | ClusterProcesses = self.cluster
        if isinstance(cluster, LocalCluster):
            return cluster.send_signal(name, number)
        process = cluster.processes[name]
        process.send_signal(number)
        return process.pid if process.returncode is None else None

    async def restart(self, *names: str) -> None:
        """Wait until the named processes have exited, and start them again. Only for a cluster without a supervisor.

        Records a violation if a process does not become ready.
        """
        roles: LocalCluster | ClusterProcesses = self.cluster
        assert isinstance(roles, ClusterProcesses)
        for name in names:
            await trio.to_thread.run_sync(roles.processes[name].wait)
            roles.start(name, wait=False)
        for name in names:
            try:
                await trio.to_thread.run_sync(roles.wait_ready, name)
            except RuntimeError as error:
                self.record_violation(str(error))

    # ---- before and after a fault

    async def sleep_and_get_leader(self, shortest_s: float, longest_s: float) -> MemberStatus:
        """Sleep for a random time between the two limits, and return the current leader's status."""
        await trio.sleep(self.random.uniform(shortest_s, longest_s))
        return await self.members.wait_for_leader()

    def choose_nodes_for_fault(self, kind: str, leader: str, number: int) -> list[str]:
        """Return the names of the nodes that fault `number` hits.

        For the kind `all`, these are all nodes. For other kinds, successive faults rotate through the nodes of that
        kind.
        """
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

    async def wait_for_writes_to_resume(self, since: float) -> float:
        """Wait until a write that began after the time `since` is acknowledged, and return the seconds elapsed since
        that time."""
        await self.load.progress.wait_for_write_begun_after(since)
        return trio.current_time() - since

    async def wait_for_cluster_recovery(self) -> None:
        """Wait until all processes are up and all members follow one leader. Raises trio.TooSlowError on timeout."""
        if isinstance(self.cluster, LocalCluster):
            await self.cluster.wait_until_all_nodes_up()
        await self.members.wait_until_all_follow_leader()

    async def count_new_raft_terms(self, leader: MemberStatus) -> int:
        """Return the number of Raft terms that have begun since the status `leader` was taken."""
        return (await self.members.wait_for_leader()).term - leader.term

    def record_violation(self, text: str) -> None:
        """Record that the cluster broke a guarantee."""
        self.say(text)
        self.load.history.violations.append(text)

    async def read_from_member(self, slot: int, key: str, *, timeout_s: float) -> bool:
        """Read a key directly from one member, whether or not it is the leader, and add the result to the history.

        Returns False if the member did not serve the read.
        """
        etag = self.members.read_etag(slot, self.load.bucket, key, timeout_s=timeout_s)
        return await self.load.record_read(key, _DIRECT_CLIENT, etag)


@asynccontextmanager
async def running_harness[C: LocalCluster | ClusterProcesses](
    cluster: C,
    command: str,
    target: str,
    *,
    large: bool = False,
    mix: Mapping[str, float] = MIX,
    **options: Unpack[RunOptions],
) -> AsyncIterator[Harness[C]]:
    """Start a cluster, yield a harness for it, and stop the cluster when the context exits.

    `command` and `target` label the run in its result. `large` and `mix` are passed to `ClientLoad`.
    """
    seed, clients = options["seed"], options.get("clients", 16)
    async with cluster.running(), MemberConnections.connected(cluster.config) as members:
        accesses = [cluster.access()]
        if isinstance(cluster, ClusterProcesses):
            accesses += [cluster.access(api=number) for number in range(1, len(cluster.config.api))]
        load = ClientLoad(*accesses, clients=clients, keys=_KEYS, seed=seed, large=large, mix=mix)
        run = run_log.new_run_result(command, target, seed=seed, clients=clients)
        yield Harness(cluster, members, load, options.get("interval_s", 0.0), run, random.Random(seed), options["say"])


def adjustable_clock_wrappers(folder: Path) -> dict[str, list[str]]:
    """Return a command prefix for each member that makes its wall clock adjustable. Pass the result to
    `ClusterProcesses` as `wrap`."""
    names = [f"meta-{number}" for number in range(1, ClusterOptions.members + 1)]
    return {name: clock_offset_command(_clock_file(folder, name)) for name in names}


def _clock_file(folder: Path, name: str) -> Path:
    return folder.parent / f"clock-{name}"


async def run_fault_rounds(harness: Harness[Any], extent: RunLength, inject: InjectRound) -> RunResult:
    """Inject faults under load until `extent` is reached, then read all keys, check the history, and return the result.

    If the cluster does not recover or accepts no more writes, the run stops with a violation.
    """
    load, run = harness.load, harness.run
    began = trio.current_time()
    rounds: list[tuple[float, bool]] = []  # for each round: its start time, and whether a fault was injected
    async with trio.open_nursery() as nursery:
        nursery.start_soon(load.run, harness.interval_s)
        try:
            while not extent.is_reached(len(rounds), trio.current_time() - began):
                with trio.fail_after(FAULT_TIMEOUT_S):
                    await load.progress.wait_for_write_begun_after(trio.current_time())
                    rounds.append(await repeat_fault_until_effective(inject, len(rounds), run))
        except trio.TooSlowError:
            harness.record_violation(
                f"fault {len(rounds) + 1}: the cluster did not recover or accept writes before the timeout"
            )
        stopped = trio.current_time()
        nursery.cancel_scope.cancel()
    stops = [*(start for start, _ in rounds[1:]), stopped]
    gaps = [
        load.progress.longest_gap_between_writes_s(start, stop)
        for (start, fault), stop in zip(rounds, stops, strict=True)
        if fault
    ]
    run.faults = len(gaps)
    run.samples[run_log.GAP_SAMPLE] = [round(gap, 4) for gap in gaps]
    await check_history(harness)
    run.seconds = round(trio.current_time() - began, 1)
    return run


async def check_history(harness: Harness[Any]) -> None:
    """Read all keys, compare the members' databases, check the history of client operations, and store any problems
    found in the run's result.

    The faults and the load must have stopped.
    """
    load, run = harness.load, harness.run
    harness.say(f"reading {len(load.history.operations)} keys, and checking the history")
    await load.read_back_all_keys()
    await _check_members_have_same_rows(harness)
    run.acknowledged_writes = load.progress.acknowledged_write_count
    run.operations = sum(len(operations) for operations in load.history.operations.values())
    run.keys = len(load.history.operations)
    run.outcomes = dict(sorted(load.history.counts.items()))
    run.lost = verdict.count_lost_writes(load)
    run.violations = verdict.find_violations(load)


async def repeat_fault_until_effective(inject: InjectRound, number: int, run: RunResult) -> tuple[float, bool]:
    """Repeat a fault until it hits the intended process. Return the time at which the fault began, together with a flag
    that is False if the fault was skipped.

    Raises RuntimeError after `MISSED_MAX` misses.
    """
    for _ in range(MISSED_MAX):
        began = trio.current_time()
        try:
            moment = await inject(number)
        except FaultSkipped:
            return began, False
        if moment is not None:
            return moment, True
        run.increment_count("missed")
    raise RuntimeError(f"{MISSED_MAX} faults in a row missed their target")


async def _check_members_have_same_rows(harness: Harness[Any]) -> None:
    """Check that all members reach the same log index with the same rows. The load must have stopped."""
    try:
        if not await harness.members.compare_rows_after_catch_up():
            harness.record_violation("members that have applied the same log have different database rows")
    except trio.TooSlowError:
        harness.record_violation("the members did not reach the same log index, although all writes had stopped")
