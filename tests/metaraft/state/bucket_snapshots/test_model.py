"""Random commands on one bucket. Each snapshot and each time in the history must equal a plain copy made then."""

from collections import Counter
from random import Random

import pytest
from msgspec.structs import replace

from metaraft.check.references import find_wrong_counters
from metaraft.protocol.bucket_snapshots import Point, Schedule
from metaraft.protocol.check import WrongCounters
from metaraft.protocol.commands.bucket_snapshots import (
    AddSnapshot,
    EraseKey,
    MaintainSnapshots,
    RemoveSnapshot,
    SetHistory,
    SetSchedules,
)
from metaraft.protocol.commands.buckets import DeleteBucket, SetScheme, SetVersioning
from metaraft.protocol.commands.chunks import ConvertChunks, ReleaseChunkReferences
from metaraft.protocol.commands.objects import CopyObject, DeleteObject, SetAcl, SetTags
from metaraft.protocol.commands.quotas import SetQuota
from metaraft.protocol.commands.steward import Touch
from metaraft.protocol.commands.transactions import RenameObject, Transact
from metaraft.protocol.model import AssembledBody, Inline, Parts, Replicated, Usage, VersionSelector
from metaraft.protocol.queries.bucket_snapshots import GetSnapshots
from metaraft.protocol.results import Failed
from metaraft.rows.bucket_snapshots.timeline import revision_at_snapshot_or_time
from metaraft.rows.bucket_snapshots.versions import revision_from_row_key
from metaraft.rows.bucket_snapshots.view import BucketView
from metaraft.rows.lookups import find_bucket
from metaraft.rows.schema import Kind, object_key_of
from metaraft.state.bucket_snapshots import trimming
from metaraft.state.objects import iter_body_parts
from tests.metaraft.metadata import acks, put, put_chunks, with_bucket
from tests.metaraft.state.bucket_snapshots.reading import labels, past_rows, settle, state_at, stored
from tests.metaraft.versions import assembled, chunk_rows


def usage_of(versions):
    objects = [one for one in versions if one.etag]
    return Usage(sum(one.size for one in objects), len(objects))


