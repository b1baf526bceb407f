"""Sends a declaration file to the operator port, and prints the changes. Used by `trilith apply` and at host
startup."""

import difflib
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from api.client.progress import escape_for_terminal
from api.client.terminal import print_json, print_line, print_message
from api.operator.declarations.file.reading import read_declaration
from api.operator.declarations.file.rule_prefixes import refuse_new_unclear_prefixes
from api.operator.declarations.file.writing import format_inline_toml
from api.operator.declarations.schema import APPLY_S_MAX, SECRET_FIELDS, ApplyResult, Change, ExportResult
from cluster.errors import Refused
from cluster.exit_codes import CommandExit
from trilith._client.http import HttpClient, decode
from trilith._client.settings import ConnectionSettings

_TIMEOUT_S = APPLY_S_MAX + 30


def apply_declaration_file(
    file: str, find_port: Callable[[], ConnectionSettings], *, plan: bool = False, as_json: bool = False
) -> None:
    """Read a declaration file, apply it through the operator port, and print the result. Exits if the file is
    invalid."""
    try:
        (declaration, unclear), path = read_declaration(file), "/declaration/plan" if plan else "/declaration"
        with long_timeout_client(find_port()) as client:
            if unclear:
                stored = decode(client.call("GET", "/declaration"), ExportResult).declaration
                refuse_new_unclear_prefixes(unclear, stored)
            try:
                applied = decode(client.send_json("POST", path, declaration), ApplyResult)
            except KeyboardInterrupt:
                if not plan:
                    print_message(
                        "interrupted, but the cluster may continue to apply the file; --plan shows what is left"
                    )
                raise
    except Refused as error:
        if error.code != "InvalidDeclaration" or as_json:
            raise
        for problem in error.message.split("\n"):
            print_message(f"trilith: {error.code}: {escape_for_terminal(problem)}")
        print_message("nothing was changed")
        sys.exit(CommandExit.REFUSED)
    print_json(applied) if as_json else _print_changes(applied, plan=plan)


@contextmanager
def long_timeout_client(access: ConnectionSettings) -> Iterator[HttpClient]:
    """Open a client of the operator port with a timeout that is long enough for applying a declaration."""
    try:
        with HttpClient(access, timeout_s=_TIMEOUT_S) as client:
            yield client
    except Refused as error:
        if error.code == "AccessDenied":
            error.message += "; this command needs the root key"
        raise


def _print_changes(applied: ApplyResult, *, plan: bool) -> None:
    by_table: dict[str, list[Change]] = {}
    for change in applied.changes:
        by_table.setdefault(f"{change.kind} {change.name}", []).append(change)
    for table, changes in by_table.items():
        print_line(escape_for_terminal(f"{'change' if changes[0].field else 'add'} {table}"))
        for line in (line for change in changes if change.field for line in _describe_change(change)):
            print_line(escape_for_terminal(f"  {line}"))
    for warning in applied.warnings:
        print_message(f"warning: {escape_for_terminal(warning)}")
    if applied.undeclared:
        print_message(
            "note: these are not in the file, and were left unchanged: "
            f"{escape_for_terminal(', '.join(applied.undeclared))}"
        )
    print_line(_summary_line(applied, plan=plan))


def _summary_line(applied: ApplyResult, *, plan: bool) -> str:
    """Return one line with the numbers of added and changed resources."""
    added = sum(not change.field for change in applied.changes)
    changed = len({(change.kind, change.name) for change in applied.changes}) - added
    if not applied.changes:
        return "nothing to change"
    return f"{added} to add, {changed} to change; nothing was changed" if plan else f"{added} added, {changed} changed"


def _describe_change(change: Change) -> Iterator[str]:
    before, after = _format_value_as_lines(change.before), _format_value_as_lines(change.after)
    if change.field in SECRET_FIELDS:
        yield f"{change.field} = [hidden]"
    elif len(after) == 1 >= len(before):
        yield f"{change.field} = {after[0]}" + (f" (was {before[0]})" if before else "")
    elif before or after:
        yield f"{change.field}:"
        yield from (f"  {line}" for line in [*difflib.unified_diff(before, after, lineterm="")][2:] if line[0] != "@")


def _format_value_as_lines(value: Any) -> list[str]:
    """Format a value as lines for a diff. A policy keeps its own lines, and a list of rules gets one line per rule."""
    if isinstance(value, str) and "\n" in value:
        return value.splitlines()
    if isinstance(value, list) and len(value) > 1 and isinstance(value[0], dict):
        return [format_inline_toml(rule) for rule in value]
    return [] if value is None else [format_inline_toml(value)]
