"""The benchmark commands of `trilith chaos` that only a checkout has. Each command creates its own cluster."""

import functools
import os
import shutil
import sys
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from pathlib import Path
from statistics import median

import click
import trio

from api.client.terminal import exit_on_error, print_json, print_message, unwrap_interrupt
from chaos.bench import (
    access_checks,
    against_limits,
    bucket_settings,
    coding,
    comparison,
    distance,
    edge,
    edge_eviction,
    fairness,
    hosts,
    large_database,
    leader,
    listings,
    mirrors,
    notifications,
    overload,
    overwrites,
    replacement,
    saturation,
    snapshots,
    stalls,
    transfers,
    upkeep,
)
from chaos.bench.command_line import (
    POSITIVE_INT,
    POSITIVE_SECONDS,
    PositiveIntList,
    folder_option,
    print_table_header,
    print_table_row,
    results_option,
    save_json_report,
    temporary_folder,
    with_benchmark_options,
)
from chaos.bench.cpu_profile import CAUSES, Profiler
from chaos.bench.hard_drives import rows as drive_rows
from chaos.bench.hard_drives import upkeep as drive_upkeep
from chaos.bench.hard_drives.drives import FILE_SYSTEMS, prepare_emulator
from chaos.bench.hard_drives.rig import Cost, Setup
from chaos.bench.large import run as large
from chaos.bench.large.steps import STEPS
from chaos.bench.machine_limits import describe_python
from chaos.bench.minio import other_stores, tables
from chaos.bench.minio.stores import ROLES, TRILITH
from chaos.bench.minio.workloads import WORKLOADS, compile_go_client
from chaos.harness.programs import run_program
from chaos.harness.termination import Terminated, raise_on_first_interrupt, run_until_signal
from chaos.sim import many_disks, repair_time
from cluster.errors import Refused, Unavailable
from cluster.limits import MIB
from cluster.log import log_only_errors
from cluster.text import human_bytes


@click.command()
@click.option("--seconds", default=8.0, show_default=True, help="Duration of each scenario, in seconds.")
@click.option(
    "--against",
    metavar="URL",
    help="Compare with the S3 store at this URL. Set its keys in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.",
)
@click.option(
    "--hosts",
    "on_hosts",
    is_flag=True,
    help="Compare a cluster of three hosts (network namespaces) with a cluster on one machine.",
)
@with_benchmark_options
def bench(seconds: float, against: str | None, on_hosts: bool, folder: Path, json_file: Path | None) -> None:
    """Measure throughput and latency, compared with the machine's limits or with another S3 store."""
    report: object
    if on_hosts and against is not None:
        raise click.UsageError("--hosts and --against cannot be combined.")
    click.echo(describe_python())
    if on_hosts:
        report = hosts.run(folder, seconds=seconds, say=click.echo)
    elif against is None:
        report = trio.run(functools.partial(against_limits.run, folder, seconds=seconds, say=click.echo))
    else:
        report = trio.run(functools.partial(comparison.run, folder, url=against, seconds=seconds, say=click.echo))
    save_json_report(report, json_file)


@click.command("minio")
@click.argument("rows", nargs=-1, type=click.Choice(list(WORKLOADS)))
@click.option("--table", "only", type=click.Choice(list(tables.TABLES)), help="Measure only this table.")
@click.option(
    "--rounds",
    type=POSITIVE_INT,
    default=tables.StoreComparison.rounds,
    show_default=True,
    help="Number of rounds for each table row.",
)
@click.option(
    "--seconds",
    type=POSITIVE_SECONDS,
    default=tables.StoreComparison.seconds,
    show_default=True,
    help="Duration of each round, in seconds.",
)
@click.option("--perf", is_flag=True, help="Also profile Trilith with `perf`, and group its CPU time by cause.")
@raise_on_first_interrupt()
@with_benchmark_options
def compare_with_minio(
    rows: tuple[str, ...],
    only: str | None,
    rounds: int,
    seconds: float,
    perf: bool,
    folder: Path,
    json_file: Path | None,
) -> None:
    """Compare Trilith's performance with MinIO's.

    The setups are one folder, four folders, three hosts with HTTPS, and a cluster on one machine. The table
    `operations` has listings, tags, settings and other requests, and `keys` reads 100,000 keys in random order. The
    table `others` compares Trilith with SeaweedFS and Garage instead.

    Prints Markdown tables with the selected ROWS (default: all). Needs the programs `minio`, `mc`, `weed`, `garage` and
    `go`, which `make bench` installs. The three hosts are network namespaces, which need root.
    """
    if only and (missing := set(rows) - set(tables.TABLES[only].workloads)):
        raise click.UsageError(f"The table {only} has no row {missing.pop()}; omit --table.")
    if only in (None, "hosts") and os.geteuid() != 0:
        raise Refused(
            "NoNamespaces",
            "the benchmark on three hosts uses network namespaces, which need root; run it as root, "
            "or use --table server",
        )
    version = run_program("minio", "--version").splitlines()[0]
    client, profiler = compile_go_client(folder.resolve()), Profiler(folder) if perf else None
    if only in (None, "keys"):
        run_program("mc", "--version")
    others = other_stores.read_store_versions() if only in (None, "others") else []
    click.echo("\n".join([describe_python(), version, *others]))
    report = {}
    for name, table in tables.TABLES.items():
        if only in (None, name) and (workloads := [one for one in table.workloads if one in rows or not rows]):
            chosen = replace(table, workloads=workloads, rounds=rounds, seconds=seconds)
            report[name] = _run_and_print_store_comparison(folder, chosen, client, profiler)
            save_json_report(report, json_file)