class World:
    """The state machine, and copies of the bucket's versions by label and by time."""

    def __init__(self, seed):
        self.draw, self.meta = Random(seed), with_bucket(disks=3)
        self.versioned = seed % 2
        self.meta.do(SetQuota("bucket", "b", 10**9))
        self.meta.do(SetHistory("b", 4000))
        self.snapshots, self.times, self.history_ms, self.since_ms = {}, {self.meta.now_ms: {}}, 4000, self.meta.now_ms
        self.seen = Counter()

    def content(self, version):
        """A version without what a client cannot see."""
        body = version.body
        if isinstance(body, Parts | AssembledBody):
            parts = iter_body_parts(self.meta.machine._counters, 1, body)
            body = Inline(b"".join(ref.chunk_id for one in parts for ref in one.chunks))
        return replace(version, body=body, ended=0)

    def present(self):
        return {(object_key_of(key), one.revision): self.content(one) for key, one in stored(self.meta, Kind.VERSION)}

    def command(self, step):
        draw, key, other = self.draw, self.draw.choice("xyz"), self.draw.choice("xyz")
        known = [VersionSelector(None if one.null else one.revision) for _, one in stored(self.meta, Kind.VERSION)]
        which, small = draw.choice([None, *known]), put(key, b"%d" % step)
        large = put_chunks(key, draw.choices("abcdef", k=2), acks(1, 2, 3))
        choices = [
            (3, small),
            (3, large),
            (1, CopyObject("b", key, "b", other)),
            (1, RenameObject("b", other, key)),
            (1, Transact((large, DeleteObject("b", other), SetTags("b", draw.choice("xyz"), {"in": str(step)})))),
            (2, DeleteObject("b", key)),
            (2 + 4 * self.versioned, DeleteObject("b", key, which=which)),
            (4, SetTags("b", key, {"step": str(step)}, draw.choice([None, which]))),
            (1, SetAcl("b", key, draw.choice([None, ()]))),
            (self.versioned * (step > 30), SetVersioning("b", draw.choice(["enabled", "suspended"]))),
            (0.3, SetScheme("b", Replicated(draw.choice([2, 3])))),
            (1, ConvertChunks(draw.randint(1, 4))),
            (1, ReleaseChunkReferences(3)),
            (3, AddSnapshot("b", f"s{draw.randrange(6)}")),
            (2, RemoveSnapshot("b", draw.choice(["none", *self.snapshots]))),
            (0.7, SetHistory("b", draw.choice([0, 0, 2000, 6000]))),
            (0.3, SetSchedules("b", draw.choice([(), (Schedule(3000, 2),)]))),
            (3, MaintainSnapshots("b")),
            (0.4, EraseKey("b", key)),
        ]
        return draw.choices([one for _, one in choices], [weight for weight, _ in choices])[0]

    def step(self, step):
        meta = self.meta
        meta.now_ms += self.draw.choice([0, 0, 1, 300, 700])
        if self.draw.random() < 0.05:
            assembled(meta, self.draw.choice("xyz"), {1: "ag", 2: "h"})
        command = self.command(step)
        done = meta.do(command)
        while isinstance(command, EraseKey) and getattr(done, "more", False):
            done = meta.do(command)
        self.seen[type(command).__name__, getattr(done, "code", "")] += 1
        present = self.present()
        if isinstance(command, EraseKey) and not isinstance(done, Failed):
            for copy in (*self.snapshots.values(), *self.times.values()):
                for name in [name for name in copy if name[0] == command.key and name not in present]:
                    del copy[name]
            assert all(key != command.key for copy in self.snapshots.values() for key, _ in copy)
        if isinstance(command, SetHistory):
            self.since_ms = max(self.since_ms, meta.now_ms - self.history_ms)
            self.history_ms = command.history_ms
        self.snapshots = {label: self.snapshots.get(label, dict(present)) for label in labels(meta)}
        self.times[meta.now_ms] = present

    def refresh_key(self, point, copy):
        """A view must find the current version and the null version of each key."""
        bucket = find_bucket(self.meta.rows, "b")
        view = BucketView(self.meta.rows, bucket, revision_at_snapshot_or_time(self.meta.rows, bucket, point))
        for key in "xyz":
            versions = [one for name, one in sorted(copy.items()) if name[0] == key]
            nulls = [one for one in versions if one.null]
            for row, expected in (
                (view.current_version_row(key.encode()), versions),
                (view.specified_version_row(key.encode(), VersionSelector()), nulls),
            ):
                assert (row and revision_from_row_key(row[0])) == (expected[-1].revision if expected else None)

    def compare(self):
        meta = self.meta
        for label, copy in self.snapshots.items():
            assert {name: self.content(one) for name, one in state_at(meta, Point(label=label)).items()} == copy
            self.refresh_key(Point(label=label), copy)
        oldest_ms = max(self.since_ms, meta.now_ms - self.history_ms)
        for time_ms in [*list(self.times)[-8::2], oldest_ms - 1, oldest_ms]:
            state = state_at(meta, Point(time_ms=time_ms))
            if not self.history_ms or time_ms < oldest_ms:
                assert state == "OutsideHistory"
            elif time_ms == meta.now_ms:
                assert state == "TimeNotReached"
            else:
                copy = self.times[max(one for one in self.times if one <= time_ms)]
                assert {name: self.content(one) for name, one in state.items()} == copy
                self.refresh_key(Point(time_ms=time_ms), copy)
                self.seen["time"] += 1
        present = self.times[meta.now_ms]
        shown = Counter(name for copy in self.snapshots.values() for name in copy if name not in present)
        for listed in meta.ask(GetSnapshots("b")).snapshots:
            copy = self.snapshots[listed.snapshot.label]
            assert listed.held == usage_of(one for name, one in copy.items() if shown[name] == 1)
            self.seen["held"] += listed.held.objects
        assert find_wrong_counters(meta.rows) == WrongCounters()


@pytest.mark.sample(every=4)
@pytest.mark.parametrize("seed", range(4))
def test_the_past_equals_plain_copies_and_leaves_nothing_behind(seed, monkeypatch):
    monkeypatch.setattr(trimming, "BATCH_ROWS", 2)
    world = World(seed)
    for step in range(250):
        world.step(step)
        if step % 4 == 0:
            world.compare()
    assert all(world.seen[what] for what in ("time", "held", ("RemoveSnapshot", "")))

    meta = world.meta
    for command in (SetSchedules("b", ()), SetHistory("b", 0), Touch()):
        meta.do(command)
    settle(meta)
    needed = {name for copy in world.snapshots.values() for name in copy} - world.present().keys()
    assert {(object_key_of(key), one.revision) for key, one in stored(meta, Kind.PAST)} == needed
    for label in world.snapshots:
        meta.do(RemoveSnapshot("b", label))
    for key, one in stored(meta, Kind.VERSION):
        meta.do(DeleteObject("b", object_key_of(key), which=VersionSelector(None if one.null else one.revision)))
    settle(meta)
    assert past_rows(meta) == []
    assert not any(chunk.count for chunk in chunk_rows(meta).values())
    assert not isinstance(meta.do(DeleteBucket("b")), Failed)
