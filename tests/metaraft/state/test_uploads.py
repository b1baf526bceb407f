"""Multipart uploads: creating, completing and aborting them, and sharing their parts."""

from collections.abc import Sequence

import msgspec
import pytest

from metaraft.protocol.command_and_query import Done
from metaraft.protocol.commands.buckets import CreateBucket, DeleteBucket
from metaraft.protocol.commands.objects import Condition, CopyObject, DeleteObject, PutObject
from metaraft.protocol.commands.uploads import AbortUpload, CreateUpload
from metaraft.protocol.model import (
    AssembledBody,
    Checksum,
    ChecksumAlgorithm,
    Upload,
    Usage,
    Versioning,
    VersionSelector,
)
from metaraft.protocol.results import ObjectDone, UploadDone
from metaraft.rows.schema import Kind, PartRows, UploadAssembly
from metaraft.state.buckets import UPLOADS_ABORTED_MAX
from tests.metaraft.metadata import COPIES, START_MS, Metadata, acks, error_of, etag, put, put_chunks, with_bucket
from tests.metaraft.versions import (
    NONCE,
    assembled,
    assembly_row,
    begin,
    complete_command,
    count,
    dereference,
    kinds,
    made,
    null_row,
    part_command,
    part_rows,
    put_parts,
    set_versioning,
    trash_rows,
    upload_row,
    usage,
    versions,
)

replace = msgspec.structs.replace


# ---- creating


def test_an_upload_id_sorts_by_creation_and_cannot_be_guessed() -> None:
    metadata = with_bucket()
    metadata.now_ms += 5
    command = CreateUpload(
        "b", "k", NONCE, "text/html", {"cache-control": "no"}, {"a": "b"}, {"c": "d"}, ("CRC32", "COMPOSITE"), "me"
    )
    upload = Upload(
        upload_id=(2).to_bytes(8, "big") + NONCE,
        key="k",
        created_ms=START_MS + 5,
        generation=0,
        owner="me",
        content_type="text/html",
        headers={"cache-control": "no"},
        user_metadata={"a": "b"},
        tags={"c": "d"},
        checksum=("CRC32", "COMPOSITE"),
    )
    assert metadata.do(command) == UploadDone(upload)
    assert upload_row(metadata, upload) == upload
    assert begin(metadata).upload_id > upload.upload_id
    assert usage(metadata) == Usage()


def test_an_invalid_upload_is_refused() -> None:
    metadata = with_bucket()
    good = CreateUpload("b", "k", NONCE, "")
    refused = {
        "NoSuchBucket": [replace(good, bucket="nowhere")],
        "InvalidKey": [replace(good, key=key) for key in ("", "k" * 1025, "a\0b")],
        "InvalidOwner": [replace(good, owner="o" * 256)],
        "BadCommand": [replace(good, nonce=nonce) for nonce in (b"", b"1234567", b"123456789")],
    }
    for code, commands in refused.items():
        assert [metadata.code(command) for command in commands] == [code] * len(commands)


# ---- completing


