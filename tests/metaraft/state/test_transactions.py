"""Transactions and renames in the state machine."""

import pytest
from msgspec.structs import replace

from cluster.limits import CHUNK_BYTES
from metaraft.check.feeds import find_feed_errors
from metaraft.protocol.commands.buckets import CreateBucket, SetVersioning
from metaraft.protocol.commands.chunks import ReleaseChunkReferences, StoredChunk
from metaraft.protocol.commands.feeds import SwitchFeed
from metaraft.protocol.commands.locks import SetBucketLock
from metaraft.protocol.commands.objects import Condition, CopyObject, DeleteObject, SetTags
from metaraft.protocol.commands.quotas import SetQuota
from metaraft.protocol.commands.transactions import OPERATIONS_MAX, CheckObject, RenameObject, Transact
from metaraft.protocol.iam.model import Grant
from metaraft.protocol.locks import BucketLock, Lock
from metaraft.protocol.model import DEFAULT_SPACE, ChunkRef, Part, Parts, VersionSelector
from metaraft.protocol.queries.feeds import OLDEST_CURSOR, ReadChanges
from metaraft.protocol.queries.objects import GetObject, ListObjects
from metaraft.protocol.results import TransactionDone
from metaraft.rows.schema import Kind
from tests.metaraft.metadata import COPIES, Metadata, chunk_id, envelope, etag, put, put_chunks, with_bucket
from tests.metaraft.state.staged_uploads import DISKS, staged

FALSE = CheckObject("b", "missing", Condition(if_match=("*",)))


def filled(versioning="off"):
    meta = with_bucket(disks=3)
    meta.do(CreateBucket("c", "owner", COPIES))
    if versioning != "off":
        meta.do(SetVersioning("b", versioning))
    meta.do(SwitchFeed("b", True))
    meta.do(SetQuota("bucket", "b", 10_000, 100))
    meta.do(put("small"))
    meta.do(put_chunks("large", "xy", DISKS))
    return meta


@pytest.fixture
def meta():
    return filled()


def keys(meta, bucket="b"):
    return [one.key for one in meta.ask(ListObjects(bucket)).objects]


def every_kind(meta):
    """Operations that share keys and chunks."""
    return (
        put_chunks("new", "xw", DISKS),
        put_chunks("other", "w", DISKS, bucket="c", bucket_id=2),
        CopyObject("b", "new", "b", "large"),
        staged(meta, "staged"),
        RenameObject("b", "staged", "small"),
        SetTags("b", "new", {"a": "b"}),
        CheckObject("b", "staged", Condition(if_none_match=("*",))),
        DeleteObject("b", "new"),
    )


@pytest.mark.parametrize("versioning", ["off", "enabled", "suspended"])
def test_a_transaction_does_what_its_operations_do_in_turn(versioning):
    together, alone = filled(versioning), filled(versioning)
    done = together.do(Transact(every_kind(together)))
    assert done.results == tuple(map(alone.do, every_kind(alone)))
    assert (keys(together), keys(together, "c")) == (["large", "small"], ["other"])
    marked = (Kind.CHANGE, Kind.FEED)
    assert [row for row in together.facts() if row[0][0] not in marked] == [
        row for row in alone.facts() if row[0][0] not in marked
    ]


@pytest.mark.slow
@pytest.mark.parametrize("versioning", ["off", "enabled", "suspended"])
@pytest.mark.parametrize("place", range(9))
def test_a_refused_transaction_leaves_no_trace_among_unflushed_commands(versioning, place):
    def rows_after(middle):
        meta = filled(versioning)
        operations = every_kind(meta)
        commands = (put("before"), middle(operations), put("after"), Transact(operations))
        results = meta.enter([envelope(one, meta.next_key(), meta.now_ms + 1) for one in commands])
        assert isinstance(results[3], TransactionDone)
        return results[1], meta.facts()

    failed, rows = rows_after(lambda operations: Transact((*operations[:place], FALSE, *operations[place:])))
    assert (failed.code, failed.detail["operation"]) == ("PreconditionFailed", str(place))
    assert rows == rows_after(lambda _: FALSE)[1]


def test_a_repeated_transaction_is_applied_once_and_an_empty_one_finds_its_result(meta):
    command, key = Transact((RenameObject("b", "small", "moved"), put("small", b"new")), request="r"), meta.next_key()
    assert meta.do(Transact(()), key=key).code == "NotApplied"
    done = meta.do(command, key=key)
    meta.restart()
    assert meta.do(command, key=key) == meta.do(Transact(()), key=key) == done
    assert (done.request, meta.ask(GetObject("b", "moved")).version.etag) == ("r", etag(b"data"))


def test_an_upload_is_completed_by_one_transaction_only(meta):
    command = Transact((put("count"), staged(meta, "staged")))
    assert isinstance(meta.do(command), TransactionDone)
    assert meta.code(command) == "NoSuchUpload"


