"""Writes the TOML file of `trilith export`, and the files with its secrets."""

import io
import json
import re
from pathlib import Path
from typing import Any
from urllib.parse import quote

import msgspec

from api.operator.declarations.schema import SECRETS, Declaration
from cluster.disk import write_file

_HEAD = "# `trilith apply FILE` gives a cluster these buckets, users and targets.\n"
_BARE_KEY = re.compile(r"[A-Za-z0-9_-]+")


def toml_of(declaration: Declaration) -> str:
    """Format a declaration as TOML, with a table for each resource and for each of its rules."""
    sections = [_HEAD]
    for kind, tables in msgspec.to_builtins(declaration).items():
        for name, fields in tables.items():
            place = f"{kind}.{_key(name)}"
            lists = {key: rules for key, rules in fields.items() if isinstance(rules, list) and _are_tables(rules)}
            inline = fields.pop("inline", None)
            sections.append(_section(f"[{place}]", {key: value for key, value in fields.items() if key not in lists}))
            sections += [_section(f"[{place}.inline]", inline)] if inline else []
            sections += (_section(f"[[{place}.{key}]]", rule) for key, rules in lists.items() for rule in rules)
    return "\n".join(sections)


def one_line(value: Any) -> str:
    """Format a value as TOML on one line. Terminal control characters are escaped."""
    if isinstance(value, dict):
        pairs = ", ".join(f"{_key(key)} = {one_line(inner)}" for key, inner in value.items())
        return f"{{ {pairs} }}" if pairs else "{}"
    if isinstance(value, list | tuple):
        return f"[{', '.join(map(one_line, value))}]"
    return "".join(one if one.isprintable() else f"\\U{ord(one):08x}" for one in json.dumps(value, ensure_ascii=False))


def with_secrets_in(folder: Path, declaration: Declaration) -> Declaration:
    """Write each secret to a private file in `folder`, and return a declaration that references these files."""
    from cluster.local.sudo import deliver, is_output_of_root  # imported here because the module works only on Linux

    if not (is_for_root := is_output_of_root(folder)):
        folder.mkdir(mode=0o700, exist_ok=True)
    values = msgspec.to_builtins(declaration)
    for kind, tables in values.items():
        for name, fields in tables.items():
            for field in fields.keys() & SECRETS:
                file = folder / f"{kind}.{quote(name, safe='')}.{field}"
                content = f"{fields[field]}\n".encode()
                if is_for_root:
                    deliver(io.BytesIO(content), file, makes_folder=True)
                else:
                    write_file(file, content, mode=0o600)
                fields[field] = {"file": str(file)}
    return msgspec.convert(values, Declaration)


def _are_tables(values: list[Any]) -> bool:
    return bool(values) and isinstance(values[0], dict)


def _key(name: str) -> str:
    return name if _BARE_KEY.fullmatch(name) else one_line(name)


def _section(head: str, fields: dict[str, Any]) -> str:
    return f"{head}\n" + "".join(f"{_key(key)} = {_value(value)}\n" for key, value in fields.items())


def _value(value: Any) -> str:
    if isinstance(value, str) and "\n" in value and "''" not in value and value.replace("\n", "").isprintable():
        return f"'''\n{value}'''"
    return one_line(value)
