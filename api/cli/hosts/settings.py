"""Copies the settings that all hosts share from a file into a host's `cluster.toml`, for `trilith autojoin --settings`.

The file owns each section that it has. The folder keeps a copy of it, so that a section which was removed from the file
returns to its defaults.
"""

from pathlib import Path

import msgspec

from cluster.config import FILE_NAME, checked, dump, load
from cluster.disk import write_file
from cluster.local.sections import LOCK_FILE, locked_for_change
from cluster.local.settings import read_sections

APPLIED_FILE = "settings.applied.toml"


def apply_settings(folder: Path, file: Path) -> None:
    """Raises Refused (BadConfig) and changes nothing if the file is not valid. Raises Unavailable (ConfigInUse)."""
    text, applied = file.read_bytes(), folder / APPLIED_FILE
    wanted = read_sections(text, file)
    former = read_sections(applied.read_bytes(), applied) if applied.exists() else {}
    with locked_for_change(folder / LOCK_FILE):
        present = load(folder / FILE_NAME)
        kept = {name: value for name, value in msgspec.to_builtins(present).items() if name not in former}
        config = checked(kept | wanted, file)
        if config != present:
            write_file(folder / FILE_NAME, dump(config).encode(), (folder / FILE_NAME).stat().st_mode & 0o777)
        write_file(applied, text, 0o600)
