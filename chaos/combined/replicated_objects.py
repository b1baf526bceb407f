"""A client that writes to a bucket that is replicated to another bucket of the same cluster, so that the faults hit
both sides.

At the end, the target bucket must have every version of the source bucket exactly once, in order, and with the same id
and date.
"""

from contextlib import suppress
from random import Random
from typing import Any

import msgspec
import trio

from chaos.combined.site import WorkloadCluster
from chaos.harness.http_client import Connection, ConnectionFailed
from cluster.limits import KIB
from trilith._client.names import Name
from trilith._client.paths import bucket_path, object_path

_SOURCE, _TARGET = "replicated", "replicas"
_KEYS = 4
_PAUSE_S = 0.5


class ReplicationWorkload:
    """Writes to a replicated bucket, and verifies that the target bucket receives the same versions."""

    def __init__(self, site: WorkloadCluster) -> None:
        self._site = site
        self._access = site.access()
        self._random = Random(f"{site.seed} replicated")

    async def set_up_replication(self) -> None:
        """Create both buckets, the replication target and the replication rule."""
        for bucket in (_SOURCE, _TARGET):
            await self._call_rest_api("PUT", bucket_path(bucket))
            await self._call_rest_api("PUT", f"{bucket_path(bucket)}/versioning", {"versioning": "enabled"})
        key = {"user": self._access.access_key, "secret": self._access.secret_key}
        await self._call_rest_api(
            "POST", "/targets", {"name": _TARGET, "url": f"s3+{self._access.endpoint}/{_TARGET}", **key}
        )
        rule = {"Prefix": "", "Status": "Enabled", "Destination": {"Bucket": f"arn:aws:s3:::{_TARGET}"}}
        await self._call_rest_api("PUT", f"{bucket_path(_SOURCE)}/replication", {"Rules": [rule]})

    async def run(self) -> None:
        """Overwrite and delete keys until cancelled. Failed requests are ignored, because the check compares the target
        with a listing of the source."""
        connection = Connection(self._access)
        try:
            while True:
                path = object_path(Name(_SOURCE, str(self._random.randrange(_KEYS))))
                body = self._random.randbytes(self._random.choice((0, KIB, 100 * KIB)))
                with suppress(ConnectionFailed):
                    await connection.request("PUT" if body else "DELETE", path, body=body)
                await trio.sleep(_PAUSE_S)
        finally:
            connection.close_nowait()

    async def check(self, timeout_s: float) -> None:
        """Wait until replication has caught up, and compare the versions of both buckets. Records a violation on a
        difference or a timeout."""
        deadline = trio.current_time() + timeout_s
        while (link := (await self._call_rest_api("GET", f"{bucket_path(_SOURCE)}/replication"))["links"][0])[
            "waiting"
        ]:
            if trio.current_time() > deadline:
                self._site.record_violation(f"the replication of {_SOURCE} has not caught up: {link}")
                return
            await trio.sleep(_PAUSE_S)
        written, arrived = await self._list_versions(_SOURCE), await self._list_versions(_TARGET)
        if written != arrived:
            self._site.record_violation(
                f"the versions in the bucket {_TARGET} differ from those in the bucket {_SOURCE}, or are in a "
                f"different order; missing: {[*{*written} - {*arrived}]}, extra: {[*{*arrived} - {*written}]}"
            )

    async def _list_versions(self, bucket: str) -> list[tuple[str, str, str, str | None]]:
        found: list[tuple[str, str, str, str | None]] = []
        query = ""
        while True:
            page = await self._call_rest_api("GET", f"{bucket_path(bucket)}/versions{query}")
            found += ((one["key"], one["version_id"], one["created"], one.get("etag")) for one in page["versions"])
            if page["cursor"] is None:
                return found
            query = f"?cursor={page['cursor']}"

    async def _call_rest_api(self, method: str, path: str, document: object = None) -> Any:
        connection = Connection(self._site.access(operator=path == "/targets"))
        try:
            response = await connection.request(method, path, body=msgspec.json.encode(document) if document else b"")
        finally:
            connection.close_nowait()
        if response.status >= 300:
            raise RuntimeError(f"{method} {path} returned {response.status}: {response.body!r}")
        return msgspec.json.decode(response.body) if response.body else None
