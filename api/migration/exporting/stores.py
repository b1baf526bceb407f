"""The S3 clients that an export uses, and the kinds of target stores."""

import hashlib
from collections.abc import Mapping
from typing import Any, Literal

from api.client.http import Response
from api.client.s3 import S3Client
from api.client.s3_writes import md5_header
from api.migration.importing.source import SourceClient
from api.operator.minio.admin.client import AdminClient
from cluster.errors import TrilithError

type TargetKind = Literal["minio", "trilith", "plain"]
"""The kind of store that an export writes to.

MinIO and Trilith accept a given id and date for a version. MinIO orders the versions of a key by date, and Trilith by
the order of the writes. A `plain` store is any other S3 store, which assigns ids and dates itself.
"""

VERSION_ID_HEADER = "query:versionid"
"""A pseudo-header that `TargetClient` converts to the query parameter `versionId`. It lets callers pass the id along
with the other headers."""


class ClusterClient(S3Client):
    """The S3 client with which an export reads this cluster."""

    def call(self, method: str, path: str, **options: Any) -> Response:
        """Send a request, and tag any error so that `is_from_source` is true for it."""
        try:
            return super().call(method, path, **options)
        except TrilithError as error:
            error.detail = {**(error.detail or {}), "store": "source"}
            raise


class TargetClient(AdminClient, SourceClient):
    """The client for the S3 API and MinIO admin API of the export's target."""

    side = "target"

    def call(self, method: str, path: str, **options: Any) -> Response:
        """Send a request, after converting the pseudo-header `VERSION_ID_HEADER` to the query parameter `versionId`."""
        headers, query = dict(options.get("headers") or {}), options.get("query") or {}
        if (version_id := headers.pop(VERSION_ID_HEADER, None)) is not None and "uploadId" not in query:
            query = query | {"versionId": version_id}
        return super().call(method, path, **options | {"headers": headers, "query": query})

    def send_bytes(
        self, method: str, path: str, body: bytes, query: dict[str, str], headers: Mapping[str, str] | None = None
    ) -> Response:
        """Send a request with a small body. A PUT gets a Content-MD5 header, which other stores require for many
        settings."""
        md5 = md5_header(hashlib.md5(body, usedforsecurity=False).digest()) if method == "PUT" and body else {}
        return super().send_bytes(method, path, body, query, {**md5, **(headers or {})})


def reword_message_for_export(text: str) -> str:
    """Reword a message of the import engine for an export. The engine calls its destination "this cluster", whereas in
    an export this cluster is the source."""
    text = text.replace("this cluster", "the target").replace("not imported", "not exported")
    return text.replace("at the source", "in this cluster").replace("the source", "this cluster")
