"""The parts of the test suite. Markers and files put each test into one part; `pytest --part=NAME` runs that part.

`make test` runs the part `quick`, `.ci/run` adds `slow` and `guarantees`, and `make test-full` runs all others.
"""

IN_PROCESS = ("quick", "slow")

GATE = (*IN_PROCESS, "guarantees")
"""The parts that CI runs. Their seeds are fixed, and none of their tests depends on the speed of the machine."""

PARTS = (
    *GATE,
    "simulated",
    "cluster",
    "nodes",
    "exhaustive",
    "models",
    "faults",
    "long",
    "clients",
    "tools",
    "deploy",
    "versions",
)

SIM_SEED = "TRILITH_SIM_SEED"
"""Environment variable: the first seed of the simulator. Its default is random in the parts of `make test-full`,
and 1 everywhere else."""

FAULTS = "tests/probe/test_chaos.py"

_TOOLS = tuple(f"tests/clients/{name}" for name in ("browser", "console", "test_prometheus", "test_site"))


def part_of(test_id, markers):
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
        return "faults" if test_id.startswith(FAULTS) else "long"
    if "long" in markers:
        return "models"
    if "probe" in markers:
        return "cluster" if test_id.startswith("tests/probe/") else "nodes"
    return "exhaustive" if "exhaustive" in markers else "slow" if "slow" in markers else "quick"


def runs_in(part, item):
    """Whether a part runs the test. The part `exhaustive` repeats the quick property tests, with more examples."""
    markers = {marker.name for marker in item.iter_markers()}
    own = part_of(item.nodeid, markers)
    return own == part or (own in IN_PROCESS and part == "exhaustive" and "hypothesis" in markers)
