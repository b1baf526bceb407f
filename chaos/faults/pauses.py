"""SIGSTOP under load: a process stops for some seconds, at any point of its work, and continues.

A leader that was stopped believes for a moment that it still leads. So it gets direct reads: some are sent while it is
stopped, to be the first that it finds, and more for AWAKE_S after it continues, while clients use the API as usual.
All results are part of the history, where an old value is a violation. A stopped follower or chunk daemon may only cost
time: write latency is measured before and during the pause.
"""

import signal
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Unpack

import trio

from chaos.faults.harness import Extent, Harness, RunOptions, run_rounds, running
from chaos.harness.local_cluster import LocalCluster
from chaos.load.run_log import SILENCE, Run
from metaraft.protocol.messages import MemberStatus

TARGETS = ("leader", "follower", "chunkd")

READERS = 12  # concurrent direct reads
AWAKE_S = 1.0  # how long a leader that continued gets direct reads
READS_MIN = 10  # of each reader, also if a busy machine needs longer for them
READ_INTERVAL_S = 0.01  # leaves time for the member's other work, and for the checker

SETTLED_S = 2.0
"""From then on (or from its middle on, if it is short) a pause should not be felt, unless it is the leader's."""


async def run(
    folder: Path, target: str, extent: Extent, *, seconds: Sequence[float], **options: Unpack[RunOptions]
) -> Run:
    """Stop and continue processes of a new cluster in `folder`, for each of `seconds` in turn."""
    async with running(LocalCluster(folder), "pause", target, large=target == "chunkd", **options) as harness:
        return await run_rounds(harness, extent, partial(_inject, harness, seconds))


async def _inject(harness: Harness[LocalCluster], lengths_s: Sequence[float], number: int) -> float | None:
    seconds, leader = lengths_s[number % len(lengths_s)], await harness.rest(0.3, 1.5)
    quiet = trio.current_time()
    if harness.run.target != "leader":
        await trio.sleep(max(seconds, SETTLED_S))
        leader = await harness.members.leader()
    [victim] = harness.victims(harness.run.target, leader.name, number)
    if victim == leader.name and not await _read(harness, leader, harness.load.keys_in_use()[0]):
        return None  # it no longer leads, or direct reads do not reach it and would show nothing

    async def measure_silence() -> None:
        harness.run.sample(SILENCE, silence := await harness.writes_resumed(began))
        harness.say(f"{number + 1}: {victim} stopped for {seconds:g} s; writes resumed after {silence:.2f} s")

    with harness.paused(victim) as is_hit:
        if not is_hit:
            return None
        began = trio.current_time()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(measure_silence)
            await trio.sleep(seconds)
            if victim == leader.name:
                await _continue_and_read(harness, leader)
    ended, settled = trio.current_time(), began + min(SETTLED_S, seconds / 2)
    await harness.wait_recovered()
    for name, start, stop in (("before_p99_ms", quiet, began), ("paused_p99_ms", settled, ended)):
        if victim != leader.name and (latency := harness.load.progress.latency(start, stop, 0.99)) is not None:
            harness.run.sample(name, latency * 1000)
    return began


async def _continue_and_read(harness: Harness[LocalCluster], leader: MemberStatus) -> None:
    """Send reads before the leader continues, and more while it finds out that it no longer leads."""

    async def read_until(end: float, reader: int) -> None:
        reads = 0
        while reads < READS_MIN or trio.current_time() < end:
            keys, reads = harness.load.keys_in_use(), reads + 1
            await _read(harness, leader, keys[(reader + harness.run.count("direct reads", 0)) % len(keys)])
            await trio.sleep(READ_INTERVAL_S)

    async with trio.open_nursery() as nursery:
        for key in harness.load.keys_in_use():
            nursery.start_soon(_read, harness, leader, key)
        await trio.sleep(0.05)  # they are in its socket
        harness.signal(leader.name, signal.SIGCONT)
        for reader in range(READERS):
            nursery.start_soon(read_until, trio.current_time() + AWAKE_S, reader)


async def _read(harness: Harness[LocalCluster], member: MemberStatus, key: str) -> bool:
    answered = await harness.read_from(member.slot, key, timeout_s=5.0)
    harness.run.count("direct reads")
    harness.run.count("direct reads answered", answered)
    return answered
