"""A Debian 13 tree that serves as the base image where there is no registry, and as a host that systemd boots.

Inside the tree, apt and pip need no network: they install from the folders of `sources()`. Everything is downloaded
once, into `.clients/deploy`, which several checkouts may share.
"""

import hashlib
import os
import re
import shutil
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.clients import environments

ROOT = Path(__file__).parents[2]
CACHE = environments.ROOT / "deploy"

DEBIAN_PYTHON = "3.13"
"""The version of Debian's own Python, on which the package of release 0.5.0 runs."""

_FIRST_NETWORK = os.open("/proc/self/ns/net", os.O_RDONLY)

_INSTALLED = "python3,python3-venv,ca-certificates,netbase"
BUILD_PACKAGES = "gcc libc6-dev libldap-dev libsasl2-dev libpython3-dev dpkg-dev patchelf"
_AVAILABLE = f"{BUILD_PACKAGES} curl minio-client systemd systemd-sysv dbus sudo"
_BUILD_TOOLS = ("setuptools", "wheel", "poetry-core")

_BOOTSTRAP = f"""
debootstrap --variant=minbase --include={_INSTALLED} trixie tree
chroot tree sh -ec 'export TMPDIR=/tmp; apt-get clean; apt-get update
  apt-get install --yes --download-only --no-install-recommends {_AVAILABLE}'
mkdir debs tree/mnt/debs tree/mnt/wheels
mv tree/var/cache/apt/archives/*.deb debs
(cd debs; dpkg-scanpackages . > Packages)
rm -rf tree/var/lib/apt/lists/* tree/var/cache/apt/*.bin
echo 'deb [trusted=yes] file:/mnt/debs ./' > tree/etc/apt/sources.list
printf '[global]\\nno-index = true\\nfind-links = /mnt/wheels\\n' > tree/etc/pip.conf
"""


def tree() -> Path:
    """The root of the tree. Nothing may change it: use a copy or an overlay."""
    folder = CACHE / f"debian-{digest(_INSTALLED, _AVAILABLE)}"
    with locked("debian"), online():
        if not (folder / "complete").exists():
            shutil.rmtree(folder, ignore_errors=True)
            folder.mkdir()
            subprocess.run(["unshare", "--mount", "sh", "-ec", _BOOTSTRAP], cwd=folder, check=True)
            (folder / "complete").touch()
    return folder / "tree"


def sources(checkout: Path = ROOT, python: str = "") -> dict[str, Path]:
    """The folders with Debian's packages and with the libraries of a checkout, by their mount points in the tree.

    The libraries are for the given version of Python, by default for that of the checkout's image.
    """
    wheels, constraints, version = CACHE / "wheels", checkout / "constraints.txt", python or python_of_image(checkout)
    with locked("wheels"), online():
        if not (stamp := wheels / f".complete-{digest(version, _BUILD_TOOLS, constraints.read_text())}").exists():
            pip = [sys.executable, "-m", "pip", "download", "--quiet", "--dest", wheels, "--no-deps"]
            pip += ["--no-binary=bonsai", "--python-version", version]
            subprocess.run([*pip, "-r", constraints, *_BUILD_TOOLS], check=True)
            stamp.touch()
    return {"/mnt/debs": tree().with_name("debs"), "/mnt/wheels": wheels}


def python_of_image(checkout: Path = ROOT) -> str:
    """The version of Python in the base image of a checkout's Dockerfile."""
    return re.findall(r"ARG BASE=.*python:(3\.\d+)", build_file(checkout).read_text())[0]


def build_file(checkout: Path) -> Path:
    """The Dockerfile of a checkout. Releases up to 0.2.0 call it Containerfile, which Docker does not look for."""
    return file if (file := checkout / "Dockerfile").exists() else checkout / "Containerfile"


def python_for_tree(version: str) -> Path:
    """The folder of a Python that works at /opt/python in the tree."""

    def install(folder: Path) -> None:
        install_python(folder / "opt/python", version, "--relocate-prefix=/opt/python")
        for linker in folder.glob("**/*compiler_compat/ld"):  # it does not search Debian's folders
            linker.unlink()

    return environments.installed(f"{CACHE.name}/python-{version}", version, install) / "opt/python"


def install_python(folder: Path, version: str, *options: str) -> None:
    """Install conda-forge's Python into a new folder. `options` are passed to `micromamba create`."""
    create = [environments.program("micromamba"), "create", "--yes", "--quiet", "--prefix", folder, *options]
    with online():
        channel = ["--override-channels", "--channel=conda-forge"]
        subprocess.run([*create, *channel, f"python={version}"], check=True, stdout=sys.stderr)


def digest(*values: object) -> str:
    """A short name for what is made from these values."""
    return hashlib.sha256(repr(values).encode()).hexdigest()[:12]


def locked(name: str):
    """A context in which no other run of the tests changes this part of the cache."""
    return environments.locked(f"{CACHE.name}/{name}")


@contextmanager
def in_network(descriptor: int):
    """This thread, and what it starts, uses a network namespace while the context is open."""
    with Path("/proc/thread-self/ns/net").open() as before, ExitStack() as stack:
        if not os.path.sameopenfile(descriptor, before.fileno()):
            os.setns(descriptor)
            stack.callback(os.setns, before)
        yield


def online():
    """A context for downloads, which the network of an isolated engine does not allow."""
    return in_network(_FIRST_NETWORK)
