"""Commands that measure a new cluster under S3 load: against limits or another store, at scale, and for stalls."""

import functools
import shutil
import sys
from collections.abc import Callable, Sequence
from pathlib import Path

import click
import msgspec
import trio

from api.cli.options import Size
from api.cli.output import reporting_errors
from chaos.bench import (
    against_limits,
    coding,
    comparison,
    edge,
    edge_eviction,
    encryption,
    hosts,
    notifications,
    snapshots,
    stalls,
)
from chaos.bench.machine_limits import python_text
from chaos.bench.scaling import Row, Scaling
from chaos.sim import many_disks
from chaos.storage_commands import benchmark_folder, disks_option, results_option, run_benchmark
from cluster.limits import MIB, Limits
from cluster.log import quiet
from cluster.text import human_bytes

DIMENSIONS = {"keys": "keys", "daemons": "chunk daemons", "apis": "API processes", "sizes": "object size"}
"""Each with the heading of its steps."""

_COUNT = click.IntRange(min=1)
_SECONDS = click.FloatRange(min=0, min_open=True)


class _Steps(click.ParamType[tuple[int, ...]]):
    """Positive values with commas between them."""

    name = "list"

    def __init__(self, item: click.ParamType[int]) -> None:
        self._item = item

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> tuple[int, ...]:
        return tuple(_COUNT.convert(self._item.convert(text, param, ctx), param, ctx) for text in value.split(","))


def _steps_option[F: Callable[..., None]](name: str, item: click.ParamType[int], default: str) -> Callable[[F], F]:
    return click.option(f"--{name}", type=_Steps(item), default=default, show_default=True, help=f"Steps of `{name}`.")


@click.command()
@click.option("--seconds", default=8.0, show_default=True, help="Length of each scenario.")
@click.option(
    "--against",
    metavar="URL",
    help="Compare with another S3 store, whose keys are in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.",
)
@click.option("--hosts", "on_hosts", is_flag=True, help="Compare three hosts in network namespaces with one machine.")
@disks_option
@results_option
@reporting_errors()
def bench(seconds: float, against: str | None, on_hosts: bool, folder: Path | None, json_file: Path | None) -> None:
    """Measure throughput and latency, compared with the machine's limits or with another S3 store."""
    quiet()
    report: object
    if on_hosts and against is not None:
        raise click.UsageError("Give either --hosts or --against.")
    click.echo(python_text())
    if on_hosts:
        with benchmark_folder(folder) as made:
            report = hosts.run(made, seconds=seconds, say=click.echo)
    elif against is None:
        report = run_benchmark(folder, functools.partial(against_limits.run, seconds=seconds, say=click.echo))
    else:
        compare = functools.partial(comparison.run, url=against, seconds=seconds, say=click.echo)
        report = run_benchmark(folder, compare)
    _save(report, json_file)


