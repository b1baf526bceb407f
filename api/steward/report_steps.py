"""Executes the steps of inventory reports: the start, one CSV file at a time, and the manifests.

A file and the cursor after it are recorded by one command, so another steward repeats at most one file. Each file is
authorized again, with the permissions of the caller who stored the inventory configuration.
"""

import gzip
import io
import time
from dataclasses import dataclass

import trio

from api.core.data.reader import Reader
from api.core.data.writer import Writer
from api.core.kms.object_keys import ObjectKeys
from api.core.operations.buckets import Buckets
from api.core.operations.commits import Commits
from api.core.operations.inventory.configuration import decode_configuration
from api.core.operations.inventory.files import CsvFormatter, data_file_name, manifest_files, manifest_name, md5_digest
from api.core.operations.inventory.permissions import authorize_report_generation, report_encryption
from api.core.operations.jobs.actors import CallWithContext, call_as_job_starter, decode_actor
from api.core.operations.objects import Objects
from api.core.operations.values import NewObject, ObjectDescription
from api.protocols.s3.protocol.checksums import HEADERS
from api.runtime.http.conditions import NO_CONDITION
from api.runtime.http.digests import ExpectedDigests
from api.runtime.http.messages import InMemoryBody
from api.runtime.workers.throttle import throttled
from api.steward.access_control import build_steward_access_control
from cluster.config import Config
from cluster.errors import Refused, TrilithError, suppress_refused
from cluster.limits import MIB
from cluster.log import get_logger
from cluster.sealing import Sealer
from cluster.tasks import open_unwrapping_nursery
from metaraft.protocol.bucket_snapshots import Point, bucket_alias_for_past_state
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import AccessMetadata
from metaraft.protocol.commands.inventory import (
    AdvanceInventoryReport,
    FailInventoryReport,
    FinishInventoryReport,
    StartInventoryReport,
)
from metaraft.protocol.inventory import Inventory, InventoryReportRow, Position, ReportFile
from metaraft.protocol.model import Bucket, Version
from metaraft.protocol.queries.inventory import GetReportFiles
from metaraft.protocol.queries.objects import ListedObject, ListedVersion, ListObjects, ListVersions

PAGE_OBJECTS = 250
"""Number of objects in one page of the listing. It is small because other requests wait while the leader reads a
page."""

FILE_BYTES = 16 * MIB
FILE_PAGES_MAX = 2000
"""A report file ends after this many listing pages, which bounds the wait of other reports. It also ends at
`FILE_BYTES` of compressed data, which bounds the memory use."""

_SLEEP_PER_PAGE = 1.0
"""The pause after each listing page, as a multiple of its duration. The listing thus runs half of the time, because a
large bucket must be finished before its next report is due."""

_CONCURRENT_CHANGE_CODES = ("ReportChanged", "ReportRunning", "NoSuchInventory")
"""The error codes which mean that a client changed the inventory configuration during the step."""

_log = get_logger("steward")


@dataclass(frozen=True, slots=True)
class ReportSteps:
    """Executes the steps of inventory reports under one epoch of the steward's lease."""

    config: Config
    meta: AccessMetadata
    sealer: Sealer
    writer: Writer
    reader: Reader
    epoch: int

    async def run_next_step(self, bucket: Bucket, inventory: Inventory) -> bool:
        """Execute the next step of an inventory's report, and return whether it succeeded.

        An error is recorded in the inventory instead of raised, so that it does not stop the other inventories.
        """
        meta, report = MetaCalls(self.meta, self.config.timings), inventory.running
        try:
            if report is None:
                await meta.commit(StartInventoryReport(bucket.name, inventory.name, if_due=True, epoch=self.epoch))
            else:
                await _ReportStep(self, bucket, inventory, report).run()
        except TrilithError as error:
            if error.code == "StaleSteward":
                raise
            if error.code not in _CONCURRENT_CHANGE_CODES:
                revision, reason = 0 if report is None else report.revision, f"{error.code}: {error.message}"
                with suppress_refused("NoSuchBucket", *_CONCURRENT_CHANGE_CODES):
                    is_final = isinstance(error, Refused)
                    await meta.commit(
                        FailInventoryReport(bucket.name, inventory.name, revision, reason, is_final, self.epoch)
                    )
                    _log.warning(
                        "report_failed", bucket=bucket.name, id=inventory.name, code=error.code, reason=error.message
                    )
            return False
        return True