def _run_and_print_store_comparison(
    folder: Path, table: tables.StoreComparison, client: Path, profiler: Profiler | None
) -> list[tables.WorkloadResult]:
    rows: list[tables.WorkloadResult] = []

    def print_row(row: tables.WorkloadResult) -> None:
        rows.append(row)
        ours = row.trilith
        rates = ours.per_s, *(one for other in row.others for one in (other.per_s, ours.per_s / other.per_s))
        figures = *rates, ours.cpu_ms, *(other.cpu_ms for other in row.others), *ours.cpu_ms_by_role.values()
        print_table_row(row.workload, row.clients, *map(_format_figure, figures))

    cores = ", with one core for the server and one for the client" if table.is_pinned else ""
    click.echo(f"\n{table.title}{cores}, {table.rounds} × {table.seconds:g} s. CPU times are in ms per operation.\n")
    rates = [one for name in table.others for one in (f"{name} per s", "ratio")]
    times = [f"{name} CPU" for name in ("Trilith", *table.others)]
    print_table_header("workload", "clients", "Trilith per s", *rates, *times, *ROLES)
    tables.run(folder, table, client, profiler, print_row)
    if profiler is not None:
        click.echo("\nTrilith's CPU time by cause:\n")
        print_table_header("workload", *CAUSES)
        for row in rows:
            print_table_row(row.workload, *(f"{100 * share:.0f} %" for share in row.causes.values()))
    return rows


def _format_figure(figure: float | None) -> str:
    return "-" if figure is None else f"{figure:,.{(figure < 100) + (figure < 10)}f}"


_file_system_option = click.option(
    "--file-system",
    type=click.Choice(list(FILE_SYSTEMS)),
    default="ext4",
    show_default=True,
    help="File system of the drives.",
)


@click.command("hard-drives")
@click.argument("rows", nargs=-1, type=click.Choice(list(drive_rows.ROWS)))
@click.option("--drives", type=click.Choice([1, 4]), help="Measure only this number of drives.")
@_file_system_option
@click.option(
    "--seconds", type=POSITIVE_SECONDS, default=5.0, show_default=True, help="Duration of each row, in seconds."
)
@click.option(
    "--keys",
    type=click.IntRange(min=2 * drive_rows.LISTED_KEYS),
    default=10_000,
    show_default=True,
    help="Number of objects for the rows with HEAD, DELETE and listings.",
)
@click.option(
    "--release",
    type=click.Path(path_type=Path, file_okay=False, exists=True, resolve_path=True),
    help="Compare with the checkout of Trilith in this folder instead of MinIO.",
)
@raise_on_first_interrupt()
@with_benchmark_options
def measure_hard_drives(
    rows: tuple[str, ...],
    drives: int | None,
    file_system: str,
    seconds: float,
    keys: int,
    release: Path | None,
    folder: Path,
    json_file: Path | None,
) -> None:
    """Compare Trilith with MinIO on emulated hard drives.

    Prints Markdown tables with the selected ROWS (default: all), for one drive and for four. Fails if a request to
    Trilith has failed. Needs root, and `minio`, a C23 compiler and FUSE 3, which `make bench` installs.
    """
    if drives and (unfit := [name for name in rows if drive_rows.ROWS[name].drives_min > drives]):
        raise click.UsageError(f"The row {unfit[0]} needs --drives 4.")
    if release and not (release / "api/cli/main.py").exists():
        raise click.UsageError(f"{release} is not a checkout of Trilith.")
    emulator = prepare_emulator(folder.resolve())
    programs: dict[str, Sequence[str]] = {"Trilith": TRILITH}
    programs |= {"release": ("env", f"PYTHONPATH={release}", *TRILITH)} if release else {"MinIO": ("minio",)}
    click.echo(f"{describe_python()}\n{release or run_program('minio', '--version').splitlines()[0]}")
    report = {}
    for count in [drives] if drives else [1, 4]:
        if names := [
            name for name, row in drive_rows.ROWS.items() if row.drives_min <= count and (name in rows or not rows)
        ]:
            setup = Setup(emulator, count, file_system, seconds, keys)
            click.echo(f"\n{'One drive' if count == 1 else 'Four drives'} with {file_system}:\n")
            report[count] = {
                store: _measure_drive_rows(store, program, folder, setup, names) for store, program in programs.items()
            }
            _print_drive_costs(report[count])
            save_json_report(report, json_file)
    if failed := sum(len(cost.outcome.errors) for table in report.values() for cost in table["Trilith"].values()):
        raise Unavailable("BenchmarkFailed", f"{failed} of the requests to Trilith failed")


