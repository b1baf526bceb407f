"""Options that several commands share."""

import functools
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import click

from api.cli.shell.names import complete_folder
from api.client.endpoint import existing_cluster_directory, find_connection_settings
from api.client.names import parse_name, parse_name_with_key, without_scheme
from api.client.ports import find_operator_port_settings
from api.client.value_warnings import prefix_warning, size_unit_warning
from cluster.config import FILE_NAME, Config, load
from cluster.input_files import read_nonempty_file, read_text
from cluster.local.hosts import refuse_copied_folder
from cluster.text import parse_seconds, parse_size, why_duration_ambiguous
from trilith._client.http import HttpClient
from trilith._client.names import Name
from trilith._protocol.folder_names import PARTIAL_NAME_OPTION
lazy from cluster.local.owner import act_as_cluster_owner, refuse_root_owned_files


def dir_option[F: Callable[..., Any]](
    what: str = "the cluster, on one of its hosts", name: str = "directory"
) -> Callable[[F], F]:
    """Return the option --dir. `what` describes the cluster in the help text."""
    text = f"Folder of {what} (or TRILITH_DIR)."
    return click.option("--dir", name, shell_complete=complete_folder, help=text)


def _remember_json_flag(context: click.Context, _option: click.Parameter, as_json: bool) -> bool:
    context.meta["as_json"] = as_json  # lets `exit_on_error` print errors as JSON too
    return as_json


json_option = click.option("--json", "as_json", is_flag=True, callback=_remember_json_flag, help="Print JSON.")
plan_option = click.option(
    "--plan", "--dry-run", "-n", is_flag=True, help="Print what would happen, and change nothing."
)
allow_public_option = click.option(
    "--allow-public", is_flag=True, help="Also copy private objects into a bucket that makes them public."
)

bypass_option = click.option(
    "--bypass", is_flag=True, help="Override governance retention, if your key has that permission."
)
partial_name_option = click.option(
    PARTIAL_NAME_OPTION,
    "is_partial",
    is_flag=True,
    help="Select all keys that begin with the name, so that logs also selects logs.txt and logs-2026/a.",
)
yes_option = click.option("--yes", is_flag=True, help="Do not ask for confirmation.")


def version_option[F: Callable[..., Any]](
    text: str = "Use this version instead of the current one.",
) -> Callable[[F], F]:
    """Return the option --version-id, which sets the parameter `version`."""
    return click.option("--version-id", "version", metavar="ID", help=text)


def apply_option_decorators[F](function: F, options: Sequence[Callable[[F], F]]) -> F:
    """Apply the option decorators to a command, so that its help lists them in the given order."""
    for option in reversed(options):
        function = option(function)
    return function


def refuse_version_with_recursive(version: str | None, *, recursive: bool) -> None:
    """Check that --version-id is not combined with --recursive, and raise click.UsageError if it is."""
    if recursive and version is not None:
        raise click.UsageError("--version-id selects one version of one key; leave out --recursive")


def require_recursive_for_partial_name(*, recursive: bool, is_partial: bool) -> None:
    """Check that --partial-name is combined with --recursive, and raise click.UsageError if it is not."""
    if is_partial and not recursive:
        raise click.UsageError(f"{PARTIAL_NAME_OPTION} selects several objects; add --recursive")


def parse_object_or_prefix(name: str, version: str | None, *, recursive: bool, is_partial: bool) -> Name:
    """Parse a BUCKET/KEY argument: as a selection of keys with --recursive, and otherwise as one object or version."""
    refuse_version_with_recursive(version, recursive=recursive)
    require_recursive_for_partial_name(recursive=recursive, is_partial=is_partial)
    return parse_name(name, is_partial=is_partial) if recursive else parse_name_with_key(name, version)


def load_cluster_config(directory: str | None) -> Config:
    """Load the cluster configuration from the folder in --dir, and continue as the Unix user who owns the cluster.

    Raises Refused if the configuration is missing or invalid (BadConfig), the folder is a copy (CopiedFolder), or its
    files have the wrong owner (WrongOwner).
    """
    folder = existing_cluster_directory(directory)
    act_as_cluster_owner(folder)
    refuse_root_owned_files(folder)
    config = load(folder / FILE_NAME)
    refuse_copied_folder(config)
    return config


def warn(warning: str) -> None:
    """Print a warning from `api.client.value_warnings`, unless it is empty or the shell is doing tab completion."""
    context = click.get_current_context(silent=True)
    if warning and not (context and context.resilient_parsing):
        click.echo(f"warning: {warning}", err=True)


class SizeType(click.ParamType[int]):
    """A click type for a number of bytes, such as 16777216, 16M or 16MiB."""

    name = "size"

    def convert(self, value: str | int, param: click.Parameter | None, ctx: click.Context | None) -> int:
        """Return the size in bytes."""
        size = parse_size(str(value))
        if size is None:
            self.fail(f"{value!r} is not a size such as 16M or 16777216", param, ctx)
        warn(size_unit_warning(str(value)))
        return size


