"""`trilith chaos measure scaling`, the only benchmark command that the wheel includes."""

import functools
from collections.abc import Callable, Sequence
from pathlib import Path

import click
import trio

from api.cli.options import SizeType
from chaos.bench.command_line import (
    POSITIVE_INT,
    POSITIVE_SECONDS,
    PositiveIntList,
    print_table_header,
    print_table_row,
    save_json_report,
    with_benchmark_options,
)
from chaos.bench.scaling import ScalingBenchmark, ScalingResult
from cluster.limits import MIB, Limits
from cluster.text import human_bytes

DIMENSIONS = {"keys": "keys", "daemons": "chunk daemons", "apis": "API processes", "sizes": "object size"}
"""The quantities that `trilith chaos measure scaling` can vary, each with the heading of the first column in its table
of results."""


def _scaling_values_option[F: Callable[..., None]](
    name: str, item: click.ParamType[int], default: str
) -> Callable[[F], F]:
    return click.option(
        f"--{name}",
        type=PositiveIntList(item),
        default=default,
        show_default=True,
        help=f"Comma-separated values to measure for the dimension `{name}`.",
    )


@click.command()
@click.argument("dimensions", nargs=-1, type=click.Choice(list(DIMENSIONS)))
@click.option(
    "--seconds", type=POSITIVE_SECONDS, default=8.0, show_default=True, help="Duration of each workload, in seconds."
)
@_scaling_values_option("keys", click.INT, "1000,10000,100000,1000000,10000000")
@_scaling_values_option("daemons", click.INT, "3,6,12")
@_scaling_values_option("apis", click.INT, "1,2,4")
@_scaling_values_option("sizes", SizeType(), "1K,64K,1M,64M,1G,5G,50G")
@click.option(
    "--object-mib",
    type=POSITIVE_INT,
    default=8,
    show_default=True,
    help="Object size in MiB for the dimension `daemons`.",
)
@click.option(
    "--multipart-above-mib",
    type=click.IntRange(Limits().part_bytes_min // MIB, Limits().put_bytes_max // MIB),
    default=Limits().put_bytes_max // MIB,
    show_default=True,
    help="In the dimension `sizes`, use multipart uploads for objects larger than this many MiB.",
)
@with_benchmark_options
def scaling(
    dimensions: tuple[str, ...],
    seconds: float,
    keys: tuple[int, ...],
    daemons: tuple[int, ...],
    apis: tuple[int, ...],
    sizes: tuple[int, ...],
    object_mib: int,
    multipart_above_mib: int,
    folder: Path,
    json_file: Path | None,
) -> None:
    """Measure how throughput, CPU time and memory change with the scale.

    Prints a Markdown table for each dimension (default: all). CPU time and private memory are totals over all server
    processes. If three copies of an object size do not fit on the disk, the benchmark stores one copy. If one copy does
    not fit either, it skips that size.
    """
    report: dict[str, list[ScalingResult]] = {}

    def report_row(dimension: str, row: ScalingResult) -> None:
        report.setdefault(dimension, []).append(row)
        print_table_row(human_bytes(row.step) if dimension == "sizes" else f"{row.step:,}", *_format_scaling_cells(row))
        save_json_report(report, json_file)

    for dimension in dimensions or DIMENSIONS:
        print_table_header(DIMENSIONS[dimension], *_SCALING_COLUMNS)
        run = ScalingBenchmark(folder, seconds, functools.partial(report_row, dimension))
        match dimension:
            case "keys":
                trio.run(run.measure_key_counts, keys)
            case "daemons":
                trio.run(run.measure_daemon_counts, daemons, object_mib * MIB)
            case "apis":
                trio.run(run.measure_api_counts, apis)
            case _:
                trio.run(run.measure_object_sizes, sizes, multipart_above_mib * MIB)
        click.echo()


_SCALING_COLUMNS = ("workload", "clients", "throughput", "p50 ms", "p99 ms", "server CPU", "peak memory MiB", "note")


def _format_scaling_cells(row: ScalingResult) -> Sequence[object]:
    figure = row.figure
    if figure is None or figure.cpu_ms is None:
        return (*["-"] * (len(_SCALING_COLUMNS) - 1), row.note)
    if row.size >= MIB:
        rate, cpu = f"{figure.mb_s:,.1f} MB/s", f"{figure.cpu_ms * MIB / row.size:.2f} ms/MiB"
    else:
        rate, cpu = f"{figure.per_s:,.0f}/s", f"{figure.cpu_ms:.2f} ms/request"
    latencies = f"{figure.p50_ms:,.1f}", f"{figure.p99_ms:,.1f}"
    return figure.name, figure.clients, rate, *latencies, cpu, f"{row.private_mib:,.0f}", row.note