@click.command("hard-drive-upkeep")
@click.argument("rows", nargs=-1, type=click.Choice(list(drive_upkeep.ROWS)))
@_file_system_option
@raise_on_first_interrupt()
@with_benchmark_options
def measure_hard_drive_upkeep(rows: tuple[str, ...], file_system: str, folder: Path, json_file: Path | None) -> None:
    """Measure backups, scrubs, rebuilds and takeovers on emulated hard drives.

    Prints a Markdown table with the selected ROWS (default: all). Has the same requirements as `hard-drives`.
    """
    log_only_errors()
    setup, report = Setup(prepare_emulator(folder.resolve()), 1, file_system, seconds=0, keys=0), {}
    print_table_header("row", "data", "busy s", "seeks", "flushes", "reference", "its busy s", "time ratio")
    for name in rows or drive_upkeep.ROWS:
        report[name] = cost = _run_on_drives(functools.partial(drive_upkeep.measure_row, name, folder, setup))
        work, size = cost.work, human_bytes(cost.size)
        busy, *others = map(_format_figure, (work.busy_s, cost.reference_s, work.busy_s / cost.reference_s))
        print_table_row(name, size, busy, work.seeks, work.flushes, cost.reference, *others)
    save_json_report(report, json_file)


def _measure_drive_rows(
    store: str, program: Sequence[str], folder: Path, setup: Setup, names: Sequence[str]
) -> dict[str, Cost]:
    costs: dict[str, Cost] = {}

    def record(name: str, cost: Cost) -> None:
        costs[name] = cost
        print_message("; ".join([f"{store}, {name}: {_format_figure(cost.busy_ms)} busy ms", *cost.outcome.errors[:1]]))

    _run_on_drives(functools.partial(drive_rows.measure_rows, program, folder, setup, names, record))
    return costs


def _run_on_drives[T](measure: Callable[[], Awaitable[T]]) -> T:
    try:
        return trio.run(run_until_signal, measure)
    except* Terminated:
        raise KeyboardInterrupt from None
    except* (Refused, Unavailable) as errors:
        raise errors.exceptions[0] from None


def _print_drive_costs(costs: dict[str, dict[str, Cost]]) -> None:
    """Print one table. `costs` has the rows of Trilith, and then those of the other store."""
    pairs: dict[str, Callable[[Cost], str]] = {
        "flushes": lambda cost: _format_figure(cost.per_operation(cost.work.flushes)),
        "seeks": lambda cost: _format_figure(cost.per_operation(cost.work.seeks)),
        "per s": lambda cost: _format_figure(cost.outcome.operations / cost.outcome.took_s),
        "slowest s": lambda cost: _format_figure(cost.outcome.slowest_s or None),
        "errors": lambda cost: str(len(cost.outcome.errors)),
    }
    print_table_header("row", *(f"{store} busy ms" for store in costs), "time ratio", *pairs)
    for name in costs["Trilith"]:
        ours, other = (rows[name] for rows in costs.values())
        ratio = ours.busy_ms / other.busy_ms if ours.busy_ms and other.busy_ms else None
        times = map(_format_figure, (ours.busy_ms, other.busy_ms, ratio))
        print_table_row(name, *times, *(f"{show(ours)}; {show(other)}" for show in pairs.values()))


@click.command("disks")
@click.option(
    "--disks",
    type=PositiveIntList(click.IntRange(min=3)),
    default="3,30,300",
    show_default=True,
    help="Comma-separated numbers of disks to measure.",
)
@click.option(
    "--objects",
    type=POSITIVE_INT,
    default=3000,
    show_default=True,
    help="Number of objects to store. Each object has one chunk.",
)
@results_option
@exit_on_error()
def measure_disks(disks: tuple[int, ...], objects: int, json_file: Path | None) -> None:
    """Measure the cost of requests and background work in a cluster with many simulated disks."""
    report = [many_disks.measure_costs(count, objects) for count in disks]
    print_table_header("work", "per", "disks", "CPU ms", "calls to daemons", "metadata bytes read")
    for costs in zip(*report, strict=True):
        for cost in costs:
            figures = f"{cost.cpu_ms:.3f}", f"{cost.calls:,.2f}", f"{cost.metadata_bytes:,.0f}"
            print_table_row(cost.work, cost.unit, cost.disks, *figures)
    save_json_report(report, json_file)


@click.command("repair-time")
@click.option(
    "--disks",
    type=PositiveIntList(click.IntRange(min=9)),
    default="12,72,300",
    show_default=True,
    help="Comma-separated numbers of disks to measure.",
)
@click.option(
    "--files",
    type=PositiveIntList(click.IntRange(min=100)),
    default="20000",
    show_default=True,
    help="Comma-separated numbers of files per disk to measure.",
)
@click.option("--coded", is_flag=True, help="Store large objects with 4+2 erasure coding instead of three replicas.")
@results_option
@exit_on_error()
def measure_repair_time(disks: tuple[int, ...], files: tuple[int, ...], coded: bool, json_file: Path | None) -> None:
    """Measure in simulated time how long the repair of a lost hard disk takes under client load."""
    report = []
    print_table_header(
        "disks", "files", "first copy after (s)", "files per s", "hours for 14 TB", "GET p99 ms", "PUT p99 ms", "busy"
    )
    for count in disks:
        for size in files:
            report.append(found := repair_time.measure_repair_time(count, size, coded=coded))
            times = f"{found.first_copy_s:.1f}", f"{found.files_per_s:,.0f}", f"{found.hours:.1f}"
            p99 = (f"{before:.0f} → {found.p99_during_ms[kind]:.0f}" for kind, before in found.p99_before_ms.items())
            busy = ", ".join(f"{kind} {100 * share:.0f} %" for kind, share in found.busy.items())
            print_table_row(count, f"{size:,}", *times, *p99, busy)
    save_json_report(report, json_file)


