"""Copies the retention and legal holds of versions. An import never shortens a retention and never lifts a hold."""

from collections.abc import Iterator

from api.cli.importing.listing import Version
from api.client.http import status_of
from api.client.s3 import S3Client, path_of
from api.client.s3_writes import lock_in, raise_lock
from cluster.errors import Corrupt, Refused
from metaraft.protocol.locks import Lock


def hidden_parts(source: S3Client, bucket: str, version: Version) -> Iterator[str]:
    """A line for each part of a lock that the source's key may not read. A GET leaves that part out without an error,
    as if the version had none."""
    for name, what in (("retention", "retention"), ("legal-hold", "legal holds")):
        try:
            source.call("GET", path_of(bucket, version.key), query={"versionId": version.version_id, name: ""}).body()
        except (Refused, Corrupt) as error:
            if status_of(error) == "403":
                yield f"{bucket}: {what} of objects, which the source refuses to show"


def copy_lock(source: S3Client, target: S3Client, bucket: str, original: Version, copy: Version) -> bool:
    """Give an earlier copy the protection that its source has gained, and return whether it lacked some. Raises the
    errors of both stores."""
    path = path_of(bucket, original.key)
    wanted, present = _read(source, path, original), _read(target, path, copy)
    return raise_lock(target, path, {"versionId": copy.version_id}, present, wanted)


def _read(client: S3Client, path: str, version: Version) -> Lock:
    response = client.call("HEAD", path, query={"versionId": version.version_id})
    response.body()
    return lock_in(response.headers)
