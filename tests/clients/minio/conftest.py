"""A real MinIO and `trilith server`, started by the same command line and the same variables."""

import os
import subprocess
import sys
from base64 import b64encode
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection
from typing import NamedTuple

import pytest

from cluster.ports import free_ports
from tests.clients.environments import FOLDER, program
from tests.folders import DISK, short_folder
from tests.polling import block_until
from tests.seeded import random_bytes


class Server(NamedTuple):
    url: str
    access_key: str = "the-root"
    secret_key: str = "the-root-secret"


@pytest.fixture(scope="module")
def variables():
    """Further variables for both servers. A test file may override this fixture."""
    return {}


@pytest.fixture(scope="module")
def stores(variables):
    """MinIO and Trilith, which are empty at the start of each test file."""
    key = {"MINIO_KMS_SECRET_KEY": f"key:{b64encode(random_bytes(32)).decode()}"}  # for SSE-S3
    with (
        _running([program("minio")], key | variables) as minio,
        _running([sys.executable, "-m", "trilith"], variables) as trilith,
    ):
        yield minio, trilith


@contextmanager
def _running(command, variables):
    address, console = (f"127.0.0.1:{port}" for port in free_ports(2))
    server = Server(f"http://{address}")
    with short_folder(DISK) as folder, (folder / "log").open("w") as log:
        environ = {
            "PATH": os.environ["PATH"],
            "HOME": str(folder),
            "MINIO_UPDATE": "off",
            "MINIO_BROWSER": "off",
            "MINIO_ROOT_USER": server.access_key,
            "MINIO_ROOT_PASSWORD": server.secret_key,
        }
        line = [*command, "server", folder / "data", "--address", address, "--console-address", console]
        with subprocess.Popen(line, cwd=FOLDER.parents[1], env=environ | variables, stdout=log, stderr=log) as process:
            try:
                block_until(lambda: process.poll() is not None or _is_ready(address))
                assert process.poll() is None, (folder / "log").read_text()
                yield server
            finally:
                process.terminate()


def _is_ready(address):
    with suppress(OSError), closing(HTTPConnection(address, timeout=30)) as connection:
        connection.request("GET", "/minio/health/cluster")
        return connection.getresponse().status == 200
    return False
