"""A child process saves and reads the snapshot for the comparison of counters, so its failure cannot end the check."""

import sys
from types import SimpleNamespace

import pytest

from api.admin.local.counters import compare_counters


@pytest.mark.exhaustive
def test_an_error_of_the_child_is_reported(tmp_path, capfd):
    assert compare_counters(SimpleNamespace(base=str(tmp_path))) is None
    assert "cluster.toml" in capfd.readouterr().err


def test_a_crash_of_the_child_is_reported(tmp_path, monkeypatch, capfd):
    crashing = tmp_path / "python"
    crashing.write_text("#!/bin/sh\nulimit -c 0\nkill -SEGV $$\n")
    crashing.chmod(0o700)
    monkeypatch.setattr(sys, "executable", str(crashing))
    assert compare_counters(SimpleNamespace(base=str(tmp_path))) is None
    assert "ended by signal 11" in capfd.readouterr().err
