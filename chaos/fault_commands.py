"""The commands of `trilith chaos` that inject faults into a real cluster.

Each command creates a cluster, checks what its clients observed, and can append the result to a ledger file. After a
violation, the command exits with 1 and keeps the cluster's folder. The exception is `crash-states`, which starts one
member on the file states that a crash could leave.
"""

import functools
import math
import os
import secrets
import shutil
import sys
import tempfile
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Any

import click
import msgspec
import trio

from api.client.terminal import print_json, print_message, print_result, unwrap_interrupt
from chaos.combined import run as combined
from chaos.crash.search import StraceRecording, check_crash_states
from chaos.faults import clocks, demo, disk_errors, full_disks, kills, partitions, pauses
from chaos.faults.disk_errors import SyscallFault
from chaos.faults.harness import RunLength, RunOptions
from chaos.harness.termination import Terminated, run_until_signal
from chaos.load import run_log
from chaos.load.run_log import RunResult
from cluster.log import log_only_errors

DEFAULT_FAULTS = 20

type FaultInjector = Callable[..., Awaitable[RunResult]]
"""A function that injects faults and returns the result of the run. Its arguments are the cluster's folder, the target,
and the keywords `seed`, `clients`, `say` and the command's own options."""


def _add_common_options[F: Callable[..., object]](command: F) -> F:
    """Decorate a fault injection command with the options `--ledger`, `--clients` and `--seed`."""
    for option in (
        click.option(
            "--ledger",
            "file",
            type=click.Path(path_type=Path, dir_okay=False),
            help="Append the result of the run to this file, as one line of JSON.",
        ),
        click.option("--clients", default=16, show_default=True, help="Number of clients."),
        click.option(
            "--seed",
            type=int,
            help="Random seed for the workload and the faults (default: a random seed, which is printed).",
        ),
    ):
        command = option(command)
    return command


def choose_seed(seed: int | None) -> int:
    """Print and return `seed`, or a random seed if it is None."""
    drawn = secrets.randbits(32) if seed is None else seed
    print_message(f"seed {drawn}")
    return drawn


def _fault_command(name: str, targets: Sequence[str]) -> Callable[[FaultInjector], click.Command]:
    """Return a decorator that turns a fault injection function into the click command `name`, with a TARGET
    argument."""

    def make_command(inject: FaultInjector) -> click.Command:
        @click.command(name)
        @click.argument("target", type=click.Choice(targets))
        @_add_common_options
        @functools.wraps(inject)
        def run(target: str, seed: int | None, file: Path | None, **options: Any) -> None:
            drawn = choose_seed(seed)
            _inject_faults_and_print_result(
                name, file, lambda folder: inject(folder, target, seed=drawn, say=print_message, **options)
            )

        return run

    return make_command


def _add_run_length_options(count_option: str) -> Callable[[FaultInjector], FaultInjector]:
    """Return a decorator that adds the options that limit the length of a run: a number of faults, and `--minutes`.

    The decorated function receives both limits in its argument `extent`.
    """

    def add_options(inject: FaultInjector) -> FaultInjector:
        @click.option(
            f"--{count_option}",
            "count",
            type=int,
            help=f"Number of faults to inject (default: {DEFAULT_FAULTS}, or unlimited with --minutes).",
        )
        @click.option(
            "--minutes",
            type=float,
            help="Stop after this many minutes, unless the requested number of faults is reached first.",
        )
        @functools.wraps(inject)
        def inject_with_limits(
            *arguments: Any, count: int | None, minutes: float | None, **options: Any
        ) -> Awaitable[RunResult]:
            faults = DEFAULT_FAULTS if count is None and minutes is None else count
            return inject(*arguments, extent=RunLength(faults, minutes), **options)

        return inject_with_limits

    return add_options


