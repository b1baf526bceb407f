"""The names of the entries in a zip file. Pure.

A key is any text, but the name of an entry becomes a path on the computer that unpacks it. So a name never leaves the
folder that it is unpacked in, on any system. Nor does one entry replace another, even where names ignore case.
"""

import re
import unicodedata
from dataclasses import dataclass, field

_UNSAFE = re.compile(r"[\x00-\x1f\x7f\\]|(?<=^.):")
"""Control characters, and what Windows reads as a separator or as a drive."""


@dataclass(slots=True)
class _Folder:
    """`folders` are by their part of the key. `taken` has the names in use, each with the last number added to it."""

    path: str
    folders: dict[str, "_Folder"] = field(default_factory=dict)
    taken: dict[str, int] = field(default_factory=dict)


class Names:
    """Gives each key a name of its own. `count` is the number of files and folders so far."""

    def __init__(self) -> None:
        self._root = _Folder("")
        self.count = 0

    def add(self, key: str, *, is_empty: bool) -> str:
        """The name of an object. An empty object whose key ends with a slash is a folder, and so is its name."""
        *parts, last = key.split("/")
        folder = self._root
        for part in parts:
            if part not in folder.folders:
                folder.folders[part] = _Folder(f"{self._take(folder, part)}/")
            folder = folder.folders[part]
        return folder.path if parts and not last and is_empty else self._take(folder, last)

    def _take(self, folder: _Folder, part: str) -> str:
        # Windows drops dots and spaces at the end. Replacing them also takes care of `.` and `..`.
        name = wanted = _UNSAFE.sub("_", part).rstrip(". ").ljust(len(part) or 1, "_")
        stem, dot, suffix = wanted.rpartition(".")
        while _folded(name) in folder.taken:
            number = folder.taken[_folded(wanted)] = folder.taken[_folded(wanted)] + 1
            name = f"{stem} ({number}){dot}{suffix}" if stem else f"{wanted} ({number})"
        folder.taken[_folded(name)] = 1
        self.count += 1
        return folder.path + name


def _folded(name: str) -> str:
    return unicodedata.normalize("NFD", name).casefold()
