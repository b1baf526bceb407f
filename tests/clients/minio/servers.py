"""Runs a program that takes the command line of `minio server`."""

import os
import subprocess
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection
from typing import NamedTuple

from cluster.ports import free_loopback_ports
from tests.clients.environments import FOLDER
from tests.folders import DISK, short_folder
from tests.polling import block_until


class Server(NamedTuple):
    url: str
    access_key: str = "the-root"
    secret_key: str = "the-root-secret"


@contextmanager
def running(command, variables):
    """A server in a new folder, once it is ready, with the id of its process and the address of its console."""
    address, console = (f"127.0.0.1:{port}" for port in free_loopback_ports(2))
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
                block_until(lambda: process.poll() is not None or responds(address, "/minio/health/cluster"))
                assert process.poll() is None, (folder / "log").read_text()
                yield server, process.pid, console
            finally:
                process.terminate()


def responds(address, path):
    with suppress(OSError), closing(HTTPConnection(address, timeout=30)) as connection:
        connection.request("GET", path)
        return connection.getresponse().status == 200
    return False