def test_operations_share_a_quota(meta):
    meta.do(SetQuota("bucket", "b", objects_max=3))
    assert meta.code(Transact((put("third"), put("fourth")))) == "QuotaExceeded"
    assert isinstance(meta.do(Transact((DeleteObject("b", "small"), put("third"), put("fourth")))), TransactionDone)


def test_a_condition_guards_tags(meta):
    assert meta.code(SetTags("b", "small", {"a": "b"}, condition=Condition(("other",)))) == "PreconditionFailed"
    assert meta.do(SetTags("b", "small", {"a": "b"}, condition=Condition((etag(b"data"),)))).existed


def test_the_feed_marks_the_changes_of_a_transaction(meta):
    for _ in range(300):  # revisions of several bytes make the marked rows longer
        meta.do(put("filler", bucket="c", bucket_id=2))
    first = meta.machine.revision() + 1
    meta.do(Transact((put("one", bucket="c", bucket_id=2), put("two"), RenameObject("b", "small", "three"))))
    meta.do(put("later"))
    changes = meta.ask(ReadChanges(1, OLDEST_CURSOR)).changes[2:]
    assert [(one.kind, one.key, one.transaction, one.more) for one in changes] == [
        ("put", "two", first, True),
        ("copy", "three", first, True),
        ("delete", "small", first, False),
        ("put", "later", 0, False),
    ]
    assert [*find_feed_errors(meta.rows, DEFAULT_SPACE)] == []


def test_a_transaction_has_limits():
    meta = with_bucket(disks=3)
    assert meta.code(Transact((put("k"),) * (OPERATIONS_MAX + 1))) == "TransactionTooLarge"
    part = Part(640 * CHUNK_BYTES, b"m" * 16, (ChunkRef(chunk_id(1), 0, CHUNK_BYTES, CHUNK_BYTES),) * 640, COPIES)
    stored = (StoredChunk(chunk_id(1), CHUNK_BYTES, DISKS),)
    meta.do(replace(put("0"), size=part.size, body=Parts((part,)), chunks=stored))
    renames = tuple(RenameObject("b", str(number), str(number + 1)) for number in range(16))
    assert meta.code(Transact(renames)) == "TransactionTooLarge"
    assert isinstance(meta.do(Transact(renames[:15])), TransactionDone)


def test_a_transaction_needs_level_3():
    assert with_bucket(Metadata(2)).code(Transact((put("k"),))) == "UnknownLevel"


def test_a_rename_keeps_all_but_the_revision_and_the_time(meta):
    described = replace(put_chunks("old", "pq", DISKS), tags={"a": "b"}, user_metadata={"c": "d"}, owner="ann")
    meta.do(replace(described, acl=(Grant("bob", "READ"),), headers={"cache-control": "no-store"}))
    before = meta.ask(GetObject("b", "old")).version
    meta.now_ms += 1000
    done = meta.do(RenameObject("b", "old", "large", owner="bob"))
    after = meta.ask(GetObject("b", "large")).version
    assert after == replace(before, revision=done.revision, created_ms=before.created_ms + 1000)
    assert keys(meta) == ["large", "small"]
    meta.do(ReleaseChunkReferences(1000))
    assert sum(key[0] == Kind.ZERO for key, _ in meta.facts()) == 2, "only the replaced object's chunks are released"


def test_a_rename_needs_free_space_only_if_the_source_stays():
    for versioning, code in (("off", None), ("suspended", None), ("enabled", "QuotaExceeded")):
        meta = filled(versioning)
        meta.do(SetQuota("bucket", "b", 1, 1))
        assert getattr(meta.do(RenameObject("b", "large", "moved")), "code", None) == code


def test_a_rename_leaves_a_locked_version_under_its_key():
    meta = filled("enabled")
    meta.do(SetBucketLock("b", BucketLock()))
    held = VersionSelector(meta.do(replace(put("held"), lock=Lock(hold=True))).revision)
    assert meta.code(Transact((put("new"), DeleteObject("b", "held", which=held)))) == "ObjectLocked"
    meta.do(RenameObject("b", "held", "moved"))
    assert keys(meta) == ["large", "moved", "small"]
    assert meta.ask(GetObject("b", "held", which=held)).version.lock.hold
    assert meta.ask(GetObject("b", "moved")).version.lock is None


def test_a_rename_is_refused_before_it_writes(meta):
    absent, other = Condition(if_none_match=("*",)), Condition(if_match=("other",))
    assert meta.code(RenameObject("b", "missing", "new")) == "NoSuchKey"
    assert meta.code(RenameObject("b", "small", "k" * 1025)) == "InvalidKey"
    assert meta.code(RenameObject("b", "small", "large", condition=absent)) == "PreconditionFailed"
    assert meta.code(RenameObject("b", "small", "new", source_condition=other)) == "PreconditionFailed"
    assert meta.code(RenameObject("b", "small", "new", source_revision=1)) == "SourceChanged"


def test_a_rename_onto_itself_changes_nothing(meta):
    before = meta.facts()
    assert meta.do(RenameObject("b", "small", "small")).etag == etag(b"data")
    assert meta.facts() == before
