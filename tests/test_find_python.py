"""Which Python `make` chooses, and how it installs one. Scripts stand in for all Pythons and installers."""

import shutil
import subprocess
from pathlib import Path

import pytest

BUILDS = {"broken": "exit 1", "plain": 'case "$2" in *optimizations*) exit 1 ;; esac', "optimized": "exit 0"}

PLACE = 'place() { mkdir -p "${2%/*}" && cp "$HOME/$1" "$2"; }'
UV = '[ "$3" = install ] && place optimized/python3 "$UV_PYTHON_INSTALL_DIR/cpython-3.15.1-linux/bin/python3"'
CONDA = '[ ! -e "$5" ] && place optimized/python3 "$5/bin/python3"'
FAILS_LATE = 'place optimized/python3 "$5/bin/python3"; exit 1'
INSTALLS_JUNK = 'place broken/python3 "$5/bin/python3"'
PIP = 'while [ $# -gt 0 ]; do [ "$1" = --target ] && place uv "$2/bin/uv"; shift; done'
WITH_PIP = f'[ "$2" = pip ] || exit 1; {PIP}'
WITH_ENSUREPIP = '[ "$2" = venv ] && place pip "$3/bin/python"'
DEBIAN = {
    "python3": f'[ -f "${{1%/pip}}" ] || exit 1; {PIP}',
    "apt-get": "place pip ./python3-pip-whl_1.deb",
    "dpkg-deb": '[ -f "$2" ] && place pip usr/share/python-wheels/pip-1.whl',
}
WITHOUT_LISTS = f'case "$*" in *Lists=*update) : >updated ;; *) [ -f updated ] && {DEBIAN["apt-get"]} ;; esac'


def write_programs(folder, scripts):
    folder.mkdir(exist_ok=True)
    for name, script in scripts.items():
        (folder / name).write_text(f"#!/bin/sh\n{PLACE}\n{script}\n")
        (folder / name).chmod(0o755)


@pytest.fixture
def find(tmp_path):
    """Runs the script in a checkout of its own, with `bin` and the given folders on PATH."""
    scripts = shutil.copytree(Path(__file__).parent.parent / ".ci", tmp_path / "a checkout/.ci")
    write_programs(tmp_path, {"uv": UV, "pip": PIP})
    for build, script in BUILDS.items():
        write_programs(tmp_path / build, {"python3": script})
    (tmp_path / "bin").mkdir()
    for tool in ("cat", "cp", "dirname", "mkdir", "mv", "rm", "sh"):
        (tmp_path / "bin" / tool).symlink_to(shutil.which(tool))

    def run(*on_path, options=(), **variables):
        variables |= {"HOME": str(tmp_path), "PATH": ":".join(str(tmp_path / each) for each in (*on_path, "bin"))}
        line = [scripts / "find-python", *options]
        return subprocess.run(line, env=variables, capture_output=True, text=True, check=False)

    return run


@pytest.mark.parametrize(
    ("on_path", "named", "chosen"),
    [
        (["broken", "plain", "optimized"], None, "optimized"),
        (["broken", "plain"], None, "plain"),
        (["optimized"], "plain", "plain"),
    ],
)
def test_an_optimized_python_is_preferred_unless_another_one_is_named(find, tmp_path, on_path, named, chosen):
    found = find(*on_path, PYTHON=str(tmp_path / named / "python3") if named else "")
    assert (found.returncode, found.stdout, found.stderr) == (0, f"{tmp_path / chosen / 'python3'}\n", "")


@pytest.mark.parametrize(
    ("installer", "programs"),
    [
        ("uv", {"uv": UV, "conda": CONDA}),
        ("uv from PyPI", {"uv": "exit 1", "python3": WITH_PIP}),
        ("uv from PyPI", {"python3": WITH_ENSUREPIP}),
        ("uv from PyPI", DEBIAN),
        ("uv from PyPI", DEBIAN | {"apt-get": WITHOUT_LISTS}),
        ("micromamba", DEBIAN | {"micromamba": CONDA}),
        ("mamba", {"micromamba": FAILS_LATE, "mamba": CONDA}),
        ("conda", {"mamba": INSTALLS_JUNK, "conda": CONDA}),
    ],
)
def test_the_first_installer_that_works_puts_a_python_into_the_checkout_once(find, tmp_path, installer, programs):
    write_programs(tmp_path / "bin", programs)
    first, second = find(), find()
    assert first.stderr.endswith(f" with {installer}, once\n")
    assert Path(first.stdout.strip()).is_relative_to(tmp_path / "a checkout/.python")
    assert (first.returncode, second.returncode, second.stdout, second.stderr) == (0, 0, first.stdout, "")


@pytest.mark.parametrize(("conda", "folder"), [(CONDA, "a checkout/.python"), (FAILS_LATE, "plain")])
def test_the_gate_tries_to_replace_a_plain_python(find, tmp_path, conda, folder):
    write_programs(tmp_path / "bin", {"conda": conda})
    assert find("plain", options=["--optimized"]).returncode == 0
    assert Path(find("plain").stdout.strip()).is_relative_to(tmp_path / folder)


def test_a_failed_installation_is_explained_and_never_used(find, tmp_path):
    write_programs(tmp_path / "bin", {"conda": FAILS_LATE})
    for done in (find(), find()):
        assert (done.returncode, done.stdout) == (1, "")
        assert "conda could not install" in done.stderr
        assert "make up PYTHON=" in done.stderr
