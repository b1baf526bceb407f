"""Reads the TOML file of `trilith apply`, with the files and variables that it names."""

import os
import tomllib
from pathlib import Path
from typing import Any

import msgspec

from api.cli.options import read_required
from api.declarations.schema import SECRETS, Declaration, Source, Table, parse, refuse_problems
from cluster.errors import Refused
from cluster.typed_files import name_of, read_secret, read_text


def read_declaration(file: str) -> Declaration:
    """The declaration in a file, or on standard input (-). Raises Refused (InvalidDeclaration, EmptyFile), OSError."""
    text, problems = read_required(read_text, file, "declaration"), list[str]()
    try:
        values = msgspec.to_builtins(tomllib.loads(text))  # which turns dates into text
    except (tomllib.TOMLDecodeError, RecursionError) as error:
        raise Refused("InvalidDeclaration", f"{name_of(file)} is not TOML: {error}") from None

    def resolved(value: Any, *path: str) -> Any:
        if isinstance(value, Source) and not value.stored:
            try:
                return _text_of(value, Path(file).parent, is_line=path[2] in SECRETS - {"certificate"})
            except (OSError, ValueError) as error:
                problems.append(f"{'.'.join(path)}: {error}")
        elif isinstance(value, Table):
            return msgspec.structs.replace(value, **resolved(value.given(), *path))
        elif isinstance(value, dict):
            return {name: resolved(inner, *path, name) for name, inner in value.items()}
        return value

    declaration: Declaration = resolved(parse(values))
    refuse_problems(problems)
    return declaration


def _text_of(source: Source, folder: Path, *, is_line: bool) -> str:
    """Raises ValueError for an empty text, which would remove a password or a policy; OSError."""
    if source.env:
        if not (text := os.environ.get(source.env, "").strip()):
            raise ValueError(f"the variable {source.env} is not set, or is empty")
        if text != text.encode(errors="replace").decode():
            raise ValueError(f"the variable {source.env} is not UTF-8")
    elif not (text := (read_secret if is_line else read_text)(folder / source.file).strip()):
        raise ValueError(f"{folder / source.file} is empty")
    return text
