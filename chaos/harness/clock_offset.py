"""Runs a node process with a shifted wall clock: `python -P -m chaos.harness.clock_offset FILE python -P -m ROLE ...`.

FILE contains the offset as a signed 8-byte number of nanoseconds. The offset may change at any time, which makes the
clock jump. Only `time.time` and `time.time_ns` are shifted, because the nodes read the wall clock through them. The
monotonic clock is unchanged, as it is when an administrator or NTP sets a machine's clock (clock_gettime(2)).
"""

import mmap
import runpy
import struct
import sys
import time
from pathlib import Path

_OFFSET = struct.Struct("<q")


class ClockOffset:
    """The offset of a process's wall clock, shared with the test through a memory-mapped file."""

    def __init__(self, file: Path) -> None:
        if not file.exists():
            file.write_bytes(_OFFSET.pack(0))
        with file.open("r+b") as opened:
            self._map = mmap.mmap(opened.fileno(), _OFFSET.size)

    @property
    def ns(self) -> int:
        """The offset in nanoseconds."""
        return int(_OFFSET.unpack_from(self._map)[0])

    def set(self, seconds: float) -> None:
        """Set the clock to `seconds` ahead of the real time, or behind it if the value is negative."""
        _OFFSET.pack_into(self._map, 0, round(seconds * 1e9))


def shift_wall_clock(offset: ClockOffset) -> None:
    """Patch `time.time` and `time.time_ns` in this process so that they add `offset`."""
    true_ns = time.time_ns

    def time_ns() -> int:
        return true_ns() + offset.ns

    time.time_ns = time_ns
    time.time = lambda: time_ns() / 1e9


def clock_offset_command(file: Path) -> list[str]:
    """Return the command prefix that runs a node with the clock offset stored in `file`."""
    return [sys.executable, "-P", "-m", "chaos.harness.clock_offset", str(file)]


def main() -> None:
    """Shift the wall clock, and run the Python module that the rest of the command line specifies."""
    file, *line = sys.argv[1:]
    shift_wall_clock(ClockOffset(Path(file)))
    at = line.index("-m") + 1
    sys.argv = line[at:]
    runpy.run_module(line[at], run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main()
