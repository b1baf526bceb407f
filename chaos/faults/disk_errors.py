"""Makes the Nth disk-related system call of one member fail under load, using strace's fault injection.

The member must exit with the exit code for disk errors. It is not restarted automatically, because the state of the
disk is unknown after a failed fsync. The other members keep serving, and after a manual restart no acknowledged write
may be missing.

A follower is started under strace, so that the calls during its startup can fail too. For a leader, strace attaches to
the running process. Without strace no call would fail, and the run would wrongly pass. A run is therefore an error if
strace exits before the member, or if the member never made the Nth call.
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

from chaos.faults.harness import FaultSkipped, Harness, RunLength, RunOptions, run_fault_rounds, running_harness
from chaos.harness.processes import ClusterProcesses
from chaos.load.run_log import RunResult
from cluster.exit_codes import RoleExit

TARGETS = ("leader", "follower")

DISK_SYSCALLS = ("fdatasync", "fsync", "pwrite64", "writev", "fallocate", "ftruncate", "rename")
"""The system calls with which the journal and the database write to the disk."""

CALL_TIMEOUT_S = 30.0
"""How long to wait for a serving member to make the system call that is set to fail. If it has not made the call by
then, it will not make it under this load."""


@dataclass(frozen=True)
class SyscallFault:
    """The system call to fail, the error that it returns, and the range of N. Each round fails the Nth call for one
    N."""

    call: str
    error: str
    first: int
    last: int


async def run(folder: Path, target: str, fault: SyscallFault, **options: Unpack[RunOptions]) -> RunResult:
    """Make the Nth system call of a member fail, for each N in the fault's range, in a new cluster in `folder`.

    Raises RuntimeError, possibly inside an exception group, if strace is unavailable or no call failed.
    """
    if shutil.which("strace") is None:
        raise RuntimeError("strace is needed: apt-get install strace")
    async with running_harness(ClusterProcesses(folder), f"{fault.call} {fault.error}", target, **options) as harness:
        found = await run_fault_rounds(
            harness, RunLength(fault.last - fault.first + 1), partial(_inject_syscall_failure, harness, fault)
        )
    if not found.faults and not found.violations:
        raise RuntimeError(
            f"no failure was injected: the member never made {fault.call} calls number {fault.first} to {fault.last}"
        )
    return found


def read_tracer_pid(pid: int) -> int:
    """Return the pid of the process that traces `pid`, or 0 if it is not traced (TracerPid in proc(5))."""
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("TracerPid:"))


async def wait_for_member_exit(
    process: subprocess.Popen[bytes],
    *,
    is_serving: Callable[[], bool],
    traced: Callable[[], bool],
    reached_s: float = CALL_TIMEOUT_S,
) -> bool:
    """Wait until a member exits because of the injected failure, and return True.

    Returns False if the member has served for `reached_s` seconds without exiting, which means that it never made the
    call. Raises RuntimeError if the member serves while it is not traced.
    """
    until = math.inf
    while process.poll() is None:
        if until == math.inf and is_serving():
            until = trio.current_time() + reached_s
        if until < math.inf and not traced() and process.poll() is None:
            raise RuntimeError(
                f"strace does not trace process {process.pid}, so no system call of that process can be made to fail"
            )
        if trio.current_time() > until:
            return False
        await trio.sleep(0.02)
    return True


@asynccontextmanager
async def failing_system_calls(
    pid: int, calls: Sequence[str], error: str, when: str
) -> AsyncIterator[subprocess.Popen[bytes]]:
    """Make system calls of a running process fail while the context is active, and yield the strace process.

    `when` selects which calls fail, in the syntax of strace(1).
    """
    names = ",".join(calls)
    injection = f"--inject={names}:error={error}:when={when}"
    line = ["strace", "-f", "-q", f"--trace={names}", injection, "-o", "/dev/null", "-p", str(pid)]
    # Starts strace with trusted arguments.
    tracer = subprocess.Popen(line, stderr=subprocess.DEVNULL)  # noqa: ASYNC220, S603
    try:
        yield tracer
    finally:
        tracer.terminate()
        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(tracer.wait)


async def _inject_syscall_failure(harness: Harness[ClusterProcesses], fault: SyscallFault, number: int) -> float:
    """Make one system call of a member fail, check that the member exits, and restart the member.

    Returns the time of the failure. Raises FaultSkipped if the member never made the call.
    """
    roles, call, nth = harness.cluster, fault.call, fault.first + number
    leader = (await harness.members.wait_for_leader()).name
    [victim] = harness.choose_nodes_for_fault(harness.run.target, leader, number)
    ended = partial(wait_for_member_exit, is_serving=lambda: bool(roles.log_entries(victim, "ready")))
    if victim == leader:
        process = roles.processes[victim]
        async with failing_system_calls(process.pid, (call,), fault.error, str(nth)) as tracer:
            reached = await ended(process, traced=lambda: tracer.poll() is None)
    else:
        await trio.to_thread.run_sync(roles.stop, victim)
        injection = f"--inject={call}:error={fault.error}:when={nth}"
        tracing = ["strace", "-f", "-q", "-D", f"--trace={call}", injection, "-o", "/dev/null"]
        roles.start(victim, wait=False, wrap=tracing)
        process = roles.processes[victim]
        reached = await ended(process, traced=lambda: read_tracer_pid(process.pid) != 0)
    failed = trio.current_time()
    if reached:
        code, logged = process.returncode, roles.log_entries(victim, "disk_failed")
        if code != RoleExit.DISK or len(logged) != 1:
            harness.record_violation(
                f"{victim} did not exit as expected after {call} call number {nth} failed: exit code {code}, "
                f"log entries {logged}"
            )
        harness.run.increment_count("members that ended")
        await harness.wait_for_writes_to_resume(failed)
    else:
        await trio.to_thread.run_sync(roles.stop, victim)
        harness.run.increment_count("calls not reached")
    await harness.restart(victim)
    await harness.wait_for_cluster_recovery()
    harness.say(
        f"{call} call number {nth} of {victim}: {'failed, and the member exited' if reached else 'was never made'}"
    )
    if not reached:
        raise FaultSkipped
    return failed
