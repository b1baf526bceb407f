"""Options that several commands share."""

import functools
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import click

from api.cli.grammar import Renamed
from api.cli.shell.names import complete_folder
from api.client.endpoint import existing_directory, find
from api.client.http import Client
from api.client.names import Name, parse, with_key, without_scheme
from api.client.ports import find_operator
from api.client.value_warnings import prefix_warning, size_warning
from cluster.config import FILE_NAME, Config, load
from cluster.local.hosts import refuse_copy
from cluster.text import parse_seconds, parse_size
from cluster.typed_files import read_bytes, read_required


def dir_option[F: Callable[..., Any]](
    what: str = "the cluster, on one of its hosts", name: str = "directory"
) -> Callable[[F], F]:
    """The option --dir, for the folder of `what`."""
    text = f"Folder of {what} (or TRILITH_DIR)."
    return click.option("--dir", name, shell_complete=complete_folder, help=text)


def _note_json(context: click.Context, _option: click.Parameter, as_json: bool) -> bool:
    context.meta["as_json"] = as_json  # for `reporting_errors`
    return as_json


json_option = click.option("--json", "as_json", is_flag=True, callback=_note_json, help="Print JSON.")
plan_option = click.option(
    "--plan", "--dry-run", "-n", is_flag=True, help="Print what would happen, and change nothing."
)
bypass_option = click.option(
    "--bypass", is_flag=True, help="Override governance retention, if your key has that right."
)
yes_option = click.option("--yes", is_flag=True, help="Do not ask for confirmation.")


def version_option[F: Callable[..., Any]](text: str = "This version, not the current one.") -> Callable[[F], F]:
    """The option --version-id, for the parameter `version`."""
    return click.option("--version-id", "version", cls=Renamed, formerly="--version", metavar="ID", help=text)


def with_options[F](function: F, options: Sequence[Callable[[F], F]]) -> F:
    """Give a command these options, in the order of its help."""
    for option in reversed(options):
        function = option(function)
    return function


def refuse_version_of_many(version: str | None, *, recursive: bool) -> None:
    """Raises click.UsageError if both are given."""
    if recursive and version is not None:
        raise click.UsageError("--version-id selects one version of one key; leave out --recursive")


def object_or_prefix(name: str, version: str | None, *, recursive: bool) -> Name:
    """What a name means with --version-id and --recursive."""
    refuse_version_of_many(version, recursive=recursive)
    return parse(name) if recursive else with_key(name, version)


def config_of(directory: str | None) -> Config:
    """The configuration in the folder that --dir names. The command continues as the owner of that cluster. Raises
    Refused (BadConfig, CopiedFolder, WrongOwner)."""
    folder = existing_directory(directory)
    from cluster.local.owner import act_as_owner, refuse_files_of_root  # only for Linux

    act_as_owner(folder)
    refuse_files_of_root(folder)
    config = load(folder / FILE_NAME)
    refuse_copy(config)
    return config


def warn(warning: str) -> None:
    """Print a result of `api.client.value_warnings`, except while a shell completes the command line."""
    context = click.get_current_context(silent=True)
    if warning and not (context and context.resilient_parsing):
        click.echo(f"warning: {warning}", err=True)


class Size(click.ParamType[int]):
    """A number of bytes: 16777216, 16M, 16MiB."""

    name = "size"

    def convert(self, value: str | int, param: click.Parameter | None, ctx: click.Context | None) -> int:
        """Parse the value."""
        size = parse_size(str(value))
        if size is None:
            self.fail(f"{value!r} is not a size such as 16M or 16777216", param, ctx)
        warn(size_warning(str(value)))
        return size


class Duration(click.ParamType[int]):
    """A duration in seconds: 90s, 15m, 12h, 30d, 2 weeks. With `never`, that word is 0."""

    name = "duration"

    def __init__(self, *, never: bool = False) -> None:
        self._never = never

    def convert(self, value: str | int, param: click.Parameter | None, ctx: click.Context | None) -> int:
        """Parse the value."""
        text = str(value).strip()
        if self._never and text.lower() == "never":
            return 0
        seconds = parse_seconds(text)
        if not seconds or not seconds.is_integer():
            others = ", or never" if self._never else ""
            self.fail(f"{value!r} is not a duration such as 15m, 12h or 30d{others}", param, ctx)
        return int(seconds)


