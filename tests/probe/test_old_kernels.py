"""`trilith server` with and without the system calls of recent kernels, and with and without IPv6.

A seccomp filter fails every system call that is newer than Linux 3.10. No test boots such an old kernel.
"""

import ctypes
import errno
import json
import os
import socket
import ssl
import subprocess
import sys
from contextlib import contextmanager
from functools import partial

import pytest

from chaos.harness.local_cluster import BACKUP_PASSWORD_ENV
from cluster.linux import make_syscalls_fail
from cluster.local.endpoints import ENDPOINTS_FILE, read_endpoints
from cluster.local.public import CA_CERTIFICATE
from cluster.ports import parse_listen_address
from cluster.work_folder import work_folder_if_running
from tests.driver import TRILITH, Http
from tests.polling import block_until
from tests.seeded import random_bytes
from trilith._client.settings import ConnectionSettings

pytestmark = pytest.mark.probe

AFTER_3_10 = [*range({"x86_64": 314}.get(os.uname().machine, 274), 512)]
"""All system calls from sched_setattr on."""

OLD_SYSTEM = """
import errno, pathlib, socket, sys

def without_ipv6(event, arguments):
    if event == "socket.__new__" and arguments[1] == socket.AF_INET6:
        raise OSError(errno.EAFNOSUPPORT, "Address family not supported by protocol")

def read_text(path, *others, whole=pathlib.Path.read_text, **named):
    return "pos: 0" if path.parent.name == "fdinfo" else whole(path, *others, **named)

sys.addaudithook(without_ipv6)
pathlib.Path.read_text = read_text
"""


@contextmanager
def server(folders, **options):
    """The URLs of a server on all addresses, which `trilith down` ends."""
    line = [*TRILITH, "server", *folders, "--address", ":0", "--console-address", ":0"]
    root = {"MINIO_ROOT_USER": "shop", "MINIO_ROOT_PASSWORD": "long-secret"}
    with subprocess.Popen(line, env=os.environ | root, **options) as process:
        try:
            block_until(
                lambda: process.poll() is not None or (work_folder_if_running(folders[0]) / ENDPOINTS_FILE).exists()
            )
            yield read_endpoints(work_folder_if_running(folders[0]))
            subprocess.run([*TRILITH, "down", folders[0]], check=True, **options)
            assert process.poll() == 0
        finally:
            process.terminate()


def client(url):
    return Http(ConnectionSettings(url, "shop", "long-secret"))


def imitate_linux_3_10(error):
    ctypes.CDLL(None).personality(0x20000)  # UNAME26; OpenSSL reads /dev/urandom only if the release is old too
    make_syscalls_fail(AFTER_3_10, error)


@pytest.mark.real_starts
@pytest.mark.sample("ENOSYS-1", "EPERM-4", rest="soak")
@pytest.mark.parametrize("drives", [1, 4])
@pytest.mark.parametrize("error", ["ENOSYS", "EPERM"])
def test_a_server_needs_nothing_newer_than_linux_3_10(folder, tmp_path, monkeypatch, error, drives):
    (tmp_path / "sitecustomize.py").write_text(OLD_SYSTEM)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    old = {"preexec_fn": partial(imitate_linux_3_10, getattr(errno, error))}
    tries = subprocess.run([sys.executable, "-c", "import os; os.pidfd_open(1)"], check=False, **old)
    assert tries.returncode, "the filter is not in force"
    folders = [folder / str(number) for number in range(drives)]
    bodies = {f"/box/{size}": random_bytes(size) for size in (100, 50_000, 9_000_000)}

    def run(*words):
        subprocess.run([*TRILITH, *words, "--dir", folders[0]], check=True, **old)

    with server(folders, **old) as urls:
        for path, body in ({"/box": b""} | bodies).items():
            assert client(urls.object).s3("PUT", path, body).status == 200
        run("process", "restart", "api-1")
        run("check")
        monkeypatch.setenv(*next(iter(BACKUP_PASSWORD_ENV.items())))
        run("backup", "add", tmp_path / "backup")
    with server(folders, **old) as urls:
        assert all(client(urls.object).s3("GET", path).body == body for path, body in bodies.items())
        assert client(urls.operator)("GET", "/metrics").status == 200
        run("status")


def test_a_bare_port_includes_ipv6_and_clients_of_ipv4_keep_their_address(folder):
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip("needs IPv6")
    allowed = {"Effect": "Allow", "Principal": "*", "Action": "s3:ListBucket", "Resource": "arn:aws:s3:::box"}
    allowed["Condition"] = {"StringEquals": {"aws:SourceIp": "127.0.0.1"}}
    with server([folder]) as urls:
        four, six = client(urls.object), client(urls.object.replace("127.0.0.1", "[::1]"))
        assert six.s3("PUT", "/box").status == 200
        assert six.s3("PUT", "/box?policy=", json.dumps({"Statement": [allowed]}).encode()).status == 204
        assert [http("GET", "/box", key=False).status for http in (four, six)] == [200, 403]
        assert client(urls.operator.replace("127.0.0.1", "[::1]"))("GET", "/status").status == 200
        subprocess.run([*TRILITH, "certificate", "renew", "s3.example.com", "--dir", folder], check=True)
    trusting = ssl.create_default_context(cafile=folder / "tls" / CA_CERTIFICATE)
    with server([folder]) as urls:
        assert client(urls.object).s3("HEAD", "/box").status == 200
        for host in ("::1", "127.0.0.2"):
            connect = partial(socket.create_connection, (host, parse_listen_address(urls.object)[1]))
            trusting.wrap_socket(block_until(connect, retried=(OSError,)), server_hostname="s3.example.com").close()
