"""A cluster with the bucket `box`, by default under `s3.like_minio`."""

from contextlib import asynccontextmanager

from cluster.config import S3Config
from tests.api.protocols.s3.permissions.users import root_of
from tests.api.protocols.s3.signed_client import code
from tests.api.whole_cluster import running_cluster

VERSIONING = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
LOCKING = {"x-amz-bucket-object-lock-enabled": "true"}


@asynccontextmanager
async def box(*stored, like_minio=True, **settings):
    async with running_cluster(s3=S3Config(like_minio=like_minio, **settings)) as cluster:
        root = root_of(cluster)
        for key in ("", *stored):
            assert code(await root("PUT", f"/box/{key}")) == ""
        yield root


async def keys(root):
    listed = (await root("GET", "/box?versions")).tree
    return [one.value("Key") for one in listed.children if one.name in ("Version", "DeleteMarker")]
