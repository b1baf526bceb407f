"""Changes `cluster.toml`, and keeps all else that a person wrote there.

Every change goes through `edit_config`, and returns and raises as that function does.
"""

import os
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from copy import deepcopy
from pathlib import Path
from typing import Any

import msgspec

from cluster.config import FILE_NAME, ChunkdConfig, Config, TcpAddress, checked, dump_values, load, parse_toml
from cluster.disk import lock_file, write_file
from cluster.errors import Refused, Unavailable
from cluster.local.supervisor import PID_FILE
from cluster.process import read_pid
from cluster.text import decode_text, encode_like
from cluster.work_folder import RUN_NAME, UNSTORED_FILE

LOCK_FILE = "cluster.toml.lock"

type Document = dict[str, Any]
"""The values of the file, as `tomllib` gives them."""


def edit_config(folder: str, change: Callable[[Document], None], source: Path | None = None) -> Config:
    """Lock the file, let `change` alter its values, and replace the file atomically. Returns the new configuration.

    Raises Refused (BadConfig) and changes nothing if the result is not valid; the message names `source` if the values
    come from that file. Raises Unavailable (ConfigInUse).
    """
    file = Path(folder, FILE_NAME).resolve()  # replace the target of a symbolic link, not the link
    with locked_for_change(file.with_name(LOCK_FILE)):
        before, base = file.read_bytes(), {"base": str(file.parent)}
        wanted = deepcopy(present := parse_toml(before, file))
        change(wanted)
        config = checked(deepcopy(wanted) | base, source or file)
        if wanted != present:
            after = dump_values(wanted).encode()
            if before != dump_values(present).encode() or parse_toml(after, file) != wanted:  # edited by a person
                from cluster.local.toml_text import with_values  # all forks of a supervisor would keep tomlkit

                after = encode_like(before, with_values(decode_text(before), wanted))
            if checked(parse_toml(after, file) | base, file) != config:
                raise Refused("BadConfig", f"{file} is written in a way that cannot be changed automatically")
            mode = file.stat().st_mode & (0o700 if "@" in config.audit.webhook or config.has_secrets else 0o777)
            write_file(file, after, mode)
            with suppress(PermissionError):  # a share with fixed modes
                file.chmod(mode)  # the umask may have removed bits
    return config


def add_section(folder: str, node: ChunkdConfig) -> Config:
    """Append the section of a chunk daemon."""
    return edit_config(folder, lambda document: document.setdefault("chunkd", []).append(msgspec.to_builtins(node)))


def remove_section(folder: str, name: str) -> Config:
    """Remove the section of a chunk daemon with its comments."""

    def change(document: Document) -> None:
        document["chunkd"] = [section for section in document.get("chunkd", ()) if section["name"] != name]

    return edit_config(folder, change)


def write_members(folder: str, wanted: Config) -> Config:
    """Add and remove sections, so that the file has the members of `wanted`, and its `founders`."""
    config, members = load(Path(folder, FILE_NAME)), {member.name: member for member in wanted.member}
    if members.keys() == {member.name for member in config.member}:
        return config

    def change(document: Document) -> None:
        kept = {section["name"]: section for section in document["member"] if section["name"] in members}
        new = [msgspec.to_builtins(member) for name, member in members.items() if name not in kept]
        document.update(member=[*kept.values(), *new], founders=document.get("founders") or list(wanted.founders))

    return edit_config(folder, change)


def move_member(folder: str, name: str, place: TcpAddress) -> Config:
    """Set the address at which the other nodes reach a member.

    `dial` and `host` are reset to their defaults, because they described the member's previous host.
    """
    values = {"listen": str(place), "dial": "", "host": "localhost"}

    def change(document: Document) -> None:
        for section in document["member"]:
            if section["name"] == name:
                section.update((key, value) for key, value in values.items() if key in section)

    return edit_config(folder, change)


def set_dials(folder: str, places: Mapping[str, TcpAddress]) -> Config:
    """Set `dial` of the members and chunk daemons with these names, in one step."""

    def change(document: Document) -> None:
        for section in (*document["member"], *document.get("chunkd", ())):
            if section["name"] in places:
                section["dial"] = str(places[section["name"]])

    return edit_config(folder, change)


@contextmanager
def locked_for_change(lock: Path) -> Iterator[None]:
    """Hold the lock `FILE.lock` while a command changes FILE. Raises Unavailable (ConfigInUse, NotStored)."""
    with suppress(OSError):
        cause = (lock.parent / RUN_NAME / UNSTORED_FILE).read_text()
        if (
            read_pid(lock.parent / RUN_NAME / PID_FILE) != os.getpid()
        ):  # the supervisor repeats its changes at each start
            raise Unavailable("NotStored", f"{lock.stem} was not changed, because no drive takes writes: {cause}")
    held = lock_file(
        lock, busy=Unavailable("ConfigInUse", f"another command changes {lock.with_suffix('')}; run this again")
    )
    try:
        yield
    finally:
        lock.unlink()
        os.close(held)
