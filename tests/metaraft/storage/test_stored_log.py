"""The database and the log of an earlier release lead to the same rows, to the byte: members of two versions work side
by side, and a successor may be sent the log from the first entry."""

import json
from pathlib import Path

import pytest

from tests.stored import set_hashes, unpack

RECORDED = json.loads(Path(set_hashes.__file__).with_name("set-hashes.json").read_text())
LEVELS = {"cluster-1": 1, "owners-1": 1, "cluster-2": 2}


@pytest.mark.parametrize("name", LEVELS)
def test_the_database_of_an_older_program_opens_with_the_same_set_hash(name: str, tmp_path: Path) -> None:
    unpack(name, tmp_path)
    state = set_hashes.of_database(tmp_path)
    assert state == RECORDED[name]["state"]
    assert state["level"] == LEVELS[name]


@pytest.mark.parametrize("name", LEVELS)
def test_a_member_that_applies_an_older_programs_log_has_the_same_rows(name: str, tmp_path: Path) -> None:
    unpack(name, tmp_path)
    recorded = RECORDED[name]
    state, history = set_hashes.of_journal(tmp_path, recorded["state"]["applied"])
    assert history == recorded["history"]
    assert state == recorded["state"]