class _ReportStep:
    """One step of a running inventory report: writes the next data file, or the manifests."""

    def __init__(self, steps: ReportSteps, bucket: Bucket, inventory: Inventory, report: InventoryReportRow) -> None:
        config, meta = steps.config, steps.meta
        self._meta, self._epoch = MetaCalls(meta, config.timings), steps.epoch
        self._bucket, self._report = bucket, report
        self._names = bucket.name, inventory.name, report.revision
        self._configuration = decode_configuration(inventory.definition.configuration)
        self._actor = decode_actor(inventory.definition.starter.actor)
        self._keyring, self._keys, self._authorizer = build_steward_access_control(
            config, meta, steps.sealer, self._actor.root
        )
        commits = Commits(meta, trio.current_time, config.timings.metadata_deadline_s)
        buckets = Buckets(meta, bucket.scheme, trio.current_time)
        self._objects = Objects(meta, buckets, steps.writer, steps.reader, commits, ObjectKeys(self._keys))

    async def run(self) -> None:
        async with open_unwrapping_nursery() as nursery:
            await nursery.start(self._keys.run)
            await (
                self._write_manifests()
                if self._report.after is None
                else self._write_next_report_file(self._report.after)
            )
            nursery.cancel_scope.cancel()

    async def _write_next_report_file(self, after: Position) -> None:
        acting = await self._call_as_inventory_author()
        # Check the permissions before the expensive listing.
        await authorize_report_generation(self._authorizer, self._bucket.name, self._configuration, acting)
        rules = await self._authorizer.check_bucket_rules(self._bucket.name, acting.call, lambda _: None)
        lines = CsvFormatter(
            self._configuration, self._bucket, rules, self._authorizer.object_owner_account, _checksum_algorithm_of
        )
        content, objects, until = await self._build_next_file(lines, after)
        file = ReportFile(md5_digest(content), len(content), objects) if objects else None
        if file is not None:
            await self._store_report_object(data_file_name(self._report, file), "application/gzip", content)
        await self._meta.commit(AdvanceInventoryReport(*self._names, after, until, file, self._epoch))

    async def _build_next_file(self, lines: CsvFormatter, after: Position) -> tuple[bytes, int, Position | None]:
        """List the objects for the next report file. Return the file's compressed content, its number of lines, and the
        listing position after it."""
        buffer, objects = io.BytesIO(), 0
        until: Position | None = after
        with gzip.GzipFile(fileobj=buffer, mode="wb", compresslevel=3, mtime=0) as file:
            for _ in range(FILE_PAGES_MAX):
                async with throttled(_SLEEP_PER_PAGE):
                    entries, until = await self._list_page(after)
                    file.write("".join(map(lines.format_line, entries)).encode())
                objects += len(entries)
                if until is None or buffer.tell() >= FILE_BYTES:
                    break
                after = until
        return buffer.getvalue(), objects, until

    async def _list_page(self, after: Position) -> tuple[tuple[ListedObject | ListedVersion, ...], Position | None]:
        alias, prefix = (
            bucket_alias_for_past_state(self._bucket, Point(revision=self._report.revision)),
            self._configuration.prefix,
        )
        if self._configuration.includes_versions:
            query = ListVersions(alias, prefix, "", *after, limit=PAGE_OBJECTS, with_attributes=True)
            versions = await self._meta.read(query)
            return versions.versions, versions.next_after
        found = await self._meta.read(ListObjects(alias, prefix, "", after[0], PAGE_OBJECTS, with_attributes=True))
        return found.objects, None if found.next_after is None else (found.next_after, None)

    async def _write_manifests(self) -> None:
        bucket, configuration, report = self._bucket.name, self._configuration, self._report
        files = (await self._meta.read(GetReportFiles(*self._names))).files
        for name, content_type, content in manifest_files(bucket, configuration, report, files):
            await self._store_report_object(name, content_type, content)
        manifest = f"{configuration.target.name}/{configuration.report_prefix(bucket)}{manifest_name(report)}"
        await self._meta.commit(FinishInventoryReport(*self._names, manifest, self._epoch))
        _log.info("report_made", bucket=bucket, id=configuration.id, objects=report.objects, files=report.files)

    async def _store_report_object(self, name: str, content_type: str, content: bytes) -> None:
        configuration, acting = self._configuration, await self._call_as_inventory_author()
        await authorize_report_generation(self._authorizer, self._bucket.name, configuration, acting, name)
        await self._objects.put(
            configuration.target.name,
            configuration.report_prefix(self._bucket.name) + name,
            NewObject(ObjectDescription(content_type, {}, {}), encryption=report_encryption(configuration)),
            InMemoryBody(content),
            size=len(content),
            expected=ExpectedDigests(),
            condition=NO_CONDITION,
            call=acting.call,
        )

    async def _call_as_inventory_author(self) -> CallWithContext:
        return await call_as_job_starter(
            self._actor, self._keyring, time.time(), self._meta.deadline(), f"{self._report.revision:016x}"
        )


def _checksum_algorithm_of(version: Version) -> str | None:
    return next((name for name in version.checksums if name in HEADERS), None)