@click.command("stalls")
@click.argument("scenarios", nargs=-1, type=click.Choice(list(stalls.SCENARIOS)))
@click.option(
    "--seconds",
    type=POSITIVE_SECONDS,
    default=10.0,
    show_default=True,
    help="Duration of the scenario `idle`, in seconds.",
)
@click.option(
    "--objects",
    type=POSITIVE_INT,
    default=5000,
    show_default=True,
    help="Number of objects that the scenario `garbage` deletes.",
)
@click.option(
    "--database-mib",
    type=POSITIVE_INT,
    default=300,
    show_default=True,
    help="Database size in MiB for the scenario `snapshot`.",
)
@click.option(
    "--repair-mib",
    type=POSITIVE_INT,
    default=1024,
    show_default=True,
    help="Amount of data in MiB that the scenario `repair` copies.",
)
@with_benchmark_options
def measure_stalls(
    scenarios: tuple[str, ...],
    seconds: float,
    objects: int,
    database_mib: int,
    repair_mib: int,
    folder: Path,
    json_file: Path | None,
) -> None:
    """Measure the latency of small requests during background work.

    In each scenario (default: all), 16 clients alternate PUTs and GETs of 4 KiB for as long as the background work
    runs. The "longest gap" is the longest time in which no request completed. The "disk stall" is the slowest sync of a
    separate test file during the scenario. Fails if the measured period does not cover all of the background work.
    """
    report: list[stalls.StallResult] = []

    def report_stall(stall: stalls.StallResult) -> None:
        report.append(stall)
        figure = stall.figure
        numbers = (figure.p50_ms, figure.p99_ms, figure.p99_ms / figure.p50_ms, stall.put_p99_ms, stall.get_p99_ms)
        cells = (f"{number:,.1f}" for number in (*numbers, stall.slowest_ms, stall.gap_ms, stall.disk_ms, stall.work_s))
        print_table_row(
            figure.name, f"{figure.per_s:,.0f}", *cells, f"{stall.amount:,} {stall.unit}" if stall.unit else "-"
        )
        save_json_report(report, json_file)

    latencies = ("p50 ms", "p99 ms", "p99/p50", "PUT p99 ms", "GET p99 ms", "slowest ms", "longest gap ms")
    print_table_header("scenario", "requests/s", *latencies, "disk stall ms", "seconds", "work")
    sizes = stalls.ScenarioSizes(seconds, objects, database_mib * MIB, repair_mib * MIB)
    trio.run(stalls.run, folder, scenarios or list(stalls.SCENARIOS), sizes, report_stall)


@click.command("upkeep")
@click.argument("phases", nargs=-1, type=click.Choice(upkeep.PHASES))
@click.option(
    "--objects", type=click.IntRange(min=100), default=10_000, show_default=True, help="Number of objects to store."
)
@with_benchmark_options
def measure_upkeep(phases: tuple[str, ...], objects: int, folder: Path, json_file: Path | None) -> None:
    """Measure the disk usage of small objects, and how fast they are repaired and freed.

    16 clients store objects of 5 to 200 KiB. Then the selected PHASES run (default: all): `repair` replaces a disk with
    an empty disk, `free` deletes 90 % of the objects, and `syncs` counts the syncs of the chunk daemons, which needs
    strace.
    """
    phases = phases or upkeep.PHASES
    if "syncs" in phases and shutil.which("strace") is None:
        raise click.ClickException("strace is not installed")
    report = trio.run(upkeep.run, folder, phases, objects, print_message)
    print_json(report)
    save_json_report(report, json_file)


@click.command("overwrites")
@click.option(
    "--seconds", type=POSITIVE_SECONDS, default=1200.0, show_default=True, help="Duration of the run, in seconds."
)
@with_benchmark_options
def measure_overwrites(seconds: float, folder: Path, json_file: Path | None) -> None:
    """Measure whether disk usage, database size and memory level off while objects are overwritten.

    16 clients overwrite 2,000 objects of 5 to 200 KiB, and garbage is kept for ten seconds. Exits with 1 if one of
    these sizes still grows in the last third of the run. Logs and caches need several minutes to reach their limits.
    """
    report = trio.run(overwrites.run, folder, seconds, print_message)
    print_json(report)
    save_json_report(report, json_file)
    if report.growing:
        raise click.ClickException(f"these sizes were still growing at the end of the run: {', '.join(report.growing)}")


