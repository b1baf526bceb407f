"""Commands that inject faults into a real cluster. Each creates a cluster, checks what its clients observed, and can
append the run to a ledger. After a violation the command exits with 1 and keeps the cluster's folder.
`crash-states` differs: it replays the file states of one member."""

import functools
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

from api.client.terminal import print_json, say, unwrap_interrupt
from chaos.combined import run as combined
from chaos.crash.search import Recording, search
from chaos.faults import clocks, disk_errors, full_disks, kills, partitions, pauses
from chaos.faults.disk_errors import Fault
from chaos.faults.harness import Extent, RunOptions
from chaos.harness.termination import Terminated, unless_terminated
from chaos.load import run_log
from chaos.load.run_log import Run
from cluster.log import quiet

DEFAULT_FAULTS = 20

type Inject = Callable[..., Awaitable[Run]]
"""Injects faults: called with the cluster's folder, the target, and keywords `seed`, `clients`, `say` and options."""


def _common_options[F: Callable[..., object]](command: F) -> F:
    """A decorator that adds the options of all commands."""
    for option in (
        click.option(
            "--ledger",
            "file",
            type=click.Path(path_type=Path, dir_okay=False),
            help="Append the run to this file, as a line of JSON.",
        ),
        click.option("--clients", default=16, show_default=True, help="Number of clients."),
        click.option("--seed", type=int, help="Seed of workload and faults (default: random, and printed)."),
    ):
        command = option(command)
    return command


def drawn_seed(seed: int | None) -> int:
    """The seed, or a random one."""
    drawn = secrets.randbits(32) if seed is None else seed
    say(f"seed {drawn}")
    return drawn


def _faults(name: str, targets: Sequence[str]) -> Callable[[Inject], click.Command]:
    """A decorator that makes a command of a function."""

    def command(inject: Inject) -> click.Command:
        @click.command(name)
        @click.argument("target", type=click.Choice(targets))
        @_common_options
        @functools.wraps(inject)
        def run(target: str, seed: int | None, file: Path | None, **options: Any) -> None:
            drawn = drawn_seed(seed)
            _run(name, file, lambda folder: inject(folder, target, seed=drawn, say=say, **options))

        return run

    return command


def _extent(many: str) -> Callable[[Inject], Inject]:
    """A decorator that adds options for the length of a run, which the function gets as `extent`."""

    def add(inject: Inject) -> Inject:
        @click.option(
            f"--{many}", "count", type=int, help=f"Number of faults (default, without --minutes: {DEFAULT_FAULTS})."
        )
        @click.option("--minutes", type=float, help="Stop after this time, or after the number of faults if earlier.")
        @functools.wraps(inject)
        def limited(*arguments: Any, count: int | None, minutes: float | None, **options: Any) -> Awaitable[Run]:
            faults = DEFAULT_FAULTS if count is None and minutes is None else count
            return inject(*arguments, extent=Extent(faults, minutes), **options)

        return limited

    return add


def _run(what: str, file: Path | None, inject: Callable[[Path], Awaitable[Run]]) -> None:
    """Inject faults in a new folder, print the result, and exit with 1 on a violation. Raises click.Abort after
    SIGTERM."""
    quiet()  # warnings are expected
    folder = Path(tempfile.mkdtemp(prefix=f"trilith-{what}-"))
    keep = True
    try:
        with unwrap_interrupt():
            run = trio.run(unless_terminated, functools.partial(inject, folder / "c"))
        keep = bool(run.violations or run.lost)
    except Terminated:
        keep = False
        raise click.Abort from None
    except KeyboardInterrupt:
        keep = False
        raise
    finally:
        if keep:
            say(f"the cluster's folder is kept: {folder}")
        else:
            shutil.rmtree(folder)
    if file is not None:
        run_log.append(file, run)
    print_json(run)
    say(run_log.text(run_log.sums([run])[0]))
    sys.exit(1 if keep else 0)