def test_a_completed_object_has_the_metadata_of_the_upload_and_the_listed_parts() -> None:
    metadata = with_bucket(disks=3)
    upload = begin(
        metadata,
        headers={"cache-control": "no"},
        user_metadata={"a": "b"},
        tags={"c": "d"},
        owner="me",
        checksum=("CRC32", "COMPOSITE"),
    )
    put_parts(metadata, upload, {1: ["x", "y"], 2: ["z"], 10_000: ["x"]})
    metadata.now_ms += 3
    checksums: dict[ChecksumAlgorithm, Checksum] = {"CRC32": Checksum(b"1234", "COMPOSITE")}
    done = made(metadata, complete_command(upload, [1, 10_000], 3, checksums=checksums))
    assert done == ObjectDone(done.revision, START_MS + 3, "whole", False, size=300, checksums=checksums)
    (version,) = versions(metadata)
    assert version.body == AssembledBody(upload.upload_id, ((1, 200), (10_000, 100)))
    assert (version.revision, version.size, version.etag, version.owner) == (done.revision, 300, "whole", "me")
    assert (version.content_type, version.headers) == ("text/plain", {"cache-control": "no"})
    assert (version.user_metadata, version.tags, version.checksums) == ({"a": "b"}, {"c": "d"}, checksums)
    assert upload_row(metadata, upload) is None
    assert assembly_row(metadata, upload) == UploadAssembly(1, done.revision, False, "off")
    assert usage(metadata) == Usage(300, 1)
    (trash,) = trash_rows(metadata)
    assert trash.rows == (PartRows(upload.upload_id, (2,)),)
    assert dereference(metadata) == (1, False)
    assert set(part_rows(metadata, upload.upload_id)) == {1, 10_000}
    assert (count(metadata, "x"), count(metadata, "y"), count(metadata, "z")) == (2, 1, 0)


@pytest.mark.parametrize(
    ("parts", "code"),
    [
        ([], "BadCommand"),
        ([2, 1], "BadCommand"),
        ([1, 1], "BadCommand"),
        ([1, 2, 2], "BadCommand"),
        ([3], "InvalidPart"),
        ([1, 2, 3], "InvalidPart"),
        ([0, 1], "InvalidPart"),
        ([-1], "InvalidPart"),
        ([1, 10_001], "InvalidPart"),
        ([1, 1 << 40], "InvalidPart"),
    ],
)
def test_listed_parts_must_exist_and_be_in_order(parts: Sequence[int], code: str) -> None:
    metadata = with_bucket(disks=3)
    upload = begin(metadata)
    put_parts(metadata, upload, {1: ["x"], 2: ["y"]})
    assert metadata.code(complete_command(upload, parts, 2)) == code


def test_completing_is_refused_if_parts_changed_since_they_were_checked() -> None:
    metadata = with_bucket(disks=3)
    upload = begin(metadata)
    put_parts(metadata, upload, {1: ["x"]})
    for generation in (0, 2):
        assert error_of(metadata.do(complete_command(upload, [1], generation))) == ("unavailable", "UploadChanged")
    assert made(metadata, complete_command(upload, [1], 1)).size == 100


def test_an_upload_remains_after_a_failed_condition() -> None:
    metadata = with_bucket(disks=3)
    metadata.do(put("k", b"there"))
    upload = begin(metadata)
    put_parts(metadata, upload, {1: ["x"]})
    only_new = Condition(if_none_match=("*",))
    assert metadata.code(complete_command(upload, [1], 1, condition=only_new)) == "PreconditionFailed"
    same = Condition(if_match=(etag(b"there"),))
    done = made(metadata, complete_command(upload, [1], 1, condition=same))
    assert done.existed


def test_completing_needs_the_upload_of_that_bucket_and_key() -> None:
    metadata = with_bucket(disks=3)
    metadata.do(CreateBucket("c", "o", COPIES))
    upload = begin(metadata)
    put_parts(metadata, upload, {1: ["x"]})
    good = complete_command(upload, [1], 1)
    assert metadata.code(replace(good, bucket="nowhere")) == "NoSuchBucket"
    for wrong in (
        replace(good, bucket="c"),
        replace(good, key="other"),
        replace(good, key=""),
        replace(good, upload_id=b""),
        replace(good, upload_id=bytes(16)),
        replace(good, upload_id=bytes(3000)),
    ):
        assert metadata.code(wrong) == "NoSuchUpload"


