"""Commands that simulate chunk daemons and lifecycle, and that test the simulators themselves."""

import copy
import functools
import os
import sys
from collections.abc import Callable
from pathlib import Path

import click
import msgspec

from chaos.sim import (
    campaign,
    report,
    simulate_chunks,
    simulate_feeds,
    simulate_lifecycle,
    simulate_rewrites,
    simulate_voters,
)
from chaos.sim.cluster.transcript import Transcript
from chaos.sim.mutants import search
from chaos.sim.simulate import Outcome
from chaos.sim.unguarded import campaign as unguarded_campaign

_write = click.option(
    "--write",
    "file",
    type=click.Path(path_type=Path, dir_okay=False, exists=True),
    help="Insert the table into this page, between its markers.",
)


def _put(file: Path, name: str, text: str) -> None:
    try:
        report.put(file, name, text)
    except ValueError as error:
        raise click.UsageError(str(error)) from error


@click.command()
@click.argument("names", nargs=-1)
@click.option("--seeds", default=search.SEEDS, show_default=True, help="Seeds within which each must be found.")
@click.option("--jobs", default=1, show_default=True, help="Number of processes.")
@click.option("--json", "as_json", is_flag=True, help="Print a JSON line for each mutant.")
@_write
def mutants(names: tuple[str, ...], seeds: int, jobs: int, as_json: bool, file: Path | None) -> None:
    """Insert faults into the product's code, and check that the simulator finds each. Exits with 1 if it misses one."""
    try:
        planted = search.named(names)
    except KeyError as error:
        raise click.UsageError(f"there is no mutant {error}") from error
    if jobs > 1:
        findings = search.side_by_side(names, seeds, jobs)
        for finding in findings if as_json else ():
            click.echo(search.encoded(finding))
    else:
        findings = []
        for mutant in planted:
            findings.append(search.run(mutant, range(seeds)))
            if as_json:
                click.echo(search.encoded(findings[-1]))
    if not as_json:
        click.echo(search.table(findings))
    if file is not None:
        _put(file, "mutants", search.table(findings))
    sys.exit(0 if all(finding.invariant for finding in findings) else 1)


def first_and_last(seeds: str) -> tuple[int, int]:
    """The value of an option `--seeds A-B`."""
    first, _, last = seeds.partition("-")
    if not first.isdecimal() or not last.isdecimal() or int(first) > int(last):
        raise click.UsageError(f"--seeds must be A-B with A not above B, not {seeds!r}")
    return int(first), int(last)


@click.command()
@click.option("--seeds", default="0-9", show_default=True, metavar="A-B", help="The seeds.")
@click.option(
    "--operations", default=simulate_chunks.OPERATIONS, show_default=True, help="Operations of clients, per seed."
)
@click.option("--jobs", type=click.IntRange(min=1), default=1, show_default=True, help="Number of processes.")
@click.option("--trace", is_flag=True, help="Print every event of the first seed.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a report.")
def chunks(seeds: str, operations: int, jobs: int, trace: bool, as_json: bool) -> None:
    """Simulate uploads, garbage collection and repair in virtual time, with faults of disks and processes.

    Odd seeds have coded buckets. A seed always produces the same history. Exits with 1 on a violation.
    """
    first, last = first_and_last(seeds)
    if os.environ.get("PYTHONHASHSEED") != "0":  # a seed needs it: see `side_by_side`
        options = ["--operations", str(operations), *(["--trace"] if trace else [])]
        tally = campaign.side_by_side(first, last, jobs, options, functools.partial(click.echo, err=True), "chunks")
    else:
        echo = functools.partial(click.echo, err=True)

        def simulate_one(seed: int, transcript: Transcript) -> Outcome:
            if trace and seed == first:
                transcript = Transcript(echo=echo)
            return simulate_chunks.simulate(seed, operations=operations, transcript=transcript, coded=seed % 2 == 1)

        tally = campaign.run_each(range(first, last + 1), simulate_one, echo=echo)
    click.echo(campaign.encoded(tally).decode() if as_json else campaign.report(tally), nl=not as_json)
    sys.exit(1 if tally.broken else 0)


