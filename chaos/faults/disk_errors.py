"""One disk call of one member fails under load, the Nth of its kind, by strace's fault injection.

The member must exit with the exit code for disk errors, and is not restarted automatically: after a failed fsync the
state of the disk is unknown. The others continue, and after an operator's restart nothing acknowledged is missing.

A follower is started under strace, so that calls of its start can fail too; strace attaches to a leader while it
serves. Without strace no call fails and all would look well. So a run is an error if strace ends before the member, or
if no call was reached.
"""

import math
import shutil
import subprocess
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Unpack

import trio

from chaos.faults.harness import Extent, FaultSkipped, Harness, RunOptions, run_rounds, running
from chaos.harness.processes import Roles
from chaos.load.run_log import Run
from cluster.exit_codes import RoleExit

TARGETS = ("leader", "follower")

CALLS = ("fdatasync", "fsync", "pwrite64", "writev", "fallocate", "ftruncate", "rename")
"""The system calls by which journal and database change the disk."""

REACHED_S = 30.0
"""A member that serves and has not made that many calls by then does not make them under this load."""


@dataclass(frozen=True)
class Fault:
    """A system call, its error, and the range of call numbers that fail, one in each round."""

    call: str
    error: str
    first: int
    last: int


async def run(folder: Path, target: str, fault: Fault, **options: Unpack[RunOptions]) -> Run:
    """Let one call after the other fail in a new cluster in `folder`.

    Raises RuntimeError (in groups) without strace, or if no call failed.
    """
    if shutil.which("strace") is None:
        raise RuntimeError("strace is needed: apt-get install strace")
    async with running(Roles(folder), f"{fault.call} {fault.error}", target, **options) as harness:
        found = await run_rounds(harness, Extent(fault.last - fault.first + 1), partial(_inject, harness, fault))
    if not found.faults and not found.violations:
        raise RuntimeError(f"no call failed: {fault.call} number {fault.first} to {fault.last} was never reached")
    return found


def tracer_of(pid: int) -> int:
    """The process that traces a process, or 0 (proc(5), status)."""
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("TracerPid:"))


async def wait_ended(
    process: subprocess.Popen[bytes],
    *,
    serves: Callable[[], bool],
    traced: Callable[[], bool],
    reached_s: float = REACHED_S,
) -> bool:
    """Wait until a member has ended. False: it has served for `reached_s`, so the call was not reached.

    Raises RuntimeError if it serves and is not traced.
    """
    until = math.inf
    while process.poll() is None:
        if until == math.inf and serves():
            until = trio.current_time() + reached_s
        if until < math.inf and not traced() and process.poll() is None:
            raise RuntimeError(f"strace does not trace process {process.pid}, so no call fails there")
        if trio.current_time() > until:
            return False
        await trio.sleep(0.02)
    return True


@asynccontextmanager
async def fail_calls(pid: int, calls: Sequence[str], error: str, when: str) -> AsyncIterator[subprocess.Popen[bytes]]:
    """Let system calls of a running process fail while the context is open; yields strace. `when`: see strace(1)."""
    names = ",".join(calls)
    injection = f"--inject={names}:error={error}:when={when}"
    line = ["strace", "-f", "-q", f"--trace={names}", injection, "-o", "/dev/null", "-p", str(pid)]
    tracer = subprocess.Popen(line, stderr=subprocess.DEVNULL)  # noqa: ASYNC220, S603 - strace
    try:
        yield tracer
    finally:
        tracer.terminate()
        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(tracer.wait)


async def _inject(harness: Harness[Roles], fault: Fault, number: int) -> float:
    """One failed call, its consequences, and the restart of the member."""
    roles, call, nth = harness.cluster, fault.call, fault.first + number
    leader = (await harness.members.leader()).name
    [victim] = harness.victims(harness.run.target, leader, number)
    ended = partial(wait_ended, serves=lambda: bool(roles.log_entries(victim, "ready")))
    if victim == leader:
        process = roles.processes[victim]
        async with fail_calls(process.pid, (call,), fault.error, str(nth)) as tracer:
            reached = await ended(process, traced=lambda: tracer.poll() is None)
    else:
        await trio.to_thread.run_sync(roles.stop, victim)
        injection = f"--inject={call}:error={fault.error}:when={nth}"
        tracing = ["strace", "-f", "-q", "-D", f"--trace={call}", injection, "-o", "/dev/null"]
        roles.start(victim, wait=False, wrap=tracing)
        process = roles.processes[victim]
        reached = await ended(process, traced=lambda: tracer_of(process.pid) != 0)
    failed = trio.current_time()
    if reached:
        code, logged = process.returncode, roles.log_entries(victim, "disk_failed")
        if code != RoleExit.DISK or len(logged) != 1:
            harness.violation(f"{victim} exited with {code} after {call} number {nth} failed, and logged {logged}")
        harness.run.count("members that ended")
        await harness.writes_resumed(failed)
    else:
        await trio.to_thread.run_sync(roles.stop, victim)
        harness.run.count("calls not reached")
    await harness.restart(victim)
    await harness.wait_recovered()
    harness.say(f"{call} {nth} of {victim}: {'failed, and the member ended' if reached else 'was not reached'}")
    if not reached:
        raise FaultSkipped
    return failed
