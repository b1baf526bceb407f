"""The containers of MinIO's chart and of Bitnami's take over a volume, with their commands, variables and users."""

import os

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


@pytest.mark.parametrize("chart", CHARTS)
def test_the_container_serves_minios_volume_and_its_job_waits_for_that(engine, folder, minio_image, chart):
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

    options = [*options, *(f"--env={name}={value}" for name, value in variables.items()), f"--user={user}:{user}"]
    mounts = f"--volume={volume}:{mount}", f"--volume={secrets}:{_SECRETS}:ro"
    container = engine.start(*options, *mounts, "--cap-drop=ALL", "--publish=127.0.0.1::9000", minio_image, *command)
    job = f"mc alias set own http://localhost:9000 {' '.join(ROOT)}; mc admin service restart own --wait --json; "
    assert container.run("sh", "-ec", job + "mc cat own/files/key").endswith("from MinIO")
    block_until(Store(container.url()).serves, logs=container.logs, timeout_s=WAIT_S)
    assert container.stop() == 0
