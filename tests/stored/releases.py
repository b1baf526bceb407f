"""The earlier releases, and their source from the history of this repository."""

import compileall
import io
import os
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path
from typing import NamedTuple

from tests.clients.environments import installed

CHECKOUT = Path(__file__).resolve().parents[2]

FETCH_S = 300

OWN_LIBRARIES = ("cryptography", "hypercorn", "zstandard")
"""The libraries of earlier releases that this release has dropped, or needs in a version that does not suit them."""


class Release(NamedTuple):
    """`level` is the feature level at which the release creates a cluster."""

    commit: str
    version: str
    level: int


RELEASES = (
    Release("4288a60937f0eb2c5abc40262a6f1ec3148612b8", "0.1.0", 1),
    Release("bb3c8c731acc23e9e05c54ae159dff47cd20b98e", "0.1.0", 2),
    Release("dbe15e1d948ce901e0bd51c6b107f21ac6eb863e", "0.1.0", 3),
    Release("fbce56c27d91cbef3015bbd3b705bcd2f4555509", "0.2.0", 4),
    Release("dc667c001752021f2c68dad6c146a2cbc1fe653e", "0.3.0", 5),
    Release("1619e5d60b80533928f9e5cff2fff6455b623565", "0.4.0", 6),
    Release("c49b25f2290bd77bd82f119ef370f3c7cd0e229d", "0.5.0", 7),
)
"""The oldest first. Release number N has `cluster-N.tar.xz` in this folder."""


def extract_source(commit: str, folder: Path, checkout: Path = CHECKOUT) -> None:
    """Write the files of a commit to `folder`. A clone that lacks the commit fetches it. Raises LookupError."""
    errors = []

    def git(*arguments: str) -> bytes:
        line = ["git", "-c", f"safe.directory={checkout}", *arguments]  # CI may check out as another user
        environment = os.environ | {"GIT_TERMINAL_PROMPT": "0"}
        done = subprocess.run(line, cwd=checkout, env=environment, capture_output=True, timeout=FETCH_S, check=False)
        if done.returncode:
            errors.append(f"git {' '.join(arguments)}: {done.stderr.decode(errors='replace').strip()}")
        return b"" if done.returncode else done.stdout

    # Some servers refuse to send a commit by its id.
    fetches = [(remote, wanted) for remote in git("remote").decode().split() for wanted in (commit, "--unshallow")]
    while not (archive := git("archive", commit)):
        if not fetches:
            advice = "run this test in a clone with the whole history (`git fetch --unshallow`)"
            problem = f"{checkout} lacks the release {commit} and cannot fetch it; {advice}"
            raise LookupError("\n".join([problem, *dict.fromkeys(errors)]))
        git("fetch", *fetches.pop(0))
    with tarfile.open(fileobj=io.BytesIO(archive)) as files:
        files.extractall(folder, filter="data")


def copy_program(commit: str, folder: Path) -> Path:
    """Write the compiled product of a commit to `folder`. Otherwise each of its processes would compile it again.

    The folder also gets the commit's own versions of `OWN_LIBRARIES`.
    """

    def install(cached: Path) -> None:
        extract_source(commit, cached)
        for unused in ("tests", "docs"):
            shutil.rmtree(cached / unused)
        pip = [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check", "install", "--no-deps"]
        subprocess.run([*pip, f"--target={cached}", "-c", cached / "constraints.txt", *OWN_LIBRARIES], check=True)
        for package in ("api", "chunkd", "cluster", "metaraft"):
            compileall.compile_dir(cached / package, quiet=1)

    return shutil.copytree(installed(f"release-{commit}", f"{sys.version} {OWN_LIBRARIES}", install), folder)
