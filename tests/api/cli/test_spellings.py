"""The manual, the messages and the help name only commands and options that the help lists."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import click
import pytest

from api.cli.commands import LISTED_COMMANDS, SHORT_COMMANDS
from tests.api.cli.listed import listed_commands, listed_options

ROOT = Path(__file__).parents[3]
_COMMAND = re.compile(r"(`|\$ |)(?<![\w/.:-])trilith ([a-z][^`|;&#()<\n]*)")


def unlisted(text: str) -> Iterator[str]:
    """The commands and options in a text that the help lacks."""
    commands = listed_commands()
    for opening, line in _COMMAND.findall(text):
        name, *rest = line.split()
        name = name.rstrip(".,:")
        if name not in commands:
            # Else the word may be the Unix user.
            if opening and name not in LISTED_COMMANDS and name not in SHORT_COMMANDS:
                yield " ".join(line.split()[:2])
            continue
        is_alone = getattr(commands[name], "invoke_without_command", False) and rest and not rest[0][0].isalpha()
        if isinstance(commands[name], click.Group) and rest and rest[0] != "--help" and not is_alone:
            name = f"{name} {rest[0].rstrip('.,:')}"
            if name not in commands:
                if rest[0] not in ("X", "..."):
                    yield name
                continue
        flags = re.findall(r"(?<!\S)--[a-z][a-z0-9-]*", re.split("'|python ", line)[0])
        yield from (f"{name} {flag}" for flag in flags if flag not in (*listed_options(commands[name]), "--help"))


def texts(file: Path) -> Iterator[str]:
    """The texts of a file, with quoted commands on one line. Of Python, the strings, with X for each field."""
    found = [file.read_text("utf-8")]
    if file.suffix == ".py":
        if "trilith " not in found[0] and "program()" not in found[0]:
            return
        nodes = list(ast.walk(ast.parse(found[0].replace("{program()}", "trilith"))))
        joined = [node.values for node in nodes if isinstance(node, ast.JoinedStr)]
        pieces = {id(piece) for values in joined for piece in values}
        found = ["".join(each.value if isinstance(each, ast.Constant) else "X" for each in values) for values in joined]
        constants = (node for node in nodes if isinstance(node, ast.Constant) and id(node) not in pieces)
        found += (node.value for node in constants if isinstance(node.value, str))
    for text in found:
        yield re.sub(r"`trilith\s[^`]*`", lambda match: " ".join(match[0].split()), text)


def test_pages_and_messages_name_only_listed_commands_and_options() -> None:
    files = [ROOT / "README.md", *(ROOT / "docs").rglob("*.md")]
    for top in ("api", "chunkd", "cluster", "metaraft", "trilith"):
        files += (file for file in (ROOT / top).rglob("*") if file.suffix in (".py", ".js", ".yaml"))
    found = {str(file.relative_to(ROOT)): [each for text in texts(file) for each in unlisted(text)] for file in files}
    assert {name: each for name, each in found.items() if each} == {}


@pytest.mark.parametrize(
    ("text", "found"),
    [
        ("`trilith disk add /mnt/a --zone b`, then chown trilith folder", []),
        ("`trilith node add`", ["node add"]),
        ("`trilith frobnicate`", ["frobnicate"]),
        ("$ trilith user ls", ["user ls"]),
        ("`trilith get a/b --version 1`", ["get --version"]),
    ],
)
def test_what_counts_as_unlisted(text: str, found: list[str]) -> None:
    assert list(unlisted(text)) == found


def test_the_help_speaks_of_hosts_and_disks() -> None:
    helps = {name: each.get_help(click.Context(each)) for name, each in listed_commands().items()}
    inner = {name: re.findall(r"\b(?:nodes?|slots?|chunk\s+daemons?)\b", text, re.I) for name, text in helps.items()}
    assert {name: words for name, words in inner.items() if words} == {}
