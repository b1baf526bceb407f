"""The public interface of earlier releases still exists: commands and flags, routes, settings, error and exit codes.

`stored/interface-1.json` is the interface of commit 4288a60, read from its program in the same way. Each later release
with additions gets its own file.
"""

import ast
import importlib
import json
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click
import msgspec
import pytest

from api.cli.main import main
from api.s3.protocol.operations import OPERATIONS
from cluster.config import Config
from cluster.exit_codes import CommandExit, RoleExit
from cluster.limits import RENAMED
from tests.api.whole_cluster import running_cluster

ROOT = Path(__file__).parent.parent
INTERFACE = json.loads((ROOT / "tests/stored/interface-1.json").read_text("utf-8"))


class _Started(Exception):
    """Another program replaced the process."""


def program_of(command: click.Command, monkeypatch: pytest.MonkeyPatch) -> click.Command:
    """The click command of the program that an external command starts."""

    def execv(_path: str, arguments: list[str]) -> None:
        raise _Started(*arguments[arguments.index("-m") + 1 :])

    monkeypatch.setattr(os, "execv", execv)
    with pytest.raises(_Started) as started:
        command.callback(())
    module, *names = started.value.args
    package = importlib.util.find_spec(module).submodule_search_locations is not None
    found = importlib.import_module(f"{module}.__main__" if package else module).main
    for name in names:
        found = found.commands[name]
    return found


def parsers(command: click.Command, name: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[tuple[str, click.Command]]:
    """All commands below this one, with their names."""
    if command.context_settings.get("ignore_unknown_options"):
        command = program_of(command, monkeypatch)
    if isinstance(command, click.Group):
        context = click.Context(command)
        for inner in [*command.list_commands(context), *command.commands]:
            yield from parsers(command.get_command(context, inner), f"{name} {inner}".strip(), monkeypatch)
    else:
        yield name, command


def accepts(command: click.Command, flag: str) -> bool:
    """Whether a command accepts the flag, by its current or a former name."""
    options = [option for option in command.params if isinstance(option, click.Option)]
    known = {name for option in options for name in (*option.opts, *option.secondary_opts)}
    normalize = command.context_settings.get("token_normalize_func", str)
    return flag in known or f"--{normalize(flag.removeprefix('--'))}" in known


def test_commands_and_flags(monkeypatch: pytest.MonkeyPatch) -> None:
    present = dict(parsers(main, "", monkeypatch))
    assert {name for name in INTERFACE["commands"] if name not in present} == set()
    for name, given in INTERFACE["commands"].items():
        assert [flag for flag in given if not accepts(present[name], flag)] == [], name


async def test_routes() -> None:
    async with running_cluster() as cluster:
        for port, app in (("object port", cluster.apps.object), ("operator port", cluster.apps.operator)):
            for route in INTERFACE["routes"][port]:
                method, path = route.split(" ")
                answer = await cluster.call(method, path, app=app)
                refused = answer.json["code"] if answer.status >= 400 and method != "HEAD" else ""
                assert answer.status != 405, route
                assert refused != "NoSuchPath", route


def test_s3_operations_with_their_parameters_and_headers() -> None:
    present = {operation.name: {*operation.parameters, *operation.understood} for operation in OPERATIONS}
    missing = {name: set(words) - present[name] for name, words in INTERFACE["s3 operations"].items()}
    assert {name: words for name, words in missing.items() if words} == {}


def settings(struct: Any, where: str = "") -> Iterator[str]:
    """The keys of a configuration struct with their sections."""
    for field in msgspec.structs.fields(struct):
        inner = [
            hint for hint in (field.type, *getattr(field.type, "__args__", ())) if hasattr(hint, "__struct_fields__")
        ]
        if inner:
            yield from settings(inner[0], f"{where}{field.encode_name}.")
        else:
            yield where + field.encode_name


def test_settings() -> None:
    former = {f"{section}.{name}" for section, names in RENAMED.items() for name in names}
    assert set(INTERFACE["configuration"]) - set(settings(Config)) - former == set()


def test_error_codes() -> None:
    texts = {
        node.value
        for top in ("cluster", "metaraft", "chunkd", "api")
        for path in (ROOT / top).rglob("*.py")
        for node in ast.walk(ast.parse(path.read_text("utf-8")))
        if isinstance(node, ast.Constant) and isinstance(node.value, str)
    }
    assert set(INTERFACE["error codes"]) - texts == set()


def test_exit_codes() -> None:
    present = {f"command {code.name}": code for code in CommandExit} | {f"role {code.name}": code for code in RoleExit}
    assert {name: present[name] for name in INTERFACE["exit codes"]} == INTERFACE["exit codes"]
