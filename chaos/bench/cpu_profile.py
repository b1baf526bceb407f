"""Samples processes with `perf`, and groups their CPU time by cause.

Linux distributions strip the symbols of the inner loops from OpenSSL and the C library. The profiler therefore first
samples a short program for each such loop, and records the addresses at which that program spends its time.
"""

import re
import subprocess
import sys
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from subprocess import PIPE

from chaos.harness.programs import run_program
from cluster.errors import Refused

CAUSES = ("Python", "kernel", "TLS", "MD5", "SHA-256", "BLAKE3", "copies", "other")
"""The categories into which CPU time is grouped. `copies` counts only memory copies outside the kernel. `TLS` is all of
OpenSSL except MD5 and SHA-256."""

_PATTERNS = {  # matched against "FILE FUNCTION"; the first matching pattern wins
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
# Fewer `perf` samples than this at one code address may come from the Python interpreter's startup.
_LOOP_SAMPLES_MIN = 5


class Profiler:
    """Profiles processes with `perf`, and keeps the last recording in `folder`.

    All methods raise Refused (ProgramFailed) if `perf` fails.
    """

    def __init__(self, folder: Path) -> None:
        self._file = folder / "perf.data"
        self._record = "perf", "record", "--event=cpu-clock", "--no-buildid", f"--output={self._file}"
        self._pids = ""
        self._causes_by_address: dict[str, str] = {}
        for cause, loop in _LOOPS.items():
            run_program(*self._record, "--freq=10000", "--", sys.executable, "-I", "-S", "-c", _PRELUDE + loop)
            for location, count in self._read_samples().items():
                if count >= _LOOP_SAMPLES_MIN and re.match(r"lib(c|crypto)\.\S+ 0x", location):
                    self._causes_by_address[location] = cause

    @contextmanager
    def recording(self, pids: Iterable[int]) -> Iterator[None]:
        """Sample the processes `pids` while the context is active.

        `perf` records all processes, because threads start and exit during the recording. The report is filtered by
        pid.
        """
        self._pids = ",".join(map(str, pids))
        line = [*self._record, "--freq=999", "--all-cpus", "--", "sh", "-c", "echo; cat"]
        with subprocess.Popen(line, stdin=PIPE, stdout=PIPE, stderr=PIPE, text=True) as perf:  # noqa: S603
            assert perf.stdout is not None
            perf.stdout.readline()  # waits until perf is sampling; it then samples until `cat` exits
            yield
            error = perf.communicate()[1]
        if perf.returncode:
            raise Refused("ProgramFailed", f"perf exited with code {perf.returncode}: {error.strip()}")

    def cpu_fractions_by_category(self) -> dict[str, float]:
        """Return the fraction of the last recording's CPU time that falls into each category of `CAUSES`, such as
        Python, kernel or TLS."""
        return compute_cpu_fractions_by_category(self._read_samples(f"--pid={self._pids}"), self._causes_by_address)

    def _read_samples(self, *filters: str) -> Counter[str]:
        options = "--stdio", "--quiet", "--sort=pid,dso,symbol", "--fields=sample,dso,symbol", "--field-separator=;"
        return parse_report(run_program("perf", "report", f"--input={self._file}", *options, *filters))


def parse_report(report: str) -> Counter[str]:
    """Parse the output of `perf report`, and return the number of samples for each "FILE FUNCTION".

    For a function without a symbol, FUNCTION is its block of 256 addresses.
    """
    samples: Counter[str] = Counter()
    for count, file, function in re.findall(r"^ *(\d+) *;(\S+) *;\[.\] ([^\s;]+)", report, re.MULTILINE):
        samples[f"{file} {function[:-2] if function.startswith('0x') else function}"] += int(count)
    return samples


def compute_cpu_fractions_by_category(samples: Counter[str], causes_by_address: Mapping[str, str]) -> dict[str, float]:
    """Return the fraction of the `perf` samples that falls into each category of `CAUSES`. `causes_by_address` maps
    address blocks without symbols to their categories.

    Raises Refused (ProgramFailed) if there are no kernel samples, which happens when `perf` does not run as root.
    """
    counts: Counter[str] = Counter()
    for location, count in samples.items():
        matching = (cause for cause, pattern in _PATTERNS.items() if re.search(pattern, location, re.IGNORECASE))
        counts[causes_by_address.get(location) or next(matching, "other")] += count
    if not counts["kernel"]:
        raise Refused("ProgramFailed", "perf recorded no time in the kernel; run the profile as root")
    return {cause: counts[cause] / counts.total() for cause in CAUSES}
