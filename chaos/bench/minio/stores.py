"""Starts Trilith and MinIO side by side in one of four setups: one folder, four folders, a redundant cluster on one
machine, or three hosts."""

import os
import secrets
import ssl
import subprocess
import sys
from base64 import b64encode
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from hashlib import sha256
from ipaddress import ip_address
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import HTTPSHandler, ProxyHandler, build_opener

from cryptography import x509

from chaos.bench.hosts import HOSTS, running_three_hosts
from chaos.bench.servers import ServerProcesses
from chaos.harness.local_cluster import LocalCluster
from chaos.harness.namespaces import connected_hosts, host_address, in_host_namespace
from cluster.errors import Unavailable
from cluster.identity import make_self_signed_certificate
from cluster.local.supervisor import load_supervisor_config
from cluster.ports import free_loopback_ports
from cluster.process import read_pid
from trilith._client.settings import ConnectionSettings

BUCKET, CODED_BUCKET = "load", "coded"

TRILITH = (sys.executable, "-P", "-m", "trilith")

ROLES = {"API": ("api",), "members": ("meta",), "chunk daemons": ("chunk",), "others": ("steward", "supervisor")}
"""The kinds of Trilith processes for which CPU time is reported, each with the name prefixes of its pid files. Any
other process counts for the process that started it."""

_DISKS_PER_HOST = 2  # number of disks on each host


@dataclass(frozen=True)
class Store:
    """A running S3 store under test. `roles` returns the store's current processes, grouped by role."""

    name: str
    access: ConnectionSettings
    roles: Callable[[], dict[str, ServerProcesses]]


@contextmanager
def running_stores_on_three_hosts(folder: Path) -> Iterator[tuple[Store, Store]]:
    """Start Trilith and MinIO on three hosts with HTTPS, and yield both stores.

    The body of the context runs in the first host's network namespace. Raises Refused (NoNamespaces) if namespaces are
    unavailable, and Unavailable if a server does not start.
    """
    first = HOSTS[0]
    certificate, key = _write_certificate(folder / "certificates")
    url = f"https://{host_address(first)}:9000"
    options = f"--public-url={url}", f"--tls-cert={certificate}", f"--tls-key={key}"
    with (
        connected_hosts(len(HOSTS)),
        running_three_hosts(folder, _DISKS_PER_HOST, options) as hosts,
        in_host_namespace(first),
        ExitStack() as stop,
    ):
        cluster = hosts[first]
        directory = f"--dir={cluster.folder}"
        cluster.wait_until(lambda: cluster.run_command("status", directory, check=False).returncode == 0)
        cluster.run_command("bucket", "add", CODED_BUCKET, directory)
        cluster.run_command("bucket", "set", CODED_BUCKET, "--coded=4+2", directory)
        access = replace(cluster.access(), endpoint=url, ca_file=str(certificate))
        minios = {host: replace(access, endpoint=f"https://{host_address(host)}:9100") for host in HOSTS}
        drives = [
            f"{minios[host].endpoint}{folder}/minio-{host}-{disk}" for host in HOSTS for disk in range(_DISKS_PER_HOST)
        ]
        processes = []
        for host in HOSTS:
            with in_host_namespace(host):
                processes.append(stop.enter_context(running_server_process(folder, minios[host], drives)))
        cluster.wait_until(lambda: all(is_server_ready(folder, minio, processes) for minio in minios.values()))
        yield _make_trilith_store(access, [*hosts.values()]), _make_minio_store(minios[first], processes)


@contextmanager
def running_stores_on_one_machine(folder: Path) -> Iterator[tuple[Store, Store]]:
    """Start Trilith with `trilith up` and MinIO with four drives, both with plain HTTP, and yield both stores.

    Raises Unavailable if a server does not start.
    """
    with LocalCluster.with_default_api_count(folder / "cluster") as cluster:
        minio = replace(cluster.access(), endpoint=f"http://127.0.0.1:{free_loopback_ports(1)[0]}")
        with running_server_process(folder, minio, [f"{folder}/minio-{{1...4}}"]) as process:
            cluster.wait_until(lambda: is_server_ready(folder, minio, [process]))
            yield _make_trilith_store(cluster.access(), [cluster]), _make_minio_store(minio, [process])


@contextmanager
def running_stores_on_folders(count: int, folder: Path) -> Iterator[tuple[Store, Store]]:
    """Start `trilith server` and `minio server`, each on `count` folders with plain HTTP, and yield both stores.

    Raises Unavailable if a server does not start.
    """
    with running_trilith_server(folder, count) as (trilith, cluster):
        minio = replace(trilith.access, endpoint=f"http://127.0.0.1:{free_loopback_ports(1)[0]}")
        with running_server_process(
            folder, minio, [f"{folder}/minio-{number}" for number in range(1, count + 1)]
        ) as process:
            cluster.wait_until(lambda: is_server_ready(folder, minio, [process]))
            yield trilith, _make_minio_store(minio, [process])


