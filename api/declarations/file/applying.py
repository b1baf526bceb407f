"""`trilith apply` and `trilith export`."""

import difflib
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import click

from api.cli.options import config_of, plan_option, reaches_operator
from api.cli.output import print_json, say
from api.cli.shell.names import complete_file
from api.client.endpoint import Access
from api.client.http import Client, decode
from api.client.ports import find_operator
from api.client.progress import shown
from api.declarations.file.reading import read_declaration
from api.declarations.file.writing import one_line, toml_of, with_secrets_in
from api.declarations.schema import APPLY_S_MAX, SECRETS, Applied, Change, Exported
from cluster.errors import Refused
from cluster.exit_codes import CommandExit

_TIMEOUT_S = APPLY_S_MAX + 30


@click.command()
@click.argument("file", shell_complete=complete_file)
@plan_option
@reaches_operator
def apply(file: str, plan: bool, directory: str | None, endpoint: str | None, as_json: bool) -> None:
    """Set up buckets, users, keys and targets from a TOML file.

    The whole file is checked before anything is changed. What it does not name stays as it is, so the command deletes
    no bucket, user or object, and can be repeated. It needs the root key.

    \b
    [bucket.photos]
    versioning = true
    [user.app]
    rights = { photos = ["read", "write", "list"] }
    [key.app-key]
    user = "app"
    secret = { env = "APP_SECRET" }
    """
    apply_file(file, lambda: find_operator(directory, endpoint), plan=plan, as_json=as_json)


def apply_file(file: str, find_port: Callable[[], Access], *, plan: bool = False, as_json: bool = False) -> None:
    """Read a file, apply it at the operator port, and print the outcome. Exits if the file is refused."""
    try:
        declaration, path = read_declaration(file), "/declaration/plan" if plan else "/declaration"
        with _client(find_port()) as client:
            try:
                applied = decode(client.send_json("POST", path, declaration), Applied)
            except KeyboardInterrupt:
                if not plan:
                    say("interrupted, but the cluster may go on to apply the file; --plan shows what is left")
                raise
    except Refused as error:
        if error.code != "InvalidDeclaration" or as_json:
            raise
        for problem in error.message.split("\n"):
            say(f"trilith: {error.code}: {shown(problem)}")
        say("nothing was changed")
        sys.exit(CommandExit.REFUSED)
    print_json(applied) if as_json else _print(applied, plan=plan)


@contextmanager
def _client(access: Access) -> Iterator[Client]:
    try:
        with Client(access, timeout_s=_TIMEOUT_S) as client:
            yield client
    except Refused as error:
        if error.code == "AccessDenied":
            error.message += "; this command needs the root key"
        raise


def _print(applied: Applied, *, plan: bool) -> None:
    by_table: dict[str, list[Change]] = {}
    for change in applied.changes:
        by_table.setdefault(f"{change.kind} {change.name}", []).append(change)
    for table, changes in by_table.items():
        click.echo(shown(f"{'change' if changes[0].field else 'add'} {table}"))
        for line in (line for change in changes if change.field for line in _lines(change)):
            click.echo(shown(f"  {line}"))
    for warning in applied.warnings:
        say(f"warning: {shown(warning)}")
    if applied.undeclared:
        say(f"note: the file does not name these, so they stay: {shown(', '.join(applied.undeclared))}")
    click.echo(_summary(applied, plan=plan))


def _summary(applied: Applied, *, plan: bool) -> str:
    """One line that counts the things that were added and changed."""
    added = sum(not change.field for change in applied.changes)
    changed = len({(change.kind, change.name) for change in applied.changes}) - added
    if not applied.changes:
        return "nothing to change"
    return f"{added} to add, {changed} to change; nothing was changed" if plan else f"{added} added, {changed} changed"


def _lines(change: Change) -> Iterator[str]:
    before, after = _as_lines(change.before), _as_lines(change.after)
    if change.field in SECRETS:
        yield f"{change.field} = [hidden]"
    elif len(after) == 1 >= len(before):
        yield f"{change.field} = {after[0]}" + (f" (was {before[0]})" if before else "")
    elif before or after:
        yield f"{change.field}:"
        yield from (f"  {line}" for line in [*difflib.unified_diff(before, after, lineterm="")][2:] if line[0] != "@")


def _as_lines(value: Any) -> list[str]:
    """A policy has its own lines, and a list of rules has a line for each rule."""
    if isinstance(value, str) and "\n" in value:
        return value.splitlines()
    if isinstance(value, list) and len(value) > 1 and isinstance(value[0], dict):
        return [one_line(rule) for rule in value]
    return [] if value is None else [one_line(value)]


@click.command()
@click.option(
    "--secrets",
    "folder",
    type=click.Path(file_okay=False, path_type=Path),
    metavar="FOLDER",
    help="Write the secrets to files in this folder. Works only on a host of the cluster.",
)
@reaches_operator
def export(folder: Path | None, directory: str | None, endpoint: str | None, as_json: bool) -> None:
    """Print the buckets, users, keys and targets as a file for `trilith apply`.

    The file has no secret and no object. It needs the root key.

    \b
    trilith export > site.toml
    trilith export --secrets secrets > site.toml  for another cluster
    """
    if folder is None:
        with _client(find_operator(directory, endpoint)) as client:
            found = decode(client.call("GET", "/declaration"), Exported)
    elif endpoint is not None:
        raise click.UsageError("no port reveals secrets; run --secrets in a shell on any host of the cluster")
    else:
        found = _export_with_secrets(directory)
        found.declaration = with_secrets_in(folder, found.declaration)
    print_json(found) if as_json else click.echo(toml_of(found.declaration), nl=False)
    for warning in found.warnings:
        say(f"note: {shown(warning)}")


def _export_with_secrets(directory: str | None) -> Exported:
    from api.admin.session import operate  # these are slow to import
    from api.declarations.export import export as read
    from api.declarations.site import Site
    from cluster.identity import read_cluster_keys, read_credentials
    from cluster.sealing import Sealer

    config = config_of(directory)
    sealer = Sealer(*read_cluster_keys(config.path(config.identity.cluster_key)).all)
    root = read_credentials(config.path(config.identity.credentials)).account_id
    return operate(config, lambda meta, _nodes: read(Site(meta, config, sealer, root), with_secrets=True))
