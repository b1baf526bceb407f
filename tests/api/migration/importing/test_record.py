"""The record of copies."""

from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from api.migration.importing import record as module
from api.migration.importing.record import ImportRecord
from cluster.errors import Refused

KEYS = st.sampled_from(["a", "a!", "a/", "b", "ü", "\U0001f600", "\uffff", "z"])


@given(st.lists(st.tuples(KEYS, st.integers(0, 5)), max_size=12), st.integers(1, 4), st.sets(KEYS))
@settings(suppress_health_check=[HealthCheck.function_scoped_fixture], max_examples=60, deadline=None)
def test_a_scan_finds_the_same_as_single_reads(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, rows: list[tuple[str, int]], scanned: int, asked: set[str]
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setattr(module, "SCAN_ROWS", scanned)
    with ImportRecord("source", "target") as record:
        record.forget_bucket("box")
        for key, number in rows:
            record.add("box", key, [(f"copy {number}", f"source {number}")])
        copies = record.scan("box")
        for key in sorted(asked):
            assert (
                copies(key)
                == record.get_copies("box", key)
                == {f"copy {n}": f"source {n}" for k, n in rows if k == key}
            )


def test_only_one_process_imports_from_a_store(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    with ImportRecord("source", "target"):
        with pytest.raises(Refused, match="another process"):
            ImportRecord("source", "target")
        with ImportRecord("source", "other"):
            pass
    with ImportRecord("source", "target"):
        pass


def test_an_unusable_state_folder_is_named_with_the_remedy(tmp_path, monkeypatch):
    (tmp_path / "file").touch()
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "file"))
    with pytest.raises(Refused, match=r"cannot write the import record in .*file.*set XDG_STATE_HOME"):
        ImportRecord("source", "target")
