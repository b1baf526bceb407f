"""Tests use no randomness without a seed, so that a failure can be repeated."""

import re
from pathlib import Path

import pytest

from tests.seeded import random_bytes

TESTS = Path(__file__).parent

UNSEEDED = re.compile(
    r"\b(urandom|getrandom|uuid4|SystemRandom)\(|^(import|from) (secrets|random(?! import Random$))\b|\bRandom\(\)",
    re.MULTILINE,
)
"""The randomness of the system, and the module `random`, whose functions share a generator without a seed."""

ALLOWED = {
    "conftest.py",  # names of folders
    "soak.py",  # fresh seeds, which the report prints
    "clients/browser/scenario.py",  # names of buckets that several programs create in one cluster
    "clients/scenarios/steps.py",  # the same
    "test_seeded.py",
}


@pytest.mark.slow
def test_no_test_uses_randomness_without_a_seed() -> None:
    found = {str(file.relative_to(TESTS)) for file in TESTS.rglob("*.py") if UNSEEDED.search(file.read_text())}
    assert not found - ALLOWED, "use tests.seeded.random_bytes, or `from random import Random` with a seed"


@pytest.mark.parametrize(
    "line", ["os.urandom(8)", "import secrets", "import random", "from random import choice", "Random().random()"]
)
def test_randomness_without_a_seed_is_found(line: str) -> None:
    assert UNSEEDED.search(line)


def test_seeded_bytes_differ_between_calls_and_not_between_runs() -> None:
    assert [random_bytes(4).hex() for _ in range(2)] == ["0bc07cf7", "6e413c9a"]