@pytest.mark.parametrize(
    ("versioning", "left", "named"),
    [("off", ["whole-"], None), ("suspended", ["whole-", "new"], None), ("enabled", ["whole", "new", "null-"], 0)],
)
def test_a_completed_object_replaces_the_same_version_as_a_put(
    versioning: Versioning, left: list[str], named: int | None
) -> None:
    metadata = with_bucket(disks=3)
    upload = begin(metadata)
    put_parts(metadata, upload, {1: ["x"], 2: ["y"]})
    null = made(metadata, replace(put_chunks("k", ["z"], acks(1, 2)), etag="null")).revision
    if versioning != "off":
        set_versioning(metadata, "enabled")
        metadata.do(replace(put("k"), etag="new"))
        set_versioning(metadata, versioning)
    done = made(metadata, complete_command(upload, [1], 2))
    assert (done.null, done.versioning) == (versioning != "enabled", versioning)
    assert [one.etag + "-" * one.null for one in versions(metadata)] == left
    assert null_row(metadata) == (None if named is None else null)
    (trash,) = trash_rows(metadata)
    assert dereference(metadata) == (1 if versioning == "enabled" else 2, False)
    assert (count(metadata, "x"), count(metadata, "y")) == (1, 0)
    assert trash.revision == (0 if versioning == "enabled" else null)


# ---- completing again


def test_completing_again_returns_the_first_result() -> None:
    metadata = with_bucket(disks=3)
    metadata.do(put("k"))
    upload = begin(metadata)
    put_parts(metadata, upload, {1: ["x"], 2: ["y"]})
    command = complete_command(upload, [1], 2, condition=Condition(if_match=("*",)))
    first = metadata.do(command)
    assert isinstance(first, ObjectDone)
    assert first.existed
    before = metadata.facts()
    metadata.now_ms += 1000
    assert metadata.do(command) == first
    assert metadata.do(replace(command, generation=9, parts=(2, 1))) == first
    set_versioning(metadata, "enabled")
    metadata.do(put("k"))
    assert metadata.do(command) == first
    metadata.do(DeleteObject("b", "k"))
    assert metadata.do(command) == first
    assert len(before) < len(metadata.facts())


def test_completing_again_fails_for_another_object_or_a_deleted_version() -> None:
    metadata = with_bucket(disks=3)
    metadata.do(CreateBucket("c", "o", COPIES))
    upload, _ = assembled(metadata, "k", {1: ["x"]})
    command = complete_command(upload, [1], 1)
    for wrong in (replace(command, etag="other"), replace(command, key="other"), replace(command, bucket="c")):
        assert metadata.code(wrong) == "NoSuchUpload"
    made(metadata, CopyObject("b", "k", "b", "copy"))
    made(metadata, DeleteObject("b", "k"))
    assert assembly_row(metadata, upload) is not None
    assert metadata.code(command) == "NoSuchUpload"


def test_a_recreated_bucket_has_no_uploads_of_the_first() -> None:
    metadata = with_bucket(disks=3)
    metadata.do(CreateBucket("c", "o", COPIES))
    upload, _ = assembled(metadata, "k", {1: ["x"]})
    metadata.do(CopyObject("b", "k", "c", "k"))
    metadata.do(DeleteObject("b", "k"))
    assert isinstance(metadata.do(DeleteBucket("b")), Done)
    metadata.do(CreateBucket("b", "o", COPIES))
    assert metadata.code(complete_command(upload, [1], 1)) == "NoSuchUpload"


# ---- deleting a bucket with its uploads


def test_uploads_are_deleted_with_their_bucket_and_their_parts_dereferenced() -> None:
    metadata = with_bucket(disks=3)
    metadata.do(CreateBucket("c", "o", COPIES))
    begin(metadata, "without parts")
    first, second, other = begin(metadata, "k"), begin(metadata, "k"), begin(metadata, "k", "c")
    put_parts(metadata, first, {1: ["x", "y"], 2: ["x"]})
    put_parts(metadata, second, {1: ["y"]})
    assert metadata.code(DeleteBucket("b")) == "BucketNotEmpty"
    assert isinstance(metadata.do(DeleteBucket("b", with_uploads=True)), Done)
    assert [count(metadata, name) for name in ("x", "y")] == [2, 2]
    assert dereference(metadata) == (4, False)
    assert [count(metadata, name) for name in ("x", "y")] == [0, 0]
    rows = kinds(metadata)
    assert (rows[Kind.UPLOAD], rows[Kind.PART], rows[Kind.PART_CHUNKS], rows[Kind.TRASH]) == (1, 0, 0, 0)
    assert upload_row(metadata, other, bucket_id=2) is not None


