"""Terminal output: messages, progress and errors on standard error, and results on standard output.

Commands use this module, and so do the host and other processes that a person watches. A progress bar appears only on a
terminal. An error exits the process with a `CommandExit` code and a one-line message.
"""

import contextlib
import errno
import os
import stat
import sys
from collections.abc import Iterator
from typing import Any

import click
import msgspec
lazy from rich.console import Console
lazy from rich.progress import BarColumn, DownloadColumn, Progress, TextColumn, TimeRemainingColumn, TransferSpeedColumn

from api.client.progress import ProgressMeter, escape_for_terminal
from cluster.errors import Corrupt, OutcomeUnknown, TrilithError, Unavailable
from cluster.exit_codes import CommandExit
from cluster.text import printable_json


def print_message(text: str) -> None:
    """Print a message to standard error, ignoring the error if that stream is closed."""
    with contextlib.suppress(OSError):
        click.echo(text, err=True)


def print_result(text: str) -> None:
    """Print the result of a step to standard output, ignoring the error if that stream is closed."""
    with contextlib.suppress(OSError):
        click.echo(text)


@contextlib.contextmanager
def progress_meter(*, quiet: bool = False, in_bytes: bool = True) -> Iterator[ProgressMeter]:
    """Show a progress bar on standard error, if that is a terminal. Without `in_bytes` it shows a plain number."""
    if quiet or sys.stderr is None or not sys.stderr.isatty():
        yield ProgressMeter(None)
        return
    sizes = (DownloadColumn(), TransferSpeedColumn(), TimeRemainingColumn())
    figures = sizes if in_bytes else (TextColumn("{task.completed:,.0f}"),)
    columns = (TextColumn("{task.description}", markup=False), BarColumn(), *figures)
    # Turn off rich's redirection of standard output, which would send that output to the terminal of standard error.
    with Progress(
        *columns, console=Console(stderr=True), transient=True, redirect_stdout=False, redirect_stderr=False
    ) as progress:
        yield ProgressMeter(progress)


def print_json(value: Any) -> None:
    """Print a JSON document in UTF-8, whatever the terminal's encoding. Non-UTF-8 bytes of file names are escaped."""
    click.echo(format_json(value))


def format_json(value: Any) -> bytes:
    """Return the text that `print_json` prints."""
    try:
        document = msgspec.json.encode(value)
    except UnicodeEncodeError:
        document = msgspec.json.encode(_escape_invalid_utf8(msgspec.to_builtins(value)))
    return printable_json(msgspec.json.format(document))


def _escape_invalid_utf8(value: Any) -> Any:
    match value:
        case str():
            return value.encode(errors=sys.getfilesystemencodeerrors()).decode(errors="backslashreplace")
        case dict():
            return {_escape_invalid_utf8(name): _escape_invalid_utf8(each) for name, each in value.items()}
        case list() | tuple():
            return [_escape_invalid_utf8(each) for each in value]
        case _:
            return value


@contextlib.contextmanager
def unwrap_interrupt() -> Iterator[None]:
    """Unwrap KeyboardInterrupt and click.Abort from the exception groups in which a trio nursery wraps them."""
    try:
        yield
    except BaseExceptionGroup as group:
        for kind in (KeyboardInterrupt, click.Abort):
            if group.split(kind)[1] is None:
                raise kind from None
        raise


def exit_code(error: TrilithError | OSError) -> CommandExit:
    """Return the command's exit code for an error."""
    if isinstance(error, OSError):
        return CommandExit.NOT_FOUND if isinstance(error, FileNotFoundError) else CommandExit.REFUSED
    status = (error.detail or {}).get("status", "")
    match error:
        case OutcomeUnknown():
            return CommandExit.UNKNOWN
        case Unavailable():
            return CommandExit.UNAVAILABLE
        case Corrupt():
            return CommandExit.CORRUPT
        # These error codes have HTTP status 403, but are not permission problems.
        case _ if error.code in ("QuotaExceeded", "InvalidObjectState"):
            return CommandExit.REFUSED
        case _ if status in ("401", "403") or error.code == "NoKeys":
            return CommandExit.UNAUTHORISED
        case _ if status == "404" or error.code == "NoSuchFile":
            return CommandExit.NOT_FOUND
        case _:
            return CommandExit.REFUSED


@contextlib.contextmanager
def exit_on_error(*, as_json: bool = False) -> Iterator[None]:
    """Turn errors into a message and an exit code. With `as_json` or `--json`, also print the error as JSON."""
    try:
        try:
            with unwrap_interrupt():
                yield
        except BrokenPipeError:
            raise
        except (TrilithError, OSError) as error:
            if sys.platform == "win32" and _is_closed_pipe(error):
                raise BrokenPipeError from error
            context = click.get_current_context(silent=True)
            print_error(error, as_json=as_json or (context is not None and context.meta.get("as_json", False)))
            sys.exit(exit_code(error))
    except BrokenPipeError:  # the reader has exited; redirect standard output so that the final flush cannot fail
        with open(os.devnull, "wb") as nowhere:
            os.dup2(nowhere.fileno(), 1)
        sys.exit(CommandExit.BROKEN_PIPE)
    except KeyboardInterrupt:
        sys.exit(CommandExit.INTERRUPTED)


def _is_closed_pipe(error: Exception) -> bool:
    """Return whether a Windows error means a write to a closed pipe, which Windows reports as EINVAL."""
    is_invalid = isinstance(error, OSError) and error.errno == errno.EINVAL and error.filename is None
    return is_invalid and stat.S_ISFIFO(os.fstat(1).st_mode)


_ADVICE_BY_CODE = {
    "CursorExpired": "use `--since start` to begin with the oldest change that the feed still has",
    "FeedOff": "run `trilith bucket set NAME --feed` to enable the change feed",
    "NoSuchBucket": "`trilith ls` lists your buckets, and `trilith bucket add NAME` creates one",
    "InvalidCredentials": "`trilith user add NAME` on a host of the cluster creates a key and prints its secret",
}
"""Advice that is appended to server errors, by error code. The server cannot add it, as it is unaware of the CLI."""


def print_error(error: TrilithError | OSError, *, as_json: bool = False) -> None:
    """Print an error as a line on standard error, and with `as_json` also as JSON on standard output."""
    if isinstance(error, OSError):
        if as_json:
            print_json({"error": {"kind": "refused", "code": type(error).__name__, "message": str(error)}})
        print_message(f"trilith: {escape_for_terminal(str(error))}")
        return
    request_id = (error.detail or {}).get("request_id")
    if as_json:
        fields = {"kind": error.kind, "code": error.code, "message": error.message, "request_id": request_id}
        print_json({"error": fields})
    way_out = f"; {_ADVICE_BY_CODE[error.code]}" if error.code in _ADVICE_BY_CODE else ""
    print_message(
        f"trilith: {error.code}: "
        f"{escape_for_terminal(error.message)}{way_out}{f' (request {request_id})' if request_id else ''}"
    )


def print_line(text: str) -> None:
    """Print a line of a result to standard output."""
    click.echo(text)
