"""Quotas in the state machine: exact at each command, and equal on members that flush at different moments."""

from random import Random

import pytest

from metaraft.protocol.commands.buckets import CreateBucket, DeleteBucket, SetVersioning
from metaraft.protocol.commands.objects import CopyObject, DeleteObject
from metaraft.protocol.commands.quotas import SetQuota
from metaraft.protocol.commands.uploads import AbortUpload, CreateUpload
from metaraft.protocol.iam.commands import AddUser, RemoveUser
from metaraft.protocol.iam.model import AccessKey, User
from metaraft.protocol.model import Replicated, Usage, VersionSelector
from metaraft.protocol.queries.quotas import CheckQuota, GetQuotas, ListQuotas
from metaraft.protocol.queries.uploads import ListParts, ListUploads
from metaraft.protocol.results import Failed
from metaraft.rows.quotas import find_quota_errors
from metaraft.state import quotas
from tests.metaraft.metadata import Metadata, batch, envelope, put, results, with_bucket
from tests.metaraft.versions import NONCE, begin, complete_command, copy_command, part_command, put_parts, versions

KEYS = "klmn"


def used(metadata, bucket="b"):
    return metadata.ask(GetQuotas(bucket)).quotas[0].used


def test_the_last_byte_fits_and_the_next_does_not():
    metadata = with_bucket()
    metadata.do(put("a", b"x" * 60))
    metadata.do(SetQuota("bucket", "b", 100, 3))
    refusal = metadata.do(put("b", b"x" * 41))
    assert refusal.message == "the quota of the bucket 'b' is 100 bytes; 60 are used, and the request adds 41"
    assert metadata.code(CopyObject("b", "a", "b", "copy")) == "QuotaExceeded"
    for command in (put("b", b"x" * 40), put("a", b"y" * 60), put("c", b"")):
        assert not isinstance(metadata.do(command), Failed)
    assert metadata.code(put("d", b"")) == "QuotaExceeded"
    assert used(metadata) == Usage(100, 3)


def test_under_a_lowered_quota_only_what_adds_nothing_passes():
    metadata = with_bucket(disks=3)
    metadata.do(put("a", b"x" * 60))
    upload = begin(metadata)
    put_parts(metadata, upload, {1: [1], 2: [2]})
    metadata.do(SetQuota("bucket", "b", 10))
    assert used(metadata) == Usage(260, 1)
    assert metadata.code(part_command(upload, 3, [3])) == "QuotaExceeded"
    for command in (part_command(upload, 2, [4]), complete_command(upload, [2], 3), put("a", b"x" * 59)):
        assert not isinstance(metadata.do(command), Failed)
    metadata.do(SetVersioning("b", "enabled"))
    assert metadata.code(put("a", b"x")) == "QuotaExceeded"
    assert metadata.do(DeleteObject("b", "a")).delete_marker
    assert used(metadata) == Usage(159, 2)


def test_the_quota_of_a_user_covers_its_present_and_future_buckets_and_ends_with_it():
    metadata = with_bucket()
    metadata.do(AddUser(User("ann", "ann-id", "", ""), AccessKey("AK", "ann", b"sealed")))
    metadata.do(CreateBucket("old", "ann-id", Replicated(3)))
    metadata.do(put("k", b"x" * 6, bucket="old", bucket_id=2))
    metadata.do(SetQuota("user", "ann", 10))
    metadata.do(CreateBucket("new", "ann-id", Replicated(3)))
    metadata.do(SetQuota("bucket", "new", 1000))
    assert metadata.code(put("k", b"x" * 5, bucket="new", bucket_id=3)) == "QuotaExceeded"
    assert not isinstance(metadata.do(put("k", b"x" * 50)), Failed), "another owner's bucket"
    first = metadata.ask(ListQuotas(), rows_max=1)
    assert [one.name for one in (*first.quotas, *metadata.ask(ListQuotas(first.cursor)).quotas)] == ["new", "ann"]
    metadata.do(DeleteBucket("new"))
    metadata.do(RemoveUser("ann"))
    assert metadata.ask(ListQuotas()).quotas == ()
    assert metadata.code(SetQuota("user", "ann", 10)) == "NoSuchUser"


