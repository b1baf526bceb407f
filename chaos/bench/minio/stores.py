"""Starts Trilith and MinIO side by side in one of four setups: one folder, four folders, a redundant cluster on one
machine, or three hosts."""

import os
import secrets
import ssl
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from ipaddress import ip_address
from pathlib import Path
from urllib.request import HTTPSHandler, ProxyHandler, build_opener

from cryptography import x509

from api.client.endpoint import Access
from chaos.bench.hosts import HOSTS, three_hosts
from chaos.bench.servers import Servers
from chaos.harness.local_cluster import LocalCluster
from chaos.harness.namespaces import address_of, connected_hosts, entered
from cluster.errors import Unavailable
from cluster.identity import self_signed
from cluster.local.supervisor import live_config
from cluster.ports import free_ports
from cluster.process import read_pid

BUCKET, CODED_BUCKET = "load", "coded"

ROLES = {"API": ("api",), "members": ("meta",), "chunk daemons": ("chunk",), "others": ("steward", "supervisor")}
"""The kinds of Trilith processes for which CPU time is reported, each with the name prefixes of its pid files."""

_DISKS = 2  # number of disks on each host


@dataclass(frozen=True)
class Store:
    """A running S3 store under test. `roles` returns the store's current processes, grouped by role."""

    name: str
    access: Access
    roles: Callable[[], dict[str, Servers]]


@contextmanager
def on_three_hosts(folder: Path) -> Iterator[tuple[Store, Store]]:
    """Start Trilith and MinIO on three hosts with HTTPS, and yield both stores.

    The body of the context runs in the first host's network namespace. Raises Refused (NoNamespaces) if namespaces are
    unavailable, and Unavailable if a server does not start.
    """
    first = HOSTS[0]
    certificate, key = _write_certificate(folder / "certificates")
    url = f"https://{address_of(first)}:9000"
    options = f"--public-url={url}", f"--tls-cert={certificate}", f"--tls-key={key}"
    with (
        connected_hosts(len(HOSTS)),
        three_hosts(folder, _DISKS, options) as hosts,
        entered(first),
        ExitStack() as stop,
    ):
        cluster = hosts[first]
        directory = f"--dir={cluster.folder}"
        cluster.wait_until(lambda: cluster.command("status", directory, check=False).returncode == 0)
        cluster.command("bucket", "add", CODED_BUCKET, directory)
        cluster.command("bucket", "set", CODED_BUCKET, "--coded=4+2", directory)
        access = replace(cluster.access(), endpoint=url, ca_file=str(certificate))
        minios = {host: replace(access, endpoint=f"https://{address_of(host)}:9100") for host in HOSTS}
        drives = [f"{minios[host].endpoint}{folder}/minio-{host}-{disk}" for host in HOSTS for disk in range(_DISKS)]
        processes = []
        for host in HOSTS:
            with entered(host):
                processes.append(stop.enter_context(_server_process(folder, minios[host], drives)))
        cluster.wait_until(lambda: all(_is_ready(folder, minio, processes) for minio in minios.values()))
        yield _trilith(access, [*hosts.values()]), _minio(minios[first], processes)


@contextmanager
def on_one_machine(folder: Path) -> Iterator[tuple[Store, Store]]:
    """Start Trilith with `trilith up` and MinIO with four drives, both with plain HTTP, and yield both stores.

    Raises Unavailable if a server does not start.
    """
    with LocalCluster.for_machine(folder / "cluster") as cluster:
        minio = replace(cluster.access(), endpoint=f"http://127.0.0.1:{free_ports(1)[0]}")
        with _server_process(folder, minio, [f"{folder}/minio-{{1...4}}"]) as process:
            cluster.wait_until(lambda: _is_ready(folder, minio, [process]))
            yield _trilith(cluster.access(), [cluster]), _minio(minio, [process])