@click.command()
@click.argument("dimensions", nargs=-1, type=click.Choice(list(DIMENSIONS)))
@click.option("--seconds", type=_SECONDS, default=8.0, show_default=True, help="Length of each workload.")
@_steps_option("keys", click.INT, "1000,10000,100000,1000000,10000000")
@_steps_option("daemons", click.INT, "3,6,12")
@_steps_option("apis", click.INT, "1,2,4")
@_steps_option("sizes", Size(), "1K,64K,1M,64M,1G,5G,50G")
@click.option("--object-mib", type=_COUNT, default=8, show_default=True, help="Size of the objects of `daemons`.")
@click.option(
    "--multipart-above-mib",
    type=click.IntRange(Limits().part_bytes_min // MIB, Limits().put_bytes_max // MIB),
    default=Limits().put_bytes_max // MIB,
    show_default=True,
    help="Larger objects of `sizes` are written in parts.",
)
@disks_option
@results_option
@reporting_errors()
def scaling(
    dimensions: tuple[str, ...],
    seconds: float,
    keys: tuple[int, ...],
    daemons: tuple[int, ...],
    apis: tuple[int, ...],
    sizes: tuple[int, ...],
    object_mib: int,
    multipart_above_mib: int,
    folder: Path | None,
    json_file: Path | None,
) -> None:
    """Measure how throughput, CPU time and memory change with the scale.

    Prints a Markdown table for each dimension (default: all). CPU time and private memory are those of all servers
    together. A size is stored with one copy if three do not fit on the disk, and skipped if that does not fit either.
    """
    report: dict[str, list[Row]] = {}

    def done(dimension: str, row: Row) -> None:
        report.setdefault(dimension, []).append(row)
        _print_row(human_bytes(row.step) if dimension == "sizes" else f"{row.step:,}", *_scaling_cells(row))
        _save(report, json_file)

    async def measure(dimension: str, parent: Path) -> None:
        run = Scaling(parent, seconds, functools.partial(done, dimension))
        match dimension:
            case "keys":
                await run.keys(keys)
            case "daemons":
                await run.daemons(daemons, object_mib * MIB)
            case "apis":
                await run.apis(apis)
            case _:
                await run.sizes(sizes, multipart_above_mib * MIB)

    quiet()
    for dimension in dimensions or DIMENSIONS:
        _print_head(DIMENSIONS[dimension], *_SCALING_COLUMNS)
        run_benchmark(folder, functools.partial(measure, dimension))
        click.echo()


_SCALING_COLUMNS = ("workload", "clients", "throughput", "p50 ms", "p99 ms", "server CPU", "peak memory MiB", "note")


def _scaling_cells(row: Row) -> Sequence[object]:
    figure = row.figure
    if figure is None or figure.cpu_ms is None:
        return (*["-"] * (len(_SCALING_COLUMNS) - 1), row.note)
    if row.size >= MIB:
        rate, cpu = f"{figure.mb_s:,.1f} MB/s", f"{figure.cpu_ms * MIB / row.size:.2f} ms/MiB"
    else:
        rate, cpu = f"{figure.per_s:,.0f}/s", f"{figure.cpu_ms:.2f} ms/request"
    latencies = f"{figure.p50_ms:,.1f}", f"{figure.p99_ms:,.1f}"
    return figure.name, figure.clients, rate, *latencies, cpu, f"{row.private_mib:,.0f}", row.note


@click.command("disks")
@click.option("--disks", type=_Steps(click.IntRange(min=3)), default="3,30,300", show_default=True, help="Steps.")
@click.option("--objects", type=_COUNT, default=3000, show_default=True, help="Objects, of one chunk each.")
@results_option
@reporting_errors()
def measure_disks(disks: tuple[int, ...], objects: int, json_file: Path | None) -> None:
    """Measure what requests and the steward cost with many disks, which are simulated."""
    report = [many_disks.run(count, objects) for count in disks]
    _print_head("work", "per", "disks", "CPU ms", "calls to daemons", "bytes from the metadata")
    for costs in zip(*report, strict=True):
        for cost in costs:
            figures = f"{cost.cpu_ms:.3f}", f"{cost.calls:,.2f}", f"{cost.metadata_bytes:,.0f}"
            _print_row(cost.work, cost.unit, cost.disks, *figures)
    _save(report, json_file)


@click.command("stalls")
@click.argument("scenarios", nargs=-1, type=click.Choice(list(stalls.SCENARIOS)))
@click.option("--seconds", type=_SECONDS, default=10.0, show_default=True, help="Length of `idle`.")
@click.option("--objects", type=_COUNT, default=5000, show_default=True, help="Deleted objects of `garbage`.")
@click.option("--database-mib", type=_COUNT, default=300, show_default=True, help="Database of `snapshot`.")
@click.option("--repair-mib", type=_COUNT, default=1024, show_default=True, help="What `repair` copies.")
@disks_option
@results_option
@reporting_errors()
def measure_stalls(
    scenarios: tuple[str, ...],
    seconds: float,
    objects: int,
    database_mib: int,
    repair_mib: int,
    folder: Path | None,
    json_file: Path | None,
) -> None:
    """Measure the latency of small requests during background work.

    16 clients alternate PUT and GET of 4 KiB in each scenario (default: all), from the start of its work to the end.
    The longest gap is the longest time in which no request ended; the disk's stall is the slowest sync of a plain
    writer meanwhile. Fails unless all the work is done in that period.
    """
    report: list[stalls.Stall] = []

    def done(stall: stalls.Stall) -> None:
        report.append(stall)
        figure = stall.figure
        numbers = (figure.p50_ms, figure.p99_ms, figure.p99_ms / figure.p50_ms, stall.put_p99_ms, stall.get_p99_ms)
        cells = (f"{number:,.1f}" for number in (*numbers, stall.slowest_ms, stall.gap_ms, stall.disk_ms, stall.work_s))
        _print_row(figure.name, f"{figure.per_s:,.0f}", *cells, f"{stall.amount:,} {stall.unit}" if stall.unit else "-")
        _save(report, json_file)

    quiet()
    latencies = ("p50 ms", "p99 ms", "p99/p50", "PUT p99 ms", "GET p99 ms", "slowest ms", "longest gap ms")
    _print_head("scenario", "requests/s", *latencies, "disk's stall ms", "seconds", "work")
    sizes = stalls.Sizes(seconds, objects, database_mib * MIB, repair_mib * MIB)
    run_benchmark(folder, lambda parent: stalls.run(parent, scenarios or list(stalls.SCENARIOS), sizes, done))


@click.command("encryption")
@click.option("--rounds", type=_COUNT, default=5, show_default=True, help="Turns of each bucket in each workload.")
@click.option("--seconds", type=_SECONDS, default=1.0, show_default=True, help="Length of a turn.")
@disks_option
@results_option
@reporting_errors()
def measure_encryption(rounds: int, seconds: float, folder: Path | None, json_file: Path | None) -> None:
    """Measure encrypted PUT and GET against plain ones."""
    report: list[encryption.Cost] = []

    def done(cost: encryption.Cost) -> None:
        report.append(cost)
        _print_row(cost.workload, cost.mode, f"{cost.per_s:,.0f}", f"{cost.ratio:.0%}", f"{cost.cpu_ms:.2f}")
        _save(report, json_file)

    quiet()
    _print_head("workload", "encryption", "requests/s", "of plain", "server CPU ms")
    run_benchmark(folder, functools.partial(encryption.run, rounds=rounds, seconds=seconds, done=done))


@click.command("coding")
@click.option("--object-mib", type=_COUNT, default=64, show_default=True, help="Size of the objects.")
@click.option("--rounds", type=_COUNT, default=3, show_default=True, help="Turns of each bucket in each workload.")
@click.option("--seconds", type=_SECONDS, default=2.0, show_default=True, help="Length of a turn.")
@click.option("--hosts", "on_hosts", is_flag=True, help="On three hosts in network namespaces, with two disks each.")
@disks_option
@results_option
@reporting_errors()
def measure_coding(
    object_mib: int, rounds: int, seconds: float, on_hosts: bool, folder: Path | None, json_file: Path | None
) -> None:
    """Measure PUT, GET and degraded GET with the coding 4+2 against three replicas."""
    report: list[coding.Cost] = []

    def done(cost: coding.Cost) -> None:
        report.append(cost)
        _print_row(cost.workload, cost.scheme, f"{cost.mb_s:,.0f}", f"{cost.ratio:.0%}", f"{cost.cpu_ms:.0f}")
        _save(report, json_file)

    quiet()
    _print_head("workload", "scheme", "MB/s", "of 3 copies", "server CPU ms")
    with benchmark_folder(folder) as made:
        coding.run(made, on_hosts=on_hosts, size=object_mib * MIB, rounds=rounds, seconds=seconds, done=done)


@click.command("edge")
@click.option("--object-mib", type=_COUNT, default=64, show_default=True, help="Size of the objects.")
@click.option("--link-mbit", type=_COUNT, default=100, show_default=True, help="Speed of the link to the origin.")
@click.option("--clients", type=_COUNT, default=100, show_default=True, help="Clients that miss at once.")
@click.option("--rounds", type=_COUNT, default=41, show_default=True, help="Downloads from each cache.")
@disks_option
@results_option
@reporting_errors()
def measure_edge(
    object_mib: int, link_mbit: int, clients: int, rounds: int, folder: Path | None, json_file: Path | None
) -> None:
    """Measure an edge behind a slow link against its origin and nginx's cache, and its eviction against LRU.

    Needs root, iproute2 and nginx.
    """

    async def measure(temporary: Path) -> dict[str, object]:
        speed = await trio.to_thread.run_sync(edge.run, temporary, object_mib * MIB, link_mbit, clients, rounds)
        _print_head("download", "MB/s", "times the origin", "of nginx")
        for source, rate in speed.mb_s.items():
            ratios = f"{rate / speed.mb_s[edge.ORIGIN]:.1f}", f"{rate / speed.mb_s[edge.NGINX]:.0%}"
            _print_row(source, f"{rate:,.1f}", *ratios)
        click.echo(f"\n{clients} clients that miss at once: {speed.crowd_s:.1f} s, ", nl=False)
        click.echo(f"and the link carries {speed.crowd_transfers:.2f} times the object\n")
        rates = edge_eviction.hit_rates()
        _print_head("eviction", "hits", "right after a scan", "during a scan")
        for one in rates:
            _print_row(one.policy, f"{one.steady:.1%}", f"{one.after_scan:.1%}", f"{one.during_scan:.1%}")
        memory = {size: edge_eviction.index_bytes_per_gib(temporary / "none", size) for size in (8 * MIB, MIB, 8192)}
        click.echo()
        _print_head("chunks of", "index per GiB")
        for size, used in memory.items():
            _print_row(human_bytes(size), human_bytes(used))
        return {"speed": speed, "hit_rates": rates, "index_bytes_per_gib": memory}

    quiet()
    _save(run_benchmark(folder, measure), json_file)


def _print_head(*columns: str) -> None:
    _print_row(*columns)
    click.echo("|---" * len(columns) + "|")


def _print_row(*cells: object) -> None:
    click.echo(f"| {' | '.join(map(str, cells))} |")


@click.command("notifications")
@click.option("--backlog", type=click.IntRange(min=100), default=40_000, show_default=True, help="Events that wait.")
@click.option("--rounds", type=_COUNT, default=100, show_default=True, help="Single events; ten times as many PUTs.")
@disks_option
@results_option
@reporting_errors()
def measure_notifications(backlog: int, rounds: int, folder: Path | None, json_file: Path | None) -> None:
    """Measure the delay, the rate and the cost of events to a webhook."""
    quiet()
    say = functools.partial(click.echo, err=True)
    report = run_benchmark(folder, functools.partial(notifications.run, backlog=backlog, rounds=rounds, say=say))
    click.echo(msgspec.json.format(msgspec.json.encode(report)))
    _save(report, json_file)


@click.command("snapshots")
@click.option("--objects", type=_COUNT, default=100_000, show_default=True, help="Objects in the bucket.")
@click.option("--object-kib", type=click.IntRange(1, 1024), default=5, show_default=True, help="Size of each.")
@disks_option
@results_option
@reporting_errors()
def measure_snapshots(objects: int, object_kib: int, folder: Path | None, json_file: Path | None) -> None:
    """Measure a snapshot, its restore and its removal, and what snapshots cost writes and listings.

    Needs rclone. Exits with 1 if an object differs, if space is not freed, or if `trilith check` finds a fault.
    """
    if shutil.which("rclone") is None:
        raise click.ClickException("rclone is not installed")
    quiet()
    say = functools.partial(click.echo, err=True)
    report = run_benchmark(folder, functools.partial(snapshots.run, objects=objects, size=1024 * object_kib, say=say))
    click.echo(msgspec.json.format(msgspec.json.encode(report)))
    _save(report, json_file)
    sys.exit(0 if report.is_correct else 1)


def _save(report: object, file: Path | None) -> None:
    if file is not None:
        file.write_bytes(msgspec.json.format(msgspec.json.encode(report)) + b"\n")


COMMANDS: tuple[click.Command, ...] = (
    bench,
    scaling,
    measure_disks,
    measure_stalls,
    measure_coding,
    measure_edge,
    measure_encryption,
    measure_notifications,
    measure_snapshots,
)
