"""A MinIO server as a fixture."""

from base64 import b64encode
from collections.abc import Iterator

import pytest

from cluster.ports import free_loopback_ports
from tests.clients.programs import Programs
from tests.seeded import random_bytes

ROOT, SECRET = "old-root", "old-secret"


@pytest.fixture
def minio(programs: Programs) -> Iterator[str]:
    """The URL of a MinIO that compresses and can encrypt. For `mc` it is `old`."""
    address = f"127.0.0.1:{free_loopback_ports(1)[0]}"
    programs.environ |= {
        "MINIO_UPDATE": "off",
        "MINIO_BROWSER": "off",
        "MINIO_ROOT_USER": ROOT,
        "MINIO_ROOT_PASSWORD": SECRET,
        "MINIO_COMPRESSION_ENABLE": "on",
        "MINIO_KMS_SECRET_KEY": f"key:{b64encode(random_bytes(32)).decode()}",
        "SOURCE_ACCESS_KEY_ID": ROOT,
        "SOURCE_SECRET_ACCESS_KEY": SECRET,
        "MC_HOST_old": f"http://{ROOT}:{SECRET}@{address}",
    }
    with programs.popen("minio", "server", "--address", address, "disk") as server:
        try:
            assert any(line.startswith("API:") for line in server.stdout or ())
            yield f"http://{address}"
        finally:
            server.kill()
