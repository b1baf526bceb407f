"""A long history with most kinds of rows, and what must hold for any salvage of it."""

from contextlib import closing
from itertools import groupby
from random import Random

from msgspec.structs import replace

from cluster.config import FILE_NAME, load
from metaraft.check.references import find_wrong_counters
from metaraft.protocol.check import WrongCounters
from metaraft.protocol.commands import bucket_snapshots, buckets, chunks, lifecycle, locks, objects, sign_outs, steward
from metaraft.protocol.iam import commands as iam
from metaraft.protocol.iam.model import ACCESS_SETTINGS, AccessKey, Entity, Group, ManagedPolicy, User
from metaraft.protocol.iam.queries import GetIdentity
from metaraft.protocol.locks import BucketLock
from metaraft.protocol.model import DeleteMarker, VersionSelector
from metaraft.protocol.originals import OriginalAttributes
from metaraft.protocol.results import Failed
from metaraft.raft.log import Entry
from metaraft.rebuild.logs import EntrySpan, LogPosition, ScannedLog
from metaraft.rebuild.routes import find_longest_replayable_range
from metaraft.recovery.newest import entries_without_membership_changes
from metaraft.recovery.salvage.findings import LossFinding, RecoveryHostInfo
from metaraft.recovery.salvage.objects import LOST_AND_FOUND_OWNER
from metaraft.recovery.sources import MetadataSource, examine_source, write_compacted_database_copy
from metaraft.rows.bucket_snapshots.snapshots import snapshots_of
from metaraft.rows.bucket_snapshots.view import BucketView
from metaraft.rows.lookups import (
    all_disks,
    decode_bucket,
    decode_chunk,
    decode_version,
    read_cluster_state,
    rows_with_prefix,
)
from metaraft.rows.memory import MemoryRows
from metaraft.rows.schema import Kind, bucket_key, bucket_setting_key, kind_prefix, object_key_of
from metaraft.rows.sign_outs import effective_sign_outs
from metaraft.state.machine import apply_as_dry_run
from metaraft.storage.database import Store
from tests.metaraft.metadata import COPIES, ask, batch, envelope, key_of, put, results
from tests.stored import unpack

DENY = '{"Statement":[{"Effect":"Deny","Action":"s3:DeleteObject","Resource":"*"}]}' + " " * 400
SESSION = sign_outs.SignOut(b"o" * 16, b"s" * 16, 2**33)


class Copy(MetadataSource):
    """A database in the file `path`."""

    @property
    def database(self):
        return self.path


class InMemory(EntrySpan):
    """Has its entries in place of a file."""

    def entries(self, first, last):
        return iter(self.file[first - self.first : last - self.first + 1])


def log_with(entries):
    terms = [[*some] for _, some in groupby(entries, lambda one: one.term)]
    return ScannedLog(
        "", "c", [InMemory("", one, None, [], one[0].term, one[0].index, one[-1].index, None) for one in terms]
    )


def in_memory(rows):
    found = MemoryRows()
    for key, value in rows.scan(b"\x01", b"\xff"):
        found.put(key, value)
    return found


def each(rows, kind):
    return [*rows_with_prefix(rows, kind_prefix(kind))]