def _make_bucket_setting_command(subject: bucket_settings.SettingBenchmark, help_text: str) -> click.Command:
    @click.command(subject.setting, help=help_text)
    @click.option(
        "--rounds",
        type=POSITIVE_INT,
        default=5,
        show_default=True,
        help="Number of rounds for each bucket and workload.",
    )
    @click.option(
        "--seconds", type=POSITIVE_SECONDS, default=1.0, show_default=True, help="Duration of each round, in seconds."
    )
    @with_benchmark_options
    def measure(rounds: int, seconds: float, folder: Path, json_file: Path | None) -> None:
        report: list[bucket_settings.ModeResult] = []

        def report_cost(cost: bucket_settings.ModeResult) -> None:
            report.append(cost)
            print_table_row(cost.workload, cost.mode, f"{cost.per_s:,.0f}", f"{cost.ratio:.0%}", f"{cost.cpu_ms:.2f}")
            save_json_report(report, json_file)

        print_table_header("workload", subject.setting, "requests/s", "rate vs. plain bucket", "server CPU ms")
        trio.run(
            functools.partial(bucket_settings.run, folder, subject, rounds=rounds, seconds=seconds, done=report_cost)
        )

    return measure


@click.command("coding")
@click.option("--object-mib", type=POSITIVE_INT, default=64, show_default=True, help="Object size in MiB.")
@click.option(
    "--rounds", type=POSITIVE_INT, default=3, show_default=True, help="Number of rounds for each bucket and workload."
)
@click.option(
    "--seconds", type=POSITIVE_SECONDS, default=2.0, show_default=True, help="Duration of each round, in seconds."
)
@click.option("--hosts", "on_hosts", is_flag=True, help="Run on three hosts (network namespaces) with two disks each.")
@with_benchmark_options
def measure_coding(
    object_mib: int, rounds: int, seconds: float, on_hosts: bool, folder: Path, json_file: Path | None
) -> None:
    """Compare 4+2 erasure coding with three replicas, for PUT, GET and degraded GET."""
    report: list[coding.SchemeResult] = []

    def report_cost(cost: coding.SchemeResult) -> None:
        report.append(cost)
        print_table_row(cost.workload, cost.scheme, f"{cost.mb_s:,.0f}", f"{cost.ratio:.0%}", f"{cost.cpu_ms:.0f}")
        save_json_report(report, json_file)

    print_table_header("workload", "scheme", "MB/s", "rate vs. 3 copies", "server CPU ms")
    coding.run(folder, on_hosts=on_hosts, size=object_mib * MIB, rounds=rounds, seconds=seconds, done=report_cost)


@click.command("distance")
@click.option("--object-mib", type=POSITIVE_INT, default=256, show_default=True, help="Object size in MiB.")
@click.option(
    "--round-trip-ms",
    type=POSITIVE_INT,
    default=20,
    show_default=True,
    help="Round-trip time between the hosts, in milliseconds.",
)
@click.option("--rounds", type=POSITIVE_INT, default=5, show_default=True, help="Number of downloads.")
@click.option(
    "--checkout",
    type=click.Path(exists=True, file_okay=False, resolve_path=True, path_type=Path),
    help="Run the servers from this source checkout, for example of another release.",
)
@with_benchmark_options
def measure_distance(
    object_mib: int, round_trip_ms: int, rounds: int, checkout: Path | None, folder: Path, json_file: Path | None
) -> None:
    """Measure the download of an erasure-coded object from three hosts with high network latency.

    Needs root, iproute2 and /dev/net/tun.
    """
    if checkout is not None and not (checkout / "pytest_trilith.py").is_file():
        raise click.UsageError(f"{checkout} is not a checkout of Trilith.")
    size, round_trip_s = object_mib * MIB, round_trip_ms / 1000
    rates = distance.run(folder, source=checkout, size=size, round_trip_s=round_trip_s, rounds=rounds)
    click.echo(f"MB/s: {', '.join(f'{rate:.0f}' for rate in rates)}; median {median(rates):.0f}")
    save_json_report(rates, json_file)


@click.command("edge")
@click.option("--object-mib", type=POSITIVE_INT, default=64, show_default=True, help="Object size in MiB.")
@click.option(
    "--link-mbit",
    type=POSITIVE_INT,
    default=100,
    show_default=True,
    help="Bandwidth of the link to the origin, in Mbit/s.",
)
@click.option(
    "--clients",
    type=POSITIVE_INT,
    default=100,
    show_default=True,
    help="Number of clients that concurrently request the same uncached object.",
)
@click.option("--rounds", type=POSITIVE_INT, default=41, show_default=True, help="Number of downloads from each cache.")
@with_benchmark_options
def measure_edge(
    object_mib: int, link_mbit: int, clients: int, rounds: int, folder: Path, json_file: Path | None
) -> None:
    """Measure an edge cache that has a slow link to its origin.

    Compares the edge's download rate with the origin and with nginx's cache, and its eviction policy with LRU. Needs
    root, iproute2 and nginx.
    """
    speed = edge.run(folder, object_mib * MIB, link_mbit, clients, rounds)
    print_table_header("download", "MB/s", "speedup over origin", "rate vs. nginx")
    for source, rate in speed.mb_s.items():
        ratios = f"{rate / speed.mb_s[edge.ORIGIN]:.1f}", f"{rate / speed.mb_s[edge.NGINX]:.0%}"
        print_table_row(source, f"{rate:,.1f}", *ratios)
    click.echo(f"\n{clients} concurrent downloads of an uncached object took {speed.crowd_s:.1f} s, ", nl=False)
    click.echo(f"and the link to the origin carried {speed.crowd_transfers:.2f} times the object's size\n")
    rates = edge_eviction.simulate_hit_rates()
    print_table_header("eviction", "hits", "hits after a scan", "hits during a scan")
    for one in rates:
        print_table_row(one.policy, f"{one.steady:.1%}", f"{one.after_scan:.1%}", f"{one.during_scan:.1%}")
    memory = {size: trio.run(edge_eviction.index_bytes_per_gib, folder / "none", size) for size in (8 * MIB, MIB, 8192)}
    click.echo()
    print_table_header("chunk size", "index memory per GiB")
    for size, used in memory.items():
        print_table_row(human_bytes(size), human_bytes(used))
    save_json_report({"speed": speed, "hit_rates": rates, "index_bytes_per_gib": memory}, json_file)