def _run_in_temporary_folder[T](what: str, inject: Callable[[Path], Awaitable[T]], passed: Callable[[T], bool]) -> T:
    """Run `inject` in a new temporary folder, and return its result. The folder is kept only after a failure.

    Raises click.Abort on Ctrl-C, SIGTERM or SIGHUP.
    """
    log_only_errors()  # hides log warnings, which the injected faults would cause
    folder = Path(tempfile.mkdtemp(prefix=f"trilith-{what}-"))
    keep = True
    try:
        with unwrap_interrupt():
            result = trio.run(run_until_signal, functools.partial(inject, folder / "c"))
        keep = not passed(result)
    except Terminated:
        keep = False
        raise click.Abort from None
    except KeyboardInterrupt:
        keep = False
        raise
    finally:
        if keep:
            print_message(f"the cluster's folder is kept for inspection: {folder}")
        else:
            shutil.rmtree(folder)
    return result


def _inject_faults_and_print_result(
    what: str, file: Path | None, inject: Callable[[Path], Awaitable[RunResult]]
) -> None:
    """Run `inject` in a new temporary folder, print the result, and exit with 1 if there was a violation."""

    def passed(run: RunResult) -> bool:
        return not (run.violations or run.lost)

    run = _run_in_temporary_folder(what, inject, passed)
    if file is not None:
        run_log.append_run(file, run)
    print_json(run)
    print_message(run_log.format_summary(run_log.summarize_runs([run])[0]))
    sys.exit(0 if passed(run) else 1)


@click.command("demo")
@click.option(
    "--minutes",
    type=click.FloatRange(0, 10),
    default=1.0,
    show_default=True,
    help="How long to kill processes. Each kind of process is killed at least once.",
)
@click.option("--seed", type=int, help="Random seed for the workload and the kills (default: a random seed).")
def run_demo(minutes: float, seed: int | None) -> None:
    """Kill nodes under load for a minute, and show whether a write was lost.

    Starts a temporary cluster on free ports, and kills the leader, another member, a chunk daemon, an API process and
    all of them together. Then reads back every acknowledged write, and checks that the history is linearizable. Exits
    with 1 if a check fails. For scripts, `trilith chaos inject kill each` prints JSON.
    """
    if math.isnan(minutes):
        raise click.BadParameter("nan is not a number of minutes", param_hint="--minutes")
    # These variables describe the user's own cluster, such as its endpoint or its file for `trilith apply`.
    for name in [name for name in os.environ if name.startswith("TRILITH_")]:
        del os.environ[name]
    drawn = secrets.randbits(32) if seed is None else seed
    inject = functools.partial(demo.run, minutes=minutes, seed=drawn, say=print_result)
    result = _run_in_temporary_folder("demo", inject, lambda result: result.passed)
    print_result(f"\n{demo.format_verdict(result)}")
    sys.exit(0 if result.passed else 1)


def _parse_seconds_list(_context: click.Context, _option: click.Parameter, text: str) -> tuple[float, ...]:
    try:
        found = tuple(float(part) for part in text.split(","))
    except ValueError as error:
        raise click.BadParameter(f"{text!r} is not a list of seconds such as 1,5,30") from error
    if min(found) <= 0:
        raise click.BadParameter(f"all durations in {text!r} must be greater than 0")
    return found


@_fault_command("kill", kills.TARGETS)
@_add_run_length_options("kills")
async def kill(folder: Path, target: str, **options: Any) -> RunResult:
    """Kill processes with `kill -9` under load.

    Checks that no acknowledged write is lost and all responses are consistent. Exits with 1 on a violation.
    """
    return await kills.run(folder, target, **options)


@_fault_command("pause", pauses.TARGETS)
@click.option(
    "--seconds",
    default="1,5,30",
    show_default=True,
    callback=_parse_seconds_list,
    help="Comma-separated pause durations in seconds, which are used in rotation.",
)
@_add_run_length_options("times")
async def pause(folder: Path, target: str, **options: Any) -> RunResult:
    """Pause processes for some seconds (SIGSTOP) under load.

    Checks that a leader serves no stale data when it resumes. Exits with 1 on a violation.
    """
    return await pauses.run(folder, target, **options)


@_fault_command("net", partitions.TARGETS)
@click.option(
    "--seconds",
    default="2,8",
    show_default=True,
    callback=_parse_seconds_list,
    help="Minimum and maximum duration of a fault in seconds, separated by a comma.",
)
@_add_run_length_options("faults")
async def net(folder: Path, target: str, *, seconds: tuple[float, ...], **options: Any) -> RunResult:
    """Inject network faults between members under load. Exits with 1 on a violation.

    \b
    minority   the leader is cut off from both other members
    majority   a follower is cut off
    one-way    messages from one member are lost, messages to it arrive
    partial    leader and one follower are cut apart, the third member sees both
    swizzle    links between members stop one by one, and return in another order
    slow       delays of 50 and 200 ms, and 64 KiB/s
    stalls     each link stops for 5 % of the time
    damage     flipped bits, truncated and repeated data
    """
    return await partitions.run(folder, target, seconds=(min(seconds), max(seconds)), **options)


