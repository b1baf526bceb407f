"""Reads user-supplied text files: secrets, certificates, lists and documents.

A file is read completely or refused, never truncated. It may have any encoding that `cluster.text.decode_text`
supports. The name `-` means standard input. All errors are OSError, and never quote the content.
"""

import errno
import sys
from collections.abc import Callable
from pathlib import Path

from cluster.errors import Refused
from cluster.text import decode_text, human_bytes

BYTES_MAX = 4 * 1024 * 1024
"""The size limit of an input file. It stops a command that was given a device or an archive by mistake."""


class UnusableFile(OSError):
    """The file is readable, but unsuitable as input: too large, not text, or with too many lines."""

    def __init__(self, file: str | Path, reason: str) -> None:
        super().__init__(errno.EINVAL, reason, input_file_name(file))

    def __str__(self) -> str:
        return f"{self.filename}: {self.strerror}"


def input_file_name(file: str | Path) -> str:
    """Return the name by which messages refer to an input file."""
    return "standard input" if file == "-" else str(file)


def read_bytes(file: str | Path, bytes_max: int = BYTES_MAX) -> bytes:
    """Read an input file as bytes."""
    if file == "-":
        content = sys.stdin.buffer.read(bytes_max + 1)
    else:
        with open(file, "rb") as opened:
            content = opened.read(bytes_max + 1)
    if len(content) > bytes_max:
        raise UnusableFile(file, f"the file has more than {human_bytes(bytes_max)}")
    return content


def read_text(file: str | Path, bytes_max: int = BYTES_MAX) -> str:
    """Read an input file as text, without its byte-order mark."""
    try:
        text = decode_text(read_bytes(file, bytes_max))
    except UnicodeDecodeError:
        raise UnusableFile(file, "the file's encoding is not supported; save it as UTF-8") from None
    if "\0" in text:
        raise UnusableFile(file, "the file is not text, or its encoding is not supported; save it as UTF-8")
    return text


def read_secret(file: str | Path) -> str:
    """Read a one-line password or token, without surrounding white space. An empty file yields an empty string."""
    # At a terminal, read only up to the first Enter.
    secret = (sys.stdin.readline() if file == "-" and sys.stdin.isatty() else read_text(file)).strip()
    if "\n" in secret or "\r" in secret:
        raise UnusableFile(file, "the file has several lines, but a secret must be a single line")
    return secret


def read_nonempty_file[T: (str, bytes)](read: Callable[[str], T], file: str, what: str) -> T:
    """Read a file with `read_text` or `read_bytes`. Raises Refused (EmptyFile) if it has only white space."""
    content = read(file)
    if not content.strip():
        raise Refused("EmptyFile", f"{input_file_name(file)} has no {what} in it")
    return content
