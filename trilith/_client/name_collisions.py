"""Prevents a download from overwriting a file whose name is spelled differently.

The file systems of macOS and Windows, and network shares and memory cards on Linux, accept several names for one file:
names that differ in case or in Unicode form, and short names such as `PROGRA~1`. Their rules differ, so this module
checks the file system itself: a name that exists, but that its folder does not list, belongs to another file.
"""

import os
import unicodedata
from contextlib import suppress
from pathlib import Path

from trilith._errors import Refused


class NameCollisionGuard:
    """Detects name collisions among the paths that one command writes below a folder."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        # Paths are kept as text, because on Windows two `Path` are equal if they differ only in case.
        self._listed: dict[str, set[str]] = {}
        self._claimed: dict[str, str] = {}

    def reserve_path(self, file: Path) -> None:
        """Reserve a path for a download.

        Raises Refused (UnsafeKey) if the file, or a folder above it, already exists under another spelling.
        """
        path = self._folder
        for name in file.relative_to(self._folder).parts:
            path /= name
            first = self._claimed.get(composed := _to_nfc(str(path)))
            with suppress(PermissionError):  # a folder may be writable but not listable
                if first != name and os.path.lexists(path) and not self._is_path_listed_as_spelled(path, first):
                    raise name_collision_error(path)
            self._claimed.setdefault(composed, name)

    def _is_path_listed_as_spelled(self, path: Path, first: str | None) -> bool:
        """Return whether an existing path is listed under its own name, as opposed to being an alias of another file.

        `first` is the same name in another Unicode form, if an earlier key has claimed it. Without such a key, any
        Unicode form counts, because HFS+ changes the form of each new name.
        """
        folder = str(path.parent)
        if first is not None:
            return {first, path.name} <= {*os.listdir(folder)}
        if _to_nfc(path.name) not in self._listed.get(folder, ()):
            self._listed[folder] = {*map(_to_nfc, os.listdir(folder))}
        return _to_nfc(path.name) in self._listed[folder]


def name_collision_error(path: Path) -> Refused:
    """Return the error for a path that already belongs to a file with another spelling."""
    return Refused(
        "UnsafeKey",
        f"{path} exists in another spelling, which this file system treats as the same name; "
        "move that file or folder, or download the object separately: trilith get BUCKET/KEY FILE",
    )


def fold_case_and_unicode(path: Path) -> str:
    """Return a string that is equal for paths that differ only in case or in Unicode form."""
    return _to_nfc(str(path)).casefold()


def _to_nfc(text: str) -> str:
    return unicodedata.normalize("NFC", text)