class Text(click.ParamType[str]):
    """A text argument that is valid UTF-8: command lines may have any bytes."""

    name = "text"

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> str:
        """Check the value."""
        try:
            value.encode()
        except UnicodeEncodeError:
            self.fail("it is not UTF-8", param, ctx)
        return value


class Prefix(Text):
    """The beginning of the keys that a rule or a job selects."""

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> str:
        """Check the value."""
        warn(prefix_warning(prefix := super().convert(value, param, ctx)))
        return prefix


TEXT, PREFIX = Text(), Prefix()


class Bucket(Text):
    """The name of a bucket: photos, s3://photos, s3://photos/."""

    name = "bucket"

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> str:
        """Return the name without a scheme or trailing slash. The server validates the name."""
        bucket = without_scheme(super().convert(value, param, ctx)).removesuffix("/")
        if not bucket:
            self.fail(f"{value!r} names no bucket", param, ctx)
        return bucket


BUCKET = Bucket()


def directory_argument(*, required: bool = False) -> Callable[[Callable[..., None]], Callable[..., None]]:
    """The argument DIRECTORY, which can also be given by --dir, as for all other commands."""

    def decorate(function: Callable[..., None]) -> Callable[..., None]:
        @functools.wraps(function)
        def run(*, directory: str | None, by_option: str | None, **others: Any) -> None:
            given = [text for text in (directory, by_option) if text is not None]
            if len(set(map(Path, given))) > 1:
                raise click.UsageError("DIRECTORY and --dir name two clusters; give one of them")
            if required and not given:
                raise click.UsageError("Missing argument 'DIRECTORY'.")
            function(directory=given[0] if given else None, **others)

        option = click.option("--dir", "by_option", shell_complete=complete_folder, help="The same as DIRECTORY.")
        metavar = "DIRECTORY" if required else None
        return click.argument("directory", required=False, metavar=metavar, shell_complete=complete_folder)(option(run))

    return decorate


class NamedCluster(NamedTuple):
    """The running cluster that --dir and --endpoint name. The end of the command closes its clients."""

    directory: str | None
    endpoint: str | None

    def client(self) -> Client:
        """A client of the object port. Raises Refused if the options lead to no cluster or to no keys."""
        return click.get_current_context().with_resource(Client(find(*self)))

    def operator(self) -> Client:
        """A client of the operator port. Raises Refused if the options lead to no cluster or to no keys."""
        return click.get_current_context().with_resource(Client(find_operator(*self)))


def reaches_cluster[**P, R](function: Callable[P, R], port: str = "the object port") -> Callable[P, R]:
    """The options --dir, --endpoint and --json of a command that uses a port of a running cluster."""
    return dir_option("a local cluster")(endpoint_option(port)(json_option(function)))


def takes_cluster(function: Callable[..., None]) -> Callable[..., None]:
    """Give a command its options --dir and --endpoint as a `NamedCluster`, in the parameter `cluster`."""

    @functools.wraps(function)
    def run(*arguments: Any, directory: str | None, endpoint: str | None, **others: Any) -> None:
        function(*arguments, cluster=NamedCluster(directory, endpoint), **others)

    return run


def uses_object_port(function: Callable[..., None]) -> Callable[..., None]:
    """The options of `reaches_cluster`, for a command that takes a `NamedCluster`."""
    return reaches_cluster(takes_cluster(function))


def uses_operator_port(function: Callable[..., None]) -> Callable[..., None]:
    """The same options for a command that uses the operator port."""
    return reaches_cluster(takes_cluster(function), "either port")


def endpoint_option[F: Callable[..., Any]](port: str = "either port") -> Callable[[F], F]:
    """The option --endpoint."""
    text = f"URL of {port}, or several with commas; keys from AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY."
    return click.option("--endpoint", help=text)


def read_document(file: str, what: str) -> bytes:
    """Read JSON or XML from a file, or from standard input (-). Raises Refused (EmptyFile), OSError."""
    return read_required(read_bytes, file, what)
