"""Writes the TOML file of `trilith export`, and the files with its secrets."""

import io
import json
import re
from pathlib import Path
from typing import Any
from urllib.parse import quote

import msgspec

from api.operator.declarations.file.rule_prefixes import mark_partial_names
from api.operator.declarations.schema import SECRET_FIELDS, Declaration
from cluster.disk import write_file
lazy from cluster.local.sudo import needs_root_to_write, write_file_as_root

_FILE_HEADER = "# `trilith apply FILE` gives a cluster these buckets, users and targets.\n"
_BARE_KEY = re.compile(r"[A-Za-z0-9_-]+")


def format_toml(declaration: Declaration) -> str:
    """Format a declaration as TOML, with a table for each resource and for each of its rules."""
    sections = [_FILE_HEADER]
    for kind, tables in mark_partial_names(msgspec.to_builtins(declaration)).items():
        for name, fields in tables.items():
            table_name = f"{kind}.{_format_key(name)}"
            lists = {key: rules for key, rules in fields.items() if isinstance(rules, list) and _are_toml_tables(rules)}
            inline = fields.pop("inline", None)
            sections.append(
                _format_section(f"[{table_name}]", {key: value for key, value in fields.items() if key not in lists})
            )
            sections += [_format_section(f"[{table_name}.inline]", inline)] if inline else []
            sections += (
                _format_section(f"[[{table_name}.{key}]]", rule) for key, rules in lists.items() for rule in rules
            )
    return "\n".join(sections)


def format_inline_toml(value: Any) -> str:
    """Format a value as TOML on one line. Terminal control characters are escaped."""
    if isinstance(value, dict):
        pairs = ", ".join(f"{_format_key(key)} = {format_inline_toml(inner)}" for key, inner in value.items())
        return f"{{ {pairs} }}" if pairs else "{}"
    if isinstance(value, list | tuple):
        return f"[{', '.join(map(format_inline_toml, value))}]"
    return "".join(one if one.isprintable() else f"\\U{ord(one):08x}" for one in json.dumps(value, ensure_ascii=False))


def write_secret_files(folder: Path, declaration: Declaration) -> Declaration:
    """Write each secret to a private file in `folder`, and return a declaration that references these files."""
    if not (is_for_root := needs_root_to_write(folder)):
        folder.mkdir(mode=0o700, exist_ok=True)
    values = msgspec.to_builtins(declaration)
    for kind, tables in values.items():
        for name, fields in tables.items():
            for field in fields.keys() & SECRET_FIELDS:
                file = folder / f"{kind}.{quote(name, safe='')}.{field}"
                content = f"{fields[field]}\n".encode()
                if is_for_root:
                    write_file_as_root(io.BytesIO(content), file, makes_folder=True)
                else:
                    write_file(file, content, mode=0o600)
                fields[field] = {"file": str(file)}
    return msgspec.convert(values, Declaration)


def _are_toml_tables(values: list[Any]) -> bool:
    return bool(values) and isinstance(values[0], dict)


def _format_key(name: str) -> str:
    return name if _BARE_KEY.fullmatch(name) else format_inline_toml(name)


def _format_section(head: str, fields: dict[str, Any]) -> str:
    return f"{head}\n" + "".join(f"{_format_key(key)} = {_format_value(value)}\n" for key, value in fields.items())


def _format_value(value: Any) -> str:
    if isinstance(value, str) and "\n" in value and "''" not in value and value.replace("\n", "").isprintable():
        return f"'''\n{value}'''"
    return format_inline_toml(value)
