"""Files and folders for clients to store, and their comparison."""

import hashlib
import os
from pathlib import Path

import pytest

from tests.clients.scenarios.steps import MIB, content
from tests.seeded import random_bytes

GIB = 1024 * MIB

LARGE = [pytest.param(128 * MIB, id="128 MiB"), pytest.param(GIB, id="1 GiB", marks=pytest.mark.soak)]
"""The sizes of a file that a client sends in parts of 16 MiB."""

TREE = {"a.txt": 10, "empty": 0, "folder/b c+d.bin": 100_000, "folder/deep/ключ 鍵.bin": 9 * MIB, "z=&?#%20": 3}
"""Names and sizes that are known to be difficult; one file has several parts and chunks."""


def plant(folder: Path) -> Path:
    """Write the files of TREE to a folder."""
    for number, (name, size) in enumerate(TREE.items()):
        file = folder / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(content(size, number))
        # Listings have whole seconds, as in S3, so a file from the second of its upload would look newer.
        os.utime(file, (1_700_000_000, 1_700_000_000))
    return folder


def files_of(folder: Path) -> dict[str, bytes]:
    """The content of all files below a folder, by path."""
    return {str(file.relative_to(folder)): file.read_bytes() for file in folder.rglob("*") if file.is_file()}


def large_file(file: Path, size: int) -> Path:
    """Write a file of random bytes, so that none of its chunks is stored yet."""
    with file.open("wb") as opened:
        for _ in range(size // (16 * MIB)):
            opened.write(random_bytes(16 * MIB))
    return file


def digest(file: Path) -> str:
    """A file's SHA-256."""
    with file.open("rb") as opened:
        return hashlib.file_digest(opened, "sha256").hexdigest()
