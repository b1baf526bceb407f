"""`kill -9` under load: the leader, a follower, each chunk daemon, the API, or all at once.

After each kill the run waits until writes are acknowledged again, which is the measured time, and until all processes
are back. A kill counts only if the process was there and, for the leader, if the cluster had to elect another one.
"""

from functools import partial
from pathlib import Path
from typing import Unpack

import trio

from chaos.faults.harness import Extent, Harness, RunOptions, run_rounds, running
from chaos.harness.local_cluster import LocalCluster
from chaos.load.run_log import SILENCE, Run

KINDS = ("leader", "follower", "chunkd", "api", "all")

TARGETS = (*KINDS, "each")
"""What is killed; `each`: all kinds in turn."""


async def run(
    folder: Path, target: str, extent: Extent, *, large: bool | None = None, **options: Unpack[RunOptions]
) -> Run:
    """Kill processes of a new cluster in `folder`. `large`: see `Load` (default: unless only members are killed)."""
    large = target not in ("leader", "follower") if large is None else large
    async with running(LocalCluster(folder), "kill", target, large=large, **options) as harness:
        return await run_rounds(harness, extent, partial(_inject, harness))


async def _inject(harness: Harness[LocalCluster], number: int) -> float | None:
    leader, target = await harness.rest(0.3, 1.5), harness.run.target
    nth, kind = divmod(number, len(KINDS)) if target == "each" else (number, KINDS.index(target))
    victims = harness.victims(KINDS[kind], leader.name, nth)
    async with harness.killed(victims) as is_hit:
        killed = trio.current_time()
        silence = await harness.writes_resumed(killed)
    await harness.wait_recovered()
    terms = await harness.terms_since(leader)
    if not is_hit or (leader.name in victims and terms == 0):
        return None
    harness.run.sample(SILENCE, silence)
    harness.run.sample("terms", terms)
    harness.say(f"{number + 1}: killed {', '.join(victims)}; writes resumed after {silence:.2f} s")
    return killed