class DurationType(click.ParamType[int]):
    """A click type for a duration in seconds, such as 90s, 15m, 12h, 30d or 2 weeks. If `never` is set, the word
    "never" is accepted and means 0."""

    name = "duration"

    def __init__(self, *, never: bool = False) -> None:
        self._never = never

    def convert(self, value: str | int, param: click.Parameter | None, ctx: click.Context | None) -> int:
        """Return the duration in seconds."""
        text = str(value).strip()
        if self._never and text.lower() == "never":
            return 0
        seconds = parse_seconds(text)
        if not seconds or not seconds.is_integer():
            others = ", or never" if self._never else ""
            invalid = f"{value!r} is not a duration such as 15m, 12h or 30d{others}"
            self.fail(why_duration_ambiguous(text) or invalid, param, ctx)
        return int(seconds)


class TextType(click.ParamType[str]):
    """A click type for text that must be valid UTF-8, because a command line can contain arbitrary bytes."""

    name = "text"

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> str:
        """Return the value, and fail if it is not valid UTF-8."""
        try:
            value.encode()
        except UnicodeEncodeError:
            self.fail("the value is not UTF-8", param, ctx)
        return value


class PrefixType(TextType):
    """A click type for the key prefix that a rule or a job selects."""

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> str:
        """Return the prefix, and print a warning if it looks like a mistake."""
        warn(prefix_warning(prefix := super().convert(value, param, ctx)))
        return prefix


TEXT, PREFIX = TextType(), PrefixType()


class BucketType(TextType):
    """A click type for a bucket name, written as photos, s3://photos or s3://photos/."""

    name = "bucket"

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> str:
        """Return the name without a scheme or trailing slash. The server validates the name."""
        bucket = without_scheme(super().convert(value, param, ctx)).removesuffix("/")
        if not bucket:
            self.fail(f"{value!r} contains no bucket name", param, ctx)
        return bucket


BUCKET = BucketType()


def directory_argument(*, required: bool = False) -> Callable[[Callable[..., None]], Callable[..., None]]:
    """Return a decorator that adds the argument DIRECTORY. It can also be given as --dir, as with all other
    commands."""

    def decorate(function: Callable[..., None]) -> Callable[..., None]:
        @functools.wraps(function)
        def run(*, directory: str | None, by_option: str | None, **others: Any) -> None:
            given = [text for text in (directory, by_option) if text is not None]
            if len(set(map(Path, given))) > 1:
                raise click.UsageError("DIRECTORY and --dir specify two clusters; give only one of them")
            if required and not given:
                raise click.UsageError("Missing argument 'DIRECTORY'.")
            function(directory=given[0] if given else None, **others)

        option = click.option("--dir", "by_option", shell_complete=complete_folder, help="The same as DIRECTORY.")
        metavar = "DIRECTORY" if required else None
        return click.argument("directory", required=False, metavar=metavar, shell_complete=complete_folder)(option(run))

    return decorate


class SelectedCluster(NamedTuple):
    """The running cluster that --dir and --endpoint select. Its clients are closed when the command finishes."""

    directory: str | None
    endpoint: str | None

    def client(self) -> HttpClient:
        """Open a client for the object port. Raises Refused if no cluster or no credentials are found."""
        return click.get_current_context().with_resource(HttpClient(find_connection_settings(*self)))

    def operator(self) -> HttpClient:
        """Open a client for the operator port. Raises Refused if no cluster or no credentials are found."""
        return click.get_current_context().with_resource(HttpClient(find_operator_port_settings(*self)))


def cluster_connection_options[**P, R](function: Callable[P, R], port: str = "the object port") -> Callable[P, R]:
    """Add the options --dir, --endpoint and --json to a command that connects to a running cluster."""
    return dir_option("a local cluster")(endpoint_option(port)(json_option(function)))


def pass_selected_cluster(function: Callable[..., None]) -> Callable[..., None]:
    """Decorate a command so that it receives its options --dir and --endpoint as one `SelectedCluster`, in the
    parameter `cluster`."""

    @functools.wraps(function)
    def run(*arguments: Any, directory: str | None, endpoint: str | None, **others: Any) -> None:
        function(*arguments, cluster=SelectedCluster(directory, endpoint), **others)

    return run


def uses_object_port(function: Callable[..., None]) -> Callable[..., None]:
    """Add --dir, --endpoint and --json to a command that uses the object port. The command receives a
    `SelectedCluster`."""
    return cluster_connection_options(pass_selected_cluster(function))


def uses_operator_port(function: Callable[..., None]) -> Callable[..., None]:
    """Add --dir, --endpoint and --json to a command that uses the operator port. The command receives a
    `SelectedCluster`."""
    return cluster_connection_options(pass_selected_cluster(function), "the object port or the operator port")


def endpoint_option[F: Callable[..., Any]](port: str = "the object port or the operator port") -> Callable[[F], F]:
    """Return the option --endpoint. `port` describes the port in the help text."""
    text = (
        f"URL of {port}, or several comma-separated URLs. Credentials are read from AWS_ACCESS_KEY_ID and "
        "AWS_SECRET_ACCESS_KEY."
    )
    return click.option("--endpoint", help=text)


def read_json_or_xml_file(file: str, what: str) -> bytes:
    """Read JSON or XML from a file, or from standard input (-), and return it in UTF-8. Raises Refused (EmptyFile) if
    it is empty, and OSError if it cannot be read."""
    text = read_nonempty_file(read_text, file, what)
    # An XML declaration names an encoding that the returned bytes may no longer have.
    return (text.partition("?>")[2] if text.lstrip().startswith("<?xml") else text).encode()
