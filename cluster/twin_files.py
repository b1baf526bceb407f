"""A disk's irreplaceable one-line files. Each is stored twice, as `NAME` and `NAME.copy`, with a checksum.

The checksum is a CRC32, encoded as 32 spaces and tabs at the end of the line, because earlier releases refuse any other
addition. Those releases replace only `NAME`, with a complete line that has no checksum. So `NAME` takes precedence
unless it is damaged, and a writer replaces it first.
"""

import os
import zlib
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import msgspec

from cluster.errors import UNDECODABLE

FORMAT_NAME = "format"
"""The name of the file that identifies a folder as a disk (`chunkd.store.layout`)."""

_BLANKS = bytes.maketrans(b"01", b" \t")


def duplicate_file_paths(path: Path) -> tuple[Path, Path]:
    """Return the paths of both copies of a file, in the order in which they are read and written."""
    return path, path.with_name(f"{path.name}.copy")


def has_format_file(folder: Path | str) -> bool:
    """Return whether a folder contains either copy of a disk's format file, valid or not."""
    return any(map(os.path.exists, duplicate_file_paths(Path(folder, FORMAT_NAME))))


def find_disks_in_subfolders(folder: Path) -> list[Path]:
    """Return the subfolders that contain a disk's format file, sorted by name."""
    return sorted(filter(has_format_file, folder.glob("*")))


def encode_checksummed_line(text: bytes) -> bytes:
    """Return the file content for this text: the text, its whitespace-encoded checksum, and a newline."""
    return text + f"{zlib.crc32(text):032b}\n".encode().translate(_BLANKS)


def decode_checksummed_line(content: bytes) -> bytes:
    """Verify the checksum in a file's content and return the text. Raises DecodeError if it is damaged or truncated."""
    text = content.rstrip()
    if content not in (encode_checksummed_line(text), text + b"\n"):
        raise msgspec.DecodeError("the file's checksum is wrong")
    return text


def read_duplicated_file[T](path: Path, parse: Callable[[bytes], T]) -> T:
    """Read and parse the first valid copy of a duplicated file.

    Raises FileNotFoundError or NotADirectoryError only if both copies are missing. For other failures, raises another
    OSError or one of UNDECODABLE.
    """
    try:
        return parse(decode_checksummed_line(path.read_bytes()))
    except FileNotFoundError, NotADirectoryError:
        return parse(decode_checksummed_line(duplicate_file_paths(path)[1].read_bytes()))
    except (OSError, *UNDECODABLE):
        with suppress(FileNotFoundError):
            return parse(decode_checksummed_line(duplicate_file_paths(path)[1].read_bytes()))
        raise


def outdated_file_copies(path: Path, text: bytes) -> list[Path]:
    """Return the paths of the copies that do not contain this text with its checksum."""
    return [one for one in duplicate_file_paths(path) if not _has_content(one, encode_checksummed_line(text))]


def _has_content(path: Path, content: bytes) -> bool:
    with suppress(OSError):
        return path.read_bytes() == content
    return False
