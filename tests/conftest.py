"""Configuration of pytest: distribution of tests among workers, and where their folders are.

A worker gets all tests of a file, so that the fixtures of a module, often a cluster, are created once. The tests of
clients are one group: they share a cluster, and their environments are installed once.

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
import zlib
from collections.abc import Iterator
from pathlib import Path, PurePosixPath

import pytest
import structlog
from hypothesis import settings
from xdist.scheduler import EachScheduling, LoadScopeScheduling

import cluster.log  # noqa: F401 - sends the log to standard error, before `log_restored` notes its configuration
import tests.examples  # noqa: F401 - registers the profiles of Hypothesis
from tests.clients.environments import PROGRAMS
from tests.folders import wait_removed
from tests.parts import FAULTS, GATE, IN_PROCESS, PARTS, SIM_SEED, runs_in

MEMORY = "/dev/shm"
MEMORY_FREE_MIN = 4 << 30
"""Chosen: the largest test needs about 2 GiB, and a folder is removed after its test."""

_CLIENTS = PurePosixPath("tests/clients")
_LONGEST = (
    str(_CLIENTS),
    "tests/security/test_sockets.py",
    *(f"tests/probe/test_{name}.py" for name in ("backup", "faults", "rolling_upgrade", "joining_hosts", "upgrade")),
    *(f"tests/probe/test_{name}.py" for name in ("runbook", "coded_hosts", "members", "steward", "notifications")),
    *(f"tests/probe/test_{name}.py" for name in ("server_folders", "recovery", "encryption", "salvage")),
    "tests/metaraft/server/test_member_processes.py",
    "tests/metaraft/direct/test_reader.py",
    "tests/laptop",
    "tests/probe",
    "tests/test_public_interface.py",
)

pytest_plugins = ["tests.libraries", "tests.ports", "tests.results", "tests.samples", "tests.simulated", "tests.steady"]


class _ByFile(LoadScopeScheduling):
    """Assigns all tests of a file to one worker."""

    def _split_scope(self, nodeid: str) -> str:
        file = nodeid.partition("::")[0]
        if file == FAULTS:  # a part of its own, whose tests share no fixture
            return nodeid
        if file.startswith("tests/deploy/"):  # the machine's own engine has each port once
            return "tests/deploy"
        return str(_CLIENTS) if PurePosixPath(file).is_relative_to(_CLIENTS) else file


class _OwnShare(EachScheduling):
    """Lets each worker run the tests that it has collected."""

    def schedule(self) -> None:
        session = self.config.pluginmanager.get_plugin("session")
        session.testscollected = sum(map(len, self.node2collection.values()))  # for the progress in percent
        super().schedule()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--part", choices=PARTS, help="run one part of the tests (tests/parts.py)")


def _is_divided(config: pytest.Config) -> bool:
    """Whether each worker collects only its share of the files. These parts have enough files for even shares."""
    return config.getoption("part") in IN_PROCESS and not config.getoption("file_or_dir")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Each worker would need ten seconds to import all test files, so it skips those that it will not run."""
    if not collection_path.match("test_*.py"):
        return None
    if config.getoption("part") == "guarantees":
        return b"guarantee" not in collection_path.read_bytes() or None
    if config.getoption("part") == "slow" and b"mark.slow" not in collection_path.read_bytes():
        return True
    if _is_divided(config) and (worker := getattr(config, "workerinput", None)):
        share = zlib.crc32(bytes(collection_path.relative_to(config.rootpath))) % worker["workercount"]
        return worker["workerid"] != f"gw{share}" or None
    return None


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Select the tests of the part. The groups that take longest come first, so that the workers end together."""
    if part := config.getoption("part"):
        items[:] = [item for item in items if runs_in(part, item)]
        items.sort(key=lambda item: [not item.nodeid.startswith(group) for group in _LONGEST])


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    """Restore SIGINT, which a shell ignores for background jobs and their child processes, and set the environment."""
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    if _is_divided(config):
        config.option.maxworkerrestart = "0"  # a new worker would have no share, so a crash ends the run
    part = config.getoption("part")
    settings.load_profile("thorough" if part == "exhaustive" else "quick")
    os.environ.setdefault(SIM_SEED, "1" if part in (None, *GATE) else str(secrets.randbits(40)))  # for the workers too
    if part in IN_PROCESS:  # no test needs the system's authorities, and each TLS context would parse them for 0.1 s
        os.environ.update(SSL_CERT_FILE=os.devnull, CURL_CA_BUNDLE="", REQUESTS_CA_BUNDLE="")
    os.environ["PATH"] = os.pathsep.join([str(PROGRAMS), os.environ["PATH"], "/usr/sbin"])
    if os.access(MEMORY, os.W_OK) and shutil.disk_usage(MEMORY).free > MEMORY_FREE_MIN:
        tempfile.tempdir = os.environ.setdefault("TMPDIR", MEMORY)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Print the simulator's seed, because the output of workers is not shown."""
    terminalreporter.write_line(f"The simulator's seeds began with {SIM_SEED}={os.environ[SIM_SEED]}.")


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


def pytest_xdist_make_scheduler(config: pytest.Config, log: object) -> _ByFile | _OwnShare:
    """Distribute the tests by file, regardless of `--dist`, and in the order of their collection."""
    config.option.loadscopereorder = False
    return (_OwnShare if _is_divided(config) else _ByFile)(config, log)
