"""The clients of an export, and the kinds of targets."""

import hashlib
from collections.abc import Mapping
from typing import Any, Literal

from api.client.http import Response
from api.client.s3 import S3Client
from api.client.s3_writes import md5_header
from api.migration.importing.source import SourceClient
from api.operator.minio.admin.client import AdminClient
from cluster.errors import TrilithError

type Kind = Literal["minio", "trilith", "plain"]
"""MinIO and Trilith accept the id and the date of a version. MinIO orders the versions of a key by their dates, and
Trilith by their writes. A `plain` store chooses ids and dates itself."""

VERSION_ID = "query:versionid"
"""A header that `TargetClient` sends as the query `versionId`, so that the id travels with the other headers."""


class ClusterClient(S3Client):
    """Reads this cluster."""

    def call(self, method: str, path: str, **options: Any) -> Response:
        """As `Client.call`. `is_from_source` is true for the errors."""
        try:
            return super().call(method, path, **options)
        except TrilithError as error:
            error.detail = {**(error.detail or {}), "store": "source"}
            raise


class TargetClient(AdminClient, SourceClient):
    """Calls the other store."""

    side = "target"

    def call(self, method: str, path: str, **options: Any) -> Response:
        """As `SourceClient.call`, with the header `VERSION_ID`."""
        headers, query = dict(options.get("headers") or {}), options.get("query") or {}
        if (version_id := headers.pop(VERSION_ID, None)) is not None and "uploadId" not in query:
            query = query | {"versionId": version_id}
        return super().call(method, path, **options | {"headers": headers, "query": query})

    def send(
        self, method: str, path: str, body: bytes, query: dict[str, str], headers: Mapping[str, str] | None = None
    ) -> Response:
        """As `S3Client.send`, with the Content-MD5 that other stores require for many settings."""
        md5 = md5_header(hashlib.md5(body, usedforsecurity=False).digest()) if method == "PUT" and body else {}
        return super().send(method, path, body, query, {**md5, **(headers or {})})


def seen_from_here(text: str) -> str:
    """A message of the import's engine, which calls its target "this cluster", in the words of an export."""
    text = text.replace("this cluster", "the target").replace("not imported", "not exported")
    return text.replace("at the source", "in this cluster").replace("the source", "this cluster")
