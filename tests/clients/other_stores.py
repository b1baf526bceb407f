"""Starts MinIO, SeaweedFS and Garage on loopback, without telemetry and update checks. conda-forge has all three."""

import contextlib
import json
import os
import shutil
import subprocess

import pytest

from api.client.s3 import S3Client
from cluster.errors import TrilithError
from cluster.ports import free_loopback_ports
from tests.api.client.certificates import plain_certificates
from tests.polling import block_until
from trilith._client.settings import ConnectionSettings

ACCESS, SECRET = "GK" + "a1" * 12, "b2" * 32  # Garage accepts only keys of this form
READER = "GK" + "c3" * 12
"""A key that may only list and read, with the same secret."""


@contextlib.contextmanager
def _running(folder, port, *line, region="us-east-1", prepare=lambda: None, ca=None, **variables):
    """Run a server until the block ends, and yield its access once it stores objects."""
    if not shutil.which(line[0]):
        pytest.skip(f"needs {line[0]} on PATH")
    url = f"https://localhost:{port}" if ca else f"http://127.0.0.1:{port}"
    access, log = ConnectionSettings(url, ACCESS, SECRET, ca), folder / "log"
    environment = {"PATH": os.environ["PATH"], "HOME": str(folder), **variables}

    def stores():
        with contextlib.suppress(TrilithError), S3Client(access, region=region) as client:
            client.call("PUT", "/ready").body()
        with contextlib.suppress(TrilithError), S3Client(access, region=region) as client:
            return client.send_bytes("PUT", "/ready/x", b"1", {}).status == 200

    with (
        log.open("wb") as file,
        subprocess.Popen(line, cwd=folder, env=environment, stdout=file, stderr=file) as server,
    ):
        try:
            prepare()
            block_until(stores, logs=log.read_text)
            yield access
        finally:
            server.kill()


def minio(folder, *, secure=False, **settings):
    """If it is `secure`, its access names the CA of its certificate."""
    if secure:
        (certificates := folder / ".minio" / "certs").mkdir(parents=True)
        settings["ca"] = str(plain_certificates(folder)[1])
        certificate, mark, key = (folder / "both.pem").read_text().partition("-----BEGIN PRIVATE")
        (certificates / "public.crt").write_text(certificate)
        (certificates / "private.key").write_text(mark + key)
    (port,) = free_loopback_ports(1)
    variables = {
        "MINIO_ROOT_USER": ACCESS,
        "MINIO_ROOT_PASSWORD": SECRET,
        "MINIO_UPDATE": "off",
        "MINIO_BROWSER": "off",
    }
    return _running(folder, port, "minio", "server", "--address", f"127.0.0.1:{port}", "disk", **variables, **settings)


def seaweedfs(folder):
    identities = [
        {"name": key, "credentials": [{"accessKey": key, "secretKey": SECRET}], "actions": ["Read", "List", *more]}
        for key, more in ((ACCESS, ["Admin", "Write", "Tagging"]), (READER, []))
    ]
    (folder / "s3.json").write_text(json.dumps({"identities": identities}))
    names = [f"-{part}.port{kind}" for part in ("s3", "master", "volume", "filer") for kind in ("", ".grpc")]
    ports = free_loopback_ports(len(names))
    options = [
        *(f"{name}={port}" for name, port in zip(names, ports, strict=True)),
        *("-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false"),
        *("-volume.max=100", "-master.volumeSizeLimitMB=128", "-s3", "-s3.port.iceberg=0", "-s3.config=s3.json"),
    ]
    return _running(folder, ports[0], "weed", "server", *options)


def garage(folder, web_port=None):
    """One node in Garage's usual region, `garage`. On `web_port` it serves each website as BUCKET.web.localhost."""
    web = f'[s3_web]\nbind_addr = "127.0.0.1:{web_port}"\nroot_domain = ".web.localhost"' if web_port else ""
    port, rpc_port = free_loopback_ports(2)
    (folder / "garage.toml").write_text(f"""
        metadata_dir = "{folder}/meta"
        data_dir = "{folder}/data"
        replication_factor = 1
        rpc_bind_addr = "127.0.0.1:{rpc_port}"
        rpc_public_addr = "127.0.0.1:{rpc_port}"
        rpc_secret = "{SECRET}"
        [s3_api]
        s3_region = "garage"
        api_bind_addr = "127.0.0.1:{port}"
        {web}
    """)

    def prepare():
        block_until(lambda: run_garage(folder, "status", check=False).returncode == 0)
        node = run_garage(folder, "node", "id", "-q").stdout.partition("@")[0]
        run_garage(folder, "layout", "assign", "-z", "z", "-c", "1G", node)
        run_garage(folder, "layout", "apply", "--version", "1")
        for key in (ACCESS, READER):
            run_garage(folder, "key", "import", "--yes", "-n", key, key, SECRET)
        run_garage(folder, "key", "allow", "--create-bucket", ACCESS)

    return _running(folder, port, "garage", "-c", "garage.toml", "server", region="garage", prepare=prepare)


def run_garage(folder, *arguments, check=True):
    line = ("garage", "-c", "garage.toml", *arguments)
    return subprocess.run(line, cwd=folder, capture_output=True, text=True, check=check)