@click.command("notifications")
@click.option(
    "--backlog",
    type=click.IntRange(min=100),
    default=40_000,
    show_default=True,
    help="Number of undelivered events in the backlog.",
)
@click.option(
    "--rounds",
    type=POSITIVE_INT,
    default=100,
    show_default=True,
    help="Number of single events whose delay is measured. The cost of PUTs is measured with ten times as many PUTs.",
)
@with_benchmark_options
def measure_notifications(backlog: int, rounds: int, folder: Path, json_file: Path | None) -> None:
    """Measure the delay, throughput and cost of event notifications to a webhook."""
    report = trio.run(functools.partial(notifications.run, folder, backlog=backlog, rounds=rounds, say=print_message))
    print_json(report)
    save_json_report(report, json_file)


@click.command("mirrors")
@click.option(
    "--disks",
    required=True,
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    help="A folder on a second drive, in which to create the cluster's disks.",
)
@click.option("--objects", type=POSITIVE_INT, default=10_000, show_default=True, help="Number of PUTs in each round.")
@click.option(
    "--rounds", type=POSITIVE_INT, default=10, show_default=True, help="Number of rounds, with and without mirrors."
)
@with_benchmark_options
def measure_mirrors(disks: Path, objects: int, rounds: int, folder: Path, json_file: Path | None) -> None:
    """Measure how much metadata mirrors slow down small PUTs."""
    with temporary_folder(disks) as other:
        report = trio.run(functools.partial(mirrors.run, folder, other, puts=objects, rounds=rounds, say=print_message))
    print_json(report)
    save_json_report(report, json_file)


@click.command("snapshots")
@click.option(
    "--objects", type=POSITIVE_INT, default=100_000, show_default=True, help="Number of objects in the bucket."
)
@click.option("--object-kib", type=click.IntRange(1, 1024), default=5, show_default=True, help="Object size in KiB.")
@with_benchmark_options
def measure_snapshots(objects: int, object_kib: int, folder: Path, json_file: Path | None) -> None:
    """Measure creating, restoring and deleting a bucket snapshot, and its overhead for writes and listings.

    Needs rclone. Exits with 1 if a restored object differs, if space is not freed, or if `trilith check` finds a
    problem.
    """
    if shutil.which("rclone") is None:
        raise click.ClickException("rclone is not installed")
    report = trio.run(
        functools.partial(snapshots.run, folder, objects=objects, size=1024 * object_kib, say=print_message)
    )
    print_json(report)
    save_json_report(report, json_file)
    sys.exit(0 if report.is_correct else 1)


@click.command("overload")
@click.option("--seconds", default=8.0, show_default=True, help="Duration of each scenario, in seconds.")
def measure_overload(seconds: float) -> None:
    """Compare performance under the usual number of clients and under ten times as many."""
    with temporary_folder(None) as folder:
        trio.run(functools.partial(overload.run, folder, seconds=seconds, say=click.echo))


def _validate_source_tree(_context: click.Context, _option: click.Parameter, folder: Path | None) -> Path | None:
    if folder is not None and not (folder / "pytest_trilith.py").is_file():
        raise click.UsageError(f"{folder} is not a source tree of Trilith")
    return folder


_release_option = click.option(
    "--release",
    type=click.Path(exists=True, file_okay=False, resolve_path=True, path_type=Path),
    callback=_validate_source_tree,
    help="The source tree of another release to compare with.",
)


@click.command("fairness")
@_release_option
@click.option(
    "--busy",
    type=click.Choice(fairness.LOADS),
    multiple=True,
    help="The workload of the busy user; repeatable (default: all).",
)
@click.option(
    "--connections",
    type=POSITIVE_INT,
    default=1000,
    show_default=True,
    help="Number of connections that the busy user opens.",
)
@click.option(
    "--seconds", type=POSITIVE_SECONDS, default=10.0, show_default=True, help="Duration of each scenario, in seconds."
)
def measure_fairness(release: Path | None, busy: tuple[str, ...], connections: int, seconds: float) -> None:
    """Measure the latency of a single client while another user overloads the server.

    Exits with 1 if a request of the single client is refused, or if its p99 latency is more than a fifth of its p99
    latency on the release given with --release.
    """
    with temporary_folder(None) as folder:
        is_fair = trio.run(fairness.run, folder, release, busy or fairness.LOADS, connections, seconds, click.echo)
    sys.exit(0 if is_fair else 1)


@click.command("leader")
@_release_option
@click.option(
    "--seconds", type=POSITIVE_SECONDS, default=2.0, show_default=True, help="Duration of each round, in seconds."
)
@exit_on_error()
def measure_leader(release: Path | None, seconds: float) -> None:
    """Measure the leader's CPU time per PUT and per listing, and the cost of range reads.

    The range reads compare a large multipart object with a small object. Needs root.
    """
    log_only_errors()
    with temporary_folder(None) as folder:
        leader.run(folder, release, seconds, click.echo)


