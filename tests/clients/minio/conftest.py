"""A real MinIO and `trilith server`, started by the same command line and the same variables."""

import sys
from base64 import b64encode

import pytest

from tests.clients.environments import program
from tests.clients.minio.servers import running
from tests.seeded import random_bytes


@pytest.fixture(scope="module")
def variables():
    """Additional variables for both servers. A test file may override this fixture."""
    return {}


@pytest.fixture(scope="module")
def stores(variables):
    """MinIO and Trilith, which are empty at the start of each test file."""
    key = {"MINIO_KMS_SECRET_KEY": f"key:{b64encode(random_bytes(32)).decode()}"}  # for SSE-S3
    with (
        running([program("minio")], key | variables) as (minio, *_),
        running([sys.executable, "-m", "trilith"], variables) as (trilith, *_),
    ):
        yield minio, trilith
