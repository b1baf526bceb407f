"""Commands that test the storage of members: file states after a crash, and benchmarks with a large database."""

import functools
import secrets
import sys
import tempfile
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import click
import msgspec
import trio

from api.cli.output import unwrap_interrupt
from chaos.bench import large_database
from chaos.crash.search import Recording, search

_say = functools.partial(click.echo, err=True)

disks_option = click.option(
    "--folder",
    type=click.Path(path_type=Path, file_okay=False, exists=True),
    help="Where to create the temporary cluster (default: in the current folder).",
)

results_option = click.option(
    "--json", "json_file", type=click.Path(path_type=Path), help="Write the results to this file."
)


def run_benchmark[T](parent: Path | None, measure: Callable[[Path], Awaitable[T]]) -> T:
    """Run `measure` with a temporary folder in `parent`, or in the current folder."""
    with benchmark_folder(parent) as folder:
        return trio.run(measure, folder)


@contextmanager
def benchmark_folder(parent: Path | None) -> Iterator[Path]:
    """A temporary folder in `parent`, or in the current folder."""
    with tempfile.TemporaryDirectory(dir=parent or Path.cwd(), prefix=".bench-") as name, unwrap_interrupt():
        yield Path(name)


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
    drawn = secrets.randbits(32) if seed is None else seed
    _say(f"seed {drawn}")
    with tempfile.TemporaryDirectory(prefix="trilith-crash-") as name:
        recording = Recording(Path(name), operations)
        recording.make()
        report = search(recording, subsets=subsets, seed=drawn, states_max=states, say=_say)
    click.echo(msgspec.json.format(msgspec.json.encode(report)).decode())
    sys.exit(1 if report.violations else 0)


@click.command()
@click.option("--mib", default=2048, show_default=True, help="Size of the database.")
@click.option("--tail-mib", default=64, show_default=True, help="Size of the log that is not applied yet.")
@click.option("--seconds", default=15.0, show_default=True, help="Length of each measurement of commits.")
@disks_option
@results_option
def copy(mib: int, tail_mib: int, seconds: float, folder: Path | None, json_file: Path | None) -> None:
    """Measure starts with a large database, and commits during a snapshot."""

    async def measure(parent: Path) -> large_database.Report:
        return await large_database.run(parent / "c", size=mib << 20, tail=tail_mib << 20, seconds=seconds, say=_say)

    text = msgspec.json.format(msgspec.json.encode(run_benchmark(folder, measure))).decode()
    click.echo(text)
    if json_file is not None:
        json_file.write_text(text + "\n")


COMMANDS: tuple[click.Command, ...] = (crash_states, copy)
