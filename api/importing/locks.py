"""Reads the retention and the legal hold of versions."""

import time
from collections.abc import Iterator

from api.client.http import status_of
from api.client.s3 import S3Client, path_of
from api.client.s3_writes import lasting_lock, lock_in
from api.importing.listing import NULL, Version
from cluster.errors import TrilithError
from metaraft.protocol.locks import Lock


def hidden_parts(source: S3Client, bucket: str, version: Version, *, has_lock: bool) -> Iterator[str]:
    """A line for the tags, and for each part of a lock, if the source's key may not read them. A GET leaves them out
    without an error, as if the version had none."""
    which = {} if version.version_id in (NULL, "") else {"versionId": version.version_id}
    parts = {"tagging": "tags"} | ({"retention": "retention", "legal-hold": "legal holds"} if has_lock else {})
    for name, what in parts.items():
        try:
            source.call("GET", path_of(bucket, version.key), query=which | {name: ""}, repeatable=False).body()
        except TrilithError as error:
            if status_of(error) == "403":
                yield f"{bucket}: {what} of objects, which the source refuses to show"


def lock_of(client: S3Client, bucket: str, version: Version) -> Lock:
    """The parts of a version's lock that still protect it. Raises the errors of the store."""
    headers = client.headers("HEAD", path_of(bucket, version.key), query={"versionId": version.version_id})
    return lasting_lock(lock_in(headers), time.time() * 1000)