@contextmanager
def on_folders(count: int, folder: Path) -> Iterator[tuple[Store, Store]]:
    """Start `trilith server` and `minio server`, each on `count` folders with plain HTTP, and yield both stores.

    Raises Unavailable if a server does not start.
    """
    with trilith_server(folder, count) as (trilith, cluster):
        minio = replace(trilith.access, endpoint=f"http://127.0.0.1:{free_ports(1)[0]}")
        with _server_process(folder, minio, [f"{folder}/minio-{number}" for number in range(1, count + 1)]) as process:
            cluster.wait_until(lambda: _is_ready(folder, minio, [process]))
            yield trilith, _minio(minio, [process])


@contextmanager
def trilith_server(folder: Path, count: int) -> Iterator[tuple[Store, LocalCluster]]:
    """Start `trilith server` on `count` folders with plain HTTP. Raises Unavailable if the server does not start."""
    port, console = free_ports(2)
    access = Access(f"http://127.0.0.1:{port}", "benchmark", secrets.token_hex(16))
    drives = [folder / f"trilith-{number}" for number in range(1, count + 1)]
    cluster, arguments = LocalCluster(drives[0]), [f"--console-address=127.0.0.1:{console}", *map(str, drives)]
    with _server_process(folder, access, arguments, (sys.executable, "-P", "-m", "api.cli.main")) as server:
        cluster.wait_until(lambda: _is_ready(folder, access, [server]))
        yield _trilith(access, [cluster]), cluster


def _trilith(access: Access, hosts: Sequence[LocalCluster]) -> Store:
    def roles() -> dict[str, Servers]:
        # A server with several drives keeps its pid files in a separate work folder.
        configs = (live_config(host.folder) for host in hosts)
        files = [file for config in configs for file in config.path(config.run).glob("*.pid")]
        found = {
            role: Servers.with_children([read_pid(file) for file in files if file.name.startswith(prefixes)])
            for role, prefixes in ROLES.items()
        }
        if missing := [role for role, servers in found.items() if not servers.pids]:
            raise Unavailable(
                "BenchmarkFailed",
                f"cannot measure the CPU time of the role {missing[0]!r}: none of its processes was found",
            )
        return found

    return Store("Trilith", access, roles)


def _minio(access: Access, processes: Sequence[subprocess.Popen[bytes]]) -> Store:
    return Store("MinIO", access, lambda: {"server": Servers(tuple(process.pid for process in processes))})


@contextmanager
def _server_process(
    folder: Path, access: Access, arguments: Sequence[str], program: Sequence[str] = ("minio",)
) -> Iterator[subprocess.Popen[bytes]]:
    environ = {
        "PATH": os.environ["PATH"],
        "HOME": str(folder),
        "MINIO_ROOT_USER": access.access_key,
        "MINIO_ROOT_PASSWORD": access.secret_key,
        "MINIO_UPDATE": "off",
        "MINIO_BROWSER": "off",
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


def _is_ready(folder: Path, minio: Access, processes: Sequence[subprocess.Popen[bytes]]) -> bool:
    if any(process.poll() is not None for process in processes):
        raise Unavailable("BenchmarkFailed", f"a server did not start: {(folder / 'servers.log').read_text()[-1000:]}")
    opener = build_opener(ProxyHandler({}), HTTPSHandler(context=ssl.create_default_context(cafile=minio.ca_file)))
    try:
        with opener.open(f"{minio.endpoint}/minio/health/cluster", timeout=5):
            return True
    except OSError:
        return False


def _write_certificate(folder: Path) -> tuple[Path, Path]:
    """Write one self-signed certificate for all hosts, and its private key, under the file names that MinIO expects."""
    addresses = x509.SubjectAlternativeName([x509.IPAddress(ip_address(address_of(host))) for host in HOSTS])
    certificate, key = self_signed("benchmark", addresses)
    (folder / "CAs").mkdir(parents=True)
    for file in ("public.crt", "CAs/public.crt"):
        (folder / file).write_bytes(certificate)
    (folder / "private.key").write_bytes(key)
    return folder / "public.crt", folder / "private.key"
