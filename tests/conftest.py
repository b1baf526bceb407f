"""Configuration of pytest: its plugins, the environment of the tests, and where their folders are.

Temporary folders are in memory if there is space: a cluster's folder preallocates tens of MiB and has hundreds of
subfolders, whose removal takes a disk longer than most tests run. The clients' clusters are on the disk.
"""

import contextlib
import os
import secrets
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
import structlog
from hypothesis import settings

import cluster.log  # noqa: F401 - sends the log to standard error, before `log_restored` notes its configuration
import tests.examples  # noqa: F401 - registers the profiles of Hypothesis
from tests.clients.environments import PROGRAMS
from tests.folders import wait_removed
from tests.parts import IN_PROCESS, SIM_SEED

MEMORY = "/dev/shm"
MEMORY_FREE_MIN = 4 << 30
"""Chosen: the largest test needs about 2 GiB, and a folder is removed after its test."""

pytest_plugins = [
    f"tests.{name}" for name in ("forks", "libraries", "ports", "results", "samples", "simulated", "steady", "workers")
]


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    """Restore SIGINT, which a shell ignores for background jobs and their child processes, and set the environment."""
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    parts = {*config.option.part}
    seed = os.environ.setdefault(SIM_SEED, "1")
    if "soak" in parts:
        config.option.hypothesis_seed = seed
    settings.load_profile("soak" if "soak" in parts else "thorough" if "exhaustive" in parts else "quick")
    if parts and parts <= {*IN_PROCESS}:  # each TLS context would parse the system's CAs for 0.1 s
        os.environ.update(SSL_CERT_FILE=os.devnull, CURL_CA_BUNDLE="", REQUESTS_CA_BUNDLE="")
    os.environ["PATH"] = os.pathsep.join([str(PROGRAMS), os.environ["PATH"], "/usr/sbin"])
    if os.access(MEMORY, os.W_OK) and shutil.disk_usage(MEMORY).free > MEMORY_FREE_MIN:
        tempfile.tempdir = os.environ.setdefault("TMPDIR", MEMORY)


@pytest.fixture
def tmp_path(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Path]:
    """pytest's folder. It removes the 256 folders of each chunk disk with Python, three times slower than `rm`."""
    failed = request.session.testsfailed
    yield tmp_path
    disks = [*tmp_path.glob("*/space-*"), *tmp_path.glob("*/*/space-*")]
    if disks and request.session.testsfailed == failed:  # pytest keeps the folders of tests that failed
        subprocess.run(["rm", "-rf", "--", *disks], check=True)


@pytest.fixture(scope="session", autouse=True)
def all_folders_removed() -> Iterator[None]:
    """Report folders that cannot be removed as an error at the end: later errors of a worker are not reported."""
    yield
    wait_removed()


@pytest.fixture(scope="session", autouse=True)
def state_of_all_tests(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Keep what commands remember, such as the clusters that were started, out of the real home."""
    folder = tmp_path_factory.mktemp("state")
    os.environ["XDG_STATE_HOME"] = os.environ["XDG_CONFIG_HOME"] = str(folder)
    return folder


@pytest.fixture(scope="session", autouse=True)
def empty_working_folder(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """A command must not find the cluster that `make up` has made in `./data`."""
    with contextlib.chdir(tmp_path_factory.mktemp("work")):
        yield


@pytest.fixture(autouse=True)
def state_of_one_test(state_of_all_tests: Path) -> Iterator[None]:
    """A command must not find the cluster of another test."""
    os.environ["XDG_STATE_HOME"] = os.environ["XDG_CONFIG_HOME"] = str(state_of_all_tests / secrets.token_hex(8))
    yield
    os.environ["XDG_STATE_HOME"] = os.environ["XDG_CONFIG_HOME"] = str(state_of_all_tests)


@pytest.fixture(autouse=True)
def log_restored() -> Iterator[None]:
    """Undo changes of the log's configuration: a command that runs in this process makes it quiet."""
    before = structlog.get_config()
    yield
    structlog.configure(**before)
