"""Commands that simulate the cluster or a part of it, and that test the simulators themselves."""

import math
import os
import secrets
import sys
import time
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click
import msgspec

from api.client.terminal import print_message
from chaos.sim import (
    campaign,
    line_coverage,
    report,
    simulate,
    simulate_chunks,
    simulate_feeds,
    simulate_lifecycle,
    simulate_rewrites,
    simulate_slices,
    simulate_voters,
    simulate_whole,
)
from chaos.sim.cluster.transcript import Transcript
from chaos.sim.garbage import scenarios as garbage_scenarios
from chaos.sim.mutants import search
from chaos.sim.simulate import Outcome
from chaos.sim.unguarded import campaign as unguarded_campaign

DEFAULT_SEED_COUNT = 200
"""The default number of seeds that `trilith chaos simulate sim` runs."""


_json_option = click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a report.")
_jobs_option = click.option(
    "--jobs", type=click.IntRange(min=1), default=1, show_default=True, help="Number of processes to run in parallel."
)
_write_option = click.option(
    "--write",
    "file",
    type=click.Path(path_type=Path, dir_okay=False, exists=True),
    help="Write the table into this Markdown file, between the table's start and end markers.",
)


def _write_table_to_page(file: Path, name: str, text: str) -> None:
    try:
        report.replace_section(file, name, text)
    except ValueError as error:
        raise click.UsageError(str(error)) from error


@click.command()
@click.argument("names", nargs=-1)
@click.option(
    "--seeds", default=search.SEEDS, show_default=True, help="Maximum number of seeds to try for each mutant."
)
@click.option("--jobs", default=1, show_default=True, help="Number of processes to run in parallel.")
@click.option("--json", "as_json", is_flag=True, help="Print a JSON line for each mutant.")
@_write_option
def mutants(names: tuple[str, ...], seeds: int, jobs: int, as_json: bool, file: Path | None) -> None:
    """Insert deliberate bugs (mutants) into the product's code, and check that the simulator finds them.

    Exits with 1 if the simulator misses a mutant.
    """
    try:
        planted = search.mutants_by_name(names)
    except KeyError as error:
        raise click.UsageError(f"there is no mutant {error}") from error
    in_turn = (search.search_for_mutant(mutant, range(seeds)) for mutant in planted)
    findings = []
    for finding in search.search_for_mutants_in_parallel(names, seeds, jobs) if jobs > 1 else in_turn:
        findings.append(finding)
        if as_json:
            click.echo(msgspec.json.encode(finding))
    if not as_json:
        click.echo(search.format_table(findings))
    if file is not None:
        _write_table_to_page(file, "mutants", search.format_table(findings))
    sys.exit(0 if all(finding.invariant for finding in findings) else 1)


@click.command()
@click.option("--seeds", "seeds", metavar="A-B", help="Range of seeds (default: random, and printed).")
@click.option("--seed", type=int, help="Run only this seed.")
@click.option("--minutes", type=float, help="Keep running new seeds for this many minutes.")
@click.option(
    "--seconds",
    default=simulate.FAULTS_S,
    show_default=True,
    help="Seconds of virtual time during which faults are injected, per seed.",
)
@click.option("--trace", is_flag=True, help="Print every simulated event. Requires --seed.")
@_jobs_option
@click.option(
    "--tally", "file", type=click.Path(path_type=Path), help="Append the result to this file, as a line of JSON."
)
@click.option(
    "--sum", "summed", is_flag=True, help="Do not simulate; only print the totals of the results in the --tally file."
)
@_json_option
def sim(
    seeds: str | None,
    seed: int | None,
    minutes: float | None,
    seconds: float,
    trace: bool,
    jobs: int,
    file: Path | None,
    summed: bool,
    as_json: bool,
) -> None:
    """Simulate members, clients and faults in virtual time.

    A seed always produces the same history. Exits with 1 on a violation.
    """
    if seed is not None:
        _reject_conflicting_options("--seed", {"--seeds": seeds is not None, "--minutes": minutes is not None})
    if summed:
        if file is None:
            raise click.UsageError("--sum requires --tally")
        drawn = {"--seed": seed is not None, "--seeds": seeds is not None, "--minutes": minutes is not None}
        _reject_conflicting_options("--sum", drawn | {"--trace": trace, "--jobs": jobs > 1})
        _print_results(campaign.sum_results_file(file), as_json=as_json)
        return
    if trace:
        if seed is None:
            raise click.UsageError("--trace requires --seed")
        _reject_conflicting_options("--trace", {"--jobs": jobs > 1, "--tally": file is not None, "--json": as_json})
        outcome = simulate.simulate(seed, seconds=seconds, transcript=Transcript(echo=click.echo))
        sys.exit(1 if outcome.broken else 0)
    first, last = _choose_seed_range(seeds, seed, minutes)
    until = time.monotonic() + 60 * minutes if minutes is not None else math.inf
    if jobs > 1:
        timed = [] if minutes is None else ["--minutes", str(minutes)]
        tally = campaign.run_seeds_in_parallel(first, last, jobs, ["--seconds", str(seconds), *timed], print_message)
    else:
        tally = campaign.run(range(first, last + 1), until=until, seconds=seconds, echo=print_message)
    if file is not None:
        with file.open("ab") as tallies:
            tallies.write(campaign.encode_batch_results(tally))
    _print_results_and_exit(tally, as_json=as_json)


