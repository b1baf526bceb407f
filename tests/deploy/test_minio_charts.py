"""The containers of MinIO's chart and of Bitnami's take over a volume, with their commands, variables and users.

The scripts in `chart_jobs` issue the same `mc` commands as the jobs of those charts, and read the same output.
"""

import json
import os
from pathlib import Path

import pytest

from tests.clients.environments import program
from tests.deploy.engine import WAIT_S
from tests.migration.filling import put
from tests.migration.stores import ROOT, VARIABLES, Service, Store
from tests.polling import block_until

_SECRETS = "/opt/bitnami/minio/secrets"
_SERVER = (
    "/usr/bin/docker-entrypoint.sh minio server /export -S /etc/minio/certs/ --address :9000 --console-address :9001"
)
_OF_BITNAMI = {
    "MINIO_DISTRIBUTED_MODE_ENABLED": "no",
    "MINIO_SCHEME": "http",
    "MINIO_FORCE_NEW_KEYS": "no",
    "MINIO_ROOT_USER_FILE": f"{_SECRETS}/root-user",
    "MINIO_ROOT_PASSWORD_FILE": f"{_SECRETS}/root-password",
    "MINIO_SKIP_CLIENT": "yes",
    "MINIO_API_PORT_NUMBER": "9000",
    "MINIO_BROWSER": "off",
    "MINIO_PROMETHEUS_AUTH_TYPE": "public",
    "MINIO_DATA_DIR": "/bitnami/minio/data",
}
CHARTS = {
    "minio": (1000, "/export", VARIABLES, ["--entrypoint=/bin/sh"], ["-ce", _SERVER]),
    "bitnami": (1001, "/bitnami/minio/data", _OF_BITNAMI, ["--read-only", "--tmpfs=/tmp"], []),
}
_JOB_OPTIONS = {"minio": [], "bitnami": ["--read-only", "--tmpfs=/tmp", "--tmpfs=/.mc:mode=777"]}


@pytest.mark.parametrize("chart", CHARTS)
def test_the_container_serves_minios_volume_and_its_job_runs_twice(engine, folder, minio_image, chart):
    user, mount, variables, options, command = CHARTS[chart]
    volume, secrets = folder / "data", folder / "secrets"
    with Service([program("minio")], [volume], VARIABLES) as old:
        put(old.ready(), "/files")
        put(old.store, "/files/key", b"from MinIO")
    secrets.mkdir()
    for name, value in zip(("user", "password"), ROOT, strict=True):
        (secrets / f"root-{name}").write_text(value)
        if chart == "bitnami":  # its image notes the root key on the volume
            (volume / f".root_{name}").write_text(value)
    for path in (volume, *volume.rglob("*")):
        os.chown(path, user, user)

    keys = f"--volume={secrets}:{_SECRETS}:ro"
    both = [f"--user={user}:{user}", "--cap-drop=ALL", "--env=HOME=/", f"--network={engine.network()}", keys]
    job = [*both, *_JOB_OPTIONS[chart], f"--volume={Path(__file__).with_name('chart_jobs')}:/jobs:ro"]
    job += ["--entrypoint=/bin/sh", minio_image, "-e", f"/jobs/{chart}.sh", _SECRETS]
    first = engine.start(*job)  # before the takeover begins
    options = [*options, *both, *(f"--env={name}={value}" for name, value in variables.items())]
    options += [f"--volume={volume}:{mount}", "--network-alias=store", "--publish=127.0.0.1::9000"]
    container = engine.start(*options, minio_image, *command)
    assert engine("wait", first.name) == "0\n", first.logs()
    engine.run(*job)

    block_until((store := Store(container.url())).serves, logs=container.logs, timeout_s=WAIT_S)
    worker = Store(store.url, ("worker", "worker-secret"))
    assert worker.must("GET", "/files/key").body == b"from MinIO"
    assert worker.send("PUT", "/files/key").status == 403
    assert b"Enabled" in store.must("GET", "/versioned", {"versioning": ""}).body
    assert b"Enabled" in store.must("GET", "/locked", {"object-lock": ""}).body
    assert (
        json.loads(container.run("mc", "--json", "admin", "user", "info", "local", "worker"))["policyName"] == "files"
    )
    assert container.stop() == 0
