"""`make chaos` passes on the product, fails if a planted defect loses a write, and leaves nothing behind."""

import os
import re
import signal
import subprocess
import sys
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from tests import folders
from tests.manual import runs, words
from tests.procfs import open_files

pytestmark = [pytest.mark.probe, pytest.mark.long]

ROOT = Path(__file__).parents[2]

PLANT_MUTANT = f"""
import runpy, sys

if "chunkd" in sys.orig_argv:
    planted = runpy.run_path({str(Path(__file__).with_name("forgetful_daemon.py"))!r})["MUTANT"].patched_into_product()
    planted.__enter__()
"""


@pytest.fixture
def temporary():
    with folders.short_folder() as made:
        yield made


@contextmanager
def make_chaos(temporary, **variables):
    """Start `make chaos` for one kill of each kind, in this Python environment and in its own process group."""
    line = ["env", "--default-signal"]  # tests in the background or under nohup ignore some signals
    line += [*words("make chaos"), "--no-print-directory", "INSTALLED=", f"BIN={Path(sys.executable).parent}"]
    with subprocess.Popen(
        [*line, "ARGS=--minutes 0 --seed 1"],
        cwd=ROOT,
        env=os.environ | {"TMPDIR": str(temporary)} | variables,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        process_group=0,
    ) as process:
        try:
            yield process
        finally:
            process.terminate()


def processes_using(folder):
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if any(name.startswith(str(folder)) for name in open_files(int(process.name))):
                found.append(process.name)
    return found


def figure(output, label):
    return int(re.search(rf"^{label} +([\d,]+)", output, re.MULTILINE)[1].replace(",", ""))


@runs("README.md", only="make chaos")
def test_each_kind_of_node_is_killed_and_each_write_is_read_back(temporary):
    with make_chaos(temporary, TRILITH_APPLY="/the/file/of/another/cluster") as process:
        output = process.communicate()[0]
    assert process.returncode == 0, output
    for victim in (r"meta-\d, the leader", r"meta-\d, a metadata member", "chunk-1", "api-1", "all"):
        assert re.search(f"kill -9 {victim}", output), output
    assert figure(output, "Read back") == figure(output, "Acknowledged") > 5
    assert output.splitlines()[-1].startswith("PASSED: ")
    assert (list(temporary.iterdir()), processes_using(temporary)) == ([], [])


def test_it_fails_if_a_planted_defect_loses_a_write(temporary, tmp_path):
    (tmp_path / "sitecustomize.py").write_text(PLANT_MUTANT)
    with make_chaos(temporary, PYTHONPATH=str(tmp_path)) as process:
        output = process.communicate()[0]
    assert process.returncode != 0, output
    assert 0 < figure(output, "Lost") == figure(output, "Acknowledged") - figure(output, "Read back")
    assert re.search(r"^FAILED: [\d,]+ acknowledged writes? could not be read back", output, re.MULTILINE)
    (kept,) = temporary.iterdir()
    assert f"kept for inspection: {kept}" in output
    assert processes_using(temporary) == []


@pytest.mark.parametrize(
    ("moment", "number"), [("starting", signal.SIGINT), ("kill -9", signal.SIGINT), ("kill -9", signal.SIGHUP)]
)
def test_repeated_signals_leave_no_process_and_no_folder(temporary, moment, number):
    with make_chaos(temporary) as process:
        assert any(moment in line for line in process.stdout)
        assert moment == "starting" or processes_using(temporary)
        while any(temporary.glob("*/c/run/*.pid")) or moment == "starting":
            os.killpg(process.pid, number)
            moment = ""
            with suppress(subprocess.TimeoutExpired):
                process.wait(0.2)
        output = process.stdout.read()
    assert "Aborted!" in output
    assert "Traceback" not in output
    assert (list(temporary.iterdir()), processes_using(temporary)) == ([], [])
