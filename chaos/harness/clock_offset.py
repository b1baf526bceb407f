"""Runs a role with a wrong wall clock: `python -P -m chaos.harness.clock_offset FILE python -P -m ROLE ...`.

FILE has the offset, a signed number of nanoseconds in 8 bytes, and may change at any time: the clock then jumps. Only
`time.time` and `time.time_ns` are shifted, which is how the roles read the clock. The monotonic clock is unchanged, as
when an administrator or NTP sets a machine's clock (clock_gettime(2)).
"""

import mmap
import runpy
import struct
import sys
import time
from pathlib import Path

_OFFSET = struct.Struct("<q")


class Offset:
    """The offset of a clock, shared through a file."""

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
        """Let the clock jump to this many seconds ahead of the true time, or behind it if negative."""
        _OFFSET.pack_into(self._map, 0, round(seconds * 1e9))


def shift(offset: Offset) -> None:
    """Shift this process's wall clock from now on."""
    true_ns = time.time_ns

    def time_ns() -> int:
        return true_ns() + offset.ns

    time.time_ns = time_ns
    time.time = lambda: time_ns() / 1e9


def command(file: Path) -> list[str]:
    """The command that is put before a role's own command line."""
    return [sys.executable, "-P", "-m", "chaos.harness.clock_offset", str(file)]


def main() -> None:
    """Run the role that the rest of the command line names."""
    file, *line = sys.argv[1:]
    shift(Offset(Path(file)))
    at = line.index("-m") + 1
    sys.argv = line[at:]
    runpy.run_module(line[at], run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main()