@click.command("saturation")
@click.argument("workloads", nargs=-1, type=click.Choice(saturation.WORKLOADS))
@_release_option
@click.option("--rounds", type=POSITIVE_INT, default=5, show_default=True, help="Number of rounds for each workload.")
@click.option(
    "--commands", type=POSITIVE_INT, default=8000, show_default=True, help="Number of metadata commands in each round."
)
@with_benchmark_options
def measure_saturation(
    workloads: tuple[str, ...], release: Path | None, rounds: int, commands: int, folder: Path, json_file: Path | None
) -> None:
    """Measure the CPU time per metadata command on three members, with 256 commands in flight.

    Each workload (default: all) runs twice: on the code path for a cached (warm) database, and on the code path for an
    uncached (cold) database.
    """
    costs = saturation.run(folder, release, workloads or saturation.WORKLOADS, rounds, commands)
    by_case = {(cost.workload, cost.is_release, cost.is_cold): cost for cost in costs}
    print_table_header(
        "workload", "version", "code path", "leader µs", "follower µs", "leader CPU vs. release", "leader CPU vs. warm"
    )
    for (workload, is_release, is_cold), cost in by_case.items():
        bases = by_case.get((workload, True, is_cold)), by_case[workload, is_release, False]
        ratios = ("-" if base is None or base is cost else f"{cost.leader_cpu_ratio(base):.2f}" for base in bases)
        times = f"{median(cost.leader_us):.0f}", f"{median(cost.follower_us):.0f}"
        print_table_row(workload, "release" if is_release else "this", "cold" if is_cold else "warm", *times, *ratios)
    save_json_report(costs, json_file)


@click.command("listings")
@click.option("--few", default=10_000, show_default=True, help="Number of keys in the small bucket.")
@click.option("--many", default=1_000_000, show_default=True, help="Number of keys in the large bucket.")
@click.option("--rounds", default=50, show_default=True, help="Number of requests for each kind of listing page.")
def measure_listings(few: int, many: int, rounds: int) -> None:
    """Compare the latency of listing pages in a large and a small bucket."""
    with temporary_folder(None) as folder:
        for line in trio.run(
            functools.partial(listings.run, folder, few=few, many=many, rounds=rounds, say=print_message)
        ):
            click.echo(line)


@click.command("access-checks")
@click.option(
    "--rounds",
    type=click.IntRange(min=1),
    default=14,
    show_default=True,
    help="Number of rounds for each of the two users.",
)
@click.option("--seconds", default=1.0, show_default=True, help="Duration of each round, in seconds.")
def measure_access_checks(rounds: int, seconds: float) -> None:
    """Compare small GETs by root and by a user with a policy of 20 statements."""
    log_only_errors()
    with temporary_folder(None) as folder:
        for cost in trio.run(functools.partial(access_checks.run, folder, rounds=rounds, seconds=seconds)):
            click.echo(str(cost))


@click.command()
@click.option("--mib", default=2048, show_default=True, help="Size of the metadata database, in MiB.")
@click.option(
    "--tail-mib",
    default=64,
    show_default=True,
    help="Size in MiB of the Raft log entries that the members must apply when they start.",
)
@click.option(
    "--seconds", default=15.0, show_default=True, help="Duration of each measurement of commit latency, in seconds."
)
@folder_option
@results_option
def copy(mib: int, tail_mib: int, seconds: float, folder: Path | None, json_file: Path | None) -> None:
    """Measure member start times with a large database, and commit latency during a Raft snapshot."""
    measure = functools.partial(
        large_database.run, size=mib << 20, tail=tail_mib << 20, seconds=seconds, say=print_message
    )
    with temporary_folder(folder) as temporary:
        report = trio.run(measure, temporary / "c")
    print_json(report)
    save_json_report(report, json_file)


@click.command("replacement")
@click.option("--mib", default=2048, show_default=True, help="Size of the metadata database, in MiB.")
@click.option(
    "--object-bytes",
    default=4096,
    show_default=True,
    help="Size in bytes of each object. The objects are stored inside the metadata database.",
)
@click.option(
    "--release",
    type=click.Path(exists=True, resolve_path=True, path_type=Path),
    help="The source tree of another release to compare with.",
)
@folder_option
def measure_replacement(mib: int, object_bytes: int, release: Path | None, folder: Path | None) -> None:
    """Measure the replacement of a member with a large database."""
    log_only_errors()
    measure = functools.partial(replacement.run, size=mib << 20, object_bytes=object_bytes, say=print_message)
    for source in (None, release) if release else (None,):
        with temporary_folder(folder) as temporary:
            print_json({str(source or "this"): trio.run(functools.partial(measure, temporary / "c", source=source))})


