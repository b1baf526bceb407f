"""`trilith chaos`: benchmarks, fault injection and simulation."""

import functools
import math
import secrets
import sys
import time
from pathlib import Path

import click

from chaos import bench_commands, fault_commands, fuzz_commands, sim_commands, storage_commands
from chaos.bench import access_checks, overload
from chaos.bench import listings as listings_run
from chaos.sim import campaign, simulate
from chaos.sim.cluster.transcript import Transcript
from chaos.storage_commands import run_benchmark
from cluster.log import quiet

SEEDS = 200
"""Number of seeds of `sim` by default."""

_say = functools.partial(click.echo, err=True)


@click.group(context_settings={"help_option_names": ["-h", "--help"]})
def main() -> None:
    """Run benchmarks, inject faults, and simulate the cluster.

    \b
    benchmarks        bench, scaling, stalls, overload, listings, access-checks, encryption, notifications,
                      copy, coding, edge, disks, snapshots
    simulation        sim: metadata; chunks: data and steward; mutants and unguarded test the simulators
    fault injection   run: all kinds at once; kill, pause, net, clock, fsync, disk-full: one kind;
                      transfers: transactions and snapshots; ledger sums their runs
    crash recovery    crash-states
    damaged input     fuzz requests, documents or frames

    Commands that need a cluster create their own, and stop it at the end.
    """


@main.command("overload")
@click.option("--seconds", default=8.0, show_default=True, help="Length of each scenario.")
def measure_overload(seconds: float) -> None:
    """Compare the usual number of clients with ten times as many."""
    run_benchmark(None, functools.partial(overload.run, seconds=seconds, say=click.echo))


@main.command()
@click.option("--few", default=10_000, show_default=True, help="Keys in the small bucket.")
@click.option("--many", default=1_000_000, show_default=True, help="Keys in the large bucket.")
@click.option("--rounds", default=50, show_default=True, help="Requests for each page.")
def listings(few: int, many: int, rounds: int) -> None:
    """Compare the latency of listing pages in a large and a small bucket."""
    for line in run_benchmark(None, functools.partial(listings_run.run, few=few, many=many, rounds=rounds, say=_say)):
        click.echo(line)


@main.command("access-checks")
@click.option("--rounds", type=click.IntRange(min=1), default=14, show_default=True, help="Rounds of each caller.")
@click.option("--seconds", default=1.0, show_default=True, help="Length of a round.")
def measure_access_checks(rounds: int, seconds: float) -> None:
    """Compare small GETs by root and by a user with a policy of 20 statements."""
    quiet()
    for cost in run_benchmark(None, functools.partial(access_checks.run, rounds=rounds, seconds=seconds)):
        click.echo(str(cost))


@main.command()
@click.option("--seeds", "seeds", metavar="A-B", help="Range of seeds (default: random, and printed).")
@click.option("--seed", type=int, help="A single seed.")
@click.option("--minutes", type=float, help="Fresh seeds until so much time has passed.")
@click.option("--seconds", default=simulate.FAULTS_S, show_default=True, help="Virtual seconds with faults, per seed.")
@click.option("--trace", is_flag=True, help="Print every event of --seed.")
@click.option("--jobs", type=click.IntRange(min=1), default=1, show_default=True, help="Number of processes.")
@click.option(
    "--tally", "file", type=click.Path(path_type=Path), help="Append the result to this file, as a line of JSON."
)
@click.option("--sum", "summed", is_flag=True, help="Only print the sum of the results in the --tally file.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a report.")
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
        _reject_with("--seed", {"--seeds": seeds is not None, "--minutes": minutes is not None})
    if summed:
        if file is None:
            raise click.UsageError("--sum requires --tally")
        drawn = {"--seed": seed is not None, "--seeds": seeds is not None, "--minutes": minutes is not None}
        _reject_with("--sum", drawn | {"--trace": trace, "--jobs": jobs > 1})
        _print(campaign.summed(file), as_json=as_json)
        return
    if trace:
        if seed is None:
            raise click.UsageError("--trace requires --seed")
        _reject_with("--trace", {"--jobs": jobs > 1, "--tally": file is not None, "--json": as_json})
        outcome = simulate.simulate(seed, seconds=seconds, transcript=Transcript(echo=click.echo))
        sys.exit(1 if outcome.broken else 0)
    first, last = _seeds(seeds, seed, minutes)
    until = time.monotonic() + 60 * minutes if minutes is not None else math.inf
    if jobs > 1:
        timed = [] if minutes is None else ["--minutes", str(minutes)]
        tally = campaign.side_by_side(first, last, jobs, ["--seconds", str(seconds), *timed], _say)
    else:
        tally = campaign.run(range(first, last + 1), until=until, seconds=seconds, echo=_say)
    if file is not None:
        with file.open("ab") as tallies:
            tallies.write(campaign.encoded(tally))
    _print(tally, as_json=as_json)
    sys.exit(1 if tally.broken else 0)


def _print(tally: campaign.Tally, *, as_json: bool) -> None:
    click.echo(campaign.encoded(tally).decode() if as_json else campaign.report(tally), nl=not as_json)


def _reject_with(option: str, others: dict[str, bool]) -> None:
    """Raise click.UsageError if options are given that have no effect together with this one."""
    given = [name for name, is_given in others.items() if is_given]
    if given:
        raise click.UsageError(f"{option} cannot be combined with {' and '.join(given)}")


def _seeds(seeds: str | None, seed: int | None, minutes: float | None) -> tuple[int, int]:
    if seed is not None:
        return seed, seed
    if seeds is None:
        first = secrets.randbits(40)
        _say(f"seeds from {first}")
        return first, first + (1 << 32 if minutes is not None else SEEDS) - 1
    return sim_commands.first_and_last(seeds)


for command in (
    *bench_commands.COMMANDS,
    *fault_commands.COMMANDS,
    *fuzz_commands.COMMANDS,
    *sim_commands.COMMANDS,
    *storage_commands.COMMANDS,
):
    main.add_command(command)


if __name__ == "__main__":
    main()
