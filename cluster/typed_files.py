"""Reads the files that people type: secrets, certificates, lists and documents.

A file is read whole or refused, never cut off. It may have any encoding of `cluster.text.decode_text`. The string `-`
names standard input. All errors are OSError, and quote nothing of the content.
"""

import errno
import sys
from collections.abc import Callable
from pathlib import Path

from cluster.errors import Refused
from cluster.text import decode_text, human_bytes

BYTES_MAX = 4 * 1024 * 1024
"""Far more than a typed file has. It stops a command that was given a device or an archive by mistake."""


class UnusableFile(OSError):
    """The file can be read, but its content is not what people type."""

    def __init__(self, file: str | Path, reason: str) -> None:
        super().__init__(errno.EINVAL, reason, name_of(file))

    def __str__(self) -> str:
        return f"{self.filename}: {self.strerror}"


def name_of(file: str | Path) -> str:
    """The name of a file in messages."""
    return "standard input" if file == "-" else str(file)


def read_bytes(file: str | Path, bytes_max: int = BYTES_MAX) -> bytes:
    """The content, for a parser that detects the encoding itself."""
    if file == "-":
        content = sys.stdin.buffer.read(bytes_max + 1)
    else:
        with open(file, "rb") as opened:
            content = opened.read(bytes_max + 1)
    if len(content) > bytes_max:
        raise UnusableFile(file, f"it has more than {human_bytes(bytes_max)}")
    return content


def read_text(file: str | Path, bytes_max: int = BYTES_MAX) -> str:
    """The text, without its byte-order mark."""
    try:
        text = decode_text(read_bytes(file, bytes_max))
    except UnicodeDecodeError:
        text = None
    if text is None or "\0" in text:  # UTF-16 without a byte-order mark is valid UTF-8
        raise UnusableFile(file, "it is not text; save it as UTF-8")
    return text


def read_secret(file: str | Path) -> str:
    """The one line of a password or a token, without the white space around it. It is empty for an empty file."""
    # At a terminal, Enter ends the secret.
    secret = (sys.stdin.readline() if file == "-" and sys.stdin.isatty() else read_text(file)).strip()
    if "\n" in secret or "\r" in secret:
        raise UnusableFile(file, "it has several lines, and a secret has one")
    return secret


def read_required[T: (str, bytes)](read: Callable[[str], T], file: str, what: str) -> T:
    """Read a file with `read_text` or `read_bytes`. Raises Refused (EmptyFile) if it has only white space."""
    content = read(file)
    if not content.strip():
        raise Refused("EmptyFile", f"{name_of(file)} has no {what} in it")
    return content