@_fault_command("clock", clocks.TARGETS)
@click.option("--seconds", default=3.0, show_default=True, help="How long a clock stays wrong, in seconds.")
@_add_run_length_options("jumps")
async def clock(folder: Path, target: str, **options: Any) -> RunResult:
    """Shift the wall clocks of members by an hour or by 15 minutes, under load. Exits with 1 on a violation.

    \b
    one        one member's clock jumps, and jumps back
    all        the clocks of all members jump, and jump back
    strobe     a clock jumps back and forth every 100 ms
    restart    members are killed and restarted with a wrong clock
    """
    return await clocks.run(folder, target, **options)


@_fault_command("fsync", disk_errors.TARGETS)
@click.option(
    "--call",
    type=click.Choice(disk_errors.DISK_SYSCALLS),
    default="fdatasync",
    show_default=True,
    help="The system call to fail.",
)
@click.option(
    "--error", default="EIO", show_default=True, help="The error that the failing call returns, as named in errno(3)."
)
@click.option(
    "--first", default=1, show_default=True, help="The lowest N for which the Nth system call is made to fail."
)
@click.option(
    "--last", default=50, show_default=True, help="The highest N for which the Nth system call is made to fail."
)
async def fsync(
    folder: Path, target: str, *, call: str, error: str, first: int, last: int, **options: Any
) -> RunResult:
    """Make a member's Nth fdatasync, or another system call, fail under load.

    Injects one failure for each N from --first to --last. Checks that the member exits, the cluster keeps serving, and
    no acknowledged write is lost. Needs strace. Exits with 1 on a violation.
    """
    return await disk_errors.run(folder, target, SyscallFault(call, error, first, last), **options)


@_fault_command("disk-full", full_disks.TARGETS)
@click.option(
    "--file-system",
    type=click.Choice(full_disks.FILE_SYSTEMS),
    default="tmpfs",
    show_default=True,
    help="The type of file system to fill. btrfs needs root and btrfs-progs.",
)
@_add_run_length_options("times")
async def disk_full(folder: Path, target: str, **options: Any) -> RunResult:
    """Completely fill the disk of one member or of all members under load, and then free the space.

    With one full disk, checks that writes continue. With all disks full, checks that writes that need more space are
    refused, that reads work, and that deletes work until they are refused too. No process may exit. Needs permission to
    mount file systems. Exits with 1 on a violation.
    """
    return await full_disks.run(folder, target, **options)


def _parse_fault_kinds(_context: click.Context, _option: click.Parameter, text: str | None) -> list[str]:
    """Parse the option `--faults` into a list of fault kinds. The default is all kinds that this machine supports."""
    if text is None:
        refused = {kind: reason for kind in combined.FAULT_KINDS if (reason := combined.fault_unavailable_reason(kind))}
        for kind, reason in refused.items():
            print_message(f"skipping faults of the kind {kind}: {reason}")
        return [kind for kind in combined.FAULT_KINDS if kind not in refused]
    kinds = list(dict.fromkeys(text.split(",")))
    for kind in kinds:
        if kind not in combined.FAULT_KINDS:
            raise click.BadParameter(f"{kind!r} is not one of {', '.join(combined.FAULT_KINDS)}")
        if reason := combined.fault_unavailable_reason(kind):
            raise click.BadParameter(f"faults of the kind {kind} cannot be injected on this machine: {reason}")
    return kinds


