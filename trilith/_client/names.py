"""The name of an object, and the check that a text can be the name of a file."""

import ntpath
import sys
from dataclasses import dataclass

from trilith._errors import Refused
from trilith._protocol.folder_names import KeySelection


@dataclass(frozen=True)
class Name:
    """A bucket together with a key or a key prefix, which may be empty. `version` is None for the current version.

    `is_partial` means that the user has asked for all keys that begin with `key`. Raises Refused (InvalidKey) if the
    name is not valid UTF-8.
    """

    bucket: str
    key: str
    version: str | None = None
    is_partial: bool = False

    def __post_init__(self) -> None:
        text = f"{self}{self.version or ''}"
        try:
            text.encode()
        except UnicodeEncodeError:
            shown = text.encode("utf-8", sys.getfilesystemencodeerrors())
            raise Refused("InvalidKey", f"{shown!r} is not valid UTF-8; object keys must be UTF-8") from None

    def __str__(self) -> str:
        return f"{self.bucket}/{self.key}"

    @property
    def selection(self) -> KeySelection:
        """The keys that this name selects in a command that works on several objects."""
        return KeySelection(self.key, self.is_partial)


def is_valid_file_name(name: str) -> bool:
    """Return whether the text is a valid name for an ordinary file on this system, without being reinterpreted."""
    if sys.platform == "win32" and ("\\" in name or ":" in name or ntpath.isreserved(name)):
        return False
    return name not in ("", ".", "..") and "\0" not in name and len(name.encode()) <= 255