def test_a_part_for_a_deleted_bucket_is_refused() -> None:
    metadata = with_bucket(disks=3)
    upload = begin(metadata)
    late = part_command(upload, 1, ["x"])
    metadata.do(DeleteBucket("b", with_uploads=True))
    assert metadata.code(late) == "NoSuchBucket"
    metadata.do(CreateBucket("b", "o", COPIES))
    assert metadata.code(late) == "NoSuchBucket"
    assert metadata.code(replace(late, bucket_id=2)) == "NoSuchUpload"
    assert count(metadata, "x") == 0


@pytest.mark.parametrize("marker", [False, True])
def test_a_bucket_with_versions_is_not_deleted_with_its_uploads(marker: bool) -> None:
    metadata = with_bucket(disks=3)
    upload = begin(metadata)
    if marker:
        set_versioning(metadata, "enabled")
    made(metadata, DeleteObject("b", "other") if marker else put("other"))
    assert metadata.code(DeleteBucket("b", with_uploads=True)) == "BucketNotEmpty"
    assert upload_row(metadata, upload) == upload


def test_one_command_deletes_a_limited_number_of_uploads_or_none() -> None:
    metadata = with_bucket()
    uploads = [begin(metadata, f"{number:04}") for number in range(UPLOADS_ABORTED_MAX + 1)]
    assert metadata.code(DeleteBucket("b", with_uploads=True)) == "TooManyUploads"
    metadata.do(AbortUpload("b", uploads[7].key, uploads[7].upload_id))
    assert isinstance(metadata.do(DeleteBucket("b", with_uploads=True)), Done)
    assert kinds(metadata)[Kind.UPLOAD] == 0


# ---- shared parts


def shares(metadata: Metadata, upload: Upload) -> int:
    found = assembly_row(metadata, upload)
    return 0 if found is None else found.count


def test_copies_share_parts_until_the_last_one_is_deleted() -> None:
    metadata = with_bucket(disks=3)
    upload, done = assembled(metadata, "k", {1: ["x", "y"], 2: ["x"]})
    chunks = [row for row in metadata.rows.items() if row[0][0] == Kind.CHUNK]
    for number in range(3):
        copied = made(metadata, CopyObject("b", "k", "b", f"copy{number}"))
        assert (copied.size, copied.etag) == (300, done.etag)
        assert versions(metadata, f"copy{number}")[0].body == versions(metadata)[0].body
        assert shares(metadata, upload) == number + 2
    assert [row for row in metadata.rows.items() if row[0][0] == Kind.CHUNK] == chunks
    assert usage(metadata) == Usage(1200, 4)
    made(metadata, DeleteObject("b", "k"))
    made(metadata, put("copy0"))
    made(metadata, put_chunks("copy1", ["z"], acks(1, 2)))
    assert (shares(metadata, upload), trash_rows(metadata)) == (1, [])
    made(metadata, DeleteObject("b", "copy2"))
    assert shares(metadata, upload) == 0
    assert [trash.rows for trash in trash_rows(metadata)] == [(PartRows(upload.upload_id),)]
    assert count(metadata, "x") == 2
    assert dereference(metadata) == (3, False)
    assert (count(metadata, "x"), count(metadata, "y"), count(metadata, "z")) == (0, 0, 1)
    assert not {Kind.PART, Kind.PART_CHUNKS, Kind.ASSEMBLY, Kind.TRASH} & set(kinds(metadata))


