"""A bucket with lifecycle rules, and stewards that apply them."""

import json

from api.core.operations.lifecycle import stored
from api.core.operations.lifecycle.json_form import parse_json
from api.steward.lifecycle import Expiration
from cluster.limits import Timings
from metaraft.protocol.command_and_query import Done
from metaraft.protocol.commands.buckets import CreateBucket, DeleteBucket, SetVersioning
from metaraft.protocol.commands.classes import AddClass
from metaraft.protocol.commands.disks import RegisterDisk
from metaraft.protocol.commands.lifecycle import SetLifecycle
from metaraft.protocol.model import Disk, Replicated
from metaraft.protocol.queries.lifecycle import GetLifecycle
from metaraft.protocol.queries.objects import ListVersions
from metaraft.protocol.slices import Share
from metaraft.rows.schema import Kind
from tests.api.local_metadata import FakeMetadata
from tests.metaraft.metadata import COPIES, disk_id, put
from tests.steady import skip_idle_time

DAY_MS = 86_400_000
NOON_MS = 20_000 * DAY_MS + DAY_MS // 2


def encoded(*rules):
    return stored.encode(parse_json(json.dumps([{"Status": "Enabled", **rule} for rule in rules]).encode()))


def days(count, **conditions):
    return {"Filter": conditions, "Expiration": {"Days": count}}


class ExpiringBucket:
    """The bucket `b`, at noon of day 0. Each `work` is that of a new steward."""

    def __init__(self, versioning=None):
        skip_idle_time()
        self.meta = FakeMetadata()
        self.meta.state.now_ms = NOON_MS
        self.do = self.meta.state.do
        self.do(CreateBucket("b", "owner", COPIES))
        if versioning:
            self.do(SetVersioning("b", versioning))

    def rules(self, *rules, bucket="b"):
        self.do(SetLifecycle(bucket, encoded(*rules)))

    def fill(self, count, prefix=""):
        for number in range(count):
            self.do(put(f"{prefix}{number:05}"))

    def at(self, day):
        self.meta.state.now_ms = NOON_MS - DAY_MS // 2 + round(day * DAY_MS)
        self.do(DeleteBucket("none"))  # an entry, which carries the time

    async def work(self, day=None):
        if day is not None:
            self.at(day)
        await self.run_due_scans()
        return self.left()

    async def run_due_scans(self):
        """Work as the only steward: as the holder of the lease, and then on all ranges."""
        for held in (0, Share(0)):
            await Expiration(self.meta, Timings()).run_due_scans(held)

    def left(self, bucket="b"):
        versions = self.meta.state.ask(ListVersions(bucket)).versions
        return [f"{one.key}:{'marker' if one.delete_marker else one.size}" for one in versions]

    def count_rows(self):
        """From now on, count the version rows that anything reads."""
        rows, read = self.meta.state.rows, []
        scan = rows.scan

        def counting(start, stop):
            for row in scan(start, stop):
                read.extend(row[:1] if row[0][0] == Kind.VERSION else ())
                yield row

        rows.scan = counting
        return read


IA, GLACIER = "STANDARD_IA", "GLACIER"
ANY_SIZE = {"ObjectSizeGreaterThan": 0}


def moves(conditions=ANY_SIZE, **days_by_class):
    return {"Filter": conditions, "Transitions": [{"Days": n, "StorageClass": to} for to, n in days_by_class.items()]}


class Classes(ExpiringBucket):
    def __init__(self, versioning=None):
        super().__init__(versioning)
        for number in (1, 2, 3):
            self.do(RegisterDisk(Disk(disk_id(number), f"node{number}", f"zone{number}", 100)))
        for name in (IA, GLACIER):
            assert isinstance(self.do(AddClass(name, Replicated(2))), Done)

    def left(self, bucket="b"):
        versions = self.meta.state.ask(ListVersions(bucket)).versions
        return ["marker" if one.delete_marker else one.storage_class for one in versions]

    def scan(self):
        return self.meta.state.ask(GetLifecycle("b")).scan