def _has_hash_randomization() -> bool:
    """Return whether hash randomization is enabled in this process.

    If it is, a seed could produce a different history here than in the subprocesses of `run_seeds_in_parallel`.
    """
    return os.environ.get("PYTHONHASHSEED") != "0"


def _print_results_and_exit(tally: campaign.SeedBatchResults, *, as_json: bool) -> None:
    _print_results(tally, as_json=as_json)
    sys.exit(1 if tally.broken else 0)


def _print_results(tally: campaign.SeedBatchResults, *, as_json: bool) -> None:
    click.echo(
        campaign.encode_batch_results(tally).decode() if as_json else campaign.format_report(tally), nl=not as_json
    )


def _reject_conflicting_options(option: str, others: dict[str, bool]) -> None:
    """Check that none of the options in `others` was given together with `option`. Raises click.UsageError
    otherwise."""
    given = [name for name, is_given in others.items() if is_given]
    if given:
        raise click.UsageError(f"{option} cannot be combined with {' and '.join(given)}")


def _choose_seed_range(seeds: str | None, seed: int | None, minutes: float | None) -> tuple[int, int]:
    if seed is not None:
        return seed, seed
    if seeds is None:
        first = secrets.randbits(40)
        print_message(f"the first seed is {first}")
        return first, first + (1 << 32 if minutes is not None else DEFAULT_SEED_COUNT) - 1
    return _parse_seed_range(seeds)


def _parse_seed_range(seeds: str) -> tuple[int, int]:
    """Parse the value of `--seeds A-B`, and return the first and the last seed."""
    first, _, last = seeds.partition("-")
    if not first.isdecimal() or not last.isdecimal() or int(first) > int(last):
        raise click.UsageError(f"--seeds must be a range A-B with A <= B, not {seeds!r}")
    return int(first), int(last)


@click.command()
@click.option("--seeds", default="0-9", show_default=True, metavar="A-B", help="Range of seeds to run.")
@click.option(
    "--operations", default=simulate_chunks.OPERATIONS, show_default=True, help="Number of client operations per seed."
)
@_jobs_option
@click.option("--trace", is_flag=True, help="Print every event of the first seed.")
@_json_option
def chunks(seeds: str, operations: int, jobs: int, trace: bool, as_json: bool) -> None:
    """Simulate uploads, garbage collection and repair in virtual time, with disk and process faults.

    Odd seeds use erasure-coded buckets. A seed always produces the same history. Exits with 1 on a violation.
    """
    first, last = _parse_seed_range(seeds)
    if _has_hash_randomization():
        options = ["--operations", str(operations), *(["--trace"] if trace else [])]
        tally = campaign.run_seeds_in_parallel(first, last, jobs, options, print_message, "chunks")
    else:

        def simulate_one(seed: int, transcript: Transcript) -> Outcome:
            if trace and seed == first:
                transcript = Transcript(echo=print_message)
            return simulate_chunks.simulate(seed, operations=operations, transcript=transcript, coded=seed % 2 == 1)

        tally = campaign.run(range(first, last + 1), simulate_one, echo=print_message)
    _print_results_and_exit(tally, as_json=as_json)


def _make_simulation_command(
    name: str, simulator: Callable[..., Outcome], default_seeds: str, help_text: str
) -> click.Command:
    """Create the click command for a simulator that has no options of its own."""

    @click.command(name, help=f"{help_text}\n\nA seed always produces the same history. Exits with 1 on a violation.")
    @click.option("--seeds", default=default_seeds, show_default=True, metavar="A-B", help="Range of seeds to run.")
    @_json_option
    def run(seeds: str, as_json: bool) -> None:
        first, last = _parse_seed_range(seeds)
        if _has_hash_randomization():
            tally = campaign.run_seeds_in_parallel(first, last, 1, [], print_message, name)
        else:
            tally = campaign.run(range(first, last + 1), simulator, echo=print_message)
        _print_results_and_exit(tally, as_json=as_json)

    return run


