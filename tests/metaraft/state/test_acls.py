"""Access control lists of versions and uploads."""

import msgspec
import pytest

from metaraft.protocol.command_and_query import Command
from metaraft.protocol.commands.buckets import SetVersioning
from metaraft.protocol.commands.objects import CopyObject, DeleteObject, SetAcl, SetTags
from metaraft.protocol.commands.steward import RaiseLevel
from metaraft.protocol.commands.uploads import CompleteUpload, CreateUpload
from metaraft.protocol.iam.model import Acl, Grant
from metaraft.protocol.model import VersionSelector
from metaraft.protocol.queries.objects import GetObject, ObjectFound
from metaraft.protocol.results import ObjectDone, UploadDone
from metaraft.rows.schema import Kind
from tests.metaraft.metadata import Metadata, put, with_bucket
from tests.metaraft.versions import put_parts

ACL: Acl = (Grant("id-ann", "FULL_CONTROL"), Grant("id-ben", "READ"))


def acl(metadata: Metadata, key: str = "k", which: VersionSelector | None = None) -> Acl | None:
    found = metadata.ask(GetObject("b", key, which=which))
    assert isinstance(found, ObjectFound), found
    return found.version.acl


def with_object() -> Metadata:
    metadata = with_bucket()
    metadata.do(msgspec.structs.replace(put("k"), acl=ACL))
    return metadata


def test_an_object_has_the_acl_that_it_was_written_with_until_it_is_replaced() -> None:
    metadata = with_object()
    assert acl(metadata) == ACL
    done = metadata.do(SetAcl("b", "k", ()))
    assert isinstance(done, ObjectDone)
    assert acl(metadata) == ()
    metadata.do(SetTags("b", "k", {"a": "b"}))
    assert acl(metadata) == ()
    metadata.do(SetAcl("b", "k", None))
    assert acl(metadata) is None


def test_each_version_has_its_own_acl() -> None:
    metadata = with_object()
    metadata.do(SetVersioning("b", "enabled"))
    metadata.do(put("k"))
    assert (acl(metadata), acl(metadata, which=VersionSelector())) == (None, ACL)
    metadata.do(SetAcl("b", "k", ACL[:1], which=VersionSelector()))
    assert (acl(metadata), acl(metadata, which=VersionSelector())) == (None, ACL[:1])
    metadata.do(DeleteObject("b", "k"))
    assert metadata.code(SetAcl("b", "k", ACL)) == "NoSuchKey"


def test_a_copy_does_not_take_over_the_acl() -> None:
    metadata = with_object()
    metadata.do(CopyObject("b", "k", "b", "copy"))
    assert acl(metadata, "copy") is None
    metadata.do(CopyObject("b", "k", "b", "copy", acl=ACL[1:]))
    assert acl(metadata, "copy") == ACL[1:]


def test_an_upload_passes_its_acl_on() -> None:
    metadata = with_bucket(disks=3)
    begun = metadata.do(CreateUpload("b", "k", b"nonce123", "t/p", acl=ACL))
    assert isinstance(begun, UploadDone)
    assert begun.upload.acl == ACL
    put_parts(metadata, begun.upload, {1: ["a"]})
    metadata.do(CompleteUpload("b", "k", begun.upload.upload_id, 1, (1,), "etag"))
    assert acl(metadata) == ACL


@pytest.mark.parametrize("too_long", [ACL * 51, (Grant("x" * 256, "READ"),)])
def test_an_acl_that_is_too_long_is_refused(too_long: Acl) -> None:
    metadata = with_object()
    commands: list[Command] = [
        msgspec.structs.replace(put("l"), acl=too_long),
        CopyObject("b", "k", "b", "l", acl=too_long),
        CreateUpload("b", "l", b"nonce123", "t/p", acl=too_long),
        SetAcl("b", "k", too_long),
    ]
    assert [metadata.code(command) for command in commands] == ["BadAcl"] * 4


def test_without_an_acl_rows_and_results_have_the_format_of_level_1() -> None:
    """The same commands at both levels: members with an older program may hold the rows of the first."""
    rows = []
    for level in (1, 2):
        metadata = with_bucket(Metadata(level=1), disks=3)
        if level == 2:
            metadata.do(RaiseLevel(2))
        metadata.do(put("k"))
        metadata.do(SetTags("b", "k", {"a": "b"}))
        begun = metadata.do(CreateUpload("b", "l", b"nonce123", "t/p"))
        assert isinstance(begun, UploadDone)
        put_parts(metadata, begun.upload, {1: ["a"]})
        kinds = (Kind.VERSION, Kind.UPLOAD)
        rows.append([value for key, value in metadata.rows.items() if key[0] in kinds])
    assert rows[0] == rows[1]
    assert [len(msgspec.msgpack.decode(value)) for value in rows[0]] == [12, 10]
