"""A client that writes objects while the bucket's inventory produces one report after another.

A report must list each object that was acknowledged before the report started exactly once, and no object that was sent
after it started.
"""

import csv
import gzip
import itertools
from contextlib import suppress
from typing import Any

import msgspec
import trio

from api.client.inventory import inventory_path
from api.client.names import parse_name
from chaos.combined.checks import RECOVERY_TIMEOUT_S
from chaos.combined.site import WorkloadCluster
from chaos.harness.http_client import Connection, ConnectionFailed, Response
from trilith._client.names import Name
from trilith._client.paths import bucket_path, object_path

_BUCKET = "reported"
_INVENTORY = inventory_path(_BUCKET, "all")
_CONFIGURATION = {
    "Id": "all",
    "IsEnabled": False,
    "Destination": {"S3BucketDestination": {"Bucket": f"arn:aws:s3:::{_BUCKET}", "Format": "CSV"}},
    "Schedule": {"Frequency": "Daily"},
    "IncludedObjectVersions": "Current",
    "Filter": {"Prefix": "in/"},
}
_PAUSE_S = 0.5


class InventoryWorkload:
    """Writes objects, requests inventory reports, and verifies each report. The keys sort in the order in which they
    were sent."""

    def __init__(self, site: WorkloadCluster) -> None:
        self._site = site
        self._connection = Connection(site.access())
        self._keys = (f"in/{number:08d}" for number in itertools.count())
        self._acknowledged: set[str] = set()

    async def store(self) -> None:
        """Create the bucket and its inventory configuration."""
        for path, body in ((bucket_path(_BUCKET), b""), (_INVENTORY, msgspec.json.encode(_CONFIGURATION))):
            response = await self._connection.request("PUT", path, body=body)
            assert response.status < 300, response.body

    async def run(self) -> None:
        """Write objects, and request and verify inventory reports, until cancelled."""
        while True:
            await self._request_and_verify_report()

    async def check(self) -> None:
        """Request and verify a final inventory report. Records a violation if the report does not complete in time."""
        self._connection.close_nowait()
        with trio.move_on_after(RECOVERY_TIMEOUT_S) as waited:
            await self._request_and_verify_report()
        self._connection.close_nowait()
        if waited.cancelled_caught:
            self._site.record_violation(
                f"no new inventory report of the bucket {_BUCKET} completed within {RECOVERY_TIMEOUT_S:.0f} s"
            )

    async def _request_and_verify_report(self) -> None:
        while (started := await self._send("POST", f"{_INVENTORY}/reports")).status != 202:
            await self._write()
        needed, first_later = set(self._acknowledged), next(self._keys)
        while (state := await self._get_json(_INVENTORY))["running"]:
            await self._write()
        if state["error"]:
            self._site.record_violation(f"an inventory report of the bucket {_BUCKET} failed: {state['error']}")
        # Compares the report ids, because a delayed request may have started another inventory report.
        elif state["last"]["id"] == msgspec.json.decode(started.body)["id"]:
            listed = await self._read_report_keys(state["last"]["manifest"])
            if listed != sorted(set(listed)) or not needed <= set(listed) or max(listed, default="") > first_later:
                self._site.record_violation(
                    f"the inventory report {state['last']['manifest']} does not match the bucket's state at the start "
                    "of the report"
                )
            self._site.count("inventory reports")

    async def _read_report_keys(self, manifest: str) -> list[str]:
        keys: list[str] = []
        for file in (await self._get_json(object_path(parse_name(manifest))))["files"]:
            content = await self._get(object_path(Name(_BUCKET, file["key"])))
            keys += [key for _, key in csv.reader(gzip.decompress(content).decode().splitlines())]
        return keys

    async def _write(self) -> None:
        key = next(self._keys)
        if (await self._send("PUT", object_path(Name(_BUCKET, key)))).status in (200, 201):
            self._acknowledged.add(key)
        await trio.sleep(_PAUSE_S)

    async def _get_json(self, path: str) -> Any:
        return msgspec.json.decode(await self._get(path))

    async def _get(self, path: str) -> bytes:
        # Retries until the cluster responds.
        while (response := await self._send("GET", path)).status != 200:  # noqa: ASYNC110
            await trio.sleep(_PAUSE_S)
        return response.body

    async def _send(self, method: str, path: str) -> Response:
        """Send a request and return the response. If the connection fails, the response has status 0."""
        with suppress(ConnectionFailed):
            return await self._connection.request(method, path)
        return Response()
