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
        # Paths are kept as text, because on Windows two `Path` are equal if they differ only in case.
        self._open = [_Folder(str(folder))]

    def reserve_path(self, relative: str) -> None:
        """Reserve a path for a download. It is relative to the folder, and has forward slashes.

        The paths must come in sorted order, because only the folders of the last path are remembered. Raises Refused
        (UnsafeKey) if the file, or a folder above it, already exists under another spelling.
        """
        *parents, last = relative.split("/")
        for depth, name in enumerate(parents):
            folder = self._open[depth]
            if len(self._open) == depth + 1 or self._open[depth + 1].name != name:
                folder.claim(name)
                self._open[depth + 1 :] = [_Folder(os.path.join(folder.path, name), name)]
        self._open[len(parents)].claim(last)


class _Folder:
    def __init__(self, path: str, name: str = "") -> None:
        self.path, self.name = path, name
        self._listed: set[str] = set()
        self._claimed: dict[str, str] = {}

    def claim(self, name: str) -> None:
        first, path = self._claimed.get(composed := _to_nfc(name)), os.path.join(self.path, name)
        with suppress(PermissionError):  # a folder may be writable but not listable
            if first != name and os.path.lexists(path) and not self._is_listed_as_spelled(name, first):
                raise name_collision_error(Path(path))
        self._claimed.setdefault(composed, name)

    def _is_listed_as_spelled(self, name: str, first: str | None) -> bool:
        """Return whether an existing name is listed as it is spelled, as opposed to being an alias of another file.

        `first` is the same name in another Unicode form, if an earlier key has claimed it. Without such a key, any
        Unicode form counts, because HFS+ changes the form of each new name.
        """
        if first is not None:
            return {first, name} <= {*os.listdir(self.path)}
        if _to_nfc(name) not in self._listed:
            self._listed = {*map(_to_nfc, os.listdir(self.path))}
        return _to_nfc(name) in self._listed


def name_collision_error(path: Path) -> Refused:
    """Return the error for a path that already belongs to a file with another spelling."""
    return Refused(
        "UnsafeKey",
        f"{path} exists in another spelling, which this file system treats as the same name; "
        "move that file or folder, or download the object separately: trilith get BUCKET/KEY FILE",
    )


def fold_case_and_unicode(path: Path | str) -> str:
    """Return a string that is equal for paths that differ only in case or in Unicode form."""
    return _to_nfc(str(path)).casefold()


def _to_nfc(text: str) -> str:
    return unicodedata.normalize("NFC", text)
