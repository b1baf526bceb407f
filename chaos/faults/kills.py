"""Kills processes with `kill -9` under load: the leader, a follower, a chunk daemon, the API process, or all together.

After each kill, the run measures the time until writes are acknowledged again, and waits until all processes have
restarted. A kill counts only if the process was running and, for the leader, if it caused an election.
"""

from functools import partial
from pathlib import Path
from typing import Unpack

import trio

from chaos.faults.harness import Harness, RunLength, RunOptions, run_fault_rounds, running_harness
from chaos.harness.local_cluster import LocalCluster
from chaos.load.run_log import SILENCE_SAMPLE, RunResult

KINDS = ("leader", "follower", "chunkd", "api", "all")

TARGETS = (*KINDS, "each")
"""The valid targets of `trilith chaos kill`. The target `each` rotates through all the other targets."""


async def run(
    folder: Path, target: str, extent: RunLength, *, large: bool | None = None, **options: Unpack[RunOptions]
) -> RunResult:
    """Repeatedly kill processes of a new cluster in `folder`.

    `large` makes the clients write large objects too (see `ClientLoad`). By default it is true unless the target is the
    leader or a follower.
    """
    large = target not in ("leader", "follower") if large is None else large
    async with running_harness(LocalCluster(folder), "kill", target, large=large, **options) as harness:
        return await run_fault_rounds(harness, extent, partial(_inject_kill, harness))


async def _inject_kill(harness: Harness[LocalCluster], number: int) -> float | None:
    leader, target = await harness.sleep_and_get_leader(0.3, 1.5), harness.run.target
    nth, kind = divmod(number, len(KINDS)) if target == "each" else (number, KINDS.index(target))
    victims = harness.choose_nodes_for_fault(KINDS[kind], leader.name, nth)
    async with harness.killing_processes(victims) as is_hit:
        killed = trio.current_time()
        silence = await harness.wait_for_writes_to_resume(killed)
    await harness.wait_for_cluster_recovery()
    terms = await harness.count_new_raft_terms(leader)
    if not is_hit or (leader.name in victims and terms == 0):
        return None
    harness.run.add_sample(SILENCE_SAMPLE, silence)
    harness.run.add_sample("terms", terms)
    harness.say(f"{number + 1}: killed {', '.join(victims)}; writes resumed after {silence:.2f} s")
    return killed
