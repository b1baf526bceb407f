"""Installs clients from PyPI, npm, Go and Maven, each in its own environment, and finds installed programs.

An environment is created for each list of requirements, and again when the list has changed. `.ci/packages` installs
the other programs; `make test-full` runs it first.
"""

import fcntl
import os
import shutil
import subprocess
import sys
import venv
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

FOLDER = Path(__file__).resolve().parent
ROOT = (FOLDER.parent.parent / ".clients").resolve()  # a link lets several checkouts share it

PROGRAMS = ROOT / "bin"
"""Links to the programs of conda-forge. The tests have this folder first on PATH."""


class MissingClient(Exception):
    """A client program is not installed; the message names the command that installs it."""


@contextmanager
def locked(name: str) -> Iterator[None]:
    """Wait until no other worker or run of the tests uses this name below `ROOT`."""
    (file := ROOT / f"{name}.lock").parent.mkdir(parents=True, exist_ok=True)
    with file.open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def installed(name: str, listed: str, install: Callable[[Path], object]) -> Path:
    """The folder of an environment. `install` fills it again, unless it was made from the same list."""
    folder = ROOT / name
    with locked(name):
        if not (stamp := folder / "installed").exists() or stamp.read_text() != listed:
            shutil.rmtree(folder, ignore_errors=True)
            folder.mkdir()
            install(folder)
            stamp.write_text(listed)
    return folder


def environment(name: str, requirements: Path | None = None) -> Path:
    """The Python of an environment with the listed packages (by default requirements/NAME.txt)."""
    requirements = requirements or FOLDER / "requirements" / f"{name}.txt"

    def install(folder: Path) -> None:
        venv.create(folder)
        pip = [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check", "--python", folder / "bin/python"]
        subprocess.run([*pip, "install", "--no-compile", "-r", requirements], check=True, stdout=sys.stderr)

    return installed(name, requirements.read_text(), install) / "bin/python"


def node_modules(name: str) -> Path:
    """The folder of an environment with the npm packages of requirements/NAME.json."""
    listed = (FOLDER / "requirements" / f"{name}.json").read_text()

    def install(folder: Path) -> None:
        (folder / "package.json").write_text(listed)
        quiet = ["--no-audit", "--no-fund", "--no-package-lock", "--silent"]
        subprocess.run([program("npm"), "install", *quiet], cwd=folder, check=True, stdout=sys.stderr)

    return installed(name, listed, install)


def go_program(source: Path) -> Path:
    """The program of the Go module in a folder. It is built in a copy, which gets the indirect requirements."""

    def install(folder: Path) -> None:
        shutil.copytree(source, folder, dirs_exist_ok=True)
        build = [program("go"), "build", "-mod=mod", "-buildvcs=false", "-o", "program"]
        subprocess.run(build, cwd=folder, env={**os.environ, "CGO_ENABLED": "0"}, check=True, stdout=sys.stderr)

    listed = "".join(file.read_text() for file in sorted(source.iterdir()))
    return installed(f"{source.parent.name}_{source.name}", listed, install) / "program"


def jars(name: str) -> Path:
    """The folder with the Java libraries of Maven's project requirements/NAME.xml."""
    listed = (FOLDER / "requirements" / f"{name}.xml").read_text()

    def install(folder: Path) -> None:
        (folder / "pom.xml").write_text(listed)
        copy = ["--quiet", "--batch-mode", "dependency:copy-dependencies", "-DoutputDirectory=libs"]
        subprocess.run([program("mvn"), *copy], cwd=folder, check=True, stdout=sys.stderr)

    return installed(name, listed, install) / "libs"


def terraform_with_provider() -> tuple[Path, Path]:
    """Terraform on PATH, and the folder of providers that conda-forge installs next to it. Raises MissingClient."""
    found = shutil.which("terraform")
    if found is None or not (plugins := Path(found).resolve().parents[1] / "plugins").is_dir():
        raise MissingClient("there is no Terraform with the AWS provider; `.ci/packages clients` installs it by conda")
    return Path(found), plugins


def debian(package: str, file: str) -> Path:
    """A file of a Debian package, usually a program. Raises MissingClient."""
    found = Path(file)
    if not found.exists():
        how = f"run `make test-full` as root, or: apt-get install {package}"
        raise MissingClient(f"there is no {file} of Debian's package {package}; {how}")
    return found


def program(name: str) -> Path:
    """The path of a program on PATH. Raises MissingClient."""
    found = shutil.which(name)
    if found is None:
        raise MissingClient(f"there is no {name}; run `make test-full` as root, or: apt-get install {name}")
    return Path(found)
