"""`bucket/key` names on the command line, and their mapping to files.

A key may be any text, and only the first slash separates it from the bucket. A key that would map to a file outside the
target folder, or to an invalid file name, is refused instead of being changed.
"""

import contextlib
import ntpath
import re
import sys
from collections.abc import Container, Iterable
from dataclasses import dataclass
from pathlib import Path

import click

from cluster.errors import Refused


@dataclass(frozen=True)
class Name:
    """A bucket with a key or a prefix of keys, which may be empty. `version` is None for the key's current version.

    Raises Refused (InvalidKey) if it is not UTF-8.
    """

    bucket: str
    key: str
    version: str | None = None

    def __post_init__(self) -> None:
        text = f"{self}{self.version or ''}"
        try:
            text.encode()
        except UnicodeEncodeError:
            shown = text.encode("utf-8", sys.getfilesystemencodeerrors())
            raise Refused("InvalidKey", f"{shown!r} is not valid UTF-8, which keys must be") from None

    def __str__(self) -> str:
        return f"{self.bucket}/{self.key}"


def without_scheme(text: str) -> str:
    """A name without `s3://` or `trilith://` before it."""
    return text.removeprefix("trilith://").removeprefix("s3://")


def parse(text: str) -> Name:
    """Split `bucket/key` at the first slash. Raises click.UsageError."""
    bucket, _, key = without_scheme(text).partition("/")
    if not bucket:
        raise click.UsageError(f"{text!r} names no bucket; write BUCKET/KEY")
    return Name(bucket, key)


def with_key(text: str, version: str | None = None) -> Name:
    """Parse a name that must have a key, and add `version` to it. Raises click.UsageError."""
    name = parse(text)
    if not name.key:
        raise click.UsageError(f"{text!r} names no key; write BUCKET/KEY")
    return Name(name.bucket, name.key, version)


def target_for(name: Name, source: str) -> Name:
    """The target of a copy: `bucket/` and `bucket/folder/` get the last name of the source appended."""
    if name.key and not name.key.endswith("/"):
        return name
    last = source.rstrip("/").rpartition("/")[2]
    if last in ("", "-", ".", ".."):
        raise click.UsageError(f"{name} names no key, and the source has no name to use")
    return Name(name.bucket, name.key + last)


def as_folder(prefix: str) -> str:
    """The prefix as a folder: empty, or ending in a slash."""
    return prefix + "/" if prefix and not prefix.endswith("/") else prefix


def relative_to(prefix: str, key: str) -> str:
    """The relative name of a key that was found under `prefix`: the part after the prefix's last slash, as in
    `cp -r`."""
    return key[prefix.rfind("/") + 1 :]


def with_slashes(path: str) -> str:
    """A local path as it was typed, with `/` between its names. On Windows, a drive becomes the first name."""
    if sys.platform == "win32":
        return re.sub(r"^([A-Za-z]:)", r"/\1/", path).replace("\\", "/")
    return path


def is_local_path(text: str) -> bool:
    """Whether the form of an argument shows that it is a file or a folder: `/a`, `./a`, and on Windows `C:a` or a
    backslash where the bucket would be."""
    first = text.partition("/")[0]
    return text.startswith("/") or first in (".", "..") or with_slashes(first) != first


def is_file_name(name: str) -> bool:
    """Whether this system takes the text for the name of an ordinary file, and leaves it as it is."""
    if sys.platform == "win32" and ("\\" in name or ":" in name or ntpath.isreserved(name)):
        return False
    return name not in ("", ".", "..") and "\0" not in name and len(name.encode()) <= 255


def file_for(folder: Path, key: str, prefix: str, folders: Container[Path] = ()) -> Path:
    """The file below `folder` for a key found under `prefix`.

    Raises Refused (UnsafeKey) if the key cannot be a file there. That includes a file whose path is one of the
    `folders` that other keys need (`a` beside `a/b`).
    """
    parts = relative_to(prefix, key).split("/")
    if not all(map(is_file_name, parts)):
        raise Refused(
            "UnsafeKey", f"key {key!r} cannot be a file below {folder}; get it by itself: trilith get BUCKET/KEY FILE"
        )
    file = folder.joinpath(*parts)
    if file in folders:
        raise Refused(
            "UnsafeKey",
            f"{file} would be a file and the folder of other keys; get it by itself: trilith get BUCKET/KEY FILE",
        )
    return file


def folders_for(folder: Path, keys: Iterable[str], prefix: str) -> set[Path]:
    """All folders that the files of these keys are in. An unsafe key has no file."""
    found: set[Path] = set()
    for key in keys:
        with contextlib.suppress(Refused):
            found.update(file_for(folder, key, prefix).parents)
    return found
