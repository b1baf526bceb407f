"""The parts of the test suite. Markers and files put each test into one part; `pytest --part=NAME` runs that part.

`make test` runs the part `quick`, `.ci/run` runs all of `GATE`, and `make test-full` all of `FULL`. These are the
checks: their seeds are fixed. `make soak` searches with fresh seeds, and `make bench` measures speed.
"""

from pathlib import Path

IN_PROCESS = ("quick", "slow")

GATE = (*IN_PROCESS, "guarantees")
"""The parts that CI runs. None of their tests depends on the speed of the machine."""

WAITING = ("deploy", "long", "clients", "tools", "versions", "faults", "cluster", "nodes")
"""The parts with real processes, which wait much of their time. Those with the longest files come first."""

COMPUTING = ("models", "simulated", "exhaustive")
"""The parts that keep a core busy, and for which it does not matter when they get it."""

FULL = (*WAITING, *COMPUTING, "alone")

PARTS = (*GATE, *FULL, "soak", "bench")

SIM_SEED = "TRILITH_SIM_SEED"
"""Environment variable: the first seed of the simulators. It is 1, unless `make soak` or the user sets it."""

SLOW_FILES = frozenset(Path(__file__).with_name("slow_files.txt").read_text().split())
"""All tests of these files count as marked `slow`, so `make test` does not even import them."""

_TOOLS = tuple(f"tests/clients/{name}" for name in ("browser", "console", "test_prometheus", "test_site"))
_FAULTS = ("tests/probe/test_chaos.py", "tests/probe/test_make_chaos.py")


def part_of(test_id, markers):
    for part in ("bench", "soak", "alone"):
        if part in markers:
            return part
    if test_id.startswith("tests/deploy/"):
        return "deploy"
    if "simulated" in markers:
        return "simulated"
    if "guarantee" in markers and "[complete" not in test_id:  # for clients, the gate has only the degraded cluster
        return "guarantees"
    if test_id.startswith("tests/probe/test_library_versions.py"):
        return "versions"
    if "clients" in markers:
        return "tools" if test_id.startswith(_TOOLS) else "clients"
    if "long" in markers and "probe" in markers:
        return "faults" if test_id.startswith(_FAULTS) else "long"
    if "long" in markers:
        return "models"
    if "probe" in markers:
        return "cluster" if test_id.startswith("tests/probe/") else "nodes"
    if "exhaustive" in markers:
        return "exhaustive"
    return "slow" if "slow" in markers or test_id.partition("::")[0] in SLOW_FILES else "quick"


def parts_of(item):
    """The parts that run a test, its own first. `exhaustive` repeats the quick property tests with more examples, and
    `soak` repeats all tests that draw from the seed."""
    markers = {marker.name for marker in item.iter_markers()}
    parts = [own := part_of(item.nodeid, markers)]
    if own in IN_PROCESS and "hypothesis" in markers:
        parts.append("exhaustive")
    if own not in ("soak", "bench", "alone") and markers & {"hypothesis", "seeded", "simulated"}:
        parts.append("soak")
    return parts
