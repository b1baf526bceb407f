"""Reads the TOML file of `trilith apply`, and resolves its references to files and environment variables."""

import os
import re
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec

from api.client.progress import escape_for_terminal
from api.client.terminal import print_message
from api.client.value_warnings import (
    has_unexpanded_variable,
    prefix_warning,
    size_unit_warning,
    suffix_warning,
)
from api.operator.declarations.file.rule_prefixes import RulePrefix, take_partial_names
from api.operator.declarations.schema import (
    SECRET_FIELDS,
    Declaration,
    Table,
    TextSource,
    parse_declaration,
    raise_if_problems,
)
from cluster.errors import Refused
from cluster.input_files import input_file_name, read_nonempty_file, read_secret, read_text

_CREDENTIAL_FIELDS = SECRET_FIELDS | {"url", "login"}
_SECRET_REFERENCE = re.compile(r"env:\w+\Z|file:[./]|/run/secrets/|\{ *(env|file) *=")
"""Matches the syntax with which other programs reference a secret, so that it is not mistaken for the secret itself."""


def read_declaration(file: str) -> tuple[Declaration, list[RulePrefix]]:
    """Read and validate the declaration in a file, or on standard input if `file` is `-`. Also return the prefixes of
    rules that match siblings without saying so.

    Raises Refused if the file is invalid (InvalidDeclaration) or empty (EmptyFile), and OSError if it cannot be read.
    """
    text, problems = read_nonempty_file(read_text, file, "declaration"), list[str]()
    try:
        values = msgspec.to_builtins(tomllib.loads(text))  # `to_builtins` turns TOML dates into strings
    except (tomllib.TOMLDecodeError, RecursionError) as error:
        raise Refused("InvalidDeclaration", f"{input_file_name(file)} is not valid TOML: {error}") from None

    def resolve_sources(value: Any, *path: str) -> Any:
        if isinstance(value, TextSource) and not value.stored:
            try:
                return _read_text_source(value, Path(file).parent, is_line=path[2] in SECRET_FIELDS - {"certificate"})
            except (OSError, ValueError) as error:
                problems.append(f"{'.'.join(path)}: {error}")
        elif (
            isinstance(value, str)
            and path[2] in _CREDENTIAL_FIELDS
            and (has_unexpanded_variable(value) or _SECRET_REFERENCE.match(value))
        ):
            remedy = 'write { env = "NAME" } or { file = "PATH" }, without quotes around the braces'
            problems.append(
                f"{'.'.join(path)}: this looks like a reference, but would be used literally as the {path[2]}; {remedy}"
            )
        elif isinstance(value, Table):
            return msgspec.structs.replace(value, **resolve_sources(value.given_fields(), *path))
        elif isinstance(value, dict):
            return {name: resolve_sources(inner, *path, name) for name, inner in value.items()}
        return value

    unclear = take_partial_names(values)
    declaration: Declaration = resolve_sources(parse_declaration(values))
    raise_if_problems(problems)
    for warning in _find_value_warnings(values):
        print_message(f"warning: {escape_for_terminal(warning)}")
    return declaration, unclear


def _find_value_warnings(value: Any, *path: str) -> Iterator[str]:
    """Yield warnings about values in a valid file that are probably mistakes."""
    if isinstance(value, dict):
        for name, inner in value.items():
            yield from _find_value_warnings(name if path[2:] == ("rights",) else inner, *path, name)
    elif isinstance(value, list):
        for inner in value:
            yield from _find_value_warnings(inner, *path)
    elif path[2] not in SECRET_FIELDS and (warning := _warning_for_value(str(value), path)):
        yield f"{'.'.join(path)}: {warning}"


def _warning_for_value(text: str, path: tuple[str, ...]) -> str:
    if has_unexpanded_variable(text):
        return "the value contains a variable, but variables are not expanded"
    match path[2:]:
        case ("rights", _):
            return prefix_warning(text.partition("/")[2])
        case ("lifecycle" | "replication" | "notification" | "inventory", "prefix"):
            return prefix_warning(text, path[1])
        case ("notification", "suffix"):
            return suffix_warning(text)
        case ("quota" | "limit_bytes" | "bandwidth",) | ("lifecycle", "larger_than" | "smaller_than"):
            return (
                f"{text} has no unit, so it means bytes"
                if re.fullmatch("[1-9][0-9]{0,2}", text)
                else size_unit_warning(text)
            )
    return ""


def _read_text_source(source: TextSource, folder: Path, *, is_line: bool) -> str:
    """Read a text from the file or the environment variable that `source` specifies.

    Raises ValueError if the text is empty, because that would remove a password or a policy, and OSError if the file
    cannot be read.
    """
    if source.env:
        if not (text := os.environ.get(source.env, "").strip()):
            raise ValueError(f"the environment variable {source.env} is not set, or is empty")
        if text != text.encode(errors="replace").decode():
            raise ValueError(f"the environment variable {source.env} is not valid UTF-8")
    elif not (text := (read_secret if is_line else read_text)(folder / source.file).strip()):
        raise ValueError(f"{folder / source.file} is empty")
    return text
