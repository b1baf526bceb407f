"""Adds chunk daemons and members to `cluster.toml`, removes them, and changes the address of a member, without changing
anything else that a person wrote there.

The file is replaced atomically. A change is made only if the new text parses to exactly the intended configuration.
"""

import json
import os
import re
import tomllib
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from itertools import pairwise
from pathlib import Path
from typing import Any

from cluster.config import FILE_NAME, ChunkdConfig, Config, TcpAddress, dump_section, load
from cluster.disk import lock_file, write_file
from cluster.errors import Refused, Unavailable
from cluster.text import decode_text

LOCK_FILE = "cluster.toml.lock"

_HEADER = re.compile(r"\s*\[")
_FORMAT = re.compile(r"^[ \t]*format\s*=.*\n", re.MULTILINE)
_CHUNKD = re.compile(r"\s*\[\[\s*chunkd\s*\]\]")
_MEMBER = re.compile(r"\s*\[\[\s*member\s*\]\]")


def add_section(folder: str, node: ChunkdConfig) -> Config:
    """Append the section of a chunk daemon; returns the new configuration.

    Raises Refused (BadConfig), Unavailable (ConfigInUse).
    """
    section = dump_section(node)

    def change(text: str) -> str:
        return f"{text.rstrip()}\n\n{section}"

    def expect(document: dict[str, Any]) -> None:
        document["chunkd"] += tomllib.loads(section)["chunkd"]

    return _edit(folder, change, expect, f"add this to it:\n{section}")


def remove_section(folder: str, name: str) -> Config:
    """Remove the section of a chunk daemon with its comments; returns the new configuration. Raises as `add_section`.

    A comment belongs to the header directly below it, or else to the key directly above it. Other comments stay.
    """

    def expect(document: dict[str, Any]) -> None:
        document["chunkd"] = [section for section in document["chunkd"] if section.get("name") != name]

    return _edit(folder, lambda text: _without(text, _CHUNKD, name), expect, f"remove the section of {name}")


def write_members(folder: str, wanted: Config) -> Config:
    """Add and remove sections, so that the file has the members of `wanted`, and its `founders`; returns the new
    configuration. Raises as `add_section`."""
    config = load(Path(folder, FILE_NAME))
    present = {member.name for member in config.member}
    gone = present - {member.name for member in wanted.member}
    new = [dump_section(member) for member in wanted.member if member.name not in present]
    if not gone and not new:
        return config
    founders = "" if config.founders else f"founders = {json.dumps(wanted.founders)}\n"

    def change(text: str) -> str:
        for name in gone:
            text = _without(text, _MEMBER, name)
        text = _FORMAT.sub(lambda line: line[0] + founders, text, count=1)
        return "\n".join([f"{text.rstrip()}\n", *new])

    def expect(document: dict[str, Any]) -> None:
        kept = [section for section in document["member"] if section["name"] not in gone]
        document |= tomllib.loads(founders) | {"member": kept + [tomllib.loads(one)["member"][0] for one in new]}

    by_hand = f"remove the sections of {', '.join(sorted(gone)) or 'no member'}, and add:\n{founders}{''.join(new)}"
    return _edit(folder, change, expect, by_hand)


def move_member(folder: str, name: str, place: TcpAddress) -> Config:
    """Set the address at which the other nodes reach a member; returns the new configuration. Raises as `add_section`.

    `dial` and `host` are reset to their defaults, because they described the member's former host.
    """
    changes = {"listen": str(place), "dial": "", "host": "localhost"}

    def expect(document: dict[str, Any]) -> None:
        for section in document["member"]:
            if section["name"] == name:
                section.update((key, value) for key, value in changes.items() if key in section)

    return _edit(folder, lambda text: _changed(text, name, changes), expect, f'{name} has listen = "{place}" now')


