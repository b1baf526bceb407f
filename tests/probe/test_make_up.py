"""`make up` on a machine whose only Python is too old and has no pip, as on Debian 12 and Ubuntu 24.04.

apt, pip, uv and micromamba are real. uv gets a copy of the tests' Python from a file, in place of a build from GitHub.
"""

import json
import os
import platform
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.manual import runs, words
from tests.seeded import random_bytes

pytestmark = [pytest.mark.probe, pytest.mark.long]

ROOT = Path(__file__).parents[2]
OLD_PYTHON = next((each for each in ("/usr/bin/python3.11", "/usr/bin/python3.12") if Path(each).exists()), None)


def old_machine(folder, installer):
    """The environment with the programs of /usr/bin, except other Pythons and their installers."""
    programs, hidden = folder / "bin", folder / "hidden"
    for each in (programs, hidden, folder / "home"):
        each.mkdir()
    for program in Path("/usr/bin").iterdir():
        if not program.name.startswith(("python", "pip", "uv", "conda", "mamba", "micromamba")):
            (programs / program.name).symlink_to(program)
    for module in ("ensurepip", "distutils"):
        (hidden / f"{module}.py").write_text("raise ImportError")
    (programs / "python3").write_text(
        f'#!/bin/sh\n[ "$2" != venv ] && PYTHONPATH={hidden} exec {OLD_PYTHON} -S "$@"\n'  # -S hides pip
    )
    (programs / "python3").chmod(0o755)
    if installer == "micromamba":
        (programs / installer).symlink_to(shutil.which(installer))
    dropped = ("PYTHON", "PYENV", "VIRTUAL_ENV", "MAKE", "MAMBA_EXE", "CONDA_EXE", "UV_", "TRILITH_")
    kept = {name: value for name, value in os.environ.items() if not name.startswith(dropped)}
    downloads = downloads_of_uv(folder, exist=installer != "micromamba")
    return kept | {"PATH": str(programs), "HOME": str(folder / "home"), "UV_PYTHON_DOWNLOADS_JSON_URL": downloads}


def downloads_of_uv(folder, *, exist):
    """The file that lists the builds which uv can install."""
    archive, listing = folder / "python.tar.gz", folder / "downloads.json"
    if exist:
        base = Path(sys.base_prefix)
        files = [*base.glob("bin/python3*"), *base.glob("lib/*.so*"), base / "lib/python3.15"]
        excluded = [f"--exclude={name}" for name in ("site-packages/*", "test", "__pycache__", "*.a")]
        line = ["tar", "-c", "-I", "gzip -1", "-f", archive, *excluded, "--transform=s,^,python/,S"]
        subprocess.run([*line, *(file.relative_to(base) for file in files)], cwd=base, check=True)
    build = {"name": "cpython", "arch": {"family": platform.machine()}, "os": "linux", "libc": "gnu"}
    version = {"major": 3, "minor": 15, "patch": sys.version_info.micro}
    listing.write_text(json.dumps({"only": build | version | {"url": archive.as_uri()}}))
    return str(listing)


@pytest.mark.skipif(not (OLD_PYTHON and shutil.which("apt-get")), reason="needs apt, and its Python 3.11 or 3.12")
@pytest.mark.parametrize(
    "installer",
    [
        "uv from PyPI",
        pytest.param("micromamba", marks=pytest.mark.skipif(not shutil.which("micromamba"), reason="needs micromamba")),
    ],
)
@runs("README.md", only="make up")
def test_make_up_installs_a_python_and_the_cluster_returns_a_file(tmp_path, installer):
    checkout, environment = tmp_path / "checkout", old_machine(tmp_path, installer)
    for name in subprocess.check_output(["git", "ls-files", ":!tests", ":!docs"], cwd=ROOT, text=True).splitlines():
        (checkout / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, checkout / name)

    def run(*line, given=b""):
        done = subprocess.run(line, cwd=checkout, env=environment, input=given, capture_output=True, check=False)
        assert done.returncode == 0, done.stderr.decode()
        return done

    run("git", "init")
    run("git", "add", ".")
    data = random_bytes(300_000)
    try:
        started = run(*words("make up"), "ARGS=--detach --port 0 --admin-port 0")
        run(".venv/bin/trilith", "put", "-", "default/file", given=data)
        assert run(".venv/bin/trilith", "get", "default/file", "-").stdout == data
    finally:
        if (checkout / "data").exists():
            run("make", "down")
    assert f"with {installer}, once".encode() in started.stderr
    assert b"Trilith is ready" in started.stdout
    assert (checkout / ".venv/bin/python").resolve().is_relative_to(checkout / ".python")
    assert list((tmp_path / "home").rglob("python*")) == []
    assert run("git", "ls-files", "--others", "--exclude-standard").stdout == b""
    run("make", "clean")
    assert not (checkout / ".python").exists()
