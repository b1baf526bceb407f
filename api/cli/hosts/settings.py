"""Copies the settings that all hosts share from a file into a host's `cluster.toml`, for `trilith autojoin --settings`.

The file owns each section that it has. The folder keeps a copy of it, so that a section which was removed from the file
returns to its defaults.
"""

from pathlib import Path

from cluster.config import FILE_NAME, parse_toml
from cluster.disk import write_file
from cluster.local.sections import Document, edit_config
from cluster.local.settings import read_sections

APPLIED_FILE = "settings.applied.toml"


def apply_settings(folder: Path, file: Path) -> None:
    """Raises Refused (BadConfig) and changes nothing if the file is not valid. Raises Unavailable (ConfigInUse)."""
    text, applied = file.read_bytes(), folder / APPLIED_FILE
    wanted = read_sections(text, file)
    former = read_sections(applied.read_bytes(), applied) if applied.exists() else {}
    present = parse_toml((folder / FILE_NAME).read_bytes(), folder / FILE_NAME)
    if wanted == former and present | wanted == present:
        return  # without a write, so that a host starts on a full or read-only drive

    def change(document: Document) -> None:
        for name in former:
            document.pop(name, None)
        document.update(wanted)

    edit_config(str(folder), change, source=file)
    write_file(applied, text, 0o600)
