"""The session of the README's quick start, run as it is written there."""

import os
import re
import shlex
import subprocess
from pathlib import Path

import pytest

from chaos.harness.local_cluster import LocalCluster
from tests.driver import TRILITH

README = (Path(__file__).parents[2] / "README.md").read_text("utf-8")
TIME = re.compile(r"\d{4}-\d\d-\d\dT[\d:.]+Z")


@pytest.mark.probe
def test_the_commands_print_what_the_readme_shows(cluster: LocalCluster, tmp_path: Path) -> None:
    lines = re.search(r"^\$ \. \.venv/bin/activate\n(.*?)^```", README, re.MULTILINE | re.DOTALL)[1].splitlines()
    script = [f'trilith() {{ {shlex.join(TRILITH)} "$@"; }}', *(line[2:] for line in lines if line.startswith("$ "))]
    shown = "".join(f"{line}\n" for line in lines if not line.startswith("$ "))
    environment = os.environ | {"TRILITH_DIR": str(cluster.folder)}
    printed = subprocess.check_output(["sh", "-ec", "\n".join(script)], cwd=tmp_path, env=environment, text=True)
    assert TIME.sub("TIME", printed) == TIME.sub("TIME", shown)