class History:
    """The log of a stored cluster, continued. `base` and `member` are an index with the bytes of a database."""

    def __init__(self, folder, release=3):
        unpack(f"cluster-{release}", folder)
        level = load(folder / FILE_NAME).founding_level
        self.log = [
            *entries_without_membership_changes(
                find_longest_replayable_range(
                    examine_source(MetadataSource("member", folder / "meta-1")).log.spans, LogPosition()
                )
            )
        ]
        Store.create(folder / "new", cluster_id="c", founding_level=level)
        self.random, self.versions = Random(1), []
        with closing(Store.open(folder / "new", cluster_id="c")) as self.store:
            self.store.apply(self.log)
            self._set_up()
            self._work(300)
            index = self.store.applied
            (folder / "copy").write_bytes((folder / "new" / "data.mdb").read_bytes())
            write_compacted_database_copy(folder / "copy", folder / "base")
            self.base = index, (folder / "base").read_bytes()
            self._work(60)
            self.member = self.store.applied, (folder / "new" / "data.mdb").read_bytes()
            self._work(15)
            with self.store.reader() as rows:
                self.rows = in_memory(rows)
        held = [(disk, key[-32:]) for key, row in each(self.rows, Kind.CHUNK) for disk in decode_chunk(row).holders]
        self.around = RecoveryHostInfo("root", 3, level, tuple(all_disks(self.rows)), lambda: held, 2**32)

    def _do(self, command, *, may_fail=False):
        index, now_ms = len(self.log) + 1, self.store.state_time_ms + 3000
        self.log.append(Entry(index, self.log[-1].term, batch(now_ms, [envelope(command, key_of(index), now_ms)])))
        [result] = results(self.store.apply(self.log[-1:])[0])
        assert may_fail or not isinstance(result, Failed), result
        return result

    def _set_up(self):
        self._do(steward.RaiseLevel(4))
        self._do(steward.RaiseLevel(5))
        self.ids = {
            name: self._do(buckets.CreateBucket(name, "root", COPIES, lock=lock)).bucket.bucket_id
            for name, lock in (("flat", None), ("deep", None), ("held", BucketLock()))
        }
        self._do(buckets.SetVersioning("deep", "enabled"))
        for name in ("flat", "deep"):
            self._do(lifecycle.SetLifecycle(name, b"rules"))
        self._do(SESSION)
        for name in "uvwxyz":
            user, group, policy = (Entity(kind, "root", name) for kind in ("user", "group", "policy"))
            self._do(iam.CreateUser(User(name, "AIDA" + name.upper() * 17, "", "", account="root")))
            self._do(iam.AddAccessKey(AccessKey(name.upper() * 20, name, bytes(60))))
            self._do(iam.CreateGroup(Group("AGPA" + name.upper() * 17, "root", name)))
            self._do(iam.CreatePolicy(ManagedPolicy("ANPA" + name.upper() * 17, "root", name), DENY))
            self._do(iam.SetMembership("root", name, name, True))
            self._do(iam.SetBoundary(user, policy) if name < "x" else iam.AttachPolicy(group, policy, True))

    def _work(self, count):
        choice = self.random.choice
        for _ in range(count):
            bucket, key, draw = choice([*self.ids]), f"k{self.random.randrange(25):02}", self.random.random()
            if draw < 0.6 or not self.versions:
                data = self.random.randbytes(choice((10, 300, 900, 900, 4096)))
                original = (
                    OriginalAttributes(f"given-{len(self.log):010}", 1) if draw < 0.2 and bucket != "flat" else None
                )
                done = self._do(replace(put(key, data, bucket=bucket, bucket_id=self.ids[bucket]), original=original))
                self.versions += [(bucket, key, VersionSelector.from_version_id(done.stored_id))] * (bucket != "flat")
                continue
            old_bucket, old_key, which = choice(self.versions[-9:])
            label = str(len(self.log))
            commands = [
                *[objects.DeleteObject(bucket, key)] * 3,
                objects.DeleteObject(old_bucket, old_key, which=which),
                locks.SetLegalHold("held", old_key, True, which if old_bucket == "held" else None),
                buckets.SetBucketSetting(bucket, choice(ACCESS_SETTINGS), label.encode() * 100),
                iam.SetInlinePolicy(Entity(choice(("user", "group")), "root", choice("uvwxyz")), "p", DENY + label),
                iam.ChangeAccessKey(choice("UVWXYZ") * 20, active=choice((True, False))),
                bucket_snapshots.AddSnapshot("deep", label),
            ]
            self._do(choice(commands), may_fail=True)


def check(truth, rows, findings):
    """`rows` is changed."""
    assert find_wrong_counters(rows) == WrongCounters()
    assert read_cluster_state(rows).passed_ms <= read_cluster_state(truth).state_time_ms
    assert all(chunk.holders for _, row in each(rows, Kind.CHUNK) if (chunk := decode_chunk(row)).count)
    _check_permissions(truth, rows)
    _check_hidden_objects_cannot_expire(rows, findings)
    for key, row in each(truth, Kind.BUCKET):
        if (new := rows.get(key)) is None:
            assert any(one[0] == "entire buckets" for one in findings)
        else:
            _check_bucket(truth, rows, decode_bucket(row), decode_bucket(new), findings)
    for key, row in each(rows, Kind.BUCKET):
        assert truth.get(key) or (one := decode_bucket(row)).owner == LOST_AND_FOUND_OWNER or _is_closed(rows, one)
    _delete_all(rows)
    assert find_wrong_counters(rows) == WrongCounters()


