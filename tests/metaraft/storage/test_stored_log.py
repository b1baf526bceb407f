"""The database and the log of an earlier release lead to the same rows, to the byte: members of two versions work side
by side, and a successor may be sent the log from the first entry."""

import json
from pathlib import Path

import pytest

from cluster.feature_level import LEVEL
from metaraft.rows.rewrites import decode_queued
from metaraft.rows.schema import Kind
from tests.stored import set_hashes, unpack
from tests.stored.releases import RELEASES

RECORDED = json.loads(Path(set_hashes.__file__).with_name("set-hashes.json").read_text())
LEVELS = {"owners-1": 1} | {f"cluster-{number}": release.level for number, release in enumerate(RELEASES, 1)}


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


@pytest.mark.parametrize("number", range(1, len(RELEASES) + 1))
def test_the_database_of_each_killed_store_lacks_the_users_of_its_log(number: int, tmp_path: Path) -> None:
    unpack(f"killed-{number}", tmp_path)
    stored = set_hashes.of_database(tmp_path / "cluster")
    assert stored["level"] == RELEASES[number - 1].level
    assert not any(key[0] == Kind.USER for key in set_hashes.rows_of(tmp_path / "cluster"))
    replayed, _ = set_hashes.of_journal(tmp_path / "cluster", stored["applied"] + 30)
    assert replayed["applied"] == stored["applied"] + 30


def test_the_cluster_of_level_3_has_every_kind_of_row_and_half_a_rewrite(tmp_path: Path) -> None:
    unpack("cluster-3", tmp_path)
    rows = set_hashes.rows_of(tmp_path)
    kinds = {Kind(key[0]) for key in rows} | {Kind.LOCAL}
    assert kinds == set(Kind) if LEVEL == 3 else len(kinds) == 67  # only a later level may add kinds
    (queued,) = (decode_queued(row) for key, row in rows.items() if key[0] == Kind.REWRITE)
    assert 0 < queued.draft.staged_bytes < queued.size