@click.command("run")
@click.option("--minutes", default=5.0, show_default=True, help="How long to inject faults, in minutes.")
@click.option(
    "--faults",
    "kinds",
    callback=_parse_fault_kinds,
    help="Comma-separated kinds of faults to inject (default: all that this machine supports).",
)
@click.option("--pauses", default=1.0, show_default=True, help="Multiply the pauses between faults by this factor.")
@click.option(
    "--interval",
    type=click.FloatRange(0, 5),
    default=0.0,
    help="Seconds between two operations of a client (default: none).",
)
@_add_common_options
def run_all(
    seed: int | None, file: Path | None, kinds: list[str], minutes: float, pauses: float, interval: float, clients: int
) -> None:
    """Inject many kinds of faults at the same time, while clients use all object operations.

    Checks afterwards that the cluster has recovered, that no acknowledged write is lost, that all responses were
    consistent, and that metadata, disks and usage agree. After a violation, the cluster's folder is kept, with a report
    in account.txt.

    \b
    kill       kill -9 of any process, or of all members together
    pause      SIGSTOP, then SIGCONT
    partition  links of a member or chunk daemon are cut or stalled
    slow       delayed and throttled links
    disk       a failed fdatasync, or a full disk of a chunk daemon (needs strace)
    rot        corrupt replicas
    clock      a member's wall clock jumps
    wipe       the disk of a chunk daemon is emptied, and replaced
    node       a chunk daemon is added, then one is drained and removed
    """
    options = RunOptions(seed=choose_seed(seed), clients=clients, interval_s=interval, say=print_message)
    _inject_faults_and_print_result("run", file, lambda folder: combined.run(folder, kinds, minutes, pauses, **options))


@click.command()
@click.option("--minutes", default=2.0, show_default=True, help="How long to inject faults, in minutes.")
@click.option("--pauses", default=1.0, show_default=True, help="Multiply the pauses between faults by this factor.")
@_add_common_options
def transfers(seed: int | None, file: Path | None, minutes: float, pauses: float, clients: int) -> None:
    """Move money between objects with transactions, while processes are killed and members are cut off.

    Checks that the total balance is the same in every snapshot, and that the history is strictly serializable. Exits
    with 1 on a violation.
    """
    options = RunOptions(seed=choose_seed(seed), clients=clients, say=print_message)
    _inject_faults_and_print_result(
        "transfers", file, lambda folder: combined.run_money_transfers(folder, minutes, pauses, **options)
    )


@click.command("crash-states")
@click.option("--operations", default=200, show_default=True, help="Number of operations to record.")
@click.option(
    "--subsets",
    default=4,
    show_default=True,
    help="Number of random subsets of the unsynced data to test after each system call.",
)
@click.option(
    "--seed", type=int, help="Random seed for choosing the subsets (default: a random seed, which is printed)."
)
@click.option(
    "--states", type=int, help="Check only about this many crash states, spread over the recording (default: all)."
)
@click.option("--hard-drive", is_flag=True, help="Record a member that writes as it does on a hard drive.")
def crash_states(operations: int, subsets: int, seed: int | None, states: int | None, hard_drive: bool) -> None:
    """Check that a member starts correctly from the file states that a crash could leave.

    Records a member's system calls, and simulates a crash after each call: with all unsynced data, with none of it,
    with each single piece missing, and with random subsets. Needs strace. Exits with 1 on a violation.
    """
    drawn = choose_seed(seed)
    with tempfile.TemporaryDirectory(prefix="trilith-crash-") as name:
        recording = StraceRecording(Path(name), operations, on_hard_drive=hard_drive)
        recording.record_workload()
        report = check_crash_states(recording, subsets=subsets, seed=drawn, states_max=states, say=print_message)
    print_json(report)
    sys.exit(1 if report.violations else 0)


@click.command("ledger")
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False, exists=True))
@click.option("--json", "as_json", is_flag=True, help="Print each summary as one line of JSON.")
def show_ledger(file: Path, as_json: bool) -> None:
    """Summarize the runs recorded in FILE, by command and target.

    Exits with 1 if any run had a violation or lost a write.
    """
    try:
        totals = run_log.summarize_runs(run_log.load_runs(file))
    except ValueError as error:
        raise click.ClickException(str(error)) from error
    for total in totals:
        click.echo(msgspec.json.encode(total).decode() if as_json else run_log.format_summary(total))
    sys.exit(1 if any(total.violations or total.lost for total in totals) else 0)


COMMANDS = (kill, pause, net, clock, fsync, disk_full, run_all, transfers, crash_states, show_ledger)
