"""A cluster with the buckets `photos` and `reports`, in which a test takes the steward's turns at inventories."""

import csv
import gzip
import hashlib
from contextlib import asynccontextmanager

from api.steward.inventory import InventoryReports
from metaraft.check.references import find_wrong_counters
from metaraft.protocol.check import WrongCounters
from tests.api.protocols.rest.jobs.site import JobCluster, running_site
from tests.api.whole_cluster import KEY

ONE = "/inventories/one"


def configuration(target=(), **more):
    destination = {"Bucket": "arn:aws:s3:::reports", "Format": "CSV", **dict(target)}
    return {
        "Id": "one",
        "IsEnabled": True,
        "Destination": {"S3BucketDestination": destination},
        "Schedule": {"Frequency": "Daily"},
        "IncludedObjectVersions": "Current",
    } | more


class InventoryCluster(JobCluster):
    async def add(self, key=KEY, **more):
        await self.done("PUT", ONE, configuration(**more), key)

    async def turn(self):
        """One step of each inventory, by a new steward."""
        apps = self.cluster.apps
        return await InventoryReports(
            self.cluster.config, apps.meta, apps.sealer, apps.writer, apps.reader
        ).advance_due_inventories(0)

    async def finish(self):
        """The inventory after all steps, which must leave no snapshot and no wrong row."""
        while await self.turn():
            assert find_wrong_counters(self.cluster._memory.copy_rows()) == WrongCounters()
        assert (await self.done("GET", "/snapshots"))["snapshots"] == []
        return await self.done("GET", ONE)

    async def lines(self, inventory):
        """The lines of the newest report, read and verified as S3's documentation says."""
        path = "/buckets/reports/objects/"
        name = path + inventory["last"]["manifest"].removeprefix("reports/")
        manifest, checksum = [await self.cluster.get(one) for one in (name, name.replace(".json", ".checksum"))]
        assert hashlib.md5(manifest.body).hexdigest() == checksum.body.decode()
        lines = []
        for file in manifest.json["files"]:
            content = (await self.cluster.get(path + file["key"])).body
            assert (len(content), hashlib.md5(content).hexdigest()) == (file["size"], file["MD5checksum"])
            lines += gzip.decompress(content).decode().splitlines()
        assert len(lines) == inventory["last"]["objects"]
        return [dict(zip(manifest.json["fileSchema"].split(", "), cells, strict=True)) for cells in csv.reader(lines)]


@asynccontextmanager
async def inventory_site(**options):
    async with running_site(**{"chunkds": 3} | options) as site:
        await site.cluster.put("/buckets/reports")
        yield InventoryCluster(site.cluster)
