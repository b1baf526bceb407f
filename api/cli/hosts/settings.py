"""Copies the settings that all hosts share from one file into a host's `cluster.toml`, for `trilith host --settings`.

The file owns each section that it has. The folder keeps a copy of it, so that a section which was removed from the file
returns to its defaults.
"""

import tomllib
from pathlib import Path
from typing import Any

import msgspec

from cluster.config import FILE_NAME, checked, dump, load
from cluster.disk import write_file
from cluster.errors import Refused
from cluster.local.sections import LOCK_FILE, locked_for_change
from cluster.text import decode_text

SHARED = ("copies", "coded", "s3", "oidc", "audit", "metrics", "limits", "timings")

APPLIED_FILE = "settings.applied.toml"


def apply_settings(folder: Path, file: Path) -> None:
    """Raises Refused (BadConfig) and changes nothing if the file is not valid. Raises Unavailable (ConfigInUse)."""
    text, applied = file.read_bytes(), folder / APPLIED_FILE
    wanted = _sections(text, file)
    former = _sections(applied.read_bytes(), applied) if applied.exists() else {}
    with locked_for_change(folder / LOCK_FILE):
        present = load(folder / FILE_NAME)
        kept = {name: value for name, value in msgspec.to_builtins(present).items() if name not in former}
        config = checked(kept | wanted, file)
        if config != present:
            write_file(folder / FILE_NAME, dump(config).encode(), (folder / FILE_NAME).stat().st_mode & 0o777)
        write_file(applied, text, 0o600)


def _sections(text: bytes, file: Path) -> dict[str, Any]:
    try:
        found = tomllib.loads(decode_text(text))
    except (tomllib.TOMLDecodeError, UnicodeDecodeError) as error:
        raise Refused("BadConfig", f"{file} is not TOML: {error}") from error
    for name in found:
        if name not in SHARED:
            raise Refused("BadConfig", f"{file} has {name!r}; shared settings are: {', '.join(SHARED)}")
    return found