def _seconds(_context: click.Context, _option: click.Parameter, text: str) -> tuple[float, ...]:
    try:
        found = tuple(float(part) for part in text.split(","))
    except ValueError as error:
        raise click.BadParameter(f"{text!r} is not a list of seconds such as 1,5,30") from error
    if min(found) <= 0:
        raise click.BadParameter(f"{text!r} has a value that is not above 0")
    return found


@_faults("kill", kills.TARGETS)
@_extent("kills")
async def kill(folder: Path, target: str, **options: Any) -> Run:
    """Kill processes with `kill -9` under load.

    Checks that no acknowledged write is lost and all responses are consistent. Exits with 1 on a violation.
    """
    return await kills.run(folder, target, **options)


@_faults("pause", pauses.TARGETS)
@click.option("--seconds", default="1,5,30", show_default=True, callback=_seconds, help="Lengths, used in turn.")
@_extent("times")
async def pause(folder: Path, target: str, **options: Any) -> Run:
    """Stop processes for some seconds (SIGSTOP) under load.

    Checks that a leader returns no old data when it continues. Exits with 1 on a violation.
    """
    return await pauses.run(folder, target, **options)


@_faults("net", partitions.TARGETS)
@click.option("--seconds", default="2,8", show_default=True, callback=_seconds, help="Shortest and longest fault.")
@_extent("faults")
async def net(folder: Path, target: str, *, seconds: tuple[float, ...], **options: Any) -> Run:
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


@_faults("clock", clocks.TARGETS)
@click.option("--seconds", default=3.0, show_default=True, help="How long a clock is wrong.")
@_extent("jumps")
async def clock(folder: Path, target: str, **options: Any) -> Run:
    """Set members' wall clocks wrong by an hour or 15 minutes, under load. Exits with 1 on a violation.

    \b
    one        one member's clock jumps, and jumps back
    all        the clocks of all members do
    strobe     it jumps back and forth every 100 ms
    restart    members are killed and start again with a wrong clock
    """
    return await clocks.run(folder, target, **options)


@_faults("fsync", disk_errors.TARGETS)
@click.option(
    "--call",
    type=click.Choice(disk_errors.CALLS),
    default="fdatasync",
    show_default=True,
    help="The system call that fails.",
)
@click.option("--error", default="EIO", show_default=True, help="The error of the call (errno(3)).")
@click.option("--first", default=1, show_default=True, help="Number of the first call that fails.")
@click.option("--last", default=50, show_default=True, help="Number of the last call that fails.")
async def fsync(folder: Path, target: str, *, call: str, error: str, first: int, last: int, **options: Any) -> Run:
    """Let the Nth fdatasync, or another call, of a member fail once under load, for each N from FIRST to LAST.

    Checks that the member exits, the cluster continues, and no acknowledged write is lost. Needs strace. Exits with 1
    on a violation.
    """
    return await disk_errors.run(folder, target, Fault(call, error, first, last), **options)


@_faults("disk-full", full_disks.TARGETS)
@click.option(
    "--file-system",
    type=click.Choice(full_disks.FILE_SYSTEMS),
    default="tmpfs",
    show_default=True,
    help="The file system that is filled. btrfs needs root and btrfs-progs.",
)
@_extent("times")
async def disk_full(folder: Path, target: str, **options: Any) -> Run:
    """Fill the disk of one member or of all to the last byte under load, and free the space again.

    With one, checks that writes go on. With all, that growing writes are refused, reads work, and deletes work until
    they are refused too. No process may exit. Needs the permission to mount. Exits with 1 on a violation.
    """
    return await full_disks.run(folder, target, **options)


def _kinds(_context: click.Context, _option: click.Parameter, text: str | None) -> list[str]:
    """The named kinds of faults, by default all that this machine permits."""
    if text is None:
        refused = {kind: reason for kind in combined.KINDS if (reason := combined.unavailable(kind))}
        for kind, reason in refused.items():
            say(f"without {kind}: {reason}")
        return [kind for kind in combined.KINDS if kind not in refused]
    kinds = list(dict.fromkeys(text.split(",")))
    for kind in kinds:
        if kind not in combined.KINDS:
            raise click.BadParameter(f"{kind!r} is not one of {', '.join(combined.KINDS)}")
        if reason := combined.unavailable(kind):
            raise click.BadParameter(f"{kind} is not possible: {reason}")
    return kinds