@click.command("large")
@click.argument("folder", type=click.Path(file_okay=False, resolve_path=True, path_type=Path))
@click.argument("steps", nargs=-1, type=click.Choice(["build", *STEPS]))
@click.option(
    "--objects",
    type=PositiveIntList(click.IntRange(min=1000)),
    default="1000000,10000000",
    show_default=True,
    help="Comma-separated object counts. One cluster is built for each count.",
)
@exit_on_error()
def measure_large(folder: Path, steps: tuple[str, ...], objects: tuple[int, ...]) -> None:
    """Build large clusters in FOLDER, and measure maintenance tasks on them.

    The STEPS (default: all) run while clients send 5 PUTs a second. Each object has one chunk, and needs about 4.5 kB
    on the drive. The memory of each of the three members is limited to a quarter of its database size, which needs
    root. Run the same command again to resume an interrupted run. The clusters are kept in FOLDER.
    """
    log_only_errors()
    folder.mkdir(parents=True, exist_ok=True)

    async def run_all() -> list[large.LargeClusterResults]:
        return [await large.run(folder / f"{count}-objects", count, steps or STEPS, print_message) for count in objects]

    try:
        with unwrap_interrupt():
            found = trio.run(run_until_signal, run_all)
    except Terminated:
        raise click.Abort from None
    for one in found:
        sizes = f"a database of {human_bytes(one.database_bytes)}, and {human_bytes(one.memory_bytes)} of memory"
        click.echo(f"\n{one.objects:,} objects, {sizes} for each member:\n")
        print_table_header("step", "seconds", "µs per object", "CPU µs", "PUTs", "failed", "growth", "written")
        for name, cost in one.costs.items():
            times = (f"{1e6 * seconds / cost.objects:,.1f}" for seconds in (cost.seconds, cost.cpu_s))
            puts = cost.puts + (cost.objects if name == "write" else 0)
            sizes_for_put = (human_bytes(size // max(1, puts)) for size in (cost.grown_bytes, cost.written_bytes))
            print_table_row(name, f"{cost.seconds:,.0f}", *times, f"{puts:,}", cost.failed_puts, *sizes_for_put)
    click.echo(
        "\nThe column `growth` is the database growth per PUT, and `written` is the bytes that a member wrote per PUT."
    )


@click.command("transfers")
@click.argument("sets", nargs=-1, type=click.Choice(list(transfers.FILE_SETS)))
@click.option(
    "--program",
    "programs",
    type=click.Choice(list(transfers.PROGRAMS)),
    multiple=True,
    default=list(transfers.PROGRAMS),
    help="Measure only this program. Repeatable.",
)
@click.option("--scale", type=POSITIVE_SECONDS, default=1, help="Multiply the amount of data by this factor.")
@click.option("--rounds", type=POSITIVE_INT, default=3, show_default=True, help="Number of rounds for each row.")
@click.option("--keep-files", type=click.Path(path_type=Path), help="Keep the files in this folder for the next run.")
@raise_on_first_interrupt()
@with_benchmark_options
def measure_transfers(
    sets: tuple[str, ...],
    keep_files: Path | None,
    programs: tuple[str, ...],
    scale: float,
    rounds: int,
    folder: Path,
    json_file: Path | None,
) -> None:
    """Compare `trilith sync` with `mc mirror` and `rclone sync`, against the same server.

    The SETS of files (default: all) are 20,000 small files, one large file of 1 GiB, and 1,000 small files on a distant
    server. Needs the programs `mc`, `rclone` and GNU `time`, which `make bench` installs. New files
    must first age for five minutes.
    """
    for program in sorted({"time", *programs} - {"trilith"}):
        if shutil.which(program) is None:
            raise click.ClickException(f"{program} is not installed")
    click.echo("Each cell has the duration, the CPU time of the program + the server, and the program's peak memory.\n")
    print_table_header("files", "step", *programs)
    report, chosen = {}, [transfers.FILE_SETS[name].scaled(scale) for name in sets or transfers.FILE_SETS]
    sources = {files: transfers.prepare_files((keep_files or folder).resolve(), files) for files in chosen}
    for files, source in sources.items():
        title = f"{files.count:,} of {human_bytes(files.size)}"
        title += f", {files.round_trip_s * 1000:.0f} ms away" if files.round_trip_s else ""
        report[title] = transfers.run(folder.resolve(), source, files, programs, rounds)
        for step, costs in report[title].items():
            cells = (
                f"{one.seconds:.2f} s ({one.cpu_s:.1f} + {one.server_cpu_s:.1f} s, {one.memory_bytes / MIB:.0f} MiB)"
                for one in costs.values()
            )
            print_table_row(title, step, *cells)
        save_json_report(report, json_file)


COMMANDS: tuple[click.Command, ...] = (
    bench,
    compare_with_minio,
    measure_transfers,
    measure_hard_drives,
    measure_hard_drive_upkeep,
    measure_disks,
    measure_repair_time,
    measure_stalls,
    measure_upkeep,
    measure_overwrites,
    measure_coding,
    measure_distance,
    measure_edge,
    _make_bucket_setting_command(
        bucket_settings.ENCRYPTION, "Compare PUT and GET with and without server-side encryption."
    ),
    _make_bucket_setting_command(
        bucket_settings.COMPRESSION, "Measure the overhead of bucket compression for incompressible data."
    ),
    measure_notifications,
    measure_mirrors,
    measure_snapshots,
    measure_overload,
    measure_fairness,
    measure_leader,
    measure_saturation,
    measure_replacement,
    measure_large,
    measure_listings,
    measure_access_checks,
    copy,
)
