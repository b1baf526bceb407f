"""Changes values in TOML text, preserving its comments, its order and the spelling of unchanged values. Does no I/O.

A comment belongs to the header directly below it, or else to the section directly above it. It is removed only together
with that section, or with the key on whose lines it is.

tomlkit edits one section at a time. Given the entire document, it would group all `[[chunkd]]` sections together, and
would count the comments above a header as part of the previous section.
"""

import tomllib
from collections.abc import Iterator
from contextlib import suppress
from functools import reduce
from itertools import pairwise
from operator import getitem
from typing import Any

import tomlkit
from tomlkit.items import Array, Null

from cluster.config import dump_toml_section, toml_tables_of, toml_value


def edit_toml_text(text: str, wanted: dict[str, Any]) -> str:
    """Return the text of a valid configuration, edited to have the `wanted` values. New sections are appended."""
    (top, gap), *parts = _split_sections(text)
    document = tomlkit.parse(top)
    pending = {
        name: toml_tables_of(value)
        for name, value in wanted.items()
        if name not in document and (toml_tables_of(value) or value == [])
    }
    _update_toml_table(document, {name: value for name, value in wanted.items() if name not in pending})
    written = {_section_key(section): section for section, _ in parts}

    def render_next_section(name: str) -> str:
        values = pending[name].pop(0)
        if (section := written.get((name, _array_element_id(values)))) is None:
            return dump_toml_section(name, values, is_repeated=isinstance(wanted[name], list))
        parsed = tomlkit.parse(section)
        _update_toml_table(toml_tables_of(parsed[name])[0], values)
        return parsed.as_string()

    text = document.as_string() + gap
    for section, gap in parts:
        name, identity = _section_key(section)
        if pending.get(name) and identity in map(_array_element_id, toml_tables_of(wanted[name])):
            text += render_next_section(name) + gap  # may be a different section of that name, if the order has changed
        elif gap:
            text = f"{text.rstrip()}\n{gap}"
    for name, left in pending.items():
        while left:
            text = f"{text.rstrip()}\n\n{render_next_section(name)}"
    return text


def _update_toml_table(root: Any, wanted: dict[str, Any], *path: str) -> None:
    """Update the tomlkit table at `path` to have the wanted values."""
    current = reduce(getitem, path, root).unwrap()
    for key in wanted | current:
        table = reduce(getitem, path, root)  # tomlkit's view of dotted keys is not valid after a deletion
        if key not in wanted:
            del table[key]
        elif wanted[key] == current.get(key):
            continue
        elif isinstance(item := table.get(key), dict):
            _update_toml_table(root, wanted[key], *path, key)
        elif isinstance(item, Array) and "\n" in item.as_string():
            table[key] = tomlkit.value(_format_multiline_array(item, wanted[key]))
        else:
            table[key] = tomlkit.value(toml_value(wanted[key]))  # tomlkit may write TOML 1.1, which tomllib refuses


def _format_multiline_array(array: Array, wanted: list[Any]) -> str:
    """Format the wanted array with one value per line. A removed value that has a comment is commented out."""
    identities, lines = [_array_element_id(value) for value in wanted], [[f"{toml_value(value)},"] for value in wanted]
    removed, above = list[str](), list[str]()
    for row in array._value:  # tomlkit has no public access to the comments of an array
        comment = "" if row.comment is None else row.comment.trivia.comment
        if row.value is None or isinstance(row.value, Null):
            above += [comment] if comment else []
            continue
        if (identity := _array_element_id(row.value.unwrap())) in identities:
            at = identities.index(identity)
            if isinstance(row.value, dict):
                _update_toml_table(row.value, wanted[at])
            identities[at], lines[at] = None, [*above, f"{row.value.as_string()},  {comment}".rstrip()]
        else:
            removed += [*above, f"# {toml_value(row.value.unwrap())},  {comment}"] if comment else above
        above = []
    return "[\n" + "".join(f"  {line}\n" for group in (removed, *lines, above) for line in group) + "]"


def _array_element_id(value: Any) -> object:
    """Return the value that identifies an element within its array. Disks use their id, because they can be renamed."""
    return value.get("disk_id") or value.get("name") or value.get("issuer") if isinstance(value, dict) else value


def _section_key(section: str) -> tuple[str, object]:
    [(name, value)] = tomllib.loads(section).items()
    return name, _array_element_id(toml_tables_of(value)[0])


def _split_sections(text: str) -> Iterator[tuple[str, str]]:
    """Split TOML text into the keys before the first header, followed by each section.

    Each part includes its own comments, and is paired with the blank lines and unrelated comments that follow it.
    """
    statements = list(_split_statements(text))
    kinds = "".join(statement.lstrip()[:1] or " " for statement in statements)  # first character of each statement
    starts = [len(kinds[:at].rstrip("#")) for at, kind in enumerate(kinds) if kind == "["]
    for start, stop in pairwise([0, *starts, len(kinds)]):
        after_keys = kinds[len(kinds[:stop].rstrip("# ")) : stop]
        gap = stop - len(after_keys.lstrip("#"))
        yield "".join(statements[start:gap]), "".join(statements[gap:stop])


def _split_statements(text: str) -> Iterator[str]:
    """Yield the lines of TOML text, joining the lines of a multi-line value into one item."""
    statement = ""
    for line in text.removesuffix("\n").split("\n"):
        statement += f"{line}\n"
        with suppress(tomllib.TOMLDecodeError):
            tomllib.loads(statement)
            yield statement
            statement = ""
