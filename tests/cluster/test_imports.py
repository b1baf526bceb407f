"""When a process imports its modules, and which modules it never loads."""

import json
import subprocess
import sys

import pytest

from cluster.exit_codes import CommandExit

ROLES = ("api", "api.steward", "chunkd", "metaraft")
COLOURS = {"rich.table", "rich.syntax", "pygments"}
"""structlog always imports a few modules of rich. These are the large ones that it would import with them."""

OUT_OF_FILES = """
import importlib, os, resource, sys
importlib.import_module(sys.argv[1] + ".__main__")
from cluster.containment import log_or_reraise_connection_error
from cluster.log import configure

configure("role", "node")
resource.setrlimit(resource.RLIMIT_NOFILE, (3, 3))
for failing in (lambda: os.dup(0), lambda: os.dupp):
    try:
        try:
            failing()
        except Exception as error:
            raise ExceptionGroup("in a nursery", [error]) from error
    except Exception as error:
        log_or_reraise_connection_error(error)
"""

MODE_OF_COMMAND = """
import sys, trilith

def show(event, arguments):
    if event == "import" and arguments[0] == "click":
        print(sys.get_lazy_imports())

sys.addaudithook(show)
try:
    trilith.main()
finally:
    print(sys.get_lazy_imports())
"""

INSTALLED_DURING_COMMAND = """
import os, sys, cluster, trilith

def install(event, arguments):
    if event == "import" and arguments[0] == "api.client.endpoint":
        os.unlink(cluster.__file__)

cluster.__file__ = sys.argv.pop()  # the file whose modification time identifies the installation
sys.addaudithook(install)
trilith.main()
"""


def python(code: str, *words: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([sys.executable, "-P", "-c", code, *words], capture_output=True, text=True, check=False)


@pytest.mark.parametrize(
    ("modules", "unused"),
    [
        ("api.process", {"pysyncobj"}),
        ("api.steward.process", {"asyncio", "cryptography.x509", "pysyncobj", "api.client"}),
        (
            "api.__main__",
            {"h2", "jinja2.parser", "http.cookiejar", "werkzeug.test", "html", "zipfile", "cryptography.exceptions"},
        ),
        ("chunkd.__main__", {"asyncio", "cryptography.x509"}),
        ("metaraft.__main__", {"asyncio", "cryptography.x509", "cryptography.fernet", "email"}),
        ("api.cli.local.up", {"asyncio", "cryptography.x509", "metaraft"}),
    ],
)
@pytest.mark.exhaustive
def test_no_process_imports_what_it_does_not_use(modules: str, unused: set[str]) -> None:
    """Each costs MiB in every process of a cluster."""
    done = python(f"import {modules}, sys; print(sys.get_lazy_imports(), *{unused | COLOURS} & sys.modules.keys())")
    assert done.stdout == "normal\n", done.stderr


@pytest.mark.parametrize("role", ROLES)
@pytest.mark.slow
def test_a_node_without_a_free_file_descriptor_logs_a_failure(role: str) -> None:
    done = python(OUT_OF_FILES, role)
    assert done.returncode == 0, done.stderr
    first, second = (json.loads(line)["exception"] for line in done.stderr.splitlines())
    assert "Too many open files" in first
    assert "has no attribute 'dupp'" in second


@pytest.mark.parametrize(
    ("words", "mode"), [("ls", "all"), ("up", "normal"), ("--quiet server", "normal"), ("edge run", "normal")]
)
@pytest.mark.slow
def test_only_a_command_that_runs_no_server_makes_all_imports_lazy(words: str, mode: str) -> None:
    done = python(MODE_OF_COMMAND, *words.split(), "--help")
    lines = done.stdout.splitlines()
    assert (done.returncode, lines[0], lines[-1]) == (0, mode, "normal")


@pytest.mark.slow
def test_a_command_exits_instead_of_mixing_two_installed_versions(tmp_path) -> None:
    (marker := tmp_path / "__init__.py").touch()
    done = python(INSTALLED_DURING_COMMAND, "ls", "--dir", str(tmp_path), str(marker))
    assert done.returncode == CommandExit.UNKNOWN
    assert done.stderr.startswith("trilith: another version of Trilith was installed")
    assert "Traceback" not in done.stderr


@pytest.mark.slow
def test_the_modules_for_users_do_not_change_how_a_program_imports() -> None:
    done = python("import sys, trilith, pytest_trilith; print(sys.get_lazy_imports(), sys.get_lazy_imports_filter())")
    assert done.stdout == "normal None\n"


@pytest.mark.slow
def test_a_server_skips_the_unused_parts_of_trio_and_msgspec() -> None:
    unused = {"idna", "msgspec._json_schema", "trio._dtls", "trio._file_io", "trio._path"}
    show = f"lambda: print('loaded:', *{unused | {'trio'}} & sys.modules.keys())"
    done = python(f"import atexit, sys, trilith; atexit.register({show}); trilith.main()", "server", "--help")
    assert done.stdout.splitlines()[-1] == "loaded: trio"
