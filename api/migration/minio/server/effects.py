"""Records what a server's variables have set up, so that the next start follows a change of them. All functions block.

A variable that has not changed does nothing again, so it never undoes what the owner has done with a command.
"""

from contextlib import suppress
from typing import Any

import msgspec

from cluster.config import Config
from cluster.errors import UNDECODABLE
from cluster.host_files import VARIABLE_EFFECTS_FILE
from cluster.master_key import read_secret_file, write_secret_file


class VariableEffects(msgspec.Struct, frozen=True):
    """`modes` has the last mode of each bucket that MINIO_DEFAULT_BUCKETS has opened. `targets` lists the notification
    targets. `password_hash` is that of the last root password that was given on one of several hosts."""

    modes: dict[str, str] = {}
    targets: tuple[str, ...] = ()
    password_hash: str = ""


def read_effects(config: Config) -> VariableEffects:
    with suppress(OSError, *UNDECODABLE):
        return msgspec.json.decode(read_secret_file(config.host_file(VARIABLE_EFFECTS_FILE)), type=VariableEffects)
    return VariableEffects()


def record_effects(config: Config, **changes: Any) -> None:
    if (after := msgspec.structs.replace(before := read_effects(config), **changes)) != before:
        with suppress(OSError):  # a server must also start on a full drive
            write_secret_file(config.host_file(VARIABLE_EFFECTS_FILE), msgspec.json.encode(after))
