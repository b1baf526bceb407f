"""Edits `cluster.toml` while preserving its comments and formatting.

Every change goes through `edit_config`, and has that function's return value and errors.
"""

import os
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from copy import deepcopy
from pathlib import Path
from typing import Any

import msgspec

from cluster.config import (
    FILE_NAME,
    ChunkdConfig,
    Config,
    TcpAddress,
    change_secret_settings,
    dump_raw_config,
    load,
    parse_toml,
    validate_config,
)
from cluster.disk import lock_file, write_file
from cluster.errors import Refused, Unavailable
from cluster.local.supervisor import PID_FILE
from cluster.master_key import is_wrapped, wrap_value
from cluster.process import read_pid
from cluster.text import decode_text
from cluster.work_folder import RUN_NAME, UNSTORED_FILE
lazy from cluster.local.toml_text import edit_toml_text

LOCK_FILE = "cluster.toml.lock"

type Document = dict[str, Any]
"""The parsed content of `cluster.toml`, as `tomllib` returns it."""


def edit_config(folder: str, change: Callable[[Document], None], source: Path | None = None) -> Config:
    """Lock `cluster.toml`, let `change` modify its values, and replace it atomically. Return the new configuration.

    Raises Refused (BadConfig) and changes nothing if the result is invalid; the message mentions `source` if the values
    come from that file. Raises Unavailable (ConfigInUse) if another command holds the lock.
    """
    file = Path(folder, FILE_NAME).resolve()  # replace the target of a symbolic link, not the link
    with lock_file_for_change(file.with_name(LOCK_FILE)):
        before, base = file.read_bytes(), {"base": str(file.parent)}
        wanted = deepcopy(current := parse_toml(before, file))
        change(wanted)
        config = validate_config(deepcopy(wanted) | base, source or file)
        change_secret_settings(
            wanted, lambda one: one if is_wrapped(one.encode()) else wrap_value(one, config.master_key)
        )
        if wanted != current:
            after = dump_raw_config(wanted).encode()
            # If the file was edited by hand, change its text in place to keep the comments and formatting.
            if before != dump_raw_config(current).encode() or parse_toml(after, file) != wanted:
                after = _with_line_endings_of(text := decode_text(before), edit_toml_text(text, wanted)).encode()
            if validate_config(parse_toml(after, file) | base, file) != config:
                raise Refused(
                    "BadConfig", f"{file} uses TOML syntax that cannot be changed automatically; edit the file by hand"
                )
            mode = file.stat().st_mode & (0o700 if "@" in config.audit.webhook or config.has_secrets else 0o777)
            write_file(file, after, mode)
            with suppress(PermissionError):  # network shares may have fixed modes
                file.chmod(mode)  # restore the file's mode, because the umask may have removed permission bits
    return config


def add_chunkd_section(folder: str, node: ChunkdConfig) -> Config:
    """Append the section of a chunk daemon to `cluster.toml`."""
    return edit_config(folder, lambda document: document.setdefault("chunkd", []).append(msgspec.to_builtins(node)))


def remove_chunkd_section(folder: str, name: str) -> Config:
    """Remove the section of a chunk daemon, including its comments, from `cluster.toml`."""

    def change(document: Document) -> None:
        document["chunkd"] = [section for section in document.get("chunkd", ()) if section["name"] != name]

    return edit_config(folder, change)


def write_member_sections(folder: str, wanted: Config) -> Config:
    """Update the `[[member]]` sections and `founders` in `cluster.toml` to match `wanted`."""
    config, members = load(Path(folder, FILE_NAME)), {member.name: member for member in wanted.member}
    if members.keys() == {member.name for member in config.member}:
        return config

    def change(document: Document) -> None:
        kept = {section["name"]: section for section in document["member"] if section["name"] in members}
        new = [msgspec.to_builtins(member) for name, member in members.items() if name not in kept]
        document.update(member=[*kept.values(), *new], founders=document.get("founders") or list(wanted.founders))

    return edit_config(folder, change)


def set_member_address(folder: str, name: str, new_address: TcpAddress) -> Config:
    """Set the address at which the other nodes reach a member.

    `dial` and `host` are reset to their defaults, because they described the member's previous host.
    """
    values = {"listen": str(new_address), "dial": "", "host": "localhost"}

    def change(document: Document) -> None:
        for section in document["member"]:
            if section["name"] == name:
                section.update((key, value) for key, value in values.items() if key in section)

    return edit_config(folder, change)


def set_dial_addresses(folder: str, addresses: Mapping[str, TcpAddress]) -> Config:
    """Set the `dial` addresses of the named members and chunk daemons, in one atomic edit."""

    def change(document: Document) -> None:
        for section in (*document["member"], *document.get("chunkd", ())):
            if section["name"] in addresses:
                section["dial"] = str(addresses[section["name"]])

    return edit_config(folder, change)


@contextmanager
def lock_file_for_change(lock: Path) -> Iterator[None]:
    """Hold the lock `FILE.lock` while a command changes FILE.

    Raises Unavailable (ConfigInUse) if another command holds the lock, and Unavailable (NotStored) if no drive accepts
    writes.
    """
    with suppress(OSError):
        cause = (lock.parent / RUN_NAME / UNSTORED_FILE).read_text()
        if (
            read_pid(lock.parent / RUN_NAME / PID_FILE) != os.getpid()
        ):  # the supervisor may write anyway, because it repeats its changes at each start
            raise Unavailable("NotStored", f"{lock.stem} was not changed, because no drive accepts writes: {cause}")
    held = lock_file(
        lock,
        busy=Unavailable("ConfigInUse", f"another command is changing {lock.with_suffix('')}; run this command again"),
    )
    try:
        yield
    finally:
        lock.unlink()
        os.close(held)


def _with_line_endings_of(original: str, text: str) -> str:
    """Return `text` with CRLF if all lines of `original` end with CRLF, and otherwise unchanged."""
    uses_crlf = original.count("\r\n") == original.count("\n")
    return text.replace("\r\n", "\n").replace("\n", "\r\n") if uses_crlf else text
