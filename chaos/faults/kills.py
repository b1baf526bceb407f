"""Kills processes with `kill -9` under load: the leader, a follower, a chunk daemon, the API process, or all together.

After each kill, the run measures the time until writes are acknowledged again, and waits until all processes have
restarted. A kill counts only if the process was running and, for the leader, if it caused an election.
"""

from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import NamedTuple, Unpack

import trio

from chaos.faults.harness import Harness, RunLength, RunOptions, run_fault_rounds, running_harness
from chaos.harness.local_cluster import LocalCluster
from chaos.load.run_log import SILENCE_SAMPLE, RunResult

KINDS = ("leader", "follower", "chunkd", "api", "all")

TARGETS = (*KINDS, "each")
"""The valid targets of `trilith chaos inject kill`. The target `each` rotates through all the other targets."""


class Killed(NamedTuple):
    """The processes `victims` have received SIGKILL. `kind` is one of `KINDS`."""

    kind: str
    victims: list[str]


class WritesResumed(NamedTuple):
    """A write that began after the kill was acknowledged, `silence_s` after the kill."""

    silence_s: float


class Recovered(NamedTuple):
    """The victims of the kill `number` (from 0) were restarted, and all members follow `leader`."""

    number: int
    victims: list[str]
    silence_s: float
    leader: str


type KillEvent = Killed | WritesResumed | Recovered


async def run(
    folder: Path, target: str, extent: RunLength, *, large: bool | None = None, **options: Unpack[RunOptions]
) -> RunResult:
    """Repeatedly kill processes of a new cluster in `folder`.

    `large` makes the clients write large objects too (see `ClientLoad`). By default it is true unless the target is the
    leader or a follower.
    """
    large = target not in ("leader", "follower") if large is None else large
    async with running_harness(LocalCluster(folder), "kill", target, large=large, **options) as harness:

        def report(event: KillEvent) -> None:
            if isinstance(event, Recovered):
                victims = ", ".join(event.victims)
                harness.say(f"{event.number + 1}: killed {victims}; writes resumed after {event.silence_s:.2f} s")

        return await run_fault_rounds(harness, extent, partial(inject_kill, harness, report))


async def inject_kill(harness: Harness[LocalCluster], report: Callable[[KillEvent], None], number: int) -> float | None:
    """Inject the kill with this number, and pass each of its events to `report`. `InjectRound` describes the result."""
    leader, target = await harness.sleep_and_get_leader(0.3, 1.5), harness.run.target
    nth, kind = divmod(number, len(KINDS)) if target == "each" else (number, KINDS.index(target))
    victims = harness.choose_nodes_for_fault(KINDS[kind], leader.name, nth)
    async with harness.killing_processes(victims) as is_hit:
        killed = trio.current_time()
        if is_hit:
            report(Killed(KINDS[kind], victims))
        silence = await harness.wait_for_writes_to_resume(killed)
        if is_hit:
            report(WritesResumed(silence))
    await harness.wait_for_cluster_recovery()
    successor = await harness.members.wait_for_leader()
    terms = successor.term - leader.term
    if not is_hit or (leader.name in victims and terms == 0):
        return None
    harness.run.add_sample(SILENCE_SAMPLE, silence)
    harness.run.add_sample("terms", terms)
    report(Recovered(number, victims, silence, successor.name))
    return killed