@click.command("run")
@click.option("--minutes", default=5.0, show_default=True, help="How long faults are injected.")
@click.option("--faults", "kinds", callback=_kinds, help="Kinds of faults, with commas (default: all).")
@click.option("--pauses", default=1.0, show_default=True, help="Factor for the pauses between faults.")
@click.option(
    "--interval",
    type=click.FloatRange(0, 5),
    default=0.0,
    help="Seconds between two operations of a client (default: none).",
)
@_common_options
def run_all(
    seed: int | None, file: Path | None, kinds: list[str], minutes: float, pauses: float, interval: float, clients: int
) -> None:
    """Inject faults of many kinds at the same time, while clients use everything that they can do with objects.

    Checks afterwards that the cluster has recovered, no acknowledged write is lost, all responses were consistent, and
    metadata, disks and usage agree. After a violation the folder is kept, with an account in account.txt.

    \b
    kill       kill -9 of any process, or of all members at once
    pause      SIGSTOP, then SIGCONT
    partition  links of a member or chunk daemon are cut or held
    slow       delayed and throttled links
    disk       a failed fdatasync, or a full disk of a chunk daemon (needs strace)
    rot        corrupt replicas
    clock      a member's wall clock jumps
    wipe       the disk of a chunk daemon is emptied, and replaced
    node       a chunk daemon is added, then one is drained and removed
    """
    options = RunOptions(seed=drawn_seed(seed), clients=clients, interval_s=interval, say=say)
    _run("run", file, lambda folder: combined.run(folder, kinds, minutes, pauses, **options))


@click.command()
@click.option("--minutes", default=2.0, show_default=True, help="How long faults are injected.")
@click.option("--pauses", default=1.0, show_default=True, help="Factor for the pauses between faults.")
@_common_options
def transfers(seed: int | None, file: Path | None, minutes: float, pauses: float, clients: int) -> None:
    """Move money between objects with transactions, while processes are killed and members are cut off.

    Checks that every snapshot has the same sum, and that the history is strictly serializable. Exits with 1 on a
    violation.
    """
    options = RunOptions(seed=drawn_seed(seed), clients=clients, say=say)
    _run("transfers", file, lambda folder: combined.run_transfers(folder, minutes, pauses, **options))


@click.command("crash-states")
@click.option("--operations", default=200, show_default=True, help="Operations of the recorded run.")
@click.option("--subsets", default=4, show_default=True, help="Random subsets of the unsynced data after each call.")
@click.option("--seed", type=int, help="Seed of the subsets (default: random, and printed).")
@click.option("--states", type=int, help="Check only about this many crashes, spread over the run (default: all).")
def crash_states(operations: int, subsets: int, seed: int | None, states: int | None) -> None:
    """Start a member on file states that a crash could leave.

    After each system call of a recorded run: with all unsynced data, with none, with each piece missing, and with
    random subsets. Needs strace. Exits with 1 on a violation.
    """
    drawn = drawn_seed(seed)
    with tempfile.TemporaryDirectory(prefix="trilith-crash-") as name:
        recording = Recording(Path(name), operations)
        recording.make()
        report = search(recording, subsets=subsets, seed=drawn, states_max=states, say=say)
    print_json(report)
    sys.exit(1 if report.violations else 0)


@click.command("ledger")
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False, exists=True))
@click.option("--json", "as_json", is_flag=True, help="Print a line of JSON for each sum.")
def show_ledger(file: Path, as_json: bool) -> None:
    """Sum the runs in FILE by command and target. Exits with 1 if any has a violation or a lost write."""
    try:
        totals = run_log.sums(run_log.load(file))
    except ValueError as error:
        raise click.ClickException(str(error)) from error
    for total in totals:
        click.echo(msgspec.json.encode(total).decode() if as_json else run_log.text(total))
    sys.exit(1 if any(total.violations or total.lost for total in totals) else 0)


COMMANDS = (kill, pause, net, clock, fsync, disk_full, run_all, transfers, crash_states, show_ledger)