def set_dials(folder: str, places: Mapping[str, TcpAddress]) -> Config:
    """Set `dial` of the members and chunk daemons with these names, in one step; returns the new configuration. Raises
    as `add_section`."""

    def change(text: str) -> str:
        lines = text.splitlines(keepends=True)
        starts = [number for number, line in enumerate(lines) if _HEADER.match(line)] + [len(lines)]
        for start, following in reversed([*pairwise(starts)]):
            is_node = _MEMBER.match(lines[start]) or _CHUNKD.match(lines[start])
            if is_node and (place := places.get(str(_name_of("".join(lines[start:following]))))):
                keys = [line.partition("=")[0].strip() for line in lines[start:following]]
                at = start + (keys.index("dial") if "dial" in keys else 1)
                lines[at : at + ("dial" in keys)] = [f'dial = "{place}"\n']
        return "".join(lines)

    def expect(document: dict[str, Any]) -> None:
        for section in (*document["member"], *document["chunkd"]):
            if section["name"] in places:
                section["dial"] = str(places[section["name"]])

    by_hand = ", ".join(f'dial = "{place}" for {name}' for name, place in places.items())
    return _edit(folder, change, expect, f"set {by_hand}")


def _changed(text: str, name: str, changes: dict[str, str]) -> str:
    """Return the text with new values for the keys in `changes`, in the member's section. Missing keys are not
    added."""
    lines = text.splitlines(keepends=True)
    starts = [number for number, line in enumerate(lines) if _HEADER.match(line)] + [len(lines)]
    for start, following in pairwise(starts):
        if _MEMBER.match(lines[start]) and _name_of("".join(lines[start:following])) == name:
            for number in range(start, following):
                key = lines[number].partition("=")[0].strip()
                if key in changes:
                    lines[number] = f"{key} = {json.dumps(changes[key])}\n"
    return "".join(lines)


def _without(text: str, header: re.Pattern[str], name: str) -> str:
    lines = text.splitlines(keepends=True)
    starts = [number for number, line in enumerate(lines) if _HEADER.match(line)] + [len(lines)]
    for start, following in pairwise(starts):
        if header.match(lines[start]) and _name_of("".join(lines[start:following])) == name:
            stop = following
            while _is_comment(lines[stop - 1]) or not lines[stop - 1].strip():
                stop -= 1
            after = stop
            while after < following and _is_comment(lines[after]):
                after += 1
            if after < following or following == len(lines):
                stop = after  # else these comments are those of the next section
            first = start
            while first and _is_comment(lines[first - 1]):
                first -= 1
            return "".join(lines[:first] + lines[stop:])
    return text


def _is_comment(line: str) -> bool:
    return line.lstrip().startswith("#")


def _name_of(text: str) -> object:
    try:
        [(section,)] = tomllib.loads(text).values()
        return section.get("name")
    except tomllib.TOMLDecodeError:  # a string of several lines, for example
        return None


def _edit(
    folder: str,
    change: Callable[[str], str],
    expect: Callable[[dict[str, Any]], None],
    by_hand: str,
) -> Config:
    file = Path(folder, FILE_NAME).resolve()  # replace the target of a symbolic link, not the link
    with locked_for_change(file.with_name(LOCK_FILE)):
        text = decode_text(file.read_bytes())
        wanted = {"chunkd": [], **tomllib.loads(text)}
        expect(wanted)
        changed = change(text)
        try:
            same = {"chunkd": [], **tomllib.loads(changed)} == wanted
        except tomllib.TOMLDecodeError:
            same = False
        if not same:
            raise Refused("BadConfig", f"{file} is written in a way that cannot be changed automatically; {by_hand}")
        write_file(file, changed.encode(), file.stat().st_mode & 0o777)
        return load(Path(folder, FILE_NAME))


@contextmanager
def locked_for_change(lock: Path) -> Iterator[None]:
    """Hold the lock `FILE.lock` while a command changes FILE. Raises Unavailable (ConfigInUse)."""
    try:
        held = lock_file(lock)
    except BlockingIOError:
        raise Unavailable("ConfigInUse", f"another command changes {lock.with_suffix('')}; run this again") from None
    try:
        yield
    finally:
        lock.unlink()
        os.close(held)