def _check_hidden_objects_cannot_expire(rows, findings):
    hiding = {one.name.partition("/")[0] for one in findings if one[0] == "object"}
    assert not [
        one.name for _, row in each(rows, Kind.BUCKET) if (one := decode_bucket(row)).lifecycle and one.name in hiding
    ]


def _check_permissions(truth, rows):
    for key, _ in each(rows, Kind.ACCESS_KEY):
        old, new = (ask(one, GetIdentity(key[1:].decode())) for one in (truth, rows))
        assert replace(new.key, used=None) == replace(old.key, used=None)
        if not any('"Deny","Action":"*"' in one.document for one in filter(None, (*new.policies, new.boundary))):
            assert (new.user, new.policies, new.boundary) == (old.user, old.policies, old.boundary), (old, new)
    ended = effective_sign_outs(rows, SESSION.owner)
    assert ended.is_signed_out(SESSION.session, SESSION.expires_s) or ended.is_covered_by_global_sign_out(2**32)
    assert not ended.is_covered_by_global_sign_out(2**32 + 1)


def _is_closed(rows, bucket):
    return b"ClosedByRecovery" in (rows.get(bucket_setting_key(1, bucket.bucket_id, "policy")) or b"")


def _essence(version):
    is_object = version is not None and not isinstance(version.body, DeleteMarker)
    return (version.etag, version.created_ms, version.lock, version.acl, version.tags) if is_object else None


def _current(rows, bucket, key, revision=None):
    row = BucketView(rows, bucket, revision).current_version_row(key.encode())
    return _essence(row and decode_version(row[1]))


def _versions(rows, bucket):
    found = rows_with_prefix(rows, bucket_key(1, bucket.bucket_id, Kind.VERSION))
    return [(object_key_of(key), _essence(decode_version(row))) for key, row in found]


def _check_bucket(truth, rows, old, new, findings):
    if _is_closed(rows, new):
        assert any(one[:2] == ("bucket", new.name) for one in findings)
    else:
        fields = ("name", "owner", "lock", "encryption", "versioning", "history_ms")
        assert [getattr(new, one) for one in fields] == [getattr(old, one) for one in fields]
        assert all(
            truth.get(key := bucket_setting_key(1, old.bucket_id, one)) == rows.get(key) for one in ACCESS_SETTINGS
        )
    before, after = _versions(truth, old), _versions(rows, new)
    assert [one for one in after if one[1] and one not in before] == [], "nothing returns, and no lock differs"
    ranges = [one for one in findings if isinstance(one, LossFinding) and one[:2] == ("objects", new.name)]
    points = {one.label: one.revision for one in snapshots_of(truth, old)}
    kept = snapshots_of(rows, new)
    for key in {key for key, _ in before}:
        current, right = _current(rows, new, key), _current(truth, old, key)
        assert current in (None, right), "no older version is the newest"
        if current != right or any(one not in after for one in before if one[0] == key):
            assert any(one.first <= key <= (one.last or key) for one in ranges), "each loss is named"
        for one in kept:
            assert _current(rows, new, key, one.revision) in (None, _current(truth, old, key, points[one.label]))


def _delete_all(rows):
    """The state machine asserts what `find_wrong_counters` does not check."""
    for _, row in each(rows, Kind.BUCKET):
        bucket = decode_bucket(row)
        for one in snapshots_of(rows, bucket):
            apply_as_dry_run(rows, 1, bucket_snapshots.RemoveSnapshot(bucket.name, one.label))
        for key, value in [*rows_with_prefix(rows, bucket_key(1, bucket.bucket_id, Kind.VERSION))]:
            which = VersionSelector(None if (version := decode_version(value)).null else version.revision)
            apply_as_dry_run(rows, 1, objects.DeleteObject(bucket.name, object_key_of(key), which=which))
        apply_as_dry_run(rows, 1, bucket_snapshots.MaintainSnapshots(bucket.name, 0))
        apply_as_dry_run(rows, 1, buckets.DeleteBucket(bucket.name, with_uploads=True))
    assert not isinstance(apply_as_dry_run(rows, 1, chunks.ReleaseChunkReferences(1000, 0)), Failed)
