"""The options and the output that the benchmark commands share."""

import functools
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import click
import msgspec

from api.client.terminal import exit_on_error, unwrap_interrupt
from cluster.log import log_only_errors

POSITIVE_INT = click.IntRange(min=1)
POSITIVE_SECONDS = click.FloatRange(min=0, min_open=True)


class PositiveIntList(click.ParamType[tuple[int, ...]]):
    """A click parameter type for a comma-separated list of positive integers or sizes."""

    name = "list"

    def __init__(self, item: click.ParamType[int]) -> None:
        self._item = item

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> tuple[int, ...]:
        return tuple(
            POSITIVE_INT.convert(self._item.convert(text, param, ctx), param, ctx) for text in value.split(",")
        )


folder_option = click.option(
    "--folder",
    type=click.Path(path_type=Path, file_okay=False, exists=True),
    help="Where to create the temporary cluster (default: in the current folder).",
)

results_option = click.option(
    "--json", "json_file", type=click.Path(path_type=Path), help="Write the results to this file."
)


@contextmanager
def temporary_folder(parent: Path | None) -> Iterator[Path]:
    """Yield a temporary folder in `parent`, or in the current folder if `parent` is None."""
    with tempfile.TemporaryDirectory(dir=parent or Path.cwd(), prefix=".bench-") as name, unwrap_interrupt():
        yield Path(name)


def with_benchmark_options(measure: Callable[..., None]) -> Callable[..., None]:
    """Decorate a benchmark command with the options `--folder` and `--json`, and pass it a temporary `folder`."""

    @folder_option
    @results_option
    @exit_on_error()
    @functools.wraps(measure)
    def run(folder: Path | None, **options: object) -> None:
        log_only_errors()
        with temporary_folder(folder) as temporary:
            measure(folder=temporary, **options)

    return run


def print_table_header(*columns: str) -> None:
    """Print the first two lines of a Markdown table."""
    print_table_row(*columns)
    click.echo("|---" * len(columns) + "|")


def print_table_row(*cells: object) -> None:
    """Print one row of a Markdown table."""
    click.echo(f"| {' | '.join(map(str, cells))} |")


def save_json_report(report: object, file: Path | None) -> None:
    """Write the results to the file of the option `--json`, if it was given."""
    if file is not None:
        file.write_bytes(msgspec.json.format(msgspec.json.encode(report)) + b"\n")