@pytest.mark.parametrize("versioning", ["off", "suspended"])
def test_a_completed_object_survives_a_copy_onto_itself(versioning: Versioning) -> None:
    metadata = with_bucket(disks=3)
    set_versioning(metadata, versioning)
    upload, _ = assembled(metadata, "k", {1: ["x"], 2: ["y"]})
    made(metadata, CopyObject("b", "k", "b", "k", replace=("text/html", {}, {})))
    assert (shares(metadata, upload), trash_rows(metadata)) == (1, [])
    assert set(part_rows(metadata, upload.upload_id)) == {1, 2}
    assert [one.content_type for one in versions(metadata)] == ["text/html"]
    assert usage(metadata) == Usage(200, 1)


def test_with_versioning_a_copy_onto_itself_shares_parts() -> None:
    metadata = with_bucket(disks=3)
    set_versioning(metadata, "enabled")
    upload, first = assembled(metadata, "k", {1: ["x"]})
    made(metadata, CopyObject("b", "k", "b", "k"))
    assert shares(metadata, upload) == 2
    made(metadata, DeleteObject("b", "k", which=VersionSelector(first.revision)))
    assert (shares(metadata, upload), trash_rows(metadata)) == (1, [])


# ---- aborting


def test_aborting_moves_all_parts_to_the_trash() -> None:
    metadata = with_bucket(disks=3)
    metadata.do(CreateBucket("c", "o", COPIES))
    upload, other = begin(metadata), begin(metadata)
    put_parts(metadata, upload, {1: ["x"], 2: ["y", "x"]})
    put_parts(metadata, other, {1: ["x"]})
    command = AbortUpload("b", "k", upload.upload_id)
    assert metadata.code(replace(command, bucket="nowhere")) == "NoSuchBucket"
    for wrong in (replace(command, bucket="c"), replace(command, key="other"), replace(command, upload_id=bytes(16))):
        assert metadata.code(wrong) == "NoSuchUpload"
    revision = metadata.machine.revision()
    assert metadata.do(command) == Done(revision + 1)
    assert metadata.code(command) == "NoSuchUpload"
    assert metadata.code(part_command(upload, 1, ["x"])) == "NoSuchUpload"
    assert metadata.code(complete_command(upload, [1], 3)) == "NoSuchUpload"
    assert dereference(metadata) == (3, False)
    assert part_rows(metadata, upload.upload_id) == {}
    assert set(part_rows(metadata, other.upload_id)) == {1}
    assert (count(metadata, "x"), count(metadata, "y")) == (1, 0)


def test_an_aborted_upload_without_parts_leaves_no_trash() -> None:
    metadata = with_bucket()
    upload = begin(metadata)
    metadata.do(AbortUpload("b", "k", upload.upload_id))
    assert not {Kind.UPLOAD, Kind.TRASH} & set(kinds(metadata))


def test_only_an_upload_created_before_the_given_time_is_aborted() -> None:
    metadata = with_bucket()
    upload = begin(metadata)
    command = AbortUpload("b", "k", upload.upload_id, upload.created_ms)
    assert metadata.code(command) == "NotStale"
    assert isinstance(metadata.do(replace(command, made_before_ms=upload.created_ms + 1)), Done)


def test_a_completed_upload_cannot_be_aborted() -> None:
    metadata = with_bucket(disks=3)
    upload, _ = assembled(metadata, "k", {1: ["x"]})
    assert metadata.code(AbortUpload("b", "k", upload.upload_id)) == "NoSuchUpload"


def test_only_completing_an_upload_makes_an_assembled_body() -> None:
    metadata = with_bucket(disks=3)
    upload, _ = assembled(metadata, "k", {1: ["x"]})
    command: PutObject = replace(put("t"), body=AssembledBody(upload.upload_id, ((1, 100),)), size=100)
    assert metadata.code(command) == "BadBody"
