"""A program for each of MinIO's SDKs prints the same on MinIO and on `trilith server`.

Each step prints one line: its name, and its result or the code of its error. Only a step whose name begins with
`refuse` may fail, so that equal results are not merely equal failures.
"""

import os
import subprocess
from difflib import unified_diff
from pathlib import Path

import pytest

from tests.clients.environments import environment, go_program, node_modules, program

pytestmark = pytest.mark.clients

HERE = Path(__file__).parent
COMMANDS = {
    "python": lambda: [environment("minio"), HERE / "sdk.py"],
    "admin": lambda: [environment("minio"), HERE / "admin.py"],
    "go": lambda: [go_program(HERE / "go")],
    "javascript": lambda: [program("node"), HERE / "sdk.cjs", node_modules("minio_js")],
}


def results(command, server):
    environ = {
        "PATH": os.environ["PATH"],
        "ADDRESS": server.url.removeprefix("http://"),
        "ACCESS_KEY": server.access_key,
        "SECRET_KEY": server.secret_key,
    }
    done = subprocess.run(command, env=environ, capture_output=True, text=True, timeout=300, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout.splitlines()


@pytest.mark.parametrize("language", COMMANDS)
def test_a_program_gives_equal_results(stores, language):
    command = COMMANDS[language]()
    on_minio, on_trilith = (results(command, server) for server in stores)
    assert on_trilith == on_minio, "\n".join(unified_diff(on_minio, on_trilith, "MinIO", "Trilith", n=0, lineterm=""))
    assert [line for line in on_minio if line.startswith("refuse") != (": error " in line)] == []
    assert on_minio[-1].startswith("remove the bucket:")
