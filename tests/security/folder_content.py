"""All bytes below a folder, for the search for secrets."""

from contextlib import suppress
from pathlib import Path


def content(folder: Path) -> bytes:
    """The content of all files below a folder."""
    while True:
        with suppress(FileNotFoundError):  # a daemon has renamed a replica that it wrote after the response
            return b"".join(path.read_bytes() for path in folder.rglob("*") if path.is_file())
