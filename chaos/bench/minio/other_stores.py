"""Starts Trilith beside SeaweedFS and Garage. Each stores one copy in one folder, and listens only on loopback.

Garage syncs its data and its metadata, which is not its default. SeaweedFS responds before it syncs.
"""

import json
import os
import secrets
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from api.client.s3 import S3Client
from chaos.bench.minio.stores import BUCKET, Store, running_trilith_server
from chaos.bench.servers import ServerProcesses
from chaos.harness.local_cluster import LocalCluster
from chaos.harness.programs import run_program
from cluster.errors import TrilithError, Unavailable
from cluster.ports import free_loopback_ports
from trilith._client.settings import ConnectionSettings

_WEED_PORTS = ("s3", "master", "volume", "filer")


def read_store_versions() -> list[str]:
    """Return the version strings of SeaweedFS and Garage. Raises Refused if one of the programs is missing."""
    return [
        f"SeaweedFS {run_program('weed', 'version').splitlines()[0]}",
        run_program("garage", "--version").split(" [")[0],
    ]


@contextmanager
def running_trilith_seaweedfs_garage(folder: Path) -> Iterator[tuple[Store, Store, Store]]:
    """Start Trilith, SeaweedFS and Garage with plain HTTP, and yield the three stores.

    Raises Unavailable if a store does not start, and Refused (ProgramFailed) if a setup command fails.
    """
    with (
        running_trilith_server(folder, 1) as (trilith, cluster),
        _running_seaweedfs(folder / "seaweedfs", cluster) as seaweedfs,
        _running_garage(folder / "garage", cluster) as garage,
    ):
        yield trilith, seaweedfs, garage


@contextmanager
def _running_seaweedfs(folder: Path, waiter: LocalCluster) -> Iterator[Store]:
    ports = free_loopback_ports(2 * len(_WEED_PORTS))
    access = ConnectionSettings(f"http://127.0.0.1:{ports[0]}", "benchmark", secrets.token_hex(16))
    keys = {"accessKey": access.access_key, "secretKey": access.secret_key}
    folder.mkdir()
    (config := folder / "s3.json").write_text(
        json.dumps({"identities": [{"name": "benchmark", "credentials": [keys], "actions": ["Admin"]}]})
    )
    command = ["weed", "server", f"-dir={folder}", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false"]
    command += ["-volume.max=0", "-master.volumeSizeLimitMB=1024", "-s3", f"-s3.config={config}", "-s3.port.iceberg=0"]
    for name, port, grpc in zip(_WEED_PORTS, ports[::2], ports[1::2], strict=True):
        command += f"-{name}.port={port}", f"-{name}.port.grpc={grpc}"
    with _running_store_process("SeaweedFS", command, folder, access) as (store, process):
        waiter.wait_until(lambda: _accepts_objects(store, process, folder))
        yield store


@contextmanager
def _running_garage(folder: Path, waiter: LocalCluster) -> Iterator[Store]:
    port, rpc = free_loopback_ports(2)
    access = ConnectionSettings(f"http://127.0.0.1:{port}", f"GK{secrets.token_hex(12)}", secrets.token_hex(32))
    folder.mkdir()
    (config := folder / "garage.toml").write_text(
        f'metadata_dir = "{folder}/meta"\ndata_dir = "{folder}/data"\ndb_engine = "lmdb"\n'
        'metadata_fsync = true\ndata_fsync = true\ncompression_level = "none"\nreplication_factor = 1\n'
        f'rpc_bind_addr = "127.0.0.1:{rpc}"\nrpc_public_addr = "127.0.0.1:{rpc}"\n'
        f'rpc_secret = "{secrets.token_hex(32)}"\n'
        f'[s3_api]\ns3_region = "us-east-1"\napi_bind_addr = "127.0.0.1:{port}"\n'
    )
    garage = "garage", f"--config={config}"
    with _running_store_process("Garage", [*garage, "server"], folder, access) as (store, process):
        waiter.wait_until(lambda: _is_port_open(store, process, folder))
        node = run_program(*garage, "node", "id", "--quiet").partition("@")[0]
        run_program(*garage, "layout", "assign", "--zone=one", "--capacity=1T", node)
        run_program(*garage, "layout", "apply", "--version=1")
        run_program(*garage, "key", "import", "--yes", access.access_key, access.secret_key)
        run_program(*garage, "key", "allow", "--create-bucket", access.access_key)
        waiter.wait_until(lambda: _accepts_objects(store, process, folder))
        yield store


@contextmanager
def _running_store_process(
    name: str, command: list[str], folder: Path, access: ConnectionSettings
) -> Iterator[tuple[Store, subprocess.Popen[bytes]]]:
    environ = {"PATH": os.environ["PATH"], "HOME": str(folder), "RUST_LOG": "warn"}
    with (
        (folder / "server.log").open("w") as log,
        # The benchmark builds this command line itself, so its arguments are trusted.
        subprocess.Popen(command, env=environ, cwd=folder, stdout=log, stderr=log) as process,  # noqa: S603
    ):
        try:
            yield Store(name, access, lambda: {"server": ServerProcesses((process.pid,))}), process
        finally:
            process.kill()


def _is_port_open(store: Store, process: subprocess.Popen[bytes], folder: Path) -> bool:
    """Return whether the store's port is open. Raises Unavailable (BenchmarkFailed) if the store's process has
    exited."""
    if process.poll() is not None:
        raise Unavailable(
            "BenchmarkFailed", f"{store.name} did not start: {(folder / 'server.log').read_text()[-1000:]}"
        )
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", int(store.access.endpoint.rpartition(":")[2]))) == 0


def _accepts_objects(store: Store, process: subprocess.Popen[bytes], folder: Path) -> bool:
    if not _is_port_open(store, process, folder):
        return False
    with S3Client(store.access) as client:
        with suppress(TrilithError):  # an earlier call of this function may already have created the bucket
            client.send_bytes("PUT", f"/{BUCKET}", b"", {}).body()
        with suppress(TrilithError):
            client.send_bytes("PUT", f"/{BUCKET}/ready", bytes(100_000), {}).body()
            return True
    return False
