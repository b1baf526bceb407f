"""Parses the strace recording of one member, which contains all system calls that change files and all
acknowledgements.

The member (`python -m metaraft`) is the only member of its cluster. Its client runs under the same strace, and writes a
line to a marker file after each acknowledgement. The recording therefore has calls and acknowledgements in the order in
which the kernel stopped the processes: if an acknowledgement is recorded before a call, the member sent it before that
call.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path, PurePath

TRACED_CALLS = (
    "openat,lseek,write,writev,pwrite64,pwritev,pwritev2,ftruncate,fallocate,fdatasync,fsync,msync,sync_file_range,"
    "rename,renameat,renameat2,unlink,unlinkat,link,linkat,symlink,symlinkat,truncate,copy_file_range,sendfile"
)
"""The system calls to trace: all calls that change a file or a file position. Memory maps can be ignored, because the
database maps its file read-only."""

STRING_BYTES_MAX = 1 << 24


@dataclass(frozen=True, slots=True)
class SystemCall:
    """The start or the end (if `ended`) of a system call.

    `argument` is the text between the parentheses in strace's output, with strings in hex.
    """

    thread: int
    name: str
    argument: str
    result: int
    ended: bool


@dataclass(frozen=True, slots=True)
class Acknowledgement:
    """The event that the client received the acknowledgement of an operation."""

    operation: int


_LINE = re.compile(r"^(\d+) +(.*)$")
_COMPLETE_CALL = re.compile(r"^(\w+)\((.*)\) += (-?\d+)", re.DOTALL)
_UNFINISHED_CALL = re.compile(r"^(\w+)\((.*) <unfinished \.\.\.>$", re.DOTALL)
_RESUMED_CALL = re.compile(r"^<\.\.\. (\w+) resumed>(.*)\) += (-?\d+)", re.DOTALL)


def parse_system_calls(record: Path) -> Iterator[SystemCall]:
    """Parse the output of `strace -f -y -xx`, and yield one event for the start and one for the end of each system
    call."""
    begun: dict[int, tuple[str, str]] = {}
    with record.open() as lines:
        for line in lines:
            found = _LINE.match(line.rstrip("\n"))
            if found is None:
                raise ValueError(f"{record}: {line[:200]!r} is not a line of strace output")
            thread, rest = int(found[1]), found[2]
            if complete := _COMPLETE_CALL.match(rest):
                yield SystemCall(thread, complete[1], complete[2], 0, ended=False)
                yield SystemCall(thread, complete[1], complete[2], int(complete[3]), ended=True)
            elif unfinished := _UNFINISHED_CALL.match(rest):
                begun[thread] = unfinished[1], unfinished[2]
                yield SystemCall(thread, unfinished[1], unfinished[2], 0, ended=False)
            elif resumed := _RESUMED_CALL.match(rest):
                name, argument = begun.pop(thread)
                yield SystemCall(thread, name, argument + resumed[2], int(resumed[3]), ended=True)


def parse_string_arguments(argument: str) -> list[bytes]:
    """Return the decoded strings in a system call's arguments. Raises ValueError if strace truncated a string."""
    found = re.findall(r'"((?:\\x[0-9a-f]{2})*)"(\.\.\.)?', argument)
    if any(more for _, more in found):
        raise ValueError("the recording contains a truncated string; run strace with a larger value for -s")
    return [_unhex(text) for text, _ in found]


def parse_descriptor_path(argument: str) -> PurePath | None:
    """Return the path of the file descriptor that is a system call's first argument, or None if there is none."""
    found = re.match(r"-?\w+<((?:\\x[0-9a-f]{2}|[^>\\])*)>", argument)
    return PurePath(_decode_path(found[1])) if found else None


def parse_integer_arguments(argument: str) -> list[int]:
    """Return the integers among a system call's arguments. The first integer is the file descriptor."""
    flat = re.sub(r'"[^"]*"|<[^>]*>|\[.*\]|\{.*\}', "", argument)
    return [int(part) for part in (piece.strip() for piece in flat.split(",")) if re.fullmatch(r"-?\d+", part)]


def _unhex(text: str) -> bytes:
    return bytes.fromhex(text.replace("\\x", ""))


def _decode_path(text: str) -> str:
    return _unhex(text).decode() if text.startswith("\\x") else text
