"""Output of the commands: text or JSON on standard output, and messages on standard error (`api.client.terminal`)."""

import contextlib
import sys
from collections.abc import Iterable, Iterator, Sequence
from itertools import batched
from typing import Any
lazy import zlib

import click

from api.client.progress import escape_for_terminal
from api.client.terminal import exit_code, format_json, print_json, print_message, progress_meter
from cluster.errors import Refused, TrilithError, Unavailable
from cluster.exit_codes import CommandExit
from cluster.text import human_bytes, plural
from cluster.volumes import Capacity

__all__ = [
    "JsonList",
    "SkippedObjects",
    "affects_one_object",
    "confirm",
    "describe_space",
    "format_table",
    "print_json",
    "print_lines",
    "print_message",
    "progress_meter",
]

_PAGE_LENGTH = 1000

_PER_OBJECT_ERROR_CODES = frozenset({"NoGoodCopy", "NoCopyReached", "BrokenBody", "ObjectGone", "ChunkShort"})
"""The codes of Unavailable errors that affect only one object, so that a command can skip that object. After other
errors, such as NoQuorum, the next object would fail too."""


def affects_one_object(error: TrilithError) -> bool:
    """Return whether a command can continue with other objects after this error."""
    if isinstance(error, Unavailable):
        return error.code in _PER_OBJECT_ERROR_CODES
    if error.code in ("NoSuchBucket", "InvalidBucketName"):
        return False
    return exit_code(error) != CommandExit.UNAUTHORISED or error.code == "AccessDenied"


class SkippedObjects:
    """The objects that a command skipped after an error, while it continued with the other objects."""

    def __init__(self, what: str = "could not be transferred") -> None:
        self.what = what
        self.errors: dict[str, TrilithError] = {}

    @contextlib.contextmanager
    def skip_on_error(self, name: str) -> Iterator[None]:
        """Catch and record an error that affects only the object `name`. Other errors propagate."""
        try:
            yield
        except TrilithError as error:
            if not affects_one_object(error):
                raise
            self.errors[name] = error

    def as_json(self) -> list[dict[str, str]]:
        """Return the name, error code and message of each skipped object, for JSON output."""
        return [{"name": name, "code": error.code, "message": error.message} for name, error in self.errors.items()]

    def exit_if_any_skipped(self) -> None:
        """If any objects were skipped, list their errors on standard error and exit with INCOMPLETE."""
        if self.errors:
            print_message(f"trilith: {len(self.errors)} {self.what}:")
            for name, error in self.errors.items():
                print_message(f"  {escape_for_terminal(name)}: {error.code}: {escape_for_terminal(error.message)}")
            sys.exit(CommandExit.INCOMPLETE)


class JsonList:
    """The entries of a long list in a JSON document, which are kept as compressed text until they are printed."""

    def __init__(self, entries: Iterable[object] = ()) -> None:
        self._pages: list[bytes] = []
        self._last_page: list[object] = []
        for entry in entries:
            self.append(entry)

    def append(self, entry: object) -> None:
        if len(self._last_page) == _PAGE_LENGTH:
            text = format_json([self._last_page])  # nested, so that it is indented like the value of a field
            self._pages.append(zlib.compress(text.removeprefix(b"[\n  [").removesuffix(b"\n  ]\n]") + b",", 1))
            self._last_page = []
        self._last_page.append(entry)

    def print_as(self, field: str, other_fields: dict[str, Any]) -> None:
        """Print a document with the entries in its first field, as `print_json` would."""
        before, bracket, after = format_json({field: self._last_page} | other_fields).partition(b"[")
        click.echo(before + bracket, nl=False)
        for page in self._pages:
            click.echo(zlib.decompress(page), nl=False)
        click.echo(after)


def confirm(otherwise: str = "nothing was changed", *, option: str = "--yes") -> None:
    """Ask the user to confirm the action that the command has just described.

    Raises Refused (NotConfirmed) if the user declines or no answer can be read. The error message includes `otherwise`,
    and the `option` that skips the prompt. Close all connections first, because the user may take a long time.
    """
    with contextlib.suppress(click.Abort):  # Ctrl-C, or no terminal
        if click.confirm("Continue?", err=True):
            return
    raise Refused("NotConfirmed", f"{otherwise}; {option} skips this confirmation")


def print_lines(lines: Iterable[str]) -> None:
    """Print many lines to standard output, with one write for each thousand."""
    for some in batched(lines, _PAGE_LENGTH, strict=False):
        click.echo("\n".join(some))


def format_table(rows: Sequence[Sequence[str]]) -> str:
    """Format the rows as text with aligned columns."""
    cells = [[*map(escape_for_terminal, row)] for row in rows]
    widths = [max(map(len, column)) for column in zip(*cells, strict=True)]
    return "\n".join("  ".join(map(str.ljust, row, widths, strict=True)).rstrip() for row in cells)


def describe_space(space: Capacity) -> str:
    """Format the free and total space of all disks as one line."""
    where = plural(space.file_systems, "file system")
    return f"space: {human_bytes(space.bytes_free)} free of {human_bytes(space.bytes_total)} on {where}"