def test_a_quota_that_would_count_too_many_parts_is_refused(monkeypatch):
    monkeypatch.setattr(quotas, "COUNTED_ROWS_MAX", 3)
    metadata = with_bucket(disks=3)
    put_parts(metadata, begin(metadata), {1: [1], 2: [2]})
    assert metadata.code(SetQuota("bucket", "b", 10)) == "InvalidArgument"


def uploads_with_parts(metadata):
    uploads = metadata.ask(ListUploads("b")).uploads
    return [(one, metadata.ask(ListParts("b", one.key, one.upload_id)).parts) for one in uploads]


def really_used(metadata):
    objects = [version for key in KEYS for version in versions(metadata, key) if version.etag]
    parts = [part for _, parts in uploads_with_parts(metadata) for part in parts]
    return Usage(sum(one.size for one in (*objects, *parts)), len(objects))


def random_command(metadata, draw):
    key, other = draw.choice(KEYS), draw.choice(KEYS)
    commands = [
        *[put(key, b"x" * draw.randrange(300))] * 3,
        CopyObject("b", other, "b", key),
        DeleteObject("b", key),
        CreateUpload("b", key, NONCE, "text/plain"),
        SetQuota("bucket", "b", draw.choice((0, None, 400, 900)), draw.choice((0, None, 3, 6))),
        *(
            DeleteObject("b", key, which=VersionSelector(None if one.null else one.revision))
            for one in versions(metadata, key)
        ),
    ]
    if draw.random() < 0.1:
        commands.append(SetVersioning("b", draw.choice(("enabled", "suspended"))))
    for upload, parts in uploads_with_parts(metadata)[:1]:
        commands += [part_command(upload, draw.randint(1, 3), range(draw.randint(1, 2)))] * 3
        commands += [AbortUpload("b", upload.key, upload.upload_id)]
        commands += [complete_command(upload, [part.number for part in parts[:2]], upload.generation)] * 2
        commands += [
            copy_command(upload, 4, ("b", other, one.revision), 0, 50) for one in versions(metadata, other)[:1]
        ]
    return draw.choice(commands)


@pytest.mark.slow
@pytest.mark.sample(every=6)
@pytest.mark.parametrize("seed", range(6))
def test_no_command_goes_over_and_a_member_that_flushes_late_decides_the_same(seed):
    draw, metadata, late, refused = Random(seed), with_bucket(disks=3), with_bucket(disks=3), 0
    for _ in range(300):
        command, before = random_command(metadata, draw), really_used(metadata)
        free_space = None
        if hasattr(command, "body"):
            free_space = metadata.ask(CheckQuota("b", command.key, command.size))
        elif hasattr(command, "part"):
            free_space = metadata.ask(
                CheckQuota("b", command.key, command.part.size, (command.upload_id, command.number))
            )
        sent = [envelope(command, metadata.next_key(), metadata.now_ms)]
        [result] = metadata.enter(sent)
        assert results(late.machine.apply(batch(late.now_ms, sent))) == [result]
        is_over = isinstance(result, Failed) and result.code == "QuotaExceeded"
        assert free_space is None or (free_space == result if is_over else not isinstance(free_space, Failed))
        refused += is_over
        now = really_used(metadata)
        for quota in metadata.ask(GetQuotas("b")).quotas:
            assert quota.used == now
            assert not quota.limit.bytes or now.bytes <= max(quota.limit.bytes, before.bytes)
            assert not quota.limit.objects or now.objects <= max(quota.limit.objects, before.objects)
    late.machine.flush()
    assert list(late.rows.items()) == list(metadata.rows.items())
    assert refused
    assert list(find_quota_errors(metadata.rows, 1)) == []


def test_a_wrong_count_is_found():
    metadata: Metadata = with_bucket()
    metadata.do(SetQuota("bucket", "b", 10))
    counters = metadata.machine._counters
    counters.charge_quotas(counters.bucket("b"), 1)
    [wrong] = find_quota_errors(metadata.rows, 1)
    assert wrong.startswith("the quota of bucket 'b' counts Usage(bytes=1, objects=0)")
