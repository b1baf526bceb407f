"""The wheel, installed where other packages have the names of ours, and used in a project that has them too."""

import os
import site
import subprocess
import sys
import venv
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.folders import short_folder

pytestmark = pytest.mark.probe

ROOT = Path(__file__).parents[2]
NAMES = ("api", "chaos", "chunkd", "cluster", "metaraft")


@pytest.fixture(scope="module")
def installed() -> Iterator[Path]:
    """An environment with the wheel and, from this environment, the libraries."""
    with short_folder() as folder:
        pip = [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check"]
        wheel = [*pip, "wheel", "--no-deps", "--no-build-isolation", "--wheel-dir", folder, ROOT]
        subprocess.run(wheel, check=True)
        venv.create(folder / "venv")
        python = folder / "venv" / "bin" / "python"
        subprocess.run([*pip, "--python", python, "install", "--no-deps", *folder.glob("*.whl")], check=True)
        packages = next((folder / "venv" / "lib").glob("*/site-packages"))
        (packages / "libraries.pth").write_text("\n".join(site.getsitepackages()))
        yield folder


def foreign(folder: Path, *names: str) -> None:
    """Packages of somebody else."""
    for name in names:
        (folder / name).mkdir(parents=True)
        (folder / name / "__init__.py").write_text("raise ImportError('not of Trilith')\n")


def run(folder: Path, *line: str, **environment: str) -> str:
    """Run a program of the environment in the project's folder; returns its output. It must succeed."""
    line = (str(folder / "venv" / "bin" / line[0]), *line[1:])
    given = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"} | environment
    done = subprocess.run(line, cwd=folder / "project", env=given, capture_output=True, text=True, check=False)
    assert done.returncode == 0, (line, done.stdout, done.stderr)
    return done.stdout


def test_the_documented_modules_are_found_beside_the_command(installed: Path) -> None:
    (installed / "project").mkdir(exist_ok=True)
    for module in ("metaraft", "chunkd", "api", "api.steward"):
        assert "--node NAME" in run(installed, "python", "-P", "-m", module, "--help")


def test_a_cluster_runs_beside_other_packages_with_the_same_names(installed: Path) -> None:
    packages = next((installed / "venv" / "lib").glob("*/site-packages"))
    assert not {path.name for path in packages.iterdir()}.intersection(NAMES)
    foreign(packages, *NAMES)
    project = installed / "project"
    foreign(project, *NAMES)
    (project / "file").write_text("stored\n")
    project_first = {"PYTHONPATH": str(project), "TRILITH_DIR": str(installed / "c")}
    try:
        run(installed, "trilith", "up", "--detach", "--port", "0", "--admin-port", "0", **project_first)
        run(installed, "trilith", "put", "file", "default", **project_first)
        assert run(installed, "trilith", "get", "default/file", "-", **project_first) == "stored\n"
        assert "chunk-3" in run(installed, "trilith", "node", "list", **project_first)
    finally:
        run(installed, "trilith", "down", **project_first)
