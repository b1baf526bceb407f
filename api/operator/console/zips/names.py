"""Turns object keys into safe names for the entries of a zip file. Does no I/O.

A key can be any text, but an entry's name becomes a path on the computer that unpacks the file. So a name must never
point outside the target folder, on any operating system. An entry must also never overwrite another entry, even on a
case-insensitive file system.
"""

import re
import unicodedata
from dataclasses import dataclass, field

_UNSAFE = re.compile(r"[\x00-\x1f\x7f\\]|(?<=^.):")
"""Matches the characters that are unsafe in a file name: control characters, and the backslash and drive colon of
Windows."""


@dataclass(slots=True)
class _Folder:
    """A folder in the zip file. `folders` maps a segment of a key to its subfolder. `used_names` maps each name in use
    to the last number that was appended to make a duplicate unique."""

    path: str
    folders: dict[str, _Folder] = field(default_factory=dict)
    used_names: dict[str, int] = field(default_factory=dict)


class EntryNames:
    """Assigns each object key a unique, safe name in the zip file. `count` is the number of files and folders so
    far."""

    def __init__(self) -> None:
        self._root = _Folder("")
        self.count = 0

    def add(self, key: str, *, is_empty: bool) -> str:
        """Return a unique entry name for an object. An empty object whose key ends with a slash becomes a folder
        entry."""
        *parts, last = key.split("/")
        folder = self._root
        for part in parts:
            if part not in folder.folders:
                folder.folders[part] = _Folder(f"{self._reserve_name(folder, part)}/")
            folder = folder.folders[part]
        return folder.path if parts and not last and is_empty else self._reserve_name(folder, last)

    def _reserve_name(self, folder: _Folder, part: str) -> str:
        # Windows drops trailing dots and spaces, so replace them with underscores. This also makes `.` and `..` safe.
        name = wanted = _UNSAFE.sub("_", part).rstrip(". ").ljust(len(part) or 1, "_")
        stem, dot, suffix = wanted.rpartition(".")
        while _fold_case(name) in folder.used_names:
            number = folder.used_names[_fold_case(wanted)] = folder.used_names[_fold_case(wanted)] + 1
            name = f"{stem} ({number}){dot}{suffix}" if stem else f"{wanted} ({number})"
        folder.used_names[_fold_case(name)] = 1
        self.count += 1
        return folder.path + name


def _fold_case(name: str) -> str:
    return unicodedata.normalize("NFD", name).casefold()