lifecycle = _make_simulation_command(
    "lifecycle",
    simulate_lifecycle.simulate,
    "0-49",
    "Simulate lifecycle rules with concurrent writers, object locks and wrong clocks.",
)
feeds = _make_simulation_command(
    "feeds",
    simulate_feeds.simulate,
    "0-49",
    "Simulate change feeds, with their delivery and size limit, while stewards and targets fail.",
)
garbage = _make_simulation_command(
    "garbage",
    garbage_scenarios.simulate,
    "0-49",
    "Simulate garbage collection with slow and absent disks, restarts, backups and late messages.",
)
rewrites = _make_simulation_command(
    "rewrites",
    simulate_rewrites.simulate,
    "0-19",
    "Simulate encrypting existing objects and changing their erasure coding, during writes and garbage collection.",
)
past = _make_simulation_command(
    "past",
    simulate_rewrites.simulate_bucket_snapshots,
    "0-19",
    "Simulate snapshots, transactions and restores during writes, rewrites and garbage collection.",
)
slices = _make_simulation_command(
    "slices",
    simulate_slices.simulate,
    "0-49",
    "Simulate how stewards divide their work and hand it over, also during an upgrade.",
)
voters = _make_simulation_command(
    "voters",
    simulate_voters.simulate,
    "0-49",
    "Simulate the metadata under faults while members are added and removed.",
)


@click.command()
@click.option("--seed", type=click.IntRange(min=0), help="Run only this seed.")
@click.option(
    "--seeds", metavar="K|A-B", help="A number K of random seeds, or a range A-B of seeds (default: 3 random seeds)."
)
@click.option(
    "--seconds",
    type=click.FloatRange(0),
    default=simulate_whole.FAULTS_S,
    show_default=True,
    help="Seconds of virtual time during which faults are injected.",
)
@click.option(
    "--with",
    "choices",
    multiple=True,
    type=click.Choice([*simulate_whole.CHOICES]),
    help="Use only this cluster layout, fault or feature; repeatable (default: chosen by the seed).",
)
@click.option(
    "--mutant",
    default="",
    metavar="NAME",
    help="Insert this deliberate bug, one of those that `trilith chaos simulate mutants` tests.",
)
@click.option("--trace", is_flag=True, help="Print all faults, and the output of all processes.")
@click.option("--coverage", is_flag=True, help="Print the line coverage of the product's code.")
@_jobs_option
@_json_option
def whole(seed: int | None, seeds: str | None, jobs: int, as_json: bool, **options: Any) -> None:
    """Run the entire product on simulated hosts, drives and network links, with faults.

    With the same code and options, a seed always produces the same history, and therefore the same digest. Each seed's
    digest and trace go to standard error, and the report goes to standard output. Exits with 1 on a violation.
    """
    if seed is not None:
        _reject_conflicting_options("--seed", {"--seeds": seeds is not None})
        first, last = seed, seed
    elif (seeds := seeds or "3").isdecimal() and int(seeds):
        first = secrets.randbits(40)
        last = first + int(seeds) - 1
    elif "-" in seeds:
        first, last = _parse_seed_range(seeds)
    else:
        raise click.UsageError(f"--seeds must be a number above 0 or a range A-B, not {seeds!r}")
    if not math.isfinite(options["seconds"]):
        raise click.UsageError("--seconds must be a finite number")
    try:
        simulate_whole.SeedRequest(first, **options).plan()
        search.mutants_by_name([options["mutant"]] if options["mutant"] else [])
    except ValueError as error:
        raise click.UsageError(str(error)) from error
    except KeyError as error:
        names = "; ".join(one.name for one in search.mutants_by_name([]) if one.simulate.__module__.endswith(".whole"))
        raise click.UsageError(
            f"there is no mutant {error}; the mutants for `trilith chaos simulate whole` are: {names}"
        ) from error
    tallies, executed = [], defaultdict[str, set[int]](set)
    requests = (simulate_whole.SeedRequest(one, **options) for one in range(first, last + 1))
    for request, result in simulate_whole.simulate(requests, jobs):
        print_message(result.describe(request))
        if not result.broken and not any(name.startswith(campaign.FAULT_PREFIX) for name in result.counts):
            print_message(f"no fault was injected for seed {result.seed}")
        tallies.append(result.to_batch_results())
        for file, lines in result.lines.items():
            executed[file].update(lines)
    if options["coverage"]:
        print_message(line_coverage.coverage_table(executed))
    _print_results_and_exit(campaign.sum_batch_results(tallies), as_json=as_json)


@click.command()
@click.option("--seeds", default="0-199", show_default=True, metavar="A-B", help="Range of seeds to run in each mode.")
@click.option("--json", "as_json", is_flag=True, help="Print a JSON line for each mode.")
@_write_option
def unguarded(seeds: str, as_json: bool, file: Path | None) -> None:
    """Show which invariants unmodified PySyncObj violates.

    Simulates the library without Trilith's safety additions, under the same faults as `sim`.
    """
    first, last = _parse_seed_range(seeds)
    modes = unguarded_campaign.MODES
    tallies = [
        unguarded_campaign.run_seeds(range(first, last + 1), power=power, compacts=compacts)
        for power, compacts in modes
    ]
    if as_json:
        for tally in tallies:
            click.echo(msgspec.json.encode(tally))
    else:
        click.echo(unguarded_campaign.format_table(tallies))
    if file is not None:
        _write_table_to_page(file, "unguarded", unguarded_campaign.format_table(tallies))


COMMANDS = (chunks, feeds, garbage, lifecycle, mutants, past, rewrites, sim, slices, unguarded, voters, whole)