@contextmanager
def running_trilith_server(folder: Path, count: int) -> Iterator[tuple[Store, LocalCluster]]:
    """Start `trilith server` on `count` folders with plain HTTP. Raises Unavailable if the server does not start."""
    port, console = free_loopback_ports(2)
    access = ConnectionSettings(f"http://127.0.0.1:{port}", "benchmark", secrets.token_hex(16))
    drives = [folder / f"trilith-{number}" for number in range(1, count + 1)]
    cluster, arguments = LocalCluster(drives[0]), [f"--console-address=127.0.0.1:{console}", *map(str, drives)]
    with running_server_process(folder, access, arguments, TRILITH) as server:
        cluster.wait_until(lambda: is_server_ready(folder, access, [server]))
        yield _make_trilith_store(access, [cluster]), cluster


def _make_trilith_store(access: ConnectionSettings, hosts: Sequence[LocalCluster]) -> Store:
    def find_processes_by_role() -> dict[str, ServerProcesses]:
        # A server with several drives keeps its pid files in a separate work folder.
        configs = (load_supervisor_config(host.folder) for host in hosts)
        files = [file for config in configs for file in config.path(config.run).glob("*.pid")]
        pids = {file: read_pid(file) for file in files if file.name.startswith(sum(ROLES.values(), ()))}
        found = {
            role: ServerProcesses.with_children(
                (pid for file, pid in pids.items() if file.name.startswith(prefixes)), pids.values()
            )
            for role, prefixes in ROLES.items()
        }
        if missing := [role for role, servers in found.items() if not servers.pids]:
            raise Unavailable(
                "BenchmarkFailed",
                f"cannot measure the CPU time of the role {missing[0]!r}: none of its processes was found",
            )
        return found

    return Store("Trilith", access, find_processes_by_role)


def _make_minio_store(access: ConnectionSettings, processes: Sequence[subprocess.Popen[bytes]]) -> Store:
    return Store("MinIO", access, lambda: {"server": ServerProcesses(tuple(process.pid for process in processes))})


@contextmanager
def running_server_process(
    folder: Path, access: ConnectionSettings, arguments: Sequence[str], program: Sequence[str] = ("minio",)
) -> Iterator[subprocess.Popen[bytes]]:
    """Run `PROGRAM server` at the address and with the root key of `access`. Its log goes into `folder`."""
    environ = {
        "PATH": os.environ["PATH"],
        "HOME": str(folder),
        "MINIO_ROOT_USER": access.access_key,
        "MINIO_ROOT_PASSWORD": access.secret_key,
        "MINIO_UPDATE": "off",
        "MINIO_BROWSER": "off",
        "MINIO_KMS_SECRET_KEY": f"benchmark:{b64encode(sha256(access.secret_key.encode()).digest()).decode()}",
        "MINIO_CI_CD": "1",  # makes MinIO accept folders on the system's root drive as drives
    }
    address = access.endpoint.partition("//")[2]
    line = [*program, "server", "--quiet", f"--certs-dir={folder}/certificates", f"--address={address}", *arguments]
    with (
        (folder / "servers.log").open("a") as log,
        subprocess.Popen(line, env=environ, stdout=log, stderr=log) as process,  # noqa: S603 - trusted arguments
    ):
        try:
            yield process
        finally:
            process.terminate()


def is_server_ready(folder: Path, minio: ConnectionSettings, processes: Sequence[subprocess.Popen[bytes]]) -> bool:
    """Return whether a server reports that it is healthy. Raises Unavailable if one of `processes` has exited."""
    if any(process.poll() is not None for process in processes):
        raise Unavailable("BenchmarkFailed", f"a server did not start: {(folder / 'servers.log').read_text()[-1000:]}")
    opener = build_opener(ProxyHandler({}), HTTPSHandler(context=ssl.create_default_context(cafile=minio.ca_file)))
    try:
        with opener.open(f"{minio.endpoint}/minio/health/cluster", timeout=5):
            return True
    except HTTPError as error:
        error.close()
        return False
    except OSError:
        return False


def _write_certificate(folder: Path) -> tuple[Path, Path]:
    """Write one self-signed certificate for all hosts, and its private key, under the file names that MinIO expects."""
    addresses = x509.SubjectAlternativeName([x509.IPAddress(ip_address(host_address(host))) for host in HOSTS])
    certificate, key = make_self_signed_certificate("benchmark", addresses)
    (folder / "CAs").mkdir(parents=True)
    for file in ("public.crt", "CAs/public.crt"):
        (folder / file).write_bytes(certificate)
    (folder / "private.key").write_bytes(key)
    return folder / "public.crt", folder / "private.key"
