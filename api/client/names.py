"""Parses `bucket/key` names on the command line, and maps keys to local files.

A key may be any text, and only the first slash separates it from the bucket. A key that would map to a file outside the
target folder, or to an invalid file name, is refused instead of being changed.
"""

import os
import re
import sys
from collections.abc import Container, Iterable
from itertools import accumulate
from pathlib import Path

import click

from cluster.errors import Refused
from trilith._client.names import Name as Name  # noqa: PLC0414 - re-exported
from trilith._client.names import is_valid_file_name


def without_scheme(text: str) -> str:
    """Remove a leading `s3://` or `trilith://` from a name."""
    return text.removeprefix("trilith://").removeprefix("s3://")


def parse_name(text: str, *, is_partial: bool = False) -> Name:
    """Split `bucket/key` at the first slash. Raises click.UsageError if the bucket is missing."""
    bucket, _, key = without_scheme(text).partition("/")
    if not bucket:
        raise click.UsageError(f"{text!r} does not specify a bucket; write BUCKET/KEY")
    return Name(bucket, key, is_partial=is_partial)


def parse_name_with_key(text: str, version: str | None = None) -> Name:
    """Parse `bucket/key` and attach `version`. Raises click.UsageError if the bucket or the key is missing."""
    name = parse_name(text)
    if not name.key:
        raise click.UsageError(f"{text!r} does not specify a key; write BUCKET/KEY")
    return Name(name.bucket, name.key, version)


def copy_destination(name: Name, source: str) -> Name:
    """Return the destination of a copy. A destination that ends in a slash gets the source's base name appended."""
    if name.key and not name.key.endswith("/"):
        return name
    last = source.rstrip("/").rpartition("/")[2]
    if last in ("", "-", ".", ".."):
        raise click.UsageError(f"{name} does not specify a key, and the source has no file name to use as the key")
    return Name(name.bucket, name.key + last)


def with_trailing_slash(prefix: str) -> str:
    """Return the prefix with a trailing slash, unless it is empty."""
    return prefix + "/" if prefix and not prefix.endswith("/") else prefix


def relative_key(prefix: str, key: str) -> str:
    """Return the part of `key` after the last slash of `prefix`, which is its relative name as in `cp -r`."""
    return key[prefix.rfind("/") + 1 :]


def with_forward_slashes(path: str) -> str:
    """Return a local path with `/` as its separator. On Windows, a drive letter becomes the first component."""
    if sys.platform == "win32":
        return re.sub(r"^([A-Za-z]:)", r"/\1/", path).replace("\\", "/")
    return path


def is_local_path(text: str) -> bool:
    """Return whether an argument looks like a local path and not like `bucket/key`.

    Examples are `/a` and `./a`, and on Windows `C:a` or a backslash where the bucket would be.
    """
    first = text.partition("/")[0]
    return text.startswith("/") or first in (".", "..") or with_forward_slashes(first) != first


def local_file_for_key(folder: Path, key: str, prefix: str, folders: Container[str] = ()) -> Path:
    """Return the path below `folder` to which a key that was found under `prefix` is downloaded.

    Raises Refused (UnsafeKey) if the key cannot be a file there. That includes a file whose path is one of the
    `folders` that other keys need, such as `a` next to `a/b`.
    """
    relative = relative_key(prefix, key)
    if not all(map(is_valid_file_name, relative.split("/"))):
        raise Refused(
            "UnsafeKey",
            f"key {key!r} cannot be a file below {folder}; download it separately: trilith get BUCKET/KEY FILE",
        )
    file = folder / relative
    if os.path.normcase(relative) in folders:
        raise Refused(
            "UnsafeKey",
            f"{file} would be both a file and the folder of other keys; download it separately: "
            "trilith get BUCKET/KEY FILE",
        )
    return file


def local_folders_for_keys(keys: Iterable[str], prefix: str) -> set[str]:
    """Return the relative paths of all folders that downloading these keys requires. Unsafe keys are ignored."""
    paths = (relative_key(prefix, key).rpartition("/") for key in keys)
    found: set[str] = set()
    for parent in {parent for parent, _, name in paths if is_valid_file_name(name)}:
        if all(map(is_valid_file_name, parts := parent.split("/"))):
            found.update(map(os.path.normcase, accumulate(parts, "{}/{}".format)))
    return found
