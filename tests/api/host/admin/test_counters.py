"""A child process saves and reads the snapshot for the comparison of counters, so its failure cannot end the check."""

import signal
import subprocess
import sys
from types import SimpleNamespace

import pytest

from api.host.admin.counters import compare_counters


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
    assert "killed by signal 11" in capfd.readouterr().err


def test_an_interrupted_check_lets_its_child_clean_up(tmp_path, monkeypatch):
    def interrupted(child):
        child.stdout.readline()
        raise KeyboardInterrupt

    waiting = tmp_path / "python"
    waiting.write_text(f"#!/bin/sh\ntrap 'touch {tmp_path}/cleaned; exit' INT\necho\nwhile sleep 0.05; do :; done\n")
    waiting.chmod(0o700)
    monkeypatch.setattr(sys, "executable", str(waiting))
    monkeypatch.setattr(subprocess.Popen, "communicate", interrupted)
    previous = signal.signal(signal.SIGINT, signal.default_int_handler)  # a shell cannot trap an ignored signal
    with pytest.raises(KeyboardInterrupt):
        compare_counters(SimpleNamespace(base=str(tmp_path)))
    signal.signal(signal.SIGINT, previous)
    assert (tmp_path / "cleaned").exists()