@click.command()
@click.option("--seeds", default="0-49", show_default=True, metavar="A-B", help="The seeds.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a report.")
def lifecycle(seeds: str, as_json: bool) -> None:
    """Simulate lifecycle rules against writers, locks and wrong clocks.

    A seed always produces the same history. Exits with 1 on a violation.
    """
    _run_seeds(seeds, lambda seed, lines: simulate_lifecycle.simulate(seed, transcript=lines), as_json=as_json)


@click.command()
@click.option("--seeds", default="0-49", show_default=True, metavar="A-B", help="The seeds.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a report.")
def feeds(seeds: str, as_json: bool) -> None:
    """Simulate change feeds, their delivery and their cap, while stewards and targets fail.

    A seed always produces the same history. Exits with 1 on a violation.
    """
    _run_seeds(seeds, lambda seed, lines: simulate_feeds.simulate(seed, transcript=lines), as_json=as_json)


@click.command()
@click.option("--seeds", default="0-19", show_default=True, metavar="A-B", help="The seeds.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a report.")
def rewrites(seeds: str, as_json: bool) -> None:
    """Simulate the encryption and recoding of existing objects against writers and garbage collection.

    Exits with 1 on a violation.
    """
    _run_seeds(seeds, lambda seed, lines: simulate_rewrites.simulate(seed, transcript=lines), as_json=as_json)


@click.command()
@click.option("--seeds", default="0-19", show_default=True, metavar="A-B", help="The seeds.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a report.")
def past(seeds: str, as_json: bool) -> None:
    """Simulate snapshots, transactions and restores against writers, rewrites and garbage collection.

    Exits with 1 on a violation.
    """
    _run_seeds(
        seeds, lambda seed, lines: simulate_rewrites.simulate_bucket_snapshots(seed, transcript=lines), as_json=as_json
    )


@click.command()
@click.option("--seeds", default="0-49", show_default=True, metavar="A-B", help="The seeds.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a report.")
def voters(seeds: str, as_json: bool) -> None:
    """Simulate the metadata under faults while members are added and removed.

    A seed always produces the same history. Exits with 1 on a violation.
    """
    _run_seeds(seeds, lambda seed, lines: simulate_voters.simulate(seed, transcript=lines), as_json=as_json)


def _run_seeds(seeds: str, simulate_one: Callable[[int, Transcript], Outcome], *, as_json: bool) -> None:
    first, last = first_and_last(seeds)
    tally = campaign.run_each(range(first, last + 1), simulate_one, echo=functools.partial(click.echo, err=True))
    click.echo(campaign.encoded(tally).decode() if as_json else campaign.report(tally), nl=not as_json)
    sys.exit(1 if tally.broken else 0)


@click.command()
@click.option("--seeds", default="0-199", show_default=True, metavar="A-B", help="The seeds, in each mode.")
@click.option("--json", "as_json", is_flag=True, help="Print a JSON line for each mode.")
@_write
def unguarded(seeds: str, as_json: bool, file: Path | None) -> None:
    """Simulate PySyncObj as shipped, without Trilith's guard, under the same faults: which invariants it violates."""
    first, last = first_and_last(seeds)
    modes = unguarded_campaign.MODES
    tallies = [
        unguarded_campaign.run(range(first, last + 1), power=power, compacts=compacts) for power, compacts in modes
    ]
    if as_json:
        for tally in tallies:
            click.echo(msgspec.json.encode(tally))
    else:
        click.echo(unguarded_campaign.table(tallies))
    if file is not None:
        _put(file, "unguarded", unguarded_campaign.table(tallies))


bare = copy.copy(unguarded)
"""The name of the command in earlier releases."""
bare.name, bare.hidden = "bare", True

COMMANDS = (chunks, feeds, lifecycle, mutants, past, rewrites, unguarded, voters, bare)
