"""Rewrites: which versions are queued, what a draft accepts, and what its swap changes."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from api.steward.rewrites.version import Rewriter
from cluster.errors import Refused
from metaraft.check.references import find_wrong_counters
from metaraft.protocol.check import WrongCounters
from metaraft.protocol.commands.backups import BackupProgress, ReportBackup, StartBackup
from metaraft.protocol.commands.buckets import CreateBucket, DeleteBucket, SetBucketEncryption, SetScheme, SetVersioning
from metaraft.protocol.commands.disks import ChangeDisk
from metaraft.protocol.commands.feeds import SwitchFeed
from metaraft.protocol.commands.locks import SetBucketLock, SetLegalHold
from metaraft.protocol.commands.named_keys import AddNamedKey
from metaraft.protocol.commands.objects import CopyObject, DeleteObject, SetTags
from metaraft.protocol.commands.quotas import SetQuota
from metaraft.protocol.commands.rewrites import EncryptExisting, RecordRewriteError
from metaraft.protocol.commands.steward import RenewShare
from metaraft.protocol.encryption import BucketEncryption
from metaraft.protocol.locks import RETAIN_UNTIL_MS_MAX, BucketLock, Lock, Retention
from metaraft.protocol.model import Inline, Part, Parts, Replicated
from metaraft.protocol.named_keys import KeyVersion, VaultKey, WrappedKey
from metaraft.protocol.queries.backups import ListBackups
from metaraft.protocol.queries.buckets import GetBucket
from metaraft.protocol.queries.objects import GetObject, GetParts
from metaraft.protocol.queries.rewrites import EstimateRewrite, ListQueuedRewrites, ListRewrites
from metaraft.protocol.rewrites import RewriteProgress
from metaraft.rows.encoding import encode_row
from metaraft.rows.rewrites import rewrite_progress_key
from metaraft.rows.schema import Kind
from tests.metaraft.metadata import COPIES, disk_id, put, with_bucket
from tests.metaraft.state.key_commands import OTHER_ID, with_key, wrapped
from tests.metaraft.state.rewrite_commands import (
    CODED,
    ENCRYPTION,
    FIRST,
    MIB,
    SECOND,
    change,
    done,
    encrypt,
    part,
    put_large,
    queued,
    ref,
    stage,
    swap,
)
from tests.metaraft.versions import (
    begin,
    chunk_rows,
    complete_command,
    dereference,
    kinds,
    made,
    part_command,
    versions,
)


def upload_parts(metadata, key, parts):
    """An upload in progress, and the command that completes it."""
    upload = begin(metadata, key)
    for number, refs in parts.items():
        whole, chunks = part(refs)
        metadata.do(replace(part_command(upload, number, ()), part=whole, chunks=chunks))
    return complete_command(upload, list(parts), len(parts))


def referenced(metadata):
    """The number of referenced files once the trash is empty."""
    while dereference(metadata)[1]:
        pass
    assert find_wrong_counters(metadata.rows) == WrongCounters()
    return sum(bool(row.count) for row in chunk_rows(metadata).values())


@pytest.fixture
def metadata():
    return with_bucket(disks=6)


def test_only_versions_that_need_new_files_are_queued(metadata):
    put_large(metadata, "large", [ref("x")])
    put_large(metadata, "small", [ref("y", 5000)])
    made(metadata, put("inline"))
    complete = upload_parts(metadata, "uploaded", {1: [ref("z")]})
    change(metadata, SetScheme("b", Replicated(2)))
    assert metadata.ask(ListRewrites()).buckets == {}
    change(metadata, SetScheme("b", CODED))
    assert queued(metadata) == ["large"]
    assert versions(metadata, "small")[0].body.parts[0].scheme == Replicated(3)
    made(metadata, complete)
    put_large(metadata, "late", [ref("w")])
    change(metadata)
    assert queued(metadata) == ["large", "late", "uploaded"]
    assert metadata.ask(GetBucket("b")).converting
    encrypt(metadata)
    assert metadata.ask(ListRewrites()).buckets == {"b": RewriteProgress(5, 3 * MIB + 5004)}
    change(metadata, SetBucketEncryption("b", None), SetScheme("b", COPIES))
    assert not metadata.ask(GetBucket("b")).converting
    assert not kinds(metadata).keys() & {Kind.REWRITE, Kind.REWRITE_PROGRESS}


def test_a_swap_changes_nothing_but_the_content_also_of_a_locked_version(metadata):
    change(metadata, SetVersioning("b", "enabled"), SetBucketLock("b", BucketLock()), SwitchFeed("b", on=True))
    put_large(metadata, "k", [ref("x"), ref("y")])
    change(metadata, SetQuota("bucket", "b", 2 * MIB))
    encrypt(metadata)
    done(metadata, stage(metadata, [ref("a")], scheme=COPIES, seal=b"s"))
    made(metadata, SetLegalHold("b", "k", hold=True))
    made(metadata, SetTags("b", "k", {"set": "meanwhile"}))

    def others():
        counted = (Kind.CHANGE, Kind.FEED, Kind.BUCKET_USAGE, Kind.OWNER_USAGE, Kind.QUOTA)
        return [row for row in metadata.facts() if row[0][0] in counted]

    [before], rows = versions(metadata), others()
    done(metadata, stage(metadata, [ref("b")], start=1, scheme=COPIES, seal=b"s"), swap(metadata, ENCRYPTION))
    body = Parts((Part(2 * MIB, b"m" * 16, (ref("a"), ref("b")), COPIES, seal=b"s"),))
    assert versions(metadata) == [replace(before, body=body, encryption=ENCRYPTION)]
    assert others() == rows
    assert referenced(metadata) == 2
    assert not kinds(metadata).keys() & {Kind.REWRITE, Kind.PART, Kind.PART_CHUNKS, Kind.ASSEMBLY}
    assert metadata.ask(GetBucket("b")).rewriting == RewriteProgress(done=1, done_bytes=2 * MIB)


def test_an_inline_body_is_replaced_by_ciphertext_of_its_size(metadata):
    made(metadata, put("k", b"text"))
    assert metadata.code(EncryptExisting("b")) == "InvalidBucketState"
    encrypt(metadata)
    assert metadata.code(swap(metadata, ENCRYPTION, Inline(b"xxx", b"s"))) == "BadBody"
    assert metadata.code(swap(metadata, ENCRYPTION, Inline(b"xxxx"))) == "BadBody"
    assert metadata.code(swap(metadata, None, Inline(b"xxxx", b"s"))) == "NotQueued"
    removed = replace(ENCRYPTION, key=WrappedKey(b"wrapped", "gone", "id", 1))
    assert metadata.code(swap(metadata, removed, Inline(b"xxxx", b"s"))) == "NoSuchNamedKey"
    done(metadata, swap(metadata, ENCRYPTION, Inline(b"xxxx", b"s")))
    assert versions(metadata)[0].body == Inline(b"xxxx", b"s")
    assert metadata.code(swap(metadata, ENCRYPTION, Inline(b"yyyy", b"s"))) == "NotQueued"


def test_a_copy_in_another_bucket_keeps_the_parts_that_it_shared(metadata):
    complete = upload_parts(metadata, "k", {1: [ref("x")], 4: [ref("y", 100)]})
    first = made(metadata, complete)
    metadata.do(CreateBucket("other", "owner", COPIES))
    made(metadata, CopyObject("b", "k", "other", "copy"))
    shared = metadata.ask(GetObject("other", "copy"))
    change(metadata, SetScheme("b", CODED))
    kept = replace(stage(metadata, [ref("y", 100)], number=4, scheme=COPIES), chunks=())
    assert metadata.code(kept) == "DraftChanged"
    done(metadata, stage(metadata, [ref("x")]))
    assert metadata.code(swap(metadata)) == "DraftChanged"
    done(metadata, kept, swap(metadata))
    assert metadata.ask(GetObject("other", "copy")) == shared
    heads = [one.head for one in metadata.ask(GetObject("b", "k")).parts]
    assert heads == [replace(shared.parts[0].head, scheme=CODED), shared.parts[1].head]
    assert referenced(metadata) == 6 + 2
    metadata.do(DeleteObject("other", "copy"))
    assert referenced(metadata) == 6 + 1
    assert metadata.do(complete) == first, "a client that lost the response gets it again"


def test_a_draft_without_a_key_cannot_change_the_content(metadata):
    put_large(metadata, "k", [ref("x"), ref("y")])
    change(metadata, SetScheme("b", CODED))
    assert metadata.code(stage(metadata, [ref("y"), ref("x")])) == "BadBody"
    assert metadata.code(stage(metadata, [ref("x"), ref("y"), ref("y")])) == "BadBody"
    assert metadata.code(stage(metadata, [])) == "BadBody"
    assert metadata.code(replace(stage(metadata, [ref("x")]), chunks=())) == "BadBody"
    assert metadata.code(stage(metadata, [ref("y")], start=1)) == "DraftChanged"
    assert metadata.code(stage(metadata, [ref("x")], scheme=COPIES)) == "NotQueued"
    assert metadata.code(stage(metadata, [ref("a")], seal=b"s")) == "NotQueued"
    assert metadata.code(stage(metadata, [ref(number) for number in range(143)])) == "BadCommand"


def test_late_commands_of_other_attempts_are_never_mixed_into_a_draft(metadata):
    put_large(metadata, "k", [ref("x"), ref("y")])
    encrypt(metadata)

    def piece(name, start, seal, attempt=FIRST):
        return stage(metadata, [ref(name)], start=start, scheme=COPIES, seal=seal, attempt=attempt)

    done(metadata, piece("new-0", 0, b"new"), piece("old-0", 0, b"old"))
    assert metadata.code(piece("new-1", 1, b"new")) == "DraftChanged"
    done(metadata, piece("other-0", 0, b"other", SECOND))
    assert metadata.code(piece("old-1", 1, b"old")) == "DraftChanged"
    done(metadata, piece("other-1", 1, b"other", SECOND))
    assert metadata.code(piece("other-1", 1, b"other", SECOND)) == "DraftChanged"
    assert metadata.code(swap(metadata, ENCRYPTION)) == "DraftChanged"
    assert metadata.ask(GetBucket("b")).rewriting.staged_bytes == 2 * MIB
    done(metadata, swap(metadata, ENCRYPTION, attempt=SECOND))
    assert versions(metadata)[0].body.parts[0].chunks == (ref("other-0"), ref("other-1"))
    assert referenced(metadata) == 2


@pytest.mark.slow
@pytest.mark.parametrize(("command", "left"), [(DeleteObject("b", "k"), 0), (put("k"), 0), (SetScheme("b", COPIES), 2)])
def test_a_draft_ends_with_its_version_or_its_goal(metadata, command, left):
    put_large(metadata, "k", [ref("x"), ref("y")])
    change(metadata, SetScheme("b", CODED))
    late = [stage(metadata, [ref("y")], start=1), swap(metadata)]
    done(metadata, stage(metadata, [ref("x")]))
    metadata.do(command)
    assert queued(metadata) == []
    assert [metadata.code(one) for one in late] == ["NotQueued"] * 2
    change(metadata)
    assert referenced(metadata) == left
    metadata.do(DeleteObject("b", "k"))
    done(metadata, DeleteBucket("b"))
    assert not kinds(metadata).keys() & {Kind.REWRITE, Kind.REWRITE_PROGRESS, Kind.PART, Kind.ASSEMBLY}


def test_a_draft_that_would_not_survive_a_zone_any_more_is_discarded(metadata):
    put_large(metadata, "k", [ref("x")])
    change(metadata, SetScheme("b", CODED))
    done(metadata, stage(metadata, [ref("x")]), *(ChangeDisk(disk_id(number), zone="zone1") for number in (2, 3)))
    assert metadata.do(swap(metadata)).code == "NotDurable"
    assert versions(metadata)[0].body.parts[0].scheme == COPIES
    assert (referenced(metadata), queued(metadata)) == (1, ["k"])


def test_a_replaced_steward_changes_nothing(metadata):
    put_large(metadata, "k", [ref("x")])
    change(metadata, SetScheme("b", CODED))
    epoch = metadata.do(RenewShare("steward", 0, 0, is_working=False)).share.epoch
    for command in (stage(metadata, [ref("x")]), RecordRewriteError("b", "", 0, "Code", "why"), swap(metadata)):
        assert metadata.code(replace(command, epoch=epoch + 1)) == "StaleSteward"
        done(metadata, replace(command, epoch=epoch))


def test_failures_are_counted_until_their_versions_leave_the_queue(metadata):
    revision = put_large(metadata, "k", [ref("x")]).revision
    put_large(metadata, "other", [ref("y")])
    change(metadata, SetScheme("b", CODED))
    failure = RecordRewriteError("b", "k", revision, "NoGoodCopy", "a chunk is lost")
    done(metadata, failure, failure, RecordRewriteError("b", "", 0, "DisksDown", "a disk is down"))
    expected = RewriteProgress(2, 2 * MIB, 0, 1, 0, 0, "k: a chunk is lost", "a disk is down")
    assert metadata.ask(GetBucket("b")).rewriting == expected
    done(metadata, stage(metadata, [ref("x")]), swap(metadata))
    found = metadata.ask(GetBucket("b"))
    assert found.rewriting == RewriteProgress(1, MIB, done=1, done_bytes=MIB)
    metadata.rows.put(rewrite_progress_key(found.bucket), encode_row(replace(found.rewriting, left=3)))
    assert find_wrong_counters(metadata.rows).rewrites == [
        "the rewrite progress counter `left` of the bucket with id 1 is off by +2"
    ]


@pytest.mark.slow
def test_the_swap_of_many_parts_writes_a_few_rows(metadata):
    parts = {number: [ref(number)] for number in range(1, 201)}
    made(metadata, upload_parts(metadata, "k", parts))
    change(metadata, SetScheme("b", CODED))
    for number, refs in parts.items():
        metadata.do(stage(metadata, refs, number=number))
    before = dict(metadata.facts())
    done(metadata, swap(metadata))
    assert len({key for key, _ in before.items() ^ dict(metadata.facts()).items()}) <= 6
    [last] = metadata.ask(GetParts(versions(metadata)[0].body.upload_id, (200,))).parts
    assert (last.head.scheme, last.head.etag) == (CODED, "part-200-")


def test_a_survey_sums_what_a_change_would_do_page_by_page(metadata):
    put_large(metadata, "large", [ref("x"), ref("y")])
    put_large(metadata, "small", [ref("z", 1000)])
    made(metadata, put("inline", b"text"))
    whole = metadata.ask(EstimateRewrite("b", CODED))
    assert (whole.rewritten, whole.rewritten_bytes, whole.cursor) == (1, 2 * MIB, None)
    assert (whole.stored_bytes, whole.planned_bytes, whole.written_bytes) == (6 * MIB + 3000, 3 * MIB + 3000, 3 * MIB)
    assert metadata.ask(EstimateRewrite("b", COPIES, encrypt=True)).rewritten == 3
    first = metadata.ask(EstimateRewrite("b", CODED), rows_max=2)
    assert (first.content_bytes, metadata.ask(EstimateRewrite("b", CODED, cursor=first.cursor)).content_bytes) == (
        2 * MIB + 4,
        1000,
    )


@pytest.mark.parametrize(("full", "is_saved"), [(False, True), (False, False), (True, True)])
def test_a_swap_outdates_a_backup_that_has_only_the_metadata_of_the_version(metadata, full, is_saved):
    put_large(metadata, "k", [ref("x")])
    started = metadata.do(StartBackup("/b", "host", full))
    metadata.do(ReportBackup("/b", started.revision, BackupProgress(), ended=True))
    if not is_saved:
        put_large(metadata, "k", [ref("x")])
    change(metadata, SetScheme("b", CODED))
    done(metadata, stage(metadata, [ref("x")]), swap(metadata))
    assert bool(metadata.ask(ListBackups()).records[0].good.outdated_ms) == (is_saved and not full)


@pytest.mark.parametrize("lock", [Lock(Retention("COMPLIANCE", RETAIN_UNTIL_MS_MAX)), Lock(hold=True)])
async def test_a_locked_version_is_not_put_under_a_key_in_vault(lock):
    metadata = with_key(BucketLock())
    metadata.do(AddNamedKey("far", OTHER_ID, KeyVersion(1), VaultKey("https://vault", "transit", "far", "", b"x")))
    metadata.do(replace(put("k", b"data"), lock=lock))
    metadata.do(put("free", b"data"))
    encrypt(metadata)
    change(metadata, SetBucketEncryption("b", BucketEncryption("kms", "alias/far")))

    async def read(query):
        return metadata.ask(query)

    without_content = Rewriter(SimpleNamespace(read=read), None, None, 0)
    with pytest.raises(Refused, match="stays plain while it is locked"):
        await without_content.rewrite("b", metadata.ask(ListQueuedRewrites("b", epoch=0)).versions[-1])
    far, near = (replace(ENCRYPTION, key=key) for key in (wrapped(1, "far", OTHER_ID), wrapped()))
    body = Inline(b"atad", b"seal")
    assert metadata.code(swap(metadata, far, body)) == "ObjectLocked"
    done(metadata, swap(metadata, near, body), swap(metadata, far, body, key="free"))
