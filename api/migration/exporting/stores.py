"""The S3 clients that an export uses, the kinds of target stores, and how a store is identified."""

import hashlib
import socket
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Literal, NamedTuple, override
from urllib.parse import urlsplit

import msgspec

from api.client.s3 import S3Client
from api.client.s3_writes import md5_header
from api.migration.importing.source import BucketEndpoint, SourceClient
from api.operator.minio.admin.client import AdminClient
from cluster.errors import Corrupt, Refused, TrilithError
from trilith._client.http import Response, decode, http_status_of
from trilith._client.settings import ConnectionSettings
from trilith._protocol.ports import PORTS_PATH, PortsDocument

type TargetKind = Literal["minio", "trilith", "plain"]
"""The kind of store that an export writes to.

MinIO and Trilith accept a given id and date for a version. MinIO orders the versions of a key by date, and Trilith by
the order of the writes. A `plain` store is any other S3 store, which assigns ids and dates itself.
"""

VERSION_ID_HEADER = "query:versionid"
"""A pseudo-header that `TargetClient` converts to the query parameter `versionId`. It lets callers pass the id along
with the other headers."""

SETTING_DELAY_S_MAX = 30.0
"""How long an export waits until a store shows a setting that it has accepted."""

_AGREEING_READS = 3
"""The number of consecutive reads that must show a change, because each may reach a different server."""


class _AdminSigner(S3Client):
    """Signs calls of the admin API with an empty region, by which Trilith tells them from requests for a bucket."""

    @override
    def sign(self, method: str, target: str, headers: dict[str, str]) -> dict[str, str]:
        region = self._region
        self._region = "" if target.startswith("/minio/admin/v3/") else region
        try:
            return super().sign(method, target, headers)
        finally:
            self._region = region


class ClusterClient(_AdminSigner):
    """The S3 client with which an export reads this cluster.

    The export refers to each bucket by its name at the target. `old_names` maps the names of renamed buckets to their
    names in this cluster.
    """

    def __init__(self, access: ConnectionSettings, old_names: Mapping[str, str]) -> None:
        super().__init__(access)
        self._old_names = old_names

    def call(self, method: str, path: str, **options: Any) -> Response:
        """Send a request, and tag any error so that `is_from_source` is true for it."""
        bucket, slash, key = path[1:].partition("/")
        if (query := options.get("query")) and "bucket" in query:  # a call of the admin API
            options["query"] = query | {"bucket": self._old_names.get(query["bucket"], query["bucket"])}
        else:
            path = f"/{self._old_names.get(bucket, bucket)}{slash}{key}"
        try:
            return super().call(method, path, **options)
        except TrilithError as error:
            error.detail = {**(error.detail or {}), "store": "source"}
            raise


class TargetClient(_AdminSigner, AdminClient, SourceClient):
    """The client for the S3 API and MinIO admin API of the export's target."""

    side = "target"

    def __init__(self, access: ConnectionSettings, region: str, places: dict[str, BucketEndpoint]) -> None:
        super().__init__(access, region, places)
        self.shows_settings_late = False
        self._ignored_settings: set[str] = set()

    def call(self, method: str, path: str, **options: Any) -> Response:
        """Send a request, after converting the pseudo-header `VERSION_ID_HEADER` to the query parameter `versionId`."""
        headers, query = dict(options.get("headers") or {}), options.get("query") or {}
        if (version_id := headers.pop(VERSION_ID_HEADER, None)) is not None and "uploadId" not in query:
            query = query | {"versionId": version_id}
        send = partial(super().call, method, path, **options | {"headers": headers, "query": query})
        is_setting = method in ("PUT", "DELETE") and query and path.count("/") == 1
        return self._change_setting(send, path, query) if is_setting and self.shows_settings_late else send()

    def _change_setting(self, send: Callable[[], Response], path: str, query: dict[str, str]) -> Response:
        """Send the change of a bucket's setting, and wait until reads show it. At Amazon S3, settings are eventually
        consistent. A store that has ignored a setting once is not waited for again."""
        name, before = next(iter(query)), self._read_setting(path, query)
        (response := send()).body()
        deadline, pause_s = time.monotonic() + SETTING_DELAY_S_MAX, SETTING_DELAY_S_MAX / 300
        while before != "AccessDenied" and name not in self._ignored_settings:
            if all(self._read_setting(path, query) != before for _ in range(_AGREEING_READS)):
                break
            if time.monotonic() >= deadline:
                self._ignored_settings.add(name)
            time.sleep(pause_s := min(2 * pause_s, SETTING_DELAY_S_MAX / 10))
        return response

    def _read_setting(self, path: str, query: dict[str, str]) -> bytes | str:
        """Return the document of a setting, or the code of the error that the store returns for it."""
        try:
            return self.call("GET", path, query=query).body()
        except Refused as error:
            return error.code

    def send_bytes(
        self, method: str, path: str, body: bytes, query: dict[str, str], headers: Mapping[str, str] | None = None
    ) -> Response:
        """Send a request with a small body. A PUT gets a Content-MD5 header, which other stores require for many
        settings."""
        md5 = md5_header(hashlib.md5(body, usedforsecurity=False).digest()) if method == "PUT" and body else {}
        return super().send_bytes(method, path, body, query, {**md5, **(headers or {})})


class StoreIdentity(NamedTuple):
    """The id of a Trilith cluster or of a MinIO deployment, which does not depend on its URL. It is empty for other
    stores."""

    id: str = ""
    is_trilith: bool = False


class _ServerInfo(msgspec.Struct):
    deployment_id: str = msgspec.field(default="", name="deploymentID")
    trilith: object = None


def identify_store(client: S3Client) -> StoreIdentity:
    """Request the id of a store. Raises Unavailable if the store does not respond."""
    if (ports := _fetch_json(client, PORTS_PATH, PortsDocument, is_anonymous=True)) is not None:
        return StoreIdentity(ports.cluster_id, is_trilith=True)
    info = _fetch_json(client, "/minio/admin/v3/info", _ServerInfo, is_anonymous=False) or _ServerInfo()
    return StoreIdentity(info.deployment_id, info.trilith is not None)


def _fetch_json[T](client: S3Client, path: str, shape: type[T], *, is_anonymous: bool) -> T | None:
    try:
        return decode(client.call("GET", path, presigned=is_anonymous), shape)
    except TrilithError as error:
        if not (isinstance(error, Corrupt) or http_status_of(error)):
            raise
        return None


def may_be_same_server(url: str, other: str) -> bool:
    """Return whether two URLs have the same port, and host names that share an address. Blocks on DNS."""

    def addresses(text: str) -> set[tuple[object, int]]:
        parts = urlsplit(text)
        port = parts.port or (443 if parts.scheme.endswith("https") else 80)
        found: set[tuple[object, int]] = {(parts.hostname, port)}
        with suppress(OSError, UnicodeError):
            found |= {(one[4][0], port) for one in socket.getaddrinfo(parts.hostname, port)}
        return found

    return not addresses(url).isdisjoint(addresses(other))


def reword_message_for_export(text: str) -> str:
    """Reword a message of the import engine for an export. The engine calls its destination "this cluster", whereas in
    an export this cluster is the source."""
    text = text.replace("this cluster", "the target").replace("not imported", "not exported")
    return text.replace("at the source", "in this cluster").replace("the source", "this cluster")
