"""Pauses a process with SIGSTOP for some seconds under load, at an arbitrary point of its work, and then resumes it.

A resumed leader briefly still considers itself the leader, so the run sends reads directly to it. Some reads are sent
during the pause, so that they are the first requests that it handles. More follow for `READ_AFTER_RESUME_S` after it
resumes, while the clients use the API as usual. All results go into the history, where a stale value is a violation.

A paused follower or chunk daemon may only increase latency, so write latency is measured before and during the pause.
"""

import signal
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Unpack

import trio

from chaos.faults.harness import Harness, RunLength, RunOptions, run_fault_rounds, running_harness
from chaos.harness.local_cluster import LocalCluster
from chaos.load.run_log import SILENCE_SAMPLE, RunResult
from metaraft.protocol.messages import MemberStatus

TARGETS = ("leader", "follower", "chunkd")

READERS = 12  # number of clients that read directly from the resumed leader
READ_AFTER_RESUME_S = 1.0  # how long a resumed leader receives direct reads
READS_MIN = 10  # minimum reads per client, even if they outlast READ_AFTER_RESUME_S
READ_INTERVAL_S = 0.01  # pause between direct reads, to leave CPU time for the member and the checker

SETTLED_S = 2.0
"""The time from pausing a process until clients should have stopped noticing the pause. It does not apply if the paused
process is the leader.

For a short pause, half of its duration is used instead.
"""


async def run(
    folder: Path, target: str, extent: RunLength, *, seconds: Sequence[float], **options: Unpack[RunOptions]
) -> RunResult:
    """Repeatedly pause and resume processes of a new cluster in `folder`, rotating through the durations in
    `seconds`."""
    async with running_harness(LocalCluster(folder), "pause", target, large=target == "chunkd", **options) as harness:
        return await run_fault_rounds(harness, extent, partial(_inject_pause, harness, seconds))


async def _inject_pause(harness: Harness[LocalCluster], lengths_s: Sequence[float], number: int) -> float | None:
    seconds, leader = lengths_s[number % len(lengths_s)], await harness.sleep_and_get_leader(0.3, 1.5)
    quiet = trio.current_time()
    if harness.run.target != "leader":
        await trio.sleep(max(seconds, SETTLED_S))
        leader = await harness.members.wait_for_leader()
    [victim] = harness.choose_nodes_for_fault(harness.run.target, leader.name, number)
    if victim == leader.name and not await _read_key_from_member(harness, leader, harness.load.keys_in_use()[0]):
        # This pause does not count as a fault: the member lost the leadership, or reads sent directly to it cannot
        # reach it.
        return None

    async def measure_silence() -> None:
        harness.run.add_sample(SILENCE_SAMPLE, silence := await harness.wait_for_writes_to_resume(began))
        harness.say(f"{number + 1}: {victim} was paused for {seconds:g} s; writes resumed after {silence:.2f} s")

    with harness.pausing_process(victim) as is_hit:
        if not is_hit:
            return None
        began = trio.current_time()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(measure_silence)
            await trio.sleep(seconds)
            if victim == leader.name:
                await _resume_leader_and_read(harness, leader)
    ended, settled = trio.current_time(), began + min(SETTLED_S, seconds / 2)
    await harness.wait_for_cluster_recovery()
    for name, start, stop in (("before_p99_ms", quiet, began), ("paused_p99_ms", settled, ended)):
        if victim != leader.name and (latency := harness.load.progress.latency_quantile(start, stop, 0.99)) is not None:
            harness.run.add_sample(name, latency * 1000)
    return began


async def _resume_leader_and_read(harness: Harness[LocalCluster], leader: MemberStatus) -> None:
    """Send direct reads to the paused leader, resume it, and keep reading while it discovers that it has lost the
    leadership."""

    async def read_until(end: float, reader: int) -> None:
        reads = 0
        while reads < READS_MIN or trio.current_time() < end:
            keys, reads = harness.load.keys_in_use(), reads + 1
            await _read_key_from_member(
                harness, leader, keys[(reader + harness.run.increment_count("direct reads", 0)) % len(keys)]
            )
            await trio.sleep(READ_INTERVAL_S)

    async with trio.open_nursery() as nursery:
        for key in harness.load.keys_in_use():
            nursery.start_soon(_read_key_from_member, harness, leader, key)
        await trio.sleep(0.05)  # lets the reads arrive in the paused leader's socket buffer
        harness.send_signal(leader.name, signal.SIGCONT)
        for reader in range(READERS):
            nursery.start_soon(read_until, trio.current_time() + READ_AFTER_RESUME_S, reader)


async def _read_key_from_member(harness: Harness[LocalCluster], member: MemberStatus, key: str) -> bool:
    answered = await harness.read_from_member(member.slot, key, timeout_s=5.0)
    harness.run.increment_count("direct reads")
    harness.run.increment_count("direct reads answered", answered)
    return answered
