"""Samples processes with `perf`, and groups their CPU time by cause.

Distributions strip the names of the inner loops from OpenSSL and the C library. So the profiler first samples a short
program for each such loop, and notes the addresses at which that program spends its time.
"""

import re
import subprocess
import sys
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from subprocess import PIPE

from chaos.harness.programs import output_of
from cluster.errors import Refused

CAUSES = ("Python", "kernel", "TLS", "MD5", "SHA-256", "BLAKE3", "copies", "other")
"""`copies` counts only copies outside the kernel. `TLS` is all of OpenSSL except the two digests."""

_PATTERNS = {  # the first one that matches "FILE FUNCTION" decides
    "kernel": r"^\[(?!vdso|unknown)",
    "MD5": r" .*md5",
    "SHA-256": r" .*sha256",
    "BLAKE3": r"blake3",
    "copies": r" .*mem(cpy|move)",
    "TLS": r"^(libssl|libcrypto|_ssl)",
    "Python": r"^(lib)?python",
}
_LOOPS = {
    "MD5": "for _ in range(100): hashlib.md5(data)",
    "SHA-256": "for _ in range(100): hashlib.sha256(data)",
    "copies": "for size in [2**11, 2**14, 2**20] * 500:\n for _ in range(2**20 // size): data[:size] = other[:size]",
}
_PRELUDE = "import hashlib; data, other = (memoryview(bytearray(b'x' * 2**20)) for _ in range(2))\n"
_LOOP_SAMPLES_MIN = 5  # the start of the program leaves fewer samples at any address


class Profiler:
    """Keeps its last recording in `folder`. All methods raise Refused (ProgramFailed) if `perf` fails."""

    def __init__(self, folder: Path) -> None:
        self._file = folder / "perf.data"
        self._record = "perf", "record", "--event=cpu-clock", "--no-buildid", f"--output={self._file}"
        self._pids = ""
        self._unnamed: dict[str, str] = {}
        for cause, loop in _LOOPS.items():
            output_of(*self._record, "--freq=10000", "--", sys.executable, "-I", "-S", "-c", _PRELUDE + loop)
            for place, count in self._samples().items():
                if count >= _LOOP_SAMPLES_MIN and re.match(r"lib(c|crypto)\.\S+ 0x", place):
                    self._unnamed[place] = cause

    @contextmanager
    def recording(self, pids: Iterable[int]) -> Iterator[None]:
        """Sample these processes during the context. `perf` records all processes, because threads come and go."""
        self._pids = ",".join(map(str, pids))
        line = [*self._record, "--freq=999", "--all-cpus", "--", "sh", "-c", "echo; cat"]
        with subprocess.Popen(line, stdin=PIPE, stdout=PIPE, stderr=PIPE, text=True) as perf:  # noqa: S603
            assert perf.stdout is not None
            perf.stdout.readline()  # perf samples from the start of its command until `cat` ends
            yield
            error = perf.communicate()[1]
        if perf.returncode:
            raise Refused("ProgramFailed", f"perf ended with code {perf.returncode}: {error.strip()}")

    def shares(self) -> dict[str, float]:
        """The share of each cause in the last recording."""
        return shares_of(self._samples(f"--pid={self._pids}"), self._unnamed)

    def _samples(self, *filters: str) -> Counter[str]:
        options = "--stdio", "--quiet", "--sort=pid,dso,symbol", "--fields=sample,dso,symbol", "--field-separator=;"
        return parse_report(output_of("perf", "report", f"--input={self._file}", *options, *filters))


def parse_report(report: str) -> Counter[str]:
    """The number of samples for each "FILE FUNCTION". A block of 256 addresses stands for a function without a name."""
    samples: Counter[str] = Counter()
    for count, file, function in re.findall(r"^ *(\d+) *;(\S+) *;\[.\] ([^\s;]+)", report, re.MULTILINE):
        samples[f"{file} {function[:-2] if function.startswith('0x') else function}"] += int(count)
    return samples


def shares_of(samples: Counter[str], unnamed: Mapping[str, str]) -> dict[str, float]:
    """The share of each cause. `unnamed` has the causes of blocks of addresses. Raises Refused (ProgramFailed)."""
    counts: Counter[str] = Counter()
    for place, count in samples.items():
        matching = (cause for cause, pattern in _PATTERNS.items() if re.search(pattern, place, re.IGNORECASE))
        counts[unnamed.get(place) or next(matching, "other")] += count
    if not counts["kernel"]:
        raise Refused("ProgramFailed", "perf has recorded no time in the kernel; run the profile as root")
    return {cause: counts[cause] / counts.total() for cause in CAUSES}
