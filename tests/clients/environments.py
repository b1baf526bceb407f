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
from pathlib import Path

FOLDER = Path(__file__).resolve().parent
ROOT = (FOLDER.parent.parent / ".clients").resolve()  # a link lets several checkouts share it

PROGRAMS = ROOT / "bin"
"""Links to the programs of conda-forge. The tests have this folder first on PATH."""


class MissingClient(Exception):
    """A client program is not installed; the message names the command that installs it."""


def environment(name: str, requirements: Path | None = None) -> Path:
    """The Python of an environment with the listed packages (by default requirements/NAME.txt)."""
    folder, requirements = ROOT / name, requirements or FOLDER / "requirements" / f"{name}.txt"
    python, stamp = folder / "bin" / "python", folder / "installed"
    listed = requirements.read_text()
    ROOT.mkdir(exist_ok=True)
    with (ROOT / f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # another worker may be installing the same environment
        if not stamp.exists() or stamp.read_text() != listed:
            venv.create(folder, clear=True)
            pip = [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check", "--python", python]
            subprocess.run([*pip, "install", "--no-compile", "-r", requirements], check=True, stdout=sys.stderr)
            stamp.write_text(listed)
    return python


def node_modules(name: str) -> Path:
    """The folder of an environment with the npm packages of requirements/NAME.json."""
    folder, requirements = ROOT / name, FOLDER / "requirements" / f"{name}.json"
    listed, package = requirements.read_text(), folder / "package.json"
    stamp = folder / "installed"
    if not stamp.exists() or stamp.read_text() != listed:
        folder.mkdir(parents=True, exist_ok=True)
        package.write_text(listed)
        quiet = ["--no-audit", "--no-fund", "--no-package-lock", "--silent"]
        subprocess.run([program("npm"), "install", *quiet], cwd=folder, check=True, stdout=sys.stderr)
        stamp.write_text(listed)
    return folder


def go_program(source: Path) -> Path:
    """The program of the Go module in a folder. It is built in a copy, which gets the indirect requirements."""
    folder = ROOT / f"{source.parent.name}_{source.name}"
    shutil.copytree(source, folder, dirs_exist_ok=True)
    build = [program("go"), "build", "-mod=mod", "-buildvcs=false", "-o", "program"]
    subprocess.run(build, cwd=folder, env={**os.environ, "CGO_ENABLED": "0"}, check=True, stdout=sys.stderr)
    return folder / "program"


def jars(name: str) -> Path:
    """The folder with the Java libraries of Maven's project requirements/NAME.xml."""
    folder, listed = ROOT / name, (FOLDER / "requirements" / f"{name}.xml").read_text()
    stamp = folder / "installed"
    if not stamp.exists() or stamp.read_text() != listed:
        folder.mkdir(parents=True, exist_ok=True)
        (folder / "pom.xml").write_text(listed)
        copy = ["--quiet", "--batch-mode", "dependency:copy-dependencies", "-DoutputDirectory=libs"]
        subprocess.run([program("mvn"), *copy], cwd=folder, check=True, stdout=sys.stderr)
        stamp.write_text(listed)
    return folder / "libs"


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
