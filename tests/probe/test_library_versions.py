"""A cluster serves with the lowest and with the newest versions of the libraries that pyproject.toml allows."""

import hashlib
import os
import re
import subprocess
import sys
import tomllib
import venv
from pathlib import Path

import pytest

from tests.folders import DISK, short_folder

pytestmark = [pytest.mark.probe, pytest.mark.long]

ROOT = Path(__file__).parents[2]
DATA = hashlib.shake_128(b"versions").digest(300_000)


def lowest(requirement: str) -> str:
    """The requirement with the lowest version of its bounds, which therefore must be one that there is."""
    return re.sub(r">=([\d.]+)[^;]*", r"==\1", requirement)


def serve(python: Path, folder: Path) -> None:
    """An object goes in and out. Raises CalledProcessError."""

    def trilith(*arguments: str, **options: object) -> bytes:
        command = [python.with_name("trilith"), *arguments]
        ours = {"TRILITH_DIR": str(folder)}
        return subprocess.run(command, check=True, stdout=subprocess.PIPE, env=os.environ | ours, **options).stdout

    try:
        trilith("up", "--detach", "--port", "0", "--admin-port", "0")
        trilith("put", "-", "default/k", input=DATA)
        assert trilith("get", "default/k", "-") == DATA
    finally:
        trilith("down")


@pytest.mark.parametrize("choose", [lowest, str], ids=["lowest", "newest"])
def test_a_cluster_stores_and_returns_an_object(choose) -> None:
    requirements = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    with short_folder(DISK) as folder:
        venv.create(folder / "venv")
        python = folder / "venv" / "bin" / "python"
        pip = [sys.executable, "-m", "pip", "--disable-pip-version-check", "--python", python]
        subprocess.run([*pip, "install", "--quiet", "--no-compile", *map(choose, requirements), ROOT], check=True)
        subprocess.run([*pip, "freeze"], check=True)  # for the report of a failure
        serve(python, folder / "c")
