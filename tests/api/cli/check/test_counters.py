"""The comparison of counters reads its snapshot in a child process, so a corrupt snapshot cannot end the check."""

import sys
from types import SimpleNamespace

import pytest

from api.cli.check import counters


@pytest.fixture
def config(tmp_path, monkeypatch):
    """The configuration of a cluster whose snapshot is no database."""
    monkeypatch.setattr(counters, "save_snapshot", lambda _config, file, *_, **__: file.write_bytes(bytes(8192)))
    return SimpleNamespace(run="", path=lambda _: tmp_path)


def test_an_unreadable_snapshot_is_reported_and_removed(config, tmp_path, capfd):
    assert counters.compare_counters(config) is None
    assert "StoreRot" in capfd.readouterr().err
    assert list(tmp_path.iterdir()) == []


def test_a_crash_of_the_reader_is_reported(config, tmp_path, monkeypatch, capfd):
    crashing = tmp_path / "python"
    crashing.write_text("#!/bin/sh\nulimit -c 0\nkill -SEGV $$\n")
    crashing.chmod(0o700)
    monkeypatch.setattr(sys, "executable", str(crashing))
    assert counters.compare_counters(config) is None
    assert "ended by signal 11" in capfd.readouterr().err
