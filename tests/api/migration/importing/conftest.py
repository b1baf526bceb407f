"""The clusters of an import and their clients. A test that uses a client needs `between_clusters.blocking`."""

import pytest

from api.client.s3 import S3Client
from tests.api.served_cluster import served
from tests.api.whole_cluster import running_cluster


@pytest.fixture
async def source():
    async with running_cluster(cluster_id="source") as cluster, served(cluster) as access:
        yield access


@pytest.fixture
async def cluster():
    """The cluster that imports."""
    async with running_cluster() as running:
        yield running


@pytest.fixture
async def target(cluster):
    async with served(cluster) as access:
        yield access


@pytest.fixture
def old(source):
    with S3Client(source) as client:
        yield client


@pytest.fixture
def new(target):
    with S3Client(target) as client:
        yield client
