"""Copies the retention and legal holds of versions. An import never shortens a retention and never lifts a hold."""

from collections.abc import Iterator

from api.cli.importing.listing import Version
from api.client.http import status_of
from api.client.s3 import S3Client, path_of
from api.client.s3_writes import lock_in, raise_lock
from cluster.errors import Corrupt, Refused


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
    path, here = path_of(bucket, original.key), {"versionId": copy.version_id}
    wanted = lock_in(source.headers("HEAD", path, query={"versionId": original.version_id}))
    present = lock_in(target.headers("HEAD", path, query=here))
    return raise_lock(target, path, here, present, wanted)
